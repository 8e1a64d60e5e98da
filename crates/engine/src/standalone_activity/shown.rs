//! What descriptions and lists show of a standalone activity. A list row has the columns of a workflow.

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

const STATUSES: [(Status, Listed); 7] = [
    (Status::Running, Listed::Running),
    (Status::Paused, Listed::Paused),
    (Status::Completed, Listed::Completed),
    (Status::Failed, Listed::Failed),
    (Status::Canceled, Listed::Canceled),
    (Status::Terminated, Listed::Terminated),
    (Status::TimedOut, Listed::TimedOut),
];

pub(super) fn status(record: &StandaloneActivityRecord, activity: &ActivityRecord) -> Status {
    if State::of(record, activity) == State::Paused {
        Status::Paused
    } else {
        record.status()
    }
}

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

pub(super) fn visibility(
    entity: &EntityKey,
    record: &StandaloneActivityRecord,
    activity: &ActivityRecord,
) -> VisibilityRecord {
    let (is_closed, status) = (record.close_ns != 0, status(record, activity));
    let mut search_attributes = record.listed_attributes.clone();
    if !is_closed {
        show_activity_failures(&mut search_attributes, failure_count::of(activity));
    }
    VisibilityRecord {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: record.run_id.clone(),
        workflow_type: activity.activity_type.clone(),
        task_queue: activity.task_queue.clone(),
        status: STATUSES
            .iter()
            .find(|(own, _)| *own == status)
            .map_or(0, |(_, listed)| *listed as i32),
        start_ns: record.created_ns,
        execution_ns: activity.scheduled_ns,
        close_ns: record.close_ns,
        state_transition_count: if is_closed { record.transitions } else { 0 },
        history_size_bytes: if is_closed {
            (record.encoded_len() + activity.encoded_len()) as i64
        } else {
            0
        },
        search_attributes,
        space: ListSpace::Activity as i32,
        ..VisibilityRecord::default()
    }
}

/// What a list shows of such a row.
#[must_use]
pub fn list_info(row: VisibilityRecord) -> ActivityExecutionListInfo {
    ActivityExecutionListInfo {
        activity_id: EntityKind::Activity.id_of(&row.workflow_id).into(),
        status: STATUSES
            .iter()
            .find(|(_, listed)| *listed == row.status())
            .map_or(0, |(own, _)| *own as i32),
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
        execution_duration: duration(row.close_ns - row.start_ns).filter(|_| row.close_ns != 0),
        execution_time: time(row.execution_ns),
    }
}

/// What a description includes besides the usual.
#[derive(Clone, Copy, Debug, Default)]
pub struct DescribeOptions<'a> {
    pub outcome: bool,
    pub heartbeat_details: bool,
    pub last_failure: bool,
    /// Ids of the callbacks that wait for a circuit breaker, which only the leader's memory knows.
    pub blocked_callbacks: &'a [i64],
}

/// What DescribeActivityExecution shows, but for its token. It has the input if the record has.
///
/// # Errors
/// If the input or the header does not decode.
pub fn description(
    mut record: StandaloneActivityRecord,
    shown: DescribeOptions<'_>,
) -> Result<DescribeActivityExecutionResponse, Fault> {
    let state_size_bytes = record.encoded_len() as i64;
    let a = record.activity.take().unwrap_or_default();
    let (state, status) = (State::of(&record, &a), status(&record, &a));
    let waits = state == State::Scheduled && is_backing_off(&record, &a);
    let last_failure = match record
        .outcome
        .as_ref()
        .and_then(|outcome| outcome.value.as_ref())
    {
        _ if !shown.last_failure => None,
        Some(Value::Failure(failure)) if record.outcome_is_last_failure => Some(failure.clone()),
        _ => a.last_failure,
    };
    let info = ActivityExecutionInfo {
        activity_id: a.activity_id,
        run_id: record.run_id.clone(),
        activity_type: Some(ActivityType {
            name: a.activity_type,
        }),
        status: status as i32,
        run_state: run_state(state, a.pause.is_some()) as i32,
        task_queue: a.task_queue,
        schedule_to_close_timeout: duration(a.schedule_to_close_ns),
        schedule_to_start_timeout: duration(a.schedule_to_start_ns),
        start_to_close_timeout: duration(a.start_to_close_ns),
        heartbeat_timeout: duration(a.heartbeat_ns),
        retry_policy: a.retry_policy,
        heartbeat_details: a.heartbeat_details.filter(|_| shown.heartbeat_details),
        last_heartbeat_time: time(a.last_heartbeat_ns),
        last_started_time: time(record.last_started_ns),
        attempt: a.attempt,
        execution_duration: duration(record.close_ns - record.created_ns)
            .filter(|_| record.close_ns != 0),
        schedule_time: time(record.created_ns),
        expiration_time: time(deadline(a.scheduled_ns, a.schedule_to_close_ns)),
        close_time: time(record.close_ns),
        last_failure,
        last_worker_identity: a.last_worker_identity,
        current_retry_interval: duration(
            a.attempt_scheduled_ns
                .saturating_sub(a.last_attempt_complete_ns),
        )
        .filter(|_| waits && a.attempt > 1),
        last_attempt_complete_time: time(a.last_attempt_complete_ns),
        next_attempt_schedule_time: time(a.attempt_scheduled_ns).filter(|_| waits),
        last_deployment_version: a.last_version,
        priority: a.priority,
        state_transition_count: record.transitions,
        state_size_bytes,
        search_attributes: Some(record.search_attributes.unwrap_or_default()),
        header: decoded(a.header.as_ref())?,
        user_metadata: record.user_metadata,
        canceled_reason: record.cancel_reason,
        links: record.links,
        total_heartbeat_count: record.heartbeat_count,
        sdk_name: record.sdk_name,
        sdk_version: record.sdk_version,
        start_delay: record.start_delay_ns.and_then(duration),
        execution_time: time(a.scheduled_ns),
    };
    Ok(DescribeActivityExecutionResponse {
        run_id: record.run_id,
        info: Some(info),
        input: decoded(a.input.as_ref())?,
        outcome: record.outcome.filter(|_| shown.outcome),
        long_poll_token: Default::default(),
        callbacks: record
            .callbacks
            .into_iter()
            .map(|callback| callback_info(callback, shown.blocked_callbacks))
            .collect(),
    })
}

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

fn callback_info(record: CallbackRecord, blocked: &[i64]) -> CallbackInfo {
    use mainstay_api::temporal::activity::v1::callback_info::{
        ActivityClosed, Trigger, trigger::Variant,
    };
    let attempts = record.attempts.unwrap_or_default();
    let state = callback_state(&attempts);
    let is_blocked = state == CallbackState::Scheduled && blocked.contains(&record.id);
    let info = Delivery {
        callback: record.callback,
        registration_time: time(record.registered_ns),
        state: if is_blocked {
            CallbackState::Blocked
        } else {
            state
        } as i32,
        attempt: attempts.ended,
        last_attempt_complete_time: time(attempts.last_ended_ns),
        last_attempt_failure: attempts.last_failure,
        next_attempt_schedule_time: time(attempts.next_ns),
        blocked_reason: if is_blocked { BLOCKED_REASON } else { "" }.into(),
        request_id: String::new(),
    };
    CallbackInfo {
        trigger: Some(Trigger {
            variant: Some(Variant::ActivityClosed(ActivityClosed {})),
        }),
        info: Some(info),
    }
}
