//! Scenario `archive`: continuous backup to a faulty object store, while clients work and faults strike. In the end the
//! archive must be intact, each full copy must be what the log makes of the one before, and any restore point must be a
//! consistent state of the whole cluster. One of them becomes a new cluster.

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_api::admin::PutArchiveRequest;
use mainstay_api::record::ArchiveRecord;
use mainstay_backup::Problem;
use mainstay_backup::archive::{Archive, ReplayStats, RestorePoint, replay};
use mainstay_base::sync::lock;
use mainstay_base::{Prng, Timestamp, features, sometimes};
use mainstay_node::FirstNode;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_shard::{METADATA_GROUP, Placement, Shard};
use mainstay_sim_runtime::{Disk, SimRuntime, draw, marks, trace};
use mainstay_storage::{MemoryLog, MemoryState, StateStore};

use super::{archive_drills, backup, lost_majority};
use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::conventions::{key, key_file};
use crate::fault::{Fault, Kind};
use crate::ledger::Ledger;
use crate::oracle::never_early::TOLERANCE;
use crate::oracle::restore_points::{self, Committed};
use crate::oracle::state_follows_history;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure, violated};
use crate::workload::tenants::Tenant;
use crate::world::World;
use crate::world::bucket::{ADDRESS, Bucket};

/// Restore points that are checked, beside the one that becomes a new cluster.
const LOOKED_AT: usize = 3;
/// Without faults, an archive has its first full copy within this time.
const COPY_WITHIN: Duration = Duration::from_secs(60);
/// A node that does not archive keeps the log of so long, by its clock.
const LOG_KEPT_FOR: Duration = Duration::from_secs(600);

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let shape = backup::draw_shape(prng, seed);
    let (mut shape, span) = (
        Shape {
            backups: None,
            archives: true,
            ..shape
        },
        Duration::from_secs(15),
    );
    add_switchovers(&mut shape, prng, span);
    shape
        .tenants
        .extend((prng.below(3) == 0).then(|| Tenant::draw_archival(prng, span)));
    // With production's sizes a restore point is one object.
    shape.knobs = (prng.next_u64(), [0, 50, 90][prng.below(3) as usize]);
    shape
}

/// One that is cancelled amid the other faults, and one after them.
pub(super) fn add_switchovers(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    if prng.below(3) == 0 {
        shape.faults.push(Fault {
            kind: Kind::Fence,
            ..Fault::crash(prng, span)
        });
    }
    // As after quorum loss, these operators would wait for the old cluster for ever.
    if !(shape.access || shape.habits.versioned || shape.loses_majority) && prng.below(3) == 0 {
        lost_majority::add_late_work(shape, prng);
        shape.promotes = true;
    }
    if shape.promotes || shape.faults.iter().any(|fault| fault.kind == Kind::Fence) {
        shape.tenants.iter_mut().for_each(Tenant::allow_for_fence);
    }
}

/// Adds the faults that only a cluster with an archive can have.
pub(super) fn add_faults(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let millis =
        |prng: &mut Prng, from: u64, to: u64| Duration::from_millis(from + prng.below(to - from));
    if prng.below(4) != 0 {
        // Longer than a write barrier lasts, and while clients work.
        let lasts = millis(prng, 5_000, 9_000);
        shape.faults.push(Fault {
            kind: Kind::StalledArchiver,
            lasts,
            ..Fault::crash(prng, span / 2)
        });
    }
    if prng.below(2) == 0 {
        let outage = Fault {
            kind: Kind::StoreOutage,
            lasts: millis(prng, 2_000, 12_000),
            ..Fault::crash(prng, span)
        };
        shape.faults.push(outage);
        // Meanwhile only the nodes have the log. One of them fails, or needs the room.
        let failure = Fault::on_the_way(prng, shape.clocks.len() - shape.joiners);
        let failure = Fault {
            at: outage.at + millis(prng, 500, 2_000),
            ..failure
        };
        match prng.below(3) {
            0 => shape.faults.push(failure),
            1 => shape.faults.push(Fault {
                kind: Kind::FullDisk,
                lasts: millis(prng, 3_000, 7_000),
                ..failure
            }),
            _ => {}
        }
    }
}

/// What is noted during a run to judge its archive by.
#[derive(Default)]
pub struct Observed {
    /// What clients were told.
    pub acknowledged: Acknowledged,
    committed: Committed,
    /// For each time that an archiver missed a part of the log: whether there was a cause.
    gaps: Arc<Mutex<Vec<bool>>>,
}

impl Observed {
    /// Observes until the run ends.
    pub fn begin(&self, world: &World, shape: &Shape, ledger: &Arc<Ledger>) {
        let disks = world.disks();
        drop(
            world
                .clients
                .spawn(self.acknowledged.clone().record(Arc::clone(ledger))),
        );
        drop(
            world
                .clients
                .spawn(self.committed.clone().record(disks.clone(), world.shards)),
        );
        let machines: Vec<_> = world.nodes.iter().map(|node| node.handle.id()).collect();
        // Since when each node may lack a part of the log. It gives way on a full disk.
        let full = shape.faults.iter().filter(|fault| fault.kind.fills_disk());
        let lacking = Rc::new(RefCell::new(Vec::from_iter(
            full.map(|fault| (machines[fault.node], fault.at)),
        )));
        // A replica that is sent the state never gets the log before it.
        let own = Rc::clone(&lacking);
        marks::break_at("snapshot: install begins", move |machine| {
            own.borrow_mut().push((machine, trace::now()));
            false
        });
        // A node that has not heard of the archive yet keeps no log for it.
        let own = Rc::clone(&lacking);
        marks::break_at(
            "flush: state flushed but log not yet purged",
            move |machine| {
                let Some(node) = machines.iter().position(|id| *id == machine) else {
                    return false;
                };
                let is_behind =
                    !knows_archive(&disks[node]) && disks.iter().any(|disk| knows_archive(disk));
                own.borrow_mut()
                    .extend(is_behind.then(|| (machine, trace::now())));
                false
            },
        );
        // Of more than three nodes, the archiver reads some logs from others.
        let (gaps, nodes, has_jumped) = (
            Arc::clone(&self.gaps),
            shape.clocks.len(),
            shape.trusted_jump() >= LOG_KEPT_FOR,
        );
        marks::break_at(
            "archive: the log was purged before it was archived",
            move |archiver| {
                let lacks = lacking.borrow().iter().any(|(node, since)| {
                    (*node == archiver || nodes > 3) && *since <= trace::now()
                });
                lock(&gaps).push(lacks || (nodes > 1 && has_jumped));
                false
            },
        );
    }

    fn explains_gaps(&self) -> bool {
        lock(&self.gaps).iter().min() == Some(&true)
    }
}

fn knows_archive(disk: &Disk) -> bool {
    Shard::new(METADATA_GROUP, disk.state())
        .archive()
        .is_ok_and(|record| record.is_some())
}

/// An operator has the cluster archive itself.
pub async fn begin(operator: Client, level: u32) {
    let keep_s = if draw(0..3) == 0 { draw(10..60) } else { 0 };
    let every_s = u64::from(level >= features::STANDBY_FENCE && draw(0..4) == 0);
    let archive = Some(ArchiveRecord {
        address: ADDRESS.into(),
        key_file: key_file(),
        keep_s,
        every_s,
        ..ArchiveRecord::default()
    });
    let begun = insist!(
        operator.admin,
        CALL_TIMEOUT,
        put_archive,
        PutArchiveRequest {
            archive: archive.clone()
        }
    );
    // If the first answer was lost, the next one says that it does so already.
    let refusal = begun
        .err()
        .filter(|status| !status.message().contains("archives itself to"));
    ensure(refusal.is_none(), Invariant::ArchiveCanBeRestored, || {
        format!("the archive was refused: {refusal:?}")
    });
}

/// What clients had been told at some moments of a run, each with its true time.
#[derive(Clone, Default)]
pub struct Acknowledged(Arc<Mutex<Vec<Sample>>>);

type Sample = (Timestamp, Arc<Ledger>);

impl Acknowledged {
    /// Notes the ledger every second, while there is work. Never ends.
    async fn record(self, ledger: Arc<Ledger>) {
        loop {
            SimRuntime::sleep(Duration::from_secs(1).max(trace::now() / 20)).await;
            lock(&self.0).push((SimRuntime::wall_clock(), Arc::new(ledger.lasting())));
        }
    }

    /// What a restore to this time must have.
    pub fn by(&self, taken_ns: i64, shape: &Shape) -> Arc<Ledger> {
        let surely_ns = taken_ns - clocks_apart_ns(shape);
        let before = lock(&self.0)
            .iter()
            .rfind(|(at, _)| at.as_nanos() < surely_ns)
            .cloned();
        before.map(|(_, ledger)| ledger).unwrap_or_default()
    }
}

fn clocks_apart_ns(shape: &Shape) -> i64 {
    (TOLERANCE + shape.trusted_jump()).as_nanos() as i64
}

/// Nothing fails any more when the archive is looked at.
fn right<T>(found: Result<T, Problem>) -> T {
    found.unwrap_or_else(|problem| {
        violated(
            Invariant::ReplicasAgree,
            format!("in the archive: {problem}"),
        )
    })
}

/// Waits until the archive has a full copy, and so a restore point.
pub async fn await_copy(bucket: &Arc<Bucket>) -> Archive {
    let until = trace::now() + COPY_WITHIN;
    loop {
        if let Ok(archive) = Archive::find(Arc::<Bucket>::clone(bucket), None, key()).await
            && !right(archive.copies().await).is_empty()
        {
            return archive;
        }
        ensure(
            trace::now() < until,
            Invariant::ArchiveCanBeRestored,
            || format!("the archive has no full copy after {COPY_WITHIN:?} without faults"),
        );
        SimRuntime::sleep(Duration::from_millis(500)).await;
    }
}

/// Looks at all of the archive, and draws a restore point of it. None if the cluster does not archive itself.
pub async fn examine(
    world: &World,
    shape: &Shape,
    observed: &Observed,
) -> Option<(Archive, RestorePoint)> {
    let bucket = world.bucket.as_ref()?;
    bucket.stop_failing();
    let archive = await_copy(bucket).await;
    let whole = right(archive.verify().await);
    observed
        .committed
        .check(&world.archivers, clocks_apart_ns(shape));
    let points = world.archivers.points();
    for part in bucket.log_parts() {
        let alone = right(Archive::find(Arc::new(part), None, key()).await);
        restore_points::check_part(&right(alone.end().await).expect("it has a part"), &points);
    }
    let unbroken_since = right(archive.end().await).map_or(1, |end| end.unbroken_since);
    ensure(
        unbroken_since == 1 || observed.explains_gaps(),
        Invariant::NothingForgotten,
        || format!("the archive has a gap before part {unbroken_since}"),
    );
    sometimes!(unbroken_since != 1, "excuse: an archive has a gap");
    let pairs = right(archive.copy_pairs().await);
    let ReplayStats {
        copies,
        commands,
        rows,
    } = right(
        archive
            .compare(&pairs, Arc::<MemoryState>::default(), async |_| ())
            .await,
    );
    trace::event(format!(
        "the archive has {} copies and {} parts; Compared {{ copies: {copies}, commands: {commands}, rows: {rows} }}",
        whole.copies, whole.parts
    ));
    if shape.script.is_some() || draw(0..3) == 0 {
        right(archive_drills::check(bucket.content()).await);
    }
    let mut drawn = None;
    for look in 0..=LOOKED_AT {
        let at_ns = if look == 0 {
            // Log parts that follow a full copy may be older than it.
            let copies = right(archive.copies().await);
            copies[draw(0..copies.len() as u64) as usize].taken_ns
        } else {
            let span = whole.spans[draw(0..whole.spans.len() as u64) as usize];
            span.from_ns + draw(0..(span.to_ns - span.from_ns) as u64 + 1) as i64
        };
        let point = right(archive.restore_point(Some(at_ns)).await);
        let (log, state): (_, Arc<dyn StateStore>) =
            (MemoryLog::default(), Arc::<MemoryState>::default());
        let first = FirstNode {
            node: 1,
            log: &log,
            state: Arc::clone(&state),
        };
        right(replay(&archive, &point, first).await);
        let last_ns = (0..=shape.shards).map(|group| {
            Shard::new(group, Arc::clone(&state))
                .now()
                .expect("it is there")
        });
        let last_ns = last_ns.max().unwrap_or_default();
        ensure(
            point.taken_ns <= at_ns && last_ns <= at_ns + clocks_apart_ns(shape),
            Invariant::RestoreEndsInTime,
            || {
                format!(
                    "a restore to {at_ns} has the point {} and an entry of {last_ns}",
                    point.taken_ns
                )
            },
        );
        let splits = Shard::new(0, Arc::clone(&state))
            .splits()
            .expect("the splits can be read");
        state_follows_history::check_restore_point(&state, &Placement::of(shape.shards, &splits));
        drawn = Some(point);
    }
    Some((archive, drawn?))
}
