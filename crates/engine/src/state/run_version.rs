//! Worker versioning of a run: the deployment version that it is on, and its behaviour when another
//! version becomes current. A *pinned* run stays, and an *auto-upgrade* run moves with its next task.
//!
//! The first of these that exists decides version and behaviour:
//! 1. A *transition*: a task has started on another version, and none has completed there yet.
//! 2. An operator's *override*.
//! 3. What the worker reported with the last completed workflow task.
//!
//! A run without any of them is unversioned. The rules were recorded from Temporal server 1.32.

use mainstay_api::record::{
    QueueTarget, RunRecord, RunVersioning, TaskVersioning, VersionTransition,
};
use mainstay_api::temporal::deployment::v1::{
    WorkerDeploymentOptions, WorkerDeploymentVersion as Version,
};
use mainstay_api::temporal::enums::v1::{
    ContinueAsNewVersioningBehavior as InitialBehavior, VersioningBehavior as Behavior,
    WorkerVersioningMode,
};
use mainstay_api::temporal::history::v1::{
    WorkflowExecutionStartedEventAttributes as StartedAttributes,
    WorkflowTaskCompletedEventAttributes as CompletedEvent,
};
use mainstay_api::temporal::workflow::v1::VersioningOverride;
use mainstay_api::temporal::workflow::v1::versioning_override::Override;
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;

use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::versioning;

/// The version of a worker. `None` unless it is in versioned mode, even if it names a deployment.
pub(crate) fn of_worker(options: Option<&WorkerDeploymentOptions>) -> Option<Version> {
    let options = options?;
    if options.worker_versioning_mode() != WorkerVersioningMode::Versioned {
        return None;
    }

    Some(Version {
        deployment_name: options.deployment_name.clone(),
        build_id: options.build_id.clone(),
    })
}

/// The version that a pinned or one-time override names. Deprecated fields are ignored.
pub(crate) fn named_by(given: &VersioningOverride) -> Option<&Version> {
    match &given.r#override {
        Some(Override::Pinned(pinned)) => pinned.version.as_ref(),
        Some(Override::OneTime(once)) => once.target_deployment_version.as_ref(),
        _ => None,
    }
}

/// The version that an override names, in its current or its deprecated fields.
#[must_use]
pub fn named_in_any_form(given: &VersioningOverride) -> Option<Version> {
    named_by(&versioning::newest(given)).cloned()
}

/// The behaviour that an override imposes. A one-time override pins the run while it lasts.
fn behavior_by(given: &VersioningOverride) -> Behavior {
    match &given.r#override {
        Some(Override::AutoUpgrade(true)) => Behavior::AutoUpgrade,
        Some(Override::Pinned(_) | Override::OneTime(_)) => Behavior::Pinned,
        _ => Behavior::Unspecified,
    }
}

/// The name of a behaviour in search attributes and error texts.
pub(crate) fn name_of(behavior: Behavior) -> &'static str {
    match behavior {
        Behavior::AutoUpgrade => "AutoUpgrade",
        Behavior::Pinned => "Pinned",
        Behavior::Unspecified => "Unspecified",
    }
}

/// Whether a task has started on another version than the run's, and none has completed there.
pub(crate) fn is_in_transition(run: &Run) -> bool {
    run.record
        .versioning
        .as_ref()
        .is_some_and(|state| state.transition.is_some())
}

/// The run's effective behaviour. During a transition it is auto-upgrade.
pub(crate) fn behavior(state: &RunVersioning) -> Behavior {
    if state.transition.is_some() {
        Behavior::AutoUpgrade
    } else {
        settled_behavior(state)
    }
}

/// The run's effective version. During a transition it is the version that the run moves to.
pub(crate) fn version(state: &RunVersioning) -> Option<&Version> {
    match &state.transition {
        Some(transition) => transition.to.as_ref(),
        None => settled_version(state),
    }
}

/// The run's behaviour without regard to a transition. Lists show this one.
pub(crate) fn settled_behavior(state: &RunVersioning) -> Behavior {
    match &state.versioning_override {
        Some(versioning_override) => behavior_by(versioning_override),
        None => state.behavior(),
    }
}

/// The run's version without regard to a transition.
pub(crate) fn settled_version(state: &RunVersioning) -> Option<&Version> {
    if let Some(version) = state.versioning_override.as_ref().and_then(named_by) {
        return Some(version);
    }
    if settled_behavior(state) == Behavior::Unspecified {
        return None;
    }
    state.version.as_ref()
}

/// The effective behaviour and version of a run.
pub(crate) fn of(record: &RunRecord) -> (Behavior, Option<&Version>) {
    match &record.versioning {
        Some(state) => (behavior(state), version(state)),
        None => (Behavior::Unspecified, None),
    }
}

/// The routing information in a run's task rows, from which matching decides which workers may get
/// them. `None` for an unversioned run.
#[must_use]
pub fn of_tasks(record: &RunRecord) -> Option<TaskVersioning> {
    let state = record.versioning.as_ref()?;
    let version = version(state).cloned();
    // `updated_revision` is that of the routing by which a task for updates alone has moved the run.
    let revision = if version.is_some() {
        state.revision.max(state.updated_revision)
    } else {
        0
    };

    // The previous run can ask for the ramping version. That holds until a task has completed.
    let has_completed_task = record.last_completed_started_event_id != 0;
    let wants_ramping_version = state.initial_behavior() == InitialBehavior::UseRampingVersion;

    let routing = TaskVersioning {
        pinned: behavior(state) == Behavior::Pinned,
        revision,
        version,
        ramps: wants_ramping_version && !has_completed_task,
        target: None,
    };
    (routing != TaskVersioning::default()).then_some(routing)
}

/// The initial versioning state of a run, from the override and the inherited version in its
/// Started event. `None` if the event has neither.
pub(crate) fn begun(started: &StartedAttributes) -> Option<RunVersioning> {
    let mut state = RunVersioning {
        versioning_override: started.versioning_override.clone(),
        ..RunVersioning::default()
    };

    if let Some(version) = &started.inherited_pinned_version {
        state.set_behavior(Behavior::Pinned);
        state.version = Some(version.clone());

        // `declined` is a newer version that the previous run was notified of and did not move to.
        let continues_run = !started.continued_execution_run_id.is_empty();
        if continues_run && let Some(declined) = &started.declined_target_version_upgrade {
            state.declined = Some(QueueTarget {
                version: declined.deployment_version.clone(),
                revision: declined.revision_number,
            });
        }
    }
    if let Some(source) = &started.inherited_auto_upgrade_info {
        state.set_behavior(Behavior::AutoUpgrade);
        state.version.clone_from(&source.source_deployment_version);
        state.revision = source.source_deployment_revision_number;
        state.initial_behavior = source.continue_as_new_initial_versioning_behavior;
    }

    state.deployment_name = version(&state)
        .map(|version| version.deployment_name.clone())
        .unwrap_or_default();
    (state != RunVersioning::default()).then_some(state)
}

/// What a worker reports about versioning when it completes a workflow task.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WorkerVersioning {
    /// The worker's version, if it is versioned.
    pub(crate) version: Option<Version>,
    /// The behaviour that the workflow's code declares.
    pub(crate) behavior: Behavior,
    /// The worker's deployment, which an unversioned worker may name too.
    pub(crate) deployment_name: String,
}

impl WorkerVersioning {
    /// Reads the report from a worker's completion of a task of `run`.
    pub(crate) fn of(request: &RespondWorkflowTaskCompletedRequest, run: &RunRecord) -> Self {
        let options = request.deployment_options.as_ref();
        let version = of_worker(options);

        // SDKs on sdk-core complete a task without new events, as after a pause, without running
        // workflow code, and report no behaviour. That must not unpin the run.
        let is_idle =
            request.versioning_behavior() == Behavior::Unspecified && request.commands.is_empty();
        let is_pinned_to_worker = version.is_some()
            && run.versioning.as_ref().is_some_and(|state| {
                state.behavior() == Behavior::Pinned && state.version == version
            });
        let behavior = if is_idle && is_pinned_to_worker {
            Behavior::Pinned
        } else {
            request.versioning_behavior()
        };

        Self {
            version,
            behavior,
            deployment_name: options
                .map(|options| options.deployment_name.clone())
                .unwrap_or_default(),
        }
    }

    /// Reads the report from a WorkflowTaskCompleted event, when a history is replayed.
    pub(crate) fn of_event(event: &CompletedEvent) -> Self {
        Self {
            version: event.deployment_version.clone(),
            behavior: event.versioning_behavior(),
            deployment_name: event.worker_deployment_name.clone(),
        }
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// Applies a worker's report from a completed workflow task to the run.
///
/// Returns whether waiting activities must be dispatched again: either the run's move to another version (a
/// transition) has ended, during which none could start, or the run's tasks now go to other workers.
pub(crate) fn complete(tx: &Transaction<'_>, run: &mut Run, reported: &WorkerVersioning) -> bool {
    if run.record.versioning.is_none() && reported.is_empty() {
        return false;
    }
    let routing_before = of_tasks(&run.record);
    let state = run.record.versioning.get_or_insert_default();

    let ends_transition = state
        .transition
        .as_ref()
        .is_some_and(|transition| transition.to == reported.version);
    if ends_transition {
        state.transition = None;
    }

    state.behavior = reported.behavior as i32;
    state.version = match reported.behavior {
        Behavior::Unspecified => None,
        Behavior::Pinned | Behavior::AutoUpgrade => reported.version.clone(),
    };
    state.deployment_name.clone_from(&reported.deployment_name);

    // A one-time override ends with the first task that its version completes.
    let ends_override = state.versioning_override.as_ref().is_some_and(|current| {
        matches!(current.r#override, Some(Override::OneTime(_)))
            && reported.version.is_some()
            && named_by(current) == reported.version.as_ref()
    });
    if ends_override {
        state.versioning_override = None;
        run.details_mut(tx).versioning_override = None;
    }

    let routing_after = of_tasks(&run.record);
    let destination = |routing: TaskVersioning| (routing.pinned, routing.version);
    ends_transition || routing_before.map(destination) != routing_after.map(destination)
}

/// Records the routing revision of a completed speculative task, if the run is now on the version
/// to which its queue had sent it. An older routing can then not send the run back.
pub(crate) fn record_speculative_revision(run: &mut Run, target: Option<&QueueTarget>) {
    if let Some(state) = &mut run.record.versioning
        && let Some(target) = target
        && target.version == state.version
        && target.revision > state.revision
    {
        state.updated_revision = target.revision;
    }
}

/// Begins to move a run that is not pinned to the version `to`, or to unversioned workers.
///
/// `to` is the run's effective version from now on, but is settled only when a workflow task
/// completes there. `target` is where the run's task queue routes it, if that is known.
pub(crate) fn begin_transition(run: &mut Run, to: Option<Version>, target: Option<&QueueTarget>) {
    let state = run.record.versioning.get_or_insert_default();
    debug_assert!(
        behavior(state) != Behavior::Pinned,
        "a pinned run would leave its version"
    );
    debug_assert!(version(state) != to.as_ref(), "the run is there already");

    if to.is_none() {
        state.revision = 0;
    } else if let Some(target) = target
        && target.version == to
    {
        state.revision = target.revision;
    }
    state.transition = Some(VersionTransition { to });
}

/// Sets or removes an operator's override. Returns whether the routing of the run's tasks has
/// changed.
///
/// While the run moves to another version (a transition), the effective version and behaviour do not depend on the
/// override, so it takes effect only when that move has ended.
pub(crate) fn set_override(run: &mut Run, new_override: Option<&VersioningOverride>) -> bool {
    let routing_before = of_tasks(&run.record);
    let state = run.record.versioning.get_or_insert_default();

    state.versioning_override = new_override.cloned();
    match new_override {
        Some(new_override) => {
            if let Some(version) = named_by(new_override) {
                state.deployment_name.clone_from(&version.deployment_name);
            }
        }
        None => {
            state.deployment_name = state
                .version
                .as_ref()
                .map(|version| version.deployment_name.clone())
                .unwrap_or_default();
        }
    }

    if *state == RunVersioning::default() {
        run.record.versioning = None;
    }

    of_tasks(&run.record) != routing_before
}

/// Decides at the start of a workflow task whether a pinned run is notified of another version.
///
/// `target` is where the run's task queue sends new workflows of its id, if that is known. A pinned
/// run is notified while that is not its own version. If it then continues as new on the old
/// version, it has *declined* the target, and the next run is notified only of later revisions.
///
/// `state.told` is the target of which the run's workers are notified.
pub(crate) fn observe_target(state: &mut RunVersioning, target: Option<&QueueTarget>) {
    if behavior(state) == Behavior::Unspecified {
        return;
    }
    // With an override, the operator decides the version and not the workflow.
    if state.versioning_override.is_some() {
        state.told = None;
        state.declined = None;
        return;
    }
    let Some(target) = target else {
        return;
    };
    if behavior(state) != Behavior::Pinned {
        return;
    }

    // Ignore a routing that is older than one which the run has already seen.
    let revision = |seen: &Option<QueueTarget>| seen.as_ref().map_or(0, |seen| seen.revision);
    if target.revision < revision(&state.told).max(revision(&state.declined)) {
        return;
    }

    let is_on_target = version(state) == target.version.as_ref();
    let was_declined = state
        .declined
        .as_ref()
        .is_some_and(|declined| target.revision <= declined.revision);
    if is_on_target {
        state.told = None;
        state.declined = None;
    } else if !was_declined {
        state.told = Some(target.clone());
        state.declined = None;
    }
}

/// Whether the Started event of a workflow task tells the worker that new workflows go to another
/// version. Call [`observe_target`] first.
pub(crate) fn is_target_changed(state: &RunVersioning) -> bool {
    behavior(state) == Behavior::Pinned && state.told.is_some()
}
