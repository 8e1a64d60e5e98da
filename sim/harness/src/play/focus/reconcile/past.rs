//! The life of the cluster before its loss, and the logs that are kept of it.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{join, join_all};
use mainstay_base::mark::Fact;
use mainstay_base::sync::lock;
use mainstay_consensus::{Entry, offline};
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_sim_node::SimNode;
use mainstay_sim_runtime::{Crash, Handle, SimRuntime, draw, trace};

use super::cuts::Landmarks;
use super::families::{self, Meddler, Meddling};
use crate::client::{CALL_TIMEOUT, Client, call};
use crate::fault::{Fault, Kind, Moment};
use crate::oracle::{contracts, slots};
use crate::play::patiently;
use crate::shape::Shape;
use crate::world::{World, engine_bug, splits};

/// Longer than the difference of clocks for which a recovery allows.
pub(super) const DOWNTIME: Duration = Duration::from_secs(400);
/// The workflow whose start fails in apply, in the runs that have a discarded entry.
const POISONED: &str = "poisoned";

/// The whole log of one group, as one node had it.
pub(super) struct Log {
    /// The entries from index 0 on, as they are stored.
    pub(super) stored: Vec<Bytes>,
    /// The same entries, each with the position that a state has after it.
    pub(super) entries: Vec<(Entry, Bytes)>,
    /// So many of them were committed. Later leaders have replaced the others.
    pub(super) committed: usize,
}

impl Log {
    /// Reads a node's log, as if all of it was committed.
    fn of(node: &SimNode, group: u32) -> Self {
        let log = node.disk.log();
        let stored = log.entries(group, 0..u64::MAX).expect("memory can be read");

        let mut entries = Vec::new();
        let read = offline::replay(&*log, group, None, &mut |read, position| {
            entries.extend(read.into_iter().map(|entry| (entry, position.clone())));
            Ok(())
        });
        read.expect("the log is whole");

        Self {
            stored: stored.into_iter().map(|(_, entry)| entry).collect(),
            committed: entries.len(),
            entries,
        }
    }

    /// The committed log of a group, from the node that has applied the most of it.
    fn committed(world: &World, group: u32) -> Self {
        let applied = |node: &SimNode| {
            let position = Shard::new(group, node.disk.state()).applied();
            position
                .and_then(offline::applied)
                .expect("memory can be read")
                .index
        };
        let furthest = world
            .nodes
            .iter()
            .max_by_key(|node| applied(node))
            .expect("there are nodes");

        let mut log = Self::of(furthest, group);
        log.committed = applied(furthest).map_or(0, |index| index as usize + 1);
        log.stored.truncate(log.committed);
        log.entries.truncate(log.committed);
        log
    }

    pub(super) fn term_at(&self, index: usize) -> u64 {
        self.entries[index].0.term
    }

    /// Compares this log with the committed one. None unless it ends with entries that a later leader has replaced.
    fn if_overruled(mut self, committed: &Self) -> Option<Self> {
        let shared_length = self.entries.len().min(committed.entries.len());
        self.committed =
            (0..shared_length).find(|index| self.term_at(*index) != committed.term_at(*index))?;

        let last_term = self.term_at(self.entries.len() - 1);
        (last_term < committed.term_at(self.committed)).then_some(self)
    }
}

/// What is known of one group.
pub(super) struct GroupPast {
    pub(super) committed: Rc<Log>,
    /// The log of a deposed leader.
    pub(super) overruled: Option<Rc<Log>>,
    /// When each index was first applied.
    pub(super) applied_at: BTreeMap<u64, Duration>,
}

/// What is known of the lost cluster.
pub(super) struct Past {
    /// The metadata group and the shards, in order.
    pub(super) groups: Vec<GroupPast>,
    /// By then the cluster was founded, and all shards knew the namespace.
    pub(super) founded_at: Duration,
    pub(super) landmarks: Landmarks,
    pub(super) node_ids: Vec<u64>,
    pub(super) meddling: Meddling,
}

impl Past {
    /// Has the cluster work, and then takes its logs.
    pub(super) async fn play(shape: &Shape, world: &World) -> Self {
        let applied_at = watch_applies();
        let mut story = Story {
            world,
            meddler: Meddler {
                client: Client::new(&world.addresses(), 0, "meddler"),
                meddling: Arc::default(),
            },
            bursts: 0,
            interrupted_logs: Vec::new(),
        };

        let founded_at = patiently(shape, story.tell(shape)).await;
        if world.nodes.len() == 1 && draw(0..3) == 0 {
            stay_down(world).await;
            patiently(shape, story.burst()).await;
        }
        Handle::current().kill(world.clients.id());

        let founded_at = founded_at.expect("nothing is damaged");
        let meddling = lock(&story.meddler.meddling).clone();
        let interrupted_logs = story.interrupted_logs;
        Self::take(
            world,
            applied_at.take(),
            interrupted_logs,
            founded_at,
            meddling,
        )
    }

    /// Takes the logs of a cluster whose work is over.
    pub(super) fn take(
        world: &World,
        mut applied_at: ApplyTimes,
        mut interrupted_logs: Vec<(u32, Log)>,
        founded_at: Duration,
        meddling: Meddling,
    ) -> Self {
        let past_of = |group| {
            let committed = Log::committed(world, group);
            let overruled = interrupted_logs
                .extract_if(.., |(number, _)| *number == group)
                .find_map(|(_, log)| log.if_overruled(&committed));
            GroupPast {
                committed: Rc::new(committed),
                overruled: overruled.map(Rc::new),
                applied_at: applied_at.remove(&group).unwrap_or_default(),
            }
        };
        let groups: Vec<GroupPast> = (0..world.groups()).map(past_of).collect();

        Self {
            landmarks: Landmarks::of(&groups, &slots::table(&world.nodes[0].disk, world.shards)),
            groups,
            founded_at,
            node_ids: world.nodes.iter().map(SimNode::id).collect(),
            meddling,
        }
    }
}

/// By group and index.
pub(super) type ApplyTimes = BTreeMap<u32, BTreeMap<u64, Duration>>;

pub(super) fn watch_applies() -> Rc<RefCell<ApplyTimes>> {
    let times = Rc::<RefCell<ApplyTimes>>::default();
    let noted = Rc::clone(&times);

    contracts::listen(move |_, fact| {
        if let Fact::Applied { group, index } = fact {
            let mut noted = noted.borrow_mut();
            noted
                .entry(group)
                .or_default()
                .entry(index)
                .or_insert_with(trace::now);
        }
    });
    times
}

/// What happens to the cluster: bursts of work, with the shape's faults, a long downtime or a split in each.
struct Story<'a> {
    world: &'a World,
    meddler: Meddler,
    bursts: u64,
    /// The logs that the victims of faults had when those ended, with their groups.
    interrupted_logs: Vec<(u32, Log)>,
}

impl Story<'_> {
    /// Returns when the cluster was founded.
    async fn tell(&mut self, shape: &Shape) -> Duration {
        let client = self.meddler.client.clone();
        let first_start = async move { families::start(&client, "first", "t1!c").await };
        self.world
            .clients
            .spawn(first_start)
            .await
            .expect("the client lives");
        SimRuntime::sleep(Duration::from_millis(300)).await;
        let founded_at = trace::now();

        for tenant in &shape.tenants {
            drop(
                self.world
                    .clients
                    .spawn(tenant.clone().work(self.world.addresses())),
            );
        }
        if shape.faults.is_empty() && draw(0..3) == 0 {
            self.poison_one_start();
        }

        let splits = match self.world.nodes.len() {
            1 => draw(0..3),
            _ => draw(0..6) / 5,
        };
        if splits == 0 || !shape.faults.is_empty() {
            let faults = join_all(shape.faults.iter().map(|fault| {
                interrupt(
                    self.world,
                    Fault {
                        at: founded_at + fault.at,
                        ..*fault
                    },
                )
            }));
            let ((), logs) = join(self.burst(), faults).await;
            self.interrupted_logs.extend(logs.into_iter().flatten());
        }
        for later_splits in (0..splits).rev() {
            self.split(later_splits > 0 || draw(0..2) == 0).await;
        }
        founded_at
    }

    fn burst(&mut self) -> impl Future<Output = ()> + use<> {
        let working = self
            .world
            .clients
            .spawn(self.meddler.clone().burst(self.bursts));
        self.bursts += 1;

        async move {
            working.await.expect("the client lives");
            SimRuntime::sleep(Duration::from_millis(500)).await;
        }
    }

    /// The group discards the entry, and a recovery must do the same although the bug is gone.
    fn poison_one_start(&self) {
        trace::event("one start fails in apply");
        engine_bug::set_everywhere(self.world, Some(POISONED));

        let mut stub = self.meddler.client.stub.clone();
        let request = families::start_request(POISONED, "t1!c");
        drop(
            self.world
                .clients
                .spawn(call(CALL_TIMEOUT, request, |it| async move {
                    stub.start_workflow_execution(it).await
                })),
        );
    }

    /// Splits a shard amid a burst of work. An operator may abort that.
    async fn split(&mut self, awaits_end: bool) {
        let world = self.world;
        if draw(0..5) < 2 {
            let abort = Fault {
                at: Duration::ZERO,
                lasts: Duration::ZERO,
                node: 0,
                kind: Kind::AbortSplit(
                    [Moment::BeforeFreeze, Moment::DuringFreeze][draw(0..2) as usize],
                ),
            };
            abort.strike(world).await;
        }

        let burst = self.burst();
        SimRuntime::sleep(Duration::from_millis(draw(500..2_000))).await;
        let serving = slots::table(&world.nodes[0].disk, world.shards).serving();
        splits::split(world, serving[draw(0..serving.len() as u64) as usize]).await;
        burst.await;

        while awaits_end && is_splitting(&world.nodes[0]) {
            SimRuntime::sleep(Duration::from_millis(200)).await;
        }
    }
}

/// Lets so much time pass that a recovery can tell what was deleted before from what is lost.
pub(super) async fn stay_down(world: &World) {
    world.kill_workers();
    for node in &world.nodes {
        node.crash(Crash::Process);
    }

    SimRuntime::sleep(DOWNTIME).await;

    for node in &world.nodes {
        node.restart().await;
    }
    world.restart_workers();
}

/// Whether a node knows of a split that is not over. This is cheaper than the table of slots.
pub(super) fn is_splitting(node: &SimNode) -> bool {
    let record = Shard::new(METADATA_GROUP, node.disk.state()).splits();
    let splits = record.expect("memory can be read").splits;
    splits.iter().any(|split| !split.is_over())
}

/// Injects a fault. Returns the logs that its victim has before it hears from the others again.
async fn interrupt(world: &World, fault: Fault) -> Vec<(u32, Log)> {
    let copying = async {
        let just_before_end = fault.at + fault.lasts - Duration::from_millis(5);
        SimRuntime::sleep(just_before_end.saturating_sub(trace::now())).await;

        let victim = &world.nodes[fault.node];
        (0..world.groups())
            .map(|group| (group, Log::of(victim, group)))
            .collect()
    };
    join(fault.strike(world), copying).await.1
}
