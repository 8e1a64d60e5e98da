//! Idle groups are quiesced: they send no heartbeats. Whether their leaders live is then checked once for each node,
//! not for each group.
//!
//! The leader of an idle group whose members all have its whole log offers to quiesce it. The offers for one node
//! travel in one message, a few times a second. A member accepts if it follows that leader, in that term, and has
//! applied the same last entry. From then on, and as long as further offers come, it neither stands for election nor
//! votes. If all members accepted, the leader stops its heartbeats.
//!
//! A leader that has begun to hand over makes no offers in that term. openraft lets it serve nothing any more; if the
//! message to its successor is lost, the others must be free to elect a leader.
//!
//! A group wakes when a command is proposed, when its leader or its members change, or when a member refuses an offer.
//! A member also wakes when no offers come any more, since the leader's node may be dead. A leader that wakes first
//! asks a majority whether it still leads, because it has not heard of them while it slept.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_runtime::{Instant, Runtime};
use mainstay_storage::StorageError;

use crate::peer::{Peers, RAFT_SERVICE, WeakPeers};
use crate::timing::router::{Offer, Router};
use crate::wire::codec::{self, Input};
use crate::wire::rpc::{self, Method};

/// How often offers are made.
const OFFER_EVERY: Knob<Duration> = Knob::near(
    "consensus timing quiescence: offer every",
    Duration::from_millis(300),
);
/// An offer that is not answered in this time counts as refused.
const OFFER_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus timing quiescence: offer within",
    Duration::from_millis(400),
);
/// A member wakes when no offer came for this time and up to [`WAKE_SPREAD`] longer. The spread keeps groups and
/// members from standing for election all at one moment.
const WAKE_AFTER: Knob<Duration> = Knob::near(
    "consensus timing quiescence: wake after",
    Duration::from_millis(1000),
);
const WAKE_SPREAD: Knob<Duration> = Knob::near(
    "consensus timing quiescence: wake spread",
    Duration::from_millis(300),
);

const _: () = assert!(
    OFFER_EVERY.production().as_millis() + OFFER_TIMEOUT.production().as_millis()
        < WAKE_AFTER.production().as_millis(),
    "members would wake between two offers"
);

/// The quiescence state of one replica, as a leader or as a follower.
pub(crate) struct Quiescence<R: Runtime>(Mutex<State<R>>);

struct State<R: Runtime> {
    quiesced: bool,
    /// When something last happened in the group.
    active: R::Instant,
    /// When the last accepted offer expires.
    until: Option<R::Instant>,
    /// The last term in which this replica led and began to hand over.
    handed_over: Option<u64>,
}

impl<R: Runtime> Quiescence<R> {
    pub fn new() -> Self {
        Self(Mutex::new(State {
            quiesced: false,
            active: R::Instant::now(),
            until: None,
            handed_over: None,
        }))
    }

    fn state<T>(&self, with: impl FnOnce(&mut State<R>) -> T) -> T {
        let mut state = lock(&self.0);
        debug_assert_eq!(
            state.quiesced,
            state.until.is_some(),
            "a replica sleeps only as long as offers come"
        );
        with(&mut state)
    }

    /// Records activity in the group, after which its leader makes no offers for a while.
    pub fn touch(&self) {
        self.state(|state| state.active = R::Instant::now());
    }

    /// Ends the quiescence, and counts as activity. Returns whether the replica was quiesced.
    pub fn wake(&self) -> bool {
        self.state(|state| {
            state.active = R::Instant::now();
            state.until = None;
            std::mem::replace(&mut state.quiesced, false)
        })
    }

    /// Quiesces the replica, or prolongs that after a further offer.
    pub fn begin(&self) {
        let spread = Duration::from_nanos((R::random() % WAKE_SPREAD.get().as_nanos()) as u64);
        let until = R::Instant::now() + WAKE_AFTER.get() + spread;
        self.state(|state| {
            state.until = Some(until);
            state.quiesced = true;
        });
    }

    /// Records that this leader begins a transfer of leadership. It makes no more offers in this term.
    pub fn hand_over(&self, term: u64) {
        self.state(|state| state.handed_over = Some(term));
    }

    pub fn has_handed_over(&self, term: u64) -> bool {
        self.state(|state| state.handed_over == Some(term))
    }

    pub fn is_quiesced(&self) -> bool {
        self.state(|state| state.quiesced)
    }

    /// Whether nothing happened for longer than this.
    pub fn is_idle(&self, after: Duration) -> bool {
        self.state(|state| R::Instant::now() - state.active > after)
    }

    /// Whether the replica is quiesced, and its leader's last offer still holds.
    pub fn has_leader(&self) -> bool {
        self.state(|state| {
            state.quiesced && state.until.is_some_and(|until| R::Instant::now() < until)
        })
    }

    /// Whether the replica is quiesced, and its leader's last offer has run out.
    pub fn has_lost_leader(&self) -> bool {
        self.state(|state| {
            state.quiesced && state.until.is_some_and(|until| R::Instant::now() >= until)
        })
    }
}

/// Offers the members of each idle group that this node leads to quiesce it, so that it sends no heartbeats. Also wakes
/// the quiesced followers here whose leaders have stopped offering. Runs until the peers are stopped.
pub(crate) async fn run<R: Runtime>(peers: WeakPeers<R>) {
    loop {
        R::sleep(OFFER_EVERY.get()).await;
        let Some(peers) = peers.upgrade() else { return };

        // Gather the offers, so that each node gets one message for all groups.
        let mut by_node: BTreeMap<u64, Vec<Offer>> = BTreeMap::new();
        let mut open_offers = Vec::new();
        for replica in Router::of(&peers).replicas() {
            replica.check_offers();
            if let Some((offer, members)) = replica.offer() {
                for node in &members {
                    by_node.entry(*node).or_default().push(offer);
                }
                open_offers.push((replica, offer, members));
            }
        }

        let calls = by_node.into_iter().map(|(node, offers)| {
            let peers = peers.clone();
            async move { (node, send_offers(&peers, node, offers).await) }
        });
        let mut accepting_nodes: BTreeMap<u32, Vec<u64>> = BTreeMap::new();
        for (node, groups) in mainstay_runtime::join_all(calls).await {
            for group in groups {
                accepting_nodes.entry(group).or_default().push(node);
            }
        }

        // A group is quiesced only if all of its members have accepted.
        for (replica, offer, members) in open_offers {
            let nodes = accepting_nodes.get(&offer.group);
            let has_accepted = |member: &u64| nodes.is_some_and(|nodes| nodes.contains(member));
            replica.settle(offer, members.iter().all(has_accepted));
        }
    }
}

/// Sends one node the offers to quiesce groups, and returns the groups whose offers it has accepted. A failed call
/// counts as a refusal of all.
async fn send_offers<R: Runtime>(peers: &Peers<R>, node: u64, offers: Vec<Offer>) -> Vec<u32> {
    // A withdrawn node sends no heartbeats, so that the others elect new leaders. Offers would stand in for them.
    if peers.is_withdrawn() {
        return Vec::new();
    }

    let answer = peers
        .call(node, RAFT_SERVICE, encode(&offers), OFFER_TIMEOUT.get())
        .await;
    let verdicts = answer
        .ok()
        .and_then(|answer| decode_answer(answer).ok())
        .unwrap_or_default();

    offers
        .into_iter()
        .zip(verdicts)
        .filter(|(_, is_accepted)| *is_accepted)
        .map(|(offer, _)| offer.group)
        .collect()
}

fn encode(offers: &[Offer]) -> Bytes {
    // The message is for several groups, so the group in its head has no meaning.
    let mut out = rpc::head(0, Method::Quiesce, 4 + 20 * offers.len());
    out.put_u32(codec::length(offers.len()));

    for Offer { group, term, last } in offers {
        out.put_u32(*group);
        out.put_u64(*term);
        out.put_u64(*last);
    }
    out.freeze()
}

/// Decodes whether each offer was accepted, in the order of the offers.
fn decode_answer(answer: Bytes) -> Result<Vec<bool>, StorageError> {
    let mut input = Input::raw(answer, "answer to offers");
    let mut accepted = Vec::new();
    while !input.is_empty() {
        accepted.push(input.flag()?);
    }
    Ok(accepted)
}
