//! A bare group: nodes with one replica of one Raft group each, and nothing above it.
//!
//! The mechanisms that Mainstay adds to Raft need rare states. A run of a bare group costs so little that a scenario can
//! build such a state on purpose, thousands of times. All that its replicas apply is checked against the [`Record`].

mod doubt;
mod firewall;
mod machine;
mod process;
mod record;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{Either, select};
use mainstay_base::sync::lock;
use mainstay_consensus::{Config, LogLimits, Peers, offline};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::USUAL_DISK;
use mainstay_sim_node::bare_replica::BareGroup;
use mainstay_sim_runtime::{
    Attach, Crash, Disk, FATAL, Handle, NodeId, SimRuntime, draw, fatals, set_disk_delay,
    stall_log, trace,
};

use crate::violation::{Invariant, ensure, violated};
pub use doubt::{Damage, Doubt};
pub use firewall::NetworkFault;
pub use machine::Rows;
use process::{Host, Process};
pub use record::Record;

/// The number of the group.
pub const GROUP: u32 = 7;
const PORT: u16 = 7234;

/// Without faults, whatever a scenario waits for happens within this time.
const PATIENCE: Duration = Duration::from_secs(40);
const SLOW_DISK: Range<Duration> = Duration::from_millis(1)..Duration::from_millis(150);
const POLL_EVERY: Duration = Duration::from_millis(20);
/// A call into a process is given up after this time, since the process may be paused.
const CALL_TIMEOUT: Duration = Duration::from_secs(15);

/// Sleeps for a drawn number of milliseconds.
pub async fn sleep_millis(millis: Range<u64>) {
    SimRuntime::sleep(Duration::from_millis(draw(millis))).await;
}

/// Draws whether something happens that does once in so many times.
pub fn one_in(times: u64) -> bool {
    draw(0..times) == 0
}

/// Draws one of some values.
pub fn pick<T: Copy>(values: &[T]) -> T {
    values[draw(0..values.len() as u64) as usize]
}

/// Returns the nodes from 1 to `count` in a drawn order, since ties between replicas are broken by their ids.
pub fn shuffled_nodes(count: u64) -> Vec<u64> {
    let mut nodes = Vec::from_iter(1..=count);
    nodes.sort_by_cached_key(|_| draw(0..u64::MAX));
    nodes
}

/// Waits until a condition holds, or the time is up. Returns whether it holds.
pub async fn holds_within(time: Duration, mut condition: impl FnMut() -> bool) -> bool {
    let deadline = trace::now() + time;
    while !condition() {
        if trace::now() >= deadline {
            return false;
        }
        SimRuntime::sleep(POLL_EVERY).await;
    }
    true
}

/// How the group's log stands on a disk.
pub fn stored_log(disk: &Disk) -> offline::Stand {
    offline::stand(&*disk.log(), GROUP).expect("the log is readable")
}

/// Draws the settings of a group. Its log is purged only when a scenario asks for that.
pub fn draw_config() -> Config {
    Config {
        quiesce_after: Config::default().quiesce_after.filter(|_| !one_in(4)),
        apply_interval: Duration::from_millis(pick(&[0, 0, 100])),
        keep_entries: pick(&[0, 0, 5]),
        hold_entries: pick(&[0, 0, 20]),
        ..Config::default()
    }
}

/// The log of a node is stalled until this is dropped.
#[must_use = "the stall ends when this is dropped"]
pub struct LogStall(NodeId);

impl Drop for LogStall {
    fn drop(&mut self) {
        stall_log(self.0, false);
    }
}

/// The machines of a bare group, whose nodes are numbered from 1.
pub struct BareCluster {
    /// What was committed and acknowledged.
    pub record: Arc<Record>,
    /// The invariant that the scenario is about. It is violated by every breach, and by every wait in vain.
    invariant: Invariant,
    hosts: BTreeMap<u64, (NodeId, Arc<Host>)>,
    is_writing: Arc<AtomicBool>,
}

impl BareCluster {
    /// Makes so many machines, all switched off. The `founders` are the first voters.
    pub fn new(machines: u64, founders: &[u64], config: &Config, invariant: Invariant) -> Self {
        let mut cluster = Self {
            record: Arc::default(),
            invariant,
            hosts: BTreeMap::new(),
            is_writing: Arc::default(),
        };

        for id in 1..=machines {
            let mut config = config.clone();
            if founders.contains(&id) {
                config.founders = founders.iter().map(|id| (*id, String::new())).collect();
            }
            cluster.add_machine(id, (1..=machines).collect(), config);
        }

        cluster
    }

    fn add_machine(&mut self, id: u64, known_nodes: BTreeSet<u64>, config: Config) {
        let disk = Disk::new();
        let host = Arc::new(Host {
            id,
            doubt: Arc::new(Doubt::new(id, Arc::clone(&disk), Arc::clone(&self.record))),
            disk,
            record: Arc::clone(&self.record),
            config,
            is_writing: Arc::clone(&self.is_writing),
            is_switched_on: AtomicBool::new(false),
            may_open: AtomicBool::new(false),
            known_nodes: Mutex::new(known_nodes),
            stands_first: Mutex::default(),
            process: Mutex::default(),
        });

        let own_host = Arc::clone(&host);
        let machine = Handle::current()
            .create_node()
            .name(format!("node{id}"))
            .restart_on_panic_matching(FATAL)
            .init(move || process::run(Arc::clone(&own_host)))
            .build_at(process::address(id).ip());

        if one_in(4) {
            let slowest = Duration::from_millis(draw(3..30));
            set_disk_delay(machine.id(), Duration::from_millis(1)..slowest);
        }
        process::watch_installs(machine.id(), Arc::clone(&host));
        self.hosts.insert(id, (machine.id(), host));
    }

    /// Plays a scenario, and ends the run as soon as a replica breaks a promise.
    pub async fn judge(&self, scenario: impl Future<Output = ()>) {
        let breach = pin!(self.record.breach());

        if let Either::Left((breach, _)) = select(breach, Box::pin(scenario)).await {
            violated(self.invariant, breach);
        }
    }

    /// Ends the run unless something holds.
    pub fn ensure(&self, holds: bool, detail: impl FnOnce() -> String) {
        ensure(holds, self.invariant, detail);
    }

    /// Waits for something that must happen.
    pub async fn until(&self, what: &str, condition: impl FnMut() -> bool) {
        let has_happened = holds_within(PATIENCE, condition).await;
        self.ensure(has_happened, || self.waited_in_vain(what));
    }

    fn waited_in_vain(&self, what: &str) -> String {
        let mut text = format!("waited in vain until {what}");
        for node in self.nodes() {
            let state = self
                .group(node)
                .map(|group| (group.metrics(), group.quarantined()));
            text += &format!("; node {node}: {state:?}");
        }
        text
    }

    /// All nodes, also those that are switched off.
    pub fn nodes(&self) -> Vec<u64> {
        self.hosts.keys().copied().collect()
    }

    fn host(&self, node: u64) -> &Host {
        &self.hosts[&node].1
    }

    /// The simulated machine of a node.
    pub fn machine(&self, node: u64) -> NodeId {
        self.hosts[&node].0
    }

    pub fn disk(&self, node: u64) -> &Arc<Disk> {
        &self.host(node).disk
    }

    pub fn rows(&self, node: u64) -> Rows {
        Rows(self.disk(node).stored_state())
    }

    pub fn doubt(&self, node: u64) -> &Arc<Doubt> {
        &self.host(node).doubt
    }

    /// The replica of a node, if a process has opened it.
    pub fn group(&self, node: u64) -> Option<BareGroup> {
        lock(&self.host(node).process).group.clone()
    }

    /// The connections of a node, if a process runs.
    pub fn peers(&self, node: u64) -> Option<Peers<SimRuntime>> {
        lock(&self.host(node).process).peers.clone()
    }

    /// Sets the nodes whose addresses the later processes of a node know.
    pub fn set_known_nodes(&self, node: u64, known_nodes: impl IntoIterator<Item = u64>) {
        *lock(&self.host(node).known_nodes) = known_nodes.into_iter().collect();
    }

    /// Makes this node the only one whose later processes stand for election at once in a new group.
    pub fn set_first_candidate(&self, node: u64) {
        for (id, (_, host)) in &self.hosts {
            *lock(&host.stands_first) = Some(*id == node);
        }
    }

    /// Sets whether a client beside each replica keeps proposing.
    pub fn set_writing(&self, is_writing: bool) {
        self.is_writing.store(is_writing, Ordering::Relaxed);
    }

    /// Starts the processes of those nodes that are switched off, and lets all of them open their replicas.
    pub async fn start(&self, nodes: &[u64]) {
        for node in nodes {
            self.begin_start(*node).await;
            self.host(*node).may_open.store(true, Ordering::Relaxed);
        }
    }

    /// Starts a process that accepts connections, and opens its replica only at [`Self::start`].
    pub async fn begin_start(&self, node: u64) {
        let host = self.host(node);
        if host.is_switched_on.load(Ordering::Relaxed) {
            return;
        }

        // The tasks of a dead process are dropped before time passes.
        Handle::current().kill(self.machine(node));
        SimRuntime::sleep(Duration::from_millis(1)).await;

        trace::event(format!("node {node} starts"));
        host.may_open.store(false, Ordering::Relaxed);
        host.is_switched_on.store(true, Ordering::Relaxed);
        Handle::current().restart(self.machine(node));
    }

    /// Kills the processes of some nodes, or takes their power.
    pub fn kill(&self, nodes: &[u64]) {
        for node in nodes {
            trace::event(format!("node {node} dies"));
            let host = self.host(*node);
            host.is_switched_on.store(false, Ordering::Relaxed);
            *lock(&host.process) = Process::default();

            Handle::current().kill(self.machine(*node));
            host.disk.crash(pick(&[Crash::Process, Crash::Power]));
        }
    }

    /// Freezes the process of a node for a drawn number of milliseconds.
    pub async fn pause(&self, node: u64, millis: Range<u64>) {
        trace::event(format!("node {node} is paused"));
        Handle::current().pause(self.machine(node));
        sleep_millis(millis).await;
        Handle::current().resume(self.machine(node));
    }

    /// Makes the disk of a node slow for a drawn number of milliseconds.
    pub async fn slow_down_disk(&self, node: u64, millis: Range<u64>) {
        trace::event(format!("node {node} has a slow disk"));
        set_disk_delay(self.machine(node), SLOW_DISK);
        sleep_millis(millis).await;
        set_disk_delay(self.machine(node), USUAL_DISK);
    }

    /// Stalls the writes and syncs of a node's log, while its rows are written as usual.
    pub fn stall_log(&self, node: u64) -> LogStall {
        trace::event(format!("node {node}: its log stalls"));
        stall_log(self.machine(node), true);

        LogStall(self.machine(node))
    }

    /// Whether a node has ever stopped itself.
    pub fn has_stopped(&self, node: u64) -> bool {
        fatals()
            .iter()
            .any(|fatal| fatal.node == self.machine(node))
    }

    /// Calls a replica from a task of its own process. None if that has no replica, dies, or does not answer.
    pub async fn call<T, F>(&self, node: u64, call: impl FnOnce(BareGroup) -> F) -> Option<T>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let group = self.group(node)?;
        let process = Handle::current().get_node(self.machine(node))?;
        let task = process.spawn(call(group));

        SimRuntime::timeout(CALL_TIMEOUT, task).await.ok()?.ok()
    }

    /// The one of these nodes that leads and serves. A deposed leader may not have heard of its successor.
    pub fn leader_among(&self, nodes: &[u64]) -> Option<u64> {
        let leaders = nodes.iter().filter_map(|node| {
            let leadership = self.group(*node)?.leadership();
            leadership.leading.then_some((leadership.term, *node))
        });

        leaders.max().map(|(_, node)| node)
    }

    /// Does something at the leader among these nodes, again and again until it answers with a value.
    pub async fn insist<T>(
        &self,
        what: &str,
        nodes: &[u64],
        attempt: impl AsyncFn(u64) -> Option<T>,
    ) -> T {
        let deadline = trace::now() + PATIENCE;

        loop {
            if let Some(leader) = self.leader_among(nodes)
                && let Some(answer) = attempt(leader).await
            {
                return answer;
            }

            self.ensure(trace::now() < deadline, || self.waited_in_vain(what));
            SimRuntime::sleep(POLL_EVERY).await;
        }
    }

    /// Proposes a command at a node, once. Returns its index if it was acknowledged in time.
    pub async fn propose_at(&self, node: u64) -> Option<u64> {
        let record = Arc::clone(&self.record);
        let proposing = |group| async move { process::propose(&group, &record).await };

        self.call(node, proposing).await?
    }

    /// Has the leader among these nodes acknowledge a command, and returns its index.
    pub async fn commit(&self, nodes: &[u64]) -> u64 {
        let propose = async |leader| {
            let index = self.propose_at(leader).await?;

            self.check_is_durable(leader, index);
            Some(index)
        };

        self.insist("a command is acknowledged", nodes, propose)
            .await
    }

    /// An entry that was acknowledged just now is on the disks of a majority. Nodes that are down may have it.
    fn check_is_durable(&self, leader: u64, index: u64) {
        let Some(voters) = self.group(leader).map(|group| group.members().target) else {
            return;
        };
        let may_have_it = |node: &&u64| {
            let is_purged = stored_log(self.disk(**node)).purged >= Some(index);
            let group = self.group(**node);
            is_purged || group.is_none_or(|group| group.is_in_durable_log(index))
        };

        let holders = Vec::from_iter(voters.iter().filter(may_have_it));
        self.ensure(2 * holders.len() > voters.len(), || {
            format!("entry {index} was acknowledged, and is durable only on {holders:?}")
        });
    }

    /// Has a command acknowledged, and waits until all of these nodes have applied it.
    pub async fn commit_everywhere(&self, nodes: &[u64]) -> u64 {
        let index = self.commit(nodes).await;

        let has_applied = |node: &u64| {
            self.group(*node).is_some_and(|group| {
                group.quarantined().is_none() && group.metrics().applied >= Some(index)
            })
        };
        self.until("all have applied a command", || {
            nodes.iter().all(has_applied)
        })
        .await;

        index
    }

    /// Asks a node to hand its leadership to another one, which may fail.
    pub async fn try_transfer(&self, from: u64, to: u64) {
        trace::event(format!("node {from} is asked to hand over to {to}"));
        let transfer = |group: BareGroup| async move { group.transfer_leader(to).await };
        let _refused = self.call(from, transfer).await;
    }

    /// Makes one of these nodes their leader.
    pub async fn make_leader(&self, node: u64, nodes: &[u64]) {
        let transfer = async |leader| {
            if leader == node {
                return Some(());
            }
            self.try_transfer(leader, node).await;
            None
        };

        self.insist("the leader has handed over", nodes, transfer)
            .await;
    }

    /// Starts a node, and adds it to the group of these voters as a learner.
    pub async fn add_learner(&self, node: u64, voters: &[u64]) {
        self.start(&[node]).await;

        let add = async |leader| {
            let adding =
                |group: BareGroup| async move { group.add_learner(node, String::new()).await };
            self.call(leader, adding).await?.ok()
        };
        self.insist("a learner is added", voters, add).await;
    }

    /// Makes these members the voters.
    pub async fn change_voters(&self, voters: &[u64]) {
        let change = async |leader| {
            let voters = voters.iter().copied().collect();
            let changing = |group: BareGroup| async move { group.change_voters(voters).await };
            self.call(leader, changing).await?.ok()
        };

        self.insist("the voters are changed", voters, change).await;
    }

    /// Flushes the rows of a node, and purges its log.
    pub async fn compact(&self, node: u64) {
        self.rows(node).0.flush().expect("the rows are writable");

        let compacting = |group: BareGroup| async move { group.compact(LogLimits::NONE).await };
        let _stopped = self.call(node, compacting).await;
    }

    /// Waits until none of these replicas is wrong or quarantined.
    pub async fn await_rebuilds(&self, nodes: &[u64]) {
        let is_sound = |node: &u64| {
            let is_in_use = self
                .group(*node)
                .is_some_and(|group| group.installs().is_some());
            is_in_use && !self.doubt(*node).is_wrong()
        };

        self.until("all replicas are rebuilt", || nodes.iter().all(is_sound))
            .await;
    }

    /// Checks that these nodes commit again, and that each of them has all these acknowledged commands.
    pub async fn check_nothing_is_lost(&self, nodes: &[u64], acknowledged: &BTreeSet<u64>) {
        self.commit_everywhere(nodes).await;

        for node in nodes {
            let commands = self.rows(*node).commands();
            let lost = Vec::from_iter(acknowledged.difference(&commands));
            self.ensure(lost.is_empty(), || {
                format!("node {node} lacks the acknowledged commands {lost:?}")
            });
        }
    }
}
