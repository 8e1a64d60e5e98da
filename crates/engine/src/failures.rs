//! Truncates failures that are too large to keep. Rows depend on the result, so a change needs a feature level.

use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, CanceledFailureInfo, Failure};
use prost::Message;

/// The texts of a failure and its causes are cut to about this many bytes in total.
pub(crate) const KEPT_SIZE_MAX: usize = 4 << 10;
/// The separate budget of encoded attributes, in bytes. They cannot be cut, and without them an encrypted failure has no message.
const ENCODED_SIZE_MAX: usize = 16 << 10;
/// The longest chain of causes that is kept.
const CAUSES_MAX: usize = 20;
/// The bytes that Temporal counts for the tag and the length of a field.
const FIELD_OVERHEAD: usize = 4;

/// A copy of a failure that is small enough to keep: its kind, the beginnings of its texts, and the causes and encoded attributes that fit.
#[must_use]
pub fn truncated(failure: &Failure) -> Failure {
    truncate(failure, KEPT_SIZE_MAX, ENCODED_SIZE_MAX, CAUSES_MAX)
}

/// Truncates a failure and its causes to `room` bytes of texts, `encoded_room` bytes of encoded attributes, and `causes_left` causes.
///
/// The room goes to the error type first, then to the source, the message and the stack trace, and what is left to the cause.
fn truncate(
    failure: &Failure,
    mut room: usize,
    mut encoded_room: usize,
    causes_left: usize,
) -> Failure {
    room = room.saturating_sub(2 * FIELD_OVERHEAD);

    let failure_info = truncate_info(failure.failure_info.as_ref(), &mut room);
    let source = take_prefix(&failure.source, &mut room);
    let message = take_prefix(&failure.message, &mut room);
    let stack_trace = take_prefix(&failure.stack_trace, &mut room);

    let mut encoded_attributes = None;
    if let Some(attributes) = &failure.encoded_attributes
        && attributes.encoded_len() <= encoded_room
    {
        encoded_room -= attributes.encoded_len();
        encoded_attributes = Some(attributes.clone());
    }

    let cause = match &failure.cause {
        Some(cause) if room > FIELD_OVERHEAD && causes_left > 0 => {
            let cause = truncate(cause, room - FIELD_OVERHEAD, encoded_room, causes_left - 1);
            Some(Box::new(cause))
        }
        _ => None,
    };

    Failure {
        message,
        source,
        stack_trace,
        encoded_attributes,
        cause,
        failure_info,
    }
}

/// Drops the details of an application failure or a cancellation. The info of any other kind is kept whole if it is small, and else dropped.
fn truncate_info(info: Option<&FailureInfo>, room: &mut usize) -> Option<FailureInfo> {
    match info? {
        FailureInfo::ApplicationFailureInfo(info) => Some(FailureInfo::ApplicationFailureInfo(
            ApplicationFailureInfo {
                r#type: take_prefix(&info.r#type, room),
                details: None,
                ..*info
            },
        )),
        FailureInfo::CanceledFailureInfo(_) => Some(FailureInfo::CanceledFailureInfo(
            CanceledFailureInfo::default(),
        )),
        other if other.encoded_len() <= KEPT_SIZE_MAX / CAUSES_MAX => Some(other.clone()),
        _ => None,
    }
}

/// Returns as much of the beginning of `text` as fits into `room` bytes, and subtracts what that uses.
fn take_prefix(text: &str, room: &mut usize) -> String {
    let prefix = &text[..text.floor_char_boundary(*room)];
    if !prefix.is_empty() {
        *room = room.saturating_sub(prefix.len() + FIELD_OVERHEAD);
    }
    prefix.to_owned()
}
