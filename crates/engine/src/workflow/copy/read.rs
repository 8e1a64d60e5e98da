//! Validates a copied run's history and description, which are untrusted, and builds its state from them. It reads and writes no rows.

use std::sync::Arc;

use mainstay_api::log::RunCopy;
use mainstay_api::record::{CallbackRecord, WorkflowTaskRecord};
use mainstay_api::temporal::enums::v1::{
    EventType, PendingWorkflowTaskState, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse as Description;
use mainstay_api::wire::known_at;
use mainstay_base::features;
use mainstay_base::limits::{ID_LENGTH_MAX, IMPORT_SIZE_MAX};
use prost::Message;
use prost_types::Timestamp;

use super::activities::{self, CopiedActivity};
use super::unrecorded;
use crate::state::convert::{least, or_default, time_ns};
use crate::state::event::Attributes;
use crate::state::store::{EmptyStore, EntityKey, Fault};
use crate::state::transaction::Transaction;
use crate::tasks::workflow_task;
use crate::workflow::past::{self, Past, Purpose};
use crate::workflow::replay::{ReplayState, SeenRequest};
use crate::workflow::{import, imported_limits};
use crate::{ApplyResult, Context, Error, Limits, Stop};

/// A validated copy, ready to be stored.
pub(super) struct CheckedCopy {
    /// The state as if the run were open. Its activities and its workflow task are in the fields below instead.
    pub(super) state: ReplayState,
    pub(super) past: Past,
    pub(super) activities: Vec<CopiedActivity>,
    /// The callbacks that its description shows, and that nothing is left to do for.
    pub(super) callbacks: Vec<CallbackRecord>,
    /// The pending workflow task of an open run.
    pub(super) task: Option<WorkflowTaskRecord>,
    /// `None` for an open run.
    pub(super) close: Option<Closed>,
}

/// How and when a run closed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Closed {
    pub(super) status: Status,
    pub(super) close_ns: i64,
}

/// Checks the copy of a run before it is logged.
///
/// # Errors
/// The refusal that applying it would give, as far as that does not depend on stored runs.
pub fn check(workflow_id: &str, copy: &RunCopy) -> Result<(), Error> {
    check_under(
        workflow_id,
        copy,
        Limits::default(),
        Context::of_reader().version,
    )
}

/// Like [`check`], under the limits of a namespace and at a feature level.
///
/// # Errors
/// As for [`check`].
pub fn check_under(
    workflow_id: &str,
    copy: &RunCopy,
    limits: Limits,
    level: u32,
) -> Result<(), Error> {
    let context = Context {
        limits,
        version: level,
        ..Context::of_reader()
    };
    let entity = EntityKey {
        namespace_id: String::new(),
        workflow_id: workflow_id.into(),
    };
    let tx = Transaction::new(context, &EmptyStore, Arc::new(entity));

    match read(&tx, copy) {
        Ok(_) => Ok(()),
        Err(Stop::Refused(error)) => Err(error),
        Err(Stop::Broken(Fault(text))) => Err(Error::invalid(text)),
    }
}

/// Fails with InvalidArgument and the text `rule`, unless the condition `holds`.
pub(super) fn require(holds: bool, rule: &str) -> Result<(), Error> {
    if holds {
        Ok(())
    } else {
        Err(Error::invalid(rule))
    }
}

/// A described time in nanoseconds, or 0 if it is unset. Temporal may show an unset time as the year 1.
pub(super) fn time_or_zero(time: Option<Timestamp>) -> i64 {
    time_ns(time.as_ref()).max(0)
}

/// Validates a copy and builds the state to store.
pub(super) fn read(tx: &Transaction<'_>, copy: &RunCopy) -> ApplyResult<CheckedCopy> {
    let size = copy.encoded_len();
    require(
        size <= IMPORT_SIZE_MAX,
        &format!("a run must have at most {IMPORT_SIZE_MAX} bytes, got {size}"),
    )?;
    imported_limits::check_encoding(tx, copy)?;

    let known = known_at::<Description>(tx.context.version, copy.description.clone());
    let description = Description::decode(known)
        .map_err(|error| Error::invalid(format!("the description cannot be read: {error}")))?;
    let info = or_default(&description.workflow_execution_info);
    let id = or_default(&info.execution)
        .run_id
        .parse()
        .map_err(|_| Error::invalid("run_id must be a UUID"))?;

    let past = read_history(tx, copy, &info)?;
    let mut state = import::replay(tx, id, &past)?;

    // The retry of a failed task has no events, so only the description shows that it has started.
    let is_task_started = state.run.task_started()
        || description
            .pending_workflow_task
            .is_some_and(|task| task.state() == PendingWorkflowTaskState::Started);
    require(
        !is_task_started || past.close.is_some(),
        "its workflow task must not be started",
    )?;

    apply_description(tx, &mut state, &description)?;
    state
        .run
        .details_mut(tx)
        .user_metadata
        .clone_from(&past.user_metadata);
    let close = apply_outcome(tx, &mut state, &past, &info)?;
    import::check_ids(&state)?;

    let mut callbacks = Vec::new();
    if tx.has(features::COMPLETE_COPIES) {
        unrecorded::apply(tx, &mut state.run, &description);
        callbacks = unrecorded::settled_callbacks(&description.callbacks, close.is_some());
    }

    let described = activities::read(tx, &state, &description.pending_activities);
    let mut task = None;
    let activities;
    if close.is_none() {
        check_open(&state, &past)?;
        activities = described?;
        imported_limits::admit(tx, &past, &mut state)?;
        imported_limits::check_attempts(tx, &description.pending_activities)?;
        task = pending_task(&state, &description, copy, tx.context.version)?;
    } else {
        // A closed run only shows its activities, so it is copied even if their description is invalid.
        activities = described.unwrap_or_else(|_| activities::as_scheduled(&state));
        state.timers.clear();
    }

    // These are stored from `task` and `activities`, which have what the description adds.
    state.run.record.workflow_task = None;
    state.activities.clear();

    // An open run has no callbacks here, and those of a closed run were delivered by its server.
    state.callbacks.clear();

    Ok(CheckedCopy {
        state,
        past,
        activities,
        callbacks,
        task,
        close,
    })
}

/// Validates a copy's history. It must have as many events as the description says, and no buffered ones.
fn read_history(
    tx: &Transaction<'_>,
    copy: &RunCopy,
    info: &WorkflowExecutionInfo,
) -> Result<Past, Error> {
    let expected = info.history_length;
    let got = copy.events.len() as i64;
    require(
        expected == got,
        &format!("expected {expected} events as history_length says, got {got}"),
    )?;

    let past = past::read_any(
        &tx.entity.workflow_id,
        &copy.events,
        tx.context.version,
        Purpose::Copy,
    )?;
    require(past.buffered.is_empty(), "each event must have an id")?;
    Ok(past)
}

/// Checks that history and description agree on the run's status, and records its successor. Returns how it closed, or `None` if it is open.
fn apply_outcome(
    tx: &Transaction<'_>,
    state: &mut ReplayState,
    past: &Past,
    info: &WorkflowExecutionInfo,
) -> Result<Option<Closed>, Error> {
    let (status, successor) = match &past.close {
        Some(close) => status_and_successor(close),
        None => (state.run.record.status(), ""),
    };
    require(
        status == info.status(),
        &format!(
            "expected status {status:?} as in the history, got {:?}",
            info.status()
        ),
    )?;

    let id = state.run.id;
    let details = state.run.details_mut(tx);
    details.successor_run_id = successor.into();
    let follows_itself = [successor, &details.reset_run_id]
        .iter()
        .any(|next| next.parse().is_ok_and(|next| id == next));
    require(!follows_itself, "a run must not be followed by itself")?;

    if past.close.is_none() {
        return Ok(None);
    }
    let close_ns = time_or_zero(info.close_time);
    require(close_ns > 0, "a closed run must have a close_time")?;
    Ok(Some(Closed { status, close_ns }))
}

/// The status that a close event gives its run, and the id of the successor that it names, which may be empty.
fn status_and_successor(close: &Attributes) -> (Status, &str) {
    match close {
        Attributes::WorkflowExecutionCompletedEventAttributes(event) => {
            (Status::Completed, &event.new_execution_run_id)
        }
        Attributes::WorkflowExecutionFailedEventAttributes(event) => {
            (Status::Failed, &event.new_execution_run_id)
        }
        Attributes::WorkflowExecutionTimedOutEventAttributes(event) => {
            (Status::TimedOut, &event.new_execution_run_id)
        }
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(event) => {
            (Status::ContinuedAsNew, &event.new_execution_run_id)
        }
        Attributes::WorkflowExecutionCanceledEventAttributes(_) => (Status::Canceled, ""),
        _ => (Status::Terminated, ""),
    }
}

/// Refuses an open run with pending work that a copy cannot continue.
fn check_open(state: &ReplayState, past: &Past) -> Result<(), Error> {
    require(
        state.unanswered.is_empty(),
        "its requests to other workflows must be answered",
    )?;
    require(
        state.nexus_operations.is_empty(),
        "it must have no pending Nexus operation",
    )?;
    require(state.callbacks.is_empty(), "it must have no callback")?;

    let timers_have_ids = state
        .timers
        .values()
        .all(|timer| !timer.timer_id.is_empty());
    require(timers_have_ids, "each timer must have an id")?;

    let children_have_ids = state
        .children
        .values()
        .all(|child| !child.run_id.is_empty());
    require(children_have_ids, "each child must have a run id")?;

    past::check_activities(past)
}

/// Adds to a replayed run what only its description has: its times and deadlines, its relatives' run ids, and the request id of its start.
fn apply_description(
    tx: &Transaction<'_>,
    state: &mut ReplayState,
    description: &Description,
) -> Result<(), Error> {
    let info = or_default(&description.workflow_execution_info);
    let Some(extended) = &description.workflow_extended_info else {
        return Err(Error::invalid(
            "the description must have workflow_extended_info",
        ));
    };

    // Replay has started the run now, so its real times replace those.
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
    if is_child && let Some(parent) = &info.parent_execution {
        details.parent_run_id.clone_from(&parent.run_id);
    }

    for (request_id, seen) in &extended.request_id_infos {
        if seen.event_type() == EventType::WorkflowExecutionStarted {
            details.start_request_id.clone_from(request_id);
            state.request_ids.push(SeenRequest {
                request_id: request_id.clone(),
                event_type: seen.event_type(),
                event_id: seen.event_id,
            });
        }
    }
    let are_ids_short = state
        .request_ids
        .iter()
        .all(|seen| seen.request_id.chars().count() <= ID_LENGTH_MAX);
    require(
        are_ids_short,
        &format!("a request id must have at most {ID_LENGTH_MAX} characters"),
    )
}

/// The pending workflow task of an open copy, if it has one. It goes to the normal queue, since no worker here has the run in its cache.
fn pending_task(
    state: &ReplayState,
    description: &Description,
    copy: &RunCopy,
    level: u32,
) -> Result<Option<WorkflowTaskRecord>, Error> {
    let record = &state.run.record;
    let Some(replayed) = &record.workflow_task else {
        return Ok(None);
    };
    let described = description.pending_workflow_task.unwrap_or_default();

    // The retry of a failed task is transient: it has no Scheduled event, and only expects to get the next event id.
    let is_transient = replayed.scheduled_event_id == 0;
    let mut attempt = 1;
    let mut scheduled_event_id = replayed.scheduled_event_id;
    if is_transient {
        attempt = described.attempt.max(2);
        scheduled_event_id = record.next_event_id;

        // If events have followed the failure, the task gets an id that is already taken. It then becomes a normal task when it starts.
        if !ends_with_failed_task(copy, level)? {
            scheduled_event_id -= 1;
        }
    }

    let scheduled_ns = time_or_zero(described.scheduled_time).max(replayed.scheduled_ns);
    Ok(Some(WorkflowTaskRecord {
        scheduled_event_id,
        original_scheduled_ns: time_or_zero(
            described
                .original_scheduled_time
                .or(described.scheduled_time),
        ),
        ..workflow_task::new_task(record, scheduled_ns, attempt)
    }))
}

/// Whether the last event of a copy is the failure or the timeout of a workflow task.
fn ends_with_failed_task(copy: &RunCopy, level: u32) -> Result<bool, Error> {
    let encoded = copy.events.last().cloned().unwrap_or_default();
    let known = known_at::<HistoryEvent>(level, encoded);
    let last = HistoryEvent::decode(known).map_err(|error| Error::invalid(error.to_string()))?;
    Ok(matches!(
        last.event_type(),
        EventType::WorkflowTaskFailed | EventType::WorkflowTaskTimedOut
    ))
}
