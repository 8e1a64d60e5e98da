//! Counts the references to externally stored payloads in an encoded event, wherever its payloads are.

use prost::Message;

use super::fields::fields;
use super::schema::Schema;
use crate::temporal::common::v1::payload::ExternalPayloadDetails;

/// Deeper than any event that a client can decode.
const DEPTH_MAX: usize = 128;
/// The field of `Payload`.
const REFERENCES: &str = "external_payloads";

/// How many payloads are stored elsewhere, and their size as their senders state it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ExternalPayloads {
    /// References.
    pub count: i64,
    /// The sum of their sizes.
    pub bytes: i64,
}

impl ExternalPayloads {
    /// Those of an encoded `HistoryEvent`. Search attributes are never stored elsewhere.
    #[must_use]
    pub fn of_event(event: &[u8]) -> Self {
        let mut payloads = Self::default();
        if let Some(schema) = Schema::event() {
            payloads.add(schema, event, 0);
        }
        payloads
    }

    /// Adds the references in an encoded message and in all messages inside it. `depth` counts the messages around it.
    fn add(&mut self, schema: &Schema, message: &[u8], depth: usize) {
        if depth >= DEPTH_MAX {
            return;
        }

        for raw in fields(message) {
            let Some((_, field)) = schema.field(raw.number) else {
                continue;
            };
            match field.message() {
                Some(_) if field.name == REFERENCES => {
                    let size = ExternalPayloadDetails::decode(raw.content)
                        .map_or(0, |details| details.size_bytes);
                    self.count += 1;
                    self.bytes = self.bytes.saturating_add(size);
                }
                // Search attributes are never stored externally, so they are not searched.
                Some(inner) if inner.name != "SearchAttributes" => {
                    self.add(inner, raw.content, depth + 1)
                }
                _ => {}
            }
        }
    }
}
