//! Requests that a server would accept, but for one field, which is at a limit or beside it: deep, wide or large.

use mainstay_base::{Prng, limits};
use prost::Message;
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MapKey, MessageDescriptor, ReflectMessage, Value,
};

const FAILURE: &str = "temporal.api.failure.v1.Failure";
/// The id of the workflow and of everything else that requests name.
pub const NAME: &str = "w1";

/// Fields without which a request is refused.
const NEEDED: [&str; 36] = [
    "action",
    "activity_id",
    "activity_type",
    "build_id",
    "deployment_name",
    "execution",
    "input",
    "job_id",
    "marker_name",
    "meta",
    "name",
    "namespace",
    "patch",
    "query",
    "query_type",
    "reason",
    "request",
    "request_id",
    "schedule",
    "schedule_id",
    "signal_name",
    "spec",
    "start_to_close_timeout",
    "start_to_fire_timeout",
    "start_workflow",
    "task_queue",
    "terminate_operation",
    "timer_id",
    "update_id",
    "visibility_query",
    "workflow_execution",
    "workflow_execution_retention_period",
    "workflow_id",
    "workflow_type",
    "failure",
    "identity",
];

/// Fields from a request down.
pub type Route = Vec<FieldDescriptor>;

/// Every field below a message that has a size, a count or a depth.
pub fn routes(message: &MessageDescriptor) -> Vec<Route> {
    let mut all = Vec::new();
    for field in message.fields() {
        let below = message_of(&field);
        let is_failure = below
            .as_ref()
            .is_some_and(|below| below.full_name() == FAILURE);
        if is_failure
            || field.is_list()
            || field.is_map()
            || matches!(field.kind(), Kind::String | Kind::Bytes)
        {
            all.push(vec![field.clone()]);
        }
        for rest in below
            .filter(|below| below != message)
            .as_ref()
            .map(routes)
            .unwrap_or_default()
        {
            all.push([vec![field.clone()], rest].concat());
        }
    }
    all
}

/// Whether a route ends in a chain of causes.
pub fn is_deep(route: &Route) -> bool {
    route
        .last()
        .and_then(message_of)
        .is_some_and(|message| message.full_name() == FAILURE)
}

/// An encoded request with a boundary value at the end of a route.
pub fn request(prng: &mut Prng, message: &MessageDescriptor, route: &[FieldDescriptor]) -> Vec<u8> {
    along(prng, message, route).encode_to_vec()
}

/// The type of a field, or of a map's values, if it is a message.
fn message_of(field: &FieldDescriptor) -> Option<MessageDescriptor> {
    let message = field.kind().as_message()?.clone();
    if field.is_map() {
        message.map_entry_value_field().kind().as_message().cloned()
    } else {
        Some(message)
    }
}

fn along(prng: &mut Prng, kind: &MessageDescriptor, route: &[FieldDescriptor]) -> DynamicMessage {
    let mut message = acceptable(kind);
    let Some((field, rest)) = route.split_first() else {
        return message;
    };
    let value = match message_of(field).filter(|_| !rest.is_empty()) {
        Some(below) => collected(field, Value::Message(along(prng, &below, rest)), 1),
        None => boundary(prng, field),
    };
    message.set_field(field, value);
    // A command says twice what it is.
    if let (Some(name), Some(tag)) = (
        field.name().strip_suffix("_command_attributes"),
        kind.get_field_by_name("command_type"),
    ) {
        let named = tag.kind().as_enum().and_then(|tags| {
            tags.get_value_by_name(&format!("COMMAND_TYPE_{}", name.to_uppercase()))
        });
        message.set_field(
            &tag,
            Value::EnumNumber(named.map_or(0, |named| named.number())),
        );
    }
    message
}

fn acceptable(kind: &MessageDescriptor) -> DynamicMessage {
    let mut message = DynamicMessage::new(kind.clone());
    if kind.full_name() == "google.protobuf.Duration" {
        message.set_field_by_name("seconds", Value::I64(86_400));
    }
    for field in kind
        .fields()
        .filter(|field| NEEDED.contains(&field.name()) && !field.is_list() && !field.is_map())
    {
        let value = match (field.kind(), field.name()) {
            (Kind::Message(below), _) => Value::Message(acceptable(&below)),
            (Kind::String, "namespace") => Value::String("default".into()),
            (Kind::String, "query" | "visibility_query") => {
                Value::String(format!("WorkflowId = '{NAME}'"))
            }
            (Kind::String, _) => Value::String(NAME.into()),
            _ => continue,
        };
        message.set_field(&field, value);
    }
    message
}

/// So many copies of a value, as a field holds them.
fn collected(field: &FieldDescriptor, value: Value, count: usize) -> Value {
    let key = |number: usize| match field
        .kind()
        .as_message()
        .map(|entry| entry.map_entry_key_field().kind())
    {
        Some(Kind::Int32) => MapKey::I32(number as i32),
        _ => MapKey::String(number.to_string()),
    };
    match (field.is_map(), field.is_list()) {
        (true, _) => Value::Map(
            (0..count)
                .map(|number| (key(number), value.clone()))
                .collect(),
        ),
        (_, true) => Value::List(vec![value; count]),
        _ => value,
    }
}

fn boundary(prng: &mut Prng, field: &FieldDescriptor) -> Value {
    let mut around = |limits: &[usize]| {
        limits[prng.below(limits.len() as u64) as usize] + prng.below(3) as usize - 1
    };
    if let Some(failure) = message_of(field).filter(|message| message.full_name() == FAILURE) {
        // Decoders give up at 100 levels, and entries and responses add up to ten.
        return collected(
            field,
            Value::Message(chain(
                &failure,
                around(&[limits::FAILURE_DEPTH_MAX, 91, 94, 97, 100, 200]),
            )),
            1,
        );
    }
    if field.is_list() || field.is_map() {
        let kind = field
            .kind()
            .as_message()
            .filter(|_| field.is_map())
            .map_or(field.kind(), |entry| entry.map_entry_value_field().kind());
        let element = kind
            .as_message()
            .map_or(Value::default_value(&kind), |message| {
                Value::Message(acceptable(message))
            });
        return collected(
            field,
            element,
            around(&[100, limits::SCHEDULE_RULES_MAX, limits::REPEATED_MAX]),
        );
    }
    match field.kind() {
        Kind::String => Value::String("x".repeat(around(&[
            limits::ID_LENGTH_MAX,
            65_536,
            limits::STRING_SIZE_MAX,
        ]))),
        _ => Value::Bytes(
            vec![
                b'1';
                around(&[
                    40 << 10,
                    limits::BLOB_SIZE_MAX - 32,
                    limits::BLOB_SIZE_MAX,
                    4_190_000
                ])
            ]
            .into(),
        ),
    }
}

/// A failure with so many links. The innermost one has details, which are four levels more.
fn chain(failure: &MessageDescriptor, depth: usize) -> DynamicMessage {
    let route = [
        "application_failure_info",
        "details",
        "payloads",
        "metadata",
    ];
    let mut link = nested(DynamicMessage::new(failure.clone()), &route);
    for _ in 1..depth {
        let cause = std::mem::replace(&mut link, DynamicMessage::new(failure.clone()));
        link.set_field_by_name("cause", Value::Message(cause));
    }
    link
}

fn nested(mut message: DynamicMessage, route: &[&str]) -> DynamicMessage {
    if let Some((field, rest)) = route
        .split_first()
        .and_then(|(name, rest)| Some((message.descriptor().get_field_by_name(name)?, rest)))
    {
        let below = message_of(&field)
            .map(|below| Value::Message(nested(DynamicMessage::new(below), rest)));
        message.set_field(
            &field,
            collected(&field, below.unwrap_or(Value::Bytes("v".into())), 1),
        );
    }
    message
}
