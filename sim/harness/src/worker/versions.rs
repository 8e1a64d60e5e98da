//! Worker versioning: what a worker of a build reports to the server.

use mainstay_api::temporal::deployment::v1::WorkerDeploymentOptions;
use mainstay_api::temporal::enums::v1::{VersioningBehavior, WorkerVersioningMode};

use crate::conventions::DEPLOYMENT;

/// What a worker of this build says of itself; a worker without one says nothing.
pub fn options(build: &str) -> Option<WorkerDeploymentOptions> {
    (!build.is_empty()).then(|| WorkerDeploymentOptions {
        deployment_name: DEPLOYMENT.into(),
        build_id: build.into(),
        worker_versioning_mode: WorkerVersioningMode::Versioned as i32,
    })
}

/// Whether a workflow stays on its version, or follows the operator: its id says it.
pub fn behavior(build: &str, workflow_id: &str) -> VersioningBehavior {
    match workflow_id.bytes().map(u32::from).sum::<u32>() % 2 {
        _ if build.is_empty() => VersioningBehavior::Unspecified,
        0 => VersioningBehavior::Pinned,
        _ => VersioningBehavior::AutoUpgrade,
    }
}
