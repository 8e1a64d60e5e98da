//! Sets the fields of a message from the texts in a path or a query.
//!
//! A name may be camelCase or snake_case at each step (`execution.runId`, `execution.run_id`). A repeated field takes a value each
//! time that it is named; times, durations and masks are written as in JSON.

use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};

use crate::json::from_base64;
use crate::problem::Problem;

/// How many steps a name may have. Types can contain themselves, so names could be of any length.
const STEPS_MAX: usize = 16;

/// Resolves a dotted name to the fields from `message` down to the named one. `None` if there is no such field.
pub(crate) fn resolve(message: &MessageDescriptor, name: &str) -> Option<Vec<FieldDescriptor>> {
    let mut message = Some(message.clone());
    let mut fields = Vec::new();

    for step in name.split('.') {
        let parent = message.take().filter(|_| fields.len() < STEPS_MAX)?;
        let field = parent
            .get_field_by_name(step)
            .or_else(|| parent.get_field_by_json_name(step))?;

        // A name cannot lead into a scalar, a list or a map.
        if let Kind::Message(next) = field.kind()
            && field.cardinality() != Cardinality::Repeated
        {
            message = Some(next);
        }
        fields.push(field);
    }

    Some(fields)
}

/// Sets a field, or adds to one that is repeated.
///
/// # Errors
/// If the text is no value of the field.
pub(crate) fn set(
    message: &mut DynamicMessage,
    fields: &[FieldDescriptor],
    text: &str,
) -> Result<(), Problem> {
    let Some((last, ancestors)) = fields.split_last() else {
        return Ok(());
    };

    let mut parent = message;
    for field in ancestors {
        let Value::Message(next) = parent.get_field_mut(field) else {
            return Ok(());
        };
        parent = next;
    }

    if last.is_map() {
        return Err(unsuitable(last));
    }
    let value = parse(last, text)?;
    if last.is_list() {
        if let Value::List(elements) = parent.get_field_mut(last) {
            elements.push(value);
        }
    } else {
        parent.set_field(last, value);
    }
    Ok(())
}

/// Sets the fields that a query names, except `path_fields`. Unknown names are ignored, as grpc-gateway does.
///
/// # Errors
/// If a value is invalid for its field, or a field that holds one value is given two.
pub(crate) fn set_all(
    message: &mut DynamicMessage,
    query: &str,
    path_fields: &[&[FieldDescriptor]],
) -> Result<(), Problem> {
    let descriptor = message.descriptor();
    let mut seen: Vec<Vec<FieldDescriptor>> = Vec::new();

    for (name, text) in form_urlencoded::parse(query.as_bytes()) {
        let Some(fields) = resolve(&descriptor, &name) else {
            continue;
        };
        if path_fields.contains(&fields.as_slice()) {
            continue;
        }

        if !fields.last().is_some_and(FieldDescriptor::is_list) {
            if seen.contains(&fields) {
                return Err(Problem::invalid(format!("{name} is given more than once")));
            }
            seen.push(fields.clone());
        }

        set(message, &fields, &text)?;
    }
    Ok(())
}

/// Parses the text of one value of a field.
fn parse(field: &FieldDescriptor, text: &str) -> Result<Value, Problem> {
    let expected = |what: &str| {
        Problem::invalid(format!(
            "invalid value {text:?} for {}: not {what}",
            field.name()
        ))
    };

    match field.kind() {
        Kind::Bool => match text {
            "true" | "1" => Ok(Value::Bool(true)),
            "false" | "0" => Ok(Value::Bool(false)),
            _ => Err(expected("true or false")),
        },
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => text
            .parse()
            .map(Value::I32)
            .map_err(|_| expected("a 32-bit integer")),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => text
            .parse()
            .map(Value::I64)
            .map_err(|_| expected("a 64-bit integer")),
        Kind::Uint32 | Kind::Fixed32 => text
            .parse()
            .map(Value::U32)
            .map_err(|_| expected("a 32-bit integer")),
        Kind::Uint64 | Kind::Fixed64 => text
            .parse()
            .map(Value::U64)
            .map_err(|_| expected("a 64-bit integer")),
        Kind::Float => text
            .parse()
            .map(Value::F32)
            .map_err(|_| expected("a number")),
        Kind::Double => text
            .parse()
            .map(Value::F64)
            .map_err(|_| expected("a number")),
        Kind::String => Ok(Value::String(text.to_owned())),
        // A plus sign that the client did not escape arrives as a space.
        Kind::Bytes => from_base64(&text.replace(' ', "+"))
            .map(Value::Bytes)
            .ok_or_else(|| expected("base64")),
        Kind::Enum(kind) => {
            let by_name = kind.get_value_by_name(text).map(|value| value.number());
            let number = by_name.or_else(|| {
                text.parse()
                    .ok()
                    .filter(|number| kind.get_value(*number).is_some())
            });
            number
                .map(Value::EnumNumber)
                .ok_or_else(|| expected(&format!("a {}", kind.name())))
        }
        Kind::Message(message) => {
            let value: serde_json::Value = match message.full_name() {
                "google.protobuf.Timestamp"
                | "google.protobuf.Duration"
                | "google.protobuf.FieldMask" => text.into(),
                "google.protobuf.DoubleValue" => text
                    .parse::<f64>()
                    .map_err(|_| expected("a number"))?
                    .into(),
                _ => return Err(unsuitable(field)),
            };
            let kind = message.name().to_owned();
            DynamicMessage::deserialize(message, value)
                .map(Value::Message)
                .map_err(|_: serde_json::Error| expected(&format!("a {kind}")))
        }
    }
}

fn unsuitable(field: &FieldDescriptor) -> Problem {
    Problem::invalid(format!(
        "{} cannot be given in a path or query",
        field.name()
    ))
}
