//! Iterates over the fields of an encoded message, without a schema and without allocating.

use std::ops::Range;

use prost::encoding::{WireType, decode_key, decode_varint, encode_key, encode_varint};

/// One field as it is encoded.
pub(super) struct RawField<'a> {
    pub(super) number: u32,
    pub(super) wire_type: WireType,
    /// What a length-delimited field holds; empty for others.
    pub(super) content: &'a [u8],
    /// Where the whole field is in its message.
    pub(super) span: Range<usize>,
}

/// The fields of a message. They end early where it is malformed, which is where a decoder fails, too.
pub(super) fn fields(message: &[u8]) -> impl Iterator<Item = RawField<'_>> {
    let mut rest = message;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }

        let start = message.len() - rest.len();
        let (number, wire_type) = decode_key(&mut rest).ok()?;
        // How many bytes of the value are still to be read. A varint is consumed here.
        let length = match wire_type {
            WireType::Varint => decode_varint(&mut rest).ok().map(|_| 0)?,
            WireType::SixtyFourBit => 8,
            WireType::ThirtyTwoBit => 4,
            WireType::LengthDelimited => usize::try_from(decode_varint(&mut rest).ok()?).ok()?,
            WireType::StartGroup | WireType::EndGroup => 0,
        };
        let (value, after) = rest.split_at_checked(length)?;
        rest = after;

        let content = if wire_type == WireType::LengthDelimited {
            value
        } else {
            &[]
        };
        Some(RawField {
            number,
            wire_type,
            content,
            span: start..message.len() - rest.len(),
        })
    })
}

/// Appends the key and the length of a length-delimited field.
pub(super) fn put_head(out: &mut Vec<u8>, number: u32, length: usize) {
    encode_key(number, WireType::LengthDelimited, out);
    encode_varint(length as u64, out);
}
