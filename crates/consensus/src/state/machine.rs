//! The state machine that a group's log is applied to, as this crate sees it: entries go in, replies come out.
//!
//! The machine also keeps the *applied position* for this crate: some bytes that say which entry was applied last. This
//! crate does not know what the entries' data mean, and the machine does not know what the position means.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_storage::{StateStore, StorageError};

use crate::wire::codec::{self, AppliedPosition};

/// One committed entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its index in the log.
    pub index: u64,
    /// The term of the leader that wrote it.
    pub term: u64,
    /// What was proposed. None for entries that the group makes itself, for a new leader or a change of members.
    pub data: Option<Bytes>,
}

/// Where a machine keeps its state: the keys of a store from `from` (inclusive) to `to` (exclusive). All of its rows
/// are there, also the applied position, and no rows of others.
#[derive(Clone)]
pub struct StateRange {
    /// The store, which other groups may share.
    pub store: Arc<dyn StateStore>,
    /// The first key.
    pub from: Vec<u8>,
    /// The first key that is not in it.
    pub to: Vec<u8>,
    /// The key of the applied position.
    pub mark: Vec<u8>,
}

/// A state to which committed entries are applied in order. A node has one for each of its groups.
pub trait Machine: Send + Sync + 'static {
    /// The result of applying an entry, which its proposer gets.
    type Reply: Send + Sync + 'static;

    /// The applied position that the last apply has stored. None before the first.
    ///
    /// # Errors
    /// If it cannot be read.
    fn applied(&self) -> Result<Option<Bytes>, StorageError>;

    /// The applied position that would survive a crash now.
    ///
    /// # Errors
    /// If it cannot be read.
    fn durable(&self) -> Result<Option<Bytes>, StorageError>;

    /// Applies a prefix of the entries, in order: at least one, and no more than the machine can hold the changes of.
    ///
    /// It must store `position_after(n)`, where `n` is the number of applied entries, in one batch with their changes. That batch survives
    /// a crash as a whole or not at all. Returns an element for each applied entry: its reply, if it has data.
    ///
    /// # Errors
    /// If the state cannot be kept; the node stops then. A refused command is a reply, not an error.
    fn apply(
        &self,
        entries: &[Entry],
        position_after: &dyn Fn(usize) -> Bytes,
    ) -> Result<Vec<Option<Self::Reply>>, StorageError>;

    /// Reports how long it took to apply so many entries, for the measurement of load.
    fn was_busy(&self, _entries: usize, _took: std::time::Duration) {}

    /// Makes everything applied so far durable. Blocks.
    ///
    /// # Errors
    /// If the medium failed.
    fn flush(&self) -> Result<(), StorageError>;

    /// The range of keys that holds the state. A replica that is too far behind gets these rows from another one, byte for byte. So their
    /// keys are the same on all nodes. They do not begin with four bytes 0xff, which are this crate's.
    fn range(&self) -> StateRange;

    /// A hash of all rows in the range as they are now. It is equal on all nodes that have applied the same entries, on
    /// any store. Calls `taken` as soon as later changes no longer matter. Blocks for as long as it takes to read
    /// everything.
    ///
    /// # Errors
    /// If they cannot be read.
    fn digest(&self, taken: &mut dyn FnMut()) -> Result<u64, StorageError>;

    /// Whether the rows as they are now may take part in a comparison of replicas. They must not while the machine knows that
    /// they may be wrong on a majority, since that would outvote the only sound replica. May block.
    ///
    /// # Errors
    /// If they cannot be read.
    fn may_be_compared(&self) -> Result<bool, StorageError> {
        Ok(true)
    }

    /// The replica is in quarantine for this reason, and its rows are about to be replaced or deleted. This is the last
    /// chance to keep them for an operator. May block, and may be called again for the same rows.
    fn keep_evidence(&self, _reason: &str) {}

    /// Reports that the rows were replaced by those of another replica. The machine must drop whatever it has cached of the old ones.
    ///
    /// # Errors
    /// If they cannot be read; the node stops then.
    fn replaced(&self) -> Result<(), StorageError>;
}

/// Decodes what [`Machine::applied`] or [`Machine::durable`] has returned.
pub(crate) fn read_position(
    stored: Result<Option<Bytes>, StorageError>,
) -> Result<AppliedPosition, StorageError> {
    stored?.map_or(Ok(AppliedPosition::default()), codec::read_position)
}
