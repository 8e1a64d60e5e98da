//! One replica of one Raft group with nothing above it: `mainstay-consensus` and a state machine that the caller
//! supplies.
//!
//! Scenarios that aim at the mechanisms of a group play such replicas, which cost a fraction of a whole node. The
//! functions here are neither generic nor `async`, so that openraft and the peers are compiled in this crate.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_consensus::{Config, Entry, Error, Group, Log, Machine, Peers, StateRange};
use mainstay_sim_runtime::{Listener, SimRuntime};
use mainstay_storage::{LogStore, StorageError};

/// A group as one replica sees it.
pub type BareGroup = Group<SimRuntime, AnyMachine>;

/// Any state machine that answers a command with a number.
pub struct AnyMachine(Arc<dyn Machine<Reply = u64>>);

/// Answers the calls of other nodes, and connects to those at the `known` addresses.
#[must_use]
pub fn serve_peers(
    node: u64,
    listener: Listener,
    known: &[(u64, SocketAddr)],
) -> Peers<SimRuntime> {
    let peers = Peers::new(node, "bare".into());
    for (other, address) in known {
        peers.set_address(*other, address.to_string());
    }
    peers.serve(listener);

    peers
}

/// Starts the node's log, and on it the replica of a group.
pub fn start_replica(
    group: u32,
    log: Arc<dyn LogStore>,
    machine: Arc<dyn Machine<Reply = u64>>,
    config: Config,
    peers: Peers<SimRuntime>,
) -> BoxFuture<'static, Result<BareGroup, Error>> {
    let log = Log::start(log);
    let machine = Arc::new(AnyMachine(machine));

    Box::pin(Group::start(
        group,
        peers.me(),
        log,
        machine,
        config,
        Some(peers),
    ))
}

impl Machine for AnyMachine {
    type Reply = u64;

    fn applied(&self) -> Result<Option<Bytes>, StorageError> {
        self.0.applied()
    }

    fn durable(&self) -> Result<Option<Bytes>, StorageError> {
        self.0.durable()
    }

    fn apply(
        &self,
        entries: &[Entry],
        position_after: &dyn Fn(usize) -> Bytes,
    ) -> Result<Vec<Option<u64>>, StorageError> {
        self.0.apply(entries, position_after)
    }

    fn was_busy(&self, entries: usize, took: Duration) {
        self.0.was_busy(entries, took);
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.0.flush()
    }

    fn range(&self) -> StateRange {
        self.0.range()
    }

    fn digest(&self, taken: &mut dyn FnMut()) -> Result<u64, StorageError> {
        self.0.digest(taken)
    }

    fn keep_evidence(&self, reason: &str) {
        self.0.keep_evidence(reason);
    }

    fn replaced(&self) -> Result<(), StorageError> {
        self.0.replaced()
    }
}
