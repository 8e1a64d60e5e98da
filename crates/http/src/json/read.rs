//! From JSON to a message.

use base64::Engine;
use base64::alphabet;
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use bytes::Bytes;
use prost_reflect::{DynamicMessage, MessageDescriptor};

use super::tree;
use crate::PayloadReading;

const LENIENT: GeneralPurposeConfig = GeneralPurposeConfig::new()
    .with_decode_padding_mode(DecodePaddingMode::Indifferent)
    .with_decode_allow_trailing_bits(true);
const BASE64: GeneralPurpose = GeneralPurpose::new(&alphabet::STANDARD, LENIENT);
const BASE64_URL: GeneralPurpose = GeneralPurpose::new(&alphabet::URL_SAFE, LENIENT);

/// Parses the JSON of a message.
///
/// # Errors
/// What is wrong with the text, as a sentence for its author.
pub(crate) fn read(
    message: MessageDescriptor,
    text: &[u8],
    reading: PayloadReading,
) -> Result<DynamicMessage, String> {
    let value = tree::read(&message, text, reading)?;
    DynamicMessage::deserialize(message, value).map_err(|error| format!("invalid request: {error}"))
}

/// Decodes base64 of either alphabet, with or without padding. `None` if it is not base64.
pub(crate) fn from_base64(text: &str) -> Option<Bytes> {
    let is_url_safe = text.contains(['-', '_']);
    let decoded = if is_url_safe {
        BASE64_URL.decode(text)
    } else {
        BASE64.decode(text)
    };
    decoded.ok().map(Bytes::from)
}

pub(super) fn is_base64(text: &str) -> bool {
    from_base64(text).is_some()
}
