//! The handle of a node: its configuration, its memory, its groups, and the time.
//!
//! This module does nothing by itself. `start` creates the handle, and the other modules work with it.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use futures_util::FutureExt;
use mainstay_access::audit::Denial;
use mainstay_api::record::SplitRecord;
use mainstay_api::record::split_record::Phase;
use mainstay_api::temporal::common::v1::Principal;
use mainstay_base::Timestamp;
use mainstay_consensus::{Group, Peers};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::{Shard, replicas_of};
use mainstay_storage::{RowCache, StateStore, WriteBackCache};
use tokio::sync::Notify;

use crate::clock::retention::RetentionClock;
use crate::clock::{Clock, Now};
use crate::config::{ClusterContext, Config, Stores};
use crate::evidence::Evidence;
use crate::feature_level::FeatureLevel;
use crate::group_opener::{GroupOpener, voters_max};
use crate::resources::Resources;
use crate::state::NodeState;
use crate::state::disk_space::DiskSpace;
use crate::state::full_disks::FullDisks;
use crate::state::holds::ActiveHolds;
use crate::state::slots::{Place, RowOwnership};
use crate::state_machine::ShardMachine;

/// The id of a single node.
pub(crate) const NODE_ID: u64 = 1;

/// The lease on this node's copy of API keys and access settings; see [`crate::metadata::access`].
pub(crate) struct AccessLease<R: Runtime> {
    /// Everything that was acknowledged before this time is known here.
    pub(crate) renewed_at: Mutex<Option<R::Instant>>,
    /// Held during a renewal, which concurrent callers share.
    pub(crate) renewing: tokio::sync::Mutex<()>,
}

/// What all handles of a node share.
pub(crate) struct Inner<R: Runtime> {
    pub(crate) config: Config,
    /// `None` on a single node.
    pub(crate) clustering: Option<ClusterContext<R>>,
    /// See [`Node::is_leaving`].
    pub(crate) leaving: AtomicBool,
    pub(crate) state: Arc<NodeState>,
    /// One place for each group that can ever exist. The first ones are filled.
    pub(crate) groups: Vec<OnceLock<Group<R, ShardMachine>>>,
    /// How many of `groups` are open.
    pub(crate) open: AtomicU32,
    pub(crate) opener: GroupOpener<R>,
    pub(crate) stores: Stores,
    /// A layer of the state in `stores`.
    pub(crate) write_back: Arc<WriteBackCache>,
    pub(crate) row_cache: Arc<RowCache>,
    pub(crate) clock: Arc<Clock<R>>,
    pub(crate) retention_clock: RetentionClock<R>,
    /// Serializes the changes of namespaces that this node makes.
    pub(crate) namespace_changes: tokio::sync::Mutex<()>,
    pub(crate) access_lease: AccessLease<R>,
    pub(crate) disk: DiskSpace,
    pub(crate) full_disks: FullDisks<R::Instant>,
    pub(crate) started: R::Instant,
    pub(crate) stopped: AtomicBool,
    /// Notified when `stopped` is set.
    pub(crate) stopping: Notify,
}

/// A handle of a node. All clones refer to the same node, and each may carry the context of a caller.
pub struct Node<R: Runtime>(pub(crate) Arc<Inner<R>>, Caller);

/// The context of a call.
#[derive(Clone, Default)]
struct Caller {
    /// The authenticated caller, whom the events of its commands name.
    principal: Option<Arc<Principal>>,
    /// New work that is still queued at this time is rejected, so that the caller hears why before its own deadline.
    queue_deadline: Option<Timestamp>,
}

impl<R: Runtime> Clone for Node<R> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0), self.1.clone())
    }
}

/// A reference that does not keep the node alive.
pub(crate) struct WeakNode<R: Runtime>(Weak<Inner<R>>);

impl<R: Runtime> WeakNode<R> {
    pub(crate) fn upgrade(&self) -> Option<Node<R>> {
        self.0.upgrade().map(Node::new)
    }
}

impl<R: Runtime> Node<R> {
    pub(crate) fn new(inner: Arc<Inner<R>>) -> Self {
        Self(inner, Caller::default())
    }

    /// The rows as this node sees them, also those that are not written back yet, over another handle of its state store. For
    /// simulations, which read past the faults that they inject.
    #[must_use]
    pub fn state_over(&self, store: Arc<dyn StateStore>) -> Arc<dyn StateStore> {
        Arc::new(self.0.write_back.over(store))
    }

    /// A handle of the same node that acts on behalf of an authenticated caller.
    pub(crate) fn for_principal(&self, principal: &Principal) -> Self {
        Self(
            Arc::clone(&self.0),
            Caller {
                principal: Some(Arc::new(principal.clone())),
                ..self.1
            },
        )
    }

    /// A handle of the same node, for a caller whose new work may be queued until this time.
    pub(crate) fn with_queue_deadline(&self, until: Timestamp) -> Self {
        Self(
            Arc::clone(&self.0),
            Caller {
                queue_deadline: Some(until),
                ..self.1.clone()
            },
        )
    }

    /// Until when new work of this handle may be queued, if that is known.
    pub(crate) fn queue_deadline(&self) -> Option<Timestamp> {
        self.1.queue_deadline
    }

    /// A handle of the same node without a caller's context, for work that the node does by itself.
    pub(crate) fn for_itself(&self) -> Self {
        Self::new(Arc::clone(&self.0))
    }

    /// On whose behalf this handle acts, if it is known.
    pub(crate) fn principal(&self) -> Option<&Principal> {
        self.1.principal.as_deref()
    }

    /// Writes an audit line for a denial that this node decides outside any call. Does nothing without an audit log.
    pub fn audit_denial(&self, denial: Denial<'_>) {
        if let Some(audit) = &self.config().audit {
            audit.record(&denial.event(R::wall_clock()));
        }
    }

    /// Moves this node's clock forward to a time found in a group's log, so that it never reports an earlier one.
    pub(crate) fn advance_clock_to(&self, ns: i64) {
        self.state()
            .dispatch
            .clock_stepped(self.0.clock.at_least(ns));
    }

    /// Returns when the node stops.
    pub(crate) async fn stopping(&self) {
        let stopping = self.0.stopping.notified();
        if !self.is_stopped() {
            stopping.await;
        }
    }

    /// Whether the cluster is known to be restored from a backup and not released yet.
    #[must_use]
    pub fn awaits_release(&self) -> bool {
        self.state()
            .restored
            .record()
            .is_some_and(|record| record.released_ns == 0)
    }

    /// How long this node has run, by the monotonic clock. Its lease on the archive is counted in this time.
    #[must_use]
    pub fn uptime(&self) -> Duration {
        self.0.started.elapsed()
    }

    /// The holds that are in force now.
    pub(crate) fn holds(&self) -> ActiveHolds {
        self.state().holds.active(|| self.uptime())
    }

    /// Whether a hold is in force, so that the node must have no effect on the outside world.
    pub(crate) fn is_held(&self) -> bool {
        !self.holds().is_empty()
    }

    /// Waits until the node is not held.
    pub(crate) async fn released(&self) {
        loop {
            let changed = self.state().holds.changed.notified();
            if !self.is_held() {
                return;
            }
            changed.await;
        }
    }

    /// Waits until the node is not held, or stops. Returns false once it has stopped.
    pub(crate) async fn until_released(&self) -> bool {
        if self.is_held() {
            select2(self.released(), self.stopping()).await;
        }
        !self.is_stopped()
    }

    pub(crate) fn is_stopped(&self) -> bool {
        self.0.stopped.load(Ordering::Acquire)
    }

    /// Whether this node hands over what it leads, and accepts no new leaderships.
    pub(crate) fn is_leaving(&self) -> bool {
        self.0.leaving.load(Ordering::Acquire)
    }

    pub(crate) fn set_leaving(&self) {
        self.0.leaving.store(true, Ordering::Release);
    }

    /// A reference that does not keep the node alive.
    pub(crate) fn downgrade(&self) -> WeakNode<R> {
        WeakNode(Arc::downgrade(&self.0))
    }

    pub(crate) fn clustering(&self) -> Option<&ClusterContext<R>> {
        self.0.clustering.as_ref()
    }

    pub(crate) fn peers(&self) -> Option<&Peers<R>> {
        self.clustering().map(|clustering| &clustering.peers)
    }

    /// Whether this node was started without a cluster.
    pub(crate) fn is_single_node(&self) -> bool {
        self.0.clustering.is_none()
    }

    /// This node's id in its cluster, or [`NODE_ID`] on a single node.
    pub(crate) fn id(&self) -> u64 {
        self.clustering()
            .map_or(NODE_ID, |clustering| clustering.member.node_id)
    }

    /// How many groups are open here.
    pub(crate) fn group_count(&self) -> u32 {
        self.0.open.load(Ordering::Acquire)
    }

    /// How many members vote in a group.
    pub(crate) fn voters_max(&self, group: u32) -> usize {
        voters_max(group, self.replicas())
    }

    /// How many replicas a shard has, if the cluster has enough nodes.
    pub(crate) fn replicas(&self) -> usize {
        self.config().replicas as usize
    }

    /// The node's shares of memory, which its frontend uses too.
    #[must_use]
    pub fn resources(&self) -> &Resources {
        &self.0.config.resources
    }

    pub(crate) fn config(&self) -> &Config {
        &self.0.config
    }

    /// The feature level in force.
    pub(crate) fn level(&self) -> &FeatureLevel {
        &self.config().level
    }

    /// The node's alarms, and the evidence that it keeps for them.
    pub(crate) fn evidence(&self) -> &Arc<Evidence> {
        &self.0.opener.evidence
    }

    pub(crate) fn state(&self) -> &NodeState {
        &self.0.state
    }

    /// The lock that serializes the changes of namespaces that this node makes.
    pub(crate) fn namespace_changes(&self) -> &tokio::sync::Mutex<()> {
        &self.0.namespace_changes
    }

    /// The replica of a group. Fails with [`Error::Moved`] if the group is not open here: other nodes may ask for the
    /// new shard of a split before that, and must retry.
    pub(crate) fn group(&self, group: u32) -> Result<&Group<R, ShardMachine>, Error> {
        self.0
            .groups
            .get(group as usize)
            .and_then(OnceLock::get)
            .ok_or(Error::Moved)
    }

    /// The open groups, in the order of their numbers.
    pub(crate) fn groups(&self) -> impl Iterator<Item = &Group<R, ShardMachine>> {
        self.0.groups.iter().map_while(OnceLock::get)
    }

    /// The rows of a group. Fails like [`Node::group`].
    pub(crate) fn shard(&self, group: u32) -> Result<&Shard, Error> {
        Ok(&self.group(group)?.machine().shard)
    }

    /// The time for new log entries.
    pub(crate) fn now(&self) -> Timestamp {
        self.0.clock.now()
    }

    /// The time by which data may be deleted for its age: earlier than the log's time while that is in doubt.
    #[must_use]
    pub fn retention_time(&self) -> Timestamp {
        let is_only_voter = || {
            self.group(METADATA_GROUP)
                .is_ok_and(|group| group.members().voters.len() <= 1)
        };
        let time = |clock_ns| {
            self.0
                .retention_clock
                .time(self.now().as_nanos(), clock_ns, is_only_voter)
        };

        // A member that has not compared its clock yet gets the time 0, by which nothing is due.
        Timestamp::from_nanos(self.0.clock.target_ns().map_or(0, time))
    }

    /// The node's clock, for code that is not generic over the runtime.
    pub(crate) fn time(&self) -> Now {
        self.0.clock.reader()
    }

    /// Waits until this time, or until the node stops.
    pub(crate) async fn sleep_until(&self, time: R::Instant) {
        let _time_is_up = R::timeout_at(time, self.stopping()).await;
    }

    /// Waits so long, or until the node stops.
    pub(crate) async fn sleep(&self, duration: Duration) {
        self.sleep_until(R::Instant::now() + duration).await;
    }

    /// As [`Node::sleep`], but a notification ends the wait early.
    pub(crate) async fn sleep_or_wake(
        &self,
        duration: Duration,
        wake: impl Future<Output = ()> + Send,
    ) {
        let _woken = self.within(R::Instant::now() + duration, wake).await;
    }

    /// The condition of a periodic loop: `while node.every(INTERVAL).await`. Waits one interval; false once the node has stopped.
    pub(crate) async fn every(&self, interval: Duration) -> bool {
        self.sleep(interval).await;
        !self.is_stopped()
    }

    /// Runs a future until it is done. None if the time is up or the node stops before.
    pub(crate) fn within<T, F>(
        &self,
        deadline: R::Instant,
        future: F,
    ) -> impl Future<Output = Option<T>> + Send
    where
        F: Future<Output = T> + Send,
        T: Send,
    {
        R::timeout_at(deadline, select2(future, self.stopping())).map(|ended| match ended {
            Ok(Select2::First(value)) => Some(value),
            Ok(Select2::Second(())) | Err(_) => None,
        })
    }

    /// The group that serves an entity now.
    pub(crate) fn route(&self, entity: &EntityKey) -> u32 {
        self.group_at(Place::of(entity))
    }

    /// The group that serves a place now.
    pub(crate) fn group_at(&self, place: Place) -> u32 {
        match place {
            Place::Group(group) => group,
            Place::Slot(slot) => self.state().slots.placement().group_of(slot),
        }
    }

    /// Whether a slot is frozen: its group has handed it off, and the table does not name the new group yet.
    pub(crate) fn is_frozen(&self, place: Place, group: u32) -> bool {
        match place {
            Place::Group(_) => false,
            Place::Slot(slot) => self.state().serving(group).has_left(slot),
        }
    }

    /// Decides which rows lists show, also while a shard is split.
    pub(crate) fn row_ownership(&self) -> RowOwnership {
        let placement = self.state().shown_placement();

        // The table may be newer than the replica here of the last shard that was split, which then still has moved rows.
        let has_dropped = |split: &SplitRecord| {
            let serving = self
                .shard(split.source)
                .ok()
                .and_then(|shard| shard.serving().ok());
            split.phase() == Phase::Done
                && serving.is_some_and(|serving| serving.has_dropped(split.target))
        };

        let last_split = placement.splits().iter().rfind(|split| !split.is_aborted());
        RowOwnership {
            is_whole: last_split.is_none_or(has_dropped),
            placement,
        }
    }

    /// An entry of a group up to which this node has written the rows and carried out the effects. It may lag behind both,
    /// so it is only a lower bound: `groups::applied_position` has the position of the rows.
    pub(crate) fn applied(&self, group: u32) -> Result<u64, Error> {
        Ok(self.group(group)?.metrics().applied.unwrap_or_default())
    }

    /// Whether this node is assigned a replica of a group. A group without an assignment counts as being on every node.
    pub(crate) fn has_replica(&self, group: u32) -> bool {
        group == METADATA_GROUP
            || replicas_of(&self.state().replica_assignments.now(), group)
                .is_none_or(|known| known.nodes.contains(&self.id()))
    }

    /// Chooses a working node that has a replica of a group, for a caller that has none. `tries` is the number of
    /// earlier attempts, and each attempt gets the next node.
    pub(crate) fn some_replica(&self, group: u32, tries: usize) -> Option<u64> {
        let assignments = self.state().replica_assignments.now();
        let cluster = self.state().members.now();
        let nodes = &replicas_of(&assignments, group)?.nodes;
        let working = mainstay_shard::working(&cluster)
            .into_iter()
            .map(|member| member.node_id);
        let candidates: Vec<u64> = working.filter(|id| nodes.contains(id)).collect();

        // The first attempt goes to the node that should lead the group.
        let planned = self.state().planned_leader(group);
        let first = candidates
            .iter()
            .position(|id| Some(*id) == planned)
            .unwrap_or(group as usize);
        candidates
            .get((first + tries) % candidates.len().max(1))
            .copied()
    }
}
