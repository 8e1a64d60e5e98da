//! When each node of a cluster last said that its disk is full. What follows from it is in `routing::full_disks`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_base::Knob;
use mainstay_runtime::Instant;

use crate::lock;

/// A node that has not said it again for so long has room.
const FULL_FOR: Knob<Duration> = Knob::near("state full disks: full for", Duration::from_secs(3));

/// For so long it is given no group to lead. A disk at its limit has room and none in turns, as files are compacted.
const SPARED_FOR: Knob<Duration> =
    Knob::near("state full disks: spared for", Duration::from_secs(15));

/// By node, this one too.
pub(crate) struct FullDisks<I>(Mutex<BTreeMap<u64, I>>);

impl<I> Default for FullDisks<I> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<I: Instant> FullDisks<I> {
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

    fn within(&self, span: Duration, now: I) -> Vec<u64> {
        lock(&self.0)
            .iter()
            .filter(|(_, said)| now < **said + span)
            .map(|(node, _)| *node)
            .collect()
    }
}
