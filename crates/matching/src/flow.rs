//! The rates at which tasks are added to a queue and dispatched, for the whole queue and for each worker version.

use std::collections::BTreeMap;

use mainstay_base::Timestamp;

use crate::types::VersionKey;
use crate::window::Window;

/// Counts added and dispatched tasks.
pub struct Flow {
    added: Window,
    dispatched: Window,
}

/// Tasks per second, over the last thirty seconds.
#[derive(Clone, Copy, Default)]
pub struct Rates {
    pub added: f64,
    pub dispatched: f64,
}

impl Flow {
    fn new(now: Timestamp) -> Self {
        Self {
            added: Window::new(now),
            dispatched: Window::new(now),
        }
    }

    fn rates(&self, now: Timestamp) -> Rates {
        Rates {
            added: self.added.rate(now),
            dispatched: self.dispatched.rate(now),
        }
    }

    /// Whether no task was added or dispatched in the last thirty seconds.
    fn is_idle(&self, now: Timestamp) -> bool {
        let Rates { added, dispatched } = self.rates(now);
        added == 0.0 && dispatched == 0.0
    }
}

/// The counters of one queue. Unversioned tasks are counted only for the whole queue.
pub struct Flows {
    all: Flow,
    of_versions: BTreeMap<VersionKey, Flow>,
}

impl Flows {
    pub fn new(now: Timestamp) -> Self {
        Self {
            all: Flow::new(now),
            of_versions: BTreeMap::new(),
        }
    }

    /// Counts a task that was added.
    pub fn add(&mut self, version: VersionKey, now: Timestamp) {
        self.all.added.count(now);
        if let Some(flow) = self.open_version(version, now) {
            flow.added.count(now);
        }
    }

    /// Counts a task that was dispatched.
    pub fn dispatch(&mut self, version: VersionKey, now: Timestamp) {
        self.all.dispatched.count(now);
        if let Some(flow) = self.open_version(version, now) {
            flow.dispatched.count(now);
        }
    }

    /// Counts unversioned tasks that were dispatched without ever waiting in the queue.
    pub fn add_and_dispatch(&mut self, tasks: u32, now: Timestamp) {
        self.all.added.count_many(tasks, now);
        self.all.dispatched.count_many(tasks, now);
    }

    /// The counters of a version, which are created if necessary. Returns `None` for unversioned tasks.
    fn open_version(&mut self, version: VersionKey, now: Timestamp) -> Option<&mut Flow> {
        if version == 0 {
            return None;
        }

        // Each new version evicts the idle ones, so the map does not grow beyond the versions in use.
        if !self.of_versions.contains_key(&version) {
            self.of_versions.retain(|_, flow| !flow.is_idle(now));
        }

        let flow = self
            .of_versions
            .entry(version)
            .or_insert_with(|| Flow::new(now));
        Some(flow)
    }

    /// The rates of the whole queue.
    pub fn rates(&self, now: Timestamp) -> Rates {
        self.all.rates(now)
    }

    /// The rates of one version.
    pub fn rates_of(&self, version: VersionKey, now: Timestamp) -> Rates {
        self.of_versions
            .get(&version)
            .map(|flow| flow.rates(now))
            .unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn each_version_has_its_own_rates_and_is_forgotten_when_still() {
        let mut flows = Flows::new(at(0));
        for second in 0..30 {
            flows.add(0, at(second));
            flows.add(7, at(second));
            flows.add(7, at(second));
            flows.dispatch(7, at(second));
        }
        let shown = |rates: Rates| (rates.added.round(), rates.dispatched.round());
        assert_eq!(
            (shown(flows.rates(at(29))), shown(flows.rates_of(7, at(29)))),
            ((3.0, 1.0), (2.0, 1.0))
        );
        assert_eq!(shown(flows.rates_of(8, at(29))), (0.0, 0.0));
        flows.add(8, at(90));
        assert_eq!(flows.of_versions.keys().collect::<Vec<_>>(), [&8]);
    }
}
