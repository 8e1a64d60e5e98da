//! How gRPC frames a message: a byte that says whether it is compressed, four of its length, and the message.

/// The flag and the message, if a piece of a body is one message, no more and no less.
pub(crate) fn one_message(piece: &[u8]) -> Option<(u8, &[u8])> {
    let (&[flag, length @ ..], message) = piece.split_first_chunk::<5>()?;
    (u32::from_be_bytes(length) as usize == message.len()).then_some((flag, message))
}
