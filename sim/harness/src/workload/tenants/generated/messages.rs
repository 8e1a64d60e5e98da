//! Random requests that are mostly valid: with all required fields, a few optional ones, and tokens from earlier responses.
//!
//! They are written as bytes, since the maps of a `DynamicMessage` have no order.

use std::collections::BTreeMap;

use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::schedule::v1::Range;
use mainstay_api::temporal::workflowservice::v1::PollActivityTaskQueueResponse;
use mainstay_runtime::Runtime;
use mainstay_sim_runtime::{SimRuntime, draw};
use prost::Message;
use prost::encoding::{double, float, sfixed64, uint64};
use prost_reflect::{
    DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, ReflectMessage, Value,
};

use super::vocabulary::{self, NEVER, REQUIRED, VARIED, has};
use super::{Generated, extremes, texts};
use crate::client::namespace::{json, pick};
use crate::conventions::small_limits;

const DEPTH_MAX: u32 = 7;
const REMEMBERED: [&str; 5] = [
    "run_id",
    "task_token",
    "conflict_token",
    "next_page_token",
    "long_poll_token",
];

/// The last values that responses had.
#[derive(Default)]
pub(super) struct Memory(BTreeMap<String, Value>);

impl Memory {
    fn key(method: &str, field: &str) -> String {
        let is_of_activity = method.contains("Activity") && !method.starts_with("Start");
        match field {
            "next_page_token" | "long_poll_token" => format!("{method}.{field}"),
            "id" | "version" if method.contains("NexusEndpoint") => format!("endpoint.{field}"),
            "task_token" => format!(
                "{:?}.{field}",
                ["Activity", "Nexus"].map(|kind| method.contains(kind))
            ),
            "id" | "activity_id" if is_of_activity => "activity.id".into(),
            "workflow_id" if is_of_activity => "activity.workflow_id".into(),
            "first_execution_run_id" => "run_id".into(),
            _ => field.into(),
        }
    }

    pub(super) fn learn(&mut self, method: &str, response: &DynamicMessage) {
        if method == "PollActivityTaskQueue" && response.has_field_by_name("activity_id") {
            let task: PollActivityTaskQueueResponse = response.transcode_to().expect("it is one");
            self.0.insert(
                Self::key(method, "activity_id"),
                Value::String(task.activity_id),
            );
            self.0.insert(
                Self::key(method, "workflow_id"),
                Value::String(task.workflow_execution.unwrap_or_default().workflow_id),
            );
        }
        for (field, value) in response.fields() {
            // Not those in lists, which other tenants own.
            if let (Value::Message(endpoint), "endpoint") = (value, field.name()) {
                self.learn(method, endpoint);
            } else if REMEMBERED.contains(&field.name())
                || response.descriptor().name() == "Endpoint"
            {
                self.0
                    .insert(Self::key(method, field.name()), value.clone());
            }
        }
    }
}

pub(super) struct Generator<'a> {
    memory: &'a Memory,
    method: &'a str,
    tenant: &'a Generated,
}

impl<'a> Generator<'a> {
    pub(super) fn new(memory: &'a Memory, method: &'a str, tenant: &'a Generated) -> Self {
        Self {
            memory,
            method,
            tenant,
        }
    }

    /// A sweep takes the first, so that its answers do not depend on the seed.
    fn pick<T: Copy>(&self, values: &[T]) -> T {
        if self.tenant.sweeps {
            values[0]
        } else {
            pick(values)
        }
    }

    fn is_usual(&self, but_one_in: u64) -> bool {
        self.tenant.sweeps || draw(0..but_one_in) > 0
    }

    pub(super) fn message(&self, kind: &MessageDescriptor, depth: u32) -> Vec<u8> {
        let oneofs = kind.oneofs().filter(|oneof| !oneof.is_synthetic());
        let chosen = oneofs.map(|oneof| {
            let mut weighted = Vec::from_iter(
                oneof
                    .fields()
                    .map(|it| vec![it.number(); vocabulary::weight(self.method, &it)]),
            );
            weighted.sort_by_key(|numbers| std::cmp::Reverse(numbers.len()));
            self.pick(&weighted.concat())
        });
        let (chosen, mut encoded): (Vec<u32>, _) = (chosen.collect(), Vec::new());
        // Otherwise a field deep inside would hardly ever be set.
        let percent = if depth == 0 || self.tenant.sweeps || kind.fields().len() > 8 {
            self.tenant.optional_percent
        } else {
            15 + self.tenant.optional_percent
        };
        for field in kind
            .fields()
            .filter(|field| depth < DEPTH_MAX && !has(&NEVER, field))
        {
            let is_set = match field
                .containing_oneof()
                .filter(|oneof| !oneof.is_synthetic())
            {
                Some(_) => chosen.contains(&field.number()),
                None if field.name() == "completion_callbacks" => {
                    self.tenant.has_callbacks && draw(0..3) == 0
                }
                None if self.tenant.is_varied && has(&VARIED, &field) && draw(0..3) > 0 => true,
                None => {
                    kind.is_map_entry()
                        || has(&REQUIRED, &field)
                        || draw(0..100) < percent / vocabulary::rarity(&field)
                }
            };
            if let (Kind::Message(operation), "operations") = (field.kind(), field.name()) {
                // Update-with-start takes each kind once, in order.
                for alternative in operation.fields() {
                    let mut content = Vec::new();
                    self.field(&alternative, depth, &mut content);
                    prost::encoding::bytes::encode(field.number(), &content, &mut encoded);
                }
            } else if is_set {
                let count = if field.is_list() || field.is_map() {
                    self.pick(&[1, 1, 2])
                } else {
                    1
                };
                (0..count).for_each(|_| self.field(&field, depth, &mut encoded));
                name_command(&field, &mut encoded);
            }
        }
        encoded
    }

    fn field(&self, field: &FieldDescriptor, depth: u32, encoded: &mut Vec<u8>) {
        let percent = self.tenant.extreme_percent;
        if percent > 0 && draw(0..100) < percent && extremes::encode(field, encoded) {
            return;
        }
        let (number, remembered) = (
            field.number(),
            self.memory.0.get(&Memory::key(self.method, field.name())),
        );
        if let Some(content) = self.tenant.is_varied.then(|| self.varied(field)).flatten() {
            return prost::encoding::bytes::encode(number, &content, encoded);
        }
        let content = match (field.kind(), remembered) {
            (Kind::Message(kind), _) => self.nested(field, &kind, depth + 1),
            (Kind::String, Some(Value::String(text))) if self.is_usual(5) => {
                text.clone().into_bytes()
            }
            (Kind::Bytes, Some(Value::Bytes(bytes))) => bytes.to_vec(),
            (Kind::String | Kind::Bytes, _)
                if REMEMBERED.contains(&field.name()) && self.is_usual(5) =>
            {
                return;
            }
            (Kind::String | Kind::Bytes, _) => {
                vocabulary::text(self.method, field, |choices| self.pick(choices)).into_bytes()
            }
            (Kind::Double, _) => return double::encode(number, &pick(&[1.0, 2.0, 50.0]), encoded),
            (Kind::Float, _) => return float::encode(number, &pick(&[1.0, 2.0, 50.0]), encoded),
            (Kind::Enum(kind), _) => {
                let values: Vec<u64> = kind
                    .values()
                    .filter(|value| !value.name().ends_with("STAGE_ADMITTED"))
                    // Queues of workflows have no rate limits.
                    .filter(|value| {
                        !self.tenant.sweeps || value.name() != "TASK_QUEUE_TYPE_WORKFLOW"
                    })
                    .map(|value| value.number() as u64)
                    .collect();
                return uint64::encode(
                    number,
                    &self.pick(&values[1.min(values.len() - 1)..]),
                    encoded,
                );
            }
            (Kind::Sfixed64 | Kind::Fixed64, _) => return sfixed64::encode(number, &1, encoded),
            (Kind::Bool, _) => return uint64::encode(number, &1, encoded),
            (_, Some(Value::I64(value))) => {
                return uint64::encode(number, &(*value as u64), encoded);
            }
            _ => return uint64::encode(number, &vocabulary::number(field), encoded),
        };
        prost::encoding::bytes::encode(number, &content, encoded);
    }

    /// The content of a field whose values are random beyond the vocabulary.
    fn varied(&self, field: &FieldDescriptor) -> Option<Vec<u8>> {
        let (kind, large) = (field.kind(), || {
            format!("{:?}", "x".repeat(pick(&[120, 250, 400])))
        });
        Some(
            match (
                field.parent_message().name(),
                field.name(),
                kind.as_message().map(MessageDescriptor::name),
            ) {
                (_, "indexed_fields", _) => {
                    let ((name, value), mut entry) = (texts::attribute(), Vec::new());
                    prost::encoding::string::encode(1, &name.to_owned(), &mut entry);
                    prost::encoding::message::encode(2, &json(value.into()), &mut entry);
                    entry
                }
                (.., Some("Payload")) if self.tenant.has_small_limits && draw(0..5) == 0 => {
                    at_a_limit().encode_to_vec()
                }
                (.., Some("Payload")) if draw(0..10) == 0 => json(large()).encode_to_vec(),
                (.., Some("Range")) => {
                    let [start, end, step] =
                        [(); 3].map(|()| pick(&[0, 0, 1, 1, 2, 3, 6, 12, 28, 59, 60]));
                    Range { start, end, step }.encode_to_vec()
                }
                ("ListScheduleMatchingTimesRequest", "end_time", _) => {
                    let seconds = SimRuntime::wall_clock().as_nanos() / 1_000_000_000
                        + pick(&[60, 300, 90_000]);
                    prost_types::Timestamp { seconds, nanos: 0 }.encode_to_vec()
                }
                (.., Some(_)) => return None,
                ("Failure", "message" | "stack_trace", _) if draw(0..6) == 0 => large().into(),
                (_, "query" | "visibility_query" | "predicate", _) => {
                    texts::filter(self.method).into()
                }
                (_, "cron_schedule" | "cron_string", _) => texts::cron().into(),
                ("CalendarSpec", name, _) => texts::calendar_field(name).into(),
                (_, "timezone_name", _) => texts::zone().into(),
                _ => return None,
            },
        )
    }

    fn nested(&self, field: &FieldDescriptor, kind: &MessageDescriptor, depth: u32) -> Vec<u8> {
        let seconds = match kind.name() {
            "Duration" => vocabulary::seconds(field),
            "Timestamp" => {
                SimRuntime::wall_clock().as_nanos() / 1_000_000_000
                    + vocabulary::seconds_from_now(field)
            }
            "Payload" if self.is_usual(10) => {
                return json(pick(&["\"a\"", "\"b\""]).into()).encode_to_vec();
            }
            _ => return self.message(kind, depth),
        };
        prost_types::Duration { seconds, nanos: 0 }.encode_to_vec()
    }
}

/// Its data, itself or a list of it alone has as many bytes as a small limit allows, or one more.
fn at_a_limit() -> Payload {
    let limits = small_limits();
    let limit = pick(&[
        limits.blob_size as usize,
        limits.blob_size as usize,
        limits.summary_size as usize,
        limits.details_size as usize,
    ]);
    let (wanted, measure) = (limit + draw(0..2) as usize, draw(0..5));
    let size = |it: &Payload| match measure {
        0 => it.data.len(),
        1 | 2 => it.encoded_len(),
        _ => prost::encoding::message::encoded_len(1, it),
    };
    let mut payloads =
        (wanted - 40..wanted).map(|length| json(format!("{:?}", "x".repeat(length))));
    payloads.find(|it| size(it) >= wanted).unwrap_or_default()
}

/// A command says twice what it is.
fn name_command(attributes: &FieldDescriptor, encoded: &mut Vec<u8>) -> Option<()> {
    let name = attributes
        .name()
        .strip_suffix("_command_attributes")?
        .to_uppercase();
    let field = attributes
        .parent_message()
        .get_field_by_name("command_type")?;
    let value = field
        .kind()
        .as_enum()?
        .get_value_by_name(&format!("COMMAND_TYPE_{name}"))?;
    uint64::encode(field.number(), &(value.number() as u64), encoded);
    Some(())
}
