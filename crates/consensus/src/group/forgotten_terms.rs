//! Keeps a replica from leading a second time in a term that it has forgotten.
//!
//! A log id is a term, a node and an index, and Raft takes two entries with the same id for the same entry. A node that
//! starts from an old copy of its directory could be elected again in a term that it has led since the copy was taken. It
//! would then write other entries under the same ids, and neither Raft nor [`super::divergence`] could tell them apart.
//!
//! So the questions of the [commit floor](super::commit_floor) also ask each node for its vote. Every node that has an
//! entry of a leader holds that leader's vote or a later one. If all nodes have answered, a candidacy beyond their votes
//! is new. Any other candidacy may be a repeat, and its requests for votes are withheld. The replica then skips a random
//! number of terms, and stands again.
//!
//! Raft allows any gap between terms. The skip comes only after the pre-vote, so a replica that is cut off does not raise
//! its term, and deposes no leader when it is back.

use std::sync::{Mutex, Weak};

use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::VoteRequest;
use tokio::sync::Notify;

use crate::Machine;
use crate::group::{Handle, Inner};
use crate::log::group_log::GroupLog;
use crate::wire::types::{LeaderId, Vote};

/// The most terms that one skip covers. The chance that it lands on a given forgotten term is one in this many.
const SKIPPED_TERMS_MAX: u128 = 1 << 24;

/// What one process of a replica knows of the terms in which earlier processes may have led.
#[derive(Default)]
pub(crate) struct ForgottenTerms {
    /// False at feature levels at which other nodes may not tell their votes.
    is_enabled: bool,
    state: Mutex<State>,
    /// Wakes [`Self::next_withheld`].
    has_withheld: Notify,
}

#[derive(Default)]
struct State {
    /// The latest vote that another node has told, or that this replica has skipped to.
    latest_vote: Option<LeaderId>,
    /// Whether a node has not answered, so that its vote may be any.
    has_silent_node: bool,
    /// The term that this replica has skipped to.
    skipped_to: Option<u64>,
    /// The last candidacy whose requests were withheld.
    withheld: Option<LeaderId>,
}

impl ForgottenTerms {
    pub fn new(is_enabled: bool) -> Self {
        Self {
            is_enabled,
            ..Self::default()
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Notes the vote that another node has told.
    pub fn note_vote(&self, vote: LeaderId) {
        let mut state = lock(&self.state);
        state.latest_vote = state.latest_vote.max(Some(vote));
    }

    /// Notes whether every known node has answered by the end of a round of questions.
    pub fn note_round(&self, have_all_answered: bool) {
        lock(&self.state).has_silent_node = !have_all_answered;
    }

    /// The vote to tell another node. It includes what others have told, since that node may not reach them.
    pub fn vote_to_tell(&self, own_vote: Option<LeaderId>) -> Option<LeaderId> {
        own_vote.max(lock(&self.state).latest_vote)
    }

    /// Whether an earlier process of this replica may have led under this id.
    fn may_have_led(&self, candidate: LeaderId) -> bool {
        let state = lock(&self.state);
        let may_be_any_term = state.has_silent_node && state.skipped_to.is_none();

        self.is_enabled && (may_be_any_term || Some(candidate) <= state.latest_vote)
    }

    /// Whether a request of this candidate for a vote must not be sent. If so, [`Self::next_withheld`] reports it.
    pub fn withholds(&self, candidate: LeaderId) -> bool {
        if !self.may_have_led(candidate) {
            return false;
        }

        // A candidacy has a request for each voter, and needs only one skip.
        let previous = lock(&self.state).withheld.replace(candidate);
        if previous != Some(candidate) {
            self.has_withheld.notify_one();
        }

        true
    }

    /// Resolves when the requests of another candidacy were withheld.
    pub async fn next_withheld(&self) {
        self.has_withheld.notified().await;
    }

    /// Whether this candidacy takes the place of a withheld one.
    pub fn follows_skip(&self, candidate: LeaderId) -> bool {
        lock(&self.state).skipped_to.map(|term| term + 1) == Some(candidate.term)
    }

    /// To be called before a candidacy. The only voter asks for no vote that could be withheld, so it skips beforehand.
    pub async fn skip_if_only_voter<R: Runtime, M: Machine>(
        &self,
        raft: &Handle<R, M>,
        log: &GroupLog,
    ) {
        let (node, is_only_voter) = {
            let receiver = raft.server_metrics();
            let metrics = receiver.borrow_watched();
            let mut voters = metrics.membership_config.voter_ids();
            (metrics.id, voters.all(|voter| voter == metrics.id))
        };
        let candidate = LeaderId {
            term: current_term(log) + 1,
            node_id: node,
        };

        if is_only_voter && self.may_have_led(candidate) {
            self.skip::<R, M>(raft, log).await;
        }
    }

    /// Raises the replica's term beyond all that it was told, by a random number. Returns false if openraft refuses that,
    /// since the replica has a leader again or has stopped.
    async fn skip<R: Runtime, M: Machine>(&self, raft: &Handle<R, M>, log: &GroupLog) -> bool {
        let reported_term = lock(&self.state).latest_vote.map_or(0, |vote| vote.term);
        let vote = vote_beyond::<R>(current_term(log).max(reported_term));

        let last_log_id = log.tail().last();
        let answer = raft.vote(VoteRequest::new(vote, last_log_id)).await;
        if !answer.is_ok_and(|answer| answer.vote_granted) {
            return false;
        }

        sometimes!("election: terms skipped that an old copy may have led");
        self.note_vote(vote.leader_id);
        lock(&self.state).skipped_to = Some(vote.leader_id.term);

        true
    }
}

/// A vote in a random term after this one. openraft has no call that sets the term. Such a vote does, and also ends a
/// candidacy or a leadership. It elects no node, since none has asked for it.
fn vote_beyond<R: Runtime>(term: u64) -> Vote {
    let distance = (R::random() % SKIPPED_TERMS_MAX) as u64 + 1;

    Vote::new(term.saturating_add(distance), 0)
}

/// Returns the vote to give openraft when another node has answered a call of the leader or candidate `own` with the vote
/// `reported`.
///
/// openraft adopts any later vote. If that is one for this very node, which an old copy has forgotten, it would resume the
/// forgotten leadership without an election.
pub(crate) fn vote_to_adopt<R: Runtime>(reported: Vote, own: LeaderId) -> Vote {
    let is_forgotten = reported.leader_id.node_id == own.node_id && reported.leader_id > own;

    if is_forgotten {
        vote_beyond::<R>(reported.leader_id.term)
    } else {
        reported
    }
}

/// The term of the vote in the log, or 0 if there is none.
fn current_term(log: &GroupLog) -> u64 {
    log.tail().vote().map_or(0, |vote| vote.leader_id.term)
}

/// Replaces the withheld candidacy by one in a term that this replica has never led.
pub(crate) async fn stand_in_new_term<R: Runtime, M: Machine>(group: Weak<Inner<R, M>>) {
    let Some(group) = group.upgrade() else {
        return;
    };
    let terms = &group.forgotten_terms;

    // The replica may have voted for another one meanwhile, which a later term would depose.
    let withheld = lock(&terms.state).withheld;
    let is_still_candidate = group.log.tail().vote().map(|vote| vote.leader_id) == withheld;

    if is_still_candidate && terms.skip::<R, M>(&group.raft, &group.log).await {
        // The withheld candidacy has passed the pre-vote. This fails only if the group has stopped.
        let _stopped = group.raft.trigger().elect(false).await;
    }
}
