//! When each node of a cluster last said that its disk is full. What follows from it is in `routing::full_disks`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_base::Knob;
use mainstay_runtime::Instant;

use crate::lock;

/// How long a disk counts as full after its node has last said so.
const FULL_FOR: Knob<Duration> = Knob::near("state full disks: full for", Duration::from_secs(3));

/// How long after that notice the node is given no group to lead. This is longer, because a disk at its limit is full and not
/// full in turns, as files are compacted.
const SPARED_FOR: Knob<Duration> =
    Knob::near("state full disks: spared for", Duration::from_secs(15));

/// The time of the last notice of a full disk, by node. It includes this node.
pub(crate) struct FullDisks<I>(Mutex<BTreeMap<u64, I>>);

impl<I> Default for FullDisks<I> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<I: Instant> FullDisks<I> {
    /// Records that a node says that its disk is full.
    pub(crate) fn heard(&self, node: u64, now: I) {
        lock(&self.0).insert(node, now);
    }

    /// The nodes that have no room.
    pub(crate) fn full(&self, now: I) -> Vec<u64> {
        self.within(FULL_FOR.get(), now)
    }

    /// The nodes that should lead nothing, if others can.
    pub(crate) fn spared(&self, now: I) -> Vec<u64> {
        self.within(SPARED_FOR.get(), now)
    }

    /// The nodes whose last notice is younger than `span`.
    fn within(&self, span: Duration, now: I) -> Vec<u64> {
        lock(&self.0)
            .iter()
            .filter(|(_, noticed_at)| now < **noticed_at + span)
            .map(|(node, _)| *node)
            .collect()
    }
}
