//! How fast tasks come to a queue and are taken, for the whole queue and for each version by itself.

use std::collections::BTreeMap;

use mainstay_base::Timestamp;

use crate::types::VersionKey;
use crate::window::Window;

/// Tasks that came, and tasks that a worker took.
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

    fn is_still(&self, now: Timestamp) -> bool {
        let Rates { added, dispatched } = self.rates(now);
        added == 0.0 && dispatched == 0.0
    }
}

/// A queue's flow. Tasks without a version are counted for the whole queue alone.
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

    /// A task came.
    pub fn add(&mut self, version: VersionKey, now: Timestamp) {
        self.all.added.count(now);
        if let Some(own) = self.own(version, now) {
            own.added.count(now);
        }
    }

    /// A task was taken.
    pub fn dispatch(&mut self, version: VersionKey, now: Timestamp) {
        self.all.dispatched.count(now);
        if let Some(own) = self.own(version, now) {
            own.dispatched.count(now);
        }
    }

    /// Tasks without a version came and were taken at once.
    pub fn pass(&mut self, tasks: u32, now: Timestamp) {
        self.all.added.count_many(tasks, now);
        self.all.dispatched.count_many(tasks, now);
    }

    fn own(&mut self, version: VersionKey, now: Timestamp) -> Option<&mut Flow> {
        if version == 0 {
            return None;
        }
        if !self.of_versions.contains_key(&version) {
            // So there are never more than versions in use.
            self.of_versions.retain(|_, flow| !flow.is_still(now));
        }
        Some(
            self.of_versions
                .entry(version)
                .or_insert_with(|| Flow::new(now)),
        )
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
