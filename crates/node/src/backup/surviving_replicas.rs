//! Recovery from quorum loss: builds one state from the stopped surviving nodes, with the best log of each group.
//!
//! The best log is the one that Raft would elect: that of the last term, and then the longest. All of it is applied,
//! uncommitted entries too. So it has every acknowledged entry that any survivor has; what only the lost nodes had is
//! gone.
//!
//! The groups end at different times. [`SurvivingReplicas::reconcile`] makes them consistent.

use std::sync::Arc;

use mainstay_api::record::ClusterRecord;
use mainstay_base::features;
use mainstay_consensus::{StateRange, offline};
use mainstay_shard::{
    METADATA_GROUP, Placement, Reconciliation, RecoveredShard, Shard, is_torn, reconcile,
};
use mainstay_storage::{LogStore, StateStore, StorageError};

use crate::group_opener::with_verdicts;

/// A stopped node whose data survived.
pub struct Survivor {
    /// Its id.
    pub node: u64,
    /// Its log, which is only read.
    pub log: Arc<dyn LogStore>,
    /// Its state, which is changed: see [`mainstay_storage::Scratch`].
    pub state: Arc<dyn StateStore>,
}

/// Why a cluster cannot be recovered from its survivors. The text is for operators.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// No survivor has a replica of a group.
    #[error(
        "no survivor has {}{why}: add the directory of a node that had it, or restore a backup (`mainstay backup restore`)",
        name(*.group)
    )]
    NoReplica {
        /// The group.
        group: u32,
        /// What is wrong with the replicas that there are.
        why: String,
    },
    /// A shard had moved a part of its slots, and not all groups know of it.
    #[error(
        "{} was being split when the majority was lost, and its parts are inconsistent: restore a backup (`mainstay backup restore`)",
        name(*.0)
    )]
    Splitting(u32),
    /// Old clusters cannot be restored.
    #[error(
        "this cluster is at feature level {level}, and can be recovered from level {} on: restore a copy of the directories",
        features::LOST_MAJORITIES
    )]
    Level {
        /// Theirs.
        level: u32,
    },
    /// The data cannot be read.
    #[error("the data cannot be read: {0}; `mainstay data check` tells more")]
    Store(#[from] StorageError),
}

/// A group's name in messages.
fn name(group: u32) -> String {
    if group == METADATA_GROUP {
        "the metadata group".into()
    } else {
        format!("shard {group}")
    }
}

/// The best surviving replica of one group.
pub struct Replica {
    /// The index of the survivor that has it.
    pub survivor: usize,
    /// Who voted, by node id, with addresses.
    pub voters: Vec<(u64, String)>,
    /// The time of its last entry, in nanoseconds.
    pub end_ns: i64,
}

/// The best surviving replica of every group.
pub struct SurvivingReplicas {
    /// Rows of the metadata group and of all shards, in order.
    pub groups: Vec<RecoveredShard>,
    /// Where they come from.
    pub replicas: Vec<Replica>,
    /// The cluster's feature level.
    pub level: u32,
    placement: Placement,
}

/// The rows of a shard, for its group.
#[must_use]
pub fn range_of(shard: &Shard) -> StateRange {
    let (store, from, to, mark) = shard.range();
    StateRange {
        store,
        from,
        to,
        mark,
    }
}

/// Applies to a shard what its log has beyond it, unless the replica is set aside.
///
/// # Errors
/// If log or state cannot be read, or do not fit.
pub fn follow_log(log: &dyn LogStore, shard: &Shard, group: u32) -> Result<(), StorageError> {
    if offline::set_aside(group, &range_of(shard))?.is_some() {
        return Ok(());
    }
    let shard = with_verdicts(Shard::new(group, shard.range().0), log, group).inheriting(u64::MAX);
    offline::replay(log, group, shard.applied()?, &mut |entries, position| {
        let commands: Vec<_> = entries
            .into_iter()
            .filter_map(|entry| Some((entry.index, entry.data?)))
            .collect();
        shard.apply(&commands, position).map(drop)
    })
}

impl SurvivingReplicas {
    /// Chooses the best replicas and applies their logs. `shards`: the number with which the cluster was founded.
    ///
    /// # Errors
    /// If something is missing or cannot be read.
    pub fn of(survivors: &[Survivor], shards: u32) -> Result<Self, RecoveryError> {
        let (metadata, replica) = best(survivors, METADATA_GROUP)?;
        let level = metadata.shard.level()?;
        if level < features::LOST_MAJORITIES {
            return Err(RecoveryError::Level { level });
        }
        let placement = Placement::of(shards, &metadata.shard.splits()?);
        let (mut groups, mut replicas) = (vec![metadata], vec![replica]);
        for group in 1..=placement.shards() {
            let (ended, replica) = best(survivors, group)?;
            if is_torn(group, &ended.shard, &placement)? {
                return Err(RecoveryError::Splitting(group));
            }
            groups.push(ended);
            replicas.push(replica);
        }
        Ok(Self {
            groups,
            replicas,
            level,
            placement,
        })
    }

    /// Groups that have a majority among these nodes.
    #[must_use]
    pub fn alive(&self, nodes: &[u64]) -> usize {
        let is_alive = |replica: &&Replica| {
            let there = replica
                .voters
                .iter()
                .filter(|(id, _)| nodes.contains(id))
                .count();
            there * 2 > replica.voters.len()
        };
        self.replicas.iter().filter(is_alive).count()
    }

    /// The cluster's members, as far as is known.
    ///
    /// # Errors
    /// If they cannot be read.
    pub fn members(&self) -> Result<ClusterRecord, StorageError> {
        self.groups.first().map_or_else(
            || Ok(ClusterRecord::default()),
            |metadata| metadata.shard.members(),
        )
    }

    /// Makes the groups consistent with each other.
    ///
    /// # Errors
    /// If the data cannot be read.
    pub fn reconcile(&mut self) -> Result<Reconciliation, StorageError> {
        reconcile(&mut self.groups, &self.placement)
    }
}

/// The replica of a group with the best log, after it was applied.
fn best(survivors: &[Survivor], group: u32) -> Result<(RecoveredShard, Replica), RecoveryError> {
    let (mut found, mut why) = (None, String::new());
    for (index, survivor) in survivors.iter().enumerate() {
        let stand = offline::stand(&*survivor.log, group)?;
        let end = (stand.last_term, stand.last);
        if stand.last.is_none() || found.is_some_and(|(best, _)| end <= best) {
            continue;
        }
        match offline::set_aside(
            group,
            &range_of(&Shard::new(group, Arc::clone(&survivor.state))),
        )? {
            None => found = Some((end, index)),
            Some(reason) => why = format!(" ({reason})"),
        }
    }
    let Some((index, survivor)) = found.and_then(|(_, index)| Some((index, survivors.get(index)?)))
    else {
        return Err(RecoveryError::NoReplica { group, why });
    };
    let shard = Shard::new(group, Arc::clone(&survivor.state));
    follow_log(&*survivor.log, &shard, group)?;
    let applied = offline::applied(shard.applied()?)?;
    let replica = Replica {
        survivor: index,
        voters: applied.voters,
        end_ns: shard.now()?,
    };
    Ok((
        RecoveredShard {
            shard,
            applied: applied.index.unwrap_or_default(),
        },
        replica,
    ))
}
