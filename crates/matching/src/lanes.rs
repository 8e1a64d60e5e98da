//! The tasks and pollers of a queue, apart by the version of the workers' code. A task only meets pollers of its own lane.
//!
//! Most queues have one lane: that of workers without a version.

use std::collections::BTreeMap;

use mainstay_base::sometimes;

use crate::queue::{Order, TaskTraits};
use crate::types::{Poller, VersionKey};

/// A lane's number within its queue. The first is that of workers without a version.
pub type LaneNumber = u32;

/// Where a waiting poller is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Place {
    pub lane: LaneNumber,
    /// Lower numbers have waited longer.
    pub number: u64,
}

/// One version's tasks and pollers.
#[derive(Default)]
pub struct Lane {
    pub version: VersionKey,
    pub tasks: BTreeMap<Order, TaskTraits>,
    pub waiting: BTreeMap<u64, Poller>,
}

impl Lane {
    fn is_idle(&self) -> bool {
        self.tasks.is_empty() && self.waiting.is_empty()
    }
}

/// All lanes of a queue, by their numbers.
pub struct Lanes(Vec<Lane>);

impl Lanes {
    pub fn new() -> Self {
        Self(vec![Lane::default()])
    }

    /// The lane of a version. One that nobody uses is given to the next version that needs one, so there are never more than versions in use.
    pub fn open(&mut self, version: VersionKey) -> LaneNumber {
        if version == 0 {
            return 0;
        }
        let of_others = || self.0.iter().enumerate().skip(1);
        let own = of_others().find(|(_, lane)| lane.version == version && !lane.is_idle());
        let at = own
            .or_else(|| of_others().find(|(_, lane)| lane.is_idle()))
            .map(|(at, _)| at);
        let at = at.unwrap_or_else(|| {
            sometimes!("matching: lane opened for a version");
            self.0.push(Lane::default());
            self.0.len() - 1
        });
        self.0[at].version = version;
        at as LaneNumber
    }

    /// The lane of a version, if anything waits there.
    pub fn of(&self, version: VersionKey) -> Option<&Lane> {
        self.0
            .iter()
            .find(|lane| lane.version == version && !lane.is_idle())
    }

    pub fn get_mut(&mut self, number: LaneNumber) -> Option<&mut Lane> {
        self.0.get_mut(number as usize)
    }

    pub fn iter(&self) -> impl Iterator<Item = &Lane> {
        self.0.iter()
    }

    pub fn has_tasks(&self) -> bool {
        self.0.iter().any(|lane| !lane.tasks.is_empty())
    }

    pub fn has_pollers(&self) -> bool {
        self.0.iter().any(|lane| !lane.waiting.is_empty())
    }

    pub fn has_pollers_in(&self, number: LaneNumber) -> bool {
        self.0
            .get(number as usize)
            .is_some_and(|lane| !lane.waiting.is_empty())
    }

    /// Of the tasks that a poller waits for, the one that goes first.
    pub fn next_match(&self) -> Option<Order> {
        let ready = self.0.iter().filter(|lane| !lane.waiting.is_empty());
        ready
            .filter_map(|lane| lane.tasks.first_key_value())
            .map(|(order, _)| *order)
            .min()
    }

    /// Takes everybody who waits.
    pub fn take_pollers(&mut self) -> impl Iterator<Item = Poller> {
        self.0
            .iter_mut()
            .flat_map(|lane| std::mem::take(&mut lane.waiting).into_values())
    }
}
