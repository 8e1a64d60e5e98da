//! Connections between nodes: one for each peer and direction, with many calls in flight, and small messages written
//! together.
//!
//! Calls belong to services. Each has a number and a [`Handler`]; Raft is one, and the node has others. This module
//! does not know what the messages mean.
//!
//! A caller learns whether a failed call was sent. If it was not, it may simply be repeated; if it was, its outcome is
//! not known.
//!
//! A connection begins with a hello. The cluster must be the same, the node must be the one that was meant, and the user
//! of this crate may add checks ([`Peers::admit_by`]). Where nodes have certificates, each side checks that the
//! other's belongs to the node that it claims to be ([`Peers::set_name`]).

mod frame;
mod link;
mod names;
pub(crate) mod relay;
mod serve;

use std::any::Any;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::mark::{self, Fact};
use mainstay_base::sync::lock;
use mainstay_base::{Certificate, Knob};
use mainstay_runtime::{AsyncRuntime, Instant, Runtime};
use tokio::sync::{Notify, Semaphore};

use link::Link;
use names::Names;

pub(crate) use frame::{FRAME_BYTES_MAX, LARGE_FRAME_BYTES};
pub use names::wrong_holder;

/// The largest body of a call or an answer: a frame without its header.
pub const BODY_BYTES_MAX: usize = FRAME_BYTES_MAX - 64;
/// The same for releases before [`mainstay_base::features::LARGE_PAYLOADS`], which end the connection at a larger one.
pub const EARLIER_BODY_BYTES_MAX: usize = (64 << 20) - 64;
/// The service number of Raft. Numbers from 5 to 32,767 are free for the user of this crate.
pub const RAFT_SERVICE: u16 = 1;
/// The service number of greetings, the only one that a node without a cluster may call ([`Peers::call_address`]).
pub const GREETING_SERVICE: u16 = 2;
/// The service number of calls that nodes route to each other.
pub const CALL_SERVICE: u16 = 3;
/// The service number of long polls. They have a limit of their own, so that no number of them displaces other calls.
pub const WAIT_SERVICE: u16 = 4;

/// How many frames may wait to be written on one connection.
const QUEUE_FRAMES: Knob<usize> = Knob::new(
    "peer: frames in the queue of a connection",
    1024,
    &[16, 128],
);
/// How many bytes they may have, in units of [`QUEUE_UNIT`].
const QUEUE_UNITS: Knob<u32> =
    Knob::new("peer: KiB in the queue of a connection", 64 << 10, &[4, 64]);
const QUEUE_UNIT: usize = 1 << 10;
/// Small frames are gathered into one write until it has so many bytes.
const WRITE_BYTES: Knob<usize> = Knob::new("peer: bytes written together", 256 << 10, &[1, 512]);
/// How many calls may be in flight on one connection.
const CALLS_MAX: Knob<usize> = Knob::new("peer: calls under way on a connection", 4096, &[48, 128]);
/// How many long polls ([`WAIT_SERVICE`]) may be in flight on it besides.
const WAITS_MAX: usize = 1 << 17;
/// How many inbound connections this node keeps; more are closed at once. Each other node makes one, and file descriptors are scarce.
const CONNECTIONS_MAX: usize = 256;
/// The timeout for connecting and for the hello together.
const CONNECT_TIMEOUT: Knob<Duration> =
    Knob::near("consensus peer: connect within", Duration::from_secs(2));
/// The first and the longest backoff between attempts to connect.
const BACKOFF_FIRST: Knob<Duration> =
    Knob::near("consensus peer: backoff first", Duration::from_millis(20));
const BACKOFF_LAST: Knob<Duration> =
    Knob::near("consensus peer: backoff last", Duration::from_millis(500));
/// How often a connection is pinged.
const PING_EVERY: Knob<Duration> =
    Knob::near("consensus peer: ping every", Duration::from_millis(500));
/// How long a notice for operators is shown.
const NOTICE_FOR: Knob<Duration> = Knob::new(
    "consensus peer: notice for",
    Duration::from_secs(60),
    &[Duration::from_secs(10)],
);
const NOTICES_MAX: usize = 64;
/// A link on which nothing was heard for so long has missed a ping, and a relay is looked for.
const SILENT_AFTER: Knob<Duration> =
    Knob::near("consensus peer: silent after", Duration::from_secs(1));
/// A connection on which nothing was heard for so long is closed.
const SILENCE_MAX: Knob<Duration> =
    Knob::near("consensus peer: silence max", Duration::from_secs(3));

const _: () = assert!(
    3 * PING_EVERY.production().as_millis() <= SILENCE_MAX.production().as_millis(),
    "a late sign of life would end a connection"
);

/// Whether calls of this service are long polls, relayed or not.
fn is_wait(service: u16) -> bool {
    service & !relay::RELAYED == WAIT_SERVICE
}

/// Raft has the last eighth of a connection to itself: calls that hang at a leader must not prevent the next election.
fn calls_max(service: u16) -> usize {
    if service & !relay::RELAYED == RAFT_SERVICE {
        CALLS_MAX.get()
    } else {
        CALLS_MAX.get() / 8 * 7
    }
}

/// When a node was last heard of, in each direction. A firewall may close one and leave the other.
#[derive(Debug)]
pub struct Contact<I> {
    /// When it last answered this node.
    pub answered: Option<I>,
    /// When it last called this node.
    pub called: Option<I>,
}

/// The future of a call's answer, or of the reason for its refusal.
pub type ResponseFuture = Pin<Box<dyn Future<Output = Result<Bytes, String>> + Send>>;

/// Answers the calls of one service.
pub trait Handler: Send + Sync + 'static {
    /// Answers a call of node `from`. Calls of one node come in the order in which it made them, and each future is
    /// polled once before the next call comes; so what is done before its first wait happens in that order.
    fn handle(&self, from: u64, body: Bytes) -> ResponseFuture;

    /// As [`Handler::handle`], with the caller's certificate if the connection has TLS.
    fn handle_proven(
        &self,
        from: u64,
        _: Option<&Arc<Certificate>>,
        body: Bytes,
    ) -> ResponseFuture {
        self.handle(from, body)
    }
}

/// The answer to [`Peers::call_address`], with the identity of the node that is at that address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PeerResponse {
    /// The id of the node that has answered.
    pub node: u64,
    /// Its certificate, if the connection has TLS.
    pub certificate: Option<Arc<Certificate>>,
    /// Its answer.
    pub body: Bytes,
}

/// Why a call has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// The call was not sent: nothing happened.
    #[error("the node cannot be reached: {0}")]
    Unreachable(String),
    /// The call was sent, and no answer came in time: whether it happened is not known.
    #[error("no answer came in time; whether the call was carried out is not known")]
    TimedOut,
    /// The call was sent, and the connection broke: whether it happened is not known.
    #[error(
        "the connection broke before the answer came: {0}; whether the call was carried out is not known"
    )]
    Lost(String),
    /// The other node has refused the call, for this reason.
    #[error("{0}")]
    Refused(String),
}

/// How a node introduces itself on a connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hello {
    /// The node that connects; 0 if it has no id yet.
    pub from: u64,
    /// The node that it expects at the address; 0 for any node.
    pub to: u64,
    /// Drawn when the node's data directory was made. A node that lost its disk and comes back under its old id has
    /// another one. 0 if it is not set.
    pub incarnation: u64,
    /// The cluster's id.
    pub cluster: String,
}

/// Decides whether a node may connect, by its hello and its certificate. An error is the reason for the refusal.
pub type Admission = Arc<dyn Fn(&Hello, Option<&Certificate>) -> Result<(), String> + Send + Sync>;

/// A latch: it is closed once, and wakes all tasks that wait for that.
#[derive(Clone)]
pub(crate) struct Gate(Arc<Semaphore>);

impl Gate {
    pub fn new() -> Self {
        Self(Arc::new(Semaphore::new(0)))
    }

    pub fn close(&self) {
        self.0.close();
    }

    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Waits until the latch is closed.
    pub async fn closed(&self) {
        // There is never a permit.
        let _closed = self.0.acquire().await;
    }
}

/// The state that all handles of [`Peers`] share.
pub(crate) struct Inner<R: Runtime> {
    me: u64,
    cluster: Mutex<String>,
    incarnation: AtomicU64,
    /// The outbound connection to each node whose address is known.
    links: Mutex<BTreeMap<u64, Arc<Link<R>>>>,
    /// The address that each node last told in a greeting.
    greeted: Mutex<BTreeMap<u64, String>>,
    handlers: Mutex<BTreeMap<u16, Arc<dyn Handler>>>,
    admission: Mutex<Option<Admission>>,
    names: Names,
    /// When each node last answered this one, and when it last called. See [`Contact`].
    answered: Mutex<BTreeMap<u64, R::Instant>>,
    called: Mutex<BTreeMap<u64, R::Instant>>,
    /// When a part of a large call last arrived from each node.
    large_calls: Mutex<BTreeMap<u64, R::Instant>>,
    /// For each node: how many connections to or from it have broken.
    resets: Mutex<BTreeMap<u64, u64>>,
    /// For each node whose link is silent: the node through which it is reached, if there is one.
    relays: Mutex<BTreeMap<u64, u64>>,
    /// See [`Peers::set_withdrawn`].
    is_withdrawn: AtomicBool,
    stopped: Gate,
    /// See [`Peers::attach`].
    attached: OnceLock<Arc<dyn Any + Send + Sync>>,
    /// Notified when a node cannot be reached any more.
    broken: Arc<Notify>,
    /// The nodes that may not connect any more, each with the reason.
    banned: Mutex<BTreeMap<u64, String>>,
    /// The reason with which another node last refused a connection from this one.
    refusal: Mutex<Option<String>>,
    notices: Mutex<Notices<R>>,
}

/// Notices for operators, each with the time at which it was last added.
type Notices<R> = BTreeMap<String, <R as AsyncRuntime>::Instant>;

/// A handle that does not keep the peers alive.
pub(crate) struct WeakPeers<R: Runtime>(Weak<Inner<R>>);

impl<R: Runtime> WeakPeers<R> {
    /// Returns the peers, unless they were dropped or stopped.
    pub fn upgrade(&self) -> Option<Peers<R>> {
        self.0
            .upgrade()
            .filter(|inner| !inner.stopped.is_closed())
            .map(Peers)
    }
}

impl<R: Runtime> Clone for WeakPeers<R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

/// All peers of a node. Clones are handles of the same one.
pub struct Peers<R: Runtime>(Arc<Inner<R>>);

impl<R: Runtime> Clone for Peers<R> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<R: Runtime> Peers<R> {
    /// Creates the peers of a node, without a handler for any service.
    pub(crate) fn without_services(me: u64, cluster: String) -> Self {
        Self(Arc::new(Inner {
            me,
            cluster: Mutex::new(cluster),
            incarnation: AtomicU64::new(0),
            links: Mutex::default(),
            greeted: Mutex::default(),
            handlers: Mutex::default(),
            admission: Mutex::default(),
            names: Names::default(),
            answered: Mutex::default(),
            called: Mutex::default(),
            large_calls: Mutex::default(),
            resets: Mutex::default(),
            relays: Mutex::default(),
            is_withdrawn: AtomicBool::new(false),
            stopped: Gate::new(),
            attached: OnceLock::new(),
            broken: Arc::default(),
            banned: Mutex::default(),
            refusal: Mutex::default(),
            notices: Mutex::default(),
        }))
    }

    /// Attaches a value that lives as long as the peers: the router of Raft's calls, whose type this module must not know.
    ///
    /// # Panics
    /// At a second call.
    pub(crate) fn attach(&self, what: Arc<dyn Any + Send + Sync>) {
        let attached = self.0.attached.set(what);
        assert!(
            attached.is_ok(),
            "something was attached to the peers twice"
        );
    }

    /// Returns the attached value, if it is of this type.
    pub(crate) fn attached<T: Any + Send + Sync>(&self) -> Option<Arc<T>> {
        self.0.attached.get()?.clone().downcast().ok()
    }

    /// This node's id.
    #[must_use]
    pub fn me(&self) -> u64 {
        self.0.me
    }

    /// Sets the cluster's id, once this node has formed or joined one.
    pub fn set_cluster(&self, cluster: String) {
        *lock(&self.0.cluster) = cluster;
    }

    /// Sets the incarnation that this node's hellos tell, from the next connection on.
    pub fn set_incarnation(&self, incarnation: u64) {
        self.0.incarnation.store(incarnation, Ordering::Relaxed);
    }

    /// Adds a check for every node that connects from now on. It runs after the checks of the cluster's id and the node's id.
    pub fn admit_by(&self, admission: Admission) {
        *lock(&self.0.admission) = Some(admission);
    }

    /// Sets where a node is: `host:port`. May change while running; a connection to the old address is then closed.
    pub fn set_address(&self, node: u64, address: String) {
        if self.0.stopped.is_closed() || node == self.0.me {
            return;
        }

        let mut links = lock(&self.0.links);
        let is_unchanged = links
            .get(&node)
            .is_some_and(|link| link.address() == address);
        if is_unchanged {
            return;
        }

        let link = Link::start(Arc::downgrade(&self.0), node, address);
        if let Some(old) = links.insert(node, link) {
            old.close();
        }
    }

    /// Sets the address that a node has just given in a greeting.
    pub fn set_greeted_address(&self, node: u64, address: String) {
        lock(&self.0.greeted).insert(node, address.clone());
        self.set_address(node, address);
    }

    /// Sets an address from the record of members. That may be stale, so an address from a greeting stays for as long as it may work.
    pub fn set_recorded_address(&self, node: u64, address: String) {
        let link = lock(&self.0.links).get(&node).cloned();
        let is_greeted = |link: &Link<R>| {
            lock(&self.0.greeted)
                .get(&node)
                .is_some_and(|greeted| greeted == link.address())
        };

        let keeps_greeted_address = link.is_some_and(|link| is_greeted(&link) && link.may_work());
        if !keeps_greeted_address {
            self.set_address(node, address);
        }
    }

    /// Sets the name and the address that a node's certificate must fit, if it shows one.
    pub fn set_name(&self, node: u64, name: &str, address: &str) {
        self.0.names.set(node, name, address);
    }

    /// Refuses nodes whose certificates have one of these keys, each given by its SHA-256.
    pub fn refuse_keys(&self, keys: BTreeSet<[u8; 32]>) {
        self.0.names.refuse(keys);
    }

    /// SHA-256 of the keys with which a node proved who it is, the newest last, as far as this process has seen.
    #[must_use]
    pub fn keys_of(&self, node: u64) -> Vec<[u8; 32]> {
        self.0.names.used(node)
    }

    /// Whether a certificate may be that of a node, as far as its name is known.
    ///
    /// # Errors
    /// A sentence that says why not.
    pub fn check_certificate(&self, node: u64, certificate: &Certificate) -> Result<(), String> {
        self.0.names.check(node, certificate)
    }

    /// The address that was last set for a node.
    #[must_use]
    pub fn address(&self, node: u64) -> Option<String> {
        lock(&self.0.links)
            .get(&node)
            .map(|link| link.address().to_owned())
    }

    /// Closes the connection to a node, and forgets its address and when it was heard of.
    pub fn forget(&self, node: u64) {
        if let Some(link) = lock(&self.0.links).remove(&node) {
            link.close();
        }

        lock(&self.0.greeted).remove(&node);
        lock(&self.0.answered).remove(&node);
        lock(&self.0.called).remove(&node);
        lock(&self.0.large_calls).remove(&node);
        lock(&self.0.resets).remove(&node);
    }

    /// Forgets a node for good. Whenever it connects, it is refused with this reason.
    pub fn ban(&self, node: u64, reason: &str) {
        self.forget(node);
        lock(&self.0.banned).insert(node, reason.to_owned());
    }

    /// The reason with which another node last refused a connection from this one, if that has happened.
    #[must_use]
    pub fn refusal(&self) -> Option<String> {
        lock(&self.0.refusal).clone()
    }

    /// Adds a notice for operators, who see it for a minute.
    pub fn note(&self, sentence: String) {
        let mut notices = lock(&self.0.notices);
        let now = R::Instant::now();

        notices.retain(|_, at| now - *at < NOTICE_FOR.get());
        if notices.len() < NOTICES_MAX {
            notices.insert(sentence, now);
        }
    }

    /// The notices of the last minute.
    #[must_use]
    pub fn notices(&self) -> Vec<String> {
        let now = R::Instant::now();
        lock(&self.0.notices)
            .iter()
            .filter(|(_, at)| now - **at < NOTICE_FOR.get())
            .map(|(sentence, _)| sentence.clone())
            .collect()
    }

    /// Accepts connections of peers on this listener in a task of its own, until [`Self::stop`].
    pub fn serve(&self, listener: R::Listener) {
        R::spawn_supervised("peer listener", serve::accept(self.clone(), listener));
    }

    /// Sets the handler of a service, in place of an earlier one.
    pub fn register(&self, service: u16, handler: Arc<dyn Handler>) {
        lock(&self.0.handlers).insert(service, handler);
    }

    /// Calls a node's service, directly or through a relay, and waits for at most `timeout`.
    ///
    /// # Errors
    /// See [`PeerError`].
    pub async fn call(
        &self,
        node: u64,
        service: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, PeerError> {
        // This reports the call to the simulator's checks, and does nothing in production.
        mark::tell(|| Fact::Called {
            service,
            body: &body,
        });

        match self.route(node) {
            // In a box, or it would be part of the future of every call.
            Some(Route {
                link: relay,
                is_relayed: true,
            }) => Box::pin(relay::call(&self.0, &relay, node, service, &body, timeout)).await,
            Some(Route { link, .. }) => link.call(service, body, timeout).await,
            None => Err(PeerError::Unreachable(format!(
                "the address of node {node} is not known"
            ))),
        }
    }

    /// How much of the limit of the connection to a node is in use. Long polls that cannot use [`WAIT_SERVICE`] must
    /// leave a part of it to Raft and commands.
    #[must_use]
    pub fn percent_in_use(&self, node: u64) -> usize {
        self.route(node).map_or(0, |route| {
            100 * route.link.calls_under_way() / CALLS_MAX.get()
        })
    }

    /// The route that calls to a node take now. None if its address is not known.
    fn route(&self, node: u64) -> Option<Route<R>> {
        let direct = lock(&self.0.links).get(&node).cloned()?;

        // The table of relays is refreshed only now and then, so a direct link that works again goes first.
        let relay_node = lock(&self.0.relays)
            .get(&node)
            .copied()
            .filter(|_| direct.is_silent());
        let relay = relay_node.and_then(|relay| lock(&self.0.links).get(&relay).cloned());

        Some(Route {
            is_relayed: relay.is_some(),
            link: relay.unwrap_or(direct),
        })
    }

    /// Calls a service of whatever node of this cluster is at an address, on a connection of its own. For a node that
    /// does not know its peers' ids yet.
    ///
    /// # Errors
    /// See [`PeerError`].
    pub async fn call_address(
        &self,
        address: &str,
        service: u16,
        body: Bytes,
        timeout: Duration,
    ) -> Result<PeerResponse, PeerError> {
        link::call_once(&self.0, address, service, body, timeout).await
    }

    /// When something was last heard from a node, on any connection.
    #[must_use]
    pub fn last_heard(&self, node: u64) -> Option<R::Instant> {
        let Contact { answered, called } = self.contact(node);
        answered.max(called)
    }

    /// When a node last answered this one, and when it last called.
    #[must_use]
    pub fn contact(&self, node: u64) -> Contact<R::Instant> {
        let answered = lock(&self.0.answered).get(&node).copied();
        let called = lock(&self.0.called).get(&node).copied();

        Contact { answered, called }
    }

    /// How many connections to or from a node were reset or closed by the other side so far. Silence does not count.
    #[must_use]
    pub fn resets(&self, node: u64) -> u64 {
        lock(&self.0.resets).get(&node).copied().unwrap_or_default()
    }

    /// Whether a part of a large call arrived from a node in the last `period`. Its other calls wait behind that one.
    pub(crate) fn receives_large_call(&self, node: u64, period: Duration) -> bool {
        lock(&self.0.large_calls)
            .get(&node)
            .is_some_and(|at| at.elapsed() < period)
    }

    /// The nodes whose addresses are known.
    #[must_use]
    pub fn nodes(&self) -> Vec<u64> {
        lock(&self.0.links).keys().copied().collect()
    }

    /// The nodes that are reached only through a relay, each with its relay.
    #[must_use]
    pub fn relays(&self) -> BTreeMap<u64, u64> {
        lock(&self.0.relays).clone()
    }

    /// While a node is withdrawn, its replicas send no entries, heartbeats or requests for votes, so the others elect
    /// new leaders as after a crash. They still follow and vote.
    pub fn set_withdrawn(&self, is_withdrawn: bool) {
        self.0.is_withdrawn.store(is_withdrawn, Ordering::Relaxed);
    }

    /// See [`Self::set_withdrawn`].
    #[must_use]
    pub fn is_withdrawn(&self) -> bool {
        self.0.is_withdrawn.load(Ordering::Relaxed)
    }

    /// Closes all connections and stops listening. Calls from now on fail.
    pub fn stop(&self) {
        self.0.stopped.close();
        let links = std::mem::take(&mut *lock(&self.0.links));
        for link in links.values() {
            link.close();
        }
    }

    /// Whether the last attempt to connect to a node failed, so that calls to it are refused.
    #[must_use]
    pub fn is_unreachable(&self, node: u64) -> bool {
        lock(&self.0.links)
            .get(&node)
            .is_some_and(|link| link.is_down())
    }

    /// Whether a call to a node would be sent, directly or through a relay.
    pub(crate) fn has_route(&self, node: u64) -> bool {
        self.route(node).is_some_and(|route| !route.link.is_down())
    }

    /// Whether a node answers at the address that was last set for it.
    #[must_use]
    pub fn answers_at_its_address(&self, node: u64) -> bool {
        lock(&self.0.links)
            .get(&node)
            .is_some_and(|link| !link.is_silent())
    }

    /// Whether any node whose address is known is unreachable.
    #[must_use]
    pub fn is_any_unreachable(&self) -> bool {
        lock(&self.0.links).values().any(|link| link.is_down())
    }

    /// Nodes that cannot be reached though they once could, and for how long nothing was heard of them.
    pub(crate) fn unreachable(&self) -> Vec<(u64, Duration)> {
        let down: Vec<u64> = lock(&self.0.links)
            .iter()
            .filter(|(_, link)| link.is_down())
            .map(|(node, _)| *node)
            .collect();

        down.into_iter()
            .filter_map(|node| self.last_heard(node).map(|heard| (node, heard.elapsed())))
            .collect()
    }

    /// Is notified whenever an attempt to connect to a node fails.
    pub(crate) fn broken(&self) -> Arc<Notify> {
        self.0.broken.clone()
    }

    /// Is closed by [`Self::stop`].
    pub(crate) fn stopping(&self) -> Gate {
        self.0.stopped.clone()
    }

    pub(crate) fn downgrade(&self) -> WeakPeers<R> {
        WeakPeers(Arc::downgrade(&self.0))
    }
}

/// The link on which a call leaves.
struct Route<R: Runtime> {
    link: Arc<Link<R>>,
    /// Whether it leads to a relay, and not to the node that is called.
    is_relayed: bool,
}

impl<R: Runtime> Inner<R> {
    /// This node's hello for a connection to the node `to`.
    fn hello(&self, to: u64) -> Hello {
        let incarnation = self.incarnation.load(Ordering::Relaxed);
        Hello {
            from: self.me,
            to,
            incarnation,
            cluster: lock(&self.cluster).clone(),
        }
    }

    /// Whether the node that sent a hello belongs to this node's cluster.
    fn is_member(&self, hello: &Hello) -> bool {
        hello.cluster == *lock(&self.cluster)
    }

    /// The reason for refusing a node of another cluster.
    fn stranger(&self, hello: &Hello) -> String {
        let from = hello.from;
        let other = &hello.cluster;
        let own = lock(&self.cluster).clone();

        format!("node {from} belongs to cluster {other:?}, and this is a node of cluster {own:?}")
    }

    /// Checks whether a node may connect. An error is the reason for the refusal.
    fn admits(&self, hello: &Hello, certificate: Option<&Certificate>) -> Result<(), String> {
        // A ban is of a node of this cluster. Another cluster's node may have the same id.
        if let Some(reason) = lock(&self.banned)
            .get(&hello.from)
            .filter(|_| self.is_member(hello))
        {
            return Err(reason.clone());
        }
        if let Some(certificate) = certificate {
            self.names.check(hello.from, certificate)?;
        }

        // A hello that names no node is for whatever node is here, and may come from outside the cluster. Such an
        // outsider may then call only `GREETING_SERVICE`.
        let names_node = hello.to != 0;
        if !self.is_member(hello) && names_node {
            return Err(self.stranger(hello));
        }
        if names_node && hello.to != self.me {
            return Err(format!(
                "node {} is meant, and this is node {}",
                hello.to, self.me
            ));
        }
        if names_node && hello.from == self.me && self.me != 0 {
            return Err(format!("this is node {} itself", self.me));
        }

        // The lock is released first, since the check is another crate's code.
        let admission = lock(&self.admission).clone();
        admission.map_or(Ok(()), |admission| admission(hello, certificate))
    }

    fn is_banned(&self, node: u64) -> bool {
        lock(&self.banned).contains_key(&node)
    }

    /// Records that another node has refused a connection from this one.
    fn refused(&self, reason: &str) {
        *lock(&self.refusal) = Some(reason.to_owned());
    }

    fn handler(&self, service: u16) -> Option<Arc<dyn Handler>> {
        lock(&self.handlers).get(&service).cloned()
    }

    /// Records that a node has just answered.
    fn answered(&self, node: u64) {
        lock(&self.answered).insert(node, R::Instant::now());
    }

    /// Counts a broken connection to or from a node.
    fn was_reset(&self, node: u64) {
        *lock(&self.resets).entry(node).or_default() += 1;
    }

    /// Records that a node has just called. One that has no id yet is not recorded.
    fn called_by(&self, node: u64) {
        if node != 0 {
            lock(&self.called).insert(node, R::Instant::now());
        }
    }
}
