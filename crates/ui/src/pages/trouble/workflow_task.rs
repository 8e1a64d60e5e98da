//! Failures of the workflow's own code: a workflow task that keeps failing, or a failed run that waits for its retry.
//!
//! A description has only the number of a task's attempt. The reason is in the history, which records the first failure
//! of a streak and none of its repetitions.

use mainstay_api::temporal::enums::v1::{
    EventType, PendingWorkflowTaskState, WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::workflow::v1::PendingWorkflowTaskInfo;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use maud::{Markup, html};

use super::{Finding, Subject};
use crate::events::Event;
use crate::failure::FailureView;
use crate::format::{self, enum_label, nanos, time, time_of};
use crate::json::{at, integer, text};
use crate::pages::has_failing_task;

/// Whether an attempt of the run's workflow task has failed, and the task is being retried.
pub(super) fn is_failing(described: &DescribeWorkflowExecutionResponse) -> bool {
    failing_task(described).is_some()
}

/// Whether the run still waits for the time of its first workflow task.
pub(super) fn is_delayed(described: &DescribeWorkflowExecutionResponse) -> bool {
    delayed_start(described).is_some()
}

/// The pending workflow task, if an earlier attempt has failed.
fn failing_task(described: &DescribeWorkflowExecutionResponse) -> Option<&PendingWorkflowTaskInfo> {
    let task = described.pending_workflow_task.as_ref()?;
    let info = described.workflow_execution_info.as_ref()?;

    // A new event makes the next attempt a first one again. The search attribute stays until a task succeeds.
    (task.attempt > 1 || has_failing_task(info.search_attributes.as_ref())).then_some(task)
}

/// When the run gets its first workflow task, if that is in the future.
fn delayed_start(described: &DescribeWorkflowExecutionResponse) -> Option<i64> {
    let execution_time = described
        .workflow_execution_info
        .as_ref()?
        .execution_time
        .as_ref()?;
    Some(nanos(execution_time)).filter(|start| *start > format::now())
}

/// Reports a workflow task that fails. `events` are the run's newest, the newest first.
pub(super) fn failing(
    described: &DescribeWorkflowExecutionResponse,
    events: &[Event],
) -> Option<Finding> {
    let task = failing_task(described)?;

    let streak: Vec<&Event> = events
        .iter()
        .take_while(|event| event.kind != EventType::WorkflowTaskCompleted)
        .filter(|event| is_failed_attempt(event))
        .collect();
    let is_whole_streak = events
        .iter()
        .any(|event| event.kind == EventType::WorkflowTaskCompleted || event.id == 1);

    // SDKs answer only the first attempt with their error and let later ones time out, so an error says more.
    let error = streak
        .iter()
        .copied()
        .find(|event| event.kind == EventType::WorkflowTaskFailed);
    let (why, advice) = match error {
        Some(event) => (error_markup(event), advice_for(cause(event))),
        None if streak.is_empty() => (
            html! { "See the last failed workflow task in the history." },
            advice_for(Cause::Unspecified),
        ),
        None => (
            html! { "A worker took the task and did not answer within the task timeout." },
            "Look for a worker that crashes or is overloaded, and for workflow code that blocks.",
        ),
    };

    Some(Finding {
        badge: "Task failing".into(),
        is_failure: true,
        what: html! { "The workflow task fails, so the workflow's code does not advance." },
        since: html! {
            @match streak.last() {
                Some(first) => { "It first failed " (time(Some(first.at))) @if !is_whole_streak { " or earlier" } "." }
                None => { "Not known." }
            }
        },
        why,
        next: html! {
            @if task.state() == PendingWorkflowTaskState::Started {
                "Attempt " (task.attempt) " began " (time_of(task.started_time.as_ref()))
                ". The next follows when it fails or times out, which can take ten minutes after many attempts."
            } @else {
                "Attempt " (task.attempt) " begins as soon as a worker takes it."
            }
            " It is retried without limit."
        },
        advice: html! { (advice) },
    })
}

/// Whether an event ends an attempt that a worker has failed. A reset and a sticky queue's timeout end a task, too.
fn is_failed_attempt(event: &Event) -> bool {
    match event.kind {
        EventType::WorkflowTaskFailed => cause(event) != Cause::ResetWorkflow,
        EventType::WorkflowTaskTimedOut => {
            text(&event.attributes, &["timeoutType"]) != "TIMEOUT_TYPE_SCHEDULE_TO_START"
        }
        _ => false,
    }
}

fn cause(event: &Event) -> Cause {
    Cause::from_str_name(text(&event.attributes, &["cause"])).unwrap_or(Cause::Unspecified)
}

/// The error of a `WorkflowTaskFailed` event, with its cause and its worker.
fn error_markup(event: &Event) -> Markup {
    let failure = at(&event.attributes, &["failure"]);
    let worker = text(&event.attributes, &["identity"]);
    html! {
        @if !failure.is_null() { (FailureView(failure.clone()).markup_with_type()) }
        span.muted {
            "Cause: " (enum_label(cause(event).as_str_name(), "WORKFLOW_TASK_FAILED_CAUSE_").to_lowercase())
            ", in event " (event.id)
            @if !worker.is_empty() { ", on the worker " span.mono { (worker) } }
        }
    }
}

fn advice_for(cause: Cause) -> &'static str {
    match cause {
        Cause::NonDeterministicError => {
            "The code no longer matches the history. Go back to the previous code or guard the change with a patch; or reset \
             the workflow to an event before the difference."
        }
        Cause::PendingActivitiesLimitExceeded
        | Cause::PendingChildWorkflowsLimitExceeded
        | Cause::PendingNexusOperationsLimitExceeded
        | Cause::PendingRequestCancelLimitExceeded
        | Cause::PendingSignalsLimitExceeded => {
            "Change the code to start less at once, or raise the limit."
        }
        Cause::GrpcMessageTooLarge | Cause::PayloadsTooLarge | Cause::RequestTooLarge => {
            "Change the code to send less in one task, for example references in place of large payloads."
        }
        Cause::BadSearchAttributes => {
            "Create the search attribute in this namespace, or correct the value that the code sets."
        }
        Cause::BadScheduleNexusOperationAttributes => {
            "Check that the Nexus endpoint exists and that this namespace may call it, or correct the code."
        }
        _ => {
            "Fix the code and deploy the worker: the workflow then goes on by itself. Or reset or terminate it."
        }
    }
}

/// Reports a run that waits for the backoff of the workflow's retry policy. A start delay or a cron schedule is no trouble.
pub(super) fn awaiting_retry(subject: &Subject<'_>, events: &[Event]) -> Option<Finding> {
    let start = delayed_start(subject.described)?;
    let started = events.iter().find(|event| event.id == 1)?;
    let attempt = integer(&started.attributes, &["attempt"]);
    if attempt <= 1 {
        return None;
    }

    let previous_run_id = text(&started.attributes, &["continuedExecutionRunId"]);
    let previous = subject
        .run_ref
        .links(subject.ui)
        .run(&subject.run_ref.workflow_id, previous_run_id);
    Some(Finding {
        badge: "Retrying".into(),
        is_failure: true,
        what: html! { "The workflow has failed, and this run waits to try it again." },
        since: html! { "The previous run failed " (time(Some(started.at))) "." },
        why: FailureView(at(&started.attributes, &["continuedFailure"]).clone()).markup_with_type(),
        next: html! { "Attempt " (attempt) " is due " (time(Some(start))) "." },
        advice: html! {
            "See " a href=(previous) { "the previous run" } " and fix the cause before then, or terminate this run to end the retries."
        },
    })
}
