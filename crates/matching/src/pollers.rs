//! The recent pollers of a queue, by identity and version, which `DescribeTaskQueue` shows. They are bounded in number and in age.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_base::Timestamp;

use crate::types::{Limits, Poller, PollerInfo, VersionKey, WorkerDeployment};

/// A worker's identity and version.
type PollerKey = (String, VersionKey);

/// What a worker's latest poll reported, and when it was last seen.
struct LastPoll {
    last_access: Timestamp,
    rate_per_second: Option<f64>,
    build_id: Option<String>,
    deployed: Option<WorkerDeployment>,
}

/// The latest poll of each recent worker.
#[derive(Default)]
pub struct PollerHistory {
    last_polls: BTreeMap<PollerKey, LastPoll>,
    /// An index of `last_polls` by last access, oldest first.
    by_age: BTreeSet<(Timestamp, PollerKey)>,
}

impl PollerHistory {
    /// Records that the poller was seen now, and evicts entries that are too old or too many.
    pub fn record(&mut self, poller: &Poller, limits: &Limits, now: Timestamp) {
        let key = (poller.identity.clone(), poller.version());
        let last_poll = LastPoll {
            last_access: now,
            rate_per_second: poller.rate_per_second,
            build_id: poller.build_id.clone(),
            deployed: poller.deployed.clone(),
        };
        if let Some(previous) = self.last_polls.insert(key.clone(), last_poll) {
            self.by_age.remove(&(previous.last_access, key.clone()));
        }
        self.by_age.insert((now, key));

        self.evict(limits, now);
        assert_eq!(
            self.last_polls.len(),
            self.by_age.len(),
            "each trace is in the index by age once"
        );
    }

    /// Drops the oldest entries until the rest are within the limits.
    fn evict(&mut self, limits: &Limits, now: Timestamp) {
        while let Some((last_access, _)) = self.by_age.first() {
            let has_room = self.by_age.len() <= limits.identities_max;
            if has_room && *last_access + limits.poller_history >= now {
                break;
            }

            if let Some((_, key)) = self.by_age.pop_first() {
                self.last_polls.remove(&key);
            }
        }
    }

    /// Drops the entries of a worker identity, for all versions.
    pub fn forget(&mut self, identity: &str) {
        self.last_polls.retain(|(other, _), _| other != identity);
        self.by_age.retain(|(_, (other, _))| other != identity);
    }

    pub fn clear(&mut self) {
        self.last_polls.clear();
        self.by_age.clear();
    }

    /// The pollers that were seen within [`Limits::poller_history`], latest first.
    pub fn list(&self, limits: &Limits, now: Timestamp) -> Vec<PollerInfo> {
        let mut pollers = Vec::new();
        for (last_access, key) in self.by_age.iter().rev() {
            if *last_access + limits.poller_history < now {
                break;
            }
            let Some(last_poll) = self.last_polls.get(key) else {
                continue;
            };

            let (identity, _) = key;
            pollers.push(PollerInfo {
                identity: identity.clone(),
                last_access: *last_access,
                rate_per_second: last_poll.rate_per_second,
                build_id: last_poll.build_id.clone(),
                deployed: last_poll.deployed.clone(),
            });
        }
        pollers
    }
}
