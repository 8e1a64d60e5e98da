//! What an operator may change about deployments.

use std::time::Duration;

use mainstay_api::log::DeploymentLimits;

use crate::change::{DEPLOYMENTS_MAX, QUEUES_MAX, VERSIONS_MAX, VERSIONS_OF_QUEUE_MAX};

/// The limits of deployments, and the timing of the checks whether a version is drained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Settings {
    /// Whether deployments are enabled. Otherwise no worker registers a version and no routing changes, but
    /// the existing routing stays in force.
    pub enabled: bool,
    /// How often a second the deployments of a namespace may be described; 0 for no limit.
    pub reads_per_second: u32,
    /// Deployments that a namespace may have.
    pub deployments_max: u32,
    /// Versions that a deployment may have.
    pub versions_max: u32,
    /// Task queues that a version may have.
    pub queues_max: u32,
    /// Versions that a task queue may be in.
    pub versions_of_queue_max: u32,
    /// How long a version drains before it is first checked for pinned workflows.
    pub drainage_grace: Duration,
    /// The interval of the later checks.
    pub drainage_interval: Duration,
    /// How long after its last poll a worker counts as active, and keeps its version from being deleted.
    pub pollers_kept: Duration,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            enabled: true,
            reads_per_second: 50,
            deployments_max: DEPLOYMENTS_MAX,
            versions_max: VERSIONS_MAX,
            queues_max: QUEUES_MAX,
            versions_of_queue_max: VERSIONS_OF_QUEUE_MAX,
            drainage_grace: Duration::from_mins(3),
            drainage_interval: Duration::from_mins(3),
            pollers_kept: Duration::from_mins(5),
        }
    }
}

impl Settings {
    /// The limits as a change carries them. None if all are the defaults.
    #[must_use]
    pub fn limits(&self) -> Option<DeploymentLimits> {
        // In a change, 0 stands for the default.
        let zero_if_default = |value: u32, default: u32| if value == default { 0 } else { value };
        let limits = DeploymentLimits {
            deployments: zero_if_default(self.deployments_max, DEPLOYMENTS_MAX),
            versions: zero_if_default(self.versions_max, VERSIONS_MAX),
            queues: zero_if_default(self.queues_max, QUEUES_MAX),
            versions_of_queue: zero_if_default(self.versions_of_queue_max, VERSIONS_OF_QUEUE_MAX),
        };
        Some(limits).filter(|limits| *limits != DeploymentLimits::default())
    }
}
