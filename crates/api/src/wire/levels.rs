//! Temporal's messages as the release of an earlier feature level sees them.
//!
//! A release drops the fields that Temporal has added since it was built. Until the level rises, later releases must drop
//! them too, or replicas would write different rows. Such a field can be deep inside of a command, or in bytes that are logged
//! without being decoded, such as an imported event. `fields.txt` has the level of each, and the schema takes it from there.

use bytes::Bytes;
use mainstay_base::features;
use mainstay_base::limits::NESTING_MAX;
use prost::Name;

use super::fields::{fields, put_head};
use super::schema::Schema;

/// An encoded `M` without the fields of Temporal's API that are above a feature level.
#[must_use]
pub fn known_at<M: Name>(level: u32, encoded: Bytes) -> Bytes {
    without_later_fields::<M>(level, &encoded).map_or(encoded, Bytes::from)
}

/// Like [`known_at`], but `None` if there is nothing to remove.
#[must_use]
pub fn without_later_fields<M: Name>(level: u32, encoded: &[u8]) -> Option<Vec<u8>> {
    if level >= features::NEWEST {
        return None;
    }
    stripped(Schema::of::<M>()?, level, encoded, 0)
}

/// A copy of a message without its later fields, if it has any. `nesting` counts the messages around it.
fn stripped(schema: &Schema, level: u32, encoded: &[u8], nesting: usize) -> Option<Vec<u8>> {
    if !schema.holds_later_field || nesting > NESTING_MAX {
        return None;
    }

    // The copy is begun at the first changed field. It has the input up to the offset `copied`.
    let mut copy: Option<Vec<u8>> = None;
    let mut copied = 0;

    for raw in fields(encoded) {
        let Some((_, field)) = schema.field(raw.number) else {
            continue;
        };

        let mut replacement = Vec::new();
        if field.level <= level {
            let content = field
                .message()
                .and_then(|inner| stripped(inner, level, raw.content, nesting + 1));
            let Some(content) = content else {
                continue;
            };
            put_head(&mut replacement, raw.number, content.len());
            replacement.extend(content);
        }

        let copy = copy.get_or_insert_default();
        copy.extend_from_slice(&encoded[copied..raw.span.start]);
        copy.extend(replacement);
        copied = raw.span.end;
    }

    let mut copy = copy?;
    copy.extend_from_slice(&encoded[copied..]);
    Some(copy)
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;
    use crate::temporal::common::v1::{FastForwardConfig, TimeSkippingConfig};
    use crate::temporal::history::v1::history_event::Attributes;
    use crate::temporal::history::v1::{HistoryEvent, WorkflowExecutionStartedEventAttributes};
    use crate::temporal::nexus::v1::PropagatedSerializationContext;

    /// An event with fields before, between and behind two of level 5, which are at different depths.
    fn started(has_later_fields: bool) -> Bytes {
        let skipping = TimeSkippingConfig {
            enabled: true,
            fast_forward_config: Some(FastForwardConfig {
                id: "forward".into(),
                duration: None,
                enable_fast_forward_propagation: has_later_fields,
            }),
            max_session_skip_count: 7,
            ..Default::default()
        };
        let context = PropagatedSerializationContext {
            endpoint: "e".repeat(200),
            ..Default::default()
        };
        let attributes = WorkflowExecutionStartedEventAttributes {
            workflow_id: "order".into(),
            time_skipping_config: Some(skipping),
            propagated_nexus_serialization_context: has_later_fields.then_some(context),
            ..Default::default()
        };

        let event = HistoryEvent {
            event_id: 1,
            worker_may_ignore: true,
            attributes: Some(Attributes::WorkflowExecutionStartedEventAttributes(
                attributes,
            )),
            ..Default::default()
        };
        event.encode_to_vec().into()
    }

    #[test]
    fn only_fields_above_the_level_are_removed() {
        let before = features::API_1_33 - 1;

        assert_eq!(
            known_at::<HistoryEvent>(before, started(true)),
            started(false)
        );
        assert_eq!(
            known_at::<HistoryEvent>(features::API_1_33, started(true)),
            started(true)
        );
        assert_eq!(
            without_later_fields::<HistoryEvent>(before, &started(false)),
            None
        );
    }

    #[test]
    fn a_truncated_message_stays_malformed() {
        let mut encoded = started(true);
        encoded.truncate(encoded.len() - 1);

        let known = known_at::<HistoryEvent>(features::FIRST, encoded);
        assert!(HistoryEvent::decode(known).is_err());
    }
}
