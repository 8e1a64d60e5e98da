//! Validation of versioning overrides, and of the versions that workers report.

use mainstay_api::temporal::enums::v1::{VersioningBehavior, WorkerVersioningMode};
use mainstay_api::temporal::workflow::v1::VersioningOverride;
use mainstay_api::temporal::workflow::v1::versioning_override::{Override, PinnedOverrideBehavior};
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_engine::rules;

use crate::status::{CallResult, invalid};

const BUILD_ID_LENGTH_MAX: usize = 255;

/// Checks the versioning override of a workflow that is being started, if it has one.
pub(crate) fn at_start(given: Option<&VersioningOverride>) -> CallResult<()> {
    rules::check_versioning_override(given).map_err(invalid)
}

/// Checks the versioning override of a running workflow. Unlike at a start, a pinned override may
/// omit the version, and then means the one to which the workflow is already pinned.
pub(crate) fn of_running(given: Option<&VersioningOverride>) -> CallResult<()> {
    match given.and_then(|given| given.r#override.as_ref()) {
        Some(Override::Pinned(pinned))
            if pinned.version.is_none() && pinned.behavior() == PinnedOverrideBehavior::Pinned =>
        {
            Ok(())
        }
        _ => at_start(given),
    }
}

/// Checks a worker's build id in the older versioning API, which came before deployments.
pub(crate) fn named_build(build_id: &str, use_versioning: bool) -> CallResult<()> {
    if use_versioning && build_id.is_empty() {
        return Err(invalid(
            "WorkerVersionStamp must be present if UseVersioning is true.",
        ));
    }
    if build_id.len() > BUILD_ID_LENGTH_MAX {
        return Err(invalid(
            "Build ID exceeds configured limit.workerBuildIdSize, use a shorter build ID.",
        ));
    }
    Ok(())
}

/// Checks the version and the versioning behaviour that a worker reports with a completed task.
#[allow(deprecated)]
pub(crate) fn completed(request: &RespondWorkflowTaskCompletedRequest) -> CallResult<()> {
    if let Some(stamp) = &request.worker_version_stamp {
        named_build(&stamp.build_id, stamp.use_versioning)?;
    }

    let versioned_options = request
        .deployment_options
        .as_ref()
        .filter(|options| options.worker_versioning_mode() == WorkerVersioningMode::Versioned);
    match versioned_options {
        Some(options) if options.deployment_name.is_empty() || options.build_id.is_empty() => Err(
            invalid("Deployment name and build id must be set together."),
        ),
        None if request.versioning_behavior() != VersioningBehavior::Unspecified => Err(invalid(
            "versioning behavior cannot be specified without deployment options being set with versioned mode",
        )),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::deployment::v1::WorkerDeploymentOptions;
    use mainstay_api::temporal::workflow::v1::versioning_override::PinnedOverride;

    use super::*;

    #[test]
    fn only_a_running_workflow_is_pinned_where_it_is() {
        let pinned = Override::Pinned(PinnedOverride {
            behavior: PinnedOverrideBehavior::Pinned as i32,
            version: None,
        });
        let given = VersioningOverride {
            r#override: Some(pinned),
            ..VersioningOverride::default()
        };
        assert!(of_running(Some(&given)).is_ok() && of_running(None).is_ok());
        assert!(at_start(Some(&given)).is_err() && at_start(None).is_ok());
        assert!(of_running(Some(&VersioningOverride::default())).is_err());
    }

    #[test]
    fn a_worker_that_asks_for_the_older_versioning_names_its_build() {
        assert!(named_build("", false).is_ok() && named_build(&"b".repeat(255), true).is_ok());
        assert!(named_build("", true).is_err() && named_build(&"b".repeat(256), false).is_err());
    }

    #[test]
    fn a_behaviour_needs_a_version() {
        let mut request = RespondWorkflowTaskCompletedRequest::default();
        assert!(completed(&request).is_ok());
        request.set_versioning_behavior(VersioningBehavior::Pinned);
        assert!(completed(&request).is_err());
        let mode = WorkerVersioningMode::Versioned as i32;
        let named = |name: &str| WorkerDeploymentOptions {
            deployment_name: name.into(),
            build_id: "1".into(),
            worker_versioning_mode: mode,
        };
        request.deployment_options = Some(named("d"));
        assert!(completed(&request).is_ok());
        request.deployment_options = Some(named(""));
        assert!(completed(&request).is_err());
    }
}
