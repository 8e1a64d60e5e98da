//! Keeps a replica that has lost entries from helping to elect a leader that lacks them, too.
//!
//! Raft relies on voters that never forget. One that was started from an old copy of its directory has forgotten, and
//! would elect a candidate that is behind. So a replica that starts asks the other nodes what is committed, and notes
//! what leaders tell it. The latest such entry is its *floor*: while its own log ends before that, it does not stand for
//! election, and it refuses every candidate whose log ends before it. It has forgotten its votes, too, so it does not
//! follow a leader from before that entry.
//!
//! A node that has not answered may be the only one that knows. So the replica waits a while for one that is starting or
//! slow, and asks again before it stands for election and when a new candidate or leader calls. That ends once it leads or
//! follows: from then on an answer could only be of a log that has diverged.
//!
//! The answers also tell the nodes' votes, for [`super::forgotten_terms`].
//!
//! This never keeps a group from electing a leader, since no candidate without a committed entry may win.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, join_all};
use tokio::sync::Notify;

use crate::group::forgotten_terms::ForgottenTerms;
use crate::peer::{PeerError, Peers, RAFT_SERVICE};
use crate::wire::codec::{self, Input};
use crate::wire::rpc::VOTE_TIMEOUT;
use crate::wire::rpc::{self, Method};
use crate::wire::types::{LeaderId, LogId, Vote};

/// The timeout of a question, and so how long votes wait for a silent node. A starting replica waits about as long for
/// a leader anyway.
const QUESTION_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus group commit floor: ask within",
    Duration::from_millis(1_500),
);
/// The timeout of a question that is passed on. It is shorter, so that the answer reaches the starting replica in time.
const PASS_ON_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus group commit floor: pass on within",
    Duration::from_millis(700),
);
/// How long a replica waits, over all rounds, for nodes that run and do not answer. One may hang in its start for ever.
const WAIT_MAX: Knob<Duration> = Knob::near(
    "consensus group commit floor: wait max",
    Duration::from_millis(3_500),
);
/// The pause before a round asks the nodes again that have not answered.
const RETRY_AFTER: Knob<Duration> = Knob::near(
    "consensus group commit floor: retry after",
    Duration::from_millis(100),
);

const _: () = assert!(
    WAIT_MAX.production().as_millis()
        + RETRY_AFTER.production().as_millis()
        + QUESTION_TIMEOUT.production().as_millis()
        < VOTE_TIMEOUT.production().as_millis(),
    "a candidate would give up a vote that waits for a round"
);

/// What a replica that starts asks the other nodes.
#[derive(Clone, Copy)]
pub(crate) struct Question {
    /// Whether the receiver first asks the nodes that it knows. A question is passed on only once.
    is_to_be_passed_on: bool,
    /// Whether the answer is to end with a vote. Earlier feature levels lack this flag.
    asks_for_vote: bool,
}

impl Question {
    fn encode(self, group: u32) -> Bytes {
        let mut out = rpc::head(group, Method::Committed, 2);
        out.put_u8(self.is_to_be_passed_on.into());
        if self.asks_for_vote {
            out.put_u8(true.into());
        }
        out.freeze()
    }

    /// Decodes a question. A missing flag counts as false.
    pub fn decode(body: Bytes) -> Self {
        let mut input = Input::raw(body, "question for the committed entry");

        Self {
            is_to_be_passed_on: input.flag().unwrap_or_default(),
            asks_for_vote: input.flag().unwrap_or_default(),
        }
    }
}

/// The latest entry of a group that other replicas have said to be committed.
#[derive(Default)]
pub(crate) struct CommitFloor {
    /// The floor itself.
    committed: Mutex<Option<LogId>>,
    /// None if the replica does not ask, or no longer.
    inquiry: Mutex<Option<Inquiry>>,
    /// Notified at the end of each round.
    answered: Notify,
    forgotten_terms: Arc<ForgottenTerms>,
}

/// The questions of a replica that has neither led nor followed since its start. They are asked in rounds.
#[derive(Default)]
struct Inquiry {
    /// Whether a round is under way. Meanwhile the replica does not vote, stand or follow.
    is_asking: bool,
    /// The nodes that have answered in any round.
    answered: BTreeSet<u64>,
    /// The candidates and leaders that have had their round.
    callers: BTreeSet<LeaderId>,
    /// The nodes of the callers that wait for the current round. They are known to run, though the link to them may not be
    /// up yet.
    awaited: BTreeSet<u64>,
    /// How much of [`WAIT_MAX`] is used up.
    waited: Duration,
}

impl Inquiry {
    /// Whether every node that is known here has answered.
    fn is_complete<R: Runtime>(&self, peers: &Peers<R>) -> bool {
        let nodes = peers.nodes();
        nodes.iter().all(|node| self.answered.contains(node))
    }
}

impl CommitFloor {
    pub fn new(forgotten_terms: Arc<ForgottenTerms>) -> Self {
        Self {
            forgotten_terms,
            ..Self::default()
        }
    }

    /// Starts the inquiry and its first round, which runs in the background.
    pub fn ask<R: Runtime>(self: &Arc<Self>, peers: &Peers<R>, group: u32) {
        *lock(&self.inquiry) = Some(Inquiry::default());
        self.ask_again(peers, group, None);
    }

    /// Asks the other nodes again what is committed, in case this replica was started from an old copy of its
    /// directory. It begins another round of questions only if a node has yet to answer and no round is under way.
    ///
    /// `caller` is the candidate or leader that has called this replica, and gets one round only. It is None if this
    /// replica wants to stand for election.
    pub fn ask_again<R: Runtime>(
        self: &Arc<Self>,
        peers: &Peers<R>,
        group: u32,
        caller: Option<LeaderId>,
    ) {
        let mut inquiry = lock(&self.inquiry);
        // There is no inquiry any more once the replica has led or followed.
        let Some(inquiry) = inquiry.as_mut() else {
            return;
        };

        let is_complete = inquiry.is_complete(peers);
        if is_complete || caller.is_some_and(|caller| !inquiry.callers.insert(caller)) {
            return;
        }

        inquiry.awaited.extend(caller.map(|caller| caller.node_id));
        if !std::mem::replace(&mut inquiry.is_asking, true) {
            sometimes!(
                caller.is_some(),
                "election: commits asked for again when a candidate or leader calls"
            );
            let (floor, peers) = (Arc::clone(self), peers.clone());
            R::spawn_supervised("commit query", async move {
                floor.round(&peers, group).await;
                floor.answered.notify_waiters();
            });
        }
    }

    /// Ends the inquiry for good. Once the replica leads or follows, an answer could only be of a log that has diverged.
    pub fn stop_asking(&self) {
        *lock(&self.inquiry) = None;
    }

    /// Runs one round of questions: asks all nodes what is committed, and raises the floor, which is the latest commit
    /// that this replica knows of. Retries the nodes that run and have not answered, until [`WAIT_MAX`] is used up.
    async fn round<R: Runtime>(&self, peers: &Peers<R>, group: u32) {
        let round_start = R::Instant::now();
        let mut nodes = peers.nodes();
        let mut timeout = QUESTION_TIMEOUT.get();
        let mut answered = BTreeSet::new();
        let mut has_waited = false;
        let question = Question {
            is_to_be_passed_on: true,
            asks_for_vote: self.forgotten_terms.is_enabled(),
        };

        loop {
            let mut starting = BTreeSet::new();
            let mut slow = BTreeSet::new();
            for (node, outcome) in self
                .learn(peers, nodes, question.encode(group), timeout)
                .await
            {
                match outcome {
                    Ok(()) => _ = answered.insert(node),
                    // A node listens before it has opened its groups, and a restart breaks its connections.
                    Err(PeerError::Refused(_) | PeerError::Lost(_)) => _ = starting.insert(node),
                    // The question was sent, so the node has accepted a connection and runs.
                    Err(PeerError::TimedOut) => _ = slow.insert(node),
                    Err(PeerError::Unreachable(_)) => {}
                }
            }

            // The lock must be released before the sleep below.
            {
                let mut inquiry = lock(&self.inquiry);
                // There is no inquiry any more once the replica has led or followed.
                let Some(inquiry) = inquiry.as_mut() else {
                    return;
                };

                // `awaited` has the candidates and leaders that have called this replica, and so are known to run.
                let is_running = |node: &u64| {
                    starting.contains(node) || slow.contains(node) || inquiry.awaited.contains(node)
                };
                nodes = peers.nodes();
                nodes.retain(|node| !answered.contains(node) && is_running(node));

                let time_left = WAIT_MAX
                    .get()
                    .saturating_sub(inquiry.waited + round_start.elapsed());
                if nodes.is_empty() || time_left.is_zero() {
                    // A round without retries uses up none of the time for waiting.
                    if has_waited {
                        inquiry.waited += round_start.elapsed();
                    }
                    inquiry.answered.append(&mut answered);
                    // The answers also carry votes. Without all of them, this replica may have led in any term and
                    // forgotten it.
                    self.forgotten_terms.note_round(inquiry.is_complete(peers));
                    inquiry.awaited.clear();
                    inquiry.is_asking = false;
                    return;
                }

                // A slow node would miss the same timeout again, so it gets all the time that the round has left.
                timeout = QUESTION_TIMEOUT.get();
                if !slow.is_empty() {
                    timeout += time_left;
                }
            }

            sometimes!(
                !starting.is_empty(),
                "election: commits of a starting node awaited"
            );
            has_waited = true;
            R::sleep(RETRY_AFTER.get()).await;
        }
    }

    fn is_asking(&self) -> bool {
        lock(&self.inquiry)
            .as_ref()
            .is_some_and(|inquiry| inquiry.is_asking)
    }

    /// Passes a starting replica's question for the last commit on to the other nodes, and raises the floor here, the
    /// latest known commit, to their answers. The replica at `from` cannot ask them itself: if it is an old copy, it
    /// knows neither new members nor new addresses.
    pub async fn pass_on<R: Runtime>(
        &self,
        peers: &Peers<R>,
        group: u32,
        from: u64,
        received: Question,
    ) {
        if received.is_to_be_passed_on {
            let question = Question {
                is_to_be_passed_on: false,
                ..received
            };
            let others = peers
                .nodes()
                .into_iter()
                .filter(|node| *node != from)
                .collect();

            self.learn(peers, others, question.encode(group), PASS_ON_TIMEOUT.get())
                .await;
        }
    }

    /// Asks these nodes concurrently, and raises the floor to their answers. Returns the outcome of each node's call.
    async fn learn<R: Runtime>(
        &self,
        peers: &Peers<R>,
        nodes: Vec<u64>,
        question: Bytes,
        timeout: Duration,
    ) -> Vec<(u64, Result<(), PeerError>)> {
        let calls: Vec<_> = nodes
            .iter()
            .map(|node| peers.call(*node, RAFT_SERVICE, question.clone(), timeout))
            .collect();
        let answers = join_all(calls).await;

        nodes
            .into_iter()
            .zip(answers)
            .map(|(node, answer)| (node, answer.map(|answer| self.note_answer(answer))))
            .collect()
    }

    /// Records the commit and the vote in an answer. An unreadable commit counts as none.
    fn note_answer(&self, answer: Bytes) {
        let mut input = Input::raw(answer, "committed entry");
        self.raise(input.optional_log_id().unwrap_or_default());

        // There is none if it was not asked for, or if that node knows of no vote.
        if let Ok(vote) = input.vote() {
            self.forgotten_terms.note_vote(vote.leader_id);
        }
    }

    /// Clears the floor, which is of a log that this replica will never get.
    pub fn forget(&self) {
        *lock(&self.committed) = None;
    }

    /// Raises the floor to this committed entry. It never lowers it.
    pub fn raise(&self, committed: Option<LogId>) {
        let mut floor = lock(&self.committed);
        *floor = committed.max(*floor);
    }

    /// Waits for the end of the current round. Returns at once if none is under way.
    pub async fn until_known(&self) {
        // Subscribe before the check, or a round that ends in between would be missed.
        let answered = self.answered.notified();
        if self.is_asking() {
            answered.await;
        }
    }

    /// Whether a log that ends with `last` reaches the floor, so that its replica may be elected. False during a round.
    pub fn is_reached_by(&self, last: Option<LogId>) -> bool {
        !self.is_asking() && last >= *lock(&self.committed)
    }

    /// Whether this leader may be followed: no later one is known to have committed anything. False during a round.
    pub fn allows(&self, leader: LeaderId) -> bool {
        !self.is_asking() && lock(&self.committed).is_none_or(|floor| floor.leader_id <= leader)
    }

    /// Encodes the answer to another replica's question. It includes the floor here, since this replica may know of a commit
    /// that its own log lacks.
    pub fn answer(
        &self,
        question: Question,
        own_commit: Option<LogId>,
        own_vote: Option<Vote>,
    ) -> Bytes {
        let mut out = BytesMut::with_capacity(42);
        codec::put_optional_log_id(&mut out, own_commit.max(*lock(&self.committed)).as_ref());

        let own_vote = own_vote.map(|vote| vote.leader_id);
        if question.asks_for_vote
            && let Some(latest) = self.forgotten_terms.vote_to_tell(own_vote)
        {
            codec::put_vote(&mut out, &Vote::new(latest.term, latest.node_id));
        }

        out.freeze()
    }
}

#[cfg(test)]
mod tests {
    use mainstay_runtime::AsyncRuntime;
    use mainstay_runtime_tokio::TokioRuntime;

    use super::*;
    use crate::peer::{Handler, ResponseFuture};

    const COMMITTED: LogId = LogId {
        leader_id: LeaderId {
            term: 2,
            node_id: 2,
        },
        index: 10,
    };

    /// A node that knows of [`COMMITTED`], and misses the timeout of every first question.
    struct SlowNode;

    impl Handler for SlowNode {
        fn handle(&self, _from: u64, question: Bytes) -> ResponseFuture {
            let (_, _, body) = rpc::read_head(question).expect("a call of a group");
            let question = Question::decode(body);

            Box::pin(async move {
                TokioRuntime::sleep(QUESTION_TIMEOUT.get() + RETRY_AFTER.get()).await;
                Ok(CommitFloor::default().answer(question, Some(COMMITTED), None))
            })
        }
    }

    #[test]
    fn the_answer_of_a_slow_node_is_awaited() {
        TokioRuntime::new(2).block_on(async {
            let address = "127.0.0.1:0".parse().expect("an address");
            let listener = TokioRuntime::bind(address).await.expect("binds");
            let address = TokioRuntime::local_address(&listener).expect("is bound");
            let slow = Peers::<TokioRuntime>::without_services(2, "cluster".into());
            slow.register(RAFT_SERVICE, Arc::new(SlowNode));
            slow.serve(listener);
            let starting = Peers::<TokioRuntime>::without_services(1, "cluster".into());
            starting.set_address(2, address.to_string());

            let floor = Arc::<CommitFloor>::default();
            floor.ask(&starting, 1);
            floor.until_known().await;

            assert!(!floor.is_reached_by(None), "an empty log could be elected");
            assert!(floor.is_reached_by(Some(COMMITTED)));
        });
    }
}
