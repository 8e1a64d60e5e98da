//! Checks and repairs of encoded messages before they are decoded.
//!
//! A protobuf decoder has two weaknesses. It allocates for every element, so two bytes of input can cost a kilobyte. And it refuses more than
//! 100 nested messages, so a `Failure` that just fits in a request no longer fits in the log entry around it. Both are dealt with on the
//! encoded bytes, for every message type at once:
//!
//! - [`decode_request`] enforces the limits on repeated fields and strings, and shortens long chains of causes. The gRPC [`Codec`] calls it.
//! - [`decode_stored`] reads what earlier releases stored without that step.
//!
//! [`known_at`] works on encoded bytes too. It removes the fields that Temporal's API has gained since a feature level.

mod codec;
mod external_payloads;
mod failure;
mod fields;
mod levels;
mod scan;
mod schema;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use mainstay_base::limits::FAILURE_DEPTH_MAX;
use prost::{DecodeError, Message, Name};

pub use codec::Codec;
pub use external_payloads::ExternalPayloads;
pub use failure::{OUTERMOST_KEPT, omission, omitted_by};
pub use levels::{known_at, without_later_fields};
pub use scan::{Violation, repeated_max};

use crate::temporal::history::v1::HistoryEvent;
use scan::Scan;
use schema::Schema;

/// The longest chain of causes that clients can decode in every response. The deepest place is an update's outcome in the history of an
/// inline workflow task: 6 levels above the failure, and 4 below it for the metadata of its details.
const READABLE_DEPTH_MAX: usize = 90;

const _: () = assert!(
    FAILURE_DEPTH_MAX + 16 < READABLE_DEPTH_MAX,
    "entries, peer messages and SDKs add levels"
);

/// A message whose type is known by name, so that it can be found in the schema.
pub trait NamedMessage: Message + Name + Default {}

impl<M: Message + Name + Default> NamedMessage for M {}

/// Why a request was not decoded.
#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// It exceeds a limit.
    #[error(transparent)]
    Limit(#[from] Violation),
    /// It is not a message of its type.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Decodes a request within its limits, with every chain of causes shortened to [`FAILURE_DEPTH_MAX`]. Other messages are decoded as they are.
///
/// # Errors
/// If it exceeds a limit, or is malformed.
pub fn decode_request<M: NamedMessage>(bytes: Bytes) -> Result<M, RequestError> {
    decode_within(Schema::of::<M>().filter(|schema| schema.is_request), bytes)
}

/// The same for any message that comes from outside, as a part of a request would.
///
/// # Errors
/// If it exceeds a limit, or is malformed.
pub fn decode_limited<M: NamedMessage>(bytes: Bytes) -> Result<M, RequestError> {
    decode_within(Schema::of::<M>(), bytes)
}

/// Checks the limits and shortens chains of causes if there is a schema, and then decodes.
fn decode_within<M: NamedMessage>(
    schema: Option<&'static Schema>,
    bytes: Bytes,
) -> Result<M, RequestError> {
    let shortened = match schema {
        Some(schema) => Scan::of_request().message(schema, &bytes)?,
        None => None,
    };
    Ok(M::decode(shortened.map_or(bytes, Bytes::from))?)
}

/// Decodes a log entry, a row or a peer message. If it is nested too deeply for that, its chains of causes are shortened first.
///
/// What decodes as it is stays as it is, so old logs give the rows that they always gave.
///
/// It takes `Bytes` and no other buffer, since the decoder of every message is compiled again for each type of buffer.
///
/// # Errors
/// If it is malformed.
pub fn decode_stored<M: NamedMessage>(bytes: Bytes) -> Result<M, DecodeError> {
    M::decode(bytes.clone()).or_else(|error| match shorten::<M>(&bytes, FAILURE_DEPTH_MAX) {
        Some(shortened) => M::decode(shortened),
        None => Err(error),
    })
}

/// A stored history event as clients can decode it. Earlier releases stored chains of causes that are too deep for some responses.
#[must_use]
pub fn readable_event(event: Bytes) -> Bytes {
    // Each link of a chain takes two bytes at least.
    if event.len() < 2 * READABLE_DEPTH_MAX {
        return event;
    }
    shorten::<HistoryEvent>(&event, READABLE_DEPTH_MAX).unwrap_or(event)
}

/// The message with its chains of more than `depth_max` failures shortened. None if it has no such chain.
fn shorten<M: Name>(bytes: &[u8], depth_max: usize) -> Option<Bytes> {
    Scan::of_stored(depth_max)
        .message(Schema::of::<M>()?, bytes)
        .ok()
        .flatten()
        .map(Bytes::from)
}
