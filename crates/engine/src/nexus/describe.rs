//! What descriptions show of operations and callbacks. Circuit breakers are in the leader's memory, so it marks what is blocked.

use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallAttempts, CallbackRecord, NexusOperationRecord};
use mainstay_api::temporal::enums::v1::{
    CallbackState, NexusOperationCancellationState, PendingNexusOperationState,
};
use mainstay_api::temporal::nexus::v1::NexusOperationExecutionInfo;
use mainstay_api::temporal::workflow::v1::callback_info::{
    Trigger, UpdateWorkflowExecutionCompleted, WorkflowClosed, trigger::Variant,
};
use mainstay_api::temporal::workflow::v1::{
    CallbackInfo, NexusOperationCancellationInfo, PendingNexusOperationInfo,
};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use prost_types::Duration;

use crate::nexus::callbacks::{handler_destination, stored_or_origin};
use crate::state::convert::{duration, or_default, time};

/// A timeout as the API shows it: absent if it is 0.
pub(crate) fn timeout(nanos: i64) -> Option<Duration> {
    duration(nanos).filter(|_| nanos != 0)
}

/// The API's state of a pending operation.
pub(crate) fn state_of(record: &NexusOperationRecord) -> PendingNexusOperationState {
    match or_default(&record.start).state() {
        _ if record.started_ns != 0 => PendingNexusOperationState::Started,
        State::BackingOff => PendingNexusOperationState::BackingOff,
        _ => PendingNexusOperationState::Scheduled,
    }
}

/// The API's state of a cancellation with these attempts.
pub(crate) fn cancellation_state(attempts: &CallAttempts) -> NexusOperationCancellationState {
    match attempts.state() {
        State::Standby => NexusOperationCancellationState::Unspecified,
        State::Scheduled => NexusOperationCancellationState::Scheduled,
        State::BackingOff => NexusOperationCancellationState::BackingOff,
        State::Succeeded => NexusOperationCancellationState::Succeeded,
        State::Failed => NexusOperationCancellationState::Failed,
    }
}

/// What `DescribeWorkflowExecution` shows of a pending operation.
#[allow(deprecated)]
pub(crate) fn operation_info(record: NexusOperationRecord) -> PendingNexusOperationInfo {
    let state = state_of(&record);
    // `start` has the attempts at the call that starts the operation, and `ended` counts those with a result.
    let start = record.start.unwrap_or_default();
    let cancellation_info = record.cancellation.map(|cancellation| {
        let attempts = cancellation.attempts.unwrap_or_default();
        // The time of the request is shown only once the operation has started.
        NexusOperationCancellationInfo {
            requested_time: time(cancellation.requested_ns).filter(|_| record.started_ns != 0),
            state: cancellation_state(&attempts) as i32,
            attempt: attempts.ended,
            last_attempt_complete_time: time(attempts.last_ended_ns),
            last_attempt_failure: attempts.last_failure,
            next_attempt_schedule_time: time(attempts.next_ns),
            blocked_reason: String::new(),
        }
    });

    PendingNexusOperationInfo {
        endpoint: record.endpoint,
        service: record.service,
        operation: record.operation,
        operation_id: record.token.clone(),
        schedule_to_close_timeout: timeout(record.schedule_to_close_ns),
        scheduled_time: time(record.scheduled_ns),
        state: state as i32,
        attempt: start.ended,
        last_attempt_complete_time: time(start.last_ended_ns),
        last_attempt_failure: start.last_failure,
        next_attempt_schedule_time: time(start.next_ns),
        cancellation_info,
        scheduled_event_id: record.scheduled_event_id,
        blocked_reason: String::new(),
        operation_token: record.token,
        schedule_to_start_timeout: timeout(record.schedule_to_start_ns),
        start_to_close_timeout: timeout(record.start_to_close_ns),
    }
}

/// The API's state of a callback with these attempts.
pub(crate) fn callback_state(attempts: &CallAttempts) -> CallbackState {
    match attempts.state() {
        State::Standby => CallbackState::Standby,
        State::Scheduled => CallbackState::Scheduled,
        State::BackingOff => CallbackState::BackingOff,
        State::Succeeded => CallbackState::Succeeded,
        State::Failed => CallbackState::Failed,
    }
}

/// What `DescribeWorkflowExecution` shows of a callback.
pub(crate) fn callback_info(record: CallbackRecord) -> CallbackInfo {
    let attempts = record.attempts.unwrap_or_default();
    let state = callback_state(&attempts);
    let trigger = match record.update_id {
        update_id if update_id.is_empty() => Variant::WorkflowClosed(WorkflowClosed {}),
        update_id => Variant::UpdateWorkflowExecutionCompleted(UpdateWorkflowExecutionCompleted {
            update_id,
        }),
    };

    CallbackInfo {
        callback: record.callback,
        trigger: Some(Trigger {
            variant: Some(trigger),
        }),
        registration_time: time(record.registered_ns),
        state: state as i32,
        attempt: attempts.ended,
        last_attempt_complete_time: time(attempts.last_ended_ns),
        last_attempt_failure: attempts.last_failure,
        next_attempt_schedule_time: time(attempts.next_ns),
        ..CallbackInfo::default()
    }
}

/// The reason that a description gives for a blocked call.
pub(crate) const BLOCKED_REASON: &str = "The circuit breaker is open.";

/// Shows a call as blocked if it is scheduled. The array has the numbers of those two states in the call's enum.
fn block(state: &mut i32, reason: &mut String, [scheduled, blocked]: [i32; 2]) {
    if *state == scheduled {
        *state = blocked;
        *reason = BLOCKED_REASON.into();
    }
}

/// The states "scheduled" and "blocked" of an operation, for [`block`].
const OPERATION_STATES: [i32; 2] = [
    PendingNexusOperationState::Scheduled as i32,
    PendingNexusOperationState::Blocked as i32,
];
/// The states "scheduled" and "blocked" of a cancellation, for [`block`].
const CANCELLATION_STATES: [i32; 2] = [
    NexusOperationCancellationState::Scheduled as i32,
    NexusOperationCancellationState::Blocked as i32,
];

/// Marks the calls in a description that wait for a circuit breaker. `is_blocked` tells whether the breaker of a
/// destination is open, which only the leader's memory knows.
pub fn show_blocked(
    described: &mut DescribeWorkflowExecutionResponse,
    is_blocked: impl Fn(&str) -> bool,
) {
    for operation in described
        .pending_nexus_operations
        .iter_mut()
        .filter(|operation| is_blocked(&operation.endpoint))
    {
        block(
            &mut operation.state,
            &mut operation.blocked_reason,
            OPERATION_STATES,
        );
        if let Some(cancellation) = &mut operation.cancellation_info {
            block(
                &mut cancellation.state,
                &mut cancellation.blocked_reason,
                CANCELLATION_STATES,
            );
        }
    }

    for callback in &mut described.callbacks {
        let of_handler = handler_destination(callback.callback.as_ref()).unwrap_or_default();
        if !is_blocked(stored_or_origin(&of_handler, callback.callback.as_ref())) {
            continue;
        }

        let states = [
            CallbackState::Scheduled as i32,
            CallbackState::Blocked as i32,
        ];
        block(&mut callback.state, &mut callback.blocked_reason, states);
    }
}

/// Like [`show_blocked`], for a standalone operation whose endpoint is known to be blocked.
pub fn show_blocked_standalone(operation: &mut NexusOperationExecutionInfo) {
    block(
        &mut operation.state,
        &mut operation.blocked_reason,
        OPERATION_STATES,
    );

    if let Some(cancellation) = operation
        .cancellation_info
        .as_mut()
        .filter(|_| operation.close_time.is_none())
    {
        block(
            &mut cancellation.state,
            &mut cancellation.blocked_reason,
            CANCELLATION_STATES,
        );
    }
}
