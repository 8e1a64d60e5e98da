//! Opens the replica of a Raft group from what the stores hold, at a start and after a split.

use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::MemberRecord;
use mainstay_base::{Failpoint, Knob};
use mainstay_consensus::{Group, Log, Peers, offline};
use mainstay_runtime::Runtime;
use mainstay_shard::Shard;
use mainstay_shard::{METADATA_GROUP, METADATA_VOTERS_MAX, confirmed_by};
use mainstay_storage::{LogStore, StorageError};

use crate::clock::Now;
use crate::config::Stores;
use crate::discard_log::DiscardLog;
use crate::evidence::Evidence;
use crate::state::NodeState;
use crate::state_machine::ShardMachine;

/// See [`mainstay_consensus::Config::apply_interval`]. A follower that becomes the leader must first apply the entries
/// of up to this long.
const APPLY_INTERVAL: Knob<Duration> = Knob::new(
    "apply: time between batches of a follower",
    Duration::from_millis(200),
    &[Duration::from_millis(10), Duration::from_secs(1)],
);

/// Opens groups. It holds what all groups of a node have in common.
pub(crate) struct GroupOpener<R: Runtime> {
    /// This node's id.
    pub(crate) id: u64,
    pub(crate) settings: mainstay_consensus::Config,
    /// `None` on a single node.
    pub(crate) peers: Option<Peers<R>>,
    /// The founding members of the cluster.
    pub(crate) founders: Vec<MemberRecord>,
    /// How many shards the cluster was founded with.
    pub(crate) shards: u32,
    /// How many replicas each shard has.
    pub(crate) replicas: usize,
    pub(crate) log: Log<R>,
    pub(crate) stores: Stores,
    /// Whether another release may have written the end of the logs.
    pub(crate) is_inherited: bool,
    pub(crate) failpoint: Failpoint,
    pub(crate) apply_failpoint: Option<fn(&str)>,
    pub(crate) evidence: Arc<Evidence>,
    pub(crate) discards: DiscardLog,
    /// The newest feature level that this node knows.
    pub(crate) newest_level: u32,
    pub(crate) state: Arc<NodeState>,
    pub(crate) now: Now,
}

impl<R: Runtime> GroupOpener<R> {
    /// Prepares the replica of a group from what the stores hold of it. The returned future starts it.
    pub(crate) fn group(
        &self,
        group: u32,
    ) -> Result<
        impl Future<Output = Result<Group<R, ShardMachine>, mainstay_consensus::Error>> + Send + use<R>,
        StorageError,
    > {
        let shard = Shard::new(group, Arc::clone(&self.stores.state)).knowing(self.newest_level);
        // Entries that the group has agreed to discard stay discarded, even if this binary could apply them.
        let shard = with_verdicts(shard, &*self.stores.log, group);

        // Another release may have applied and acknowledged the entries that the log has now. If one of them fails in
        // this release, it must stop the replica instead of being discarded.
        let last_inherited = self
            .is_inherited
            .then(|| self.stores.log.bounds(group))
            .transpose()?
            .and_then(|bounds| bounds.last);
        let shard = shard
            .inheriting(last_inherited.unwrap_or_default())
            .with_failpoint(self.failpoint.clone());

        let indexed = shard.complete_index()?;
        if indexed > 0 {
            tracing::info!(
                component = "lists",
                "shard-id" = group,
                rows = indexed,
                "a missing index was built"
            );
        }

        let state = Arc::clone(&self.state);
        let clock = self.now.clone();
        let discards = self.discards.clone();
        let machine = Arc::new(ShardMachine {
            group,
            shard,
            state,
            clock,
            discards,
            evidence: Arc::clone(&self.evidence),
            failpoint: self.apply_failpoint,
        });

        // The metadata group goes on when the disk is full. Its entries are few and small, and a node without them
        // would not learn of revoked keys or new owners of task queues.
        let ignores_disk_reserve = group == METADATA_GROUP;
        let mut settings = mainstay_consensus::Config {
            founders: self.founders(group)?,
            ignores_disk_reserve,
            ..self.settings.clone()
        };
        if ignores_disk_reserve {
            // Callers wait until the other nodes act on such entries.
            settings.commit_notice_delay_max = Duration::ZERO;
            // A node serves only with this group's state, which must not wait behind those of shards.
            settings.snapshots = mainstay_consensus::Config::default().snapshots;
        } else {
            settings.apply_interval = APPLY_INTERVAL.get();
        }

        Ok(Group::start(
            group,
            self.id,
            self.log.clone(),
            machine,
            settings,
            self.peers.clone(),
        ))
    }

    /// The first voters of a group with their addresses: founding members, or those that a split names. Empty if this
    /// node is not one of them, since the group's leader adds other members.
    fn founders(&self, group: u32) -> Result<BTreeMap<u64, String>, StorageError> {
        // The groups up to `shards` exist since the cluster was founded. Later ones were made by splits.
        let voters: BTreeMap<u64, String> = if group <= self.shards {
            let voters = self.founders.iter().take(voters_max(group, self.replicas));
            voters
                .map(|member| (member.node_id, member.peer_address.clone()))
                .collect()
        } else {
            let splits = Shard::new(METADATA_GROUP, Arc::clone(&self.stores.state)).splits()?;
            let split = splits
                .splits
                .into_iter()
                .find(|split| split.target == group);
            let voters = split.map(|split| split.voters).unwrap_or_default();
            voters
                .into_iter()
                .map(|voter| (voter.node_id, voter.peer_address))
                .collect()
        };

        Ok(if voters.contains_key(&self.id) {
            voters
        } else {
            BTreeMap::new()
        })
    }
}

/// Tells a shard which of the entries that it has yet to apply were discarded by its group, so that a binary with a fix discards them, too.
pub(crate) fn with_verdicts(shard: Shard, log: &dyn LogStore, group: u32) -> Shard {
    let mut discarded = BTreeSet::new();
    // An error is ignored here: the code that applies the log reports what is wrong with it.
    let _read = shard.applied().and_then(|position| {
        offline::replay(log, group, position, &mut |entries, _| {
            discarded.extend(
                entries
                    .iter()
                    .filter_map(|entry| entry.data.as_deref())
                    .flat_map(confirmed_by),
            );
            Ok(())
        })
    });

    shard.discarding(discarded)
}

/// How many members vote in a group.
pub(crate) fn voters_max(group: u32, replicas: usize) -> usize {
    if group == METADATA_GROUP {
        METADATA_VOTERS_MAX
    } else {
        replicas
    }
}
