//! Tracks which appends the followers have acknowledged, in the order of sending. A linearizable read needs a quorum of
//! acknowledgements for appends that were sent after it began.
//!
//! openraft keeps such a record too, by the times of sending. This one is a second guard that needs no clock: a mistake in the first
//! would give stale reads and no other sign.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use mainstay_base::sync::lock;

/// The acknowledgements that a leader has received, for one group.
#[derive(Default)]
pub(crate) struct Confirmations {
    next: AtomicU64,
    /// By node, the term and the sequence number of the latest append in which it accepted this leader.
    latest: Mutex<BTreeMap<u64, (u64, u64)>>,
}

impl Confirmations {
    /// Returns a sequence number above all earlier ones, for an append that is about to be sent or a read that begins.
    pub(crate) fn next_sequence(&self) -> u64 {
        self.next.fetch_add(1, Ordering::SeqCst)
    }

    /// Records that a node has acknowledged the append with this sequence number.
    pub(crate) fn add(&self, node: u64, term: u64, sequence: u64) {
        let mut latest = lock(&self.latest);
        let known = latest.entry(node).or_default();

        // Answers can arrive out of order.
        *known = (term, sequence).max(*known);
    }

    /// Whether a majority of each set of voters has accepted `leader` in this term, in appends after `sequence`.
    pub(crate) fn has_quorum(
        &self,
        voter_sets: &[BTreeSet<u64>],
        leader: u64,
        term: u64,
        sequence: u64,
    ) -> bool {
        let latest = lock(&self.latest);
        let confirms = |id: &&u64| {
            let has_acknowledged = |(acknowledged_term, acknowledged_sequence): &(u64, u64)| {
                *acknowledged_term == term && *acknowledged_sequence > sequence
            };
            **id == leader || latest.get(*id).is_some_and(has_acknowledged)
        };

        voter_sets
            .iter()
            .all(|voters| 2 * voters.iter().filter(confirms).count() > voters.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quorum_needs_later_appends_of_the_same_term_in_each_set() {
        let (confirmations, joint) = (
            Confirmations::default(),
            [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 4, 5])],
        );
        let [before, read, after] = [(); 3].map(|()| confirmations.next_sequence());
        confirmations.add(2, 7, before);
        assert!(!confirmations.has_quorum(&joint[..1], 1, 7, read));
        confirmations.add(2, 7, after);
        confirmations.add(2, 7, before);
        assert!(confirmations.has_quorum(&joint[..1], 1, 7, read));
        assert!(
            !confirmations.has_quorum(&joint[..1], 1, 6, read),
            "the read index is of an earlier term"
        );
        assert!(
            !confirmations.has_quorum(&joint[..1], 9, 7, read),
            "a leader without a vote does not count"
        );
        assert!(!confirmations.has_quorum(&joint, 1, 7, read));
        confirmations.add(5, 7, after);
        assert!(confirmations.has_quorum(&joint, 1, 7, read));
    }
}
