//! The commands ScheduleNexusOperation and RequestCancelNexusOperation.

use mainstay_api::record::NexusOperationRecord;
use mainstay_api::temporal::command::v1::{Command, ScheduleNexusOperationCommandAttributes};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::{
    NexusOperationCancelRequestedEventAttributes, NexusOperationScheduledEventAttributes,
};

use super::{CommandResult, Completion, Rejection, size_of};
use crate::nexus::describe::timeout;
use crate::nexus::{in_workflow, operation};
use crate::rules::{self, HeaderProblem};
use crate::state::convert::{least, nanos};
use crate::state::event::{self, Attributes};

/// What error texts call the attributes of the command that schedules an operation.
const ATTRIBUTES: &str = "ScheduleNexusOperationCommandAttributes";

fn bad(text: String) -> Rejection {
    Rejection::Bad(Cause::BadScheduleNexusOperationAttributes, text)
}

/// Writes the Scheduled event of a Nexus operation, and adds it as pending.
pub(super) fn schedule(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &ScheduleNexusOperationCommandAttributes,
) -> CommandResult<()> {
    let endpoint_id = resolve_endpoint(completion, &attributes.endpoint)?;

    // This record only carries the timeouts through their validation and capping.
    let mut timeouts = NexusOperationRecord {
        schedule_to_close_ns: schedule_to_close_ns(completion, attributes),
        schedule_to_start_ns: nanos(attributes.schedule_to_start_timeout.as_ref()),
        start_to_close_ns: nanos(attributes.start_to_close_timeout.as_ref()),
        ..NexusOperationRecord::default()
    };
    validate(completion, attributes, &timeouts)?;
    operation::cap_timeouts(&mut timeouts);

    let nexus_header = rules::nexus_header(&attributes.nexus_header).map_err(bad_header)?;
    check_pending_operations(completion)?;

    let event = NexusOperationScheduledEventAttributes {
        endpoint: attributes.endpoint.clone(),
        service: attributes.service.clone(),
        operation: attributes.operation.clone(),
        input: attributes.input.clone(),
        schedule_to_close_timeout: timeout(timeouts.schedule_to_close_ns),
        nexus_header,
        workflow_task_completed_event_id: completion.completed_event_id,
        request_id: completion.tx.prng.request_id().to_string(),
        endpoint_id,
        schedule_to_start_timeout: timeout(timeouts.schedule_to_start_ns),
        start_to_close_timeout: timeout(timeouts.start_to_close_ns),
    };
    // The event id is 0 until the event is written.
    let mut record = in_workflow::scheduled(0, completion.tx.now(), &event);
    record.scheduled_event_id = completion.write(
        command,
        Attributes::NexusOperationScheduledEventAttributes(event),
    );

    in_workflow::add(completion.tx, completion.run, record);
    Ok(())
}

/// The operation's schedule-to-close timeout: the command's, capped by the run's timeout and by the
/// namespace's limit. 0 means none.
fn schedule_to_close_ns(
    completion: &Completion<'_, '_>,
    attributes: &ScheduleNexusOperationCommandAttributes,
) -> i64 {
    let given_ns = nanos(attributes.schedule_to_close_timeout.as_ref());
    let timeout_ns = least(given_ns, completion.run.record.run_timeout_ns);
    let limited_ns = least(
        timeout_ns,
        completion.tx.context.limits.operation_timeout_ns,
    );

    // As in Temporal, the namespace's limit gives no timeout to an operation that has none.
    timeout_ns.min(limited_ns)
}

fn bad_header(problem: HeaderProblem) -> Rejection {
    match problem {
        HeaderProblem::Disallowed(key) => bad(format!(
            "{ATTRIBUTES}.NexusHeader contains a disallowed header key: {key:?}"
        )),
        HeaderProblem::TooLarge => bad(format!("{ATTRIBUTES}.NexusHeader exceeds size limit")),
    }
}

/// Rejects another operation if the run has reached the namespace's limit of pending ones.
fn check_pending_operations(completion: &Completion<'_, '_>) -> CommandResult<()> {
    let limit = completion.nexus.operations_max;
    if completion.run.record.nexus_operation_count >= i64::from(limit) {
        let text = format!(
            "workflow has reached the pending nexus operation limit of {limit} for this namespace"
        );
        return Err(Rejection::Bad(
            Cause::PendingNexusOperationsLimitExceeded,
            text,
        ));
    }
    Ok(())
}

/// The id of the endpoint `name`, according to what the leader looked up when it proposed the
/// completion.
///
/// Rejects the command if the leader found its input invalid, or if the endpoint does not exist or
/// does not allow this namespace.
fn resolve_endpoint(completion: &Completion<'_, '_>, name: &str) -> CommandResult<String> {
    let facts = completion.nexus;
    for invalid in &facts.invalid_inputs {
        if invalid.command as usize == completion.command_index {
            return Err(bad(invalid.reason.clone()));
        }
    }

    let Some(endpoint) = facts
        .endpoints
        .iter()
        .find(|endpoint| endpoint.name == name)
    else {
        return Err(bad(format!("endpoint {name:?} not found")));
    };
    if !endpoint.is_allowed {
        let namespace = completion.tx.namespace()?;
        return Err(bad(rules::forbidden_caller(&namespace.name, name)));
    }
    Ok(endpoint.id.clone())
}

/// Checks the names, the timeouts and the size of the input of an operation.
fn validate(
    completion: &Completion<'_, '_>,
    attributes: &ScheduleNexusOperationCommandAttributes,
    timeouts: &NexusOperationRecord,
) -> CommandResult<()> {
    // The handler's server has a limit of its own, which may be the default.
    let length_max = completion.tx.context.limits.run.lasting_id_length();
    for (field, name) in [
        ("Service", &attributes.service),
        ("Operation", &attributes.operation),
    ] {
        if name.len() > length_max {
            return Err(bad(format!(
                "{ATTRIBUTES}.{field} exceeds length limit of {length_max}"
            )));
        }
    }

    for (field, timeout_ns) in [
        ("ScheduleToCloseTimeout", timeouts.schedule_to_close_ns),
        ("ScheduleToStartTimeout", timeouts.schedule_to_start_ns),
        ("StartToCloseTimeout", timeouts.start_to_close_ns),
    ] {
        if timeout_ns < 0 {
            return Err(bad(format!(
                "{ATTRIBUTES}.{field} is invalid: negative duration"
            )));
        }
    }

    // Temporal accepts an operation without a service, and never starts it. Without a timeout the
    // workflow would wait for ever and never learn why, so only that case is rejected.
    let can_time_out_unstarted =
        timeouts.schedule_to_close_ns != 0 || timeouts.schedule_to_start_ns != 0;
    if attributes.service.is_empty() && !can_time_out_unstarted {
        return Err(bad(format!("{ATTRIBUTES}.Service is not set")));
    }

    if size_of(attributes.input.as_ref()) as u64 > completion.tx.context.limits.blob_size {
        let text = format!("{ATTRIBUTES}.Input exceeds size limit");
        return Err(Rejection::Fatal(
            Cause::BadScheduleNexusOperationAttributes,
            text,
        ));
    }
    Ok(())
}

/// Writes the CancelRequested event of a Nexus operation, and requests its cancellation.
///
/// The command is also valid for an operation whose close event is still buffered. Then only the
/// event is written, and the handler is not called.
pub(super) fn request_cancel(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    scheduled_event_id: i64,
) -> CommandResult<()> {
    let bad = |text: String| Rejection::Bad(Cause::BadRequestCancelNexusOperationAttributes, text);
    let closes_operation = |event: &mut Attributes| {
        event::nexus_close(event).is_some_and(|(id, _)| id == scheduled_event_id)
    };

    let pending = in_workflow::find(completion.tx, completion.run.id, scheduled_event_id)?;
    if pending.is_none()
        && !completion
            .run
            .has_buffered(completion.tx, closes_operation)?
    {
        return Err(bad(format!(
            "requested cancelation for a non-existing or already completed operation with scheduled event ID of {scheduled_event_id}"
        )));
    }
    if let Some(record) = &pending
        && record.cancellation.is_some()
    {
        return Err(bad(format!(
            "cancelation was already requested for an operation with scheduled event ID {scheduled_event_id}"
        )));
    }

    let event = NexusOperationCancelRequestedEventAttributes {
        scheduled_event_id,
        workflow_task_completed_event_id: completion.completed_event_id,
    };
    let event_id = completion.write(
        command,
        Attributes::NexusOperationCancelRequestedEventAttributes(event),
    );

    if let Some(record) = pending {
        in_workflow::request_cancel(completion.tx, completion.run, record, event_id);
    }
    Ok(())
}
