//! Routes the Raft calls of other nodes to the replica of the group that they are for.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

use crate::peer::{Handler, Peers, RAFT_SERVICE, ResponseFuture};
use crate::wire::codec::Input;
use crate::wire::rpc::{self, Method};

/// A node that cannot be reached, and for how long nothing was heard of it.
pub(crate) type SilentNode = (u64, Duration);

/// A leader's offer to quiesce its idle group: all members have its log up to `last`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Offer {
    pub group: u32,
    pub term: u64,
    /// The last entry, which is committed.
    pub last: u64,
}

/// A group's replica on this node, as the node's timers and other nodes reach it.
pub(crate) trait Replica: Send + Sync {
    /// Answers a call of node `from`.
    fn handle(&self, from: u64, method: Method, body: Bytes) -> ResponseFuture;

    /// The offer that this leader makes now, and the members that must accept it. None if the group is not idle.
    fn offer(&self) -> Option<(Offer, Vec<u64>)>;

    /// Ends an offer: the group is quiesced if all members accepted.
    fn settle(&self, offer: Offer, accepted: bool);

    /// Whether this follower accepts the offer of node `from`.
    fn accepts(&self, from: u64, offer: Offer) -> bool;

    /// Wakes a quiesced follower whose leader makes no offers any more.
    fn check_offers(&self);

    /// Sends a heartbeat or stands for election, if either is due. False if the replica is quiesced, and the timer may
    /// slow down.
    fn tick(&self, lost: &[SilentNode]) -> bool;
}

/// The open replicas of a node, by group.
#[derive(Default)]
pub(crate) struct Router {
    replicas: Mutex<BTreeMap<u32, Arc<dyn Replica>>>,
    has_timers: AtomicBool,
}

impl<R: Runtime> Peers<R> {
    /// Creates the peers of a node that knows no other node yet. A hello with another cluster id is refused, except for greetings. The id is
    /// empty as long as the node is part of no cluster.
    // Here and not in `peer`, which does not know Raft: calls of other nodes may come before this node has opened its
    // groups.
    #[must_use]
    pub fn new(me: u64, cluster: String) -> Self {
        let peers = Self::without_services(me, cluster);
        let router = Arc::<Router>::default();

        peers.attach(router.clone());
        peers.register(RAFT_SERVICE, router);
        peers
    }
}

impl Router {
    /// The router of a node.
    pub fn of<R: Runtime>(peers: &Peers<R>) -> Arc<Self> {
        peers.attached().expect("`Peers::new` attaches it")
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Arc<dyn Replica>>> {
        lock(&self.replicas)
    }

    /// Registers a group's replica, which gets its calls and ticks from now on.
    pub fn open(&self, group: u32, replica: Arc<dyn Replica>) {
        let earlier = self.lock().insert(group, replica);
        assert!(
            earlier.is_none(),
            "group {group} has two replicas in one node"
        );
    }

    /// Unregisters a group's replica. Its calls are refused from now on.
    pub fn close(&self, group: u32) {
        self.lock().remove(&group);
    }

    pub fn replicas(&self) -> Vec<Arc<dyn Replica>> {
        self.lock().values().cloned().collect()
    }

    /// Returns true only at the first call, whose caller must start the timers.
    pub(super) fn starts_timers(&self) -> bool {
        !self.has_timers.swap(true, Ordering::Relaxed)
    }

    fn replica(&self, group: u32) -> Option<Arc<dyn Replica>> {
        self.lock().get(&group).cloned()
    }

    /// Answers another node's offers to quiesce, which come in one message for many groups. The answer has one byte for each.
    fn answer_offers(&self, from: u64, body: Bytes) -> Result<Bytes, StorageError> {
        let mut input = Input::raw(body, "offers to quiesce");
        let mut accepted = Vec::new();

        // An offer has 20 bytes.
        for _ in 0..input.count(20)? {
            let offer = Offer {
                group: input.u32()?,
                term: input.u64()?,
                last: input.u64()?,
            };
            let replica = self.replica(offer.group);
            let is_accepted = replica.is_some_and(|replica| replica.accepts(from, offer));
            accepted.push(u8::from(is_accepted));
        }

        input.end()?;
        Ok(accepted.into())
    }
}

/// A response that refuses the call with this reason.
pub(crate) fn refused(reason: impl Into<String>) -> ResponseFuture {
    let reason = reason.into();
    Box::pin(async move { Err(reason) })
}

impl Handler for Router {
    fn handle(&self, from: u64, body: Bytes) -> ResponseFuture {
        match rpc::read_head(body) {
            Ok((_, Method::Quiesce, body)) => {
                let answer = self
                    .answer_offers(from, body)
                    .map_err(|error| error.to_string());
                Box::pin(async move { answer })
            }
            Ok((group, method, body)) => match self.replica(group) {
                Some(replica) => replica.handle(from, method, body),
                None => refused(format!("there is no replica of group {group} here")),
            },
            Err(error) => refused(error.to_string()),
        }
    }
}
