//! Replication gets a placeholder for a large entry, and reads the entry only when it can be sent.
//!
//! openraft reads first and waits afterwards. Each group would hold an entry for a follower that is down or slow, and read it again for each retry.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use mainstay_base::Knob;

use crate::wire::types::{Command, LogEntry, LogId, Payload, size};

/// An entry above this size gets a placeholder.
const LARGE_BYTES: Knob<usize> = Knob::new(
    "replication: bytes of an entry that is read late",
    1 << 20,
    &[1_024, 8_192],
);

/// The command of a placeholder. It is recognised by its address, so that no real command is taken for it.
static PLACEHOLDER: [u8; 1] = [0xff];

/// The ids and sizes of a log's large entries, by index. Those that an earlier process wrote are known only once they were read.
#[derive(Default)]
pub(crate) struct LargeEntries(BTreeMap<u64, (LogId, usize)>);

impl LargeEntries {
    /// Records the entry if it is large, and returns whether it is.
    pub fn note(&mut self, entry: &LogEntry) -> bool {
        let is_large =
            matches!(entry.payload, Payload::Normal(_)) && size(entry) > LARGE_BYTES.get();
        if is_large {
            self.0
                .insert(entry.log_id.index, (entry.log_id, size(entry)));
        }
        is_large
    }

    /// Forgets the entries outside of this range, after a purge or a truncation.
    pub fn retain(&mut self, range: Range<u64>) {
        self.0.retain(|index, _| range.contains(index));
    }

    /// The id and size of the first large entry at or after an index.
    pub fn next(&self, from: u64) -> Option<(LogId, usize)> {
        self.0.range(from..).next().map(|(_, entry)| *entry)
    }
}

/// Stands in for the entry with this id. It must be replaced before it is sent or applied.
pub(crate) fn placeholder(log_id: LogId) -> LogEntry {
    LogEntry {
        log_id,
        payload: Payload::Normal(Command(
            Bytes::from_static(&PLACEHOLDER),
            Default::default(),
        )),
    }
}

pub(crate) fn is_placeholder(entry: &LogEntry) -> bool {
    let Payload::Normal(command) = &entry.payload else {
        return false;
    };
    command.0.len() == 1 && command.0.as_ptr() == PLACEHOLDER.as_ptr()
}
