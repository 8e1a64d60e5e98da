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
    if let Some((deployment_name, build_id)) = given.pinned_version.split_once('.') {
        return Some(WorkerDeploymentVersion {
            deployment_name: deployment_name.to_string(),
            build_id: build_id.to_string(),
        });
    }

    let deployment = given.deployment.as_ref()?;
    Some(WorkerDeploymentVersion {
        deployment_name: deployment.series_name.clone(),
        build_id: deployment.build_id.clone(),
    })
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
