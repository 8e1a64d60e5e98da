//! Requests and responses as text, without what differs between two runs of the same script.

use mainstay_base::time::NANOS_PER_SECOND;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, ReflectMessage, Value};
use tonic::Status;

use super::{count, is_lockstep, note};
use crate::descriptors::METHODS;

/// An operator asks these again and again, so each field counts for itself.
const WATCHED: [&str; 2] = ["CheckCluster", "GetClusterStatus"];
/// Parts of the names of fields whose values are random, or depend on microseconds. Only their presence counts.
const UNSTEADY: [&str; 10] = [
    "token",
    "secret",
    "hash",
    "size_bytes",
    "task_id",
    "_rate",
    "stood_still",
    "_age",
    "checksum",
    "incarnation",
];
/// Of a longer text only the length counts.
const TEXT_LENGTH_MAX: usize = 400;

/// Both are encoded.
pub(crate) fn note_response(method: &str, request: &[u8], response: Result<&[u8], &Status>) {
    let Some(descriptor) = METHODS.get(method) else {
        return;
    };
    let shown = |kind, bytes: &[u8]| {
        DynamicMessage::decode(kind, bytes)
            .map(|it| show(&it))
            .unwrap_or_default()
    };
    let answer = match response {
        Ok(response) if WATCHED.contains(&method) => {
            return DynamicMessage::decode(descriptor.output(), response)
                .iter()
                .for_each(|it| count_fields(method, it));
        }
        Ok(response) => shown(descriptor.output(), response),
        Err(status) => {
            count(&format!("refusals: {:?}", status.code()), 1);
            let details = descriptor
                .parent_pool()
                .get_message_by_name("google.rpc.Status");
            let details = details
                .map(|kind| shown(kind, status.details()))
                .unwrap_or_default();
            format!("{:?} {} {details}", status.code(), status.message())
        }
    };
    note(&format!(
        "{method} {} => {answer}",
        shown(descriptor.input(), request)
    ));
}

fn count_fields(path: &str, message: &DynamicMessage) {
    for (field, value) in message.fields() {
        let path = format!("{path}.{}", field.name());
        for item in value.as_list().unwrap_or(std::slice::from_ref(value)) {
            match item {
                Value::Message(inner) => count_fields(&path, inner),
                Value::String(_) | Value::EnumNumber(_) => {
                    count(&format!("{path}: {}", show_value(&field, item)), 1)
                }
                _ => count(&path, 1),
            }
        }
    }
}

fn show(message: &DynamicMessage) -> String {
    let (kind, text) = (message.descriptor(), |name| {
        message.get_field_by_name(name).map(|it| it.into_owned())
    });
    match (kind.full_name(), text("type_url"), text("value")) {
        ("google.protobuf.Timestamp", ..) => {
            let time =
                prost_types::Timestamp::decode(&message.encode_to_vec()[..]).unwrap_or_default();
            show_time(time.seconds)
        }
        ("google.protobuf.Duration", ..) => {
            let span =
                prost_types::Duration::decode(&message.encode_to_vec()[..]).unwrap_or_default();
            let is_measured = span.nanos % 1_000_000 != 0;
            if is_measured {
                format!("~{}", show_time(span.seconds))
            } else {
                format!("{}s{}", span.seconds, span.nanos)
            }
        }
        ("google.protobuf.Any", Some(Value::String(url)), Some(Value::Bytes(bytes))) => {
            let inner = kind
                .parent_pool()
                .get_message_by_name(url.rsplit('/').next().unwrap_or_default());
            let inner = inner.and_then(|kind| DynamicMessage::decode(kind, bytes).ok());
            format!("{url}{}", inner.as_ref().map(show).unwrap_or_default())
        }
        _ => {
            // Which poll gets it depends on milliseconds, so it is only counted.
            let (advice, fields): (Vec<_>, Vec<_>) = message
                .fields()
                .partition(|(it, _)| it.name() == "poller_scaling_decision");
            for (field, value) in advice {
                count(
                    if show_value(&field, value).contains('-') {
                        "advice: fewer polls"
                    } else {
                        "advice: more polls"
                    },
                    1,
                );
            }
            let fields = fields
                .into_iter()
                .map(|(field, value)| format!("{}:{}", field.name(), show_value(&field, value)));
            format!("{{{}}}", Vec::from_iter(fields).join(" "))
        }
    }
}

fn show_time(seconds: i64) -> String {
    if is_lockstep() {
        seconds.to_string()
    } else {
        String::new()
    }
}

fn show_value(field: &FieldDescriptor, value: &Value) -> String {
    let name = field.name();
    let is_api_key = field.parent_message().name().contains("Key") && ["key", "id"].contains(&name);
    match value {
        _ if is_api_key || UNSTEADY.iter().any(|part| name.contains(part)) => "*".into(),
        Value::Message(message) => show(message),
        Value::List(items) => format!(
            "[{}]",
            Vec::from_iter(items.iter().map(|it| show_value(field, it))).join(" ")
        ),
        Value::Map(entries) => {
            let mut entries = Vec::from_iter(entries.iter().map(|(key, it)| {
                let key = key.as_str().map_or_else(|| format!("{key:?}"), show_text);
                let is_unsteady = key.contains("-token") || key.contains("-timeout");
                format!(
                    "{key}:{}",
                    if is_unsteady {
                        "*".into()
                    } else {
                        show_value(field, it)
                    }
                )
            }));
            entries.sort();
            format!("[{}]", entries.join(" "))
        }
        Value::String(text) => show_text(text),
        Value::Bytes(bytes) => std::str::from_utf8(bytes).map_or_else(|_| "*".into(), show_text),
        Value::I64(ns) if name.ends_with("_ns") => show_time(ns / NANOS_PER_SECOND),
        Value::EnumNumber(number) => match field.kind() {
            Kind::Enum(kind) => kind
                .get_value(*number)
                .map_or_else(|| number.to_string(), |it| it.name().into()),
            _ => number.to_string(),
        },
        other => other.to_string(),
    }
}

fn show_text(text: &str) -> String {
    if text.len() > TEXT_LENGTH_MAX {
        format!("<{} bytes>", text.len())
    } else {
        format!("{text:?}")
    }
}
