//! One process of a bare group's node: its replica, a client beside it, and the inspection of the replica.

use std::collections::BTreeSet;
use std::future::pending;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, BytesMut};
use futures_util::future::join3;
use mainstay_base::sync::lock;
use mainstay_consensus::{Config, Leadership, Peers, offline};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_node::bare_replica::{self, BareGroup};
use mainstay_sim_runtime::{Disk, Listener, NodeId, SimRuntime, close_sockets, draw, marks, trace};

use super::doubt::Doubt;
use super::machine::{ChainMachine, Rows};
use super::record::Record;
use super::{GROUP, PORT, sleep_millis, stored_log};

const INSPECT_EVERY: Duration = Duration::from_millis(50);
/// A change of leadership may be seen so often before its announcement arrives.
const UNANNOUNCED_INSPECTIONS_MAX: u32 = 2;
/// A client gives up on a proposal after this time. The command may still be committed.
const PROPOSAL_TIMEOUT: Duration = Duration::from_millis(700);

/// What outlives the processes of one node.
pub struct Host {
    pub id: u64,
    pub disk: Arc<Disk>,
    pub doubt: Arc<Doubt>,
    pub record: Arc<Record>,
    pub config: Config,
    /// Whether clients keep proposing. All nodes share it.
    pub is_writing: Arc<AtomicBool>,
    /// Unless this is set, a process does nothing.
    pub is_switched_on: AtomicBool,
    /// Until this is set, a process accepts connections and has no replica, like a node in its start.
    pub may_open: AtomicBool,
    /// The nodes whose addresses the next process knows.
    pub known_nodes: Mutex<BTreeSet<u64>>,
    /// Whether its processes stand for election at once in a new group. None: each draws that.
    pub stands_first: Mutex<Option<bool>>,
    pub process: Mutex<Process>,
}

/// What the running process has started so far.
#[derive(Clone, Default)]
pub struct Process {
    pub peers: Option<Peers<SimRuntime>>,
    pub group: Option<BareGroup>,
}

/// Forgets the process when its task is dropped, also if it has stopped itself.
struct ProcessGuard(Arc<Host>);

impl Drop for ProcessGuard {
    fn drop(&mut self) {
        *lock(&self.0.process) = Process::default();
    }
}

pub fn address(node: u64) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, node as u8], PORT))
}

/// Runs until the process is killed.
pub async fn run(host: Arc<Host>) {
    if !host.is_switched_on.load(Ordering::Relaxed) {
        return pending().await;
    }
    close_sockets();
    let _guard = ProcessGuard(Arc::clone(&host));

    let known_nodes = lock(&host.known_nodes).clone();
    let addresses = Vec::from_iter(known_nodes.into_iter().map(|node| (node, address(node))));
    let peers = bare_replica::serve_peers(host.id, listen(host.id).await, &addresses);
    lock(&host.process).peers = Some(peers.clone());

    while !host.may_open.load(Ordering::Relaxed) {
        sleep_millis(5..10).await;
    }
    let group = open_replica(&host, peers).await;
    lock(&host.process).group = Some(group.clone());
    trace::event(format!("node {} has opened its replica", host.id));

    let announced = Mutex::new(Leadership::default());
    join3(
        follow_leadership(&host, &group, &announced),
        keep_inspecting(&host, &group, &announced),
        keep_writing(&host, &group),
    )
    .await;
}

/// Waits for changes of the replica's leadership as a node does, which begins and ends its leader's work by them.
async fn follow_leadership(host: &Host, group: &BareGroup, announced: &Mutex<Leadership>) {
    let mut leadership = Leadership::default();

    loop {
        leadership = group.leadership_after(leadership).await;
        *lock(announced) = leadership;
        if !leadership.leading {
            continue;
        }
        host.record.note_leader(host.id, leadership.term);

        let applied = Rows(host.disk.stored_state()).applied();
        let is_behind = applied < host.record.committed_before(leadership.term);
        if is_behind {
            host.record.note_breach(format!(
                "node {} serves as the leader without the entries of earlier terms",
                host.id
            ));
        }
    }
}

async fn keep_inspecting(host: &Host, group: &BareGroup, announced: &Mutex<Leadership>) {
    let mut unannounced_inspections = 0;

    loop {
        host.doubt.inspect(group);

        if group.leadership().leading == lock(announced).leading {
            unannounced_inspections = 0;
        } else {
            unannounced_inspections += 1;
        }
        if unannounced_inspections > UNANNOUNCED_INSPECTIONS_MAX {
            let breach = format!("node {} is not told whether it leads", host.id);
            host.record.note_breach(breach);
        }

        SimRuntime::sleep(INSPECT_EVERY).await;
    }
}

/// Inspects a node's replica in the middle of each install, which is too short for the regular inspections.
pub fn watch_installs(machine: NodeId, host: Arc<Host>) {
    marks::break_at("snapshot: install about to finish", move |installing| {
        let group = lock(&host.process).group.clone();
        let Some(group) = group.filter(|_| installing == machine) else {
            return false;
        };

        if group.installs().is_some() {
            let breach = format!("node {} serves rows while they are replaced", host.id);
            host.record.note_breach(breach);
        }

        // The new rows are durable now. A replica whose rows are ahead of its log does not start after a power loss.
        let applied = Rows(host.disk.stored_state()).applied();
        let is_in_log = applied.is_some_and(|index| group.is_in_durable_log(index));
        if !is_in_log && stored_log(&host.disk).purged < applied {
            let breach = format!("node {} has installed rows ahead of its log", host.id);
            host.record.note_breach(breach);
        }

        false
    });
}

/// A process that follows another at once finds its socket not closed yet.
async fn listen(node: u64) -> Listener {
    loop {
        match SimRuntime::bind(address(node)).await {
            Ok(listener) => return listener,
            Err(_) => sleep_millis(1..2).await,
        }
    }
}

async fn open_replica(host: &Host, peers: Peers<SimRuntime>) -> BareGroup {
    let (log, state) = host.disk.open();

    // Nothing is promised of a quarantine that was not stored yet, so an operator asks for the rebuild again.
    if host.doubt.begin_process() {
        let range = Rows(host.disk.stored_state()).range();
        offline::request_rebuild(GROUP, &range, "an operator asks for it")
            .expect("the rows are writable");
    }

    let machine = ChainMachine::open(
        host.id,
        Rows(state),
        Arc::clone(&host.record),
        Arc::clone(&host.doubt),
    );
    let starting =
        bare_replica::start_replica(GROUP, log, Arc::new(machine), host.config.clone(), peers);

    starting
        .await
        .unwrap_or_else(|error| SimRuntime::fatal(&format!("the replica did not start: {error}")))
}

/// Proposes wherever a replica believes that it leads, so that a leader which should not exist commits at once.
async fn keep_writing(host: &Host, group: &BareGroup) {
    // Any node may be the one that is to stand first for a new group.
    let stands_first = lock(&host.stands_first).unwrap_or_else(|| draw(0..2) == 0);
    if stands_first {
        let _stopped = group.stand_first().await;
    }

    loop {
        if host.is_writing.load(Ordering::Relaxed) && group.is_leader() {
            propose(group, &host.record).await;
        }
        sleep_millis(1..150).await;
    }
}

/// Proposes a new command, and returns its index if it was acknowledged.
pub async fn propose(group: &BareGroup, record: &Record) -> Option<u64> {
    let command = record.next_command();
    let mut data = BytesMut::new();
    data.put_u64(command);
    data.put_bytes(0, draw(0..400) as usize);

    let proposal = SimRuntime::timeout(PROPOSAL_TIMEOUT, group.propose(data.freeze()));
    let index = proposal.await.ok()?.ok()?;

    record.note_acknowledged(command);
    if record.outcome(command).map(|outcome| outcome.index) != Some(index) {
        record.note_breach(format!(
            "command {command} was acknowledged as entry {index}, which it is not"
        ));
    }

    Some(index)
}
