//! Validates a run's history and description, which are untrusted, and makes its state of them. It reads and writes no rows.

use std::sync::Arc;

use mainstay_api::log::RunCopy;
use mainstay_api::record::WorkflowTaskRecord;
use mainstay_api::temporal::enums::v1::{
    EventType, PendingWorkflowTaskState, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse as Description;
use mainstay_base::limits::{ID_LENGTH_MAX, IMPORT_SIZE_MAX};
use prost::Message;
use prost_types::Timestamp;

use super::activities::{self, CopiedActivity};
use crate::state::convert::{least, or_default, time_ns};
use crate::state::event::Attributes as A;
use crate::state::store::{EmptyStore, EntityKey, Fault};
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task;
use crate::workflow::import;
use crate::workflow::past::{self, Past};
use crate::workflow::replay::ReplayState;
use crate::{ApplyResult, Context, Error, Stop};

/// A copy that can be stored.
pub(super) struct CheckedCopy {
    /// As of an open run, without activities and workflow task.
    pub(super) state: ReplayState,
    pub(super) past: Past,
    pub(super) activities: Vec<CopiedActivity>,
    pub(super) task: Option<WorkflowTaskRecord>,
    /// How and when it closed.
    pub(super) close: Option<(Status, i64)>,
}

/// Checks the copy of a run before it is logged.
///
/// # Errors
/// What applying it would answer, as far as that does not depend on other runs.
pub fn check(workflow_id: &str, copy: &RunCopy) -> Result<(), Error> {
    let entity = EntityKey {
        namespace_id: String::new(),
        workflow_id: workflow_id.into(),
    };
    match read(
        &Transaction::new(Context::of_reader(), &EmptyStore, Arc::new(entity)),
        copy,
    ) {
        Ok(_) => Ok(()),
        Err(Stop::Refused(error)) => Err(error),
        Err(Stop::Broken(Fault(text))) => Err(Error::invalid(text)),
    }
}

pub(super) fn require(holds: bool, rule: &str) -> Result<(), Error> {
    if holds {
        Ok(())
    } else {
        Err(Error::invalid(rule))
    }
}

/// Temporal shows an unset time as the year 1.
pub(super) fn time_or_zero(time: Option<Timestamp>) -> i64 {
    time_ns(time.as_ref()).max(0)
}

pub(super) fn read(tx: &Transaction<'_>, copy: &RunCopy) -> ApplyResult<CheckedCopy> {
    let size = copy.encoded_len();
    require(
        size <= IMPORT_SIZE_MAX,
        &format!("a run must have at most {IMPORT_SIZE_MAX} bytes, got {size}"),
    )?;
    let description = Description::decode(copy.description.clone())
        .map_err(|error| Error::invalid(format!("the description cannot be read: {error}")))?;
    let info = or_default(&description.workflow_execution_info);
    let id = or_default(&info.execution)
        .run_id
        .parse()
        .map_err(|_| Error::invalid("run_id must be a UUID"))?;
    let (expected, got) = (info.history_length, copy.events.len() as i64);
    require(
        expected == got,
        &format!("expected {expected} events as history_length says, got {got}"),
    )?;
    let past = past::read_any(
        &tx.entity.workflow_id,
        &copy.events,
        tx.context.version,
        true,
    )?;
    require(past.waiting.is_empty(), "each event must have an id")?;
    let mut state = import::replayed(tx, id, &past)?;
    let is_started = state.run.task_started()
        || description
            .pending_workflow_task
            .is_some_and(|it| it.state() == PendingWorkflowTaskState::Started);
    require(
        !is_started || past.close.is_some(),
        "its workflow task must not be started",
    )?;
    take_description(tx, &mut state, &description)?;
    let (status, successor) = past
        .close
        .as_ref()
        .map_or((state.run.record.status(), ""), outcome);
    require(
        status == info.status(),
        &format!(
            "expected status {status:?} as in the history, got {:?}",
            info.status()
        ),
    )?;
    let details = state.run.details_mut(tx);
    details.successor_run_id = successor.into();
    details.user_metadata.clone_from(&past.user_metadata);
    let follows_itself = [successor, &details.reset_run_id]
        .iter()
        .any(|next| next.parse().is_ok_and(|next| id == next));
    require(!follows_itself, "a run must not be followed by itself")?;
    let close = past
        .close
        .as_ref()
        .map(|_| (status, time_or_zero(info.close_time)));
    require(
        close.is_none_or(|(_, close_ns)| close_ns > 0),
        "a closed run must have a close_time",
    )?;
    import::check_ids(&state)?;
    let described = activities::read(tx, &state, &description.pending_activities);
    let (activities, task) = if close.is_none() {
        check_open(&state, &past)?;
        (described?, pending_task(&state, &description, copy)?)
    } else {
        state.timers.clear();
        (
            described.unwrap_or_else(|_| activities::as_scheduled(&state)),
            None,
        )
    };
    state.run.record.workflow_task = None;
    state.activities.clear();
    // Those of a closed run were delivered by its server.
    state.callbacks.clear();
    Ok(CheckedCopy {
        state,
        past,
        activities,
        task,
        close,
    })
}

/// The status after a closing event, and the run that follows.
fn outcome(close: &A) -> (Status, &str) {
    match close {
        A::WorkflowExecutionCompletedEventAttributes(a) => {
            (Status::Completed, &a.new_execution_run_id)
        }
        A::WorkflowExecutionFailedEventAttributes(a) => (Status::Failed, &a.new_execution_run_id),
        A::WorkflowExecutionTimedOutEventAttributes(a) => {
            (Status::TimedOut, &a.new_execution_run_id)
        }
        A::WorkflowExecutionContinuedAsNewEventAttributes(a) => {
            (Status::ContinuedAsNew, &a.new_execution_run_id)
        }
        A::WorkflowExecutionCanceledEventAttributes(_) => (Status::Canceled, ""),
        _ => (Status::Terminated, ""),
    }
}

fn check_open(state: &ReplayState, past: &Past) -> Result<(), Error> {
    require(
        state.initiated.is_empty(),
        "its requests to other workflows must be answered",
    )?;
    require(
        state.nexus_operations.is_empty(),
        "it must have no pending Nexus operation",
    )?;
    require(state.callbacks.is_empty(), "it must have no callback")?;
    require(
        state
            .timers
            .values()
            .all(|timer| !timer.timer_id.is_empty()),
        "each timer must have an id",
    )?;
    require(
        state
            .children
            .values()
            .all(|child| !child.run_id.is_empty()),
        "each child must have a run id",
    )?;
    past::check_activities(past)
}

fn take_description(
    tx: &Transaction<'_>,
    state: &mut ReplayState,
    description: &Description,
) -> Result<(), Error> {
    let info = or_default(&description.workflow_execution_info);
    let extended = description.workflow_extended_info.as_ref();
    let extended = extended
        .ok_or_else(|| Error::invalid("the description must have workflow_extended_info"))?;
    let record = &mut state.run.record;
    record.start_ns = time_or_zero(info.start_time);
    record.execution_ns = time_or_zero(info.execution_time);
    require(
        record.start_ns > 0 && record.execution_ns > 0,
        "start_time and execution_time must be set",
    )?;
    record.execution_deadline_ns = time_or_zero(extended.execution_expiration_time);
    record.run_deadline_ns = least(
        time_or_zero(extended.run_expiration_time),
        record.execution_deadline_ns,
    );
    record.last_reset_ns = time_or_zero(extended.last_reset_time);
    record.state_transition_count = info.state_transition_count;
    require(
        (0..1 << 53).contains(&info.state_transition_count),
        "state_transition_count must be 0 to 2^53",
    )?;
    let is_child = record.is_child;
    let details = state.run.details_mut(tx);
    details.reset_run_id.clone_from(&extended.reset_run_id);
    details.reset_points.clone_from(&info.auto_reset_points);
    if let Some(root) = &info.root_execution {
        details.root_run_id.clone_from(&root.run_id);
    }
    if let Some(parent) = info.parent_execution.as_ref().filter(|_| is_child) {
        details.parent_run_id.clone_from(&parent.run_id);
    }
    for (request_id, seen) in &extended.request_id_infos {
        if seen.event_type() == EventType::WorkflowExecutionStarted {
            details.start_request_id.clone_from(request_id);
            state
                .request_ids
                .push((request_id.clone(), seen.event_type(), seen.event_id));
        }
    }
    let are_short = state
        .request_ids
        .iter()
        .all(|(id, ..)| id.chars().count() <= ID_LENGTH_MAX);
    require(
        are_short,
        &format!("a request id must have at most {ID_LENGTH_MAX} characters"),
    )
}

/// It goes to the normal queue, since no worker has the run in its cache.
fn pending_task(
    state: &ReplayState,
    description: &Description,
    copy: &RunCopy,
) -> Result<Option<WorkflowTaskRecord>, Error> {
    let record = &state.run.record;
    let Some(replayed) = &record.workflow_task else {
        return Ok(None);
    };
    let shown = description.pending_workflow_task.unwrap_or_default();
    let scheduled_ns = time_or_zero(shown.scheduled_time).max(replayed.scheduled_ns);
    let (attempt, scheduled_event_id) = match replayed.scheduled_event_id {
        0 => {
            // A transient task becomes normal at its start if an event has taken the id that it foresaw.
            let last = HistoryEvent::decode(copy.events.last().cloned().unwrap_or_default());
            let last = last
                .map_err(|error| Error::invalid(error.to_string()))?
                .event_type();
            let has_news = !matches!(
                last,
                EventType::WorkflowTaskFailed | EventType::WorkflowTaskTimedOut
            );
            (
                shown.attempt.max(2),
                record.next_event_id - i64::from(has_news),
            )
        }
        id => (1, id),
    };
    let mut task = WorkflowTaskRecord {
        scheduled_event_id,
        ..workflow_task::new_task(record, scheduled_ns, attempt)
    };
    task.original_scheduled_ns =
        time_or_zero(shown.original_scheduled_time.or(shown.scheduled_time));
    Ok(Some(task))
}
