//! Every restore point is a state that the whole cluster had at its time.
//!
//! The evidence is samples of how far each group had applied its log. Only positions are compared, so all restore
//! points of a run are checked, of which only a few are replayed. A point may lack entries that are not commands, and
//! those within the skew of the clocks before its time.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_api::admin::BackupPoint;
use mainstay_backup::archive::End;
use mainstay_base::sync::lock;
use mainstay_consensus::applied_index;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_shard::Shard;
use mainstay_sim_node::Archivers;
use mainstay_sim_runtime::{Disk, SimRuntime, trace};
use mainstay_storage::StateStore;

use super::slots;
use crate::violation::{Invariant, ensure};

const SAMPLE_EVERY: Duration = Duration::from_millis(250);

/// How far the groups were committed at some moments of a run. Clones share it.
#[derive(Clone, Default)]
pub struct Committed(Arc<Mutex<Vec<Sample>>>);

/// The positions of all groups at one moment.
struct Sample {
    /// When it was taken, in true time.
    at_ns: i64,
    /// By group: the last index that any replica had applied.
    applied: Vec<u64>,
}

impl Committed {
    /// Samples the disks of a cluster with so many first shards, less often as the run gets long. Never ends.
    pub async fn record(self, disks: Vec<Arc<Disk>>, shards: u32) {
        loop {
            SimRuntime::sleep(SAMPLE_EVERY.max(trace::now() / 100)).await;
            let applied = furthest(&disks, shards);
            lock(&self.0).push(Sample {
                at_ns: SimRuntime::wall_clock().as_nanos(),
                applied,
            });
        }
    }

    /// Checks that no restore point lacks a command that was committed by its time, which may be `apart_ns` ahead of
    /// true time.
    ///
    /// # Panics
    /// If one does.
    pub fn check(&self, archivers: &Archivers, apart_ns: i64) {
        let samples = lock(&self.0);
        for point in archivers.points() {
            // An entry that fails in apply is discarded, and the leader confirms that by a later entry, its verdict.
            let undecided = point
                .groups
                .iter()
                .find(|group| archivers.lacks_verdict(group.group, group.applied));
            ensure(
                undecided.is_none(),
                Invariant::RestorePointsAreWhole,
                || format!("a restore point is between a discard and its verdict: {undecided:?}"),
            );

            let Some(sample) = samples
                .iter()
                .rfind(|sample| sample.at_ns < point.taken_ns - apart_ns)
            else {
                continue;
            };
            for (group, applied) in point.groups.iter().zip(&sample.applied) {
                // Elections and changes of members add entries behind a write barrier, too.
                let missing = archivers.first_command(group.group, group.applied + 1..=*applied);
                ensure(missing.is_none(), Invariant::RestorePointsAreWhole, || {
                    format!(
                        "{point:?} lacks entry {missing:?} of group {}, applied by {}",
                        group.group, sample.at_ns
                    )
                });
            }
        }
    }
}

/// Returns the index of the last entry of a group that these rows include.
pub(crate) fn applied(rows: Arc<dyn StateStore>, group: u32) -> Option<u64> {
    applied_index(Shard::new(group, rows).applied().ok()??).ok()?
}

/// Returns, by group, the last index that any replica has applied. `shards` is the number that the cluster was founded
/// with.
pub fn furthest(disks: &[Arc<Disk>], shards: u32) -> Vec<u64> {
    let shards = disks
        .iter()
        .map(|disk| slots::table(disk, shards).shards())
        .max()
        .unwrap_or(shards);
    (0..=shards)
        .map(|group| {
            disks
                .iter()
                .filter_map(|disk| applied(disk.state(), group))
                .max()
                .unwrap_or_default()
        })
        .collect()
}

/// Checks that a backup includes the `furthest` entries that any replica had applied when it was requested.
///
/// # Panics
/// If it lacks one.
pub fn check_backup(rows: &Arc<dyn StateStore>, furthest: &[u64]) {
    for (group, least) in (0..).zip(furthest) {
        let backed_up = applied(Arc::clone(rows), group).unwrap_or_default();
        ensure(
            backed_up >= *least,
            Invariant::RestorePointsAreWhole,
            || {
                format!(
                    "a backup has group {group} at entry {backed_up}, and a replica was at {least} before"
                )
            },
        );
    }
}

/// A backup is not dated before any of its entries, whichever clock gave them their time. A restored cluster tells by
/// that time which runs it has inherited.
///
/// # Panics
/// If it is.
pub fn check_time(point: &BackupPoint, rows: &Arc<dyn StateStore>, invariant: Invariant) {
    for group in &point.groups {
        let last_ns = Shard::new(group.group, Arc::clone(rows)).now();
        let last_ns = last_ns.expect("memory can be read");
        ensure(last_ns <= point.taken_ns, invariant, || {
            format!(
                "a backup of {} has an entry of {last_ns} in group {}",
                point.taken_ns, group.group
            )
        });
    }
}

/// Checks that a log part which completes a restore point ends where one of `points` does. A restore stops at such a
/// part if the archiver dies before its next upload.
///
/// # Panics
/// If it ends elsewhere.
pub fn check_part(end: &End, points: &[BackupPoint]) {
    let is_its_end = |point: &BackupPoint| {
        let positions = point
            .groups
            .iter()
            .map(|group| (group.group, group.applied));
        positions.eq(end.groups.iter().map(|group| (group.group, group.upto)))
    };
    ensure(
        !end.is_complete || points.iter().any(is_its_end),
        Invariant::RestorePointsAreWhole,
        || {
            format!(
                "log part {} completes a restore point that nobody took: {:?}",
                end.number, end.groups
            )
        },
    );
}
