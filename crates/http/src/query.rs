//! Sets the fields of a message from the texts in a path or a query.
//!
//! A name may be camelCase or snake_case at each step (`execution.runId`, `execution.run_id`). A repeated field takes a value each
//! time that it is named. Values are written as grpc-gateway reads them.

use std::borrow::Cow;

use mainstay_api::wire::repeated_max;
use prost_reflect::{
    Cardinality, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};

use crate::json::{from_base64, spelling};
use crate::problem::Problem;

/// How many steps a name may have. Types can contain themselves, so names could be of any length.
const STEPS_MAX: usize = 16;
/// How many characters of an invalid value its error repeats. A value in a form may have megabytes.
const SHOWN_MAX: usize = 200;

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
            // A form may be as large as a body, so its lists need the bound that those in JSON have.
            let max = repeated_max(last.name());
            if elements.len() >= max {
                return Err(Problem::invalid(format!(
                    "{} has more than {max} elements, which is the limit",
                    last.name()
                )));
            }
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
pub(crate) fn set_all<'a>(
    message: &mut DynamicMessage,
    parameters: impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)>,
    path_fields: &[&[FieldDescriptor]],
) -> Result<(), Problem> {
    let descriptor = message.descriptor();
    let mut singles: Vec<Parameter<'a>> = Vec::new();

    for (name, text) in parameters {
        let Some(fields) =
            resolve(&descriptor, &name).or_else(|| resolve_element(&descriptor, &name))
        else {
            continue;
        };
        if path_fields.contains(&fields.as_slice()) {
            continue;
        }

        // A field may be given under both of its spellings, if their values agree.
        let conflicts = |earlier: &Parameter<'_>| {
            earlier.fields == fields && (earlier.name == name || earlier.text != text)
        };
        if singles.iter().any(conflicts) {
            return Err(Problem::invalid(format!("{name} is given more than once")));
        }

        set(message, &fields, &text)?;
        if !is_list(&fields) {
            singles.push(Parameter { name, text, fields });
        }
    }
    Ok(())
}

/// A parameter of a query, with the fields that its name leads through.
struct Parameter<'a> {
    name: Cow<'a, str>,
    text: Cow<'a, str>,
    fields: Vec<FieldDescriptor>,
}

/// Resolves `name[]` or `name[0]`, as axios and PHP name the elements of a list.
fn resolve_element(message: &MessageDescriptor, name: &str) -> Option<Vec<FieldDescriptor>> {
    let (list, _index) = name.strip_suffix(']')?.rsplit_once('[')?;
    resolve(message, list).filter(|fields| is_list(fields))
}

fn is_list(fields: &[FieldDescriptor]) -> bool {
    fields.last().is_some_and(FieldDescriptor::is_list)
}

/// Parses the text of one value of a field.
fn parse(field: &FieldDescriptor, text: &str) -> Result<Value, Problem> {
    let expected = |what: &str| {
        let shown: String = text.chars().take(SHOWN_MAX).collect();
        Problem::invalid(format!(
            "invalid value {shown:?} for {}: not {what}",
            field.name()
        ))
    };

    match field.kind() {
        // These are the spellings of Go's `strconv.ParseBool`. Python's libraries write `True`.
        Kind::Bool => match text {
            "true" | "True" | "TRUE" | "t" | "T" | "1" => Ok(Value::Bool(true)),
            "false" | "False" | "FALSE" | "f" | "F" | "0" => Ok(Value::Bool(false)),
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
        Kind::Bytes => from_base64(&spelling::without_line_breaks(text).replace(' ', "+"))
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
                | "google.protobuf.FieldMask" => spelling::canonical(&field.kind(), text),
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::handler::Api;
    use crate::routes::Body;

    /// Adds the types of the fields that a query can set in a message.
    fn collect_types(message: &MessageDescriptor, depth: usize, types: &mut BTreeSet<String>) {
        for field in message.fields() {
            let name = match field.kind() {
                _ if field.is_map() => "map".to_owned(),
                Kind::Message(known) if known.package_name() == "google.protobuf" => {
                    known.name().to_owned()
                }
                Kind::Message(nested) => {
                    if !field.is_list() && depth < STEPS_MAX {
                        collect_types(&nested, depth + 1, types);
                    }
                    continue;
                }
                Kind::Enum(_) => "enum".to_owned(),
                scalar => format!("{scalar:?}"),
            };
            types.insert(name);
        }
    }

    /// grpc-gateway reads maps, durations, masks and wrappers in a query in other ways than JSON does. No route has
    /// one, so no recorded answer covers them. A route that brings another type needs cases in
    /// `tests/python/http_gateway_cases.py`.
    #[test]
    fn queries_have_only_types_that_are_compared_with_temporal() {
        let api = Api::new().unwrap();
        let mut types = BTreeSet::new();
        for route in api.routes.all() {
            if route.body != Body::Whole {
                collect_types(&route.rpc.input(), 1, &mut types);
            }
        }

        let compared = [
            "Timestamp",
            "bool",
            "bytes",
            "enum",
            "int32",
            "int64",
            "string",
        ];
        assert_eq!(Vec::from_iter(types), compared);
    }
}
