//! Why a group could not do what it was asked.
//!
//! A running group never returns a storage error: the node stops instead. Such an error is returned only while a
//! group starts, so that the caller can say what is wrong and refuse to serve.

use mainstay_storage::StorageError;

/// An error of a Raft group.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Another node leads, or no leader is known. Nothing was proposed.
    #[error("not the leader of the group{}", leader.map(|id| format!("; node {id} is")).unwrap_or_default())]
    NotLeader {
        /// The leader, if known.
        leader: Option<u64>,
    },
    /// Leadership changed after the entry was appended, so it may or may not be committed.
    #[error("leadership changed; whether the entry was committed is not known")]
    Unknown,
    /// Too many proposals are in flight, or another write barrier is raised. Nothing was proposed.
    #[error("too many proposals are under way ({pending} of at most {limit})")]
    Busy {
        /// Proposals, or bytes of them, under way.
        pending: usize,
        /// How many there may be.
        limit: usize,
    },
    /// A majority of the voters does not answer: nothing can be confirmed. Nothing was proposed.
    #[error("a majority of the group's voters does not answer")]
    NoQuorum,
    /// A change of the group's members, or of its leader, that cannot be made now.
    #[error("the group cannot be changed so: {0}")]
    Members(String),
    /// A proposal that is larger than what fits into a message. Nothing was proposed.
    #[error("a proposal must be at most {limit} bytes, got {bytes}")]
    TooLarge {
        /// Its size.
        bytes: usize,
        /// The most there may be.
        limit: usize,
    },
    /// The group was stopped.
    #[error("the group was stopped")]
    Stopped,
    /// What is stored does not allow the group to start.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// Settings that contradict each other.
    #[error("bad settings: {0}")]
    Settings(String),
}
