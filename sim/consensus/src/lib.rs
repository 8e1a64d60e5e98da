//! A cluster of nodes with one Raft group, in simulated time: started, killed, cut off, on slow disks.
//!
//! `crates/consensus/tests` has the same on loopback, for what must be shown on real sockets and threads.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use mainstay_consensus::{Config, DiskReserve, Error, Log, LogLimits, Peers};
use mainstay_runtime::{AsyncRuntime, Instant, Runtime};
use mainstay_sim_runtime::net::{self, Effect, Rule, RuleId};
use mainstay_sim_runtime::{
    Attach, Crash, Disk, FATAL, Handle, Listener, NodeHandle, Settings, SimInstant, SimRuntime,
    close_sockets, fatals, run, set_disk_delay,
};

#[path = "../../../crates/consensus/tests/common/ledger.rs"]
pub mod ledger;
#[path = "../../../crates/consensus/tests/common/rows.rs"]
pub mod rows;

use ledger::Ledger;
use rows::Rows;

/// The group of all tests, on one node.
pub type Group = mainstay_consensus::Group<SimRuntime, Rows>;

const GROUP: u8 = 7;
const PORT: u16 = 7234;

/// Plays a test once for each seed.
///
/// # Panics
/// If the test does.
pub fn play<F: Future<Output = ()>>(
    seeds: RangeInclusive<u64>,
    test: impl Fn() -> F + Copy + Send + 'static,
) {
    play_with_stops(seeds, None, test);
}

/// The same for a test in which nodes may stop themselves, for a reason with these words.
///
/// # Panics
/// If the test does.
pub fn play_with_stops<F: Future<Output = ()>>(
    seeds: RangeInclusive<u64>,
    words: Option<&str>,
    test: impl Fn() -> F + Copy + Send + 'static,
) {
    for seed in seeds {
        let outcome = run(&Settings::new(seed), test);
        if let Err(reason) = outcome.result {
            panic!("seed {seed}: {reason}");
        }
        let is_allowed = |reason: &str| words.is_some_and(|words| reason.contains(words));
        assert!(
            outcome.fatals.iter().all(|fatal| is_allowed(&fatal.reason)),
            "seed {seed}: {:?}",
            outcome.fatals
        );
    }
}

/// Waits in simulated time.
pub async fn sleep(span: Duration) {
    SimRuntime::sleep(span).await;
}

/// The simulated time now.
#[must_use]
pub fn now() -> SimInstant {
    SimInstant::now()
}

/// Waits until something is so.
///
/// # Panics
/// If it is not so after 30 seconds.
pub async fn until(what: &str, mut is_so: impl FnMut() -> bool) {
    let begun = now();
    while !is_so() {
        assert!(now() - begun < Duration::from_secs(30), "{what}");
        sleep(Duration::from_millis(5)).await;
    }
}

/// What a process is started with, and where it puts its group.
#[derive(Default)]
struct Process {
    config: Mutex<Config>,
    /// Until then it accepts connections, and has no replica.
    may_open: AtomicBool,
    started: Mutex<Option<Group>>,
    disk_reserve: Mutex<Arc<DiskReserve>>,
}

/// A machine.
struct Host {
    disk: Arc<Disk>,
    process: Arc<Process>,
    /// None before its first start.
    machine: Option<NodeHandle>,
    /// A node that lost its disk is no founder any more.
    founds: bool,
}

/// All machines of a test.
pub struct Cluster {
    hosts: BTreeMap<u64, Host>,
    config: Config,
    isolated: BTreeMap<u64, [RuleId; 2]>,
    /// The groups of those that run.
    pub running: BTreeMap<u64, Group>,
}

fn address(id: u64) -> SocketAddr {
    SocketAddr::new(IpAddr::from([10, 0, 0, id as u8]), PORT)
}

/// A process that follows another at once finds its socket not closed yet.
async fn listen(id: u64) -> Listener {
    loop {
        match SimRuntime::bind(address(id)).await {
            Ok(listener) => return listener,
            Err(_) => sleep(Duration::from_millis(1)).await,
        }
    }
}

async fn run_process(id: u64, nodes: u64, disk: Arc<Disk>, process: Arc<Process>) {
    close_sockets();
    let (log, state) = disk.open();
    let peers = Peers::new(id, "cluster".into());
    for other in (1..=nodes).filter(|other| *other != id) {
        peers.set_address(other, address(other).to_string());
    }
    peers.serve(listen(id).await);
    while !process.may_open.load(Ordering::Relaxed) {
        sleep(Duration::from_millis(5)).await;
    }
    let config = process.config.lock().expect("not poisoned").clone();
    let machine = Arc::new(Rows::new(GROUP, state));
    let log = Log::start(log);
    *process.disk_reserve.lock().expect("not poisoned") = log.disk_reserve().clone();
    let group = Group::start(GROUP.into(), id, log, machine, config, Some(peers)).await;
    *process.started.lock().expect("not poisoned") = Some(group.expect("starts"));
    std::future::pending().await
}

impl Cluster {
    /// So many machines, of which the first ones run and are the voters.
    pub async fn of(nodes: u64, voters: u64, config: Config) -> Self {
        let founders = (1..=voters).map(|id| (id, String::new())).collect();
        let host = |id| {
            let process = Arc::default();
            (
                id,
                Host {
                    disk: Disk::new(),
                    process,
                    machine: None,
                    founds: id <= voters,
                },
            )
        };
        let hosts = (1..=nodes).map(host).collect();
        let mut cluster = Self {
            hosts,
            config: Config { founders, ..config },
            isolated: BTreeMap::new(),
            running: BTreeMap::new(),
        };
        for id in 1..=voters {
            cluster.start(id).await;
        }
        cluster.running[&1].stand_first().await.expect("stands");
        cluster
    }

    /// Starts a process on a node's disk.
    pub async fn start(&mut self, id: u64) {
        self.begin_start(id);
        self.finish_start(id).await;
    }

    /// Starts a process that accepts connections, and opens its group only at [`Self::finish_start`].
    pub fn begin_start(&mut self, id: u64) {
        let nodes = self.hosts.len() as u64;
        let host = self.hosts.get_mut(&id).expect("is a node");
        let mut config = self.config.clone();
        if !host.founds {
            config.founders.clear();
        }
        *host.process.config.lock().expect("not poisoned") = config;
        // A process that stopped itself was followed by another.
        *host.process.started.lock().expect("not poisoned") = None;
        host.process.may_open.store(false, Ordering::Relaxed);
        match &host.machine {
            Some(machine) => Handle::current().restart(machine.id()),
            None => {
                let (disk, process) = (host.disk.clone(), host.process.clone());
                let init = move || run_process(id, nodes, disk.clone(), process.clone());
                let handle = Handle::current();
                let machine = handle
                    .create_node()
                    .name(format!("node{id}"))
                    .init(init)
                    .restart_on_panic_matching(FATAL);
                host.machine = Some(machine.build_at(address(id).ip()));
            }
        }
    }

    /// Lets the process of a node open its group, and waits for that.
    pub async fn finish_start(&mut self, id: u64) {
        let process = self.hosts[&id].process.clone();
        process.may_open.store(true, Ordering::Relaxed);
        let mut started = None;
        until("the group does not start", || {
            started = process.started.lock().expect("not poisoned").take();
            started.is_some()
        })
        .await;
        self.running.extend(started.map(|group| (id, group)));
    }

    fn machine(&self, id: u64) -> &NodeHandle {
        self.hosts[&id].machine.as_ref().expect("was started")
    }

    /// The machine loses power. What was not synced is lost, as far as the seed says.
    pub async fn kill(&mut self, id: u64) {
        self.running.remove(&id).expect("runs");
        Handle::current().kill(self.machine(id).id());
        self.hosts[&id].disk.crash(Crash::Power);
        // The tasks of a dead process are dropped before time passes.
        sleep(Duration::from_millis(1)).await;
    }

    /// A dead node loses its disk, too.
    pub fn wipe(&mut self, id: u64) {
        let host = self.hosts.get_mut(&id).expect("is a node");
        host.disk.lose();
        host.founds = false;
    }

    /// The disk of a node.
    #[must_use]
    pub fn disk(&self, id: u64) -> Arc<Disk> {
        self.hosts[&id].disk.clone()
    }

    /// Sets how many more bytes a running node stores of what its leader sends.
    pub fn set_room(&self, id: u64, bytes: u64) {
        self.hosts[&id]
            .process
            .disk_reserve
            .lock()
            .expect("not poisoned")
            .set(bytes);
    }

    /// Whether a node has stopped itself.
    #[must_use]
    pub fn has_stopped(&self, id: u64) -> bool {
        fatals()
            .iter()
            .any(|fatal| fatal.node == self.machine(id).id())
    }

    /// A node answers the others, and reaches none of them, until the rule is removed.
    #[must_use]
    pub fn mute(&self, id: u64) -> RuleId {
        net::add_rule(Rule {
            from: Some(self.machine(id).id()),
            port: Some(PORT),
            ..Rule::all(Effect::Drop)
        })
    }

    /// Cuts a node off from all others, or not any more. What was sent meanwhile is retransmitted then.
    pub fn isolate(&mut self, id: u64, cut: bool) {
        self.isolated
            .remove(&id)
            .into_iter()
            .flatten()
            .for_each(net::remove_rule);
        if cut {
            let (node, all) = (Some(self.machine(id).id()), Rule::all(Effect::Drop));
            self.isolated.insert(
                id,
                [
                    Rule {
                        from: node,
                        ..all.clone()
                    },
                    Rule { to: node, ..all },
                ]
                .map(net::add_rule),
            );
        }
    }

    /// From now on the packets from one node to another take so much longer.
    pub fn delay(&self, from: u64, to: u64, by: Duration) {
        let (from, to) = (Some(self.machine(from).id()), Some(self.machine(to).id()));
        let _lasting = net::add_rule(Rule {
            from,
            to,
            ..Rule::all(Effect::Delay(by..by + Duration::from_millis(1)))
        });
    }

    /// Freezes the process of a node, or resumes it.
    pub fn pause(&self, id: u64, is_paused: bool) {
        let (handle, machine) = (Handle::current(), self.machine(id).id());
        if is_paused {
            handle.pause(machine)
        } else {
            handle.resume(machine)
        }
    }

    /// From now on each operation of a node's disk takes so long.
    pub fn slow(&self, id: u64, takes: Range<Duration>) {
        set_disk_delay(self.machine(id).id(), takes);
    }

    /// The group on a node.
    #[must_use]
    pub fn group(&self, id: u64) -> &Group {
        &self.running[&id]
    }

    /// Waits until some node leads.
    pub async fn leader(&self) -> u64 {
        self.leader_but(0).await
    }

    /// Waits until a node leads that is another than this.
    pub async fn leader_but(&self, not: u64) -> u64 {
        let leader = || {
            let leads = self
                .running
                .iter()
                .filter(|(id, group)| **id != not && group.leadership().leading);
            // An old leader may not have heard of the new one.
            leads
                .max_by_key(|(_, group)| group.leadership().term)
                .map(|(id, _)| *id)
        };
        until("nobody leads", || leader().is_some()).await;
        leader().expect("was just there")
    }

    /// Proposes to whoever leads, until it is accepted. Answers the index.
    ///
    /// # Panics
    /// If the outcome is not known.
    pub async fn propose(&self, data: &str) -> u64 {
        loop {
            let leader = self.leader().await;
            match self
                .group(leader)
                .propose(Bytes::from(data.to_owned()))
                .await
            {
                Ok(index) => return index,
                Err(Error::NotLeader { .. }) => sleep(Duration::from_millis(5)).await,
                Err(error) => panic!("{error}"),
            }
        }
    }

    /// Waits until all running nodes have the same rows, and answers these.
    pub async fn agree(&self) -> Vec<(u64, Bytes)> {
        let agreed = || {
            let mut all = self
                .running
                .values()
                .map(|group| (group.machine().all(), group.metrics().last));
            let (first, last) = all.next().expect("somebody runs");
            all.all(|(rows, other)| rows == first && last == other)
                .then_some(first)
        };
        until("the nodes do not agree", || agreed().is_some()).await;
        agreed().expect("was just so")
    }

    /// Makes the state of all running nodes durable and purges their logs.
    pub async fn compact(&self) {
        for group in self.running.values() {
            group.machine().store.flush().expect("flushes");
            group.compact(LogLimits::NONE).await.expect("compacts");
        }
    }
}

/// A client that proposes one thing after the other to whoever leads, until it is told to stop.
pub struct Client {
    stop: Arc<AtomicBool>,
    ended: Arc<AtomicBool>,
}

impl Client {
    /// Starts one. It remembers in `ledger` what was acknowledged.
    #[must_use]
    pub fn start(name: u64, groups: Vec<Group>, ledger: Ledger) -> Self {
        let (stop, ended) = (Arc::<AtomicBool>::default(), Arc::<AtomicBool>::default());
        let own = (stop.clone(), ended.clone());
        drop(SimRuntime::spawn(async move {
            let mut target = 0;
            let mut number = 0;
            while !own.0.load(Ordering::Relaxed) {
                let group = &groups[target % groups.len()];
                let data = Bytes::from(format!("{name}.{number}"));
                match SimRuntime::timeout(Duration::from_millis(500), group.propose(data.clone()))
                    .await
                {
                    Ok(Ok(index)) => {
                        ledger.acknowledged(index, data);
                        number += 1;
                    }
                    Ok(Err(Error::NotLeader { .. } | Error::NoQuorum | Error::Busy { .. })) => {
                        target += 1;
                        sleep(Duration::from_millis(2)).await;
                    }
                    // It may have happened: the same is not proposed again.
                    Ok(Err(_)) | Err(_) => {
                        target += 1;
                        number += 1;
                        sleep(Duration::from_millis(2)).await;
                    }
                }
            }
            own.1.store(true, Ordering::Relaxed);
        }));
        Self { stop, ended }
    }

    /// Returns when it has ended.
    pub async fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        until("the client does not end", || {
            self.ended.load(Ordering::Relaxed)
        })
        .await;
    }
}
