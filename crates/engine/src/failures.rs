//! Truncates failures that are too large to keep. Rows depend on the result, so a change needs a feature level.

use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, CanceledFailureInfo, Failure};
use prost::Message;

/// The texts of a failure and its causes are cut to about this many bytes.
pub(crate) const KEPT_SIZE_MAX: usize = 4 << 10;
/// Encoded attributes cannot be cut, and without them an encrypted failure has no message.
const ENCODED_SIZE_MAX: usize = 16 << 10;
const CAUSES_MAX: usize = 20;
/// What Temporal counts for the tag and the length of a field.
const FIELD_OVERHEAD: usize = 4;

/// The kind, the beginnings of the texts, and the causes and encoded attributes that fit.
#[must_use]
pub fn truncated(failure: &Failure) -> Failure {
    within(failure, KEPT_SIZE_MAX, ENCODED_SIZE_MAX, CAUSES_MAX)
}

fn within(failure: &Failure, mut room: usize, encoded_room: usize, causes: usize) -> Failure {
    room = room.saturating_sub(2 * FIELD_OVERHEAD);
    let mut kept = |text: &str| {
        let kept = &text[..text.floor_char_boundary(room)];
        room = room.saturating_sub(if kept.is_empty() {
            0
        } else {
            kept.len() + FIELD_OVERHEAD
        });
        kept.to_owned()
    };
    let failure_info = match &failure.failure_info {
        Some(FailureInfo::ApplicationFailureInfo(info)) => Some(
            FailureInfo::ApplicationFailureInfo(ApplicationFailureInfo {
                r#type: kept(&info.r#type),
                details: None,
                ..*info
            }),
        ),
        Some(FailureInfo::CanceledFailureInfo(_)) => Some(FailureInfo::CanceledFailureInfo(
            CanceledFailureInfo::default(),
        )),
        other => other
            .clone()
            .filter(|info| info.encoded_len() <= KEPT_SIZE_MAX / CAUSES_MAX),
    };
    let (source, message, stack_trace) = (
        kept(&failure.source),
        kept(&failure.message),
        kept(&failure.stack_trace),
    );
    let encoded_attributes = failure
        .encoded_attributes
        .clone()
        .filter(|it| it.encoded_len() <= encoded_room);
    let encoded_room = encoded_room - encoded_attributes.as_ref().map_or(0, Message::encoded_len);
    let cause = failure
        .cause
        .as_ref()
        .filter(|_| room > FIELD_OVERHEAD && causes > 0);
    let cause = cause.map(|cause| {
        Box::new(within(
            cause,
            room - FIELD_OVERHEAD,
            encoded_room,
            causes - 1,
        ))
    });
    Failure {
        message,
        source,
        stack_trace,
        encoded_attributes,
        cause,
        failure_info,
    }
}
