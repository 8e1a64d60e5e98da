//! For which versions workers have polled this node lately. Nothing here is stored: workers poll again within a minute.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_base::Timestamp;
use mainstay_deployments::Version;

use crate::lock;

/// When workers polled last, by namespace id and version.
#[derive(Default)]
pub(crate) struct VersionPolls(Mutex<BTreeMap<(String, Version), Timestamp>>);

impl VersionPolls {
    /// Records a poll by a worker of a version. Polls that are older than `retention` may be forgotten.
    pub(crate) fn polled(
        &self,
        namespace_id: &str,
        version: &Version,
        retention: Duration,
        now: Timestamp,
    ) {
        let mut polls = lock(&self.0);
        let key = (namespace_id.to_string(), version.clone());
        let is_new_version = polls.insert(key, now).is_none();

        // The map is pruned only when it grows.
        if is_new_version {
            polls.retain(|_, polled| is_recent(*polled, retention, now));
        }
    }

    /// The builds of a deployment whose workers have polled within `retention`.
    pub(crate) fn lately(
        &self,
        namespace_id: &str,
        deployment: &str,
        retention: Duration,
        now: Timestamp,
    ) -> Vec<String> {
        let polls = lock(&self.0);
        let first = (namespace_id.to_string(), Version::new(deployment, ""));
        let of_deployment = polls
            .range(first..)
            .take_while(|((namespace, version), _)| {
                namespace == namespace_id && version.deployment == deployment
            });
        let lately = of_deployment.filter(|(_, polled)| is_recent(**polled, retention, now));
        lately
            .map(|((_, version), _)| version.build.clone())
            .collect()
    }
}

fn is_recent(polled: Timestamp, retention: Duration, now: Timestamp) -> bool {
    i128::from((now - polled).as_nanos()) <= retention.as_nanos().cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEPT: Duration = Duration::from_mins(5);

    #[test]
    fn polls_are_forgotten_after_some_minutes() {
        let polls = VersionPolls::default();
        let minute = |n: i64| Timestamp::from_nanos(n * 60_000_000_000);
        polls.polled("n", &Version::new("d", "1"), KEPT, minute(0));
        polls.polled("n", &Version::new("d", "2"), KEPT, minute(3));
        polls.polled("n", &Version::new("dd", "3"), KEPT, minute(3));
        polls.polled("other", &Version::new("d", "4"), KEPT, minute(3));
        assert_eq!(polls.lately("n", "d", KEPT, minute(5)), ["1", "2"]);
        assert_eq!(polls.lately("n", "d", KEPT, minute(6)), ["2"]);
        polls.polled("n", &Version::new("d", "5"), KEPT, minute(7));
        assert_eq!(lock(&polls.0).len(), 4, "the first is forgotten");
    }
}
