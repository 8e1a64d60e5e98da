//! Starts tasks in the log entry that creates them.
//!
//! A *reserved poll* is a waiting poll that a command names, and that gets no other task meanwhile. If the command
//! creates a task for that poll's queue, the task is started at once. The history is what it would be if the start had
//! come as the next entry, at the same time, and a busy workflow needs half as many entries.
//!
//! The node decides what to reserve (`node::routing::reserved_polls`), and hands the started tasks to their pollers.

use mainstay_api::log::{self, ReservedPoll, StartedTask, reply, started_task};
use mainstay_api::record::{TaskRow, task_row};
use mainstay_api::temporal::common::v1::WorkerVersionCapabilities;
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;

use mainstay_base::features;

use crate::state::transaction::Transaction;
use crate::tasks::workflow_task;
use crate::{ApplyResult, Stop, activity_commands};

/// Starts the tasks that this entry created for the current entity, oldest first, each for a reserved poll of its queue, and adds them to
/// `started`. A poll that has a task there already gets no other. A task without a poll is left alone.
///
/// A reserved poll is a worker's waiting poll that the leader has set aside for this command, which saves the separate
/// log entry that would start the task.
pub(crate) fn start<'a>(
    tx: &mut Transaction<'a>,
    polls: &'a [ReservedPoll],
    started: &mut Vec<StartedTask>,
) -> ApplyResult<()> {
    let has_task = |poll: &ReservedPoll| {
        started
            .iter()
            .any(|task| task.poll_request_id == poll.request_id)
    };
    let mut unused: Vec<&'a ReservedPoll> = polls.iter().filter(|poll| !has_task(poll)).collect();
    if unused.is_empty() {
        return Ok(());
    }

    let caller = tx.principal;
    for row in tx.added_tasks() {
        let Some(index) = unused.iter().position(|poll| can_take(poll, &row)) else {
            continue;
        };
        let poll = unused.remove(index);

        // The start's events name the worker, not the caller of the command.
        tx.principal = poll
            .principal
            .as_ref()
            .filter(|_| tx.has(features::PRINCIPALS));

        match start_for(tx, &row, poll) {
            Ok(Some(task)) => {
                started.push(StartedTask {
                    poll_request_id: poll.request_id.clone(),
                    task: Some(task),
                });
            }
            // The command itself still succeeds. The row stays, and is offered like any other.
            Ok(None) | Err(Stop::Refused(_)) => {}
            Err(stop @ Stop::Broken(_)) => return Err(stop),
        }
    }
    tx.principal = caller;

    debug_assert!(
        started.len() + unused.len() <= polls.len(),
        "a poll that is answered twice loses a task"
    );
    Ok(())
}

/// Whether a reserved poll can take a task. Only polls of unversioned workers are reserved, so none can take a versioned task.
fn can_take(poll: &ReservedPoll, row: &TaskRow) -> bool {
    let polled_kind = if poll.activity {
        task_row::Kind::Activity
    } else {
        task_row::Kind::Workflow
    };
    row.versioning.is_none() && row.kind() == polled_kind && row.task_queue == poll.task_queue
}

/// Starts a task by the command that an ordinary poll would have proposed. Returns `None` if that command's reply has no task.
fn start_for(
    tx: &mut Transaction<'_>,
    row: &TaskRow,
    poll: &ReservedPoll,
) -> ApplyResult<Option<started_task::Task>> {
    let reply = if poll.activity {
        activity_commands::start_polled(tx, &activity_start(row, poll))?
    } else {
        workflow_task::start_polled(tx, &workflow_task_start(row, poll))?
    };

    Ok(match reply.reply {
        Some(reply::Reply::WorkflowTaskStarted(task)) => {
            Some(started_task::Task::WorkflowTask(task))
        }
        Some(reply::Reply::ActivityTaskStarted(task)) => {
            Some(started_task::Task::ActivityTask(task))
        }
        _ => None,
    })
}

/// The command that starts an activity task for a reserved poll. It has no permit, so a queue with a concurrency limit refuses it.
fn activity_start(row: &TaskRow, poll: &ReservedPoll) -> log::StartActivityTask {
    let worker = poll.worker.clone().unwrap_or_default();
    log::StartActivityTask {
        run_id: row.run_id.clone(),
        scheduled_event_id: row.scheduled_event_id,
        attempt: row.attempt,
        task_sequence: row.sequence,
        poll_request_id: poll.request_id.clone(),
        workflow_target: None,
        permit: None,
        sdk_name: worker.sdk_name,
        sdk_version: worker.sdk_version,
        poll: Some(api::PollActivityTaskQueueRequest {
            worker_instance_key: worker.instance_key,
            worker_control_task_queue: worker.control_queue,
            identity: poll.identity.clone(),
            task_queue: Some(polled_queue(poll)),
            ..api::PollActivityTaskQueueRequest::default()
        }),
    }
}

/// The command that starts a workflow task for a reserved poll.
#[allow(deprecated)]
fn workflow_task_start(row: &TaskRow, poll: &ReservedPoll) -> log::StartWorkflowTask {
    log::StartWorkflowTask {
        run_id: row.run_id.clone(),
        scheduled_event_id: row.scheduled_event_id,
        attempt: row.attempt,
        task_sequence: row.sequence,
        poll_request_id: poll.request_id.clone(),
        target: None,
        poll: Some(api::PollWorkflowTaskQueueRequest {
            identity: poll.identity.clone(),
            task_queue: Some(polled_queue(poll)),
            worker_version_capabilities: Some(WorkerVersionCapabilities {
                build_id: poll.build_id.clone(),
                ..WorkerVersionCapabilities::default()
            }),
            ..api::PollWorkflowTaskQueueRequest::default()
        }),
    }
}

fn polled_queue(poll: &ReservedPoll) -> TaskQueue {
    let kind = if poll.sticky {
        TaskQueueKind::Sticky
    } else {
        TaskQueueKind::Normal
    };
    TaskQueue {
        name: poll.task_queue.clone(),
        kind: kind as i32,
        normal_name: String::new(),
    }
}
