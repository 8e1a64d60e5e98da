//! Histories of a Temporal with `frontend.sendRawWorkflowHistory`, which sends batches of events as it has stored them.
//!
//! Their search attributes lack their types, and with an SQL store they have the names of its columns, such as `Keyword01`.
//! This does what the server does without that setting.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::{DataBlob, SearchAttributes};
use mainstay_api::temporal::enums::v1::{EncodingType, IndexedValueType};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::operatorservice::v1::ListSearchAttributesRequest;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Knob;
use mainstay_base::sync::lock;
use prost::Message;
use tonic::Status;

use crate::Result;
use crate::server::{Server, call};

/// An attribute that was added meanwhile cannot be used this soon, since Temporal's services cache their names.
const NAMES_TTL: Knob<Duration> = Knob::near(
    "migration: read names of attributes again after",
    Duration::from_secs(1),
);
/// The name of each type in a payload's metadata. With two digits it is also the name of a column.
const TYPE_NAMES: [(IndexedValueType, &str); 7] = [
    (IndexedValueType::Text, "Text"),
    (IndexedValueType::Keyword, "Keyword"),
    (IndexedValueType::Int, "Int"),
    (IndexedValueType::Double, "Double"),
    (IndexedValueType::Bool, "Bool"),
    (IndexedValueType::Datetime, "Datetime"),
    (IndexedValueType::KeywordList, "KeywordList"),
];

/// A namespace's search attributes.
pub(crate) struct AttributeNames {
    /// The user's name of each column that is in use.
    aliases: BTreeMap<String, String>,
    /// By the user's name.
    types: BTreeMap<String, i32>,
    read_at: Duration,
}

impl AttributeNames {
    /// Gives stored attributes the user's names, and their types.
    fn apply(&self, attributes: &mut SearchAttributes) {
        for (stored_name, mut payload) in std::mem::take(&mut attributes.indexed_fields) {
            let name = self.aliases.get(&stored_name).unwrap_or(&stored_name);
            let kind = self.types.get(name);

            // The attribute of this column was removed.
            if kind.is_none() && is_column(&stored_name) {
                continue;
            }

            let known = TYPE_NAMES
                .iter()
                .find(|(known, _)| Some(&(*known as i32)) == kind);
            if let Some((_, type_name)) = known {
                let type_name = Bytes::from_static(type_name.as_bytes());
                payload.metadata.entry("type".into()).or_insert(type_name);
            }
            attributes.indexed_fields.insert(name.clone(), payload);
        }
    }
}

fn is_column(name: &str) -> bool {
    let stem = name.trim_end_matches(|character: char| character.is_ascii_digit());
    name.len() == stem.len() + 2 && TYPE_NAMES.iter().any(|(_, known)| *known == stem)
}

/// The events of a stored batch.
fn events_of(batch: DataBlob) -> std::result::Result<Vec<Bytes>, Status> {
    if batch.encoding_type() != EncodingType::Proto3 {
        return Err(Status::data_loss(format!(
            "a raw history must be encoded as Proto3, got {:?}",
            batch.encoding_type()
        )));
    }

    match RawHistory::decode(batch.data.clone()) {
        Ok(history) => Ok(history.events),
        // The events of a task that is being retried are not stored, and come singly.
        Err(_) if HistoryEvent::decode(batch.data.clone()).is_ok() => Ok(vec![batch.data]),
        Err(error) => Err(Status::data_loss(error.to_string())),
    }
}

fn attributes_of(event: &mut HistoryEvent) -> Option<&mut SearchAttributes> {
    match event.attributes.as_mut()? {
        Attributes::WorkflowExecutionStartedEventAttributes(a) => a.search_attributes.as_mut(),
        Attributes::WorkflowExecutionContinuedAsNewEventAttributes(a) => {
            a.search_attributes.as_mut()
        }
        Attributes::StartChildWorkflowExecutionInitiatedEventAttributes(a) => {
            a.search_attributes.as_mut()
        }
        Attributes::UpsertWorkflowSearchAttributesEventAttributes(a) => {
            a.search_attributes.as_mut()
        }
        _ => None,
    }
}

impl Server {
    /// The events of stored batches, as a server that is not set to raw histories sends them.
    pub(crate) async fn events_of_batches(&self, batches: Vec<DataBlob>) -> Result<Vec<Bytes>> {
        let mut events = Vec::new();
        for batch in batches {
            let decoded = events_of(batch)
                .map_err(|status| self.error::<api::GetWorkflowExecutionHistoryRequest>(status))?;
            events.extend(decoded);
        }

        for encoded in &mut events {
            // An event that cannot be decoded is left to the engine's check.
            if let Ok(mut event) = HistoryEvent::decode(encoded.clone())
                && let Some(attributes) = attributes_of(&mut event)
                && !attributes.indexed_fields.is_empty()
            {
                self.attribute_names(attributes).await?.apply(attributes);
                *encoded = event.encode_to_vec().into();
            }
        }
        Ok(events)
    }

    /// The namespace's search attributes. They are cached, and read again if they lack one of those in `stored`.
    async fn attribute_names(&self, stored: &SearchAttributes) -> Result<Arc<AttributeNames>> {
        let now = self.uptime();
        let cached = lock(&self.attribute_names).clone();
        if let Some(names) = cached {
            let is_known =
                |name: &String| names.aliases.contains_key(name) || names.types.contains_key(name);
            if stored.indexed_fields.keys().all(is_known) || now < names.read_at + NAMES_TTL.get() {
                return Ok(names);
            }
        }

        let namespace = call!(self, api::DescribeNamespaceRequest {}).await?;
        let listed = call!(self, ListSearchAttributesRequest {}).await?;
        let mut types = listed.system_attributes;
        types.extend(listed.custom_attributes);

        let config = namespace.config.unwrap_or_default();
        let names = Arc::new(AttributeNames {
            aliases: config.custom_search_attribute_aliases,
            types,
            read_at: now,
        });
        *lock(&self.attribute_names) = Some(Arc::clone(&names));
        Ok(names)
    }
}
