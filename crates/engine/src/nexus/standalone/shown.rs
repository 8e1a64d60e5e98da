//! What descriptions and lists show of a standalone operation.
//!
//! A list row has the columns of a workflow. `mainstay_visibility` knows under which of them a filter finds an operation's own attributes.

use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{CallAttempts, ListSpace, StandaloneOperationRecord, VisibilityRecord};
use mainstay_api::temporal::enums::v1::{
    NexusOperationExecutionStatus as Status, WorkflowExecutionStatus as Listed,
};
use mainstay_api::temporal::nexus::v1::{
    NexusOperationExecutionCancellationInfo, NexusOperationExecutionInfo,
    NexusOperationExecutionListInfo,
};
use mainstay_base::EntityKind;
use prost::Message;

use crate::nexus::describe::{cancellation_state, state_of, timeout};
use crate::state::convert::{deadline, duration, or_default, time};
use crate::state::search_attributes::{DIVISION, put_division};
use crate::state::store::EntityKey;

/// The namespace division of these rows, which keeps them out of the indexes and counters of workflows.
const OWN_DIVISION: &str = "TemporalNexusOperation";
/// Each status of an operation, and the workflow status that stands for it in a list row.
const STATUSES: [(Status, Listed); 6] = [
    (Status::Running, Listed::Running),
    (Status::Completed, Listed::Completed),
    (Status::Failed, Listed::Failed),
    (Status::Canceled, Listed::Canceled),
    (Status::Terminated, Listed::Terminated),
    (Status::TimedOut, Listed::TimedOut),
];

/// The list row of a run. The operation's own attributes are stored in columns of workflows.
pub(super) fn visibility(
    entity: &EntityKey,
    record: &StandaloneOperationRecord,
) -> VisibilityRecord {
    let operation = or_default(&record.operation);
    let mut attributes = record.search_attributes.clone().unwrap_or_default();
    // `TemporalNamespaceDivision` marks the row as the system's, not a user's workflow.
    put_division(&mut attributes, OWN_DIVISION);
    let is_closed = record.close_ns != 0;

    VisibilityRecord {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: record.run_id.clone(),
        task_queue: operation.endpoint.clone(),
        root_workflow_id: operation.service.clone(),
        workflow_type: operation.operation.clone(),
        root_run_id: operation.request_id.clone(),
        status: STATUSES
            .iter()
            .find(|(status, _)| *status == record.status())
            .map_or(0, |(_, listed)| *listed as i32),
        start_ns: operation.scheduled_ns,
        execution_ns: operation.scheduled_ns,
        close_ns: record.close_ns,
        state_transition_count: if is_closed { record.transitions } else { 0 },
        history_size_bytes: if is_closed {
            record.encoded_len() as i64
        } else {
            0
        },
        search_attributes: Some(attributes),
        space: ListSpace::NexusOperation as i32,
        ..VisibilityRecord::default()
    }
}

/// What a list shows of an operation. It reads the columns that [`visibility`] has written.
#[must_use]
pub fn list_info(mut row: VisibilityRecord) -> NexusOperationExecutionListInfo {
    if let Some(attributes) = &mut row.search_attributes {
        attributes.indexed_fields.remove(DIVISION);
    }

    NexusOperationExecutionListInfo {
        operation_id: EntityKind::NexusOperation.id_of(&row.workflow_id).into(),
        status: STATUSES
            .iter()
            .find(|(_, listed)| *listed == row.status())
            .map_or(0, |(status, _)| *status as i32),
        run_id: row.run_id,
        endpoint: row.task_queue,
        service: row.root_workflow_id,
        operation: row.workflow_type,
        schedule_time: time(row.start_ns),
        close_time: time(row.close_ns),
        search_attributes: row.search_attributes,
        state_transition_count: row.state_transition_count,
        execution_duration: duration(row.close_ns - row.start_ns).filter(|_| row.close_ns != 0),
        state_size_bytes: row.history_size_bytes,
    }
}

/// How many attempts have begun. Unlike for a workflow's operation, an attempt counts as soon as it is scheduled.
fn begun(attempts: &CallAttempts) -> i32 {
    attempts
        .ended
        .saturating_add(i32::from(attempts.state() == State::Scheduled))
}

/// What DescribeNexusOperationExecution shows.
#[must_use]
pub fn execution_info(
    operation_id: &str,
    record: &StandaloneOperationRecord,
) -> NexusOperationExecutionInfo {
    let operation = or_default(&record.operation);
    let is_open = record.close_ns == 0;
    let start = or_default(&operation.start);
    let cancellation_info = operation.cancellation.as_ref().map(|cancellation| {
        let attempts = or_default(&cancellation.attempts);
        NexusOperationExecutionCancellationInfo {
            state: cancellation_state(&attempts) as i32,
            attempt: begun(&attempts),
            last_attempt_complete_time: time(attempts.last_ended_ns),
            last_attempt_failure: attempts.last_failure.clone(),
            next_attempt_schedule_time: time(attempts.next_ns).filter(|_| is_open),
            reason: cancellation.reason.clone(),
            ..NexusOperationExecutionCancellationInfo::default()
        }
    });

    NexusOperationExecutionInfo {
        operation_id: operation_id.into(),
        run_id: record.run_id.clone(),
        endpoint: operation.endpoint.clone(),
        service: operation.service.clone(),
        operation: operation.operation.clone(),
        status: record.status,
        state: if is_open {
            state_of(&operation) as i32
        } else {
            0
        },
        schedule_to_close_timeout: timeout(operation.schedule_to_close_ns),
        schedule_to_start_timeout: timeout(operation.schedule_to_start_ns),
        start_to_close_timeout: timeout(operation.start_to_close_ns),
        attempt: begun(&start),
        schedule_time: time(operation.scheduled_ns),
        expiration_time: time(deadline(
            operation.scheduled_ns,
            operation.schedule_to_close_ns,
        )),
        close_time: time(record.close_ns),
        last_attempt_complete_time: time(start.last_ended_ns),
        last_attempt_failure: start.last_failure.clone(),
        next_attempt_schedule_time: time(start.next_ns).filter(|_| is_open),
        execution_duration: duration(record.close_ns - operation.scheduled_ns).filter(|_| !is_open),
        cancellation_info,
        blocked_reason: String::new(),
        request_id: operation.request_id.clone(),
        operation_token: operation.token.clone(),
        state_transition_count: record.transitions,
        search_attributes: Some(record.search_attributes.clone().unwrap_or_default()),
        nexus_header: operation.header.clone(),
        user_metadata: record.user_metadata.clone(),
        links: record.links.clone(),
        identity: record.identity.clone(),
        state_size_bytes: record.encoded_len() as i64,
    }
}
