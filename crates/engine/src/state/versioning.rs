//! The current and the deprecated form of a versioning override, with which an operator decides
//! which version's workers get a run.
//!
//! Clients may send either form. Histories carry only the current one, and descriptions both, as
//! recorded from Temporal server 1.32. The effect of an override is in `run_version`. At feature
//! level 1 it has none, and is only stored and shown.

use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion;
use mainstay_api::temporal::enums::v1::VersioningBehavior;
use mainstay_api::temporal::workflow::v1::VersioningOverride;
use mainstay_api::temporal::workflow::v1::versioning_override::{
    Override, PinnedOverride, PinnedOverrideBehavior,
};

use crate::state::event::Attributes;

/// Converts an override to the current form. If it has both forms, the deprecated one is ignored.
#[allow(deprecated)]
pub(crate) fn newest(given: &VersioningOverride) -> VersioningOverride {
    let from_deprecated_fields = || match given.behavior() {
        VersioningBehavior::AutoUpgrade => Some(Override::AutoUpgrade(true)),
        VersioningBehavior::Pinned => Some(Override::Pinned(PinnedOverride {
            behavior: PinnedOverrideBehavior::Pinned as i32,
            version: deprecated_version(given),
        })),
        VersioningBehavior::Unspecified => None,
    };

    VersioningOverride {
        r#override: given.r#override.clone().or_else(from_deprecated_fields),
        ..VersioningOverride::default()
    }
}

/// The version in an override's deprecated fields: the string `pinned_version`, or else the still
/// older `deployment`.
#[allow(deprecated)]
fn deprecated_version(given: &VersioningOverride) -> Option<WorkerDeploymentVersion> {
    if let Some(version) = in_either_form(None, &given.pinned_version) {
        return Some(version);
    }

    let deployment = given.deployment.as_ref()?;
    Some(WorkerDeploymentVersion {
        deployment_name: deployment.series_name.clone(),
        build_id: deployment.build_id.clone(),
    })
}

/// The version that is named as a message, or else in a deprecated field as `deployment.build`. `None` for unversioned workers.
pub(crate) fn in_either_form(
    message: Option<&WorkerDeploymentVersion>,
    deprecated: &str,
) -> Option<WorkerDeploymentVersion> {
    message.cloned().or_else(|| {
        let (deployment_name, build_id) = deprecated.split_once('.')?;
        Some(WorkerDeploymentVersion {
            deployment_name: deployment_name.to_string(),
            build_id: build_id.to_string(),
        })
    })
}

/// Fills in the current fields of an event from its deprecated ones. Temporal 1.27 wrote only those, and a run with such
/// events would lose its version when they are replayed.
#[allow(deprecated)]
pub(crate) fn modernise(attributes: &mut Attributes) {
    match attributes {
        Attributes::WorkflowExecutionStartedEventAttributes(started) => {
            started.versioning_override = started.versioning_override.as_ref().map(newest);
            started.inherited_pinned_version = in_either_form(
                started.inherited_pinned_version.as_ref(),
                &started.parent_pinned_worker_deployment_version,
            );
        }
        Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(updated) => {
            updated.versioning_override = updated.versioning_override.as_ref().map(newest);
        }
        Attributes::WorkflowTaskCompletedEventAttributes(completed) => {
            completed.deployment_version = in_either_form(
                completed.deployment_version.as_ref(),
                &completed.worker_deployment_version,
            );
        }
        _ => {}
    }
}

/// Formats a version as the single string of the deprecated fields: `deployment.build`.
pub(crate) fn in_one(version: &WorkerDeploymentVersion) -> String {
    format!("{}.{}", version.deployment_name, version.build_id)
}

/// A stored override with the deprecated fields filled in too, so that old clients can read it.
#[allow(deprecated)]
pub(crate) fn shown(stored: &VersioningOverride) -> VersioningOverride {
    let mut both_forms = stored.clone();
    both_forms.set_behavior(behavior(Some(stored)));
    if let Some(Override::Pinned(pinned)) = &stored.r#override
        && let Some(version) = &pinned.version
    {
        both_forms.pinned_version = in_one(version);
    }
    both_forms
}

/// The value of the deprecated `behavior` field for an override. It has none for a one-time
/// override, which gives `Unspecified`.
pub(crate) fn behavior(stored: Option<&VersioningOverride>) -> VersioningBehavior {
    match stored.and_then(|stored| stored.r#override.as_ref()) {
        Some(Override::AutoUpgrade(true)) => VersioningBehavior::AutoUpgrade,
        Some(Override::Pinned(_)) => VersioningBehavior::Pinned,
        _ => VersioningBehavior::Unspecified,
    }
}
