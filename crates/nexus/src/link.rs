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

/// None for kinds of links that have no URL.
#[must_use]
pub fn to_url(link: &Link) -> Option<NexusLink> {
    let (kind, namespace, collection, id, run_id, rest) = match link.variant.as_ref()? {
        Variant::WorkflowEvent(l) => {
            let rest = format!("/history{}", query_of(l.reference.as_ref()));
            (
                "WorkflowEvent",
                &l.namespace,
                "workflows",
                &l.workflow_id,
                &l.run_id,
                rest,
            )
        }
        Variant::NexusOperation(l) => (
            "NexusOperation",
            &l.namespace,
            "nexus-operations",
            &l.operation_id,
            &l.run_id,
            "/details".into(),
        ),
        Variant::Activity(l) => (
            "Activity",
            &l.namespace,
            "activities",
            &l.activity_id,
            &l.run_id,
            "/details".into(),
        ),
        Variant::Workflow(l) => (
            "Workflow",
            &l.namespace,
            "workflows",
            &l.workflow_id,
            &l.run_id,
            String::new(),
        ),
        Variant::BatchJob(_) | Variant::Callback(_) => return None,
    };
    let [namespace, id, run_id] =
        [namespace, id, run_id].map(|part| utf8_percent_encode(part, SEGMENT));
    let url = format!("{NAMESPACES}{namespace}/{collection}/{id}/{run_id}{rest}");
    Some(NexusLink {
        url,
        r#type: format!("{TYPE_PREFIX}{kind}"),
    })
}

fn query_of(reference: Option<&Reference>) -> String {
    let name = |kind: EventType| camel(kind.as_str_name().trim_start_matches(EVENT_TYPE_PREFIX));
    match reference {
        None => String::new(),
        Some(Reference::EventRef(r)) => {
            let id = if r.event_id == 0 {
                String::new()
            } else {
                format!("eventID={}&", r.event_id)
            };
            format!(
                "?{id}eventType={}&referenceType=EventReference",
                name(r.event_type())
            )
        }
        Some(Reference::RequestIdRef(r)) => {
            let id = utf8_percent_encode(&r.request_id, SEGMENT);
            format!(
                "?eventType={}&referenceType=RequestIdReference&requestID={id}",
                name(r.event_type())
            )
        }
    }
}

/// The links that an event can hold. Others are left out: a link is never the reason for an operation to fail.
#[must_use]
pub fn of_urls(links: &[NexusLink]) -> Vec<Link> {
    links
        .iter()
        .filter_map(of_url)
        .filter(|link| link.encoded_len() <= LINK_SIZE_MAX)
        .take(LINKS_MAX)
        .collect()
}

fn of_url(link: &NexusLink) -> Option<Link> {
    let (path, query) = link.url.split_once('?').unwrap_or((&link.url, ""));
    let mut parts = path.strip_prefix(NAMESPACES)?.split('/');
    let mut next = || {
        Some(
            percent_decode_str(parts.next()?)
                .decode_utf8()
                .ok()?
                .into_owned(),
        )
    };
    let (namespace, collection, id, run_id, rest) = (next()?, next()?, next()?, next()?, next());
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

/// SDKs write both `WorkflowExecutionStarted` and `EVENT_TYPE_WORKFLOW_EXECUTION_STARTED`.
fn event_type_of(name: &str) -> Option<EventType> {
    let spelled = || {
        let letters = name
            .chars()
            .flat_map(|c| c.is_ascii_uppercase().then_some('_').into_iter().chain([c]));
        format!(
            "EVENT_TYPE{}",
            letters.collect::<String>().to_ascii_uppercase()
        )
    };
    EventType::from_str_name(name).or_else(|| EventType::from_str_name(&spelled()))
}

/// The value of a header with these links.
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

pub(crate) fn write_header(headers: &mut HeaderMap, links: &[NexusLink]) {
    if let Some(value) = header_value(links)
        .try_into()
        .ok()
        .filter(|value: &http::HeaderValue| !value.is_empty())
    {
        headers.insert(LINK, value);
    }
}

/// None if a header is malformed.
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
