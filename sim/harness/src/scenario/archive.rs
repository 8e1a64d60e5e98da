//! Scenario `archive`: continuous backup to a faulty object store, while clients work and faults strike. In the end the
//! archive must be intact, each full copy must be what the log makes of the one before, and any restore point must be a
//! consistent state of the whole cluster. One of them becomes a new cluster.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_api::admin::PutArchiveRequest;
use mainstay_api::record::ArchiveRecord;
use mainstay_backup::Problem;
use mainstay_backup::archive::{Archive, ReplayStats, RestorePoint, replay};
use mainstay_base::sync::lock;
use mainstay_base::{Prng, Timestamp, sometimes};
use mainstay_node::FirstNode;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_shard::{Placement, Shard};
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use mainstay_storage::{MemoryLog, MemoryState, StateStore};

use super::backup;
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::fault::Kind;
use crate::ledger::Ledger;
use crate::oracle::never_early::TOLERANCE;
use crate::oracle::state_follows_history;
use crate::shape::Shape;
use crate::violation::{Invariant, hold, violated};
use crate::world::bucket::{ADDRESS, Bucket};

/// Restore points that are checked, beside the one that becomes a new cluster.
const LOOKED_AT: usize = 3;

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let shape = backup::draw_shape(prng, seed);
    Shape { backups: None, archives: true, ..shape }
}

/// An operator has the cluster archive itself.
pub async fn begin(operator: Client) {
    let keep_s = if draw(0..3) == 0 { draw(10..60) } else { 0 };
    let archive = Some(ArchiveRecord { address: ADDRESS.into(), keep_s, ..ArchiveRecord::default() });
    // If the first answer was lost, the next one says that it does so already.
    let _begun = insist!(operator.admin, CALL_TIMEOUT, put_archive, PutArchiveRequest { archive: archive.clone() });
}

/// What clients had been told at some moments of a run, each with its true time.
#[derive(Clone, Default)]
pub struct Acknowledged(Arc<Mutex<Vec<Sample>>>);

type Sample = (Timestamp, Arc<Ledger>);

impl Acknowledged {
    /// Notes the ledger every second, while there is work. Never ends.
    pub async fn record(self, ledger: Arc<Ledger>) {
        loop {
            SimRuntime::sleep(Duration::from_secs(1).max(trace::now() / 20)).await;
            lock(&self.0).push((SimRuntime::wall_clock(), Arc::new(ledger.lasting())));
        }
    }

    /// What a restore to this time must have.
    pub fn by(&self, taken_ns: i64, shape: &Shape) -> Arc<Ledger> {
        let surely_ns = taken_ns - clocks_apart_ns(shape);
        let before = lock(&self.0).iter().rfind(|(at, _)| at.as_nanos() < surely_ns).cloned();
        before.map(|(_, ledger)| ledger).unwrap_or_default()
    }
}

fn clocks_apart_ns(shape: &Shape) -> i64 {
    (TOLERANCE + shape.trusted_jump()).as_nanos() as i64
}

/// Nothing fails any more when the archive is looked at.
fn right<T>(found: Result<T, Problem>) -> T {
    found.unwrap_or_else(|problem| violated(Invariant::ReplicasAgree, format!("in the archive: {problem}")))
}

/// Looks at all of the archive, and draws a restore point of it. None if the cluster never came to a full copy.
pub async fn examine(bucket: &Arc<Bucket>, shape: &Shape) -> Option<(Archive, RestorePoint)> {
    bucket.stop_failing();
    let archive = Archive::find(Arc::<Bucket>::clone(bucket), None, None).await.ok()?;
    let whole = right(archive.verify().await);
    // A node of a cluster may have been sent the state in place of the log, and the log gives way on a full disk.
    let may_have_gaps = shape.clocks.len() > 1 || shape.faults.iter().any(|fault| matches!(fault.kind, Kind::FullDisk));
    let unbroken_since = right(archive.end().await).map_or(1, |end| end.unbroken_since);
    hold(may_have_gaps || unbroken_since == 1, Invariant::NothingForgotten, || {
        format!("the archive has a gap before part {unbroken_since}")
    });
    sometimes!(unbroken_since != 1, "excuse: an archive has a gap");
    let pairs = right(archive.copy_pairs().await);
    let ReplayStats { copies, commands, rows } =
        right(archive.compare(&pairs, Arc::<MemoryState>::default(), async |_| ()).await);
    trace::event(format!(
        "the archive has {} copies and {} parts; Compared {{ copies: {copies}, commands: {commands}, rows: {rows} }}",
        whole.copies, whole.parts
    ));
    sometimes!(whole.spans.is_empty(), "excuse: an archive has no restore point");
    let mut drawn = None;
    for _ in 0..=LOOKED_AT {
        let span = whole.spans.get(draw(0..whole.spans.len().max(1) as u64) as usize)?;
        let at_ns = span.from_ns + draw(0..(span.to_ns - span.from_ns) as u64 + 1) as i64;
        let point = right(archive.restore_point(Some(at_ns)).await);
        let (log, state): (_, Arc<dyn StateStore>) = (MemoryLog::default(), Arc::<MemoryState>::default());
        let first = FirstNode { node: 1, log: &log, state: Arc::clone(&state) };
        right(replay(&archive, &point, first).await);
        let last_ns = (0..=shape.shards).map(|group| Shard::new(group, Arc::clone(&state)).now().expect("it is there"));
        let last_ns = last_ns.max().unwrap_or_default();
        hold(
            point.taken_ns <= at_ns && last_ns <= at_ns + clocks_apart_ns(shape),
            Invariant::RestoreEndsInTime,
            || format!("a restore to {at_ns} has the point {} and an entry of {last_ns}", point.taken_ns),
        );
        let splits = Shard::new(0, Arc::clone(&state)).splits().expect("the splits can be read");
        state_follows_history::check_restore_point(&state, &Placement::of(shape.shards, &splits));
        drawn = Some(point);
    }
    Some((archive, drawn?))
}
