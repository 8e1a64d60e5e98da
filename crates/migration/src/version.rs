//! The source's version, and what it means for a migration.

use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;

use crate::probes::refusal_of;
use crate::{Error, Migration, Result};

/// The major and the minor number of a release of Temporal.
type Release = (u32, u32);

const OLDEST: Release = (1, 25);
/// From this release on, a run's description has the request id of its start.
const SHOWS_REQUEST_IDS: Release = (1, 28);
/// From this release on, task queues have a configuration.
const CONFIGURES_QUEUES: Release = (1, 29);

/// Reads a version such as `1.28.1` or `v1.29.0-rc.1`.
fn release_of(version: &str) -> Option<Release> {
    let mut numbers = version.trim_start_matches('v').split(['.', '-', '+']);
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

impl Migration {
    /// Whether the source is known to have no configuration of task queues, and so no fence. Then its queues need not be
    /// described, of which Temporal 1.25 allows only ten a second.
    pub(crate) fn predates_queue_configs(&self) -> bool {
        let report = lock(&self.report);
        let release = report.source_version.as_deref().and_then(release_of);
        release.is_some_and(|release| release < CONFIGURES_QUEUES)
    }

    /// Asks for the source's version, and warns of what it does not show. Fails if it is too old.
    pub(crate) async fn check_version(&self) -> Result<()> {
        let name = &self.options.source;
        let (major, minor) = OLDEST;

        let version = match self.source.call(&api::GetSystemInfoRequest {}).await {
            Ok(info) => info.server_version,
            Err(error) => refusal_of(error).map(|_| String::new())?,
        };
        let Some(release) = release_of(&version) else {
            self.warn(
                "namespace",
                name,
                "the source does not tell its version",
                &format!("see that it is Temporal {major}.{minor} or later"),
            );
            return Ok(());
        };

        // The text is the source's, and may have any length.
        let version: String = version.chars().take(40).collect();
        lock(&self.report).source_version = Some(version.clone());
        if release < OLDEST {
            return Err(Error::Refused(format!(
                "the source must be Temporal {major}.{minor} or later, and is {version}. Upgrade it first"
            )));
        }

        if release < SHOWS_REQUEST_IDS {
            self.warn(
                "namespace",
                name,
                &format!(
                    "Temporal {version} does not show the request ids of starts, or activity options that were changed, so those do not move"
                ),
                "let clients finish their starts before the cutover, and change such options again at the target",
            );
        }
        Ok(())
    }
}
