//! openraft's network: its calls to a group's other members become calls of the node's [`Peers`].
//!
//! Appends are pipelined: several are on their way to a peer at the same time, and they arrive and are answered in
//! order. A peer that is too far behind gets the state instead of entries, see [`crate::state::snapshot`].
//!
//! If a peer does not have an entry that it acknowledged to this very leader, it was started from an old copy of
//! its directory. It is sent what it lacks at once, and operators are told. Until it has caught up, [`super::commit_floor`]
//! limits its vote.

use std::collections::BTreeMap;
use std::future::Future;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::{FutureExt, Stream, StreamExt, stream};
use mainstay_base::sync::lock;
use mainstay_base::{Knob, measure, sometimes};
use mainstay_runtime::{Instant, Quota, Reservation, Runtime, Select2, select2};
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AnyError, OptionalSend, RaftNetworkFactory, RaftNetworkV2};

use crate::Machine;
use crate::group::confirmations::Confirmations;
use crate::group::forgotten_terms::{ForgottenTerms, vote_to_adopt};
use crate::group::lazy_followers::LazyFollowers;
use crate::group::{commit_notices, divergence};
use crate::log::SYNC_MAX;
use crate::log::group_log::GroupLog;
use crate::log::large_entries::is_placeholder;
use crate::peer::{LARGE_FRAME_BYTES, PeerError, Peers, RAFT_SERVICE};
use crate::state::quarantine::Quarantine;
use crate::state::snapshot::{OutgoingSnapshot, Transfers};
use crate::wire::rpc::{self, Append, AppendReply, Candidacy, Method, VOTE_TIMEOUT};
use crate::wire::types::{Address, Data, LeaderId, LogEntry, LogId, Snapshot, Types, Vote, size};

/// The most appends that are in flight to one peer.
const PIPELINE: Knob<usize> = Knob::new("replication: appends in flight", 8, &[2, 32]);
/// The timeout of an append, after which its entries are sent again. A slow disk needs less, also if it has to persist a
/// new leader's vote first. A peer that is gone is noticed sooner, since its connection is silent.
const APPEND_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus group network: append within",
    Duration::from_secs(6),
);
/// The timeout of a heartbeat. The next one to that peer waits for it, and must come before the peer's election timeout.
const HEARTBEAT_TIMEOUT: Knob<Duration> = Knob::near(
    "consensus wire vote limit: heartbeat within",
    Duration::from_millis(700),
);

const _: () = assert!(
    3 * SYNC_MAX.production().as_millis() < APPEND_TIMEOUT.production().as_millis(),
    "a slow disk would get all entries again"
);

/// The timeout of an append of this size. A large one gets a second more for each MiB, or a slow link would be sent it
/// again and again.
fn append_timeout(bytes: usize) -> Duration {
    APPEND_TIMEOUT.get()
        + Duration::from_secs((bytes.saturating_sub(LARGE_FRAME_BYTES.get()) >> 20) as u64)
}

/// Makes openraft's clients for the other members.
pub(crate) struct Network<R: Runtime, M: Machine> {
    pub group: u32,
    pub log: Arc<GroupLog>,
    /// None for the group of a single node.
    pub peers: Option<Peers<R>>,
    pub machine: Arc<M>,
    pub transfers: Arc<Transfers>,
    pub quarantine: Arc<Quarantine>,
    pub snapshot_bytes_per_second: u64,
    pub commit_notice_delay_max: Duration,
    pub pending_purge: Arc<PendingPurge>,
    pub sent: Arc<LastSendTimes<R>>,
    pub confirmations: Arc<Confirmations>,
    pub forgotten_terms: Arc<ForgottenTerms>,
    /// The last acknowledgement of each peer. It is kept here because it must outlive openraft's clients.
    pub acknowledged: BTreeMap<u64, Arc<LastAck>>,
    /// The memory quota of large appends in flight.
    pub appends: Quota,
    pub lazy: Arc<LazyFollowers<R, M>>,
}

/// Lets the log be purged though a slow peer still needs the entries.
///
/// openraft does not purge entries while it sends them. To a peer that is always slower than the writers it always
/// sends some, so the log would grow without end. In that case the sending is made to fail. Then openraft purges the
/// log, and sends the peer the whole state.
#[derive(Default)]
pub(crate) struct PendingPurge(Mutex<PurgeTarget>);

#[derive(Default)]
struct PurgeTarget {
    /// The last index that was to be purged.
    requested_upto: u64,
    /// Entries before this index are not sent any more.
    unsendable_before: u64,
}

impl PendingPurge {
    fn with<T>(&self, with: impl FnOnce(&mut PurgeTarget) -> T) -> T {
        with(&mut lock(&self.0))
    }

    /// Notes a request to purge the log up to `upto`, while it is purged up to `purged`. If the previous request was not
    /// carried out yet, its entries are not sent any more.
    pub fn ask(&self, purged: u64, upto: u64) {
        self.with(|target| {
            if purged < target.requested_upto {
                target.unsendable_before = target.requested_upto + 1;
            }
            target.requested_upto = upto;
        });
    }

    /// Whether this entry must not be sent any more, because a purge waits for it.
    fn is_due(&self, index: u64) -> bool {
        self.with(|target| index < target.unsendable_before)
    }
}

/// When each peer was last sent something, which is as good as a heartbeat.
///
/// The time of the last proposal would not do: a peer whose disk is slow has so many appends to answer that it is sent
/// none for seconds.
pub(crate) struct LastSendTimes<R: Runtime>(Mutex<BTreeMap<u64, R::Instant>>);

impl<R: Runtime> Default for LastSendTimes<R> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<R: Runtime> LastSendTimes<R> {
    fn record(&self, node: u64) {
        lock(&self.0).insert(node, R::Instant::now());
    }

    /// The time since which each of these nodes was sent something: the earliest of their last sends. None if one of them
    /// was never sent anything.
    pub fn to_all(&self, mut nodes: impl Iterator<Item = u64>) -> Option<R::Instant> {
        let sent = lock(&self.0);
        let first = *sent.get(&nodes.next()?)?;
        nodes.try_fold(first, |earliest, node| {
            sent.get(&node).map(|at| earliest.min(*at))
        })
    }
}

/// The last entry that a follower has acknowledged to a leader. The leader keeps one for each peer, and a follower one for
/// itself. An acknowledgement holds for one leader id only.
#[derive(Default)]
pub(crate) struct LastAck(Mutex<Option<(LeaderId, Option<LogId>)>>);

impl LastAck {
    /// Gives access to the last entry acknowledged to `leader`. What was acknowledged to another leader is dropped first.
    fn with<T>(&self, leader: LeaderId, access: impl FnOnce(&mut Option<LogId>) -> T) -> T {
        let mut last_ack = lock(&self.0);
        if last_ack.is_none_or(|(acked_leader, _)| acked_leader != leader) {
            *last_ack = Some((leader, None));
        }

        access(last_ack.as_mut().map_or(&mut None, |(_, last)| last))
    }

    /// Records that the log up to `entry` was acknowledged to `leader`.
    pub fn add(&self, leader: LeaderId, entry: Option<LogId>) {
        self.with(leader, |last| *last = entry.max(*last));
    }

    fn forget(&self) {
        *lock(&self.0) = None;
    }

    /// Whether `entry` was acknowledged to `leader`. A follower that lacks such an entry has lost it.
    pub fn has(&self, leader: LeaderId, entry: LogId) -> bool {
        self.with(leader, |last| *last >= Some(entry))
    }
}

/// openraft's client for one peer. Its fields are copied from [`Network`].
pub(crate) struct Peer<R: Runtime, M: Machine> {
    id: u64,
    /// Whether openraft sends heartbeats through this client, and nothing else.
    is_for_heartbeats: bool,
    /// Whether the last append got no answer. Then the next one goes alone, as a probe.
    is_failing: AtomicBool,
    group: u32,
    log: Arc<GroupLog>,
    peers: Option<Peers<R>>,
    machine: Arc<M>,
    transfers: Arc<Transfers>,
    quarantine: Arc<Quarantine>,
    snapshot_bytes_per_second: u64,
    commit_notice_delay_max: Duration,
    pending_purge: Arc<PendingPurge>,
    sent: Arc<LastSendTimes<R>>,
    confirmations: Arc<Confirmations>,
    forgotten_terms: Arc<ForgottenTerms>,
    acknowledged: Arc<LastAck>,
    appends: Quota,
    lazy: Arc<LazyFollowers<R, M>>,
}

/// The follower's answer to an append, or the failure of the call.
type AppendOutcome<C> = Result<AppendResult<C>, RPCError<C>>;
/// Shorthand for the openraft types of a group.
type T<R, M> = Types<R, <M as Machine>::Reply>;

impl<R: Runtime, M: Machine> RaftNetworkFactory<T<R, M>> for Network<R, M> {
    type Network = Peer<R, M>;

    /// Creates openraft's client for the member `id`. Its address from the membership is used only if none is known.
    async fn new_client(&mut self, id: u64, address: &Address) -> Peer<R, M> {
        if let Some(peers) = &self.peers
            && peers.address(id).is_none()
            && !address.0.is_empty()
        {
            peers.set_address(id, address.0.clone());
        }

        Peer {
            id,
            is_for_heartbeats: false,
            is_failing: AtomicBool::new(false),
            group: self.group,
            log: self.log.clone(),
            peers: self.peers.clone(),
            machine: self.machine.clone(),
            transfers: self.transfers.clone(),
            quarantine: self.quarantine.clone(),
            snapshot_bytes_per_second: self.snapshot_bytes_per_second,
            commit_notice_delay_max: self.commit_notice_delay_max,
            pending_purge: self.pending_purge.clone(),
            sent: self.sent.clone(),
            confirmations: self.confirmations.clone(),
            forgotten_terms: self.forgotten_terms.clone(),
            acknowledged: self.acknowledged.entry(id).or_default().clone(),
            appends: self.appends.clone(),
            lazy: self.lazy.clone(),
        }
    }

    async fn new_heartbeat_client(&mut self, id: u64, address: &Address) -> Peer<R, M> {
        Peer {
            is_for_heartbeats: true,
            ..self.new_client(id, address).await
        }
    }
}

/// Translates a failed call for openraft, which backs off after `Unreachable` and retries at once after `Network`.
pub(crate) fn failed<R: Runtime, P: Send + Sync + 'static>(
    error: &PeerError,
) -> RPCError<Types<R, P>> {
    let text = AnyError::error(error.to_string());
    match error {
        PeerError::TimedOut => RPCError::Network(NetworkError::new(&text)),
        PeerError::Unreachable(_) | PeerError::Lost(_) | PeerError::Refused(_) => {
            RPCError::Unreachable(Unreachable::new(&text))
        }
    }
}

/// Calls the Raft service of a node. Fails at once if this node has no peers or has withdrawn from them.
async fn call<R: Runtime>(
    peers: Option<Peers<R>>,
    node: u64,
    message: Bytes,
    timeout: Duration,
) -> Result<Bytes, PeerError> {
    match peers {
        Some(peers) if peers.is_withdrawn() => {
            Err(PeerError::Unreachable("this node is withdrawn".into()))
        }
        Some(peers) => peers.call(node, RAFT_SERVICE, message, timeout).await,
        None => Err(PeerError::Unreachable(
            "the group has no way to peers".into(),
        )),
    }
}

/// Alerts operators that a follower lacks entries which it has acknowledged.
fn report_loss<R: Runtime>(peers: &Peers<R>, node: u64) {
    let address = peers.address(node).unwrap_or_default();
    peers.note(format!(
        "the node at {address} had lost entries that it acknowledged, and is sent them again. Was it started from an old \
         copy of its data directory, or does its disk ignore fsync? Either can lose acknowledged writes; never \
         put a copy back, since a node whose disk is lost is rebuilt from the others"
    ));
}

/// Tells openraft that the follower lacks this entry. Followers give no hint where their log matches, so openraft searches.
fn conflict<R: Runtime, P: Send + Sync + 'static>(log_id: LogId) -> AppendError<Types<R, P>> {
    AppendError::Conflict { log_id, hint: None }
}

/// The error for an answer that cannot be decoded.
fn garbled<R: Runtime, P: Send + Sync + 'static>(
    error: impl std::error::Error,
) -> RPCError<Types<R, P>> {
    RPCError::Network(NetworkError::new(&AnyError::error(error.to_string())))
}

impl<R: Runtime, M: Machine> Peer<R, M> {
    /// Whether a call to this peer would be sent.
    fn has_route(&self) -> bool {
        self.peers
            .as_ref()
            .is_some_and(|peers| peers.has_route(self.id))
    }

    /// Prepares an append for sending. Returns the memory reserved for it if it is large, waiting for that if need be.
    ///
    /// In place of a large entry, openraft gets a placeholder from the log. This replaces it by the entry from disk.
    /// The placeholder stays if the follower is down or the entry is gone, and [`Self::append`] then fails.
    async fn prepare(&self, entries: &mut Vec<LogEntry>) -> Option<Reservation> {
        let Some(id) = entries
            .first()
            .filter(|first| is_placeholder(first))
            .map(|first| first.log_id)
        else {
            return self
                .appends
                .reserve_if_large(self.id, entries.iter().map(size).sum())
                .await;
        };

        let has_route = self.has_route();
        let (_, bytes) = self.log.tail().large.next(id.index).filter(|_| has_route)?;
        let memory = self.appends.reserve_if_large(self.id, bytes).await;

        match Box::pin(self.log.clone().load_chunk::<R>(id.index..id.index + 1)).await {
            Ok(read) if read.first().is_some_and(|entry| entry.log_id == id) => *entries = read,
            Ok(_) => {}
            // This stops the node if the group has started.
            Err(error) => drop(self.log.health().failed(error)),
        }
        memory
    }

    /// Sends an append; the future owns all that it needs. It is queued when it is first polled.
    fn append(
        &self,
        request: AppendEntriesRequest<T<R, M>>,
    ) -> impl Future<Output = AppendOutcome<T<R, M>>> + Send + use<R, M> {
        let peers = self.peers.clone();
        let node = self.id;
        let group = self.group;
        let is_heartbeat = self.is_for_heartbeats;
        let acknowledged = self.acknowledged.clone();
        let pending_purge = self.pending_purge.clone();
        let sent = self.sent.clone();
        let confirmations = self.confirmations.clone();

        async move {
            let mut append = Append::from(request);
            // openraft does not purge entries while it sends them. Failing here lets an overdue purge go ahead, and the
            // follower then gets a snapshot.
            if append
                .entries
                .first()
                .is_some_and(|first| pending_purge.is_due(first.log_id.index))
            {
                sometimes!("replication: follower too far behind for the log");
                let behind = format!("node {node} is too far behind and must take the whole state");
                return Err(RPCError::Network(NetworkError::new(&AnyError::error(
                    behind,
                ))));
            }

            if append.entries.iter().any(is_placeholder) {
                sometimes!("replication: large entry not read for a follower");
                return Err(failed(&PeerError::Unreachable(format!(
                    "node {node} is down, or its next entry is gone"
                ))));
            }

            let last = append
                .entries
                .last()
                .map(|entry| entry.log_id)
                .or(append.prev);
            sent.record(node);
            // If the follower has acknowledged `prev` to this leader, a conflict means that it has lost entries. This
            // is checked before the append is sent: an acknowledgement that comes meanwhile may be newer than the
            // answer.
            let must_match = append
                .prev
                .is_some_and(|prev| acknowledged.has(append.vote.leader_id, prev));

            let message = append.encode(group);
            measure!("append", message.len());
            // The message has a copy of the entries, so their memory is freed before the wait.
            drop(std::mem::take(&mut append.entries));

            let timeout = if is_heartbeat {
                HEARTBEAT_TIMEOUT.get()
            } else {
                append_timeout(message.len())
            };
            // A linearizable read counts only the answers to appends that were sent after it began, hence the number.
            let sequence = confirmations.next_sequence();
            let answer = call(peers.clone(), node, message, timeout).await;
            let answer = answer.map_err(|error| {
                if let Some(peers) = &peers {
                    // This alerts operators if the follower refused the append because its log has diverged.
                    divergence::report(peers, group, node, &error);
                }
                failed(&error)
            })?;
            let reply = AppendReply::decode(answer).map_err(garbled)?;

            // A conflict, too, confirms that the peer still follows this leader.
            if !matches!(reply, AppendReply::HigherVote(_)) {
                confirmations.add(node, append.vote.leader_id.term, sequence);
            }

            Ok(match reply {
                AppendReply::Done => {
                    acknowledged.add(append.vote.leader_id, last);
                    Ok(last)
                }
                AppendReply::HigherVote(vote) => {
                    sometimes!("replication: append met a higher vote");
                    // A later vote for this very node is one that it has forgotten. It is replaced, or openraft would
                    // resume that leadership without an election.
                    let vote = vote_to_adopt::<R>(vote, append.vote.leader_id);
                    Err(AppendError::HigherVote(vote))
                }
                AppendReply::Conflict => match append.prev {
                    Some(prev) if must_match => {
                        sometimes!("replication: follower has lost acknowledged entries");
                        acknowledged.forget();
                        if let Some(peers) = &peers {
                            report_loss(peers, node);
                        }
                        Err(conflict(prev))
                    }
                    Some(prev) => {
                        sometimes!("replication: follower's log does not match");
                        Err(conflict(prev))
                    }
                    None => {
                        return Err(garbled(std::io::Error::other(
                            "a conflict before the first entry",
                        )));
                    }
                },
            })
        }
    }

    /// Sends a request for a vote or a pre-vote, and decodes the answer.
    async fn ask_vote(
        &self,
        method: Method,
        request: Candidacy,
    ) -> Result<VoteResponse<T<R, M>>, RPCError<T<R, M>>> {
        let message = request.encode(self.group, method);
        let answer = call(self.peers.clone(), self.id, message, VOTE_TIMEOUT.get())
            .await
            .map_err(|error| failed(&error))?;
        rpc::read_vote_answer(answer).map_err(garbled)
    }
}

impl<R: Runtime, M: Machine> RaftNetworkV2<T<R, M>> for Peer<R, M> {
    type SnapshotData = Data;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<T<R, M>>,
        _: RPCOption,
    ) -> AppendOutcome<T<R, M>> {
        self.append(request).await
    }

    /// Sends openraft's appends to the follower, several at a time, and returns their answers in order.
    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        _: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<AppendResult<T<R, M>>, RPCError<T<R, M>>>>, RPCError<T<R, M>>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<T<R, M>>> + OptionalSend + Unpin + 'static,
    {
        let peer = &*self;

        // openraft reads the log for each append that it is asked for, and begins anew after each failure. So nothing is read
        // for a follower that is down, and only one append at a time for one that has failed.
        if !peer.has_route() {
            sometimes!(
                !peer.is_for_heartbeats,
                "replication: log not read for a follower that is down"
            );
            let down = PeerError::Unreachable(format!("node {} is down", peer.id));
            return Box::pin(async move { Err(failed(&down)) });
        }
        let is_probe = peer.is_failing.load(Ordering::Relaxed);
        let input = input.take(if is_probe { 1 } else { usize::MAX });

        // A stream whose next entries are purged would ask for them without end, so it is ended. A heartbeat may look the
        // same, and is the last of its stream.
        let input = Box::pin(stream::unfold(
            Some((input, None)),
            move |state| async move {
                let (mut input, pause) = state?;
                // openraft reads the log only when it is asked, so the next append has all that came meanwhile.
                if let Some(pause) = pause {
                    R::sleep(pause).await;
                }

                let request = input.next().await?;
                let is_stale =
                    request.entries.is_empty() && request.prev_log_id < peer.log.tail().purged();
                // On a busy leader, a follower that commits do not need gets its next append after a pause.
                let pause = request
                    .entries
                    .last()
                    .and_then(|last| peer.lazy.pause(peer.id, last.log_id.index));
                Some((request, (!is_stale).then_some((input, pause))))
            },
        ));

        // An append without entries only tells a commit, which the next entries may tell instead.
        let input = commit_notices::thinned::<R, _>(
            input,
            |request| request.entries.is_empty(),
            peer.commit_notice_delay_max,
        );

        // Appends are prepared one after the other, so that they stay in order and nothing more is read while one waits for
        // memory.
        let input = input.then(move |mut request| async move {
            (peer.prepare(&mut request.entries).await, request)
        });

        // The memory stays reserved until the append is answered.
        let send = move |(memory, request)| peer.append(request).inspect(move |_| drop(memory));
        let answers = input
            .map(send)
            .buffered(PIPELINE.get())
            .inspect(|answer| peer.is_failing.store(answer.is_err(), Ordering::Relaxed));
        Box::pin(async move { Ok(Box::pin(answers) as BoxStream<'s, _>) })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<T<R, M>>,
        _: RPCOption,
    ) -> Result<VoteResponse<T<R, M>>, RPCError<T<R, M>>> {
        let mut request = Candidacy::from(request);
        let candidate = request.vote.leader_id;
        if self.forgotten_terms.withholds(candidate) {
            let reason = "this node may have led in that term before";
            return Err(failed(&PeerError::Unreachable(reason.into())));
        }

        // The withheld candidacy may have been for a transfer, which voters grant although they hear their leader.
        request.is_transfer |= self.forgotten_terms.follows_skip(candidate);

        let mut answer = self.ask_vote(Method::Vote, request).await?;
        answer.vote = vote_to_adopt::<R>(answer.vote, candidate);

        Ok(answer)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<T<R, M>>,
        _: RPCOption,
    ) -> Result<VoteResponse<T<R, M>>, RPCError<T<R, M>>> {
        self.ask_vote(Method::PreVote, request.into()).await
    }

    /// Sends this replica's whole state to the follower, and returns the follower's vote. openraft's snapshot has only
    /// a position; the rows are read from the store while they are sent.
    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<T<R, M>>, StreamingError<T<R, M>>> {
        let Some(peers) = self.peers.clone() else {
            let no_peers = AnyError::error("the group has no way to peers");
            return Err(StreamingError::Unreachable(Unreachable::new(&no_peers)));
        };

        let outgoing = OutgoingSnapshot {
            group: self.group,
            node: self.id,
            peers,
            machine: self.machine.clone(),
            transfers: self.transfers.clone(),
            quarantine: self.quarantine.clone(),
            bytes_per_second: self.snapshot_bytes_per_second,
            transfer: R::random() as u64,
        };

        match select2(
            cancel,
            outgoing.send(vote, snapshot.meta.last_log_id.map(|id| id.index)),
        )
        .await
        {
            Select2::First(closed) => Err(StreamingError::Closed(closed)),
            Select2::Second(Ok(receiver_vote)) => Ok(SnapshotResponse::new(vote_to_adopt::<R>(
                receiver_vote,
                vote.leader_id,
            ))),
            Select2::Second(Err(error)) => {
                sometimes!("snapshot: transfer failed at the sender");
                Err(StreamingError::Unreachable(Unreachable::new(
                    &AnyError::error(error.to_string()),
                )))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<T<R, M>>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<T<R, M>>, RPCError<T<R, M>>> {
        let message = rpc::transfer(self.group, &request);
        let answer = call(self.peers.clone(), self.id, message, APPEND_TIMEOUT.get())
            .await
            .map_err(|error| failed(&error))?;

        match answer.first() {
            Some(&rpc::TRANSFER_BEGUN) => Ok(Ok(())),
            Some(_) => Ok(Err(TransferLeaderError::LogNotFlushed {
                expected: request.last_log_id().copied(),
                actual: None,
            })),
            None => Err(garbled(std::io::Error::other("an empty answer"))),
        }
    }
}
