//! A replica's handlers for the calls of other members, and for the ticks of the node's timer.
//!
//! Most calls are checked here and then answered by openraft. A snapshot that another replica sends is staged on disk until
//! it is complete. A handler's `Err` is the text with which the call is refused.

use std::future::ready;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use mainstay_storage::{StateBatch, StorageError};
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult, VoteResponse};
use tokio::sync::Mutex;

use crate::Machine;
use crate::group::Inner;
use crate::group::commit_floor::{CommitFloor, Question};
use crate::group::divergence::Divergence;
use crate::group::forgotten_terms::ForgottenTerms;
use crate::group::lazy_apply::ApplyPacer;
use crate::group::members::is_only_member;
use crate::group::network::{LastAck, LastSendTimes};
use crate::leadership::Changes;
use crate::log::group_log::GroupLog;
use crate::log::{DiskReserve, SYNC_MAX, StagedBytes, Syncs};
use crate::peer::{Peers, ResponseFuture, WeakPeers};
use crate::state::applier::Applier;
use crate::state::digests::{self, Digests};
use crate::state::install::{self, IncomingSnapshot};
use crate::state::quarantine::Quarantine;
use crate::state::snapshot::{self, Begin, End, OutgoingSnapshot, Part, Transfers};
use crate::timing::elections::{self, ELECTION_SYNCS, ElectionTimeout, HeartbeatTimer};
use crate::timing::quiescence::Quiescence;
use crate::timing::router::{Offer, Replica, SilentNode, refused};
use crate::wire::codec::{AppliedPosition, Input};
use crate::wire::rpc::{self, Append, AppendReply, Method};
use crate::wire::types::{
    Data, LeaderId, LogId, Snapshot, SnapshotMeta, StagedSnapshot, Types, Vote,
};

/// How long a replica in quarantine waits until it knows that the state it was sent is committed.
const COMMIT_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus group peer calls: committed within",
    Duration::from_secs(10),
);
/// How long large messages of a leader's node excuse its silence. A node that sends them may still have stopped leading.
const HEARTBEAT_DELAY_MAX: Knob<Duration> = Knob::near(
    "consensus group peer calls: heartbeat delay max",
    Duration::from_secs(30),
);
/// The pause before a snapshot that did not fit on disk is refused, and so begins again. It lets the snapshots of other
/// groups get the space.
const NO_ROOM_PAUSE: Knob<Duration> = Knob::near(
    "consensus group peer calls: no room pause",
    Duration::from_secs(3),
);
/// How long the next leader waits for its own disk before it takes over.
const DURABLE_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus group peer calls: durable within",
    Duration::from_millis(2500),
);

/// An index that no log reaches.
const BEYOND_ANY_LOG: u64 = u64::MAX / 2;

const _: () = assert!(
    SYNC_MAX.production().as_millis() < DURABLE_TIMEOUT.production().as_millis(),
    "nobody with a slow disk could take over"
);

type Handle<R, M> = Raft<Types<R, <M as Machine>::Reply>, Applier<R, M>>;

/// The part of a group that other nodes and the node's timers reach.
pub(crate) struct PeerCalls<R: Runtime, M: Machine> {
    group: u32,
    raft: Handle<R, M>,
    log: Arc<GroupLog>,
    /// How long the node's disk takes.
    syncs: Arc<Syncs<R>>,
    disk_reserve: Arc<DiskReserve>,
    sent: Arc<LastSendTimes<R>>,
    /// The last entry that this replica has acknowledged as durable to a leader.
    confirmed: Arc<LastAck>,
    floor: Arc<CommitFloor>,
    forgotten_terms: Arc<ForgottenTerms>,
    pacer: Arc<ApplyPacer<R::Instant>>,
    divergence: Arc<Divergence<R>>,
    machine: Arc<M>,
    changes: Arc<Changes>,
    quiescence: Arc<Quiescence<R>>,
    quiesce_after: Option<Duration>,
    timeout: ElectionTimeout,
    timer: Arc<HeartbeatTimer<R>>,
    /// The snapshot that is arriving, and the disk space of its parts. The lock is held during an install.
    incoming: Arc<Mutex<Option<(IncomingSnapshot, StagedBytes)>>>,
    quarantine: Arc<Quarantine>,
    digests: Arc<Digests>,
    /// Weak, since the peers' router holds this replica.
    peers: Option<WeakPeers<R>>,
    transfers: Arc<Transfers>,
    snapshot_bytes_per_second: u64,
}

impl<R: Runtime, M: Machine> Clone for PeerCalls<R, M> {
    fn clone(&self) -> Self {
        Self {
            quarantine: self.quarantine.clone(),
            digests: self.digests.clone(),
            peers: self.peers.clone(),
            transfers: self.transfers.clone(),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
            group: self.group,
            raft: self.raft.clone(),
            log: self.log.clone(),
            syncs: self.syncs.clone(),
            disk_reserve: self.disk_reserve.clone(),
            sent: self.sent.clone(),
            confirmed: self.confirmed.clone(),
            floor: self.floor.clone(),
            forgotten_terms: self.forgotten_terms.clone(),
            pacer: self.pacer.clone(),
            divergence: self.divergence.clone(),
            machine: self.machine.clone(),
            changes: self.changes.clone(),
            quiescence: self.quiescence.clone(),
            quiesce_after: self.quiesce_after,
            timeout: self.timeout,
            timer: self.timer.clone(),
            incoming: self.incoming.clone(),
        }
    }
}

/// The action that a tick finds to be due.
enum Due {
    Nothing,
    Heartbeat,
    Election,
}

/// Turns an error into the text with which a call is refused.
fn to_refusal(error: impl std::fmt::Display) -> String {
    error.to_string()
}

impl<R: Runtime, M: Machine> Replica for PeerCalls<R, M> {
    /// Dispatches a call of the member `from` to its handler.
    fn handle(&self, from: u64, method: Method, body: Bytes) -> ResponseFuture {
        let replica = self.clone();
        match method {
            Method::Append => match (body.len(), Append::decode(body)) {
                (bytes, Ok(append)) => Box::pin(replica.append(append, bytes)),
                (_, Err(error)) => refused(error.to_string()),
            },
            Method::Vote | Method::PreVote => Box::pin(replica.vote(method, body)),
            Method::TransferLeader => Box::pin(replica.transfer(body)),
            Method::SnapshotBegin => Box::pin(replica.begin(from, body)),
            Method::SnapshotPart => Box::pin(replica.part(from, body)),
            Method::SnapshotEnd => Box::pin(replica.end(from, body)),
            Method::SendState => Box::pin(replica.send_state(from, body)),
            Method::Digest => Box::pin(async move {
                let index = digests::read_question(body).map_err(to_refusal)?;
                Ok(digests::answer(replica.digests.at(index)))
            }),
            Method::DigestMismatch => Box::pin(async move { replica.mismatch(body) }),
            Method::Committed => Box::pin(replica.tell_committed(from, body)),
            Method::Quiesce => refused("offers to quiesce concern no single group"),
        }
    }

    /// As the leader: the offer to quiesce the group, so that it sends no heartbeats, and the members that must accept
    /// it. `None` unless quiescence is enabled, the group is idle, and it has other members that all have the whole
    /// log.
    fn offer(&self) -> Option<(Offer, Vec<u64>)> {
        let idle_time = self.quiesce_after?;
        if !self.quiescence.is_idle(idle_time) {
            return None;
        }

        // Without heartbeats no commit would be told, so the whole log must be applied here and be on every member.
        let receiver = self.raft.metrics();
        let metrics = receiver.borrow_watched();
        let term = metrics.current_term;
        let last = metrics.last_log_index?;
        let applied = metrics
            .last_applied
            .filter(|applied| applied.index == last)?;
        let is_settled = metrics.state.is_leader()
            && !self.quiescence.has_handed_over(term)
            && self.changes.applied_term() == term
            && metrics.membership_config == metrics.committed_membership_config;

        let matched = metrics.replication.as_ref()?;
        let members: Vec<u64> = metrics
            .membership_config
            .membership()
            .nodes()
            .map(|(id, _)| *id)
            .filter(|id| *id != metrics.id)
            .collect();
        let are_all_caught_up = members.iter().all(|id| {
            matched
                .get(id)
                .is_some_and(|matched| *matched == Some(applied))
        });

        if !(is_settled && are_all_caught_up && !members.is_empty()) {
            return None;
        }

        let offer = Offer {
            group: self.group,
            term,
            last,
        };
        Some((offer, members))
    }

    fn settle(&self, offer: Offer, accepted: bool) {
        // A proposal or an election may have come while the offer was under way.
        let still_idle = self
            .quiesce_after
            .is_some_and(|idle_time| self.quiescence.is_idle(idle_time))
            && {
                let receiver = self.raft.metrics();
                let metrics = receiver.borrow_watched();
                let position = (metrics.current_term, metrics.last_log_index);
                metrics.state.is_leader() && position == (offer.term, Some(offer.last))
            };

        if accepted && still_idle {
            self.quiescence.begin();
        } else if self.quiescence.wake() {
            sometimes!("quiescence: leader woke after a refused offer");
            // Members that accepted an earlier offer must hear of their leader before that offer runs out.
            self.trigger(Due::Heartbeat);
        }
    }

    /// As a follower: accepts an offer to quiesce the group if this replica follows `from` in the offer's term, and has
    /// applied the same last entry. It then expects no heartbeats for as long as offers keep coming.
    fn accepts(&self, from: u64, offer: Offer) -> bool {
        let accepts = {
            let receiver = self.raft.metrics();
            let metrics = receiver.borrow_watched();
            let follows = metrics.vote.committed
                && (metrics.vote.leader_id.node_id, metrics.vote.leader_id.term)
                    == (from, offer.term);
            let applied = metrics.last_applied.map(|applied| applied.index);
            follows && metrics.last_log_index == Some(offer.last) && applied == Some(offer.last)
        };

        if accepts {
            // A replica that has just started asks the other nodes what is committed before it follows a leader. It
            // asks now, or the append that wakes the group would be refused during the round of questions. Only that
            // append ends the inquiry, since an offer does not show that its leader may be followed.
            self.ask_again(Some(self.current_vote().leader_id));
            self.timer.hear();
            self.quiescence.begin();
        }

        accepts
    }

    fn check_offers(&self) {
        if self.quiescence.has_lost_leader() {
            sometimes!("quiescence: follower woke without its leader");
            self.quiescence.wake();
        }
    }

    /// Sends a heartbeat or stands for election, if either is due. `lost` has the nodes that have just become
    /// unreachable, each with the length of its silence. Returns false if the timer may slow down for this replica: it
    /// is quiesced (idle, without heartbeats), dormant (no member any more), or has no other member.
    fn tick(&self, lost: &[SilentNode]) -> bool {
        // This is the usual case, and must be cheap: a node may have hundreds of groups.
        if lost.is_empty() && self.quiescence.is_quiesced() {
            return false;
        }

        let due = {
            let receiver = self.raft.server_metrics();
            let metrics = receiver.borrow_watched();
            let members = metrics.membership_config.membership();
            let is_voter = members.voter_ids().any(|id| id == metrics.id);

            // A replica in quarantine, whose rows are in doubt, lets all others stand first.
            let is_quarantined = self.quarantine.is_active();
            let mut extra_wait = if is_quarantined {
                4 * self.timeout.wait.1
            } else {
                Duration::ZERO
            };
            // It is electing if it has voted for a node that is not known to lead yet.
            let is_electing = self.is_electing(&metrics.vote);
            // The candidate that got this replica's vote needs time for the syncs of its election. `take` estimates how
            // long one sync takes.
            if is_electing {
                extra_wait += ELECTION_SYNCS * self.syncs.take();
            }

            // If the leader's node is known to be unreachable, the voters need not wait for a random timeout. They stand in turns
            // as soon as its lease has run out.
            let lost = lost
                .iter()
                .find(|(node, _)| *node == metrics.vote.leader_id.node_id && !is_electing);
            let past_lease = lost.and_then(|(_, silent)| silent.checked_sub(self.timeout.lease));
            let is_turn = |past| {
                let leader = metrics.vote.leader_id.node_id;
                elections::is_turn(self.group, metrics.id, leader, members.voter_ids(), past)
            };

            let is_quiesced = self.quiescence.is_quiesced();
            if is_only_member(metrics.id, members)
                || members.nodes().next().is_none()
                || self.quarantine.is_dormant()
            {
                // This replica is alone or no member, and so has neither heartbeats to send nor an election to hold.
                return false;
            } else if is_voter
                && !is_quarantined
                && past_lease.is_some_and(is_turn)
                && self.timer.may_stand(self.timeout)
            {
                sometimes!("election: early candidacy for an unreachable leader");
                Due::Election
            } else if is_quiesced {
                return false;
            } else if metrics.state.is_leader() {
                // A replica that leads no longer needs to ask the other nodes what is committed.
                self.floor.stop_asking();
                let peers = members
                    .nodes()
                    .map(|(id, _)| *id)
                    .filter(|id| *id != metrics.id);
                let sent = self.sent.to_all(peers);
                if self.timer.owes_heartbeat(self.timeout, sent) {
                    Due::Heartbeat
                } else {
                    Due::Nothing
                }
            } else if is_voter
                && self.timer.is_over(
                    self.timeout,
                    extra_wait + self.heartbeat_delay(&metrics.vote),
                )
            {
                // The election timeout has expired. `heartbeat_delay` has extended it if the leader's heartbeats wait
                // behind a large message.
                Due::Election
            } else {
                Due::Nothing
            }
        };

        self.trigger(due);
        true
    }
}

impl<R: Runtime, M: Machine> PeerCalls<R, M> {
    /// Makes the handlers of a group, which share its state.
    pub fn of(inner: &Inner<R, M>) -> Self {
        Self {
            group: inner.log.id(),
            raft: inner.raft.clone(),
            log: inner.log.clone(),
            syncs: inner.node_log.syncs().clone(),
            disk_reserve: if inner.config.ignores_disk_reserve {
                Arc::default()
            } else {
                inner.node_log.disk_reserve().clone()
            },
            sent: inner.sent.clone(),
            confirmed: Arc::default(),
            floor: inner.floor.clone(),
            forgotten_terms: inner.forgotten_terms.clone(),
            pacer: Arc::new(ApplyPacer::new(inner.config.apply_interval)),
            divergence: Arc::new(Divergence::new()),
            machine: inner.machine.clone(),
            changes: inner.changes.clone(),
            quiescence: inner.quiescence.clone(),
            quiesce_after: inner.config.quiesce_after,
            timeout: ElectionTimeout {
                heartbeat: inner.config.heartbeat,
                lease: inner.config.election.1,
                wait: inner.config.election,
            },
            timer: Arc::new(HeartbeatTimer::new()),
            incoming: Arc::default(),
            quarantine: inner.quarantine.clone(),
            digests: inner.digests.clone(),
            peers: inner.peers.as_ref().map(Peers::downgrade),
            transfers: inner.transfers.clone(),
            snapshot_bytes_per_second: inner.config.snapshot_bytes_per_second,
        }
    }

    /// How much longer the leader's heartbeats may take, because they wait behind a large message of its node.
    fn heartbeat_delay(&self, vote: &Vote) -> Duration {
        // A leader whose log has diverged sends its entries again and again. If that put off the election, the majority
        // would take itself for the minority, and stop.
        if self.divergence.has_refused(vote.leader_id) {
            return Duration::ZERO;
        }

        let peers = self.peers.as_ref().and_then(WeakPeers::upgrade);
        match peers.is_some_and(|peers| {
            peers.receives_large_call(vote.leader_id.node_id, self.timeout.lease)
        }) {
            true => HEARTBEAT_DELAY_MAX.get(),
            false => Duration::ZERO,
        }
    }

    /// Has openraft send a heartbeat or stand for election, in the background. A replica stands only if its log reaches the
    /// commit floor, the latest commit that other nodes have told it of.
    fn trigger(&self, due: Due) {
        let raft = self.raft.clone();
        // openraft's triggers fail only if the group has stopped.
        match due {
            Due::Nothing => {}
            Due::Heartbeat => R::spawn_supervised("heartbeat trigger", async move {
                drop(raft.trigger().heartbeat().await)
            }),
            Due::Election if !self.has_all_commits() => {
                sometimes!("election: no candidacy without a committed entry")
            }
            Due::Election => {
                self.quiescence.wake();
                // A replica that has just started asks the other nodes again what is committed, if one has yet to
                // answer.
                self.ask_again(None);
                let replica = self.clone();
                R::spawn_supervised("election trigger", async move {
                    // The round that has just begun may raise the floor.
                    replica.floor.until_known().await;
                    if replica.has_all_commits() {
                        // An only voter skips terms first, if it may have led in the next one and forgotten that.
                        replica
                            .forgotten_terms
                            .skip_if_only_voter::<R, M>(&raft, &replica.log)
                            .await;
                        // `true` asks for a pre-vote first.
                        drop(raft.trigger().elect(true).await);
                    }
                });
            }
        }
    }

    /// Handles an append or a heartbeat, whose message has `bytes` bytes. It reaches openraft when the future is first
    /// polled, so that openraft gets appends in the order in which they came.
    async fn append(self, append: Append, bytes: usize) -> Result<Bytes, String> {
        if append
            .entries
            .last()
            .is_some_and(|last| last.log_id.leader_id > append.vote.leader_id)
        {
            return Err("an entry is of a later leader than the one that sends it".into());
        }

        // openraft takes committed entries to match without comparing them, so every log id is checked before it sees them.
        let entries = append.entries.iter().map(|entry| entry.log_id);
        self.check_leader(
            append.vote,
            append.prev.into_iter().chain(append.commit).chain(entries),
        )?;
        // Remember the commit, so that this replica helps to elect no candidate that lacks it.
        self.floor.raise(append.commit);

        // The leader counts as heard now, not when the call is answered: the answer may have to wait for the disk.
        if append.vote.leader_id >= self.current_vote().leader_id {
            self.timer.hear();
        }
        if !append.entries.is_empty() && self.quiescence.is_quiesced() {
            self.quiescence.wake();
        }

        let vote = append.vote;
        let prev = append.prev;
        let last = append.entries.last().map(|entry| entry.log_id).or(prev);
        let is_heartbeat = append.entries.is_empty();

        // openraft cuts the log off at a `prev` that does not match. Raft does not need that, and this leader may yet turn out to
        // have diverged. So openraft only takes up its vote, and reports a conflict that leaves the log alone.
        if let Some(prev) = prev.filter(|prev| self.must_not_truncate_at(vote, *prev)) {
            sometimes!("replication: conflict reported without truncating the log");
            let probe = Append {
                vote,
                prev: Some(LogId {
                    index: BEYOND_ANY_LOG,
                    ..prev
                }),
                entries: Vec::new(),
                commit: None,
            };
            let answer = self.raft.append_entries(probe.into()).await;
            return self.reply_to_append(answer.map_err(to_refusal)?, vote, None);
        }

        // Entries are refused if the disk is nearly full.
        if !is_heartbeat && let Err(full) = self.disk_reserve.take(bytes) {
            // A conflict is still reported. A new leader finds the end of this log by conflicts, and only then sends the snapshot
            // that makes room.
            let probe = Append {
                entries: Vec::new(),
                commit: None,
                ..append
            };
            return match self
                .raft
                .append_entries(probe.into())
                .await
                .map_err(to_refusal)?
            {
                Err(AppendError::Conflict { .. }) => Ok(AppendReply::Conflict.encode()),
                _ => Err(full),
            };
        }

        // The commit is withheld from openraft unless the append may match. openraft remembers a commit also from an append
        // that does not match, and would apply it to the log of the next leader if this one turns out to have diverged. The
        // same holds for the append of a deposed leader, which it rejects.
        let may_match = self.may_match(vote, prev);
        // The pacer withholds commits too, so that the follower of a busy group applies in larger batches.
        let passes_commit = may_match
            && self
                .pacer
                .passes(R::Instant::now(), !is_heartbeat, last, append.commit);
        let append = Append {
            commit: append.commit.min(last).filter(|_| passes_commit),
            ..append
        };
        let mut answer = pin!(self.raft.append_entries(append.into()));

        // A heartbeat waits in openraft behind the appends before it. On a slow disk under load, the leader
        // would give it up before that, and could answer no reads. But a heartbeat only asks whether this replica still
        // follows and still has its entries, and that can be answered at once if the replica has confirmed the last of
        // them already.
        if is_heartbeat && prev.is_some_and(|prev| self.confirmed.has(vote.leader_id, prev)) {
            // Poll once, so that openraft gets the heartbeat in any case.
            let first_poll = select2(answer.as_mut(), ready(())).await;
            // openraft takes up a new leader's vote before it is durable. Only a vote that is in the log may be
            // confirmed.
            if matches!(first_poll, Select2::Second(())) && self.log.tail().vote() == Some(vote) {
                sometimes!("replication: heartbeat answered without waiting for the disk");
                return Ok(AppendReply::Done.encode());
            }
            if let Select2::First(answer) = first_poll {
                return self.reply_to_append(answer.map_err(to_refusal)?, vote, last);
            }
        }

        let answer = answer.await.map_err(to_refusal)?;
        self.reply_to_append(answer, vote, last)
    }

    /// Whether an append that follows `prev` could cut entries off the log here, while its leader has yet to show that it has the
    /// last commit. Those entries may be acknowledged though this replica does not know it, as after a restart.
    ///
    /// Now and then such a `prev` does match. The conflict then only makes the leader go on from an earlier entry.
    fn must_not_truncate_at(&self, vote: Vote, prev: LogId) -> bool {
        // An entry matches if its leader has also written the last one here, and there is nothing to cut beyond that one.
        let last = self.log.tail().last();
        let may_truncate =
            last.is_some_and(|last| prev.leader_id != last.leader_id && prev.index <= last.index);

        // Only an entry of a later leader than the last commit's can be of another side of a fork and still pass `check_leader`.
        may_truncate
            && self.known_commit().is_some_and(|committed| {
                prev.leader_id > committed.leader_id
                    && !self.confirmed.has(vote.leader_id, committed)
            })
    }

    /// Whether openraft may accept an append that follows `prev`, from the leader with this vote.
    ///
    /// An append that begins beyond the end of this log counts too, since a pipelined one may be ahead of those that
    /// openraft has yet to store. But then the commits here must be known to be in that leader's log.
    fn may_match(&self, vote: Vote, prev: Option<LogId>) -> bool {
        let tail = self.log.tail();
        let is_deposed = tail
            .vote()
            .is_some_and(|held| held.leader_id > vote.leader_id);
        let fits = prev <= tail.last()
            || tail
                .committed()
                .is_none_or(|committed| self.confirmed.has(vote.leader_id, committed));

        !is_deposed && fits
    }

    /// Encodes openraft's answer to an append that ends with `last`, and records a success as acknowledged.
    fn reply_to_append(
        &self,
        answer: AppendResult<Types<R, M::Reply>>,
        vote: Vote,
        last: Option<LogId>,
    ) -> Result<Bytes, String> {
        let answer = match answer {
            Ok(_) => {
                self.confirmed.add(vote.leader_id, last);
                AppendReply::Done
            }
            Err(AppendError::Conflict { .. }) => AppendReply::Conflict,
            Err(AppendError::HigherVote(vote)) => AppendReply::HigherVote(vote),
        };
        Ok(answer.encode())
    }

    /// Handles a request for a vote or a pre-vote.
    ///
    /// A replica that has just started may be an old copy. So it first asks the other nodes for the latest commit, its
    /// *floor*, if one has yet to answer. It refuses a candidate whose log ends before that.
    async fn vote(self, method: Method, body: Bytes) -> Result<Bytes, String> {
        let request = rpc::Candidacy::decode(body).map_err(to_refusal)?;
        let refusal = || {
            Ok(rpc::vote_answer(&VoteResponse::<Types<R, M::Reply>>::new(
                self.current_vote(),
                None,
                false,
            )))
        };

        self.ask_again(Some(request.vote.leader_id));
        self.floor.until_known().await;

        if self.quiescence.has_leader() && !request.is_transfer {
            sometimes!("election: vote refused by a quiesced replica");
            // The leader of a quiesced group sends no heartbeats, but its node was heard of.
            return refusal();
        }

        // If the log here reaches the floor, Raft's own rule refuses every candidate that does not.
        if !self.has_all_commits() && !self.floor.is_reached_by(request.last_log_id) {
            sometimes!("election: vote refused to a candidate without a committed entry");
            return refusal();
        }

        let request = request.for_voter(self.log.tail().vote());
        let answer = match method {
            Method::PreVote => self.raft.pre_vote(request).await,
            _ => self.raft.vote(request).await,
        };
        let answer = answer.map_err(to_refusal)?;
        // A granted vote restarts the election timer, as Raft prescribes.
        if method == Method::Vote && answer.vote_granted {
            self.timer.hear();
        }

        Ok(rpc::vote_answer(&answer))
    }

    /// Handles the leader's announcement that it hands over, which all voters get. A quarantined replica refuses it.
    async fn transfer(self, body: Bytes) -> Result<Bytes, String> {
        let request = rpc::read_transfer(body).map_err(to_refusal)?;
        if self.quarantine.is_active() {
            return Ok(Bytes::from_static(&[rpc::TRANSFER_REFUSED]));
        }

        let own_node = self.raft.metrics().borrow_watched().id;
        // The probe of `Group::is_quarantined_at` names no entry, and no election follows it.
        if request.last_log_id().is_some() {
            // Hold off elections while the target takes over, which needs a few disk syncs.
            self.timer.await_successor(self.syncs.take());
        }
        if let Some(last) = request
            .last_log_id()
            .filter(|_| *request.to_node_id() == own_node)
        {
            // The target must have the leader's last entry durably. openraft waits for that too, but not long enough for a slow
            // disk.
            let _late = R::timeout(DURABLE_TIMEOUT.get(), self.log.durable(last.index)).await;
            // Restart the timer, so that the coming election gets a whole timeout.
            self.timer.hear();
        }

        let outcome = self
            .raft
            .handle_transfer_leader(request)
            .await
            .map_err(to_refusal)?;
        sometimes!(outcome.is_err(), "leader transfer: refused by the target");

        let answer: &'static [u8] = if outcome.is_ok() {
            &[rpc::TRANSFER_BEGUN]
        } else {
            &[rpc::TRANSFER_REFUSED]
        };
        Ok(Bytes::from_static(answer))
    }

    /// Whether this replica has voted for a node that is not known to lead yet. `reported` is the vote in openraft's metrics,
    /// which lack a vote that is still on its way to the disk.
    fn is_electing(&self, reported: &Vote) -> bool {
        !reported.committed
            || self
                .log
                .tail()
                .vote()
                .is_some_and(|held| held.leader_id > reported.leader_id)
    }

    /// Refuses a leader that the commit floor rules out, or whose log has diverged from the one here. The *floor* is
    /// the latest commit that other nodes have told this replica of. It asks them after its start, in case it is an old
    /// copy. `named` are the log ids in the leader's call. A current leader that passes ends that inquiry.
    fn check_leader(&self, vote: Vote, named: impl Iterator<Item = LogId>) -> Result<(), String> {
        // A leader that the vote here rules out is let through, so that openraft tells it of that vote and deposes it.
        let has_later_vote = self
            .log
            .tail()
            .vote()
            .is_some_and(|held| held.leader_id > vote.leader_id);
        if !has_later_vote && !self.may_follow(vote.leader_id) {
            return Err("this replica has just started, and cannot rule out a later leader".into());
        }

        // If the leader has diverged, the floor may be of its side of the fork, and each further round of questions would
        // raise it again. So the floor is dropped.
        self.divergence
            .check(&self.log, self.known_commit(), vote.leader_id, named)
            .inspect_err(|_| {
                self.floor.stop_asking();
                self.floor.forget();
            })?;

        // The replica follows from now on, unless the leader is deposed.
        if !has_later_vote {
            self.floor.stop_asking();
        }
        Ok(())
    }

    /// Whether the commit floor allows this leader. A new leader may begin a round of questions, and is refused until that
    /// has ended.
    fn may_follow(&self, leader: LeaderId) -> bool {
        self.ask_again(Some(leader));
        self.floor.allows(leader)
    }

    /// See [`CommitFloor::ask_again`].
    fn ask_again(&self, caller: Option<LeaderId>) {
        if let Some(peers) = self.peers.as_ref().and_then(WeakPeers::upgrade) {
            self.floor.ask_again(&peers, self.group, caller);
        }
    }

    /// Answers a starting replica's question for the last committed entry.
    async fn tell_committed(self, from: u64, body: Bytes) -> Result<Bytes, String> {
        let question = Question::decode(body);
        if let Some(peers) = self.peers.as_ref().and_then(WeakPeers::upgrade) {
            self.floor.pass_on(&peers, self.group, from, question).await;
        }

        let vote = self.log.tail().vote();
        Ok(self.floor.answer(question, self.known_commit(), vote))
    }

    /// The last entry that this replica knows to be committed. The log's commit position is written lazily, so after a
    /// restart the rows may be ahead of it. openraft then takes all that they contain for committed.
    fn known_commit(&self) -> Option<LogId> {
        let in_openraft = self.raft.metrics().borrow_watched().local_committed;
        self.log.tail().committed().max(in_openraft)
    }

    /// Whether the log here reaches the commit floor. False during a round of questions.
    fn has_all_commits(&self) -> bool {
        let last = self.log.tail().last();
        self.floor.is_reached_by(last)
    }

    /// The vote that this replica holds.
    fn current_vote(&self) -> Vote {
        self.raft.metrics().borrow_watched().vote
    }

    /// Writes a batch to the state store, without flushing it.
    async fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        let store = self.machine.range().store;
        R::disk(move || store.write(batch)).await
    }

    /// Handles the first call of a snapshot transfer, which replaces any unfinished one. Answers with the vote held here if
    /// that deposes the sender.
    async fn begin(self, from: u64, body: Bytes) -> Result<Bytes, String> {
        let Begin {
            vote,
            transfer,
            position,
        } = Begin::decode(body).map_err(to_refusal)?;

        let held = self.current_vote();
        if held > vote {
            return Ok(snapshot::answer(&held));
        }
        // Refuse a leader whose log has diverged from the one here, or that a known later commit rules out.
        self.check_leader(vote, std::iter::empty())?;

        // `incoming` is the snapshot that is being received. An install holds its lock, and then its parts must not be
        // discarded.
        let mut incoming = self
            .incoming
            .try_lock()
            .map_err(|_| "another state is being installed".to_owned())?;
        sometimes!(
            incoming.is_some(),
            "snapshot: unfinished transfer replaced by another"
        );
        *incoming = None;
        self.write(install::discard(self.group))
            .await
            .map_err(to_refusal)?;

        let snapshot = IncomingSnapshot::new(from, transfer, position).map_err(to_refusal)?;
        // Taking 0 bytes only tests whether the disk is full. If so, the transfer is refused, and rows that it would
        // replace may be deleted to make room for the next one.
        if let Err(full) = self.disk_reserve.take(0) {
            return self.delete_stale_rows(&snapshot).await.and(Err(full));
        }
        *incoming = Some((snapshot, StagedBytes::new(self.disk_reserve.clone())));
        Ok(snapshot::answer(&vote))
    }

    /// Stages the next part of the incoming snapshot on disk.
    async fn part(self, from: u64, body: Bytes) -> Result<Bytes, String> {
        let part = Part::decode(body).map_err(to_refusal)?;
        sometimes!(part.number == 1, "snapshot: second part received");

        let mut incoming = self.incoming.lock().await;
        let snapshot = incoming
            .as_mut()
            .filter(|(snapshot, _)| (snapshot.from, snapshot.transfer) == (from, part.transfer));
        let (snapshot, staged) = snapshot.ok_or_else(|| "a part of another transfer".to_owned())?;

        // `staged` counts the parts against the free disk space. If this one does not fit, the transfer fails. The
        // staged parts, and perhaps the rows that the snapshot would replace, are deleted to make room for the next.
        if let Err(full) = staged.add(part.rows.len()) {
            self.delete_stale_rows(snapshot).await?;
            if incoming
                .take()
                .is_some_and(|(_, staged)| !staged.is_empty())
            {
                self.write(install::discard(self.group))
                    .await
                    .map_err(to_refusal)?;
                self.disk_reserve.note_garbage();
            }
            R::sleep(NO_ROOM_PAUSE.get()).await;
            return Err(full);
        }

        let batch = snapshot
            .part(self.group, &self.machine.range(), part)
            .map_err(to_refusal)?;
        self.write(batch).await.map_err(to_refusal)?;
        Ok(snapshot::answer(&self.current_vote()))
    }

    /// Makes room for a snapshot by deleting the rows that it replaces, and leaves the replica in quarantine until the
    /// snapshot arrives. Otherwise a node that is full of stale rows would never hear that they were deleted.
    ///
    /// It does so only if the log here ends before the snapshot, which shows that a majority commits without this replica.
    async fn delete_stale_rows(&self, snapshot: &IncomingSnapshot) -> Result<(), String> {
        let last = self.log.tail().last();
        if self.quarantine.is_active() || last.is_none() || last >= snapshot.position.applied {
            return Ok(());
        }

        sometimes!("snapshot: stale rows deleted to make room");
        self.quarantine.make_dormant();
        self.changes.notify();
        let deleted = self
            .raft
            .with_state_machine(|applier| Box::pin(applier.make_dormant()))
            .await;
        self.quarantine.end_dormancy();
        self.disk_reserve.note_garbage();
        deleted.map_err(to_refusal)?.map_err(to_refusal)
    }

    /// Handles the last call of a snapshot transfer: verifies the staged parts and installs them. Answers with the vote held
    /// here afterwards.
    async fn end(self, from: u64, body: Bytes) -> Result<Bytes, String> {
        let end = End::decode(body).map_err(to_refusal)?;
        let mut incoming = self.incoming.lock().await;
        let snapshot = incoming
            .take()
            .filter(|(snapshot, _)| (snapshot.from, snapshot.transfer) == (from, end.transfer));
        let (snapshot, _staged) =
            snapshot.ok_or_else(|| "the end of another transfer".to_owned())?;
        let staged = snapshot.end(&end).map_err(to_refusal)?;

        let position = snapshot.position;
        if position
            .applied
            .is_none_or(|applied| applied.leader_id > end.vote.leader_id)
        {
            return Err("the state is not of this leader's log".into());
        }

        // The parts must be durable before anything relies on them.
        let store = self.machine.range().store;
        R::disk(move || store.flush()).await.map_err(to_refusal)?;

        // A replica whose rows are in doubt (in quarantine) requests a state to rebuild them. That state bypasses
        // openraft: the log here may go beyond it, and after a snapshot it would count as ending with it.
        if self.quarantine.has_requested(end.transfer) {
            // Meanwhile the replica may have become sound again, or dormant because it is no member any more.
            if !self.quarantine.is_active() || self.quarantine.is_dormant() {
                self.write(install::discard(self.group))
                    .await
                    .map_err(to_refusal)?;
                return Err("the state is not needed any more".into());
            }
            self.rebuild(staged, position).await?;
            return Ok(snapshot::answer(&self.current_vote()));
        }

        self.install_snapshot(end, staged, position).await
    }

    /// Has openraft install a staged snapshot, whose state is at `position`. The caller holds the lock of `incoming`.
    async fn install_snapshot(
        &self,
        end: End,
        staged: StagedSnapshot,
        position: AppliedPosition,
    ) -> Result<Bytes, String> {
        // Appends may have overtaken the transfer. If the log matches, this commits it, and the state is not needed. If not, it
        // cuts what conflicts.
        let last = self.log.tail().last();
        if last > position.applied {
            sometimes!("snapshot: log has passed the state that arrives");
            let prev_log_id = position.applied;
            let leader_commit = position.applied;
            let commit = AppendEntriesRequest {
                vote: end.vote,
                prev_log_id,
                entries: Vec::new(),
                leader_commit,
            };
            // A conflict or a later vote is for the install to handle.
            let _outcome = self.raft.append_entries(commit).await.map_err(to_refusal)?;
        }

        let meta = SnapshotMeta {
            last_log_id: position.applied,
            last_membership: position.membership,
        };
        let accepted = Snapshot {
            meta,
            snapshot: Data::Staged(staged),
        };
        let answer = self
            .raft
            .install_full_snapshot(end.vote, accepted)
            .await
            .map_err(to_refusal)?;

        // If the state was not newer than the own one, openraft did not install it, and its parts are still there.
        self.write(install::discard(self.group))
            .await
            .map_err(to_refusal)?;
        // Tell the node that a compaction of the store may now free disk space.
        self.disk_reserve.note_garbage();
        Ok(snapshot::answer(&answer.vote))
    }

    /// As the leader: sends the state to a replica in quarantine, under the transfer id that it has chosen. Answers when the
    /// state is installed there.
    async fn send_state(self, from: u64, body: Bytes) -> Result<Bytes, String> {
        let transfer = Input::raw(body, "request for a state")
            .u64()
            .map_err(to_refusal)?;

        let vote = self.current_vote();
        let leads = self.raft.is_leader() && self.changes.applied_term() == vote.leader_id.term;
        let peers = self
            .peers
            .as_ref()
            .and_then(WeakPeers::upgrade)
            .filter(|_| leads && !self.quarantine.is_active());
        let peers = peers.ok_or_else(|| "this node does not lead the group".to_owned())?;

        {
            let receiver = self.raft.metrics();
            let metrics = receiver.borrow_watched();
            if !metrics
                .membership_config
                .membership()
                .nodes()
                .any(|(id, _)| *id == from)
            {
                return Err(format!("node {from} is no member of the group yet"));
            }

            // A state is installed when the log there has reached it, which a log that ends before this one begins never
            // does: openraft sends such a replica a snapshot, and this transfer would be in its way.
            let matched = metrics
                .replication
                .as_ref()
                .and_then(|matched| matched.get(&from))
                .and_then(Option::as_ref);
            if matched < metrics.purged.as_ref() {
                sometimes!("quarantine: log too far behind for a rebuild");
                return Err(format!(
                    "the log here begins after that of node {from}, which gets a snapshot first"
                ));
            }
        }

        if self.transfers.has(from) {
            return Err("a state is on its way".into());
        }

        let machine = self.machine.clone();
        let transfers = self.transfers.clone();
        let quarantine = self.quarantine.clone();
        let bytes_per_second = self.snapshot_bytes_per_second;
        let outgoing = OutgoingSnapshot {
            group: self.group,
            node: from,
            peers,
            machine,
            transfers,
            quarantine,
            bytes_per_second,
            transfer,
        };
        outgoing.send(vote, None).await.map_err(to_refusal)?;
        Ok(Bytes::new())
    }

    /// Replaces the state of this replica by the one that it asked for.
    async fn rebuild(
        &self,
        staged: StagedSnapshot,
        position: AppliedPosition,
    ) -> Result<(), String> {
        let state_index = position.applied.map(|applied| applied.index);
        let deadline = R::Instant::now() + COMMIT_TIMEOUT.get();

        // A state must not be ahead of what this replica knows to be committed.
        while self
            .raft
            .metrics()
            .borrow_watched()
            .last_applied
            .map(|applied| applied.index)
            < state_index
        {
            if R::Instant::now() >= deadline {
                return Err("the log here is behind the state".into());
            }
            R::sleep(
                Knob::near(
                    "consensus group peer calls: wait in rebuild",
                    Duration::from_millis(20),
                )
                .get(),
            )
            .await;
        }

        let rebuilt = self
            .raft
            .with_state_machine(move |applier| Box::pin(applier.rebuild(staged, position)))
            .await;
        rebuilt.map_err(to_refusal)?.map_err(to_refusal)
    }

    /// The leader says which digest most replicas have at a checkpoint. If it is another one here, this replica goes
    /// into quarantine.
    fn mismatch(&self, body: Bytes) -> Result<Bytes, String> {
        let (index, digest) = digests::read_mismatch(body).map_err(to_refusal)?;
        if self
            .digests
            .at(index)
            .is_some_and(|own_digest| own_digest != digest)
        {
            self.quarantine.begin(&digests::differs(index));
            self.changes.notify();
        }
        Ok(Bytes::new())
    }
}
