//! What a new run inherits of the version of the run that continues as new, is tried again, or starts it as a child.
//!
//! A version is only inherited by runs of task queues that it is in. The run's own queue always is; what is known of others comes with the
//! command. (Recorded of server 1.32.)

use mainstay_api::record::RunVersioning;
use mainstay_api::temporal::deployment::v1::{
    InheritedAutoUpgradeInfo, WorkerDeploymentVersion as Version,
};
use mainstay_api::temporal::enums::v1::{
    ContinueAsNewInitiator as Initiator, ContinueAsNewVersioningBehavior as InitialBehavior,
    VersioningBehavior as Behavior,
};
use mainstay_api::temporal::history::v1::{
    DeclinedTargetVersionUpgrade,
    StartChildWorkflowExecutionInitiatedEventAttributes as InitiatedAttributes,
    WorkflowExecutionStartedEventAttributes as StartedAttributes,
};
use mainstay_api::temporal::workflow::v1::VersioningOverride;
use mainstay_api::temporal::workflow::v1::versioning_override::Override;

use crate::state::convert::or_default;
use crate::state::run::Run;
use crate::state::run_version::{behavior, named_by, version};
use crate::state::transaction::Transaction;

/// Whether a version is in the task queue of a new run.
fn is_in(tx: &Transaction<'_>, run: &Run, task_queue: &str, version: &Version) -> bool {
    task_queue == run.record.task_queue || tx.is_version_in(task_queue, version) == Some(true)
}

fn upgrading_from(
    v: &RunVersioning,
    from: Option<Version>,
    initial: InitialBehavior,
) -> Option<InheritedAutoUpgradeInfo> {
    // Without a revision nobody knows which routing the version came from.
    let from = from.filter(|_| v.revision != 0)?;
    Some(InheritedAutoUpgradeInfo {
        source_deployment_version: Some(from),
        source_deployment_revision_number: v.revision,
        continue_as_new_initial_versioning_behavior: initial as i32,
    })
}

/// A run continues as new, `initial` being how its worker wants the next one to begin.
pub(crate) fn continued(
    tx: &Transaction<'_>,
    run: &Run,
    next: &mut StartedAttributes,
    initial: InitialBehavior,
) {
    let Some(v) = &run.record.versioning else {
        return;
    };
    let queue = or_default(&next.task_queue).name.clone();
    let is_kept = |kept: &&VersioningOverride| {
        matches!(kept.r#override, Some(Override::Pinned(_)))
            && named_by(kept).is_some_and(|own| is_in(tx, run, &queue, own))
    };
    next.versioning_override = v.versioning_override.as_ref().filter(is_kept).cloned();
    let version = version(v)
        .filter(|own| is_in(tx, run, &queue, own))
        .cloned();
    match behavior(v) {
        Behavior::Pinned if initial == InitialBehavior::Unspecified => {
            let declined = v
                .told
                .as_ref()
                .or(v.declined.as_ref())
                .filter(|_| version.is_some());
            next.declined_target_version_upgrade =
                declined.map(|target| DeclinedTargetVersionUpgrade {
                    deployment_version: target.version.clone(),
                    revision_number: target.revision,
                });
            next.inherited_pinned_version = version;
        }
        Behavior::Pinned | Behavior::AutoUpgrade => {
            next.inherited_auto_upgrade_info = upgrading_from(v, version, initial);
        }
        Behavior::Unspecified => {}
    }
    debug_assert!(
        next.inherited_pinned_version.is_none() || next.inherited_auto_upgrade_info.is_none(),
        "the next run would stay on its version and leave it"
    );
}

/// A run is followed by another that begins with the same attributes: by its next attempt, or by its next cron time.
pub(crate) fn repeated(run: &Run, next: &mut StartedAttributes, initiator: Initiator) {
    let had_pinned = next.inherited_pinned_version.take().is_some();
    (next.inherited_auto_upgrade_info, next.versioning_override) = (None, None);
    let Some(v) = &run.record.versioning else {
        return;
    };
    let is_pinned =
        |kept: &&VersioningOverride| matches!(kept.r#override, Some(Override::Pinned(_)));
    next.versioning_override = v.versioning_override.as_ref().filter(is_pinned).cloned();
    if initiator != Initiator::Retry {
        return;
    }
    match behavior(v) {
        Behavior::Pinned if had_pinned => next.inherited_pinned_version = version(v).cloned(),
        Behavior::AutoUpgrade => {
            next.inherited_auto_upgrade_info =
                upgrading_from(v, version(v).cloned(), v.initial_behavior());
        }
        Behavior::Pinned | Behavior::Unspecified => {}
    }
}

/// What a child begins with.
#[derive(Default)]
pub(crate) struct OfChild {
    pub(crate) versioning_override: Option<VersioningOverride>,
    pub(crate) pinned_version: Option<Version>,
    pub(crate) upgrading_from: Option<InheritedAutoUpgradeInfo>,
    /// It is to be on a version that its task queue is not in.
    pub(crate) is_version_absent: bool,
}

/// The child that an Initiated event describes. Its own override counts more than all that it would inherit.
pub(crate) fn of_child(tx: &Transaction<'_>, run: &Run, a: &InitiatedAttributes) -> OfChild {
    let queue = or_default(&a.task_queue).name.clone();
    if let Some(own) = &a.versioning_override {
        let is_version_absent =
            named_by(own).is_some_and(|own| tx.is_version_in(&queue, own) == Some(false));
        return OfChild {
            versioning_override: Some(own.clone()),
            is_version_absent,
            ..OfChild::default()
        };
    }
    let Some(v) = &run.record.versioning else {
        return OfChild::default();
    };
    let is_kept =
        |kept: &&VersioningOverride| named_by(kept).is_some_and(|own| is_in(tx, run, &queue, own));
    let version = version(v)
        .filter(|own| is_in(tx, run, &queue, own))
        .cloned();
    let behavior = behavior(v);
    OfChild {
        versioning_override: v.versioning_override.as_ref().filter(is_kept).cloned(),
        upgrading_from: if behavior == Behavior::AutoUpgrade {
            upgrading_from(v, version.clone(), InitialBehavior::Unspecified)
        } else {
            None
        },
        pinned_version: version.filter(|_| behavior == Behavior::Pinned),
        is_version_absent: false,
    }
}
