//! Simulated TCP: ordered byte streams with latency, packet loss, bounded buffers, short reads and writes, and a
//! firewall between any two machines.
//!
//! A [`Rule`] that drops packets is a black hole: a connect waits, and written bytes wait for their retransmission
//! until the buffer is full. Neither end gets an error. madsim's own TCP refuses such a connect at once and buffers
//! without bound, which hides what partial failures do.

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
pub use routes::{Conditions, Effect, Rule, RuleId};
use routes::{Path, Routes};
pub use socket::{Listener, Stream};

/// One end of a connection.
struct Socket {
    machine: NodeId,
    address: SocketAddr,
    /// What this end has written and the other end has not read.
    sent: Pipe,
    /// Whether the process still holds the socket.
    is_open: bool,
    /// Whether a fault has reset the connection at this end.
    is_reset: bool,
}

/// Identifies one end of a connection.
#[derive(Clone, Copy, Debug)]
struct End {
    connection: u64,
    /// The index among the connection's sockets: 0 is the client, and 1 the server.
    side: usize,
}

/// Returns the path of the packets that one side of a connection sends.
fn path_from(sockets: &[Socket; 2], side: usize) -> Path {
    let receiver = &sockets[1 - side];
    Path {
        from: sockets[side].machine,
        to: receiver.machine,
        port: receiver.address.port(),
    }
}

/// A listening socket and the connections that wait for `accept`.
struct Backlog {
    /// Distinguishes this listener from earlier and later ones at the same address.
    id: u64,
    machine: NodeId,
    waiting: VecDeque<End>,
    /// The task that waits in `accept`.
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

/// The network of the run on this thread.
#[derive(Default)]
struct Network {
    routes: Routes,
    addresses: BTreeMap<NodeId, IpAddr>,
    listeners: BTreeMap<SocketAddr, Backlog>,
    connections: BTreeMap<u64, [Socket; 2]>,
    traffic: BTreeMap<(NodeId, NodeId), Traffic>,
    /// The id of the newest connection or listener.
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

    /// Sends a segment from one end to the other, if the connection still exists.
    fn send(&mut self, End { connection, side }: End, signal: Signal) {
        let Some(sockets) = self.connections.get_mut(&connection) else {
            return;
        };
        let path = path_from(sockets, side);

        if let Signal::Data(data) = &signal {
            let traffic = self.traffic.entry((path.from, path.to)).or_default();
            traffic.writes += 1;
            traffic.bytes += data.len() as u64;
        }

        sockets[side].sent.push(signal, self.routes.transit(path));
    }

    /// Closes one end and sends `signal` to the other. The connection is removed when both ends are closed.
    fn close(&mut self, end: End, signal: Signal) {
        let Some(sockets) = self.connections.get_mut(&end.connection) else {
            return;
        };
        let was_open = std::mem::take(&mut sockets[end.side].is_open);
        if !was_open {
            return;
        }

        // What the peer has sent can no longer be read.
        let peer = &mut sockets[1 - end.side];
        peer.sent.clear();

        if peer.is_open {
            self.send(end, signal);
        } else {
            self.connections.remove(&end.connection);
        }
    }

    /// Removes a listener, and resets the connections that it has not accepted.
    fn stop_listening(&mut self, address: SocketAddr) {
        let Some(backlog) = self.listeners.remove(&address) else {
            return;
        };
        for end in backlog.waiting {
            self.close(end, Signal::Reset);
        }
    }

    /// Returns the open ends of connections on a machine.
    fn ends_on(&self, machine: NodeId) -> Vec<End> {
        let mut ends = Vec::new();
        for (&connection, sockets) in &self.connections {
            for (side, socket) in sockets.iter().enumerate() {
                if socket.machine == machine && socket.is_open {
                    ends.push(End { connection, side });
                }
            }
        }
        ends
    }

    /// Closes all listeners and connections of a machine, as the kernel does for a process that has ended.
    fn close_all(&mut self, machine: NodeId) {
        let addresses: Vec<SocketAddr> = self
            .listeners
            .iter()
            .filter(|(_, backlog)| backlog.machine == machine)
            .map(|(address, _)| *address)
            .collect();
        for address in addresses {
            self.stop_listening(address);
        }

        for end in self.ends_on(machine) {
            self.close(end, Signal::Reset);
        }
    }
}

/// A plugin of madsim that closes the sockets of a process that is killed.
pub(crate) struct Kernel;

impl madsim::plugin::Simulator for Kernel {
    fn new(_: &madsim::rand::GlobalRng, _: &madsim::time::TimeHandle, _: &madsim::Config) -> Self {
        Self
    }

    fn reset_node(&self, machine: NodeId) {
        NETWORK.with_borrow_mut(|network| network.close_all(machine));
    }
}

/// Replaces the network by an empty one, at the start and at the end of a run.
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
    /// Builds the machine, and attaches it to the network at this address.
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
    NETWORK.with_borrow_mut(|network| {
        network.routes.remove(rule);

        for sockets in network.connections.values_mut() {
            for side in 0..2 {
                let path = path_from(sockets, side);
                sockets[side]
                    .sent
                    .retransmit(|| network.routes.transit(path));
            }
        }
    });
}

/// Resets a share of the connections that end on a machine, in percent.
pub fn reset_connections(machine: NodeId, percent: u64) {
    reset_where(machine, |_| jitter(0..100) < percent);
}

/// Resets the connections that a machine has accepted at a port.
pub fn reset_accepted(machine: NodeId, port: u16) {
    reset_where(machine, |socket| socket.address.port() == port);
}

/// Resets the connections whose socket on `machine` satisfies `is_hit`. That end fails at once, and its peer when the
/// reset arrives.
fn reset_where(machine: NodeId, is_hit: impl Fn(&Socket) -> bool) {
    NETWORK.with_borrow_mut(|network| {
        for end in network.ends_on(machine) {
            let sockets = network.connections.get(&end.connection);
            if !sockets.is_some_and(|sockets| is_hit(&sockets[end.side])) {
                continue;
            }

            network.send(end, Signal::Reset);
            if let Some(sockets) = network.connections.get_mut(&end.connection) {
                sockets[end.side].is_reset = true;
                for socket in sockets {
                    socket.sent.wake();
                }
            }
        }
    });
}

/// Closes the sockets that an earlier process of the current machine left open. madsim does not notify its plugins if
/// the process was alive when it was replaced.
pub fn close_sockets() {
    let machine = madsim::plugin::node();
    NETWORK.with_borrow_mut(|network| network.close_all(machine));
}
