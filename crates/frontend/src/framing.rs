//! How gRPC frames a message: a byte that says whether it is compressed, four of its length, and the message.

use mainstay_api::grpc::HEADER_BYTES;

/// The length of the message that a body begins with, once its header is there.
pub(crate) fn declared_length(body: &[u8]) -> Option<usize> {
    let &[_, length @ ..] = body.first_chunk::<HEADER_BYTES>()?;
    Some(u32::from_be_bytes(length) as usize)
}

/// The compression flag and the message, if a piece of a body is exactly one message.
pub(crate) fn one_message(piece: &[u8]) -> Option<(u8, &[u8])> {
    let (&[flag, ..], message) = piece.split_first_chunk::<HEADER_BYTES>()?;
    (declared_length(piece) == Some(message.len())).then_some((flag, message))
}
