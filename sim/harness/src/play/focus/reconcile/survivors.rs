//! Survivors that are cut out of the logs of a cluster.
//!
//! Each of their replicas has a log up to some entry, and the rows of an earlier one. So the simulator knows exactly
//! what has survived, and which of it was committed.

use std::fmt;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::features;
use mainstay_consensus::offline;
use mainstay_node::{RecoveryError, SurvivingReplicas, Survivor, follow_log, range_of};
use mainstay_shard::{METADATA_GROUP, Shard, confirmed_by, dropped_for};
use mainstay_sim_runtime::{draw, marks};
use mainstay_storage::{LogOp, LogStore, MemoryLog, MemoryState, Scratch, StateBatch, StateStore};

use super::cuts::Cut;
use super::past::{GroupPast, Log, Past};
use crate::oracle::reconciled::{Surviving, slots_of};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};

/// The flags that `consensus` stores for a replica which takes over a snapshot, and for one without rows.
const INSTALLING_FLAG: u8 = 0;
const DORMANT_FLAG: u8 = 3;

/// One survivor's replica of a group. All numbers count entries from index 0 on.
struct Replica {
    group: u32,
    log: Rc<Log>,
    /// Its log has so many entries, with those that are purged.
    length: usize,
    /// Its rows have so many.
    applied: usize,
    purged: usize,
    /// Its log says that so many are committed.
    known_committed: usize,
    /// Then it is quarantined, dormant or amid a snapshot, and its rows must not be used.
    is_set_aside: bool,
}

impl Replica {
    /// A replica whose log ends at about this time. None if its group did not exist then.
    fn draw(group: u32, past: &GroupPast, end: Duration, may_be_deposed: bool) -> Option<Self> {
        let (log, length) = match past.overruled.as_ref().filter(|_| may_be_deposed) {
            Some(log) => (log, between(log.committed + 1, log.entries.len())),
            None => {
                let (last_index, _) = past.applied_at.iter().rfind(|(_, at)| **at <= end)?;
                let length = (*last_index as usize + 1).min(past.committed.entries.len());
                (&past.committed, with_verdicts(&past.committed, length))
            }
        };

        // A node applies only what is committed, and purges only what it has applied.
        let committed = length.min(log.committed);
        let applied = [0, committed, between(0, committed), between(0, committed)][between(0, 3)];
        Some(Self {
            group,
            log: Rc::clone(log),
            length,
            applied,
            purged: [0, applied, between(0, applied)][between(0, 2)],
            known_committed: [0, committed, between(0, committed)][between(0, 2)],
            is_set_aside: false,
        })
    }

    /// Raft elects the log for which this is highest.
    fn rank(&self) -> (u64, usize) {
        (self.log.term_at(self.length - 1), self.length)
    }

    /// Whether its rows, and the entries that it knows to be committed, reach the beginning of another one's log.
    fn leads_to(&self, other: &Self) -> bool {
        !self.is_set_aside && self.applied.max(self.known_committed) >= other.purged
    }

    /// Whether its rows lack some of those that the split with this target has moved.
    fn has_dropped_for(&self, target: u32) -> bool {
        let mut applied = self.log.entries[..self.applied].iter();
        self.group != target
            && applied.any(|(entry, _)| entry.data.as_deref().and_then(dropped_for) == Some(target))
    }

    fn store(&self, survivor: &Survivor) {
        self.store_log(&*survivor.log);

        if self.is_set_aside {
            // It claims a position. It has none of the rows, or rows that only look sound.
            let shard = self.apply(&survivor.state, [0, self.applied][between(0, 1)]);
            if let Some(position) = self.position_after(self.applied) {
                shard.apply(&[], position).expect("memory can be written");
            }
            set_aside(self.group, &shard);
        } else {
            self.apply(&survivor.state, self.applied);
        }
    }

    fn store_log(&self, log: &dyn LogStore) {
        let group = self.group;
        let mut ops = vec![LogOp::Append {
            group,
            first: 0,
            entries: self.log.stored[..self.length].to_vec(),
        }];

        if let Some(position) = self.position_after(self.known_committed) {
            let value = log_id_at(position);
            ops.push(LogOp::Committed { group, value });
        }
        if let Some(position) = self.position_after(self.purged) {
            ops.push(LogOp::Purge {
                group,
                upto: self.purged as u64 - 1,
                mark: log_id_at(position.clone()),
                position,
            });
        }
        log.write(&ops).expect("memory can be written");
    }

    fn position_after(&self, count: usize) -> Option<Bytes> {
        let (_, position) = self.log.entries[..count].last()?;
        Some(position.clone())
    }

    /// Applies the first entries of the log as a running node did, and returns the shard.
    fn apply(&self, state: &Arc<dyn StateStore>, count: usize) -> Shard {
        let commands = |count: usize| {
            let entries = self.log.entries[..count].iter();
            entries.filter_map(|(entry, _)| Some((entry.index, entry.data.clone()?)))
        };
        let discarded = commands(self.length).flat_map(|(_, command)| confirmed_by(&command));
        let shard = Shard::new(self.group, Arc::clone(state)).discarding(discarded.collect());

        if let Some(position) = self.position_after(count) {
            marks::unobserved(|| shard.apply(&Vec::from_iter(commands(count)), position))
                .expect("a log can be applied again");
        }
        shard
    }
}

/// Marks a replica as unusable, for any of the reasons that there are.
fn set_aside(group: u32, shard: &Shard) {
    let range = range_of(shard);
    let written = match [None, Some(INSTALLING_FLAG), Some(DORMANT_FLAG)][between(0, 2)] {
        None => offline::request_rebuild(group, &range, "its rows differ"),
        Some(flag) => {
            let key = [&[0xff; 4][..], &group.to_be_bytes(), &[flag], &[0; 8]].concat();
            let mut batch = StateBatch::new();
            batch.put(key, 1_u64.to_be_bytes().to_vec());
            range.store.write(batch)
        }
    };
    written.expect("memory can be written");
}

/// A number from `least` to `most`, both included.
fn between(least: usize, most: usize) -> usize {
    draw(least as u64..most as u64 + 1) as usize
}

/// Extends the beginning of a log to the verdict on each entry in it that was discarded. Without the verdict, what comes
/// of such an entry depends on whether the binary that recovers still has the bug.
fn with_verdicts(log: &Log, length: usize) -> usize {
    let judges_earlier_entry = |command: &Bytes| {
        let mut discarded = confirmed_by(command).into_iter();
        discarded.any(|index| index < length as u64)
    };
    let mut later = log.entries[length..].iter();
    let verdict =
        later.rposition(|(entry, _)| entry.data.as_ref().is_some_and(judges_earlier_entry));

    verdict.map_or(length, |offset| length + offset + 1)
}

/// The log id in a position, as a log stores it. Only a purge shows its encoding.
fn log_id_at(position: Bytes) -> Bytes {
    let log = MemoryLog::default();
    offline::go_on_from_state(&log, 0, 0, Some(position)).expect("memory can be written");

    let bounds = log.bounds(0).expect("memory can be read");
    bounds.purge_mark.expect("the log is purged")
}

/// What is left after one quorum loss.
pub(super) struct Loss {
    /// The id and the replicas of each survivor.
    survivors: Vec<(u64, Vec<Replica>)>,
    /// All nodes of the lost cluster.
    node_ids: Vec<u64>,
    first_shards: u32,
}

impl Loss {
    /// One survivor or two, as in a cluster of three or five.
    pub(super) fn draw(shape: &Shape, past: &Past) -> Self {
        let cut = Cut::draw(&past.landmarks);
        let count = [1, 1, 1, 2][between(0, 3)];

        let draw_survivor = |id| (id, draw_replicas(shape, past, cut));
        let mut survivors: Vec<_> = (1..=count as u64).map(draw_survivor).collect();

        // A group mostly keeps one replica with sound rows. A new shard can do without, since its source has them.
        for (number, (_, replicas)) in survivors.iter_mut().enumerate() {
            for replica in replicas {
                let one_in = match replica.group {
                    _ if number + 1 < count => 2,
                    group if group > shape.shards => 10,
                    _ => 100,
                };
                replica.is_set_aside = draw(0..one_in) == 0;
            }
        }
        if draw(0..4) == 0 {
            add_log_without_rows(&mut survivors, past);
        }
        if draw(0..2) == 0 {
            survivors.reverse();
        }

        Self {
            survivors,
            node_ids: past.node_ids.clone(),
            first_shards: shape.shards,
        }
    }

    /// One survivor with sound rows, whose logs end as the cut says.
    pub(super) fn at(shape: &Shape, past: &Past, cut: Cut) -> Self {
        Self {
            survivors: vec![(1, draw_replicas(shape, past, cut))],
            node_ids: past.node_ids.clone(),
            first_shards: shape.shards,
        }
    }

    /// The stores of the survivors.
    pub(super) fn survivors(&self) -> Vec<Survivor> {
        let build = |(node, replicas): &(u64, Vec<Replica>)| {
            let survivor = Survivor {
                node: *node,
                log: Arc::new(MemoryLog::default()),
                state: Arc::new(MemoryState::default()),
            };
            for replica in replicas {
                replica.store(&survivor);
            }
            survivor
        };
        self.survivors.iter().map(build).collect()
    }

    fn replicas(&self) -> impl Iterator<Item = &Replica> {
        self.survivors.iter().flat_map(|(_, replicas)| replicas)
    }

    fn replicas_of(&self, group: u32) -> impl Iterator<Item = &Replica> {
        self.replicas()
            .filter(move |replica| replica.group == group)
    }

    fn groups(&self) -> std::ops::RangeInclusive<u32> {
        0..=self
            .replicas()
            .map(|replica| replica.group)
            .max()
            .unwrap_or(0)
    }

    /// The best log of a group among those that some survivor's rows lead to.
    fn best_usable(&self, group: u32) -> Option<&Replica> {
        let is_usable = |log: &&Replica| self.replicas_of(group).any(|rows| rows.leads_to(log));
        self.replicas_of(group)
            .filter(is_usable)
            .max_by_key(|log| log.rank())
    }

    /// What a recovery must keep. It is made from the first entry of each log on, without the survivors' stores.
    pub(super) fn surviving(&self) -> Surviving {
        let mut surviving = Surviving::default();
        for replica in self.groups().filter_map(|group| self.best_usable(group)) {
            // A new shard counts only if the metadata group knows it. Its better log is named as left out otherwise.
            let known_splits = surviving.group(METADATA_GROUP).map_or(0, |metadata| {
                metadata.splits().expect("memory can be read").splits.len()
            });
            if replica.group > self.first_shards + known_splits as u32 {
                break;
            }

            let entries = &replica.log.entries[..replica.length];
            surviving.add(replica.group, Arc::new(MemoryState::default()), entries);
        }
        surviving
    }

    /// Whether the survivors lack what the manual says that a recovery needs.
    pub(super) fn excuses(&self, surviving: &Surviving, refusal: &RecoveryError) -> bool {
        let has_lost_moved_rows = |target: u32| {
            !surviving.has_arrived(target) && self.replicas().any(|it| it.has_dropped_for(target))
        };

        match *refusal {
            RecoveryError::NoReplica { group, .. } => {
                let is_needed = group <= self.first_shards || has_lost_moved_rows(group);
                is_needed && surviving.group(group).is_none()
            }
            RecoveryError::MovedRowsLost { to, .. } => has_lost_moved_rows(to),
            RecoveryError::UnknownSplits(source) => {
                let knows_no_split = surviving.group(METADATA_GROUP).is_some_and(|metadata| {
                    metadata
                        .splits()
                        .is_ok_and(|record| record.splits.is_empty())
                });
                let is_frozen_for = |group, target| {
                    surviving
                        .group(group)
                        .is_some_and(|shard| slots_of(shard).has_left_to(target))
                };

                // A run has two splits at most.
                let first_target = self.first_shards + 1;
                knows_no_split
                    && is_frozen_for(source, first_target + 1)
                    && !self
                        .groups()
                        .any(|group| is_frozen_for(group, first_target))
            }
            RecoveryError::Level { .. } => {
                let metadata = surviving.group(METADATA_GROUP);
                let level = metadata.and_then(|metadata| metadata.level().ok());
                level.is_some_and(|level| level < features::LOST_MAJORITIES)
            }
            RecoveryError::Store(_) => false,
        }
    }

    /// Checks what `mainstay cluster recover` decides by: whether a better log is left out, and who has a majority.
    pub(super) fn check_report(&self, remains: &SurvivingReplicas) {
        let has_better_log = |group: &u32| {
            let best_rank = self.replicas_of(*group).map(Replica::rank).max();
            best_rank > self.best_usable(*group).map(Replica::rank)
        };

        // New shards that only a left-out log of the metadata group knows are left out with it.
        let is_known =
            |group: &u32| *group <= self.first_shards || !has_better_log(&METADATA_GROUP);
        let left_out = Vec::from_iter(self.groups().filter(is_known).filter(has_better_log));
        let named = Vec::from_iter(remains.left_out.iter().map(|log| log.group));
        must(left_out.iter().all(|group| named.contains(group)), || {
            format!("the best logs of {left_out:?} are left out, and {named:?} are named")
        });
        must(named.iter().all(has_better_log), || {
            format!(
                "no better log is left out, and the operator is told {:?}",
                remains.left_out
            )
        });

        must(remains.replicas.len() > self.first_shards as usize, || {
            "the voters of some groups are not reported".into()
        });
        let majority = self.node_ids.len() / 2 + 1;
        let groups_alive = |count: usize| remains.alive(&self.node_ids[..count]);
        must(
            groups_alive(majority - 1) == 0 && groups_alive(majority) == remains.replicas.len(),
            || "a minority of the nodes counts as a majority, or a majority does not".into(),
        );
    }

    /// The commands that read the directory of a stopped node follow its log in the same way. One replica is tried.
    pub(super) fn check_follow_log(&self, survivors: &[Survivor]) {
        let (survivor, (_, replicas)) = (&survivors[0], &self.survivors[0]);
        let replica = &replicas[between(0, replicas.len() - 1)];
        let digest = |shard: &Shard| shard.digest().expect("memory can be read");

        let stored = survivor.state.export().expect("memory can be read");
        let shard = Shard::new(replica.group, Arc::new(Scratch::over(stored)));
        let expected = if replica.is_set_aside {
            digest(&shard)
        } else {
            let state: Arc<dyn StateStore> = Arc::new(MemoryState::default());
            digest(&replica.apply(&state, replica.length))
        };

        let followed = marks::unobserved(|| follow_log(&*survivor.log, &shard, replica.group));
        must(followed.is_ok() && digest(&shard) == expected, || {
            format!(
                "group {} does not follow its log: {followed:?}",
                replica.group
            )
        });
    }
}

/// Where a sole survivor is a deposed leader, adds another one with the log that has overruled it, and without usable rows.
///
/// That log begins near the entry from which the two differ. What it has purged must come from the deposed leader's log,
/// and none of that one's uncommitted entries may.
fn add_log_without_rows(survivors: &mut Vec<(u64, Vec<Replica>)>, past: &Past) {
    let [(_, replicas)] = survivors.as_slice() else {
        return;
    };

    let better_replica = |deposed: &Replica| {
        let log = &past.groups[deposed.group as usize].committed;
        let length = log.entries.len();
        let agreed = deposed.log.committed;
        let purged = match draw(0..2) {
            0 => between(
                deposed.applied,
                deposed.applied.max(deposed.known_committed),
            ),
            _ => between(agreed, deposed.length.min(length)),
        };

        Replica {
            group: deposed.group,
            log: Rc::clone(log),
            length,
            applied: purged,
            purged,
            known_committed: length,
            is_set_aside: true,
        }
    };

    // A better log of the metadata group could name new shards of which neither survivor has a replica.
    let is_deposed = |it: &&Replica| it.group != METADATA_GROUP && it.length > it.log.committed;
    let better = Vec::from_iter(replicas.iter().filter(is_deposed).map(better_replica));
    if !better.is_empty() {
        survivors.push((2, better));
    }
}

/// The replicas of one survivor. It has those of new shards only if its metadata group has told it of their splits.
fn draw_replicas(shape: &Shape, past: &Past, cut: Cut) -> Vec<Replica> {
    let may_be_deposed = draw(0..3) != 0;
    let draw_replica = |group: u32| {
        let end = cut.draw_end(&past.landmarks, group).max(past.founded_at);
        Replica::draw(group, &past.groups[group as usize], end, may_be_deposed)
    };

    let metadata = draw_replica(METADATA_GROUP).expect("the cluster was founded");
    let state: Arc<dyn StateStore> = Arc::new(MemoryState::default());
    let committed = metadata.length.min(metadata.log.committed);
    let splits = metadata
        .apply(&state, committed)
        .splits()
        .expect("memory can be read");

    let shards = 1..=shape.shards + splits.splits.len() as u32;
    [metadata]
        .into_iter()
        .chain(shards.filter_map(draw_replica))
        .collect()
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::ShardsAreReconciled, detail);
}

impl fmt::Display for Loss {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (node, replicas) in &self.survivors {
            for replica in replicas {
                write!(
                    f,
                    "\n  node {node}, group {}: {} entries ({} committed, {} known as that, {} applied, {} purged){}",
                    replica.group,
                    replica.length,
                    replica.length.min(replica.log.committed),
                    replica.known_committed,
                    replica.applied,
                    replica.purged,
                    if replica.is_set_aside {
                        ", set aside"
                    } else {
                        ""
                    },
                )?;
            }
        }
        Ok(())
    }
}
