//! `crates/api/fields.txt`: the level of every field and enum value that can reach a log or a row.
//!
//! An older node drops a field that it does not know, and reads an unknown enum value as the default. So none may be stored before its level.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::path::PathBuf;

use mainstay_api::log::Command;
use mainstay_base::features;
use prost::Message;
use prost_reflect::{DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, Value};

use crate::fields::{ENTRY, pool};
use crate::released::RELEASED;

/// Messages that rows hold, besides what those contain.
const ROWS: [&str; 43] = [
    "mainstay.log.v1.Outcome",
    "mainstay.record.v1.AccessRecord",
    "mainstay.record.v1.ActivityRecord",
    "mainstay.record.v1.ArchivalRecord",
    "mainstay.record.v1.ArchiveRecord",
    "mainstay.record.v1.BackupRecord",
    "mainstay.record.v1.BatchRecord",
    "mainstay.record.v1.CallbackRecord",
    "mainstay.record.v1.ChildRecord",
    "mainstay.record.v1.ClusterRecord",
    "mainstay.record.v1.DeploymentRecord",
    "mainstay.record.v1.DiscardsRecord",
    "mainstay.record.v1.EntityMessage",
    "mainstay.record.v1.ExecutionRecord",
    "mainstay.record.v1.ExternalRecord",
    "mainstay.record.v1.FenceRecord",
    "mainstay.record.v1.MessageOutcome",
    "mainstay.record.v1.KeyRecord",
    "mainstay.record.v1.NamespaceRecord",
    "mainstay.record.v1.NexusEndpointRecord",
    "mainstay.record.v1.NexusOperationRecord",
    "mainstay.record.v1.Permit",
    "mainstay.record.v1.ReplicasRecord",
    "mainstay.record.v1.RequestIdRecord",
    "mainstay.record.v1.RestoredRecord",
    "mainstay.record.v1.RunDetails",
    "mainstay.record.v1.RunRecord",
    "mainstay.record.v1.ScheduleDefinition",
    "mainstay.record.v1.ScheduleRecord",
    "mainstay.record.v1.SetAsideRecord",
    "mainstay.record.v1.SlotsRecord",
    "mainstay.record.v1.SplitsRecord",
    "mainstay.record.v1.StandaloneActivityRecord",
    "mainstay.record.v1.StandaloneOperationRecord",
    "mainstay.record.v1.TaskRow",
    "mainstay.record.v1.TimerRow",
    "mainstay.record.v1.UpdateRecord",
    "mainstay.record.v1.UserTimerRecord",
    "mainstay.record.v1.VisibilityRecord",
    "temporal.api.history.v1.History",
    "temporal.api.history.v1.HistoryEvent",
    "temporal.api.taskqueue.v1.TaskQueueConfig",
    "temporal.api.workflowservice.v1.StartBatchOperationRequest",
];

/// Names of fields or enum values with their levels, by message or enum.
type Levels = BTreeMap<String, BTreeMap<String, u32>>;

fn path() -> PathBuf {
    PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").expect("cargo says where the crate is"))
        .join("../api/fields.txt")
}

/// One line for each message or enum: its name and what it has. `name@2` is of level 2, all others of level 1.
pub fn read() -> Levels {
    let text = std::fs::read_to_string(path()).unwrap_or_default();
    let lines = text
        .lines()
        .filter(|line| !line.starts_with('#'))
        .filter_map(|line| line.split_once(": "));
    let level_of = |name: &str| match name.split_once('@') {
        Some((name, level)) => (
            name.to_string(),
            level.parse().expect("a level is a number"),
        ),
        None => (name.to_string(), features::FIRST),
    };
    lines
        .map(|(owner, names)| (owner.to_string(), names.split(' ').map(level_of).collect()))
        .collect()
}

/// Everything that can be stored, as it is now.
fn stored() -> BTreeMap<String, BTreeSet<String>> {
    let pool = pool();
    let find = |name: &str| pool.get_message_by_name(name).expect("the message exists");
    let mut todo: Vec<MessageDescriptor> =
        ROWS.iter().chain([&ENTRY]).map(|name| find(name)).collect();
    let mut found = BTreeMap::new();
    while let Some(message) = todo.pop() {
        if found.contains_key(message.full_name()) {
            continue;
        }
        for field in message.fields() {
            match field.kind() {
                Kind::Message(entry) if field.is_map() => {
                    todo.extend(entry.map_entry_value_field().kind().as_message().cloned());
                }
                Kind::Message(message) => todo.push(message),
                Kind::Enum(kind) => {
                    let values = kind
                        .values()
                        .map(|value| value.name().to_string())
                        .collect();
                    found.insert(kind.full_name().to_string(), values);
                }
                _ => {}
            }
        }
        found.insert(
            message.full_name().to_string(),
            message
                .fields()
                .map(|field| field.name().to_string())
                .collect(),
        );
    }
    found.retain(|_, names: &mut BTreeSet<String>| !names.is_empty());
    found
}

#[test]
fn every_stored_field_has_its_level() {
    let (known, stored) = (read(), stored());
    let mut text = String::from(
        "# The feature level of every field and enum value that a log or a row can have: `name@2` is of level 2, all others of level 1.\n\
         # What is new gets the newest level: `MAINSTAY_RECORD=1 cargo test -p mainstay-shard --test levels` adds it.\n",
    );
    let mut missing = Vec::new();
    for (owner, names) in &stored {
        write!(text, "{owner}:").expect("fits");
        for name in names {
            let level = known
                .get(owner)
                .and_then(|known| known.get(name))
                .copied()
                .unwrap_or_else(|| {
                    missing.push(format!("{owner}.{name}"));
                    features::NEWEST
                });
            write!(text, " {name}").expect("fits");
            if level > features::FIRST {
                write!(text, "@{level}").expect("fits");
            }
        }
        text.push('\n');
    }
    assert!(
        missing.is_empty() || features::NEWEST > RELEASED,
        "level {RELEASED} is released and takes no new stored fields: raise features::NEWEST before adding {}",
        missing.join(", ")
    );
    let is_recording = std::env::var_os("MAINSTAY_RECORD").is_some();
    let mut gone = Vec::new();
    for (owner, names) in &known {
        for (name, level) in names {
            let is_stored = stored.get(owner).is_some_and(|names| names.contains(name));
            let must_stay = *level <= RELEASED || !is_recording;
            if must_stay && !is_stored {
                gone.push(format!("{owner}.{name}"));
            }
        }
    }
    assert!(
        gone.is_empty(),
        "old logs and rows have fields that are gone: {}",
        gone.join(", ")
    );
    if is_recording {
        std::fs::write(path(), text).expect("can be written");
        return;
    }
    assert!(
        missing.is_empty(),
        "crates/api/fields.txt does not tell the level of {}",
        missing.join(", ")
    );
}

/// Fields on the way from a message to one of its fields, however deep.
fn way_to(from: &MessageDescriptor, field: &str) -> Option<Vec<FieldDescriptor>> {
    let (mut seen, mut todo) = (BTreeSet::new(), vec![(from.clone(), Vec::new())]);
    while let Some((message, way)) = todo.pop() {
        for next in message.fields() {
            let way: Vec<_> = way.iter().cloned().chain([next.clone()]).collect();
            if next.full_name() == field {
                return Some(way);
            }
            if let Kind::Message(inner) = next.kind()
                && !next.is_map()
                && seen.insert(inner.full_name().to_string())
            {
                todo.push((inner, way));
            }
        }
    }
    None
}

/// A message that has the last field of a way, and nothing else.
fn message_with(from: &MessageDescriptor, way: &[FieldDescriptor]) -> DynamicMessage {
    let mut message = DynamicMessage::new(from.clone());
    let Some((field, rest)) = way.split_first() else {
        return message;
    };
    let one = match field.kind() {
        Kind::Message(inner) => Value::Message(message_with(&inner, rest)),
        Kind::String => Value::String("x".into()),
        Kind::Bytes => Value::Bytes(bytes::Bytes::from_static(b"x")),
        Kind::Bool => Value::Bool(true),
        Kind::Enum(_) => Value::EnumNumber(1),
        Kind::Double => Value::F64(1.0),
        Kind::Float => Value::F32(1.0),
        Kind::Int32 | Kind::Sint32 | Kind::Sfixed32 => Value::I32(1),
        Kind::Int64 | Kind::Sint64 | Kind::Sfixed64 => Value::I64(1),
        Kind::Uint32 | Kind::Fixed32 => Value::U32(1),
        Kind::Uint64 | Kind::Fixed64 => Value::U64(1),
    };
    message.set_field(
        field,
        if field.is_list() {
            Value::List(vec![one])
        } else {
            one
        },
    );
    message
}

#[test]
fn commands_are_logged_without_fields_of_later_levels() {
    let command = pool()
        .get_message_by_name("mainstay.log.v1.Command")
        .expect("the message exists");
    for (owner, names) in read() {
        for (name, level) in names
            .into_iter()
            .filter(|(_, level)| *level > features::FIRST)
        {
            let field = format!("{owner}.{name}");
            let Some(way) = way_to(&command, &field) else {
                continue;
            };
            let encoded = message_with(&command, &way).encode_to_vec();
            let logged = |in_force: u32| {
                let mut command = Command::decode(encoded.as_slice()).expect("decodes");
                mainstay_shard::fit(in_force, &mut command)
                    .ok()
                    .map(|()| command.encode_to_vec())
            };
            assert_eq!(logged(level).as_ref(), Some(&encoded), "{field} is lost");
            assert_ne!(
                logged(level - 1).as_ref(),
                Some(&encoded),
                "{field} is logged before level {level}"
            );
        }
    }
}
