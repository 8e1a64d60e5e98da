//! Brings a call to the leader of a group, wherever that is. Any node takes any call.
//!
//! This node may be wrong about who leads, and a leader may die while it works on a call. Then the call goes to the
//! next leader, with the same command id, so that the client sees latency and not an error. What a call does is written
//! in its own [`LeaderCall::run`].

use std::future::Future;
use std::pin::Pin;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::peer::{self, Answer, Call, answer, call};
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;
use mainstay_base::{Knob, features, sometimes};
use mainstay_consensus::PeerError;
use mainstay_consensus::peer::{CALL_SERVICE, WAIT_SERVICE};
use mainstay_engine::Error;
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use mainstay_shard::METADATA_GROUP;
use prost::Message;

use crate::groups::{self, UnchangedReplica};
use crate::metrics::Role;
use crate::node::Node;
use crate::peer_messages::Wire;
use crate::state::health::Impairment;
use crate::state::slots::Place;

/// How much longer than its own wait limit a call looks for a leader.
const SEEK_TIMEOUT: Knob<Duration> =
    Knob::near("routing leader calls: seek within", Duration::from_secs(10));

/// This node is cut off if no majority has answered it for the first time, and still has not after the second.
const CUT_OFF_AFTER: Knob<Duration> = Knob::near(
    "routing leader calls: cut off after",
    Duration::from_secs(2),
);
const CUT_OFF_FOR: Knob<Duration> =
    Knob::near("routing leader calls: cut off for", Duration::from_secs(1));

/// The pause between two attempts.
const PAUSE: Knob<Duration> = Knob::near("routing leader calls: pause", Duration::from_millis(25));
/// The pause of a long poll that finds no room on a connection. It is longer, since there are thousands of them then.
const CROWDED_PAUSE: Knob<Duration> = Knob::near(
    "routing leader calls: crowded pause",
    Duration::from_millis(250),
);
/// Below [`features::LONG_POLL_SERVICE`], long polls may take so many percent of a connection's calls.
const LONG_POLLS_PERCENT: usize = 50;
/// Workers' polls that find no room then are made as short polls, up to this share: the callers who fill the connection
/// may be waiting for those very workers.
const SHORT_POLLS_PERCENT: usize = 75;
const SHORT_POLL: Knob<Duration> =
    Knob::near("routing leader calls: short poll", Duration::from_millis(5));
/// How many redirects are followed without a pause. More of them mean that nodes name each other.
const PROMPT_REDIRECTS: usize = 3;

/// A call that the leader of a group carries out, whichever node it was made at.
pub(crate) trait LeaderCall: Clone + Send + Sync + 'static {
    /// The operation in the metrics of calls between nodes.
    const NAME: &'static str;
    /// Which of Temporal's services the operation would belong to.
    const ROLE: Role = Role::History;
    /// Whether the answer must not be older than the call. Then the leader makes sure that it still leads before it reads.
    const READS: bool = true;
    /// Whether it is a long poll, if its caller gives it time to wait.
    const WAITS: bool = true;
    /// Its response.
    type Response: Wire + 'static;

    /// The workflow, schedule, job or group that the call is about, and so its leader.
    fn place(&self) -> Place;

    /// The call as another node is sent it.
    fn message(&self) -> call::Call;

    /// Carries the call out. This node leads the group meanwhile.
    fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> impl Future<Output = Result<Self::Response, Error>> + Send;

    /// The answer, if an earlier attempt may have had an effect. One that holds errors passes them through [`of_repetition`].
    fn response_of_repetition(answer: Self::Response) -> Self::Response {
        answer
    }
}

/// One attempt at a call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Attempt {
    /// The group whose leader this node is.
    pub(crate) group: u32,
    /// How long the caller still waits.
    pub(crate) time_left: Duration,
    /// Whether an earlier attempt may have had an effect.
    pub(crate) may_repeat: bool,
}

/// Carries a call out at its leader. Looks for the leader as long as it takes, but at most [`SEEK_TIMEOUT`] beyond `may_wait`. A node that
/// is cut off from the others gives up sooner, so that its caller asks another.
/// `may_wait` is how long the call itself may wait there, as a long poll does.
pub(crate) async fn at_leader<R: Runtime, C: LeaderCall>(
    node: &Node<R>,
    call: C,
    may_wait: Duration,
) -> Result<C::Response, Error> {
    let place = call.place();
    if node.is_single_node() {
        return on_single_node(node, &call, may_wait).await;
    }

    // The search is boxed, or it would be most of the future of every call.
    match select2(Box::pin(seek(node, &call, may_wait)), cut_off(node, place)).await {
        Select2::First(result) => result,
        Select2::Second(()) => {
            sometimes!("routing: node cut off from the majority");
            let reason = match node.state().health.impairment() {
                Some(impairment) if impairment.stops_service() => {
                    format!("this node cannot serve ({})", impairment.problem())
                }
                _ => "this node cannot reach a majority of the nodes (quorum)".into(),
            };
            Err(Error::Unavailable(format!(
                "{reason}; call another node, or try again"
            )))
        }
    }
}

/// Carries a call out on a node without a cluster. The call waits and tries again while a split has frozen its slot
/// between two shards, or while this node does not act as the shard's leader. A single node's commands have no ids, so
/// one is repeated only after its shard has refused it.
async fn on_single_node<R: Runtime, C: LeaderCall>(
    node: &Node<R>,
    call: &C,
    may_wait: Duration,
) -> Result<C::Response, Error> {
    let place = call.place();
    let begun = R::Instant::now();
    let mut attempt = Attempt {
        group: node.group_at(place),
        time_left: may_wait,
        may_repeat: false,
    };

    loop {
        let group = attempt.group;
        if node.state().leads(group) && !node.is_frozen(place, group) {
            let work = Box::pin(async {
                // The slot is checked again inside, since `led` notices only a freeze that comes after it has begun.
                if C::READS {
                    ensure_served(node, place, group)?;
                }
                call.clone().run(node, attempt).await
            });
            // `led` ends a read with `Error::Moved` if this node stops acting as the shard's leader meanwhile.
            let result = if C::READS {
                led(node, group, work).await
            } else {
                work.await
            };
            match result {
                // A refused command has had no effect, so only the next attempt of a read counts as a repetition.
                Err(Error::Moved) => attempt.may_repeat = C::READS,
                result => return outcome::<C>(result, attempt.may_repeat),
            }
        }

        sometimes!("routing: call of a single node waits for a split");
        if begun.elapsed() >= may_wait + SEEK_TIMEOUT.get() || node.is_stopped() {
            return Err(Error::Unavailable(format!(
                "shard {group} is handing slots over in a split; try again"
            )));
        }
        R::sleep(PAUSE.get()).await;
        attempt.group = node.group_at(place);
        attempt.time_left = may_wait.saturating_sub(begun.elapsed());
    }
}

/// Carries a call out as the leader of its group, until it is done or leadership ends.
pub(crate) async fn carry_out<R: Runtime, C: LeaderCall>(
    node: &Node<R>,
    call: C,
    attempt: Attempt,
) -> Result<C::Response, Error> {
    let work: Pin<Box<dyn Future<Output = Result<C::Response, Error>> + Send + '_>> = if C::READS {
        Box::pin(async move {
            let replica = UnchangedReplica::from_now(node, attempt.group)?;
            confirm(node, attempt.group).await?;
            ensure_served(node, call.place(), attempt.group)?;

            // The leadership may end at any moment, and a snapshot may then replace the rows under the reader.
            let response = call.run(node, attempt).await;
            replica.ensure(node).and(response)
        })
    } else {
        Box::pin(call.run(node, attempt))
    };
    led(node, attempt.group, work).await
}

/// Resolves when this node has been unable to do anything in a group for a while.
async fn cut_off<R: Runtime>(node: &Node<R>, place: Place) {
    loop {
        node.state().health.cut_off.notified().await;
        if is_cut_off(node, node.group_at(place)) {
            R::sleep(CUT_OFF_FOR.get()).await;
            if is_cut_off(node, node.group_at(place)) {
                return;
            }
        }
    }
}

/// Whether this node [is cut off](is_cut_off) from at least one group.
pub(crate) fn is_any_cut_off<R: Runtime>(node: &Node<R>) -> bool {
    let Some(peers) = node.peers() else {
        return false;
    };
    // Usually this node reaches all others, and then no group needs a look.
    let reaches_all = peers.nodes().into_iter().all(|id| reaches(node, id));
    is_out_of_service(node)
        || (!reaches_all && (0..node.group_count()).any(|group| is_cut_off(node, group)))
}

/// Whether a partial failure keeps all new entries from this node.
fn is_out_of_service<R: Runtime>(node: &Node<R>) -> bool {
    let impairment = node.state().health.impairment();
    impairment.is_some_and(Impairment::stops_service)
}

/// Whether a node has answered this one lately.
pub(crate) fn reaches<R: Runtime>(node: &Node<R>, id: u64) -> bool {
    let answered = || node.peers().and_then(|peers| peers.contact(id).answered);
    id == node.id() || answered().is_some_and(|answered| answered.elapsed() <= CUT_OFF_AFTER.get())
}

/// Whether this node and those that it reaches have no majority of a group's voters, or it gets no entries at all.
pub(crate) fn is_cut_off<R: Runtime>(node: &Node<R>, group: u32) -> bool {
    // A node without a replica of the group does not know the voters. Every node has a replica of the metadata group.
    let group = if node.has_replica(group) {
        group
    } else {
        METADATA_GROUP
    };
    let Ok(voters) = node.group(group).map(|group| group.members().voters) else {
        return false;
    };
    if is_out_of_service(node) {
        return true;
    }

    let reached = voters.iter().filter(|id| reaches(node, **id)).count();
    !voters.is_empty() && 2 * reached <= voters.len()
}

/// Tries a call at one supposed leader after the other, until one answers or [`SEEK_TIMEOUT`] beyond `may_wait` has passed.
async fn seek<R: Runtime, C: LeaderCall>(
    node: &Node<R>,
    call: &C,
    may_wait: Duration,
) -> Result<C::Response, Error> {
    let place = call.place();
    let begun = R::Instant::now();
    // The leader that the last redirect has named.
    let mut hint = None;
    // Whether an earlier attempt may have had an effect, so that the next one is a repetition.
    let mut may_repeat = false;
    let mut tries = 0;
    let mut last_group = None;

    loop {
        let me = node.id();
        let group = node.group_at(place);
        if last_group.replace(group).is_some_and(|last| last != group) {
            sometimes!("routing: call redirected after a split");
            hint = None;
        }

        let leader = hint
            .take()
            .filter(|id| *id != me)
            .or_else(|| groups::known_leader(node, group));
        // A node without a replica of the group does not hear who leads it. So it asks a node with a replica, which
        // knows the leader, or else any member, which knows such a node.
        let leader = leader
            .or_else(|| node.some_replica(group, tries))
            .or_else(|| any_other_member(node, tries));
        tries += 1;

        let left = may_wait.saturating_sub(R::Instant::now() - begun);
        if node.is_frozen(place, group) {
            sometimes!("routing: call waits for a slot that is moving");
            // The slot is between two groups. The call waits until the new one serves it.
        } else if node.state().leads(group) {
            let attempt = Attempt {
                group,
                time_left: left,
                may_repeat,
            };
            match carry_out(node, call.clone(), attempt).await {
                Err(Error::Moved) => {
                    sometimes!("routing: leadership lost during a local call");
                    may_repeat = true;
                }
                result => return outcome::<C>(result, may_repeat),
            }
        } else if let Some(leader) = leader.filter(|leader| *leader != me) {
            let options = CallOptions {
                group,
                place,
                timeout: left + SEEK_TIMEOUT.get(),
                is_long_poll: C::WAITS && !left.is_zero(),
                ..CallOptions::for_node(C::NAME, C::ROLE, left)
            };
            let reply = call_group::<_, C::Response>(node, leader, call.message(), options);
            match select2(reply, groups::another_leader(node, group, leader)).await {
                Select2::First(Ok(PeerReply::Done(result))) => {
                    return outcome::<C>(result, may_repeat);
                }
                // The asked node may say that it leads itself: it does so in a moment, when it has applied the entries
                // before its term. A node that lost its leadership may have put the command into the log before.
                Select2::First(Ok(PeerReply::Moved {
                    leader: next,
                    is_not_attempted,
                })) => {
                    sometimes!("routing: call redirected to another leader");
                    hint = next.filter(|next| *next != leader);
                    may_repeat |= !is_not_attempted;
                }
                // The call was never sent.
                Select2::First(Err(PeerError::Unreachable(_))) => {}
                Select2::First(Err(_)) | Select2::Second(()) => {
                    sometimes!("routing: call repeated after an unknown outcome");
                    may_repeat = true;
                }
            }
        }

        if R::Instant::now() - begun >= may_wait + SEEK_TIMEOUT.get() || node.is_stopped() {
            sometimes!("routing: no leader answered in time");
            return Err(Error::Unavailable(format!(
                "shard {group} has no leader that answers; try again"
            )));
        }
        if hint.is_none() || tries > PROMPT_REDIRECTS {
            pause(node, group).await;
        }
    }
}

/// What the caller is told of the last attempt.
fn outcome<C: LeaderCall>(
    result: Result<C::Response, Error>,
    may_repeat: bool,
) -> Result<C::Response, Error> {
    if may_repeat {
        result.map(C::response_of_repetition).map_err(of_repetition)
    } else {
        result
    }
}

/// The error, if an earlier attempt may have had an effect. A leader refuses for overload or a full disk before it looks
/// for that attempt's outcome, and clients take RESOURCE_EXHAUSTED to mean that nothing happened.
pub(crate) fn of_repetition(error: Error) -> Error {
    use ResourceExhaustedCause::{PersistenceStorageLimit, SystemOverloaded};
    match error {
        Error::ResourceExhausted {
            cause: SystemOverloaded | PersistenceStorageLimit,
            message,
        } => Error::Unavailable(format!(
            "an earlier attempt may have taken effect, and the next was refused: {message}"
        )),
        other => other,
    }
}

/// Any other member, a different one at each attempt.
fn any_other_member<R: Runtime>(node: &Node<R>, tries: usize) -> Option<u64> {
    // All known nodes count, not only the founders: all of them may have been replaced.
    let mut others = node.peers()?.nodes();
    // One that has withdrawn may still believe that it leads, and never respond.
    let withdrawn = node.state().health.now().withdrawn;
    others.retain(|id| reaches(node, *id) && !withdrawn.contains(id));
    others.get(tries % others.len().max(1)).copied()
}

/// Waits a little, or until the leader changes.
async fn pause<R: Runtime>(node: &Node<R>, group: u32) {
    match node.group(group) {
        Ok(group) => drop(select2(group.leadership_changed(), R::sleep(PAUSE.get())).await),
        // The group is being opened.
        Err(_) => R::sleep(PAUSE.get()).await,
    }
}

/// Does something as the leader of a group, until it is done or leadership ends.
pub(crate) async fn led<R: Runtime, T: Send>(
    node: &Node<R>,
    group: u32,
    work: impl Future<Output = Result<T, Error>> + Send,
) -> Result<T, Error> {
    if !node.state().leads(group) {
        return Err(Error::Moved);
    }
    match select2(work, groups::leadership_lost(node, group)).await {
        // The replica here is damaged. The next leader has sound rows.
        Select2::First(Err(_)) if groups::is_quarantined(node, group) => Err(Error::Moved),
        Select2::First(result) => result,
        Select2::Second(()) => Err(Error::Moved),
    }
}

/// Makes sure that the group serves the slot of a read. The caller's table of slots may be older or newer than the one
/// here, and then the read would see the frozen rows of a split's source, or a replica of its target that lags.
fn ensure_served<R: Runtime>(node: &Node<R>, place: Place, group: u32) -> Result<(), Error> {
    let has_moved = matches!(place, Place::Slot(_))
        && (node.group_at(place) != group || node.is_frozen(place, group));
    if has_moved {
        sometimes!("routing: read refused for a slot that has moved");
        return Err(Error::Moved);
    }
    Ok(())
}

/// Makes sure that this node leads the group now, and has applied all that was committed.
async fn confirm<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), Error> {
    node.group(group)?
        .read_index()
        .await
        .map_err(|_| Error::Moved)?;
    // A quarantined replica lacks rows of entries that it counts as applied.
    if groups::is_quarantined(node, group) {
        Err(Error::Moved)
    } else {
        Ok(())
    }
}

/// Calls another node for what only that node can answer. `operation`: its name in metrics, and Temporal's service for it.
pub(crate) fn call_node<R: Runtime, T: Wire>(
    node: &Node<R>,
    to: u64,
    operation: (&'static str, Role),
    call: call::Call,
    timeout: Duration,
) -> impl Future<Output = Result<PeerReply<T>, PeerError>> + Send {
    let (name, role) = operation;
    call_group(node, to, call, CallOptions::for_node(name, role, timeout))
}

/// Lets a worker's poll wait for up to `may_wait` at the node `to`, which owns its queue. The call's timeout is longer,
/// so that an answer at the end of the wait still arrives.
pub(crate) async fn poll_at_node<R: Runtime>(
    node: &Node<R>,
    to: u64,
    poll: peer::Poll,
    may_wait: Duration,
) -> Result<PeerReply<peer::Given>, PeerError> {
    // If the connection has no room for more long polls, the poll waits only briefly. It is still made, since the
    // callers that fill the connection may be waiting for this very worker. From `SHORT_POLLS_PERCENT` on it counts as
    // a long poll again, which `call_group` does not send on such a connection.
    let is_short =
        (LONG_POLLS_PERCENT..SHORT_POLLS_PERCENT).contains(&shared_percent_in_use(node, to));
    let may_wait = if is_short {
        may_wait.min(SHORT_POLL.get())
    } else {
        may_wait
    };
    let options = CallOptions {
        timeout: may_wait + SEEK_TIMEOUT.get(),
        is_long_poll: !is_short,
        ..CallOptions::for_node("PollTaskQueue", Role::Matching, may_wait)
    };

    match call_group(node, to, call::Call::Poll(poll), options).await? {
        // An empty answer would end the worker's poll. An error has it tried again.
        PeerReply::Done(Ok(peer::Given { offer: None })) if is_short => {
            Err(delay_long_poll::<R>(CROWDED_PAUSE.get()).await)
        }
        answer => Ok(answer),
    }
}

/// How many percent of the connection to a node are in use, if long polls must share it with other calls. Otherwise 0.
fn shared_percent_in_use<R: Runtime>(node: &Node<R>, to: u64) -> usize {
    match node.peers() {
        Some(peers) if node.level().now() < features::LONG_POLL_SERVICE => peers.percent_in_use(to),
        _ => 0,
    }
}

/// Waits, and returns the error of a long poll that found no room on the connection.
async fn delay_long_poll<R: Runtime>(pause: Duration) -> PeerError {
    sometimes!("routing: long poll held back below feature level 3");
    R::sleep(pause).await;
    PeerError::Unreachable("too many long polls wait at it".into())
}

/// How another node is called.
struct CallOptions {
    /// The group that it is expected to lead, and what the call is about.
    group: u32,
    place: Place,
    /// The labels of the call's metrics.
    name: &'static str,
    role: Role,
    /// How long the other node may wait for something to happen.
    may_wait: Duration,
    /// The timeout of the response.
    timeout: Duration,
    is_long_poll: bool,
}

impl CallOptions {
    /// For a call to the node itself, whatever it leads.
    fn for_node(name: &'static str, role: Role, timeout: Duration) -> Self {
        Self {
            group: METADATA_GROUP,
            place: Place::Group(METADATA_GROUP),
            name,
            role,
            may_wait: timeout,
            timeout,
            is_long_poll: false,
        }
    }
}

/// Sends a call to another node once, and decodes its answer.
fn call_group<R: Runtime, T: Wire>(
    node: &Node<R>,
    to: u64,
    call: call::Call,
    options: CallOptions,
) -> impl Future<Output = Result<PeerReply<T>, PeerError>> + Send {
    let CallOptions {
        group,
        place,
        name,
        role,
        may_wait,
        timeout,
        is_long_poll,
    } = options;
    let measured = node.state().meter.calls.begin(name, role);
    let begun = R::Instant::now();

    let within_ms = u64::try_from(may_wait.as_millis()).unwrap_or(u64::MAX);
    // The slot is sent plus one, so that 0 means a call without a slot.
    let slot_and_one = match place {
        Place::Slot(slot) => u32::from(slot) + 1,
        Place::Group(_) => 0,
    };
    let principal = node.principal().cloned();
    let service = if is_long_poll && node.level().now() >= features::LONG_POLL_SERVICE {
        WAIT_SERVICE
    } else {
        CALL_SERVICE
    };

    // The message is encoded before the future is made, which would be as large as the largest message otherwise.
    let call: Bytes = Call {
        group,
        within_ms,
        slot_and_one,
        principal,
        call: Some(call),
    }
    .encode_to_vec()
    .into();

    async move {
        let Some(peers) = node.peers() else {
            return Err(PeerError::Unreachable("this node has no cluster".into()));
        };
        // A long poll that shares a crowded connection is not sent, so that other calls still find room.
        let answer = if is_long_poll && shared_percent_in_use(node, to) >= LONG_POLLS_PERCENT {
            Err(delay_long_poll::<R>(CROWDED_PAUSE.get().min(may_wait)).await)
        } else {
            peers.call(to, service, call, timeout).await
        };
        measured.ended(R::Instant::now() - begun, answer.is_err());
        answer.map(read_answer)
    }
}

/// What a node answered.
pub(crate) enum PeerReply<T> {
    Done(Result<T, Error>),
    /// The asked node does not lead the group, or does not own the queue. Perhaps it knows who does.
    Moved {
        leader: Option<u64>,
        /// Whether the call is certain to have had no effect.
        is_not_attempted: bool,
    },
}

impl<T> PeerReply<T> {
    /// For calls to a node itself: if it says that another node is responsible, the caller gets `Moved`.
    pub(crate) fn result(self) -> Result<T, Error> {
        match self {
            Self::Done(result) => result,
            Self::Moved { .. } => Err(Error::Moved),
        }
    }
}

/// Decodes another node's answer to a call: a result, a refusal, or a redirect to the leader that it knows, if any. An
/// answer that cannot be decoded becomes an internal error.
fn read_answer<T: Wire>(bytes: Bytes) -> PeerReply<T> {
    let unreadable = |error: prost::DecodeError| {
        Error::Internal(format!("a node's response cannot be decoded: {error}"))
    };
    match Answer::decode(bytes).map(|answer| answer.answer) {
        Ok(Some(answer::Answer::Done(done))) => {
            PeerReply::Done(T::of_wire(done).map_err(unreadable))
        }
        Ok(Some(answer::Answer::Refused(refusal))) => PeerReply::Done(Err(refusal.into())),
        Ok(Some(answer::Answer::Moved(peer::Moved {
            leader,
            is_not_attempted,
        }))) => PeerReply::Moved {
            leader: (leader != 0).then_some(leader),
            is_not_attempted,
        },
        Ok(None) => PeerReply::Done(Err(Error::Internal(
            "a node's response is of a newer version".into(),
        ))),
        Err(error) => PeerReply::Done(Err(unreadable(error))),
    }
}
