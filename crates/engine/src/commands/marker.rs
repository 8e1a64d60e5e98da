//! The command RecordMarker. SDKs keep side effects, versions and local activities in markers, and
//! the server only stores them.

use mainstay_api::temporal::command::v1::{Command, RecordMarkerCommandAttributes};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;
use mainstay_api::temporal::history::v1::MarkerRecordedEventAttributes;
use prost::Message;

use super::{CommandResult, Completion, Rejection, size_of};
use crate::failures;
use crate::state::event::Attributes;
use crate::state::run_limits::{self, TooLong};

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

    if let Err(TooLong { length, limit }) = run_limits::check_name(completion.tx, name, &[]) {
        let text = format!(
            "MarkerName on RecordMarkerCommand exceeds length limit. MarkerName={name} Length={length} Limit={limit}"
        );
        return Err(Rejection::Bad(cause, text));
    }

    let details_size = attributes.details.values().map(Message::encoded_len).sum();
    completion.check_size(cause, details_size, "RecordMarkerCommandAttributes.Details")?;
    let header = attributes.header.as_ref();
    completion.check_header(cause, header, "RecordMarkerCommandAttributes.Header")?;

    // The failure is that of a local activity, which a failed task would run again. So it is cut like that of any activity.
    let failure = if completion.is_blob_too_large(size_of(attributes.failure.as_ref())) {
        attributes.failure.as_ref().map(failures::truncated)
    } else {
        attributes.failure.clone()
    };

    let event = Attributes::MarkerRecordedEventAttributes(MarkerRecordedEventAttributes {
        marker_name: name.clone(),
        details: attributes.details.clone(),
        workflow_task_completed_event_id: completion.completed_event_id,
        header: attributes.header.clone(),
        failure,
    });
    completion.write(command, event);
    Ok(())
}
