//! Who polled a queue lately, by identity and version: what `DescribeTaskQueue` shows. Bounded in number and in age.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_base::Timestamp;

use crate::types::{Limits, Poller, PollerInfo, VersionKey, WorkerDeployment};

/// An identity, of workers of one version.
type Who = (String, VersionKey);

struct Trace {
    last_access: Timestamp,
    rate_per_second: Option<f64>,
    build_id: Option<String>,
    deployed: Option<WorkerDeployment>,
}

/// The last poll of each of them.
#[derive(Default)]
pub struct PollerHistory {
    traces: BTreeMap<Who, Trace>,
    by_age: BTreeSet<(Timestamp, Who)>,
}

impl PollerHistory {
    /// Notes that the poller was there now, and drops traces that are too old or too many.
    pub fn note(&mut self, poller: &Poller, limits: &Limits, now: Timestamp) {
        let trace = Trace {
            last_access: now,
            rate_per_second: poller.rate_per_second,
            build_id: poller.build_id.clone(),
            deployed: poller.deployed.clone(),
        };
        let who = (poller.identity.clone(), poller.version());
        if let Some(old) = self.traces.insert(who.clone(), trace) {
            self.by_age.remove(&(old.last_access, who.clone()));
        }
        self.by_age.insert((now, who));
        while let Some((at, _)) = self.by_age.first() {
            if self.by_age.len() <= limits.identities_max && *at + limits.poller_history >= now {
                break;
            }
            if let Some((_, who)) = self.by_age.pop_first() {
                self.traces.remove(&who);
            }
        }
        assert_eq!(
            self.traces.len(),
            self.by_age.len(),
            "each trace is in the index by age once"
        );
    }

    pub fn forget(&mut self, identity: &str) {
        self.traces.retain(|(own, _), _| own != identity);
        self.by_age.retain(|(_, (own, _))| own != identity);
    }

    pub fn clear(&mut self) {
        self.traces.clear();
        self.by_age.clear();
    }

    /// Those not too old, latest first.
    pub fn list(&self, limits: &Limits, now: Timestamp) -> Vec<PollerInfo> {
        let recent = self
            .by_age
            .iter()
            .rev()
            .take_while(|(at, _)| *at + limits.poller_history >= now);
        let infos = recent.filter_map(|(at, who)| {
            let trace = self.traces.get(who)?;
            Some(PollerInfo {
                identity: who.0.clone(),
                last_access: *at,
                rate_per_second: trace.rate_per_second,
                build_id: trace.build_id.clone(),
                deployed: trace.deployed.clone(),
            })
        });
        infos.collect()
    }
}
