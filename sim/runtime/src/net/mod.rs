//! Simulated TCP: ordered byte streams with latency, packet loss, bounded buffers, short reads and writes, and a
//! firewall between any two machines.
//!
//! A [`Rule`] that drops packets is a black hole: a connect waits, and written bytes wait for their retransmission
//! until the buffer is full. Nobody is told. madsim's own TCP refuses such a connect at once and buffers without bound,
//! which hides what partial failures do.

mod pipe;
mod routes;
mod socket;

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::task::Waker;

use madsim::runtime::{NodeBuilder, NodeHandle};
use madsim::task::NodeId;

use crate::jitter;
use pipe::{Pipe, Signal};
use routes::Routes;
pub use routes::{Conditions, Effect, Rule, RuleId};
pub use socket::{Listener, Stream};

/// One end of a connection.
struct Socket {
    machine: NodeId,
    address: SocketAddr,
    /// What it wrote and the other end has not read.
    sent: Pipe,
    /// Whether its process still has it.
    is_open: bool,
    is_reset: bool,
}

/// A connection's number, and which of its two ends.
#[derive(Clone, Copy, Debug)]
struct End(u64, usize);

/// A listening socket and the connections that wait for `accept`.
struct Backlog {
    id: u64,
    machine: NodeId,
    waiting: VecDeque<End>,
    acceptor: Option<Waker>,
}

/// What one machine has written to its sockets to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traffic {
    /// Writes that took at least a byte.
    pub writes: u64,
    /// Their bytes.
    pub bytes: u64,
}

#[derive(Default)]
struct Network {
    routes: Routes,
    addresses: BTreeMap<NodeId, IpAddr>,
    listeners: BTreeMap<SocketAddr, Backlog>,
    connections: BTreeMap<u64, [Socket; 2]>,
    traffic: BTreeMap<(NodeId, NodeId), Traffic>,
    last_id: u64,
}

thread_local! {
    static NETWORK: RefCell<Network> = RefCell::default();
}

impl Network {
    fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn send(&mut self, End(id, side): End, signal: Signal) {
        let Some(sockets) = self.connections.get_mut(&id) else {
            return;
        };
        let path = (
            sockets[side].machine,
            sockets[1 - side].machine,
            sockets[1 - side].address.port(),
        );
        if let Signal::Data(data) = &signal {
            let traffic = self.traffic.entry((path.0, path.1)).or_default();
            traffic.writes += 1;
            traffic.bytes += data.len() as u64;
        }
        sockets[side].sent.push(signal, self.routes.transit(path));
    }

    fn close(&mut self, end @ End(id, side): End, signal: Signal) {
        let Some(sockets) = self.connections.get_mut(&id) else {
            return;
        };
        if !std::mem::take(&mut sockets[side].is_open) {
            return;
        }
        sockets[1 - side].sent.clear();
        if sockets[1 - side].is_open {
            self.send(end, signal)
        } else {
            drop(self.connections.remove(&id))
        }
    }

    fn stop_listening(&mut self, address: SocketAddr) {
        let waiting = self
            .listeners
            .remove(&address)
            .into_iter()
            .flat_map(|backlog| backlog.waiting);
        waiting.for_each(|end| self.close(end, Signal::Reset));
    }

    fn ends_on(&self, machine: NodeId) -> Vec<End> {
        let ends = self
            .connections
            .iter()
            .flat_map(|(id, sockets)| [0, 1].map(|side| (End(*id, side), &sockets[side])));
        ends.filter(|(_, socket)| socket.machine == machine && socket.is_open)
            .map(|(end, _)| end)
            .collect()
    }

    /// What the kernel does for a process that has ended.
    fn close_all(&mut self, machine: NodeId) {
        let own = self
            .listeners
            .iter()
            .filter(|(_, backlog)| backlog.machine == machine);
        own.map(|(address, _)| *address)
            .collect::<Vec<_>>()
            .into_iter()
            .for_each(|at| self.stop_listening(at));
        self.ends_on(machine)
            .into_iter()
            .for_each(|end| self.close(end, Signal::Reset));
    }
}

/// Has madsim close the sockets of a process that is killed.
pub(crate) struct Kernel;

impl madsim::plugin::Simulator for Kernel {
    fn new(_: &madsim::rand::GlobalRng, _: &madsim::time::TimeHandle, _: &madsim::Config) -> Self {
        Self
    }

    fn reset_node(&self, machine: NodeId) {
        NETWORK.with_borrow_mut(|network| network.close_all(machine));
    }
}

/// Begins a run's network, or ends it.
pub(crate) fn reset(conditions: Conditions) {
    drop(NETWORK.replace(Network {
        routes: Routes::new(conditions),
        ..Network::default()
    }));
}

/// The traffic of the run so far, by sender and receiver.
#[must_use]
pub fn traffic() -> BTreeMap<(NodeId, NodeId), Traffic> {
    NETWORK.with_borrow(|network| network.traffic.clone())
}

/// Builds a machine that is on the network.
pub trait Attach {
    /// With this address.
    fn build_at(self, address: IpAddr) -> NodeHandle;
}

impl Attach for NodeBuilder<'_> {
    fn build_at(self, address: IpAddr) -> NodeHandle {
        let machine = self.build();
        NETWORK.with_borrow_mut(|network| network.addresses.insert(machine.id(), address));
        machine
    }
}

/// Applies a rule to all packets from now on. Rules add up, so faults may overlap.
#[must_use = "the rule stays until it is removed"]
pub fn add_rule(rule: Rule) -> RuleId {
    NETWORK.with_borrow_mut(|network| network.routes.add(rule))
}

/// Ends a rule. What it dropped is retransmitted, unless another rule drops it too.
pub fn remove_rule(rule: RuleId) {
    NETWORK.with_borrow_mut(
        |Network {
             routes,
             connections,
             ..
         }| {
            routes.remove(rule);
            for sockets in connections.values_mut() {
                for side in 0..2 {
                    let path = (
                        sockets[side].machine,
                        sockets[1 - side].machine,
                        sockets[1 - side].address.port(),
                    );
                    sockets[side].sent.retransmit(|| routes.transit(path));
                }
            }
        },
    );
}

/// Resets a share of the connections that end on a machine, in percent.
pub fn reset_connections(machine: NodeId, percent: u64) {
    reset_where(machine, |_| jitter(0..100) < percent);
}

/// Resets the connections that a machine has accepted at a port.
pub fn reset_accepted(machine: NodeId, port: u16) {
    reset_where(machine, |socket| socket.address.port() == port);
}

fn reset_where(machine: NodeId, is_hit: impl Fn(&Socket) -> bool) {
    NETWORK.with_borrow_mut(|network| {
        for end @ End(id, side) in network.ends_on(machine) {
            if !network
                .connections
                .get(&id)
                .is_some_and(|sockets| is_hit(&sockets[side]))
            {
                continue;
            }
            network.send(end, Signal::Reset);
            if let Some(sockets) = network.connections.get_mut(&id) {
                sockets[side].is_reset = true;
                sockets.iter_mut().for_each(|socket| socket.sent.wake());
            }
        }
    });
}

/// Closes the sockets that an earlier process of the current machine left open. madsim tells of no end if the process
/// was alive when it was replaced.
pub fn close_sockets() {
    let machine = madsim::plugin::node();
    NETWORK.with_borrow_mut(|network| network.close_all(machine));
}
