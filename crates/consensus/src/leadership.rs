//! Whether this node may act as the leader of a group.
//!
//! A new leader knows everything that was committed before it only when it has applied the first entry of its own term.
//! Until then it must not answer reads or carry out effects. The applier reports the term of the last entry that it
//! applied.

use std::sync::atomic::{AtomicU64, Ordering};

use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// Whether this node leads a group, and in which term.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Leadership {
    /// The current term, as far as this node knows.
    pub term: u64,
    /// Whether this node leads it and has applied an entry of it, and with that everything that was committed before.
    pub leading: bool,
}

/// Wakes the tasks that wait for a change of a group's leadership.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    applied_term: AtomicU64,
    /// Counts the beginning and the end of each replacement of the state.
    pub installs: AtomicU64,
    changed: Notify,
}

impl Changes {
    /// Records that an entry of this term was applied. The first of a term can make this node the acting leader.
    pub fn applied(&self, term: u64) {
        if self.applied_term.fetch_max(term, Ordering::AcqRel) < term {
            self.changed.notify_waiters();
        }
    }

    pub fn applied_term(&self) -> u64 {
        self.applied_term.load(Ordering::Acquire)
    }

    /// Reports that the leader, the members or the quarantine may have changed.
    pub fn notify(&self) {
        self.changed.notify_waiters();
    }

    /// Resolves at the next change after this call.
    pub fn next(&self) -> Notified<'_> {
        self.changed.notified()
    }
}
