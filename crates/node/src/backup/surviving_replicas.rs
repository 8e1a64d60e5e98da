//! Recovery from quorum loss: builds one state from the stopped surviving nodes, with the best log of each group.
//!
//! All of that log is applied, uncommitted entries too. So it has every acknowledged entry that any survivor has, unless
//! [`SurvivingReplicas::left_out`] names a better one. What only the lost nodes had is gone.
//!
//! The groups end at different times. [`SurvivingReplicas::of`] makes them agree on which shard serves which slots, and
//! [`SurvivingReplicas::reconcile`] on the rest.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::log::NexusOperationReference;
use mainstay_api::record::{ClusterRecord, SplitRecord};
use mainstay_api::temporal::common::v1::callback;
use mainstay_base::features;
use mainstay_consensus::offline;
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_nexus::header;
use mainstay_nexus::token::{CompletionToken, SigningKey};
use mainstay_shard::{
    METADATA_GROUP, Placement, Reconciliation, RecoveredShard, Shard, SplitError, reconcile,
    reconcile_nexus, reconcile_splits,
};
use mainstay_storage::{LogStore, StorageError};

use crate::backup::surviving_logs::{self, LeftOutLog, Survivor, range_of};
use crate::group_opener::with_verdicts;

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
        /// Why the existing replicas are not usable, in parentheses. Empty if there are none.
        why: String,
    },
    /// A split has deleted rows in its source that no survivor has in its target.
    #[error(
        "shard {from} has deleted the rows that a split moved to shard {to}, and no survivor has all of them there: add the directory of a node that had shard {to}, or restore a backup (`mainstay backup restore`)"
    )]
    MovedRowsLost {
        /// The shard that was split.
        from: u32,
        /// The new shard.
        to: u32,
    },
    /// The metadata group is behind a shard by more than one split.
    #[error(
        "shard {0} was being split, and the surviving metadata group lacks an earlier split too: add the directory of another node, or restore a backup (`mainstay backup restore`)"
    )]
    UnknownSplits(u32),
    /// The cluster's feature level is too old for a recovery.
    #[error(
        "this cluster is at feature level {level}, and can be recovered from level {} on: restore a copy of the directories",
        features::LOST_MAJORITIES
    )]
    Level {
        /// The cluster's feature level.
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
    /// The group's voters: the id and the peer address of each node.
    pub voters: Vec<(u64, String)>,
    /// The time of its last entry, in nanoseconds.
    pub end_ns: i64,
}

/// The best surviving replica of every group.
pub struct SurvivingReplicas {
    /// Rows of the metadata group and of all shards, in order.
    pub groups: Vec<RecoveredShard>,
    /// The replicas that the rows come from. A new shard of which nothing has survived has none.
    pub replicas: Vec<Replica>,
    /// Logs that have more than those that were taken. Their further entries may have been acknowledged.
    pub left_out: Vec<LeftOutLog>,
    /// The splits whose new shards were filled from the old ones. What such a shard did since it served is lost.
    pub copied_again: Vec<SplitRecord>,
    /// The cluster's feature level.
    pub level: u32,
    placement: Placement,
}

/// Applies the entries that a shard's log has beyond its rows. Does nothing if the replica waits to be rebuilt.
///
/// # Errors
/// If log or state cannot be read, or do not fit.
pub fn follow_log(log: &dyn LogStore, shard: &Shard, group: u32) -> Result<(), StorageError> {
    if offline::unusable_reason(group, &range_of(shard))?.is_some() {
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
        let mut recovery = Recovery {
            survivors,
            arrived: BTreeSet::new(),
            replicas: Vec::new(),
            left_out: Vec::new(),
        };

        let metadata = recovery.recover(METADATA_GROUP)?;
        let level = metadata.shard.level()?;
        if level < features::LOST_MAJORITIES {
            return Err(RecoveryError::Level { level });
        }

        // The target of a split comes before its source, which must keep the moved rows if the target lacks them.
        let shard_count = Placement::of(shards, &metadata.shard.splits()?).shards();
        let mut groups = Vec::new();
        let mut missing_targets = BTreeMap::new();
        for group in (1..=shard_count).rev() {
            match recovery.recover(group) {
                // A missing target of a split is no error yet: its source may still have the rows.
                Err(missing @ RecoveryError::NoReplica { .. }) if group > shards => {
                    missing_targets.insert(group, missing);
                    groups.push(RecoveredShard::empty(group, metadata.shard.range().0)?);
                }
                recovered => groups.push(recovered?),
            }
        }
        groups.push(metadata);
        groups.reverse();

        let splits = reconcile_splits(&mut groups, shards).map_err(|error| match error {
            SplitError::RowsLost { source, target } => {
                let lost = RecoveryError::MovedRowsLost {
                    from: source,
                    to: target,
                };
                missing_targets.remove(&target).unwrap_or(lost)
            }
            SplitError::UnknownSplits(group) => RecoveryError::UnknownSplits(group),
            SplitError::Store(error) => RecoveryError::Store(error),
        })?;

        recovery.left_out.sort_by_key(|log| log.group);
        Ok(Self {
            groups,
            replicas: recovery.replicas,
            left_out: recovery.left_out,
            copied_again: splits.copied_again,
            level,
            placement: splits.placement,
        })
    }

    /// Counts the groups in [`Self::replicas`] that have a majority of their voters among these nodes.
    #[must_use]
    pub fn alive(&self, nodes: &[u64]) -> usize {
        let is_alive = |replica: &&Replica| {
            let surviving_voters = replica
                .voters
                .iter()
                .filter(|(id, _)| nodes.contains(id))
                .count();
            surviving_voters * 2 > replica.voters.len()
        };
        self.replicas.iter().filter(is_alive).count()
    }

    /// The cluster's members, as the recovered metadata group has them.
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
        let mut reconciled = reconcile(&mut self.groups, &self.placement)?;

        // Nexus operations are matched with their callbacks by tokens, which the metadata group's key has signed.
        let metadata = self.groups.first().map(|metadata| &metadata.shard);
        let (_, secret) = metadata
            .map(Shard::nexus_endpoints)
            .transpose()?
            .unwrap_or_default();
        let key = SigningKey::new(&secret);
        reconciled.operations = reconcile_nexus(
            &mut self.groups,
            &self.placement,
            &|namespace_id, target| operation_of(&key, namespace_id, target),
        )?;
        Ok(reconciled)
    }
}

/// The Nexus operation of this cluster that a callback of this namespace completes, if there is one.
fn operation_of(
    key: &SigningKey,
    namespace_id: &str,
    target: &callback::Nexus,
) -> Option<NexusOperationReference> {
    let mut headers = target.header.iter();
    let (_, token) = headers.find(|(name, _)| name.eq_ignore_ascii_case(header::CALLBACK_TOKEN))?;
    let CompletionToken { operation, handler } = key.verify(token.trim())?;

    // A delivery refuses a token that was given to another handler.
    let is_allowed = handler.allows_callback_of(namespace_id, target.url == SYSTEM_CALLBACK);
    is_allowed.then_some(operation)
}

/// What is known of the groups that have been recovered so far.
struct Recovery<'a> {
    survivors: &'a [Survivor],
    /// The new shards of splits that have all their rows.
    arrived: BTreeSet<u32>,
    replicas: Vec<Replica>,
    left_out: Vec<LeftOutLog>,
}

impl Recovery<'_> {
    /// Applies the best log of a group, and returns the resulting rows.
    fn recover(&mut self, group: u32) -> Result<RecoveredShard, RecoveryError> {
        let choice = surviving_logs::choose(self.survivors, group)?;
        self.left_out.extend(choice.left_out.clone());
        let Some(replay) = choice.replay else {
            let why = choice.left_out.map(|log| format!(" ({})", log.reason));
            return Err(RecoveryError::NoReplica {
                group,
                why: why.unwrap_or_default(),
            });
        };

        let shard = replay.apply(&self.arrived)?;
        // The shard is the target of a split and has all its rows, so its source may delete them.
        if shard.serving()?.has_arrived() {
            self.arrived.insert(group);
        }

        let position = offline::applied(shard.applied()?)?;
        let end_ns = shard.now()?;
        self.replicas.push(Replica {
            voters: position.voters,
            end_ns,
        });
        Ok(RecoveredShard {
            shard,
            applied: position.index.unwrap_or_default(),
            end_ns,
        })
    }
}
