//! What a node keeps in memory. The effects of applied entries change it: tasks are offered, timers armed, waiting
//! calls woken.
//!
//! It is a cache of rows. Whatever follows the rows of a group is changed through that group's lock ([`group`]). For groups
//! that this node does not lead, it holds only what every replica knows.
//!
//! Nothing here needs a runtime, so everything can be tested by plain calls.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod archival;
pub(crate) mod audit;
pub(crate) mod cluster;
pub(crate) mod completion_pages;
pub(crate) mod deployments;
pub(crate) mod discards;
pub(crate) mod disk_space;
pub(crate) mod full_disks;
pub(crate) mod group;
pub(crate) mod health;
pub(crate) mod history_end;
pub(crate) mod holds;
pub(crate) mod lagging_workers;
pub(crate) mod leader_plan;
pub(crate) mod leaving_workers;
pub(crate) mod log_retention;
pub(crate) mod matching;
pub(crate) mod nexus;
pub(crate) mod outcome_batch;
pub(crate) mod queries;
pub(crate) mod queue_configs;
pub(crate) mod remote_checkpoints;
pub(crate) mod remote_limits;
pub(crate) mod restored;
pub(crate) mod run_watchers;
pub(crate) mod slots;
pub(crate) mod spare_polls;
pub(crate) mod task_windows;
pub(crate) mod unapplied;
pub(crate) mod unwanted_attempts;
pub(crate) mod updates;
pub(crate) mod version_polls;
pub(crate) mod workers;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex};

use mainstay_api::admin::NodeLoad;
use mainstay_api::record::split_record::Phase;
use mainstay_api::record::{RestoredRecord, SplitRecord};
use mainstay_base::features;
use mainstay_matching::QueueKey;
use mainstay_shard::{Placement, ServedSlots};
use tokio::sync::Notify;

use crate::feature_level::FeatureLevel;
use crate::lock;
use crate::metrics::{Meter, Queues};
use crate::namespace_registry::Registry;
use crate::resources::CacheShares;
use crate::state::access::AccessCache;
use crate::state::admission::Limiter;
use crate::state::cluster::{Members, ReplicaAssignments};
use crate::state::deployments::KnownDeployments;
use crate::state::group::GroupState;
use crate::state::lagging_workers::LaggingWorkers;
use crate::state::leaving_workers::LeavingWorkers;
use crate::state::log_retention::LogRetention;
use crate::state::matching::Dispatch;
use crate::state::queries::PendingQueries;
use crate::state::remote_checkpoints::RemoteCheckpoints;
use crate::state::restored::RestoreState;
use crate::state::run_watchers::RunWatchers;
use crate::state::slots::Slots;
use crate::state::updates::Updates;
use crate::state::version_polls::VersionPolls;
use crate::state::workers::Workers;

/// The memory of a node.
pub(crate) struct NodeState {
    /// The task queues that this node owns, and the offers of tasks to the owners of others.
    pub(crate) dispatch: Dispatch,
    pub(crate) task_windows: task_windows::TaskWindows,
    pub(crate) spare_polls: spare_polls::SparePolls,
    /// Calls that wait for any change of a run.
    pub(crate) watchers: RunWatchers,
    /// Calls that wait for the result of a run. They are woken only when it closes or is deleted.
    pub(crate) close_watchers: RunWatchers,
    pub(crate) queries: PendingQueries,
    pub(crate) nexus: nexus::NexusState,
    pub(crate) updates: Updates,
    pub(crate) unapplied: unapplied::UnappliedCommands,
    /// The namespaces.
    pub(crate) registry: Arc<Registry>,
    pub(crate) meter: Meter,
    pub(crate) configured: queue_configs::QueueConfigs,
    pub(crate) remote_limits: remote_limits::RemoteLimits,
    pub(crate) workers: Workers,
    pub(crate) unwanted_attempts: unwanted_attempts::UnwantedAttempts,
    pub(crate) completion_pages: completion_pages::CompletionPages,
    pub(crate) lagging: LaggingWorkers,
    pub(crate) leaving: LeavingWorkers,
    pub(crate) members: Members,
    pub(crate) access: AccessCache,
    pub(crate) deployments: Arc<KnownDeployments>,
    pub(crate) version_polls: VersionPolls,
    pub(crate) batches: Jobs,
    pub(crate) slots: Slots,
    pub(crate) replica_assignments: ReplicaAssignments,
    leader_plan: leader_plan::LeaderPlanCache,
    /// The last sample of this node's load.
    pub(crate) sampled_load: Mutex<Option<NodeLoad>>,
    pub(crate) restored: RestoreState,
    pub(crate) holds: holds::Holds,
    pub(crate) archival: Mutex<archival::ArchivalBacklog>,
    pub(crate) log_retention: LogRetention,
    pub(crate) remote_checkpoints: RemoteCheckpoints,
    /// The groups that had no usable replica when `cluster::usable` last asked.
    pub(crate) unusable: Mutex<BTreeSet<u32>>,
    pub(crate) health: health::Health,
    /// The memory of each group, by its number. There is one for every group that can ever exist.
    groups: Vec<GroupState>,
    /// Admission control for new commands, and for lists and counts.
    pub(crate) command_limiter: Arc<Limiter>,
    pub(crate) list_limiter: Arc<Limiter>,
    /// Commands that were proposed and have not completed yet.
    pub(crate) in_flight: AtomicUsize,
    /// A counter of the batches that are being applied: each holds a clone of this `Arc`.
    pub(crate) applying: Arc<()>,
    /// Bytes applied since the last flush.
    pub(crate) unflushed_bytes: AtomicU64,
    /// Notified when `unflushed_bytes` calls for a flush.
    pub(crate) flush_wanted: Notify,
    pub(crate) level: Arc<FeatureLevel>,
    /// Whether this node has heard of its cluster since it started. Before that it must not say that a namespace does
    /// not exist.
    pub(crate) has_met: AtomicBool,
}

impl NodeState {
    /// Creates the empty memory of the node with the id `me`. `groups` is how many groups can ever exist, and `shards`
    /// how many the cluster was founded with. `clustered` says that there are, or may be, other nodes.
    pub(crate) fn new(
        groups: u32,
        shards: u32,
        me: u64,
        clustered: bool,
        level: Arc<FeatureLevel>,
    ) -> Self {
        assert!(
            shards < groups,
            "the metadata group and each shard have a place"
        );

        let slots = Slots::new(shards);
        let placement = slots.placement();
        let registry = Arc::<Registry>::default();
        let deployments = Arc::<KnownDeployments>::default();

        Self {
            dispatch: Dispatch::new(
                me,
                clustered,
                Queues::new(Arc::clone(&registry)),
                Arc::clone(&deployments),
            ),
            members: Members::default(),
            access: AccessCache::default(),
            deployments,
            version_polls: VersionPolls::default(),
            spare_polls: spare_polls::SparePolls::default(),
            watchers: RunWatchers::default(),
            close_watchers: RunWatchers::default(),
            queries: PendingQueries::default(),
            nexus: nexus::NexusState::default(),
            updates: Updates::default(),
            unapplied: unapplied::UnappliedCommands::default(),
            registry,
            meter: Meter::default(),
            configured: queue_configs::QueueConfigs::default(),
            remote_limits: remote_limits::RemoteLimits::default(),
            workers: Workers::default(),
            unwanted_attempts: unwanted_attempts::UnwantedAttempts::default(),
            completion_pages: completion_pages::CompletionPages::default(),
            lagging: LaggingWorkers::default(),
            task_windows: task_windows::TaskWindows::default(),
            leaving: LeavingWorkers::default(),
            batches: Jobs::default(),
            slots,
            replica_assignments: ReplicaAssignments::default(),
            leader_plan: leader_plan::LeaderPlanCache::default(),
            sampled_load: Mutex::default(),
            archival: Mutex::default(),
            restored: RestoreState::default(),
            holds: holds::Holds::default(),
            log_retention: LogRetention::default(),
            remote_checkpoints: RemoteCheckpoints::default(),
            unusable: Mutex::default(),
            health: health::Health::default(),
            groups: (0..groups)
                .map(|_| GroupState::new(Arc::clone(&placement)))
                .collect(),
            command_limiter: Limiter::for_commands(),
            list_limiter: Limiter::for_lists(),
            in_flight: AtomicUsize::new(0),
            applying: Arc::default(),
            unflushed_bytes: AtomicU64::new(0),
            flush_wanted: Notify::new(),
            level,
            has_met: AtomicBool::new(false),
        }
    }

    /// Gives the caches of completion pages and of workers their shares of memory.
    pub(crate) fn limit_caches(&mut self, shares: CacheShares) {
        self.completion_pages.bytes_max = Some(shares.completion_pages);
        self.workers.limit_bytes(shares.workers);
    }

    /// The memory of a group. None if no group can have this number.
    pub(crate) fn group(&self, group: u32) -> Option<&GroupState> {
        self.groups.get(group as usize)
    }

    /// Whether this node acts as the leader of a group. Its tasks and messages may still be loading.
    pub(crate) fn leads(&self, group: u32) -> bool {
        self.group(group).is_some_and(GroupState::leads)
    }

    /// Which slots a group serves, as the replica here says.
    pub(crate) fn serving(&self, group: u32) -> Arc<ServedSlots> {
        self.group(group)
            .map(GroupState::serving)
            .unwrap_or_default()
    }

    /// The node that should lead a shard. None while earlier releases, which go by the shard's number, may disagree.
    pub(crate) fn planned_leader(&self, group: u32) -> Option<u64> {
        let planned = || {
            self.leader_plan.get(
                group,
                (
                    self.members.now(),
                    self.replica_assignments.now(),
                    self.slots.placement(),
                ),
            )
        };
        (self.level.now() >= features::AUTO_SCALING).then(planned)?
    }

    /// The table of slots by which this node reads lists.
    ///
    /// The metadata group's table may be newer than the replica here of a shard that it names. While that replica has
    /// not imported everything, the rows are read where they came from. A caller that must see later changes has
    /// waited for the replica before.
    pub(crate) fn shown_placement(&self) -> Arc<Placement> {
        let placement = self.slots.placement();
        let is_behind = |split: &&SplitRecord| {
            split.phase() == Phase::Served && !self.serving(split.target).has_arrived()
        };
        let behind = placement
            .splits()
            .iter()
            .find(is_behind)
            .map(|split| split.target);

        behind.map_or(placement.clone(), |target| {
            Arc::new(placement.before(target))
        })
    }

    /// Whether tasks of a queue may wait in their rows alone.
    pub(crate) fn may_spill(&self, queue: &QueueKey) -> bool {
        self.level.now() >= features::TASK_WINDOWS && !self.dispatch.is_ramping(queue)
    }

    /// Records whether the cluster was restored and released, as the metadata group says.
    pub(crate) fn learn_restored(&self, record: Option<RestoredRecord>) {
        let is_released = record.as_ref().is_none_or(|record| record.released_ns != 0);
        self.restored.learn(record);
        self.holds.learn_released(is_released);
        self.read_timers_again();
    }

    /// Has every group read its timers again, for those that were passed over during a hold or another wait.
    pub(crate) fn read_timers_again(&self) {
        for group in &self.groups {
            group.next_timer.read_all_again();
        }
    }
}

/// The batch jobs that a task of this node works on.
#[derive(Default)]
pub(crate) struct Jobs {
    pub(crate) working: Mutex<BTreeSet<(String, String)>>,
    /// Notified when a group may have a job without a task.
    pub(crate) changed: Notify,
    changed_groups: Mutex<BTreeSet<u32>>,
}

impl Jobs {
    /// Records that a group may have a job without a task.
    fn wake(&self, group: u32) {
        lock(&self.changed_groups).insert(group);
        self.changed.notify_one();
    }

    /// The groups that [`Self::wake`] has named since the last call.
    pub(crate) fn take_changed(&self) -> BTreeSet<u32> {
        std::mem::take(&mut lock(&self.changed_groups))
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use mainstay_api::log::command::Op;
    use mainstay_api::log::{BeginArrival, Command, EndArrival, Entry};
    use mainstay_api::record::{NamespaceRecord, SplitsRecord};
    use mainstay_base::Timestamp;
    use mainstay_shard::{METADATA_GROUP, Shard};
    use mainstay_storage::MemoryState;
    use prost::Message;

    use super::*;

    fn with_all_rows() -> Shard {
        let shard = Shard::new(3, Arc::new(MemoryState::default()));
        let ops = [
            Op::BeginArrival(BeginArrival { session: 1 }),
            Op::EndArrival(EndArrival {
                session: 1,
                now_ns: 1,
                sequence_base: 7,
            }),
        ];
        let entry = |op| Entry {
            command: Some(Command {
                op: Some(op),
                ..Command::default()
            }),
            ..Entry::default()
        };
        let entries: Vec<(u64, Bytes)> = (1..)
            .zip(ops.map(|op| entry(op).encode_to_vec().into()))
            .collect();
        shard.apply(&entries, Bytes::new()).expect("applies");
        shard
    }

    #[test]
    fn a_snapshot_ends_the_namespaces_that_it_lacks() {
        let state = NodeState::new(4, 2, 1, true, Arc::default());
        let record = NamespaceRecord {
            id: "id".into(),
            name: "deleted".into(),
            ..NamespaceRecord::default()
        };
        state.registry.applied(METADATA_GROUP, record);
        state
            .load(
                METADATA_GROUP,
                &Shard::new(METADATA_GROUP, Arc::new(MemoryState::default())),
                Timestamp::from_nanos(0),
            )
            .expect("reads");
        assert!(
            state.registry.by_name("deleted").is_none() && state.registry.by_id("id").is_none()
        );
    }

    #[test]
    fn lists_show_a_new_shard_when_its_replica_here_has_everything() {
        let state = NodeState::new(4, 2, 1, false, Arc::default());
        let split = SplitRecord {
            source: 1,
            target: 3,
            from: 4_096,
            to: 8_192,
            phase: Phase::Served as i32,
            ..SplitRecord::default()
        };
        state.slots.applied(&SplitsRecord {
            shards: 2,
            splits: vec![split],
        });
        assert_eq!(state.slots.placement().group_of(5_000), 3, "calls go there");
        assert_eq!(
            (
                state.shown_placement().group_of(5_000),
                state.shown_placement().serving()
            ),
            (1, vec![1, 2])
        );
        state
            .load(3, &with_all_rows(), Timestamp::from_nanos(0))
            .expect("reads");
        assert_eq!(
            (
                state.shown_placement().group_of(5_000),
                state.shown_placement().serving()
            ),
            (3, vec![1, 2, 3])
        );
    }
}
