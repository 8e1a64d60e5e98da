//! Bounds the bytes of committed entries that wait in memory to be applied.
//!
//! openraft reads the log ahead of the state machine, and limits that only by the number of entries. So beyond a budget it gets
//! [placeholders](super::large_entries), and the applier reads those commands when their turn has come.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use mainstay_base::{Knob, measure, sometimes};
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

use crate::log::group_log::GroupLog;
use crate::log::large_entries::{is_placeholder, placeholder};
use crate::wire::types::{LogEntry, command_bytes};

/// The budget of one group. The command that reaches it may exceed it.
const READ_AHEAD_BYTES: Knob<usize> =
    Knob::new("apply: bytes that are read ahead", 2 << 20, &[32 << 10]);

/// Counts the bytes of the commands that openraft has read and the applier has not taken yet.
#[derive(Default)]
pub(crate) struct ReadAhead(AtomicUsize);

impl ReadAhead {
    /// Returns what openraft is to hold of an entry: all of it while the budget lasts, and else its placeholder.
    pub fn admit(&self, entry: LogEntry) -> LogEntry {
        let bytes = command_bytes(&entry);

        // Only one reader at a time adds to the count, so it cannot rise between these two steps.
        if bytes > 0 && self.0.load(Ordering::Relaxed) >= READ_AHEAD_BYTES.get() {
            sometimes!("apply: command not read ahead");
            return placeholder(entry.log_id);
        }
        self.0.fetch_add(bytes, Ordering::Relaxed);
        entry
    }

    fn release(&self, entry: &LogEntry) {
        let bytes = command_bytes(entry);
        let held = self.0.fetch_sub(bytes, Ordering::Relaxed);
        debug_assert!(held >= bytes, "an entry is applied that was not admitted");
    }
}

/// Consecutive committed entries that openraft has read ahead, each with something that belongs to it.
pub(crate) struct Committed<T> {
    log: Arc<GroupLog>,
    entries: VecDeque<(LogEntry, T)>,
    /// The real entries for the first placeholders in `entries`.
    loaded: VecDeque<LogEntry>,
}

impl<T> Committed<T> {
    /// `entries` must have passed [`ReadAhead::admit`] of this log.
    pub fn new(log: Arc<GroupLog>, entries: VecDeque<(LogEntry, T)>) -> Self {
        measure!(
            "commands read ahead",
            entries
                .iter()
                .filter(|(entry, _)| !is_placeholder(entry))
                .map(|(entry, _)| command_bytes(entry))
                .sum()
        );

        Self {
            log,
            entries,
            loaded: VecDeque::new(),
        }
    }

    /// Takes the next entry, which is never a placeholder.
    pub async fn next<R: Runtime>(&mut self) -> Result<Option<(LogEntry, T)>, StorageError> {
        let Some((entry, attached)) = self.entries.pop_front() else {
            return Ok(None);
        };
        if !is_placeholder(&entry) {
            self.log.read_ahead().release(&entry);
            return Ok(Some((entry, attached)));
        }

        // One read also serves the placeholders that follow, as far as a chunk goes.
        let id = entry.log_id;
        if self.loaded.is_empty() {
            let following = self.entries.iter();
            let count = 1 + following
                .take_while(|(next, _)| is_placeholder(next))
                .count();
            let range = id.index..id.index + count as u64;
            self.loaded = self.log.clone().load_chunk::<R>(range).await?.into();
        }

        // Committed entries are never truncated, and are purged only after they were applied.
        match self.loaded.pop_front() {
            Some(loaded) if loaded.log_id == id => Ok(Some((loaded, attached))),
            _ => Err(StorageError::Io(format!(
                "the log no longer has entry {id}"
            ))),
        }
    }
}
