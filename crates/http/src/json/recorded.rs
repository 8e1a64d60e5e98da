//! Reads messages that other releases of Temporal and its tools wrote to files. Older ones spell enum values without
//! their prefix (`WorkflowExecutionStarted`), and newer ones have fields and values that this release does not know.

use std::collections::BTreeSet;

use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor};
use serde_json::Value;

use super::{shorthand, tree};

/// How many unknown names are kept, and how many characters of each.
const NAMES_MAX: usize = 20;
const NAME_LENGTH_MAX: usize = 100;
/// The one field whose unknown values are errors: later events depend on such an event. Only an event that workers may
/// ignore is accepted, and it loses its type.
const EVENT_TYPE: &str = "temporal.api.history.v1.HistoryEvent.event_type";

/// The fields and enum values that were left out, as `Message.field` and `Message.field = Value`.
#[derive(Debug, Default)]
pub struct UnknownNames {
    /// The first of them.
    pub names: BTreeSet<String>,
    /// Whether there were others.
    pub has_more: bool,
}

impl UnknownNames {
    fn add(&mut self, name: &str) {
        let name: String = name.chars().take(NAME_LENGTH_MAX).collect();
        if self.names.len() < NAMES_MAX {
            self.names.insert(name);
        } else {
            self.has_more |= !self.names.contains(&name);
        }
    }
}

/// Parses the JSON of a recorded message. The names of what it leaves out are added to `unknown`.
///
/// # Errors
/// What is wrong with the text.
pub(crate) fn read_recorded(
    message: MessageDescriptor,
    text: &[u8],
    unknown: &mut UnknownNames,
) -> Result<DynamicMessage, String> {
    let mut value = tree::read_recorded(&message, text)?;
    normalise_message(&message, &mut value, unknown)?;
    DynamicMessage::deserialize(message, value).map_err(|error| error.to_string())
}

/// Removes unknown fields and enum values, recursively. Values of the wrong shape stay as they are, for the
/// deserializer to refuse.
fn normalise_message(
    message: &MessageDescriptor,
    value: &mut Value,
    unknown: &mut UnknownNames,
) -> Result<(), String> {
    if shorthand::Kind::of(message) == Some(shorthand::Kind::Payload) && is_decoded(value) {
        return Err(
            "its payloads are decoded for reading; export the history with encoded payloads".into(),
        );
    }

    let Value::Object(object) = value else {
        return Ok(());
    };
    if message.full_name().starts_with("google.protobuf.") {
        return Ok(());
    }

    let may_ignore = ["workerMayIgnore", "worker_may_ignore"]
        .iter()
        .any(|key| object.get(*key) == Some(&Value::Bool(true)));

    for (key, mut value) in std::mem::take(object) {
        let Some(field) = message
            .get_field_by_json_name(&key)
            .or_else(|| message.get_field_by_name(&key))
        else {
            unknown.add(&format!("{}.{key}", message.name()));
            continue;
        };

        match (field.kind(), &mut value) {
            (Kind::Message(entry), Value::Object(map)) if field.is_map() => {
                let field = entry.map_entry_value_field();
                for value in map.values_mut() {
                    normalise_value(&field, value, unknown)?;
                }
            }
            (_, Value::Array(list)) if field.is_list() => {
                for value in list {
                    normalise_value(&field, value, unknown)?;
                }
            }
            // An unknown event type is an error, unless the event says that workers may ignore it. Then it is left out.
            (_, value) if may_ignore && field.full_name() == EVENT_TYPE => {
                if normalise_value(&field, value, unknown).is_err() {
                    unknown.add(&format!(
                        "HistoryEvent.eventType = {}",
                        value.as_str().unwrap_or_default()
                    ));
                    continue;
                }
            }
            (_, value) => normalise_value(&field, value, unknown)?,
        }
        object.insert(key, value);
    }

    Ok(())
}

/// Normalises one value of a field. An unknown enum value becomes the default, except that an unknown event type is an
/// error.
fn normalise_value(
    field: &FieldDescriptor,
    value: &mut Value,
    unknown: &mut UnknownNames,
) -> Result<(), String> {
    match (field.kind(), value) {
        (Kind::Message(message), value) => normalise_message(&message, value, unknown)?,
        (Kind::Enum(values), Value::String(name)) if values.get_value_by_name(name).is_none() => {
            if field.full_name() == EVENT_TYPE {
                return Err(format!(
                    "its type {name:.NAME_LENGTH_MAX$} is not known to this release"
                ));
            }

            unknown.add(&format!(
                "{}.{} = {name}",
                field.parent_message().name(),
                field.json_name()
            ));
            values.default_value().name().clone_into(name);
        }
        _ => {}
    }
    Ok(())
}

/// Whether a payload has been decoded to text, as Temporal's Web UI can download them. The name of an encoding happens
/// to be valid base64, so such a payload would be read as other bytes.
fn is_decoded(payload: &Value) -> bool {
    let encoding = payload["metadata"]["encoding"].as_str();
    encoding.is_some_and(|name| name.starts_with("json/") || name.starts_with("binary/"))
}

#[cfg(test)]
mod tests {
    use prost_reflect::DescriptorPool;

    use crate::json::spelling::full_name;

    #[test]
    fn every_enum_value_of_the_api_is_found_by_its_old_spelling() {
        let pool = DescriptorPool::decode(mainstay_api::DESCRIPTOR_SET).unwrap();
        let mut found = 0;
        for values in pool
            .all_enums()
            .filter(|values| values.package_name() == "temporal.api.enums.v1")
        {
            let default = values.default_value();
            let Some(prefix) = default.name().strip_suffix("UNSPECIFIED") else {
                continue;
            };
            for value in values.values() {
                let words = value.name().trim_start_matches(prefix).split('_');
                let old: String = words
                    .map(|word| word[..1].to_owned() + &word[1..].to_lowercase())
                    .collect();
                assert_eq!(
                    full_name(&values, &old).as_deref(),
                    Some(value.name()),
                    "{old}"
                );
                found += 1;
            }
        }
        assert!(found > 200, "{found}");
    }
}
