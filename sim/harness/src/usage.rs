//! API coverage: which methods and request fields a run has used, as seen on the wire. Commands are fields of `Command`.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};
use prost_reflect::{FieldDescriptor, MessageDescriptor};

use crate::descriptors::METHODS;

/// Counts as a method whose requests are the entries of logs. Operations are fields of `mainstay.log.Command`.
pub const ENTRY: &str = "mainstay.log.Entry";
/// Lines of names, below comments that give their reason.
const UNUSED: &str = include_str!("../unused-api.txt");
/// Only chains of causes are deeper, and they repeat their fields.
const DEPTH_MAX: usize = 12;

/// How far a method or a field was used.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize,
)]
pub enum Use {
    Never,
    /// Only in calls that failed.
    Refused,
    Accepted,
}

/// For each of [`names`].
pub type Usage = Vec<Use>;

/// A method or a field: its place among the names, and that of its message type.
type Item = (usize, Option<usize>);

#[derive(Default)]
struct Schema {
    names: Vec<String>,
    methods: BTreeMap<String, Item>,
    /// The fields of each message type, by number.
    messages: Vec<BTreeMap<u32, Item>>,
    types: BTreeMap<String, usize>,
}

static SCHEMA: LazyLock<Schema> = LazyLock::new(|| {
    let mut schema = Schema::default();
    for (name, method) in &*METHODS {
        let item = schema.add_item(name.clone(), Some(&method.input()));
        schema.methods.insert(name.clone(), item);
    }
    let entry = METHODS["WhoAmI"]
        .parent_pool()
        .get_message_by_name("mainstay.log.v1.Entry")
        .expect("entries are described");
    let item = schema.add_item(ENTRY.into(), Some(&entry));
    schema.methods.insert(ENTRY.into(), item);
    schema
});

thread_local! {
    static USAGE: RefCell<Usage> = const { RefCell::new(Vec::new()) };
}

impl Schema {
    fn add_item(&mut self, name: String, message: Option<&MessageDescriptor>) -> Item {
        self.names.push(name);
        let place = self.names.len() - 1;
        (
            place,
            message
                .filter(|it| it.package_name() != "google.protobuf")
                .map(|it| self.add_message(it)),
        )
    }

    fn add_message(&mut self, message: &MessageDescriptor) -> usize {
        let next = self.messages.len();
        let place = *self.types.entry(message.full_name().into()).or_insert(next);
        if place == next {
            self.messages.push(BTreeMap::new());
            for field in message.fields() {
                let name = name_of(&field);
                // What is inside operations is a test of the recorded logs.
                let is_leaf = name.starts_with("mainstay.log.") && field.name() != "command";
                let item = self.add_item(name, field.kind().as_message().filter(|_| !is_leaf));
                self.messages[place].insert(field.number(), item);
            }
        }
        place
    }

    /// Raises the use of an item, and of all fields in its encoded value.
    fn record(
        &self,
        (place, message): Item,
        mut value: &[u8],
        depth: usize,
        how: Use,
        usage: &mut Usage,
    ) -> Option<()> {
        usage[place] = how.max(usage[place]);
        let fields = &self.messages[message.filter(|_| depth < DEPTH_MAX)?];
        while !value.is_empty() {
            let ((number, wire_type), mut content) = (decode_key(&mut value).ok()?, &[][..]);
            if wire_type == WireType::LengthDelimited {
                let length = decode_varint(&mut value).ok()?;
                (content, value) = value.split_at_checked(length as usize)?;
            } else {
                skip_field(wire_type, number, &mut value, DecodeContext::default()).ok()?;
            }
            fields
                .get(&number)
                .and_then(|field| self.record(*field, content, depth + 1, how, usage));
        }
        Some(())
    }

    fn collect(
        &self,
        (place, message): Item,
        is_left_out: &dyn Fn(&str) -> bool,
        found: &mut BTreeSet<usize>,
    ) {
        if !is_left_out(&self.names[place]) && found.insert(place) {
            let fields = message
                .iter()
                .flat_map(|message| self.messages[*message].values());
            fields.for_each(|field| self.collect(*field, is_left_out, found));
        }
    }
}

/// All methods, such as `QueryWorkflow`, and all fields that their requests can have, such as `query.WorkflowQuery.header`.
#[must_use]
pub fn names() -> &'static [String] {
    &SCHEMA.names
}

/// The places of all names but some, and but the fields that occur only inside those.
pub fn all_but(is_left_out: &dyn Fn(&str) -> bool) -> BTreeSet<usize> {
    let mut found = BTreeSet::new();
    SCHEMA
        .methods
        .values()
        .for_each(|method| SCHEMA.collect(*method, is_left_out, &mut found));
    found
}

/// The names in a file like `unused-api.txt`.
pub(crate) fn listed_in(text: &'static str) -> impl Iterator<Item = &'static str> {
    text.lines()
        .filter(|line| !line.starts_with('#'))
        .flat_map(str::split_whitespace)
}

/// The methods and fields that a long series need not use.
pub(crate) fn exempt() -> impl Iterator<Item = &'static str> {
    listed_in(UNUSED)
}

/// The name of a field, as in [`names`].
pub(crate) fn name_of(field: &FieldDescriptor) -> String {
    field
        .full_name()
        .trim_start_matches("temporal.api.")
        .replace(".v1.", ".")
}

/// Counts the calls of this thread from now on.
pub(crate) fn begin() {
    USAGE.set(vec![Use::Never; names().len()]);
}

pub(crate) fn record(method: &str, request: &[u8], how: Use) {
    USAGE.with_borrow_mut(|usage| {
        if !usage.is_empty() {
            SCHEMA
                .methods
                .get(method)
                .and_then(|method| SCHEMA.record(*method, request, 0, how, usage));
        }
    });
}

pub(crate) fn take() -> Usage {
    USAGE.take()
}

#[cfg(test)]
mod tests {
    use mainstay_api::temporal::query::v1::WorkflowQuery;
    use mainstay_api::temporal::workflowservice::v1::QueryWorkflowRequest;
    use prost::Message;

    use super::*;

    #[test]
    fn usage_has_the_best_outcome_of_each_field_that_was_set() {
        let query = Some(WorkflowQuery {
            query_type: "a".into(),
            ..Default::default()
        });
        let request = QueryWorkflowRequest {
            query,
            ..Default::default()
        };
        begin();
        record("QueryWorkflow", &request.encode_to_vec(), Use::Accepted);
        record(
            "QueryWorkflow",
            &QueryWorkflowRequest {
                query_reject_condition: 1,
                ..request
            }
            .encode_to_vec(),
            Use::Refused,
        );
        let used = names()
            .iter()
            .map(String::as_str)
            .zip(take())
            .filter(|(_, how)| *how != Use::Never);
        let expected = [
            ("QueryWorkflow", Use::Accepted),
            ("workflowservice.QueryWorkflowRequest.query", Use::Accepted),
            ("query.WorkflowQuery.query_type", Use::Accepted),
            (
                "workflowservice.QueryWorkflowRequest.query_reject_condition",
                Use::Refused,
            ),
        ];
        assert_eq!(used.collect::<Vec<_>>(), expected);
    }
}
