//! Subjects of calls that stop, resume or delete work: workflows, activities, schedules, batch jobs and workflow rules.

// Older clients still send the deprecated reuse policy and the deprecated list of a batch's workflows.
#![allow(deprecated)]

use std::any::Any;

use mainstay_api::admin::{KeepRunRequest, RepairWorkflowRequest, ResumeWorkflowRequest};
use mainstay_api::temporal::enums::v1::{WorkflowIdConflictPolicy, WorkflowIdReusePolicy};
use mainstay_api::temporal::rules::v1::workflow_rule_spec::Trigger;
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_api::temporal::workflowservice::v1::*;

use super::{Subject, duration_text, enum_text, list_text};

/// How many of the targets that a batch job lists are named.
const NAMED_TARGETS_MAX: usize = 20;

pub(super) fn subject_of(request: &dyn Any) -> Option<Subject> {
    of_starts(request)
        .or_else(|| of_workflows(request))
        .or_else(|| of_workflow_activities(request))
        .or_else(|| of_activity_executions(request))
        .or_else(|| of_schedules(request))
        .or_else(|| of_batches(request))
        .or_else(|| of_rules(request))
}

/// What the audit log shows of a start whose policy terminates the running workflow with the same id. `None` for any
/// other start or request.
fn of_starts(request: &dyn Any) -> Option<Subject> {
    let terminates = |conflict, reuse| {
        conflict == WorkflowIdConflictPolicy::TerminateExisting
            || reuse == WorkflowIdReusePolicy::TerminateIfRunning
    };
    let terminating_start = || Subject {
        stops_work: true,
        ..Subject::new("", "terminate if running")
    };

    if let Some(start) = request.downcast_ref::<StartWorkflowExecutionRequest>() {
        return terminates(
            start.workflow_id_conflict_policy(),
            start.workflow_id_reuse_policy(),
        )
        .then(terminating_start);
    }
    if let Some(start) = request.downcast_ref::<SignalWithStartWorkflowExecutionRequest>() {
        return terminates(
            start.workflow_id_conflict_policy(),
            start.workflow_id_reuse_policy(),
        )
        .then(terminating_start);
    }

    // The request of an update-with-start has the workflow id only inside its operations.
    let outer = request.downcast_ref::<ExecuteMultiOperationRequest>()?;
    outer
        .operations
        .iter()
        .find_map(|inner| match inner.operation.as_ref()? {
            execute_multi_operation_request::operation::Operation::StartWorkflow(start) => {
                Some(Subject {
                    name: start.workflow_id.clone(),
                    ..of_starts(start)?
                })
            }
            execute_multi_operation_request::operation::Operation::UpdateWorkflow(_) => None,
        })
}

/// What the audit log shows of a request that stops, resumes, resets, repairs, keeps or deletes a workflow. `None` for any
/// other request. The subject has no name, since the audit event has the workflow id already.
fn of_workflows(request: &dyn Any) -> Option<Subject> {
    let workflow = Subject::default();

    if let Some(terminate) = request.downcast_ref::<TerminateWorkflowExecutionRequest>() {
        return Some(workflow.with_reason(&terminate.reason));
    }
    if let Some(cancel) = request.downcast_ref::<RequestCancelWorkflowExecutionRequest>() {
        return Some(workflow.with_reason(&cancel.reason));
    }
    if let Some(reset) = request.downcast_ref::<ResetWorkflowExecutionRequest>() {
        return Some(
            workflow
                .with_fact("event_id", reset.workflow_task_finish_event_id)
                .with_reason(&reset.reason),
        );
    }

    if let Some(pause) = request.downcast_ref::<PauseWorkflowExecutionRequest>() {
        return Some(workflow.with_run(&pause.run_id).with_reason(&pause.reason));
    }
    if let Some(unpause) = request.downcast_ref::<UnpauseWorkflowExecutionRequest>() {
        return Some(
            workflow
                .with_run(&unpause.run_id)
                .with_reason(&unpause.reason),
        );
    }

    if let Some(RepairWorkflowRequest { repair, .. }) = request.downcast_ref() {
        let repair = repair.clone().unwrap_or_default();
        let subject = Subject::new("", enum_text(repair.kind().as_str_name(), "KIND_"));
        return Some(
            subject
                .with_run(&repair.run_id)
                .with_fact("number", repair.number),
        );
    }

    if let Some(keep) = request.downcast_ref::<KeepRunRequest>() {
        let change = if keep.release { "release" } else { "keep" };
        let period = keep
            .keep_for
            .map(|period| duration_text(u64::try_from(period.seconds).unwrap_or_default()));
        return Some(
            Subject::new("", change)
                .with_run(&keep.run_id)
                .with_fact("for", period.unwrap_or_default()),
        );
    }

    let needs_no_more =
        request.is::<DeleteWorkflowExecutionRequest>() || request.is::<ResumeWorkflowRequest>();
    needs_no_more.then_some(workflow)
}

/// What the audit log shows of a request that selects activities of a workflow by id, by type, or all of them. `None`
/// for any other request.
fn of_workflow_activities(request: &dyn Any) -> Option<Subject> {
    let of_type = |name: &str| Subject::named(&format!("activities of type {name}"));
    let all = || Subject::named("all activities");

    if let Some(pause) = request.downcast_ref::<PauseActivityRequest>() {
        let subject = match &pause.activity {
            Some(pause_activity_request::Activity::Id(id)) => Subject::named(id),
            Some(pause_activity_request::Activity::Type(name)) => of_type(name),
            None => Subject::default(),
        };
        return Some(subject.with_reason(&pause.reason));
    }

    if let Some(unpause) = request.downcast_ref::<UnpauseActivityRequest>() {
        let subject = match &unpause.activity {
            Some(unpause_activity_request::Activity::Id(id)) => Subject::named(id),
            Some(unpause_activity_request::Activity::Type(name)) => of_type(name),
            Some(unpause_activity_request::Activity::UnpauseAll(_)) => all(),
            None => Subject::default(),
        };
        return Some(subject.with_flag("reset_attempts", unpause.reset_attempts));
    }

    let reset = request.downcast_ref::<ResetActivityRequest>()?;
    let subject = match &reset.activity {
        Some(reset_activity_request::Activity::Id(id)) => Subject::named(id),
        Some(reset_activity_request::Activity::Type(name)) => of_type(name),
        Some(reset_activity_request::Activity::MatchAll(_)) => all(),
        None => Subject::default(),
    };
    Some(subject.with_flag("keep_paused", reset.keep_paused))
}

/// What the audit log shows of a request that names one activity, which may be a standalone one. `None` for any other.
fn of_activity_executions(request: &dyn Any) -> Option<Subject> {
    let activity = |id: &str, run_id: &str| Subject::named(id).with_run(run_id);

    if let Some(pause) = request.downcast_ref::<PauseActivityExecutionRequest>() {
        return Some(activity(&pause.activity_id, &pause.run_id).with_reason(&pause.reason));
    }
    if let Some(unpause) = request.downcast_ref::<UnpauseActivityExecutionRequest>() {
        return Some(activity(&unpause.activity_id, &unpause.run_id).with_reason(&unpause.reason));
    }
    if let Some(reset) = request.downcast_ref::<ResetActivityExecutionRequest>() {
        return Some(
            activity(&reset.activity_id, &reset.run_id).with_flag("keep_paused", reset.keep_paused),
        );
    }

    if let Some(cancel) = request.downcast_ref::<RequestCancelActivityExecutionRequest>() {
        return Some(activity(&cancel.activity_id, &cancel.run_id).with_reason(&cancel.reason));
    }
    if let Some(terminate) = request.downcast_ref::<TerminateActivityExecutionRequest>() {
        return Some(
            activity(&terminate.activity_id, &terminate.run_id).with_reason(&terminate.reason),
        );
    }
    let delete = request.downcast_ref::<DeleteActivityExecutionRequest>()?;
    Some(activity(&delete.activity_id, &delete.run_id))
}

/// What the audit log shows of a request that patches, updates or deletes a schedule. `None` for any other request.
fn of_schedules(request: &dyn Any) -> Option<Subject> {
    if let Some(PatchScheduleRequest {
        schedule_id, patch, ..
    }) = request.downcast_ref()
    {
        let patch = patch.clone().unwrap_or_default();
        let actions = [
            ("pause", !patch.pause.is_empty()),
            ("unpause", !patch.unpause.is_empty()),
            ("trigger", patch.trigger_immediately.is_some()),
            ("backfill", !patch.backfill_request.is_empty()),
        ];
        let actions: Vec<&str> = actions
            .into_iter()
            .filter_map(|(action, is_requested)| is_requested.then_some(action))
            .collect();

        // The text that asks for a pause, or for its end, is also the reason for it.
        let subject = Subject::new(schedule_id, actions.join(", "));
        return Some(
            subject
                .with_reason(&patch.pause)
                .with_reason(&patch.unpause),
        );
    }

    if let Some(update) = request.downcast_ref::<UpdateScheduleRequest>() {
        let state = update
            .schedule
            .as_ref()
            .and_then(|schedule| schedule.state.as_ref());
        let is_paused = state.is_some_and(|state| state.paused);
        let mut subject = Subject::named(&update.schedule_id).with_fact("paused", is_paused);
        if let Some(limited) = state.filter(|state| state.limited_actions) {
            subject.fact("remaining_actions", limited.remaining_actions);
        }
        return Some(subject);
    }

    let delete = request.downcast_ref::<DeleteScheduleRequest>()?;
    Some(Subject::named(&delete.schedule_id))
}

/// What the audit log shows of a request that starts or stops a batch job. `None` for any other request.
fn of_batches(request: &dyn Any) -> Option<Subject> {
    if let Some(stop) = request.downcast_ref::<StopBatchOperationRequest>() {
        return Some(Subject::named(&stop.job_id).with_reason(&stop.reason));
    }

    let start = request.downcast_ref::<StartBatchOperationRequest>()?;
    let operation = start.operation.as_ref().map_or("", batch_operation);
    let mut subject = Subject::new(&start.job_id, operation)
        .with_fact("filter", &start.visibility_query)
        .with_reason(&start.reason);

    // Instead of a filter, a job may list its targets.
    let count = start.executions.len() + start.target_executions.len();
    if count > 0 {
        let workflows = start.executions.iter().map(|target| &target.workflow_id);
        let others = start
            .target_executions
            .iter()
            .map(|target| &target.business_id);
        subject.fact("target_count", count);
        subject.fact(
            "targets",
            list_text(workflows.chain(others).take(NAMED_TARGETS_MAX)),
        );
    }
    Some(subject)
}

/// The name of a batch job's operation in an audit event.
fn batch_operation(operation: &Operation) -> &'static str {
    match operation {
        Operation::TerminationOperation(_) => "terminate",
        Operation::SignalOperation(_) => "signal",
        Operation::CancellationOperation(_) => "cancel",
        Operation::DeletionOperation(_) => "delete",
        Operation::ResetOperation(_) => "reset",
        Operation::UpdateWorkflowOptionsOperation(_) => "update options",
        Operation::UnpauseActivitiesOperation(_) => "unpause activities",
        Operation::ResetActivitiesOperation(_) => "reset activities",
        Operation::UpdateActivityOptionsOperation(_) => "update activity options",
        Operation::CancelActivitiesOperation(_) => "cancel activities",
        Operation::TerminateActivitiesOperation(_) => "terminate activities",
        Operation::DeleteActivitiesOperation(_) => "delete activities",
        Operation::CancelNexusOperationsOperation(_) => "cancel Nexus operations",
        Operation::TerminateNexusOperationsOperation(_) => "terminate Nexus operations",
        Operation::DeleteNexusOperationsOperation(_) => "delete Nexus operations",
    }
}

fn of_rules(request: &dyn Any) -> Option<Subject> {
    if let Some(CreateWorkflowRuleRequest { spec, .. }) = request.downcast_ref() {
        let spec = spec.clone().unwrap_or_default();
        let mut subject = Subject::named(&spec.id).with_fact("filter", &spec.visibility_query);
        if let Some(Trigger::ActivityStart(trigger)) = &spec.trigger {
            subject.fact("activity_filter", &trigger.predicate);
        }
        return Some(subject);
    }

    let delete = request.downcast_ref::<DeleteWorkflowRuleRequest>()?;
    Some(Subject::named(&delete.rule_id))
}
