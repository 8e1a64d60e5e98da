//! The description and the visibility record of a standalone activity. The visibility record uses the columns of a workflow's.

use mainstay_api::record::{
    ActivityRecord, CallbackRecord, ListSpace, StandaloneActivityRecord, VisibilityRecord,
};
use mainstay_api::temporal::activity::v1::activity_execution_outcome::Value;
use mainstay_api::temporal::activity::v1::{
    ActivityExecutionInfo, ActivityExecutionListInfo, CallbackInfo,
};
use mainstay_api::temporal::callback::v1::CallbackInfo as Delivery;
use mainstay_api::temporal::common::v1::{ActivityType, Link, link};
use mainstay_api::temporal::enums::v1::{
    ActivityExecutionStatus as Status, CallbackState, PendingActivityState,
    WorkflowExecutionStatus as Listed,
};
use mainstay_api::temporal::workflowservice::v1::DescribeActivityExecutionResponse;
use mainstay_base::EntityKind;
use prost::Message;

use crate::nexus::describe::{BLOCKED_REASON, callback_state};
use crate::standalone_activity::run::State;
use crate::state::convert::{deadline, decoded, duration, time};
use crate::state::search_attributes::show_activity_failures;
use crate::state::store::{EntityKey, Fault};
use crate::tasks::activities::{failure_count, is_backing_off};

/// Each status of an activity, with the workflow status that stands for it in a visibility record.
const STATUSES: [(Status, Listed); 7] = [
    (Status::Running, Listed::Running),
    (Status::Paused, Listed::Paused),
    (Status::Completed, Listed::Completed),
    (Status::Failed, Listed::Failed),
    (Status::Canceled, Listed::Canceled),
    (Status::Terminated, Listed::Terminated),
    (Status::TimedOut, Listed::TimedOut),
];

/// The status that clients see. `Paused` is never stored, and is shown only while no attempt is running.
pub(super) fn status(record: &StandaloneActivityRecord, activity: &ActivityRecord) -> Status {
    if State::of(record, activity) == State::Paused {
        Status::Paused
    } else {
        record.status()
    }
}

/// A link to a run of a standalone activity.
pub(super) fn link(namespace: &str, activity_id: &str, run_id: &str) -> Link {
    let to = link::Activity {
        namespace: namespace.into(),
        activity_id: activity_id.into(),
        run_id: run_id.into(),
    };
    Link {
        variant: Some(link::Variant::Activity(to)),
    }
}

/// The run's visibility record. An open run's has its failure count, and a closed run's has its size and its number of transitions.
pub(super) fn visibility(
    entity: &EntityKey,
    record: &StandaloneActivityRecord,
    activity: &ActivityRecord,
) -> VisibilityRecord {
    let status = status(record, activity);
    let listed_status = STATUSES
        .iter()
        .find(|(activity_status, _)| *activity_status == status)
        .map_or(0, |(_, listed)| *listed as i32);

    let mut row = VisibilityRecord {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: record.run_id.clone(),
        workflow_type: activity.activity_type.clone(),
        task_queue: activity.task_queue.clone(),
        status: listed_status,
        start_ns: record.created_ns,
        execution_ns: activity.scheduled_ns,
        close_ns: record.close_ns,
        search_attributes: record.listed_attributes.clone(),
        space: ListSpace::Activity as i32,
        ..VisibilityRecord::default()
    };

    if record.close_ns == 0 {
        show_activity_failures(&mut row.search_attributes, failure_count::of(activity));
    } else {
        row.state_transition_count = record.transitions;
        row.history_size_bytes = (record.encoded_len() + activity.encoded_len()) as i64;
    }
    row
}

/// Turns the visibility record of a standalone activity into its entry in ListActivityExecutions.
#[must_use]
pub fn list_info(row: VisibilityRecord) -> ActivityExecutionListInfo {
    let status = STATUSES
        .iter()
        .find(|(_, listed)| *listed == row.status())
        .map_or(0, |(activity_status, _)| *activity_status as i32);

    ActivityExecutionListInfo {
        activity_id: EntityKind::Activity.id_of(&row.workflow_id).into(),
        status,
        run_id: row.run_id,
        activity_type: Some(ActivityType {
            name: row.workflow_type,
        }),
        schedule_time: time(row.start_ns),
        close_time: time(row.close_ns),
        search_attributes: Some(row.search_attributes.unwrap_or_default()),
        task_queue: row.task_queue,
        state_transition_count: row.state_transition_count,
        state_size_bytes: row.history_size_bytes,
        execution_duration: execution_duration(row.start_ns, row.close_ns),
        execution_time: time(row.execution_ns),
    }
}

/// The time from a run's creation to its close, or `None` while it is open.
fn execution_duration(created_ns: i64, close_ns: i64) -> Option<prost_types::Duration> {
    if close_ns == 0 {
        None
    } else {
        duration(close_ns - created_ns)
    }
}

/// Which optional parts a description includes.
#[derive(Clone, Copy, Debug, Default)]
pub struct DescribeOptions<'a> {
    pub outcome: bool,
    pub heartbeat_details: bool,
    pub last_failure: bool,
    /// Ids of the callbacks that wait for a circuit breaker, which only the leader's memory knows.
    pub blocked_callbacks: &'a [i64],
}

/// Builds the response to DescribeActivityExecution, without its long-poll token. It includes the input if the record has it.
///
/// # Errors
/// If the input or the header does not decode.
pub fn description(
    mut record: StandaloneActivityRecord,
    include: DescribeOptions<'_>,
) -> Result<DescribeActivityExecutionResponse, Fault> {
    let state_size_bytes = record.encoded_len() as i64;
    let activity = record.activity.take().unwrap_or_default();
    let state = State::of(&record, &activity);
    let status = status(&record, &activity);

    // The first attempt may wait too, for the start delay, but that is no retry interval.
    let mut next_attempt_schedule_time = None;
    let mut current_retry_interval = None;
    if state == State::Scheduled && is_backing_off(&record, &activity) {
        let next_attempt_ns = activity.attempt_scheduled_ns;
        next_attempt_schedule_time = time(next_attempt_ns);
        if activity.attempt > 1 {
            current_retry_interval =
                duration(next_attempt_ns.saturating_sub(activity.last_attempt_complete_ns));
        }
    }

    // A last failure that closed the run is stored only once, as its outcome.
    let outcome = record
        .outcome
        .as_ref()
        .and_then(|outcome| outcome.value.as_ref());
    let last_failure = match outcome {
        _ if !include.last_failure => None,
        Some(Value::Failure(failure)) if record.outcome_is_last_failure => Some(failure.clone()),
        _ => activity.last_failure,
    };

    let info = ActivityExecutionInfo {
        propagated_nexus_serialization_context: record.nexus_context,
        eager_execution_accepted: false,
        started_by_principal: None,
        closed_by_principal: None,
        last_worker_principal: None,
        activity_id: activity.activity_id,
        run_id: record.run_id.clone(),
        activity_type: Some(ActivityType {
            name: activity.activity_type,
        }),
        status: status as i32,
        run_state: run_state(state, activity.pause.is_some()) as i32,
        task_queue: activity.task_queue,
        schedule_to_close_timeout: duration(activity.schedule_to_close_ns),
        schedule_to_start_timeout: duration(activity.schedule_to_start_ns),
        start_to_close_timeout: duration(activity.start_to_close_ns),
        heartbeat_timeout: duration(activity.heartbeat_ns),
        retry_policy: activity.retry_policy,
        heartbeat_details: activity
            .heartbeat_details
            .filter(|_| include.heartbeat_details),
        last_heartbeat_time: time(activity.last_heartbeat_ns),
        last_started_time: time(record.last_started_ns),
        attempt: activity.attempt,
        execution_duration: execution_duration(record.created_ns, record.close_ns),
        schedule_time: time(record.created_ns),
        expiration_time: time(deadline(
            activity.scheduled_ns,
            activity.schedule_to_close_ns,
        )),
        close_time: time(record.close_ns),
        last_failure,
        last_worker_identity: activity.last_worker_identity,
        current_retry_interval,
        last_attempt_complete_time: time(activity.last_attempt_complete_ns),
        next_attempt_schedule_time,
        last_deployment_version: activity.last_version,
        priority: activity.priority,
        state_transition_count: record.transitions,
        state_size_bytes,
        search_attributes: Some(record.search_attributes.unwrap_or_default()),
        header: decoded(activity.header.as_ref())?,
        user_metadata: record.user_metadata,
        canceled_reason: record.cancel_reason,
        links: record.links,
        total_heartbeat_count: record.heartbeat_count,
        sdk_name: record.sdk_name,
        sdk_version: record.sdk_version,
        start_delay: record.start_delay_ns.and_then(duration),
        execution_time: time(activity.scheduled_ns),
    };

    Ok(DescribeActivityExecutionResponse {
        run_id: record.run_id,
        info: Some(info),
        input: decoded(activity.input.as_ref())?,
        outcome: record.outcome.filter(|_| include.outcome),
        long_poll_token: Default::default(),
        callbacks: record
            .callbacks
            .into_iter()
            .map(|callback| callback_info(callback, include.blocked_callbacks))
            .collect(),
    })
}

/// The state as the API names it. The API has none for a pending reset, so such an attempt is shown by whether it is paused.
fn run_state(state: State, is_paused: bool) -> PendingActivityState {
    match state {
        State::Scheduled => PendingActivityState::Scheduled,
        State::Paused => PendingActivityState::Paused,
        State::CancelRequested => PendingActivityState::CancelRequested,
        State::Started | State::PauseRequested | State::ResetRequested if is_paused => {
            PendingActivityState::PauseRequested
        }
        State::Started | State::PauseRequested | State::ResetRequested => {
            PendingActivityState::Started
        }
        State::Closed(_) => PendingActivityState::Unspecified,
    }
}

/// Describes a callback. `blocked_ids` has the callbacks that wait for a circuit breaker.
fn callback_info(record: CallbackRecord, blocked_ids: &[i64]) -> CallbackInfo {
    use mainstay_api::temporal::activity::v1::callback_info::{
        ActivityClosed, Trigger, trigger::Variant,
    };

    let attempts = record.attempts.unwrap_or_default();
    let mut state = callback_state(&attempts);
    let mut blocked_reason = "";
    if state == CallbackState::Scheduled && blocked_ids.contains(&record.id) {
        state = CallbackState::Blocked;
        blocked_reason = BLOCKED_REASON;
    }

    let info = Delivery {
        callback: record.callback,
        registration_time: time(record.registered_ns),
        state: state as i32,
        attempt: attempts.ended,
        last_attempt_complete_time: time(attempts.last_ended_ns),
        last_attempt_failure: attempts.last_failure,
        next_attempt_schedule_time: time(attempts.next_ns),
        blocked_reason: blocked_reason.into(),
        request_id: String::new(),
    };
    CallbackInfo {
        trigger: Some(Trigger {
            variant: Some(Variant::ActivityClosed(ActivityClosed {})),
        }),
        info: Some(info),
    }
}
