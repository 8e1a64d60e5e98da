//! Starts and stops a node: opens the groups, fills the memory from their rows, and begins the work in the background.

use std::future::Future;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use mainstay_base::{Knob, features};
use mainstay_consensus::Log;
use mainstay_consensus::peer::{CALL_SERVICE, WAIT_SERVICE};
use mainstay_runtime::{Instant, Runtime};
use mainstay_shard::METADATA_GROUP;
use mainstay_shard::{Placement, SPLITS_MAX, Shard};
use mainstay_storage::{RowCache, StorageError, WriteBackCache};
use tokio::sync::Notify;

use crate::clock::Clock;
use crate::clock::retention::RetentionClock;
use crate::cluster::splits::{self, IDLE_FOR};
use crate::cluster::{
    alarms, autoscaler, catch_up, clock_check, hung_applies, local_replicas, members,
    replica_check, replica_planner, replica_reconciler, upgrade, usable, watchdog,
};
use crate::config::{ClusterContext, Config, StartError, Stores};
use crate::damage::Guard;
use crate::entities::speculative_tasks;
use crate::evidence::Evidence;
use crate::group_opener::GroupOpener;
use crate::groups;
use crate::jobs::{batches, delete_namespace, drainage, namespace_holds, notice_backlog};
use crate::leader::{cache_check, discards, loader, outbox, takeover, timers};
use crate::metadata::{access, declared};
use crate::nexus::outbound;
use crate::node::{AccessLease, Inner, NODE_ID, Node};
use crate::peer_server::PeerServer;
use crate::queues::{commands, lost_workers, permits, send_offers, task_windows};
use crate::resources::CacheShares;
use crate::state::NodeState;
use crate::state::disk_space::DiskSpace;
use crate::state::full_disks::FullDisks;
use crate::state::leader_plan::leader_of_able;
use crate::upkeep::{clock_history, disk_space, flush, load_samples, scheduling_lag};

/// How long a starting node waits until it has heard of its cluster. After that it serves anyway.
const MEET_TIMEOUT: Knob<Duration> = Knob::near("start: meet within", Duration::from_secs(20));
/// The most bytes in one generation of a shard's row cache, before [`cache_factor`]. The cache has two generations. A
/// running workflow has a few kilobytes of rows.
const RECENT_BYTES: Knob<usize> =
    Knob::new("row cache: bytes of a generation", 2 << 20, &[512, 16_384]);
/// Dirty rows of all shards at which apply waits for their write-back. Below it, [`flush`] writes them back.
const DIRTY_BYTES: Knob<usize> = Knob::new("write-back: dirty bytes", 8 << 20, &[1_024, 32 << 10]);

impl<R: Runtime> Node<R> {
    /// Starts a single node: applies the entries that the log has beyond the state, then serves.
    ///
    /// # Errors
    /// If a store cannot be read, or holds what this node cannot have written.
    pub async fn start(config: Config, stores: Stores) -> Result<Self, StartError> {
        let node = open(config, stores, None).await?;

        // No other node can lead, so all groups are taken over and loaded before the first call.
        for group in 0..node.group_count() {
            takeover::take_over(&node, group)?;
            loader::load_if_requested(&node, group).await?;
        }

        declare_namespaces(&node).await;
        declared::finish_later(&node);

        node.state().has_met.store(true, Ordering::Release);
        begin(&node);
        Ok(node)
    }

    /// Starts a node of a cluster. Returns when the metadata group has a leader that knows this node, or after some
    /// time without one.
    ///
    /// # Errors
    /// As [`Node::start`].
    pub async fn start_in(
        config: Config,
        stores: Stores,
        clustering: ClusterContext<R>,
    ) -> Result<Self, StartError> {
        let node = open(config, stores, Some(clustering)).await?;
        if let Some(peers) = node.peers() {
            peers.register(CALL_SERVICE, Arc::new(PeerServer(node.downgrade())));
            peers.register(WAIT_SERVICE, Arc::new(PeerServer(node.downgrade())));
            // The node may be elected from now on, since it answers the calls that a leader gets.
            peers.set_withdrawn(false);
        }

        begin(&node);
        R::spawn_supervised("clock check", clock_check::run(node.clone()));
        R::spawn_supervised("replica check", replica_check::run(node.clone()));
        R::spawn_supervised("usable replicas", usable::watch(node.clone()));
        R::spawn_supervised("task offers", send_offers::run(node.clone()));
        R::spawn_supervised("access lease", access::keep_current(node.clone()));
        R::spawn_supervised("members", members::run(node.clone()));
        R::spawn_supervised("refused node keys", members::refuse_keys(node.clone()));
        R::spawn_supervised("failure detector", members::watch(node.clone()));
        R::spawn_supervised("leader balancer", members::balance(node.clone()));
        R::spawn_supervised("replica reconciler", replica_reconciler::run(node.clone()));
        R::spawn_supervised("replica planner", replica_planner::run(node.clone()));
        R::spawn_supervised("local replicas", local_replicas::run(node.clone()));
        R::spawn_supervised("hung applies", hung_applies::run(node.clone()));
        R::spawn_supervised("catch-up", catch_up::run(node.clone()));
        R::spawn_supervised("alarms", alarms::run(node.clone()));

        stand_for_first_elections(&node).await?;
        R::spawn_supervised("registration", members::register(node.clone()));

        // If the first contact takes longer, it goes on while the node serves.
        let meeting = node.clone();
        let _met = R::timeout(
            MEET_TIMEOUT.get(),
            R::spawn_joinable("first contact", async move { meet(&meeting).await }),
        )
        .await;
        Ok(node)
    }

    /// Stops serving: what this node leads is handed over, background work ends, what was applied is flushed. Idempotent.
    // Not an `async fn`: the compiler would not find its future to be `Send` where it is raced against a clock.
    pub fn stop(&self) -> impl Future<Output = ()> + Send + use<R> {
        let node = self.clone();
        async move {
            members::hand_over(&node).await;
            node.halt().await;
        }
    }

    /// Stops serving without handing anything over. Idempotent.
    pub fn halt(&self) -> impl Future<Output = ()> + Send + use<R> {
        let node = self.clone();
        async move {
            node.0.stopped.store(true, Ordering::Release);
            node.0.stopping.notify_waiters();
            if let Some(peers) = node.peers() {
                peers.stop();
            }

            for group in node.groups().cloned().collect::<Vec<_>>() {
                group.stop().await;
            }

            let state = Arc::clone(&node.0.stores.state);
            // If this flush fails, the next start applies more of the log again.
            let _flushed = R::disk(move || state.flush()).await;
        }
    }
}

/// Stands for election in those groups of a new cluster that this node should lead. Otherwise the groups would wait for
/// an election timeout.
async fn stand_for_first_elections<R: Runtime>(node: &Node<R>) -> Result<(), StartError> {
    for (number, group) in (0..=node.config().shards).zip(node.groups()) {
        let voters = group.members().voters;
        if leader_of_able(number, voters.iter()) == Some(&node.id()) {
            group
                .stand_first()
                .await
                .map_err(|source| StartError::Group {
                    group: number,
                    source,
                })?;
        }
    }
    Ok(())
}

/// Returns when the members' record contains this node, the declared namespaces exist or must wait for the end of
/// a hold, and this node knows who may do what.
async fn meet<R: Runtime>(node: &Node<R>) {
    while !node.is_stopped() {
        let known = node.state().members.now();
        // Only the member's identity counts: a node that is drained or has withdrawn still serves clients.
        let me = node
            .clustering()
            .map(|clustering| (clustering.member.node_id, clustering.member.incarnation));
        let registered = known
            .members
            .iter()
            .any(|member| me == Some((member.node_id, member.incarnation)));

        // A replica that has this start's registration has also every namespace that was stored before the start.
        if registered {
            declare_namespaces(node).await;
            if declared::problem(node).is_none() && access::renew_lease(node).await.is_ok() {
                node.state().has_met.store(true, Ordering::Release);
                declared::finish_later(node);
                return;
            }
        }

        R::sleep(Knob::near("start: wait in meet", Duration::from_millis(50)).get()).await;
    }
}

/// Tries once to create and complete the declared namespaces.
async fn declare_namespaces<R: Runtime>(node: &Node<R>) {
    // The rows may have had a lease that the log has ended since. The archiver, which would notice that, does not run yet.
    node.drop_unneeded_archive_lease();

    declared::attempt(node).await;
}

/// A write-back cache over the row cache, which counts the changes of rows in a metric.
fn write_back_cache(rows: Arc<RowCache>, dirty_bytes: usize) -> WriteBackCache {
    let row_changes = metrics::counter!("mainstay_state_row_changes_total");
    let count = move |changes: usize| row_changes.increment(changes as u64);
    WriteBackCache::new(rows, dirty_bytes, Box::new(count))
}

/// Opens the groups and fills the memory that every replica has.
async fn open<R: Runtime>(
    config: Config,
    stores: Stores,
    clustering: Option<ClusterContext<R>>,
) -> Result<Node<R>, StartError> {
    // The layers of the state store, from the top: the guard against damage, the write-back cache, the row cache.
    let guard = Guard::new::<R>();
    let caches = config.resources.caches();
    // The row cache gets its real limit below, when the number of groups is known.
    let row_cache = Arc::new(RowCache::new(stores.state, mainstay_shard::is_looked_up, 0));
    let write_back = Arc::new(write_back_cache(
        Arc::clone(&row_cache),
        if config.writes_back {
            DIRTY_BYTES.get()
        } else {
            0
        },
    ));
    let stores = Stores {
        state: guard.watch(write_back.clone()),
        ..stores
    };

    // Both counts include the metadata group.
    let groups_max = config.shards + 1 + SPLITS_MAX;
    let splits = Shard::new(METADATA_GROUP, Arc::clone(&stores.state)).splits()?;
    let group_count = Placement::of(config.shards, &splits).shards() + 1;
    let clustered = clustering.is_some();
    let id = clustering
        .as_ref()
        .map_or(NODE_ID, |clustering| clustering.member.node_id);

    let mut state = NodeState::new(
        groups_max,
        config.shards,
        id,
        clustered,
        Arc::clone(&config.level),
    );
    state.limit_caches(caches);
    state
        .holds
        .set_promotion_unchecked(config.awaits_promotion_check);
    row_cache.set_limit(generation_bytes(caches, group_count as usize));
    state.dispatch.limits = config.limits.clone();
    // A queue's new owner is to hold some tasks back until all shards have offered theirs, to keep their order.
    state.dispatch.order_takeovers(Arc::clone(&config.level));
    let state = Arc::new(state);
    state.command_limiter.limit_memory(config.resources.memory);
    state.list_limiter.limit_memory(config.resources.memory);

    let clock = Arc::new(Clock::<R>::new(clustered));
    let opener = GroupOpener {
        id,
        settings: mainstay_consensus::Config {
            address: clustering
                .as_ref()
                .map(|clustering| clustering.member.peer_address.clone())
                .unwrap_or_default(),
            keep_entries: config.keep_entries,
            hold_entries: config.hold_entries,
            cache_bytes: caches.log / group_count as usize,
            appends: config.resources.replication.clone(),
            snapshots: config.resources.snapshots.clone(),
            asks_for_commits: config.level.required() >= features::COMMIT_QUERIES,
            skips_forgotten_terms: config.level.required() >= features::VOTE_QUERIES,
            ..Default::default()
        },
        peers: clustering
            .as_ref()
            .map(|clustering| clustering.peers.clone()),
        founders: clustering
            .as_ref()
            .map(|clustering| clustering.founders.clone())
            .unwrap_or_default(),
        shards: config.shards,
        replicas: config.replicas as usize,
        log: Log::<R>::start(Arc::clone(&stores.log)),
        stores: stores.clone(),
        is_inherited: config.level.record().is_inherited(),
        failpoint: config.failpoint.clone(),
        apply_failpoint: config.apply_failpoint,
        evidence: Arc::new(Evidence::load(
            id,
            Arc::clone(&config.evidence),
            config.budget,
        )),
        discards: config.discards.clone(),
        newest_level: config.level.newest(),
        state: Arc::clone(&state),
        now: clock.reader(),
    };

    // The groups start together, so that they share the syncs of the log.
    let mut starting = Vec::with_capacity(group_count as usize);
    for group in 0..group_count {
        starting.push(R::spawn_joinable("group start", opener.group(group)?));
    }

    let groups: Vec<OnceLock<_>> = (0..groups_max).map(|_| OnceLock::new()).collect();
    // The latest time in any group's log.
    let mut log_ns = 0;
    for ((group, place), started) in (0..).zip(&groups).zip(starting) {
        let started = started
            .await
            .unwrap_or(Err(mainstay_consensus::Error::Stopped));
        let started = started.map_err(|source| StartError::Group { group, source })?;
        log_ns = log_ns.max(started.machine().shard.now()?);
        let _first = place.set(started);
    }

    let retention_clock = RetentionClock::new(
        clock_history::load::<R>(Arc::clone(&config.clock_history), log_ns).await,
    );

    let inner = Inner {
        config,
        clustering,
        leaving: AtomicBool::new(false),
        state,
        groups,
        open: AtomicU32::new(group_count),
        opener,
        stores,
        write_back,
        row_cache,
        clock,
        retention_clock,
        namespace_changes: tokio::sync::Mutex::new(()),
        access_lease: AccessLease {
            renewed_at: Mutex::default(),
            renewing: tokio::sync::Mutex::default(),
        },
        disk: DiskSpace::new(),
        full_disks: FullDisks::default(),
        started: R::Instant::now(),
        stopped: AtomicBool::new(false),
        stopping: Notify::new(),
    };
    let node = Node::new(Arc::new(inner));

    share_caches(&node);
    load(&node)?;

    // From here on, damage quarantines a replica instead of failing the start.
    let weak = node.downgrade();
    guard.serves(Box::new(move |group, reason| {
        weak.upgrade()
            .is_some_and(|node| groups::quarantine(&node, group, reason))
    }));

    // A full disk must be known before any timer fires or any message is delivered.
    disk_space::sample(&node).await;
    Ok(node)
}

/// The bytes in one generation of each part of the row cache, if this many groups are open.
fn generation_bytes(caches: CacheShares, groups: usize) -> usize {
    (caches.rows / 2 / RowCache::parts_for(groups)).min(cache_factor(groups) * RECENT_BYTES.get())
}

/// The factor on the cache sizes of a group. Each of a few shards is busier than one of many, and gets larger caches.
fn cache_factor(groups: usize) -> usize {
    (8 / groups).clamp(1, 2)
}

/// Divides the caches among the groups that are open now.
fn share_caches<R: Runtime>(node: &Node<R>) {
    let caches = node.resources().caches();
    let count = node.group_count() as usize;

    node.0.row_cache.set_limit(generation_bytes(caches, count));
    for group in node.groups() {
        group.limit_log_cache(caches.log / count, cache_factor(count));
    }
    node.state()
        .task_windows
        .shard_bytes_max
        .set(Some(caches.tasks / count));
    node.state()
        .nexus
        .shard_bytes_max
        .set(Some(caches.calls / count));
}

/// Begins the work in the background that every node does.
fn begin<R: Runtime>(node: &Node<R>) {
    for group in 1..node.group_count() {
        begin_shard(node, group);
    }

    // The metadata group has no timers and no outbox.
    R::spawn_supervised("discards", discards::run(node.clone(), METADATA_GROUP));
    R::spawn_supervised("leadership", takeover::follow(node.clone(), METADATA_GROUP));
    R::spawn_supervised("loader", loader::run(node.clone(), METADATA_GROUP));

    // These tasks exist once for the whole node.
    R::spawn_supervised("cache check", cache_check::run(node.clone()));
    R::spawn_supervised("new groups", follow(node.clone()));
    R::spawn_supervised("fence", crate::backup::fence::run(node.clone()));
    R::spawn_supervised("splits", splits::run(node.clone()));
    R::spawn_supervised("load samples", load_samples::run(node.clone()));
    R::spawn_supervised("autoscaler", autoscaler::run(node.clone()));
    R::spawn_supervised("matching timers", timers::run_matching(node.clone()));
    R::spawn_supervised("speculative tasks", speculative_tasks::run(node.clone()));
    R::spawn_supervised("disk space", disk_space::watch(node.clone()));
    R::spawn_supervised("disk reclamation", disk_space::reclaim(node.clone()));
    R::spawn_supervised("flush", flush::run(node.clone()));
    R::spawn_supervised("scheduling lag", scheduling_lag::run(node.clone()));
    R::spawn_supervised("API key use", access::note_use(node.clone()));
    R::spawn_supervised("upgrade", upgrade::run(node.clone()));
    R::spawn_supervised("inherited entries", upgrade::apply_inherited(node.clone()));
    R::spawn_supervised("batch jobs", batches::run(node.clone()));
    R::spawn_supervised("nexus calls", outbound::run(node.clone()));
    R::spawn_supervised("namespace holds", namespace_holds::run(node.clone()));
    R::spawn_supervised("namespace deletion", delete_namespace::run(node.clone()));
    R::spawn_supervised("notice backlog", notice_backlog::run(node.clone()));
    R::spawn_supervised("version drainage", drainage::run(node.clone()));
    R::spawn_supervised(
        "index of lists",
        crate::jobs::index_lists::run(node.clone()),
    );
    R::spawn_supervised("permits", permits::run(node.clone()));
    R::spawn_supervised("task windows", task_windows::run(node.clone()));
    R::spawn_supervised("lost workers", lost_workers::run(node.clone()));
    R::spawn_supervised("worker commands", commands::run(node.clone()));
    R::spawn_supervised("clock history", clock_history::run(node.clone()));
    R::spawn_supervised("watchdog", watchdog::run(node.clone()));
}

/// Spawns the tasks that exist once for each shard.
fn begin_shard<R: Runtime>(node: &Node<R>, group: u32) {
    R::spawn_supervised("leadership", takeover::follow(node.clone(), group));
    R::spawn_supervised("loader", loader::run(node.clone(), group));
    R::spawn_supervised("timers", timers::run(node.clone(), group));
    R::spawn_supervised("outbox", outbox::run(node.clone(), group));
    R::spawn_supervised("discards", discards::run(node.clone(), group));
}

/// Opens the group that a split has created.
async fn open_group<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StartError> {
    assert_eq!(
        group,
        node.group_count(),
        "groups are opened in the order of their numbers"
    );

    let started = node
        .0
        .opener
        .group(group)?
        .await
        .map_err(|source| StartError::Group { group, source })?;
    node.state()
        .load(group, &started.machine().shard, node.now())?;

    // Other tasks see the group only now that its memory is loaded.
    if let Some(place) = node.0.groups.get(group as usize) {
        let _first = place.set(started);
    }
    node.0.open.fetch_max(group + 1, Ordering::AcqRel);
    share_caches(node);
    begin_shard(node, group);
    Ok(())
}

/// Fills the memory that every replica has from the groups' rows.
fn load<R: Runtime>(node: &Node<R>) -> Result<(), StorageError> {
    for (group, started) in (0..).zip(node.groups()) {
        node.state()
            .load(group, &started.machine().shard, node.now())?;
        node.advance_clock_to(started.machine().shard.now()?);
    }
    Ok(())
}

/// Opens the groups of new splits until the node stops.
pub(crate) async fn follow<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let changed = node.state().slots.changed.notified();
        let placement = node.state().slots.placement();
        while node.group_count() <= placement.shards() {
            let number = node.group_count();
            if let Err(error) = open_group(&node, number).await {
                R::fatal(&format!("group {number} did not start: {error}"));
            }

            // The split's first voter stands at once, so that the new shard need not wait for an election timeout.
            let split = placement
                .splits()
                .iter()
                .find(|split| split.target == number);
            let first = split.and_then(|split| split.voters.first());
            if first.is_some_and(|first| first.node_id == node.id())
                && let Ok(group) = node.group(number)
            {
                // If this fails, another voter stands after its election timeout.
                let _stood = group.stand_first().await;
            }
        }

        node.sleep_or_wake(IDLE_FOR.get(), changed).await;
    }
}
