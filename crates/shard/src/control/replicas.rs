//! Which members have replicas of which shards, as a row of the metadata group.
//!
//! A shard that is not in the record has a replica at every member. A `PutReplicas` is either a *decision*, which names the members that a
//! shard is to have, or a *report* (`placed`), which says that its group now has exactly these. Decisions about a shard are numbered, so that of
//! two concurrent ones only one succeeds, and a report about an earlier one is ignored. The callers decide where replicas go.

use mainstay_api::log::PutReplicas;
use mainstay_api::record::{ReplicasRecord, ShardReplicas, SplitRecord};
use mainstay_storage::StorageError;
use prost::Message;

use crate::apply::Effect;
use crate::control::splits;
use crate::overlay::Overlay;
use crate::{METADATA_GROUP, Shard, decode_or_default};

/// The row's name in the error if it does not decode.
const WHAT: &str = "the shards' replicas";
/// The most replicas of one shard.
const NODES_MAX: usize = 16;

/// Records a decision on which members are to have a shard's replicas, or the report (`placed`) that the last decision
/// is carried out. Returns no effect if it is outdated or invalid, or a split forbids it.
pub(crate) fn put(
    overlay: &mut Overlay<'_>,
    put: &PutReplicas,
) -> Result<Option<Effect>, StorageError> {
    let key = overlay.keys.replicas();
    let mut record = decode_or_default(WHAT, overlay.value(&key)?)?;

    // The leader of a split's source needs a replica of its target. So during a split the two move together, or not at all.
    let mut split = None;
    if let Some(decision) = put.replicas.as_ref().filter(|new| !new.placed) {
        split = splits::under_way(overlay, decision.group)?;
        if let Some(split) = &split {
            let moves_both = put.includes_split_target && split.source == decision.group;
            if !moves_both {
                return Ok(None);
            }
        }
    }

    if !change(&mut record, put) {
        return Ok(None);
    }
    if let Some(split) = split {
        move_target_along(&mut record, &split);
    }

    overlay.put(key, record.encode_to_vec().into());
    Ok(Some(Effect::ReplicasChanged(Box::new(record))))
}

/// Repeats the last decision about a split's source for its target.
fn move_target_along(record: &mut ReplicasRecord, split: &SplitRecord) {
    let last_version = replicas_of(record, split.target).map_or(0, |known| known.version);
    let replicas = replicas_of(record, split.source).map(|source| ShardReplicas {
        group: split.target,
        version: last_version + 1,
        ..source.clone()
    });

    let put = PutReplicas {
        replicas,
        ..PutReplicas::default()
    };
    let is_changed = change(record, &put);
    debug_assert!(is_changed, "the same decision was just accepted");
}

/// Applies a decision or a report to the record. Returns whether it was accepted.
fn change(record: &mut ReplicasRecord, put: &PutReplicas) -> bool {
    match &put.replicas {
        Some(report) if report.placed => apply_report(record, report),
        Some(decision) => apply_decision(record, decision),
        None => false,
    }
}

/// Marks a shard as placed, if the report is about its latest decision and is the first to say so.
fn apply_report(record: &mut ReplicasRecord, report: &ShardReplicas) -> bool {
    let Ok(index) = position_of(record, report.group) else {
        return false;
    };
    let stored = &mut record.shards[index];
    if stored.version != report.version || stored.placed {
        return false;
    }

    stored.placed = true;
    true
}

/// Stores a decision, if it is valid and its version is the next one for its shard.
fn apply_decision(record: &mut ReplicasRecord, decision: &ShardReplicas) -> bool {
    let position = position_of(record, decision.group);
    let last_version = position.map_or(0, |index| record.shards[index].version);
    if decision.version != last_version + 1 {
        return false;
    }

    let nodes = &decision.nodes;
    let is_strictly_ascending = nodes.windows(2).all(|pair| pair[0] < pair[1]);
    let are_nodes_valid = (1..=NODES_MAX).contains(&nodes.len()) && is_strictly_ascending;
    if !are_nodes_valid || decision.group == METADATA_GROUP {
        return false;
    }

    match position {
        Ok(index) => record.shards[index] = decision.clone(),
        Err(index) => record.shards.insert(index, decision.clone()),
    }
    true
}

/// A shard's index in the record, which is sorted by group. The error is the index at which to insert it.
fn position_of(record: &ReplicasRecord, group: u32) -> Result<usize, usize> {
    record
        .shards
        .binary_search_by_key(&group, |stored| stored.group)
}

/// Gives the new shard of a split that has just begun the replicas of its source. Returns no effect if the source has one at every member.
pub(crate) fn follow_split(
    overlay: &mut Overlay<'_>,
    split: &SplitRecord,
) -> Result<Option<Effect>, StorageError> {
    let key = overlay.keys.replicas();
    let mut record: ReplicasRecord = decode_or_default(WHAT, overlay.value(&key)?)?;
    let Some(source) = replicas_of(&record, split.source) else {
        return Ok(None);
    };

    let reason = format!("where shard {} was when it was split", split.source);
    let target = ShardReplicas {
        group: split.target,
        version: 1,
        reason,
        by_operator: false,
        load_move: None,
        ..source.clone()
    };
    if let Err(index) = position_of(&record, split.target) {
        record.shards.insert(index, target);
    }

    overlay.put(key, record.encode_to_vec().into());
    Ok(Some(Effect::ReplicasChanged(Box::new(record))))
}

/// Whether the latest decision about a shard's replicas is not yet carried out.
pub(crate) fn is_moving(overlay: &Overlay<'_>, group: u32) -> Result<bool, StorageError> {
    let record: ReplicasRecord = decode_or_default(WHAT, overlay.value(&overlay.keys.replicas())?)?;
    Ok(replicas_of(&record, group).is_some_and(|known| !known.placed))
}

/// The latest decision about a shard's replicas. `None` means that every member has one.
#[must_use]
pub fn replicas_of(record: &ReplicasRecord, group: u32) -> Option<&ShardReplicas> {
    let index = position_of(record, group).ok()?;
    record.shards.get(index)
}

impl Shard {
    /// Which members have replicas of which shards, as this group's log says.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn replicas(&self) -> Result<ReplicasRecord, StorageError> {
        decode_or_default(WHAT, self.store().get(&self.keys().replicas())?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decision(group: u32, version: u64, nodes: &[u64]) -> PutReplicas {
        let nodes = nodes.to_vec();
        PutReplicas {
            replicas: Some(ShardReplicas {
                group,
                version,
                nodes,
                ..ShardReplicas::default()
            }),
            ..PutReplicas::default()
        }
    }

    fn report(group: u32, version: u64) -> PutReplicas {
        PutReplicas {
            replicas: Some(ShardReplicas {
                group,
                version,
                placed: true,
                ..ShardReplicas::default()
            }),
            ..PutReplicas::default()
        }
    }

    #[test]
    fn of_two_decisions_at_one_time_one_counts() {
        let mut record = ReplicasRecord::default();
        assert!(change(&mut record, &decision(2, 1, &[1, 2, 3])));
        assert!(
            !change(&mut record, &decision(2, 1, &[1, 2, 4])),
            "it has been decided"
        );
        assert!(change(&mut record, &decision(1, 1, &[2, 3, 4])));
        assert!(change(&mut record, &decision(2, 2, &[1, 3, 4])));
        assert_eq!(
            replicas_of(&record, 2).map(|one| one.nodes.clone()),
            Some(vec![1, 3, 4])
        );
        assert_eq!(
            record
                .shards
                .iter()
                .map(|one| one.group)
                .collect::<Vec<_>>(),
            [1, 2]
        );
        assert_eq!(replicas_of(&record, 3), None);
    }

    #[test]
    fn a_report_is_of_the_last_decision() {
        let mut record = ReplicasRecord::default();
        assert!(!change(&mut record, &report(2, 1)), "nothing was decided");
        assert!(change(&mut record, &decision(2, 1, &[1, 2, 3])));
        assert!(change(&mut record, &decision(2, 2, &[1, 2, 4])));
        assert!(!change(&mut record, &report(2, 1)), "too late");
        assert!(change(&mut record, &report(2, 2)));
        assert!(!change(&mut record, &report(2, 2)), "known");
        assert!(change(&mut record, &decision(2, 3, &[1, 2])));
        assert_eq!(replicas_of(&record, 2).map(|one| one.placed), Some(false));
    }

    #[test]
    fn what_is_no_decision_changes_nothing() {
        let mut record = ReplicasRecord::default();
        for (group, nodes) in [
            (0, &[1, 2][..]),
            (1, &[]),
            (1, &[2, 1]),
            (1, &[1, 1]),
            (1, &[3; 17]),
        ] {
            assert!(
                !change(&mut record, &decision(group, 1, nodes)),
                "{group} {nodes:?}"
            );
        }
        assert_eq!(record, ReplicasRecord::default());
    }
}
