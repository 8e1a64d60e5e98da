//! Replication gets a placeholder for a large entry, and reads the entry only when it can be sent.
//!
//! openraft reads first and waits afterwards. Each group would hold an entry for a follower that is down or slow, and read it again for each retry.

use std::collections::BTreeMap;
use std::ops::Range;

use bytes::Bytes;
use mainstay_base::Knob;

use crate::wire::types::{Command, LogEntry, LogId, Payload, size};

const LARGE_BYTES: Knob<usize> = Knob::new(
    "replication: bytes of an entry that is read late",
    1 << 20,
    &[1_024, 8_192],
);

/// Known by its address, so that no command is taken for it.
static PLACEHOLDER: [u8; 1] = [0xff];

/// Their ids and sizes by index. Those of an earlier process are known once they were read.
#[derive(Default)]
pub(crate) struct LargeEntries(BTreeMap<u64, (LogId, usize)>);

impl LargeEntries {
    /// Returns whether the entry is large.
    pub fn note(&mut self, entry: &LogEntry) -> bool {
        let is_large =
            matches!(entry.payload, Payload::Normal(_)) && size(entry) > LARGE_BYTES.get();
        if is_large {
            self.0
                .insert(entry.log_id.index, (entry.log_id, size(entry)));
        }
        is_large
    }

    pub fn retain(&mut self, range: Range<u64>) {
        self.0.retain(|index, _| range.contains(index));
    }

    /// The first at or after an index.
    pub fn next(&self, from: u64) -> Option<(LogId, usize)> {
        self.0.range(from..).next().map(|(_, entry)| *entry)
    }
}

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
    matches!(&entry.payload, Payload::Normal(command) if command.0.len() == 1 && command.0.as_ptr() == PLACEHOLDER.as_ptr())
}
