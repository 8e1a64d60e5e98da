//! Log retention for the archive: how much of each group's log must not be purged yet.
//!
//! One node archives, and only it knows its progress. Another may have to take over at any time, so every node keeps
//! the log of the last minutes.

use std::sync::Mutex;

use mainstay_base::{Duration, Timestamp};

use crate::lock;

/// Every node keeps the entries that were logged within this time, and at most those of twice as long.
const KEEP_FOR: Duration = Duration::from_secs(600);

/// The last indexes of all groups at two past times, and in the archive.
#[derive(Default)]
pub(crate) struct LogRetention(Mutex<Marks>);

/// Each list has a log index for every group, by the group's number.
#[derive(Default)]
struct Marks {
    /// The last indexes at the mark before `newer`, which is at least [`KEEP_FOR`] ago.
    older: Vec<u64>,
    /// The last indexes at the latest mark.
    newer: Vec<u64>,
    /// When the latest mark was set.
    since: Option<Timestamp>,
    /// The last indexes in the archive. Only the node that writes the archive knows them.
    upto: Option<Vec<u64>>,
    preflight_error: Option<String>,
}

impl LogRetention {
    /// Records up to which entry the archive has each group. Pass `None` when this node no longer writes the archive.
    pub(crate) fn note_archived(&self, upto: Option<Vec<u64>>) {
        lock(&self.0).upto = upto;
    }

    /// Why this node could not write the archive.
    pub(crate) fn preflight_error(&self) -> Option<String> {
        lock(&self.0).preflight_error.clone()
    }

    pub(crate) fn note_preflight_error(&self, preflight_error: Option<String>) {
        lock(&self.0).preflight_error = preflight_error;
    }

    /// After which entry each group's log must be kept, given the groups' `last` entries; a group without a number
    /// keeps all. A node that is to write the archive and does not know its progress yet keeps everything. So does one
    /// that started recently.
    pub(crate) fn keep_after(&self, now: Timestamp, last: Vec<u64>, is_writer: bool) -> Vec<u64> {
        let mut marks = lock(&self.0);
        let last_mark = *marks.since.get_or_insert(now);
        if now - last_mark >= KEEP_FOR {
            marks.since = Some(now);
            marks.older = std::mem::replace(&mut marks.newer, last);
        }

        match &marks.upto {
            Some(upto) => upto.clone(),
            None if is_writer => Vec::new(),
            None => marks.older.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minutes_of_the_log_stay_unless_it_is_known_what_is_archived() {
        let retention = LogRetention::default();
        let keep = |minutes: i64, is_writer| {
            retention.keep_after(
                Timestamp::from_parts(minutes * 60, 0),
                vec![minutes.unsigned_abs()],
                is_writer,
            )
        };
        for minutes in [100, 109, 110, 119] {
            assert_eq!(
                keep(minutes, false),
                [0_u64; 0],
                "a node that started lately keeps all"
            );
        }
        assert_eq!(
            (keep(120, false), keep(129, false), keep(130, false)),
            (vec![110], vec![110], vec![120])
        );
        assert_eq!(keep(131, true), [0_u64; 0]);
        retention.note_archived(Some(vec![7]));
        assert_eq!((keep(132, true), keep(133, false)), (vec![7], vec![7]));
        retention.note_archived(None);
        assert_eq!(keep(134, false), [120]);
    }
}
