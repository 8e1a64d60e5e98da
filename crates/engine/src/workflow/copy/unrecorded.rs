//! The state of a copied run that no event records, and that only its description shows: where it is between worker
//! versions, how often its workflow task has failed, the search attributes of its server, and its delivered callbacks.
//!
//! Pending activities are in `activities`, and times and relatives in `read`.

use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallAttempts, CallbackRecord, VersionTransition};
use mainstay_api::temporal::enums::v1::CallbackState;
use mainstay_api::temporal::workflow::v1::callback_info::trigger::Variant as Trigger;
use mainstay_api::temporal::workflow::v1::{CallbackInfo, WorkflowExecutionInfo};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse as Description;
use mainstay_base::sometimes;

use super::read::time_or_zero;
use crate::state::convert::or_default;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::{search_attributes, version_attributes, versioning};

/// Adds to a replayed run what its description says beyond its events.
pub(super) fn apply(tx: &Transaction<'_>, run: &mut Run, description: &Description) {
    let info = or_default(&description.workflow_execution_info);
    copy_versioning(tx, run, &info);

    // This comes second, since a change of versioning rewrites some of these attributes.
    search_attributes::copy_unrecorded(tx, run, &or_default(&info.search_attributes));

    // Only the first of several failures in a row has events.
    if let Some(task) = &description.pending_workflow_task {
        let failures = task.attempt.saturating_sub(1);
        run.record.failed_tasks = run.record.failed_tasks.max(failures);
    }
}

/// Copies the run's version, behaviour and override, its move to another version, and the revision of the routing.
#[allow(deprecated)]
fn copy_versioning(tx: &Transaction<'_>, run: &mut Run, info: &WorkflowExecutionInfo) {
    let Some(described) = &info.versioning_info else {
        return;
    };
    let replayed = run.record.versioning.clone().unwrap_or_default();
    let mut state = replayed.clone();

    // A task that only rejects updates writes no event, and may still have moved the run.
    state.behavior = described.behavior;
    state.version =
        versioning::in_either_form(described.deployment_version.as_ref(), &described.version);
    state
        .deployment_name
        .clone_from(&info.worker_deployment_name);
    state.revision = described.revision_number.max(0);
    state.initial_behavior = described.continue_as_new_initial_versioning_behavior;
    state.versioning_override = described
        .versioning_override
        .as_ref()
        .map(versioning::newest)
        .filter(|newest| newest.r#override.is_some());

    // No activity starts during a transition, and only a workflow task ends one. Without a task, the next activity begins
    // the transition anew.
    let may_keep_transition = run.record.workflow_task.is_some() || info.close_time.is_some();
    if may_keep_transition && let Some(transition) = &described.version_transition {
        sometimes!("migration: transition to another version copied");
        let to = transition.deployment_version.as_ref();
        state.transition = Some(VersionTransition {
            to: versioning::in_either_form(to, &transition.version),
        });
    }

    if state == replayed {
        return;
    }
    run.details_mut(tx)
        .versioning_override
        .clone_from(&state.versioning_override);
    run.record.versioning = Some(state);
    version_attributes::show(tx, run, None, "");
}

/// The records of the described callbacks that nothing is left to do for: those that were accepted or refused, and those
/// that a closed run has passed on to its successor.
pub(super) fn settled_callbacks(
    described: &[CallbackInfo],
    is_closed: bool,
) -> Vec<CallbackRecord> {
    let mut records = Vec::new();
    for info in described {
        let ended_as = match info.state() {
            CallbackState::Succeeded => Some(State::Succeeded),
            CallbackState::Failed => Some(State::Failed),
            CallbackState::Standby if is_closed => None,
            _ => continue,
        };
        let attempts = ended_as.map(|state| CallAttempts {
            state: state as i32,
            ended: info.attempt,
            last_ended_ns: time_or_zero(info.last_attempt_complete_time),
            last_failure: info.last_attempt_failure.clone(),
            ..CallAttempts::default()
        });

        let update_id = match &or_default(&info.trigger).variant {
            Some(Trigger::UpdateWorkflowExecutionCompleted(update)) => update.update_id.clone(),
            Some(Trigger::WorkflowClosed(_)) | None => String::new(),
        };
        records.push(CallbackRecord {
            callback: info.callback.clone(),
            registered_ns: time_or_zero(info.registration_time),
            attempts,
            update_id,
            ..CallbackRecord::default()
        });
    }
    records
}
