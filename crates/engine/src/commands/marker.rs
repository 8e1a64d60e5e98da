//! The command RecordMarker. SDKs keep side effects, versions and local activities in markers, and
//! the server only stores them.

use mainstay_api::temporal::command::v1::{Command, RecordMarkerCommandAttributes};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::MarkerRecordedEventAttributes;
use mainstay_base::limits;
use prost::Message;

use super::{CommandResult, Completion, Rejection};
use crate::state::event::Attributes;

/// Writes the MarkerRecorded event.
pub(super) fn record(
    completion: &mut Completion<'_, '_>,
    command: &Command,
    attributes: &RecordMarkerCommandAttributes,
) -> CommandResult<()> {
    let cause = Cause::BadRecordMarkerAttributes;
    let name = &attributes.marker_name;
    if name.is_empty() {
        let text = "MarkerName is not set on RecordMarkerCommand.";
        return Err(Rejection::Bad(cause, text.into()));
    }

    let length = name.chars().count();
    if length > limits::ID_LENGTH_MAX {
        let text = format!(
            "MarkerName on RecordMarkerCommand exceeds length limit. MarkerName={name} Length={length} Limit={}",
            limits::ID_LENGTH_MAX
        );
        return Err(Rejection::Bad(cause, text));
    }

    let details_size = attributes.details.values().map(Message::encoded_len).sum();
    completion.check_size(cause, details_size, "RecordMarkerCommandAttributes.Details")?;

    let event = Attributes::MarkerRecordedEventAttributes(MarkerRecordedEventAttributes {
        marker_name: name.clone(),
        details: attributes.details.clone(),
        workflow_task_completed_event_id: completion.completed_event_id,
        header: attributes.header.clone(),
        failure: attributes.failure.clone(),
    });
    completion.write(command, event);
    Ok(())
}
