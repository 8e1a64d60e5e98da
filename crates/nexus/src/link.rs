//! Links: Temporal's as URLs, and URLs in the `nexus-link` header.

use std::collections::BTreeMap;

use http::HeaderMap;
use mainstay_api::camel;
use mainstay_api::temporal::common::v1::Link;
use mainstay_api::temporal::common::v1::link::workflow_event::{
    EventReference, Reference, RequestIdReference,
};
use mainstay_api::temporal::common::v1::link::{self, Variant};
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_api::temporal::nexus::v1::Link as NexusLink;
use mainstay_base::limits::{LINK_SIZE_MAX, LINKS_MAX};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};
use prost::Message;

use crate::header::LINK;

/// What is escaped in one segment of a path.
pub(crate) const SEGMENT: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');
const NAMESPACES: &str = "temporal:///namespaces/";
const TYPE_PREFIX: &str = "temporal.api.common.v1.Link.";
const EVENT_TYPE_PREFIX: &str = "EVENT_TYPE_";

/// Converts a Temporal link into a Nexus link, which is a URL with a type. `None` for kinds of links that
/// have no URL.
#[must_use]
pub fn to_url(link: &Link) -> Option<NexusLink> {
    match link.variant.as_ref()? {
        Variant::WorkflowEvent(event) => {
            let path = path_of_run(
                &event.namespace,
                "workflows",
                &event.workflow_id,
                &event.run_id,
            );
            let query = query_of(event.reference.as_ref());
            Some(typed_link(
                "WorkflowEvent",
                format!("{path}/history{query}"),
            ))
        }
        Variant::NexusOperation(operation) => {
            let path = path_of_run(
                &operation.namespace,
                "nexus-operations",
                &operation.operation_id,
                &operation.run_id,
            );
            Some(typed_link("NexusOperation", path + "/details"))
        }
        Variant::Activity(activity) => {
            let path = path_of_run(
                &activity.namespace,
                "activities",
                &activity.activity_id,
                &activity.run_id,
            );
            Some(typed_link("Activity", path + "/details"))
        }
        Variant::Workflow(workflow) => {
            let path = path_of_run(
                &workflow.namespace,
                "workflows",
                &workflow.workflow_id,
                &workflow.run_id,
            );
            Some(typed_link("Workflow", path))
        }
        Variant::BatchJob(_) | Variant::Callback(_) => None,
    }
}

/// The URL of a run of a workflow, an activity or an operation, with the names escaped.
fn path_of_run(namespace: &str, collection: &str, id: &str, run_id: &str) -> String {
    let [namespace, id, run_id] =
        [namespace, id, run_id].map(|part| utf8_percent_encode(part, SEGMENT));
    format!("{NAMESPACES}{namespace}/{collection}/{id}/{run_id}")
}

fn typed_link(kind: &str, url: String) -> NexusLink {
    NexusLink {
        url,
        r#type: format!("{TYPE_PREFIX}{kind}"),
    }
}

/// The query, with its question mark, that names an event of a history. Empty without a reference.
fn query_of(reference: Option<&Reference>) -> String {
    let name = |kind: EventType| camel(kind.as_str_name().trim_start_matches(EVENT_TYPE_PREFIX));
    match reference {
        None => String::new(),
        Some(Reference::EventRef(reference)) => {
            let id = if reference.event_id == 0 {
                String::new()
            } else {
                format!("eventID={}&", reference.event_id)
            };
            format!(
                "?{id}eventType={}&referenceType=EventReference",
                name(reference.event_type())
            )
        }
        Some(Reference::RequestIdRef(reference)) => {
            let id = utf8_percent_encode(&reference.request_id, SEGMENT);
            format!(
                "?eventType={}&referenceType=RequestIdReference&requestID={id}",
                name(reference.event_type())
            )
        }
    }
}

/// Converts Nexus links into the Temporal links that an event can hold. Unknown, oversized and surplus
/// ones are left out: a link is never the reason for an operation to fail.
#[must_use]
pub fn of_urls(links: &[NexusLink]) -> Vec<Link> {
    links
        .iter()
        .filter_map(of_url)
        .filter(|link| link.encoded_len() <= LINK_SIZE_MAX)
        .take(LINKS_MAX)
        .collect()
}

/// The inverse of [`to_url`]. `None` if the type or the URL is not one of Temporal's.
fn of_url(link: &NexusLink) -> Option<Link> {
    let (path, query) = link.url.split_once('?').unwrap_or((&link.url, ""));
    let mut parts = path.strip_prefix(NAMESPACES)?.split('/');
    let mut next_segment = || {
        let segment = percent_decode_str(parts.next()?).decode_utf8().ok()?;
        Some(segment.into_owned())
    };
    let namespace = next_segment()?;
    let collection = next_segment()?;
    let id = next_segment()?;
    let run_id = next_segment()?;
    let rest = next_segment();

    let variant = match (
        link.r#type.strip_prefix(TYPE_PREFIX)?,
        collection.as_str(),
        rest.as_deref(),
    ) {
        ("WorkflowEvent", "workflows", Some("history")) => {
            let reference = reference_of(query);
            Variant::WorkflowEvent(link::WorkflowEvent {
                namespace,
                workflow_id: id,
                run_id,
                reference,
            })
        }
        ("NexusOperation", "nexus-operations", Some("details")) => {
            Variant::NexusOperation(link::NexusOperation {
                namespace,
                operation_id: id,
                run_id,
            })
        }
        ("Activity", "activities", Some("details")) => Variant::Activity(link::Activity {
            namespace,
            activity_id: id,
            run_id,
        }),
        ("Workflow", "workflows", None) => Variant::Workflow(link::Workflow {
            namespace,
            workflow_id: id,
            run_id,
            reason: String::new(),
        }),
        _ => return None,
    };
    Some(Link {
        variant: Some(variant),
    })
}

/// The inverse of [`query_of`]. `None` if the query names no event, or is malformed.
fn reference_of(query: &str) -> Option<Reference> {
    let pairs: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
    let event_type = event_type_of(pairs.get("eventType")?)? as i32;
    match pairs.get("referenceType")?.as_ref() {
        "EventReference" => {
            let event_id = pairs.get("eventID").map_or(Some(0), |id| id.parse().ok())?;
            Some(Reference::EventRef(EventReference {
                event_id,
                event_type,
            }))
        }
        "RequestIdReference" => {
            let request_id = pairs.get("requestID")?.to_string();
            Some(Reference::RequestIdRef(RequestIdReference {
                request_id,
                event_type,
            }))
        }
        _ => None,
    }
}

/// Parses an event type. SDKs write both `WorkflowExecutionStarted` and
/// `EVENT_TYPE_WORKFLOW_EXECUTION_STARTED`.
fn event_type_of(name: &str) -> Option<EventType> {
    if let Some(event_type) = EventType::from_str_name(name) {
        return Some(event_type);
    }

    let mut proto_name = String::from("EVENT_TYPE");
    for letter in name.chars() {
        if letter.is_ascii_uppercase() {
            proto_name.push('_');
        }
        proto_name.push(letter.to_ascii_uppercase());
    }
    EventType::from_str_name(&proto_name)
}

/// Formats links as the value of a `nexus-link` header. Links with characters that would break its
/// syntax are left out.
#[must_use]
pub fn header_value(links: &[NexusLink]) -> String {
    let is_safe = |text: &str| {
        text.chars()
            .all(|c| c.is_ascii_graphic() && !"<>\"".contains(c))
    };
    let safe = links
        .iter()
        .filter(|link| is_safe(&link.url) && is_safe(&link.r#type));
    safe.map(|link| format!("<{}>; type=\"{}\"", link.url, link.r#type))
        .collect::<Vec<_>>()
        .join(", ")
}

/// Sets the `nexus-link` header, unless no link can be written.
pub(crate) fn write_header(headers: &mut HeaderMap, links: &[NexusLink]) {
    if let Ok(value) = http::HeaderValue::from_bytes(header_value(links).as_bytes())
        && !value.is_empty()
    {
        headers.insert(LINK, value);
    }
}

/// Parses all `nexus-link` headers, each a list of `<url>; type="…"`. `None` if one is malformed.
pub(crate) fn read_headers(headers: &HeaderMap) -> Option<Vec<NexusLink>> {
    let mut links = Vec::new();
    for value in headers.get_all(LINK) {
        let mut rest = str::from_utf8(value.as_bytes()).ok()?.trim();
        while !rest.is_empty() {
            let (url, behind) = rest.strip_prefix('<')?.split_once('>')?;
            let (parameters, behind) = behind.split_once(',').unwrap_or((behind, ""));
            let kind = parameters.split(';').find_map(|parameter| {
                parameter
                    .trim()
                    .strip_prefix("type")?
                    .trim()
                    .strip_prefix('=')
            })?;
            links.push(NexusLink {
                url: url.trim().into(),
                r#type: kind.trim().trim_matches('"').into(),
            });
            rest = behind.trim_start();
        }
    }
    Some(links)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn links_arrive_as_they_were_sent(id in "\\PC{1,8}|[/?,;>%+ ]{1,4}", event_id in 0..9_i64) {
            let event_type = EventType::WorkflowExecutionOptionsUpdated as i32;
            let event = |reference| {
                let (namespace, workflow_id) = (id.clone(), id.clone());
                Variant::WorkflowEvent(link::WorkflowEvent { namespace, workflow_id, run_id: "r".into(), reference })
            };
            let sent = [
                event(Some(Reference::EventRef(EventReference { event_id, event_type }))),
                event(Some(Reference::RequestIdRef(RequestIdReference { request_id: id.clone(), event_type }))),
                Variant::NexusOperation(link::NexusOperation { operation_id: id.clone(), ..Default::default() }),
            ]
            .map(|variant| Link { variant: Some(variant) });
            let mut headers = HeaderMap::new();
            write_header(&mut headers, &sent.iter().filter_map(to_url).collect::<Vec<_>>());
            prop_assert_eq!(of_urls(&read_headers(&headers).unwrap()), sent);
        }
    }
}
