//! Notes for the metrics of activities and workflow tasks. An attempt that is retried leaves no event, and one that has
//! ended no row.

use mainstay_api::log::TaskToken;
use mainstay_api::record::{ActivityRecord, RunRecord};
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;

use crate::note::{
    ActivityEnd, ActivityEnded, Note, Span, Subject, TaskKind, TaskStarted, WorkflowTaskEnd,
    WorkflowTaskEnded,
};
use crate::state::transaction::Transaction;
use crate::tasks::activities::Home;

/// Notes that a poll starts the activity's attempt.
pub(crate) fn activity_started(tx: &mut Transaction<'_>, activity: &ActivityRecord) {
    let started = TaskStarted {
        namespace_id: tx.entity.namespace_id.clone(),
        task_queue: activity.task_queue.clone(),
        kind: TaskKind::Activity,
        attempt: activity.attempt,
        waited: span_since(tx, activity.attempt_scheduled_ns),
    };
    tx.notes.push(Note::TaskStarted(Box::new(started)));
}

/// Notes that an activity or its attempt ends. Call it before the attempt's start is cleared.
pub(crate) fn activity_ended(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &ActivityRecord,
    end: ActivityEnd,
) {
    let ended = ActivityEnded {
        subject: Subject {
            namespace_id: tx.entity.namespace_id.clone(),
            workflow_type: home.workflow_type().to_owned(),
            activity_type: activity.activity_type.clone(),
            task_queue: activity.task_queue.clone(),
        },
        end,
        since_started: span_since(tx, activity.started_ns),
        since_scheduled: span_since(tx, activity.scheduled_ns),
    };
    tx.notes.push(Note::ActivityEnded(Box::new(ended)));
}

/// Notes that a poll has started the run's workflow task. `is_sticky` says whether it polled a sticky queue.
pub(crate) fn workflow_task_started(tx: &mut Transaction<'_>, run: &RunRecord, is_sticky: bool) {
    let Some(task) = &run.workflow_task else {
        return;
    };

    let started = TaskStarted {
        namespace_id: tx.entity.namespace_id.clone(),
        task_queue: run.task_queue.clone(),
        kind: if is_sticky {
            TaskKind::StickyWorkflow
        } else {
            TaskKind::Workflow
        },
        attempt: task.attempt,
        waited: span_since(tx, task.scheduled_ns),
    };
    tx.notes.push(Note::TaskStarted(Box::new(started)));
}

/// Notes that the completion of the token's workflow task is accepted.
pub(crate) fn workflow_task_completed(
    tx: &mut Transaction<'_>,
    token: &TaskToken,
    request: &RespondWorkflowTaskCompletedRequest,
) {
    let sticky = request.sticky_attributes.as_ref();
    let is_sticky = sticky.is_some_and(|sticky| sticky.worker_task_queue.is_some());
    workflow_task_ended(tx, token, WorkflowTaskEnd::Completed { is_sticky });
}

/// Notes how a worker has ended the token's workflow task.
pub(crate) fn workflow_task_ended(
    tx: &mut Transaction<'_>,
    token: &TaskToken,
    end: WorkflowTaskEnd,
) {
    tx.notes.push(Note::WorkflowTaskEnded(WorkflowTaskEnded {
        namespace_id: tx.entity.namespace_id.clone(),
        end,
        is_first_attempt: token.attempt <= 1,
    }));
}

/// The span from a time of the current run until now. There is none if that time is not set, or if the run has skipped
/// time, which would show as a latency.
fn span_since(tx: &Transaction<'_>, from_ns: i64) -> Option<Span> {
    let to_ns = tx.now();
    let has_skipped_time = tx.shard_time(to_ns) != to_ns;
    (from_ns != 0 && !has_skipped_time).then_some(Span { from_ns, to_ns })
}
