//! The worker version that a new run inherits: after continue-as-new, as a retry or cron run, or as
//! a child.
//!
//! A run inherits a version only if workers of that version poll its task queue. That always holds
//! for the old run's own queue. For other queues, the command carries what the leader knew. The
//! rules were recorded from Temporal server 1.32.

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

/// Whether a new run on `task_queue` may inherit `version` from `run`.
fn is_inheritable(tx: &Transaction<'_>, run: &Run, task_queue: &str, version: &Version) -> bool {
    task_queue == run.record.task_queue || tx.is_version_in(task_queue, version) == Some(true)
}

fn is_pinned(versioning_override: &VersioningOverride) -> bool {
    matches!(versioning_override.r#override, Some(Override::Pinned(_)))
}

/// What a new auto-upgrade run inherits: the version that it comes from, and the revision of the
/// routing that chose this version.
fn upgrading_from(
    state: &RunVersioning,
    source_version: Option<Version>,
    initial: InitialBehavior,
) -> Option<InheritedAutoUpgradeInfo> {
    // Without a revision it is unknown which routing the version came from.
    if state.revision == 0 {
        return None;
    }

    Some(InheritedAutoUpgradeInfo {
        source_deployment_version: Some(source_version?),
        source_deployment_revision_number: state.revision,
        continue_as_new_initial_versioning_behavior: initial as i32,
    })
}

/// Fills in what the `next` run inherits when `run` continues as new.
///
/// `initial` is the behaviour that the command asks the next run to begin with. By setting it, a
/// pinned workflow can leave its version.
pub(crate) fn continued(
    tx: &Transaction<'_>,
    run: &Run,
    next: &mut StartedAttributes,
    initial: InitialBehavior,
) {
    let Some(state) = &run.record.versioning else {
        return;
    };
    let queue = or_default(&next.task_queue).name.clone();
    // The next run may inherit a version only if workers of that version poll its task queue.
    let may_inherit = |version: &Version| is_inheritable(tx, run, &queue, version);

    next.versioning_override = state
        .versioning_override
        .as_ref()
        .filter(|current| is_pinned(current) && named_by(current).is_some_and(may_inherit))
        .cloned();

    let version = version(state)
        .filter(|version| may_inherit(version))
        .cloned();
    match behavior(state) {
        Behavior::Pinned if initial == InitialBehavior::Unspecified => {
            // By staying on its version, the workflow declines the target that it was notified of (`told`). A target
            // is the version to which its task queue routes new workflows. If it was notified of none, the target that
            // it has declined earlier is passed on.
            let declined = match version {
                Some(_) => state.told.as_ref().or(state.declined.as_ref()),
                None => None,
            };
            next.declined_target_version_upgrade =
                declined.map(|target| DeclinedTargetVersionUpgrade {
                    deployment_version: target.version.clone(),
                    revision_number: target.revision,
                });
            next.inherited_pinned_version = version;
        }
        Behavior::Pinned | Behavior::AutoUpgrade => {
            next.inherited_auto_upgrade_info = upgrading_from(state, version, initial);
        }
        Behavior::Unspecified => {}
    }

    debug_assert!(
        next.inherited_pinned_version.is_none() || next.inherited_auto_upgrade_info.is_none(),
        "the next run would stay on its version and leave it"
    );
}

/// Fills in what a retry or cron run inherits from `run`. It replaces the versioning that `next`
/// has copied from the Started event of `run`.
///
/// Both inherit a pinned override. Only a retry inherits the version, and a pinned version only if
/// `run` had inherited one too.
pub(crate) fn repeated(run: &Run, next: &mut StartedAttributes, initiator: Initiator) {
    let had_inherited_pin = next.inherited_pinned_version.is_some();
    next.inherited_pinned_version = None;
    next.inherited_auto_upgrade_info = None;
    next.versioning_override = None;

    let Some(state) = &run.record.versioning else {
        return;
    };
    if let Some(current) = &state.versioning_override
        && is_pinned(current)
    {
        next.versioning_override = Some(current.clone());
    }

    if initiator != Initiator::Retry {
        return;
    }
    match behavior(state) {
        Behavior::Pinned if had_inherited_pin => {
            next.inherited_pinned_version = version(state).cloned();
        }
        Behavior::AutoUpgrade => {
            next.inherited_auto_upgrade_info =
                upgrading_from(state, version(state).cloned(), state.initial_behavior());
        }
        Behavior::Pinned | Behavior::Unspecified => {}
    }
}

/// The versioning with which a child starts.
#[derive(Default)]
pub(crate) struct OfChild {
    pub(crate) versioning_override: Option<VersioningOverride>,
    pub(crate) pinned_version: Option<Version>,
    pub(crate) upgrading_from: Option<InheritedAutoUpgradeInfo>,
    /// The child's own override names a version that is known not to poll its task queue.
    pub(crate) is_version_absent: bool,
}

/// The versioning of the child that `run` starts with the event `initiated`. If the child has an
/// override of its own, it inherits nothing.
pub(crate) fn of_child(
    tx: &Transaction<'_>,
    run: &Run,
    initiated: &InitiatedAttributes,
) -> OfChild {
    let queue = or_default(&initiated.task_queue).name.clone();
    if let Some(child_override) = &initiated.versioning_override {
        // If the leader did not know whether that version polls the queue (`None`), it does not count as absent.
        let is_version_absent = named_by(child_override)
            .is_some_and(|version| tx.is_version_in(&queue, version) == Some(false));
        return OfChild {
            versioning_override: Some(child_override.clone()),
            is_version_absent,
            ..OfChild::default()
        };
    }

    let mut child = OfChild::default();
    let Some(state) = &run.record.versioning else {
        return child;
    };
    // The child may inherit a version only if workers of that version poll its task queue.
    let may_inherit = |version: &Version| is_inheritable(tx, run, &queue, version);

    if let Some(parent_override) = &state.versioning_override
        && named_by(parent_override).is_some_and(may_inherit)
    {
        child.versioning_override = Some(parent_override.clone());
    }

    let version = version(state)
        .filter(|version| may_inherit(version))
        .cloned();
    match behavior(state) {
        Behavior::Pinned => child.pinned_version = version,
        Behavior::AutoUpgrade => {
            child.upgrading_from = upgrading_from(state, version, InitialBehavior::Unspecified);
        }
        Behavior::Unspecified => {}
    }
    child
}
