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
    /// Its place in the log.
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
    /// The store, which others may use, too.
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
    /// What applying an entry answers to its proposer.
    type Reply: Send + Sync + 'static;

    /// The position that came with the last apply. None before the first.
    ///
    /// # Errors
    /// If it cannot be read.
    fn applied(&self) -> Result<Option<Bytes>, StorageError>;

    /// The position as it would be after a crash now.
    ///
    /// # Errors
    /// If it cannot be read.
    fn durable(&self) -> Result<Option<Bytes>, StorageError>;

    /// Applies the first entries in order: at least one, and no more than the machine can hold the changes of. Stores the
    /// `position_after` their number together with the changes, in one batch, which survives a crash as a whole or not at
    /// all. Returns an element for each applied entry: its reply, if it has data.
    ///
    /// # Errors
    /// If the state cannot be kept; the node stops then. A refused command is a reply, not an error.
    fn apply(
        &self,
        entries: &[Entry],
        position_after: &dyn Fn(usize) -> Bytes,
    ) -> Result<Vec<Option<Self::Reply>>, StorageError>;

    /// Is told how long it took to apply so many entries.
    fn was_busy(&self, _entries: usize, _took: std::time::Duration) {}

    /// Makes everything applied so far durable. Blocks.
    ///
    /// # Errors
    /// If the medium failed.
    fn flush(&self) -> Result<(), StorageError>;

    /// Where the state is. A replica that is too far behind gets these rows from another one, byte for byte. So their
    /// keys are the same on all nodes. They do not begin with four bytes 0xff, which are this crate's.
    fn range(&self) -> StateRange;

    /// A hash of all rows in the range as they are now. It is equal on all nodes that have applied the same entries, on
    /// any store. Calls `taken` as soon as later changes no longer matter. Blocks for as long as it takes to read
    /// everything.
    ///
    /// # Errors
    /// If they cannot be read.
    fn digest(&self, taken: &mut dyn FnMut()) -> Result<u64, StorageError>;

    /// The replica is in quarantine for this reason, and its rows are about to be replaced or deleted. This is the last
    /// chance to keep them for an operator. May block, and may be called again for the same rows.
    fn keep_evidence(&self, _reason: &str) {}

    /// The rows were replaced by those of another replica. Whatever the machine remembers of the old ones is wrong now.
    ///
    /// # Errors
    /// If they cannot be read; the node stops then.
    fn replaced(&self) -> Result<(), StorageError>;
}

/// Reads the applied position that a machine answered.
pub(crate) fn read_position(
    stored: Result<Option<Bytes>, StorageError>,
) -> Result<AppliedPosition, StorageError> {
    stored?.map_or(Ok(AppliedPosition::default()), codec::read_position)
}
