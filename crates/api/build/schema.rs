//! Generates the table of messages and fields by which `wire` walks encoded messages without decoding them.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Write;

use prost_types::field_descriptor_proto::{Label, Type};
use prost_types::{DescriptorProto, FileDescriptorSet};

const FAILURE: &str = ".temporal.api.failure.v1.Failure";
const ANY: &str = ".google.protobuf.Any";

/// Messages by their full names, which begin with a dot as in descriptors. Each with its package.
type Messages<'a> = BTreeMap<String, (&'a str, &'a DescriptorProto)>;

/// Feature levels by the full name of a message and the name of its field.
type Levels<'a> = BTreeMap<(String, &'a str), u32>;

/// Generates the Rust source of `MESSAGES`, which has the schema of every message, sorted by package and name.
/// `field_levels` is the text of `fields.txt`.
pub fn table(set: &FileDescriptorSet, field_levels: &str) -> Result<String, Box<dyn Error>> {
    let mut messages = Messages::new();
    for file in &set.file {
        collect(
            file.package(),
            &format!(".{}", file.package()),
            &file.message_type,
            &mut messages,
        );
    }

    let methods = set
        .file
        .iter()
        .flat_map(|file| &file.service)
        .flat_map(|service| &service.method);
    let requests: BTreeSet<&str> = methods.map(|method| method.input_type()).collect();
    // An `Any` can contain a failure: updates are answered in one.
    let failure_holders = holders_of([FAILURE, ANY], &messages);
    let levels = levels_of_temporal(field_levels)?;
    let extended = levels.keys().map(|(message, _)| message.as_str());
    let later_field_holders = holders_of(extended, &messages);

    // A field names its message type by that type's index in the sorted table. A full name is `.PACKAGE.NAME`, so the
    // name begins after the package and two dots.
    let mut sorted: Vec<_> = messages
        .iter()
        .map(|(full_name, (package, message))| {
            (
                *package,
                &full_name[package.len() + 2..],
                full_name,
                *message,
            )
        })
        .collect();
    sorted.sort_by_key(|(package, name, ..)| (*package, *name));
    let indexes: BTreeMap<&str, usize> = sorted
        .iter()
        .enumerate()
        .map(|(index, (.., full_name, _))| (full_name.as_str(), index))
        .collect();

    let mut text = format!("static MESSAGES: [Schema; {}] = [\n", sorted.len());
    for (package, name, full_name, message) in sorted {
        let is_request = requests.contains(full_name.as_str());
        let holds_failure = failure_holders.contains(full_name.as_str());
        let holds_later_field = later_field_holders.contains(full_name.as_str());
        write!(
            text,
            "Schema {{ package: {package:?}, name: {name:?}, is_request: {is_request}, "
        )?;
        write!(
            text,
            "holds_failure: {holds_failure}, holds_later_field: {holds_later_field}, fields: &["
        )?;

        let mut fields: Vec<_> = message.field.iter().collect();
        fields.sort_by_key(|field| field.number());
        for field in fields {
            let kind = match field.r#type() {
                Type::String => "String".to_owned(),
                Type::Bytes => "Bytes".to_owned(),
                Type::Message => {
                    let index = indexes
                        .get(field.type_name())
                        .ok_or_else(|| format!("{} is unknown", field.type_name()))?;
                    format!("Message({index})")
                }
                _ => "Number".to_owned(),
            };
            let number = field.number();
            let name = field.name();
            let is_repeated = field.label() == Label::Repeated;
            let level = levels.get(&(full_name.clone(), name)).unwrap_or(&1);
            write!(
                text,
                "Field {{ number: {number}, name: {name:?}, kind: Kind::{kind}, is_repeated: {is_repeated}, level: {level} }},"
            )?;
        }
        text += "] },\n";
    }
    Ok(text + "];\n")
}

/// Adds the messages that are declared in `scope`, with their nested ones.
fn collect<'a>(
    package: &'a str,
    scope: &str,
    declared: &'a [DescriptorProto],
    messages: &mut Messages<'a>,
) {
    for message in declared {
        let full_name = format!("{scope}.{}", message.name());
        collect(package, &full_name, &message.nested_type, messages);
        messages.insert(full_name, (package, message));
    }
}

/// The fields of Temporal's messages that are above the first level. A line of `fields.txt` is `OWNER: FIELD FIELD@LEVEL`.
fn levels_of_temporal(field_levels: &str) -> Result<Levels<'_>, Box<dyn Error>> {
    let lines = field_levels
        .lines()
        .filter(|line| line.starts_with("temporal."))
        .filter_map(|line| line.split_once(": "));

    let mut levels = Levels::new();
    for (owner, fields) in lines {
        // The values of an enum are no fields, so a message does not become a holder by them.
        if owner.starts_with("temporal.api.enums.") {
            continue;
        }
        for (field, level) in fields.split(' ').filter_map(|field| field.split_once('@')) {
            levels.insert((format!(".{owner}"), field), level.parse()?);
        }
    }
    Ok(levels)
}

/// The messages in `held`, and those that can contain one of them at any depth.
fn holders_of<'a>(
    held: impl IntoIterator<Item = &'a str>,
    messages: &'a Messages<'_>,
) -> BTreeSet<&'a str> {
    let mut holders = BTreeSet::from_iter(held);

    // Add the messages that have a holder as a field, until none is added.
    loop {
        let count_before = holders.len();
        for (full_name, (_, message)) in messages {
            if message
                .field
                .iter()
                .any(|field| holders.contains(field.type_name()))
            {
                holders.insert(full_name);
            }
        }
        if holders.len() == count_before {
            return holders;
        }
    }
}
