//! Messages of Temporal's API as protojson.

use std::sync::OnceLock;

use mainstay_api::wire::{NamedMessage, decode_limited};
use prost::Message;
use prost_reflect::{DescriptorPool, DeserializeOptions, DynamicMessage, MessageDescriptor};
use serde_json::Value;

/// Looks up the descriptor of a message. The pool is built on first use: most servers never need it.
fn descriptor<M: NamedMessage>() -> Option<MessageDescriptor> {
    static POOL: OnceLock<Option<DescriptorPool>> = OnceLock::new();
    let pool = POOL.get_or_init(|| DescriptorPool::decode(mainstay_api::DESCRIPTOR_SET).ok());
    pool.as_ref()?.get_message_by_name(&M::full_name())
}

/// Converts a message to JSON. `None` if it has a value that JSON cannot hold, such as a duration out of
/// range.
pub(crate) fn write<M: NamedMessage>(message: &M) -> Option<Value> {
    let dynamic =
        DynamicMessage::decode(descriptor::<M>()?, message.encode_to_vec().as_slice()).ok()?;
    serde_json::to_value(dynamic).ok()
}

/// Reads a message from JSON. Fields of newer versions of the API are skipped.
pub(crate) fn read<M: NamedMessage>(json: &Value) -> Result<M, String> {
    let options = DeserializeOptions::new().deny_unknown_fields(false);
    let descriptor = descriptor::<M>().ok_or("the message is not known")?;
    let dynamic = DynamicMessage::deserialize_with_options(descriptor, json, &options)
        .map_err(|e| e.to_string())?;
    decode_limited(dynamic.encode_to_vec().into()).map_err(|error| error.to_string())
}
