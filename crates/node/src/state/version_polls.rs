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
    /// A worker of a version polls now, and counts as there for `kept`.
    pub(crate) fn polled(
        &self,
        namespace_id: &str,
        version: &Version,
        kept: Duration,
        now: Timestamp,
    ) {
        let mut polls = lock(&self.0);
        if polls
            .insert((namespace_id.to_string(), version.clone()), now)
            .is_none()
        {
            // There is a new one: time to forget others.
            polls.retain(|_, polled| is_kept(*polled, kept, now));
        }
    }

    /// The builds of a deployment whose workers count as there.
    pub(crate) fn lately(
        &self,
        namespace_id: &str,
        deployment: &str,
        kept: Duration,
        now: Timestamp,
    ) -> Vec<String> {
        let polls = lock(&self.0);
        let first = (namespace_id.to_string(), Version::new(deployment, ""));
        let of_deployment = polls
            .range(first..)
            .take_while(|((namespace, version), _)| {
                namespace == namespace_id && version.deployment == deployment
            });
        let lately = of_deployment.filter(|(_, polled)| is_kept(**polled, kept, now));
        lately
            .map(|((_, version), _)| version.build.clone())
            .collect()
    }
}

fn is_kept(polled: Timestamp, kept: Duration, now: Timestamp) -> bool {
    i128::from((now - polled).as_nanos()) <= kept.as_nanos().cast_signed()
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
