//! The event groups of the SDKs: workflow code names a group, or the SDK opens one around the handler of a signal or
//! update, and each command in it carries the group's marker into its event.
//!
//! These differ from [`Event::group`], which ties together the events of one activity, timer or child.

use std::collections::BTreeMap;

use mainstay_api::temporal::enums::v1::EventType;
use serde_json::Value;

use crate::events::Event;
use crate::json::{self, at, integer, text};
use crate::payload::PayloadView;

/// How many groups of one event are shown.
const GROUPS_MAX: usize = 4;
/// The size up to which an encoded label is kept, as proto JSON. The API limits a label's data to 400 bytes.
const ENCODED_LABEL_BYTES_MAX: usize = 2 << 10;
/// The id of a history's first event. An SDK may put the whole main function in a group for it, which says nothing.
const FIRST_EVENT: i64 = 1;

/// What identifies a group within a run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum GroupId {
    /// The id that workflow code chose.
    Label(String),
    /// The id of the signal's event.
    Signal(i64),
    /// The update's id.
    Update(String),
}

#[derive(Clone, Debug, PartialEq)]
pub struct EventGroup {
    pub id: GroupId,
    /// Its label, or else a name that is made from what the page knows.
    pub name: PayloadView,
}

/// The names of the groups that a page of events defines.
pub struct GroupNames(BTreeMap<GroupId, PayloadView>);

impl GroupNames {
    /// Collects the names. Only the first marker of a group needs to have its label, and later labels do not count.
    pub fn of(events: &[Event]) -> Self {
        let mut oldest_first: Vec<&Event> = events.iter().collect();
        oldest_first.sort_by_key(|event| event.id);

        let mut names = BTreeMap::new();
        for event in oldest_first {
            if let Some((id, name)) = inbound_group(event) {
                names.insert(id, short_text(&name));
            }

            for marker in markers(event) {
                let label = at(marker, &["label", "label"])
                    .as_object()
                    .and_then(json::payload_of);
                if let Some((id, label)) = id_of(marker).zip(label) {
                    names.entry(id).or_insert_with(|| bounded(label));
                }
            }
        }
        Self(names)
    }

    /// The groups that an event is in, in the SDK's order.
    pub fn groups_of(&self, event: &Event) -> Vec<EventGroup> {
        let mut groups = Vec::new();
        for id in markers(event).filter_map(id_of) {
            let name = self
                .0
                .get(&id)
                .cloned()
                .unwrap_or_else(|| fallback_name(&id));
            groups.push(EventGroup { id, name });
        }
        groups
    }
}

fn markers(event: &Event) -> impl Iterator<Item = &Value> {
    let markers = at(&event.json, &["eventGroupMarkers"]).as_array();
    markers.into_iter().flatten().take(GROUPS_MAX)
}

/// The group that a marker names; `None` for that of the main function, and for an unknown kind.
fn id_of(marker: &Value) -> Option<GroupId> {
    if let Some(label) = marker.get("label") {
        return Some(GroupId::Label(text(label, &["id"]).to_owned()));
    }
    if let Some(update) = marker.get("inboundUpdate") {
        return Some(GroupId::Update(
            text(update, &["inboundUpdateId"]).to_owned(),
        ));
    }

    let event_id = integer(marker, &["inboundEvent", "inboundEventId"]);
    (event_id > FIRST_EVENT).then_some(GroupId::Signal(event_id))
}

/// The id and the name of the group around the handler of a signal or update, if the event is one.
fn inbound_group(event: &Event) -> Option<(GroupId, String)> {
    match event.kind {
        EventType::WorkflowExecutionSignaled => Some((
            GroupId::Signal(event.id),
            format!("Signal {}", event.subject()),
        )),
        EventType::WorkflowExecutionUpdateAccepted => {
            let update_id = text(&event.attributes, &["protocolInstanceId"]);
            Some((
                GroupId::Update(update_id.to_owned()),
                format!("Update {}", event.subject()),
            ))
        }
        _ => None,
    }
}

fn fallback_name(id: &GroupId) -> PayloadView {
    match id {
        GroupId::Label(id) => short_text(id),
        GroupId::Signal(event_id) => short_text(&format!("Signal of event {event_id}")),
        GroupId::Update(update_id) => short_text(&format!("Update {update_id}")),
    }
}

/// A name is repeated for each event of its group, so a long label is cut. Only a codec server can read an encoded one.
fn bounded(label: PayloadView) -> PayloadView {
    match &label {
        PayloadView::Encoded(_, json) if json.len() <= ENCODED_LABEL_BYTES_MAX => label,
        _ => PayloadView::Text(label.short_line()),
    }
}

fn short_text(name: &str) -> PayloadView {
    bounded(PayloadView::Text(name.to_owned()))
}

#[cfg(test)]
pub mod tests {
    use serde_json::json;

    use super::*;

    /// A timer's start at the second `id`, with these markers in proto JSON.
    pub fn timer(id: i64, markers: Value) -> Event {
        Event {
            id,
            at: id * 1_000_000_000,
            kind: EventType::TimerStarted,
            attributes: json!({ "timerId": id.to_string() }),
            json: json!({ "eventGroupMarkers": markers }),
        }
    }

    #[test]
    fn a_group_is_named_by_its_first_label_its_signal_or_its_id() {
        // These are `json/plain` and `"Pay"`.
        let label = json!({ "metadata": { "encoding": "anNvbi9wbGFpbg==" }, "data": "IlBheSI=" });
        let signal = Event {
            kind: EventType::WorkflowExecutionSignaled,
            attributes: json!({ "signalName": "approve" }),
            ..timer(4, Value::Null)
        };
        let markers = json!([
            { "inboundEvent": { "inboundEventId": "1" } },
            { "inboundEvent": { "inboundEventId": "4" } },
            { "label": { "id": "pay" } },
            { "label": { "id": "ship" } },
        ]);
        let events = [
            timer(6, markers),
            timer(5, json!([{ "label": { "id": "pay", "label": label } }])),
            signal,
        ];

        let groups = GroupNames::of(&events).groups_of(&events[0]);
        let names: Vec<String> = groups.iter().map(|group| group.name.line()).collect();
        assert_eq!(names, ["Signal approve", "Pay", "ship"]);
    }
}
