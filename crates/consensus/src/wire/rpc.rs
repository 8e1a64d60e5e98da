//! The wire form of Raft's calls between replicas of a group, and of their answers.
//!
//! A call is a version byte, a method byte, the group's number, and the method's fields in order; integers are
//! big-endian and of fixed width, log ids, votes and entries are as they are stored. A message is read whole or not at
//! all.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use mainstay_base::Knob;
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;
use openraft::raft::{AppendEntriesRequest, TransferLeaderRequest, VoteRequest, VoteResponse};

use crate::wire::codec::{self, Input};
use crate::wire::types::{LogEntry, LogId, Types, Vote};

const VERSION: u8 = 1;

/// The timeout of a request for a vote: a voter may have to wait for a sync that is under way, for another vote, and then for this
/// one.
pub(crate) const VOTE_TIMEOUT: Knob<Duration> = Knob::new(
    "consensus wire vote limit: vote within",
    Duration::from_secs(6),
    &[Duration::from_secs(7)],
);

/// The kinds of calls between replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Method {
    Append,
    Vote,
    PreVote,
    TransferLeader,
    SnapshotBegin,
    SnapshotPart,
    SnapshotEnd,
    /// Offers of a leader to quiesce its groups, many in one call.
    Quiesce,
    /// A quarantined replica asks the leader for its state.
    SendState,
    /// The leader asks for the digest of the rows at a checkpoint.
    Digest,
    /// The leader tells the digest that most replicas have there.
    DigestMismatch,
    /// A replica that starts asks for the last entry that is known to be committed.
    Committed,
}

/// A method's number on the wire is its index here, so new ones go at the end.
const METHODS: [Method; 12] = [
    Method::Append,
    Method::Vote,
    Method::PreVote,
    Method::TransferLeader,
    Method::SnapshotBegin,
    Method::SnapshotPart,
    Method::SnapshotEnd,
    Method::Quiesce,
    Method::SendState,
    Method::Digest,
    Method::DigestMismatch,
    Method::Committed,
];

/// Begins a call with its version, method and group. `capacity` is the room to reserve for its fields.
pub(crate) fn head(group: u32, method: Method, capacity: usize) -> BytesMut {
    debug_assert!(METHODS.contains(&method), "{method:?} has no number");
    let number = METHODS
        .iter()
        .position(|known| *known == method)
        .unwrap_or_default();

    let mut out = BytesMut::with_capacity(6 + capacity);
    out.put_u8(VERSION);
    out.put_u8(number as u8);
    out.put_u32(group);
    out
}

/// Splits a call into its group, its method, and the method's fields.
pub(crate) fn read_head(call: Bytes) -> Result<(u32, Method, Bytes), StorageError> {
    let mut input = Input::raw(call, "call");
    let version = input.u8()?;
    if version != VERSION {
        return Err(input.corrupt(&format!("expected version {VERSION}, got {version}")));
    }

    let method = input.u8()?;
    let Some(method) = METHODS.get(usize::from(method)).copied() else {
        return Err(input.corrupt(&format!("unknown method {method}")));
    };

    let group = input.u32()?;
    Ok((group, method, input.rest()))
}

/// The index that follows an entry's, or the first one.
fn next_index(before: Option<LogId>) -> u64 {
    before.map_or(0, |before| before.index.saturating_add(1))
}

/// Raft's AppendEntries request. Without entries it is a heartbeat.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Append {
    pub vote: Vote,
    /// The entry that precedes `entries`, which the follower must have.
    pub prev: Option<LogId>,
    pub commit: Option<LogId>,
    pub entries: Vec<LogEntry>,
}

impl Append {
    pub fn encode(&self, group: u32) -> Bytes {
        let size: usize = self.entries.iter().map(crate::wire::types::size).sum();
        let mut out = head(group, Method::Append, 96 + size);
        codec::put_vote(&mut out, &self.vote);
        codec::put_optional_log_id(&mut out, self.prev.as_ref());
        codec::put_optional_log_id(&mut out, self.commit.as_ref());

        out.put_u32(codec::length(self.entries.len()));
        for entry in &self.entries {
            // Each entry is preceded by its length, which is filled in once the entry is encoded.
            let at = out.len();
            out.put_u32(0);
            codec::put_entry(&mut out, entry);
            let length = codec::length(out.len() - at - 4);
            out[at..at + 4].copy_from_slice(&length.to_be_bytes());
        }
        out.freeze()
    }

    /// Decodes an AppendEntries call from a peer. Fails if it is malformed, or its entries do not follow `prev` in
    /// order.
    pub fn decode(body: Bytes) -> Result<Self, StorageError> {
        let mut input = Input::raw(body, "append call");
        let vote = input.vote()?;
        let prev = input.optional_log_id()?;
        let commit = input.optional_log_id()?;

        // Each entry takes at least the four bytes of its length, which bounds the count and so the allocation.
        let count = input.count(4)?;
        let mut entries: Vec<LogEntry> = Vec::with_capacity(count);
        let mut before = prev;
        for _ in 0..count {
            let entry = codec::read_entry(input.sized()?)?;

            // The log asserts that entries are consecutive and ascending, so a faulty peer must be stopped here.
            let is_out_of_order = entry.log_id.index != next_index(before)
                || before.is_some_and(|before| before >= entry.log_id);
            if is_out_of_order {
                return Err(input.corrupt(&format!("entry {} after {before:?}", entry.log_id)));
            }

            before = Some(entry.log_id);
            entries.push(entry);
        }

        input.end()?;
        Ok(Self {
            vote,
            prev,
            commit,
            entries,
        })
    }
}

impl<R: Runtime, P: Send + Sync + 'static> From<AppendEntriesRequest<Types<R, P>>> for Append {
    fn from(request: AppendEntriesRequest<Types<R, P>>) -> Self {
        let AppendEntriesRequest {
            vote,
            prev_log_id,
            entries,
            leader_commit,
        } = request;
        debug_assert!(
            entries
                .first()
                .is_none_or(|first| first.log_id.index == next_index(prev_log_id)),
            "the receiver refuses entries that do not follow the one that they are said to follow"
        );
        Self {
            vote,
            prev: prev_log_id,
            commit: leader_commit,
            entries,
        }
    }
}

impl<R: Runtime, P: Send + Sync + 'static> From<Append> for AppendEntriesRequest<Types<R, P>> {
    fn from(append: Append) -> Self {
        let Append {
            vote,
            prev,
            commit,
            entries,
        } = append;
        Self {
            vote,
            prev_log_id: prev,
            entries,
            leader_commit: commit,
        }
    }
}

const DONE: u8 = 0;
const CONFLICT: u8 = 1;
const HIGHER_VOTE: u8 = 2;

/// A follower's answer to an [`Append`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AppendReply {
    /// The entries are durable at the follower.
    Done,
    /// The follower lacks the entry that precedes them.
    Conflict,
    /// The follower has this later vote, so the sender no longer leads.
    HigherVote(Vote),
}

impl AppendReply {
    pub fn encode(self) -> Bytes {
        let mut out = BytesMut::with_capacity(18);
        match self {
            Self::Done => out.put_u8(DONE),
            Self::Conflict => out.put_u8(CONFLICT),
            Self::HigherVote(vote) => {
                out.put_u8(HIGHER_VOTE);
                codec::put_vote(&mut out, &vote);
            }
        }
        out.freeze()
    }

    pub fn decode(answer: Bytes) -> Result<Self, StorageError> {
        let mut input = Input::raw(answer, "append answer");
        let reply = match input.u8()? {
            DONE => Self::Done,
            CONFLICT => Self::Conflict,
            HIGHER_VOTE => Self::HigherVote(input.vote()?),
            other => return Err(input.corrupt(&format!("unknown outcome {other}"))),
        };
        input.end()?;
        Ok(reply)
    }
}

/// A request for a vote or a pre-vote.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Candidacy {
    pub vote: Vote,
    pub last_log_id: Option<LogId>,
    /// Whether a leader has handed over to the candidate. Voters then grant the vote although they still hear their leader.
    pub is_transfer: bool,
}

impl Candidacy {
    pub fn encode(&self, group: u32, method: Method) -> Bytes {
        debug_assert!(
            matches!(method, Method::Vote | Method::PreVote),
            "{method:?} has other fields"
        );

        let mut out = head(group, method, 48);
        codec::put_vote(&mut out, &self.vote);
        codec::put_optional_log_id(&mut out, self.last_log_id.as_ref());
        out.put_u8(self.is_transfer.into());
        out.freeze()
    }

    pub fn decode(body: Bytes) -> Result<Self, StorageError> {
        let mut input = Input::raw(body, "vote call");
        let candidacy = Self {
            vote: input.vote()?,
            last_log_id: input.optional_log_id()?,
            is_transfer: input.flag()?,
        };
        input.end()?;
        Ok(candidacy)
    }

    /// The request for the openraft of a voter that has the vote `held`.
    ///
    /// openraft lets a transfer override the lease only if it names the leader that the voter follows. The message does
    /// not say which leader has handed over, so it counts as that one. A late transfer can thus cost an election, but
    /// nothing more, since no read relies on a lease.
    pub fn for_voter<R: Runtime, P: Send + Sync + 'static>(
        self,
        held: Option<Vote>,
    ) -> VoteRequest<Types<R, P>> {
        VoteRequest {
            vote: self.vote,
            last_log_id: self.last_log_id,
            leadership_transfer_from: held.filter(|_| self.is_transfer),
        }
    }
}

impl<R: Runtime, P: Send + Sync + 'static> From<VoteRequest<Types<R, P>>> for Candidacy {
    fn from(request: VoteRequest<Types<R, P>>) -> Self {
        Self {
            vote: request.vote,
            last_log_id: request.last_log_id,
            is_transfer: request.leadership_transfer_from.is_some(),
        }
    }
}

pub(crate) fn vote_answer<R: Runtime, P: Send + Sync + 'static>(
    answer: &VoteResponse<Types<R, P>>,
) -> Bytes {
    let mut out = BytesMut::with_capacity(48);
    codec::put_vote(&mut out, &answer.vote);
    out.put_u8(answer.vote_granted.into());
    codec::put_optional_log_id(&mut out, answer.last_log_id.as_ref());
    out.freeze()
}

pub(crate) fn read_vote_answer<R: Runtime, P: Send + Sync + 'static>(
    answer: Bytes,
) -> Result<VoteResponse<Types<R, P>>, StorageError> {
    let mut input = Input::raw(answer, "vote answer");
    let vote = input.vote()?;
    let granted = input.flag()?;
    let last_log_id = input.optional_log_id()?;
    input.end()?;

    Ok(VoteResponse {
        vote,
        vote_granted: granted,
        last_log_id,
    })
}

/// The answer to a transfer of leadership, if the node has accepted it.
pub(crate) const TRANSFER_BEGUN: u8 = 0;
/// The answer if it has not.
pub(crate) const TRANSFER_REFUSED: u8 = 1;

/// Encodes a leader's request that another voter take over.
pub(crate) fn transfer<R: Runtime, P: Send + Sync + 'static>(
    group: u32,
    request: &TransferLeaderRequest<Types<R, P>>,
) -> Bytes {
    let mut out = head(group, Method::TransferLeader, 56);
    codec::put_vote(&mut out, request.from_leader());
    out.put_u64(*request.to_node_id());
    codec::put_optional_log_id(&mut out, request.last_log_id());
    out.freeze()
}

pub(crate) fn read_transfer<R: Runtime, P: Send + Sync + 'static>(
    body: Bytes,
) -> Result<TransferLeaderRequest<Types<R, P>>, StorageError> {
    let mut input = Input::raw(body, "transfer call");
    let from = input.vote()?;
    let to = input.u64()?;
    let request = TransferLeaderRequest::new(from, to, input.optional_log_id()?);
    input.end()?;
    Ok(request)
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::wire::types::{Command, LeaderId, Payload};

    type C = Types<mainstay_runtime_tokio::TokioRuntime, ()>;

    fn leaders() -> impl Strategy<Value = LeaderId> {
        (any::<u64>(), any::<u64>()).prop_map(|(term, node_id)| LeaderId { term, node_id })
    }

    fn log_ids() -> impl Strategy<Value = LogId> {
        (leaders(), any::<u64>()).prop_map(|(leader_id, index)| LogId { leader_id, index })
    }

    fn votes() -> impl Strategy<Value = Vote> {
        (leaders(), any::<bool>()).prop_map(|(leader_id, committed)| Vote {
            leader_id,
            committed,
        })
    }

    fn entries() -> impl Strategy<Value = LogEntry> {
        (log_ids(), vec(any::<u8>(), 0..50)).prop_map(|(log_id, data)| {
            let payload = if data.is_empty() {
                Payload::Blank
            } else {
                Payload::Normal(Command(data.into(), Default::default()))
            };
            LogEntry { log_id, payload }
        })
    }

    /// The same entries one after the other, behind `before`.
    fn in_order(entries: Vec<LogEntry>, mut before: Option<LogId>) -> Vec<LogEntry> {
        let mut placed = Vec::new();
        for mut entry in entries {
            if before.is_some_and(|before| before.index == u64::MAX) {
                break;
            }
            entry.log_id.index = next_index(before);
            entry.log_id.leader_id =
                before.map_or(entry.log_id.leader_id, |before| before.leader_id);
            before = Some(entry.log_id);
            placed.push(entry);
        }
        placed
    }

    #[test]
    fn entries_with_a_gap_or_out_of_order_are_refused() {
        let at = |term, index| LogId {
            leader_id: LeaderId { term, node_id: 1 },
            index,
        };
        let append = |prev, at: &[LogId]| {
            let entries = at
                .iter()
                .map(|log_id| LogEntry {
                    log_id: *log_id,
                    payload: Payload::Blank,
                })
                .collect();
            let vote = Vote {
                leader_id: LeaderId {
                    term: 9,
                    node_id: 1,
                },
                committed: true,
            };
            let (_, _, body) = read_head(
                Append {
                    vote,
                    prev,
                    commit: None,
                    entries,
                }
                .encode(1),
            )
            .expect("is a call");
            Append::decode(body)
        };
        assert!(append(Some(at(2, 7)), &[at(2, 8), at(3, 9)]).is_ok());
        assert!(append(None, &[at(0, 0)]).is_ok());
        assert!(append(None, &[at(1, 1)]).is_err(), "the first is missing");
        assert!(append(Some(at(2, 7)), &[at(2, 9)]).is_err(), "a gap");
        assert!(
            append(Some(at(2, 7)), &[at(2, 8), at(2, 8)]).is_err(),
            "the same twice"
        );
        assert!(
            append(Some(at(2, 7)), &[at(1, 8)]).is_err(),
            "of an earlier term"
        );
    }

    proptest! {
        #[test]
        fn calls_and_answers_come_back(
            vote in votes(), prev in prop::option::of(log_ids()), commit in prop::option::of(log_ids()),
            entries in vec(entries(), 0..5), group: u32, flag: bool, to: u64,
        ) {
            let entries = in_order(entries, prev);
            let append = Append { vote, prev, commit, entries };
            let (found, method, body) = read_head(append.encode(group)).expect("is a call");
            prop_assert_eq!((found, method), (group, Method::Append));
            prop_assert_eq!(Append::decode(body), Ok(append));
            for answer in [AppendReply::Done, AppendReply::Conflict, AppendReply::HigherVote(vote)] {
                prop_assert_eq!(AppendReply::decode(answer.encode()), Ok(answer));
            }
            let request = Candidacy { vote, last_log_id: prev, is_transfer: flag };
            let (_, method, body) = read_head(request.encode(group, Method::PreVote)).expect("is a call");
            prop_assert_eq!(method, Method::PreVote);
            prop_assert_eq!(Candidacy::decode(body), Ok(request));
            let answer = VoteResponse::<C> { vote, vote_granted: flag, last_log_id: prev };
            prop_assert_eq!(read_vote_answer::<_, ()>(vote_answer(&answer)), Ok(answer));
            let request = TransferLeaderRequest::<C>::new(vote, to, prev);
            let (_, _, body) = read_head(transfer(group, &request)).expect("is a call");
            let found = read_transfer::<mainstay_runtime_tokio::TokioRuntime, ()>(body).expect("is a call");
            prop_assert_eq!((found.from_leader(), found.to_node_id(), found.last_log_id()), (&vote, &to, prev.as_ref()));
        }

        #[test]
        fn garbage_is_refused_and_never_panics(garbage in vec(any::<u8>(), 0..120)) {
            let bytes = Bytes::from(garbage);
            let _ = read_head(bytes.clone());
            let _ = Append::decode(bytes.clone());
            let _ = AppendReply::decode(bytes.clone());
            let _ = Candidacy::decode(bytes.clone());
            let _ = read_vote_answer::<mainstay_runtime_tokio::TokioRuntime, ()>(bytes.clone());
            let _ = read_transfer::<mainstay_runtime_tokio::TokioRuntime, ()>(bytes);
        }
    }
}
