//! A page of a history, decoded for rendering, and the grouping of its events.
//!
//! An event refers to the one that began its group by id: an activity's events by `scheduledEventId`, a timer's by
//! `startedEventId`, a child's by `initiatedEventId`. So grouping needs no list of event types.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, GetWorkflowExecutionHistoryReverseRequest,
};
use prost::Message;
use serde_json::Value;

use crate::api::{Api, with_timeout};
use crate::format::{duration, nanos, sentence_case};
use crate::json::{self, integer, text};
use crate::link::LinkedRun;
use crate::payload::PayloadView;
use crate::problem::Problem;

/// How many events a page has: enough for most histories, and still quick to render.
pub const PAGE_SIZE: i32 = 500;

/// A decoded history event.
#[derive(Clone, Debug)]
pub struct Event {
    pub id: i64,
    /// Nanoseconds since 1970.
    pub at: i64,
    pub kind: EventType,
    /// The attributes that are specific to its type, as proto JSON.
    pub attributes: Value,
    /// The whole event, as proto JSON.
    pub json: Value,
}

impl Event {
    /// Decodes an encoded `HistoryEvent`; `None` if it is malformed.
    pub fn read(encoded: &[u8]) -> Option<Self> {
        let event = HistoryEvent::decode(Bytes::copy_from_slice(encoded)).ok()?;
        let json = json::of("temporal.api.history.v1.HistoryEvent", encoded);
        let attributes = json
            .as_object()?
            .iter()
            .find(|(name, _)| name.ends_with("EventAttributes"));

        Some(Self {
            id: event.event_id,
            at: event.event_time.as_ref().map_or(0, nanos).max(0),
            kind: event.event_type(),
            attributes: attributes
                .map(|(_, value)| value.clone())
                .unwrap_or_default(),
            json,
        })
    }

    /// The event's type as a label, such as `Activity task completed`.
    pub fn name(&self) -> String {
        sentence_case(&format!("{:?}", self.kind))
    }

    /// The id of the event that began this event's group; its own id if it refers to none.
    pub fn group(&self) -> i64 {
        let reference_fields = [
            "scheduledEventId",
            "initiatedEventId",
            "startedEventId",
            "acceptedEventId",
        ];
        reference_fields
            .iter()
            .map(|name| integer(&self.attributes, &[*name]))
            .find(|id| *id > 0)
            .unwrap_or(self.id)
    }

    /// What the event is about, such as an activity's type, a timer's id or a signal's name; empty if nothing fits.
    pub fn subject(&self) -> String {
        let attributes = &self.attributes;
        let candidate_paths: [&[&str]; 9] = [
            &["activityType", "name"],
            &["signalName"],
            &["markerName"],
            &["acceptedRequest", "input", "name"],
            &["request", "input", "name"],
            &["workflowType", "name"],
            &["operation"],
            &["failure", "message"],
            &["reason"],
        ];

        let subject = candidate_paths
            .iter()
            .map(|path| text(attributes, path))
            .find(|text| !text.is_empty());
        match subject {
            Some(subject) => subject.to_owned(),
            None if self.kind == EventType::TimerStarted => {
                format!(
                    "timer {}, {}",
                    text(attributes, &["timerId"]),
                    duration(text(attributes, &["startToFireTimeout"]))
                )
            }
            None => String::new(),
        }
    }

    /// The summary in the event's user metadata, unless it is blank.
    pub fn summary(&self) -> Option<PayloadView> {
        let summary =
            json::payload_of(json::at(&self.json, &["userMetadata", "summary"]).as_object()?)?;
        (!summary.line().trim().is_empty()).then_some(summary)
    }

    /// The child workflow, if this event reports its start.
    pub fn child(&self) -> Option<LinkedRun> {
        let run = linked_run(&self.attributes, &self.attributes["workflowExecution"]);
        run.filter(|_| self.kind == EventType::ChildWorkflowExecutionStarted)
    }

    /// The runs that this event links to: callers or handlers of Nexus operations. A caller's link may be part of its
    /// callback.
    pub fn links(&self) -> impl Iterator<Item = LinkedRun> {
        let callbacks = ["completionCallbacks", "attachedCompletionCallbacks"]
            .map(|name| self.attributes[name].as_array());
        let owners = std::iter::once(&self.json).chain(callbacks.into_iter().flatten().flatten());
        let links = owners
            .filter_map(|owner| owner["links"].as_array())
            .flatten();
        links.filter_map(|link| linked_run(&link["workflowEvent"], &link["workflowEvent"]))
    }

    pub fn is_workflow_task(&self) -> bool {
        matches!(
            self.kind,
            EventType::WorkflowTaskScheduled
                | EventType::WorkflowTaskStarted
                | EventType::WorkflowTaskCompleted
                | EventType::WorkflowTaskTimedOut
                | EventType::WorkflowTaskFailed
        )
    }

    /// Whether the event reports a failure, timeout, rejection or termination.
    pub fn is_failure(&self) -> bool {
        let name = self.kind.as_str_name();
        ["_FAILED", "_TIMED_OUT", "_REJECTED", "_TERMINATED"]
            .iter()
            .any(|suffix| name.ends_with(suffix))
    }

    /// Whether a run can be reset to this event.
    pub fn is_reset_point(&self) -> bool {
        matches!(
            self.kind,
            EventType::WorkflowTaskCompleted
                | EventType::WorkflowTaskFailed
                | EventType::WorkflowTaskTimedOut
                | EventType::WorkflowTaskStarted
        )
    }
}

/// Reads a run from two JSON objects, since some events keep the namespace apart from the ids.
fn linked_run(with_namespace: &Value, with_ids: &Value) -> Option<LinkedRun> {
    Some(LinkedRun {
        namespace: with_namespace["namespace"].as_str()?.into(),
        workflow_id: with_ids["workflowId"].as_str()?.into(),
        run_id: text(with_ids, &["runId"]).into(),
    })
}

/// A page of events, in the order in which they were requested.
#[derive(Clone, Debug, Default)]
pub struct Page {
    pub events: Vec<Event>,
    /// The token of the next page; empty at the end.
    pub next: Bytes,
}

impl Page {
    /// Fetches a page; the first one if `token` is empty. Events that do not decode are left out.
    pub async fn read(
        api: &Api,
        namespace: &str,
        execution: WorkflowExecution,
        token: Bytes,
        newest_first: bool,
    ) -> Result<Self, Problem> {
        let namespace = namespace.to_owned();
        let execution = Some(execution);
        let (history, next) = if newest_first {
            let request = GetWorkflowExecutionHistoryReverseRequest {
                namespace,
                execution,
                maximum_page_size: PAGE_SIZE,
                next_page_token: token,
            };
            let page = with_timeout(
                api.workflows()
                    .get_workflow_execution_history_reverse(request),
            )
            .await?;
            (page.history, page.next_page_token)
        } else {
            let request = GetWorkflowExecutionHistoryRequest {
                namespace,
                execution,
                maximum_page_size: PAGE_SIZE,
                next_page_token: token,
                ..Default::default()
            };
            let page =
                with_timeout(api.workflows().get_workflow_execution_history(request)).await?;
            (page.history, page.next_page_token)
        };

        Ok(Self::decode(history, next))
    }

    /// Fetches about `size` of the newest events, the newest first.
    pub async fn newest(
        api: &Api,
        namespace: &str,
        execution: WorkflowExecution,
        size: i32,
    ) -> Result<Self, Problem> {
        let request = GetWorkflowExecutionHistoryReverseRequest {
            namespace: namespace.to_owned(),
            execution: Some(execution),
            maximum_page_size: size,
            next_page_token: Bytes::new(),
        };
        let page = with_timeout(
            api.workflows()
                .get_workflow_execution_history_reverse(request),
        )
        .await?;
        Ok(Self::decode(page.history, page.next_page_token))
    }

    fn decode(history: Option<RawHistory>, next: Bytes) -> Self {
        let encoded = history.unwrap_or_default().events;
        Self {
            events: encoded
                .iter()
                .filter_map(|event| Event::read(event))
                .collect(),
            next,
        }
    }

    /// The events grouped by [`Event::group`]. Both the groups and their events are in the order of the page.
    pub fn groups(&self) -> Vec<Vec<&Event>> {
        let mut order = Vec::new();
        let mut groups: BTreeMap<i64, Vec<&Event>> = BTreeMap::new();
        for event in &self.events {
            let group = event.group();
            if !groups.contains_key(&group) {
                order.push(group);
            }
            groups.entry(group).or_default().push(event);
        }

        order
            .iter()
            .filter_map(|group| groups.remove(group))
            .collect()
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use mainstay_api::temporal::history::v1::history_event::Attributes;
    use prost_types::Timestamp;

    /// An event at a second.
    pub fn event(id: i64, second: i64, kind: EventType, attributes: Attributes) -> Event {
        let event = HistoryEvent {
            event_id: id,
            event_time: Some(Timestamp {
                seconds: second,
                nanos: 0,
            }),
            event_type: kind as i32,
            attributes: Some(attributes),
            ..HistoryEvent::default()
        };
        Event::read(&event.encode_to_vec()).unwrap()
    }

    #[test]
    fn an_activity_is_one_group() {
        use mainstay_api::temporal::history::v1 as h;
        let scheduled = h::ActivityTaskScheduledEventAttributes {
            activity_type: Some(mainstay_api::temporal::common::v1::ActivityType {
                name: "ship".into(),
            }),
            ..Default::default()
        };
        let started = h::ActivityTaskStartedEventAttributes {
            scheduled_event_id: 5,
            ..Default::default()
        };
        let completed = h::ActivityTaskCompletedEventAttributes {
            scheduled_event_id: 5,
            started_event_id: 6,
            ..Default::default()
        };
        let events = vec![
            event(
                5,
                1,
                EventType::ActivityTaskScheduled,
                Attributes::ActivityTaskScheduledEventAttributes(scheduled),
            ),
            event(
                6,
                2,
                EventType::ActivityTaskStarted,
                Attributes::ActivityTaskStartedEventAttributes(started),
            ),
            event(
                7,
                3,
                EventType::ActivityTaskCompleted,
                Attributes::ActivityTaskCompletedEventAttributes(completed),
            ),
        ];
        let page = Page {
            events,
            next: Bytes::new(),
        };
        let groups = page.groups();
        assert_eq!(groups.len(), 1);
        assert_eq!(
            groups[0].iter().map(|event| event.id).collect::<Vec<_>>(),
            [5, 6, 7]
        );
        assert_eq!(groups[0][0].subject(), "ship");
        assert_eq!(groups[0][2].name(), "Activity task completed");
    }
}
