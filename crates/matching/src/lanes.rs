//! The tasks and pollers of a queue, separated into a *lane* for each worker version. A task only meets pollers of its own lane.
//!
//! Most queues have one lane: that of unversioned workers.

use std::collections::BTreeMap;

use mainstay_base::sometimes;

use crate::queue::{Order, TaskTraits};
use crate::types::{Poller, VersionKey};

/// A lane's index within its queue.
pub type LaneNumber = u32;

/// The lane of unversioned tasks and pollers, which every queue has.
pub const UNVERSIONED_LANE: LaneNumber = 0;

/// Where a waiting poller is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    pub lane: LaneNumber,
    /// The poller's arrival number. Lower numbers have waited longer.
    pub arrival: u64,
}

/// One version's tasks and pollers.
#[derive(Default)]
pub struct Lane {
    pub version: VersionKey,
    pub tasks: BTreeMap<Order, TaskTraits>,
    /// The pollers, by arrival number.
    pub waiting: BTreeMap<u64, Poller>,
}

impl Lane {
    fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.waiting.is_empty()
    }
}

/// All lanes of a queue, by their numbers.
pub struct Lanes {
    lanes: Vec<Lane>,
}

impl Lanes {
    pub fn new() -> Self {
        Self {
            lanes: vec![Lane::default()],
        }
    }

    /// Returns the lane of a version, and opens one if it has none.
    ///
    /// An idle lane is reused, so there are never more lanes than versions that were in use at once. The caller must therefore put its task or
    /// poller into the lane before it opens another.
    pub fn open(&mut self, version: VersionKey) -> LaneNumber {
        if version == 0 {
            return UNVERSIONED_LANE;
        }

        let versioned = || self.lanes.iter().enumerate().skip(1);
        let existing = versioned()
            .find(|(_, lane)| lane.version == version && !lane.is_idle())
            .or_else(|| versioned().find(|(_, lane)| lane.is_idle()));
        let index = if let Some((index, _)) = existing {
            index
        } else {
            sometimes!("matching: lane opened for a version");
            self.lanes.push(Lane::default());
            self.lanes.len() - 1
        };

        self.lanes[index].version = version;
        index as LaneNumber
    }

    /// The lane of a version, if it has any task or poller.
    pub fn of(&self, version: VersionKey) -> Option<&Lane> {
        self.lanes
            .iter()
            .find(|lane| lane.version == version && !lane.is_idle())
    }

    pub fn get_mut(&mut self, number: LaneNumber) -> Option<&mut Lane> {
        self.lanes.get_mut(number as usize)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Lane> {
        self.lanes.iter()
    }

    pub fn has_tasks(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.tasks.is_empty())
    }

    pub fn has_pollers(&self) -> bool {
        self.lanes.iter().any(|lane| !lane.waiting.is_empty())
    }

    pub fn has_pollers_in(&self, number: LaneNumber) -> bool {
        self.lanes
            .get(number as usize)
            .is_some_and(|lane| !lane.waiting.is_empty())
    }

    /// The first task of all lanes in which a poller waits. Limits are not considered.
    pub fn next_match(&self) -> Option<Order> {
        let ready = self.lanes.iter().filter(|lane| !lane.waiting.is_empty());
        ready
            .filter_map(|lane| lane.tasks.first_key_value())
            .map(|(order, _)| *order)
            .min()
    }

    /// Removes the waiting pollers, lane by lane as the iterator advances.
    pub fn take_pollers(&mut self) -> impl Iterator<Item = Poller> {
        self.lanes
            .iter_mut()
            .flat_map(|lane| std::mem::take(&mut lane.waiting).into_values())
    }
}
