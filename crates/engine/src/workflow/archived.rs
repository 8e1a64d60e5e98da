//! Rebuilds the description of an archived run from its list row and its history.
//!
//! Archival stores a run's description. This is for the runs without one: releases up to 0.2.0 stored none. What no event records is
//! left unset rather than guessed, such as the attempts of an activity or the outcome of a callback.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::record::{
    ActivityRecord, CallbackRecord, NexusOperationRecord, VisibilityRecord,
};
use mainstay_api::temporal::enums::v1::{
    CallbackState, PendingActivityState, PendingNexusOperationState,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflow::v1::{
    CallbackInfo, PendingActivityInfo, PendingNexusOperationInfo,
};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_base::{RunId, Timestamp};

use crate::Context;
use crate::nexus::describe::{callback_info, operation_info};
use crate::state::convert::{deadline, least, time};
use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::search_attributes;
use crate::state::store::{EmptyStore, EntityKey, Fault, Table};
use crate::state::transaction::{Transaction, decode};
use crate::workflow::describe;
use crate::workflow::replay::ReplayState;

/// Describes a closed run by its list row and all its events.
///
/// # Errors
/// If the events are not the history of a run.
pub fn describe_archived(
    row: VisibilityRecord,
    events: Vec<Bytes>,
) -> Result<DescribeWorkflowExecutionResponse, Fault> {
    let Ok(id) = row.run_id.parse::<RunId>() else {
        return Err(Fault(format!("{:?} is not a run id", row.run_id)));
    };
    let first: HistoryEvent = decode(Table::History, events.first().cloned().unwrap_or_default())?;
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = first.attributes
    else {
        return Err(Fault(
            "a history does not begin with a Started event".into(),
        ));
    };

    let entity = EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    };
    let context = Context {
        now: Timestamp::from_nanos(row.start_ns),
        ..Context::of_reader()
    };
    let tx = Transaction::new(context, &EmptyStore, Arc::new(entity));
    let replayed = ReplayState::new(&tx, id, &[(1, RawHistory { events })])?;

    let mut run = replayed.run;
    take_row(&tx, &mut run, row);
    run.details_mut(&tx).user_metadata = first.user_metadata;

    // A reset run begins with the events of another run.
    let original_run_id = &started.original_execution_run_id;
    let is_reset = !original_run_id.is_empty() && *original_run_id != run.record.run_id;
    if is_reset {
        run.record.last_reset_ns = run.record.start_ns;
    }

    // The transaction has no current time, so a run's own clock is shown as it stood at the close.
    let mut extended_info = describe::extended_info(&tx, &run)?;
    if let Some(skipping) = &mut extended_info.time_skipping_info {
        skipping.current_time = time(run.record.close_ns);
    }

    let activities = replayed.activities.values();
    let children = replayed.children.into_values();
    let operations = replayed.nexus_operations.into_values();
    Ok(DescribeWorkflowExecutionResponse {
        execution_config: Some(describe::execution_config(&tx, &run, &started)),
        workflow_execution_info: Some(describe::execution_info(&tx, &run)),
        workflow_extended_info: Some(extended_info),
        pending_activities: activities
            .map(|activity| recorded_activity(&run, activity))
            .collect(),
        pending_children: children.map(describe::child_info).collect(),
        pending_nexus_operations: operations.map(recorded_operation).collect(),
        callbacks: replayed
            .callbacks
            .into_iter()
            .map(recorded_callback)
            .collect(),
        pending_workflow_task: None,
    })
}

/// Replaces what the replay has worked out by what the list row has recorded.
fn take_row(tx: &Transaction<'_>, run: &mut Run, row: VisibilityRecord) {
    let record = &mut run.record;
    record.status = row.status;
    record.start_ns = row.start_ns;
    record.execution_ns = row.execution_ns;
    record.close_ns = row.close_ns;
    record.history_size_bytes = row.history_size_bytes;
    record.state_transition_count = row.state_transition_count;
    record.task_queue = row.task_queue;

    // The run timeout counts from the end of the first task's backoff, which the replay does not know.
    let run_deadline_ns = deadline(row.execution_ns, record.run_timeout_ns);
    record.run_deadline_ns = least(run_deadline_ns, record.execution_deadline_ns);

    let details = run.details_mut(tx);
    details.memo = row.memo;
    details.search_attributes = row.search_attributes;
    details.parent_workflow_id = row.parent_workflow_id;
    details.parent_run_id = row.parent_run_id;
    details.root_workflow_id = row.root_workflow_id;
    details.root_run_id = row.root_run_id;

    // Only lists show these two as search attributes.
    if let Some(attributes) = &mut details.search_attributes {
        attributes
            .indexed_fields
            .remove(search_attributes::EXTERNAL_COUNT);
        attributes
            .indexed_fields
            .remove(search_attributes::EXTERNAL_BYTES);
    }
}

/// An activity that never ended. No event says whether it had started, or how often.
fn recorded_activity(run: &Run, activity: &ActivityRecord) -> PendingActivityInfo {
    let mut info = describe::activity_info(run, activity);
    info.attempt = 0;
    if !activity.cancel_requested {
        info.set_state(PendingActivityState::Unspecified);
    }
    info
}

/// A Nexus operation that never ended. Events record its start, but no attempt before that.
fn recorded_operation(operation: NexusOperationRecord) -> PendingNexusOperationInfo {
    let mut info = operation_info(operation);
    if info.state() != PendingNexusOperationState::Started {
        info.set_state(PendingNexusOperationState::Unspecified);
    }
    info
}

/// A callback. No event says whether it was delivered.
fn recorded_callback(callback: CallbackRecord) -> CallbackInfo {
    let mut info = callback_info(callback);
    info.set_state(CallbackState::Unspecified);
    info
}
