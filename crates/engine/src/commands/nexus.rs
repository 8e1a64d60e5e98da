//! ScheduleNexusOperation and RequestCancelNexusOperation.

use mainstay_api::record::NexusOperationRecord;
use mainstay_api::temporal::command::v1::{Command, ScheduleNexusOperationCommandAttributes};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    NexusOperationCancelRequestedEventAttributes, NexusOperationScheduledEventAttributes,
};
use mainstay_base::limits::ID_LENGTH_MAX;

use super::{CommandResult, Completion, Rejection, size_of};
use crate::nexus::describe::timeout;
use crate::nexus::{in_workflow, operation};
use crate::rules::{self, HeaderProblem};
use crate::state::convert::{least, nanos};
use crate::state::event::{self, Attributes};

const ATTRIBUTES: &str = "ScheduleNexusOperationCommandAttributes";

fn bad(text: String) -> Rejection {
    Rejection::Bad(Cause::BadScheduleNexusOperationAttributes, text)
}

pub(super) fn schedule(
    c: &mut Completion<'_, '_>,
    command: &Command,
    a: &ScheduleNexusOperationCommandAttributes,
) -> CommandResult<()> {
    let endpoint_id = endpoint_id(c, &a.endpoint)?;
    let asked = least(
        nanos(a.schedule_to_close_timeout.as_ref()),
        c.run.record.run_timeout_ns,
    );
    let mut capped = NexusOperationRecord {
        // As in Temporal, the namespace's limit gives no timeout to an operation that has none.
        schedule_to_close_ns: asked.min(least(asked, c.tx.context.limits.operation_timeout_ns)),
        schedule_to_start_ns: nanos(a.schedule_to_start_timeout.as_ref()),
        start_to_close_ns: nanos(a.start_to_close_timeout.as_ref()),
        ..NexusOperationRecord::default()
    };
    validate(c, a, &capped)?;
    operation::cap_timeouts(&mut capped);
    let nexus_header = rules::nexus_header(&a.nexus_header).map_err(|problem| match problem {
        HeaderProblem::Disallowed(key) => bad(format!(
            "{ATTRIBUTES}.NexusHeader contains a disallowed header key: {key:?}"
        )),
        HeaderProblem::TooLarge => bad(format!("{ATTRIBUTES}.NexusHeader exceeds size limit")),
    })?;
    let limit = c.nexus.operations_max;
    if c.run.record.nexus_operation_count >= i64::from(limit) {
        let text = format!(
            "workflow has reached the pending nexus operation limit of {limit} for this namespace"
        );
        return Err(Rejection::Bad(
            Cause::PendingNexusOperationsLimitExceeded,
            text,
        ));
    }
    let attributes = NexusOperationScheduledEventAttributes {
        endpoint: a.endpoint.clone(),
        service: a.service.clone(),
        operation: a.operation.clone(),
        input: a.input.clone(),
        schedule_to_close_timeout: timeout(capped.schedule_to_close_ns),
        nexus_header,
        workflow_task_completed_event_id: c.completed_event_id,
        request_id: c.tx.prng.request_id().to_string(),
        endpoint_id,
        schedule_to_start_timeout: timeout(capped.schedule_to_start_ns),
        start_to_close_timeout: timeout(capped.start_to_close_ns),
    };
    let mut record = in_workflow::scheduled(0, c.tx.now(), &attributes);
    record.scheduled_event_id = c.write(
        command,
        Attributes::NexusOperationScheduledEventAttributes(attributes),
    );
    in_workflow::add(c.tx, c.run, record);
    Ok(())
}

/// By what the leader knew when it proposed the completion.
fn endpoint_id(c: &Completion<'_, '_>, name: &str) -> CommandResult<String> {
    if let Some(invalid) = c
        .nexus
        .invalid_inputs
        .iter()
        .find(|invalid| invalid.command as usize == c.position)
    {
        return Err(bad(invalid.reason.clone()));
    }
    match c
        .nexus
        .endpoints
        .iter()
        .find(|endpoint| endpoint.name == name)
    {
        Some(endpoint) if endpoint.is_allowed => Ok(endpoint.id.clone()),
        Some(_) => Err(bad(rules::forbidden_caller(&c.tx.namespace()?.name, name))),
        None => Err(bad(format!("endpoint {name:?} not found"))),
    }
}

fn validate(
    c: &Completion<'_, '_>,
    a: &ScheduleNexusOperationCommandAttributes,
    timeouts: &NexusOperationRecord,
) -> CommandResult<()> {
    for (field, name) in [("Service", &a.service), ("Operation", &a.operation)] {
        if name.len() > ID_LENGTH_MAX {
            return Err(bad(format!(
                "{ATTRIBUTES}.{field} exceeds length limit of {ID_LENGTH_MAX}"
            )));
        }
    }
    for (field, nanos) in [
        ("ScheduleToCloseTimeout", timeouts.schedule_to_close_ns),
        ("ScheduleToStartTimeout", timeouts.schedule_to_start_ns),
        ("StartToCloseTimeout", timeouts.start_to_close_ns),
    ] {
        if nanos < 0 {
            return Err(bad(format!(
                "{ATTRIBUTES}.{field} is invalid: negative duration"
            )));
        }
    }
    // Temporal accepts it and calls nobody. Without a time-out the workflow would wait for ever, and never be told why.
    if a.service.is_empty()
        && timeouts.schedule_to_close_ns == 0
        && timeouts.schedule_to_start_ns == 0
    {
        return Err(bad(format!("{ATTRIBUTES}.Service is not set")));
    }
    if size_of(a.input.as_ref()) as u64 > c.tx.context.limits.blob_size {
        let text = format!("{ATTRIBUTES}.Input exceeds size limit");
        return Err(Rejection::Fatal(
            Cause::BadScheduleNexusOperationAttributes,
            text,
        ));
    }
    Ok(())
}

/// An operation whose end the worker has not seen yet can still be cancelled: then nobody is asked.
pub(super) fn request_cancel(
    c: &mut Completion<'_, '_>,
    command: &Command,
    scheduled_event_id: i64,
) -> CommandResult<()> {
    let bad = |text: String| Rejection::Bad(Cause::BadRequestCancelNexusOperationAttributes, text);
    let found = in_workflow::find(c.tx, c.run.id, scheduled_event_id)?;
    let is_its_end = |event: &mut Attributes| {
        event::nexus_close(event).is_some_and(|(id, _)| id == scheduled_event_id)
    };
    if found.is_none() && !c.run.has_buffered(c.tx, is_its_end)? {
        return Err(bad(format!(
            "requested cancelation for a non-existing or already completed operation with scheduled event ID of {scheduled_event_id}"
        )));
    }
    if found
        .as_ref()
        .is_some_and(|record| record.cancellation.is_some())
    {
        return Err(bad(format!(
            "cancelation was already requested for an operation with scheduled event ID {scheduled_event_id}"
        )));
    }
    let attributes = NexusOperationCancelRequestedEventAttributes {
        scheduled_event_id,
        workflow_task_completed_event_id: c.completed_event_id,
    };
    let event_id = c.write(
        command,
        Attributes::NexusOperationCancelRequestedEventAttributes(attributes),
    );
    if let Some(record) = found {
        in_workflow::request_cancel(c.tx, c.run, record, event_id);
    }
    Ok(())
}
