//! Which version of its workers' code a run is on, and how it behaves when another one becomes current: pinned, or upgraded with its next
//! task.
//!
//! The first of these counts that there is: a *transition* to the version on which a task has started; an operator's *override*; what the
//! worker said that completed the last task. A run without any of them is on no version. (Recorded of server 1.32.)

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

/// The version of a versioned worker; none if the worker is not versioned, whatever names it tells.
pub(crate) fn of_worker(options: Option<&WorkerDeploymentOptions>) -> Option<Version> {
    let versioned = options
        .filter(|options| options.worker_versioning_mode() == WorkerVersioningMode::Versioned)?;
    Some(Version {
        deployment_name: versioned.deployment_name.clone(),
        build_id: versioned.build_id.clone(),
    })
}

/// The version that an override names, for good or for one task.
pub(crate) fn named_by(given: &VersioningOverride) -> Option<&Version> {
    match &given.r#override {
        Some(Override::Pinned(pinned)) => pinned.version.as_ref(),
        Some(Override::OneTime(once)) => once.target_deployment_version.as_ref(),
        _ => None,
    }
}

/// The version that an override names, in whichever fields it does.
#[must_use]
pub fn named_in_any_form(given: &VersioningOverride) -> Option<Version> {
    named_by(&versioning::newest(given)).cloned()
}

/// What an override makes of a run. One for a single task pins the run until then.
fn behavior_by(given: &VersioningOverride) -> Behavior {
    match &given.r#override {
        Some(Override::AutoUpgrade(true)) => Behavior::AutoUpgrade,
        Some(Override::Pinned(_) | Override::OneTime(_)) => Behavior::Pinned,
        _ => Behavior::Unspecified,
    }
}

/// A behaviour as people read it.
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
        .is_some_and(|v| v.transition.is_some())
}

/// How the run behaves now.
pub(crate) fn behavior(v: &RunVersioning) -> Behavior {
    if v.transition.is_some() {
        Behavior::AutoUpgrade
    } else {
        settled_behavior(v)
    }
}

/// The version that the run is on now.
pub(crate) fn version(v: &RunVersioning) -> Option<&Version> {
    match &v.transition {
        Some(transition) => transition.to.as_ref(),
        None => settled_version(v),
    }
}

/// How the run behaves, a transition aside: what lists show.
pub(crate) fn settled_behavior(v: &RunVersioning) -> Behavior {
    v.versioning_override
        .as_ref()
        .map_or(v.behavior(), behavior_by)
}

/// The version that the run is on, a transition aside.
pub(crate) fn settled_version(v: &RunVersioning) -> Option<&Version> {
    let own = v
        .version
        .as_ref()
        .filter(|_| settled_behavior(v) != Behavior::Unspecified);
    v.versioning_override.as_ref().and_then(named_by).or(own)
}

/// What the run's record says.
pub(crate) fn of(record: &RunRecord) -> (Behavior, Option<&Version>) {
    record
        .versioning
        .as_ref()
        .map_or((Behavior::Unspecified, None), |v| (behavior(v), version(v)))
}

/// What the run's tasks say of the workers that may have them; none for a run that is on no version.
#[must_use]
pub fn of_tasks(record: &RunRecord) -> Option<TaskVersioning> {
    let v = record.versioning.as_ref()?;
    let is_first = record.last_completed_started_event_id == 0;
    let version = version(v).cloned();
    let tasks = TaskVersioning {
        pinned: behavior(v) == Behavior::Pinned,
        revision: if version.is_some() {
            v.revision.max(v.updated_revision)
        } else {
            0
        },
        version,
        ramps: is_first && v.initial_behavior() == InitialBehavior::UseRampingVersion,
        target: None,
    };
    (tasks != TaskVersioning::default()).then_some(tasks)
}

/// What a run begins with: what its first event says that it inherited, and its override.
pub(crate) fn begun(a: &StartedAttributes) -> Option<RunVersioning> {
    let mut v = RunVersioning {
        versioning_override: a.versioning_override.clone(),
        ..RunVersioning::default()
    };
    if let Some(version) = &a.inherited_pinned_version {
        v.set_behavior(Behavior::Pinned);
        v.version = Some(version.clone());
        let declined = a.declined_target_version_upgrade.as_ref();
        v.declined = declined
            .filter(|_| !a.continued_execution_run_id.is_empty())
            .map(|target| QueueTarget {
                version: target.deployment_version.clone(),
                revision: target.revision_number,
            });
    }
    if let Some(from) = &a.inherited_auto_upgrade_info {
        v.set_behavior(Behavior::AutoUpgrade);
        v.version.clone_from(&from.source_deployment_version);
        v.revision = from.source_deployment_revision_number;
        v.initial_behavior = from.continue_as_new_initial_versioning_behavior;
    }
    v.deployment_name = version(&v)
        .map(|version| version.deployment_name.clone())
        .unwrap_or_default();
    (v != RunVersioning::default()).then_some(v)
}

/// What a completed workflow task says of its worker.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct WorkerVersioning {
    pub(crate) version: Option<Version>,
    pub(crate) behavior: Behavior,
    pub(crate) deployment_name: String,
}

impl WorkerVersioning {
    pub(crate) fn of(request: &RespondWorkflowTaskCompletedRequest, run: &RunRecord) -> Self {
        let options = request.deployment_options.as_ref();
        let version = of_worker(options);
        // SDKs on sdk-core answer a task without news, as after a pause, by themselves and name no behaviour. The code has not changed its mind.
        let is_idle =
            request.versioning_behavior() == Behavior::Unspecified && request.commands.is_empty();
        let is_pinned_here =
            |v: &RunVersioning| v.behavior() == Behavior::Pinned && v.version == version;
        let stays_pinned =
            is_idle && version.is_some() && run.versioning.as_ref().is_some_and(is_pinned_here);
        Self {
            version,
            behavior: if stays_pinned {
                Behavior::Pinned
            } else {
                request.versioning_behavior()
            },
            deployment_name: options
                .map(|options| options.deployment_name.clone())
                .unwrap_or_default(),
        }
    }

    pub(crate) fn of_event(event: &CompletedEvent) -> Self {
        Self {
            version: event.deployment_version.clone(),
            behavior: event.versioning_behavior(),
            deployment_name: event.worker_deployment_name.clone(),
        }
    }

    fn says_nothing(&self) -> bool {
        *self == Self::default()
    }
}

/// Takes what a completed task says. Answers whether activities that wait must be handed out anew: none is given to a worker during a
/// transition, and others may go elsewhere now.
pub(crate) fn complete(tx: &Transaction<'_>, run: &mut Run, said: &WorkerVersioning) -> bool {
    if run.record.versioning.is_none() && said.says_nothing() {
        return false;
    }
    let before = of_tasks(&run.record);
    let v = run.record.versioning.get_or_insert_default();
    let has_arrived = v
        .transition
        .as_ref()
        .is_some_and(|transition| transition.to == said.version);
    if has_arrived {
        v.transition = None;
    }
    v.behavior = said.behavior as i32;
    v.version = said
        .version
        .clone()
        .filter(|_| said.behavior != Behavior::Unspecified);
    v.deployment_name.clone_from(&said.deployment_name);
    let is_done = |given: &VersioningOverride| {
        matches!(given.r#override, Some(Override::OneTime(_)))
            && said.version.is_some()
            && named_by(given) == said.version.as_ref()
    };
    if v.versioning_override.as_ref().is_some_and(is_done) {
        v.versioning_override = None;
        run.details_mut(tx).versioning_override = None;
    }
    let after = of_tasks(&run.record);
    let places = |tasks: Option<TaskVersioning>| tasks.map(|tasks| (tasks.pinned, tasks.version));
    has_arrived || places(before) != places(after)
}

/// A speculative task was completed where its queue had sent the run: nobody sends the run back by an older routing.
pub(crate) fn updated(run: &mut Run, target: Option<&QueueTarget>) {
    if let (Some(v), Some(target)) = (run.record.versioning.as_mut(), target)
        && target.version == v.version
        && target.revision > v.revision
    {
        v.updated_revision = target.revision;
    }
}

/// A worker of another version than the run's has started a task of it. The run's version is that one from now on, but not for good before
/// a task completes there.
pub(crate) fn begin_transition(run: &mut Run, to: Option<Version>, target: Option<&QueueTarget>) {
    let v = run.record.versioning.get_or_insert_default();
    debug_assert!(
        behavior(v) != Behavior::Pinned,
        "a pinned run would leave its version"
    );
    debug_assert!(version(v) != to.as_ref(), "the run is there already");
    if to.is_none() {
        v.revision = 0;
    } else if let Some(target) = target.filter(|target| target.version == to) {
        v.revision = target.revision;
    }
    v.transition = Some(VersionTransition { to });
}

/// Sets or removes an operator's override. Answers whether the run's tasks go elsewhere now. If its version or behaviour is another now, a
/// transition is over.
pub(crate) fn set_override(run: &mut Run, given: Option<&VersioningOverride>) -> bool {
    let before = run.record.versioning.clone().unwrap_or_default();
    let tasks_before = of_tasks(&run.record);
    let v = run.record.versioning.get_or_insert_default();
    v.versioning_override = given.cloned();
    match given {
        Some(given) => {
            if let Some(named) = named_by(given) {
                v.deployment_name.clone_from(&named.deployment_name);
            }
        }
        None => {
            v.deployment_name = v
                .version
                .as_ref()
                .map(|own| own.deployment_name.clone())
                .unwrap_or_default();
        }
    }
    if (behavior(v), version(v)) != (behavior(&before), version(&before)) {
        v.transition = None;
    }
    if *v == RunVersioning::default() {
        run.record.versioning = None;
    }
    of_tasks(&run.record) != tasks_before
}

/// What a task's start tells of other versions: `target` is where the run's queue sends new workflows of its id, if somebody looked. A pinned
/// run is told when that is not its own version, until it continues as new; then it is only told of what is newer.
pub(crate) fn notice(v: &mut RunVersioning, target: Option<&QueueTarget>) {
    if behavior(v) == Behavior::Unspecified {
        return;
    }
    if v.versioning_override.is_some() {
        (v.told, v.declined) = (None, None);
        return;
    }
    let Some(target) = target.filter(|_| behavior(v) == Behavior::Pinned) else {
        return;
    };
    let revision = |seen: &Option<QueueTarget>| seen.as_ref().map_or(0, |seen| seen.revision);
    let is_older = target.revision < revision(&v.told).max(revision(&v.declined));
    if version(v) == target.version.as_ref() && !is_older {
        (v.told, v.declined) = (None, None);
    } else if !is_older
        && v.declined
            .as_ref()
            .is_none_or(|declined| target.revision > declined.revision)
    {
        (v.told, v.declined) = (Some(target.clone()), None);
    }
}

/// Whether the worker of the task that starts now is told so.
pub(crate) fn is_target_changed(v: &RunVersioning) -> bool {
    behavior(v) == Behavior::Pinned && v.told.is_some()
}
