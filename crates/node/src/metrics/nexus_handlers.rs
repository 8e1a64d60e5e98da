//! Requests to the Nexus handlers of this cluster's workers, from its own workflows and from other servers.

use std::time::Duration;

use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::nexus::v1::{
    Request, Response, request, response, start_operation_response::Variant as Started,
};
use metrics::{Counter, Histogram, counter, histogram};

use super::outcomes::label;
use super::{HandleCache, OTHER, Room};
use crate::namespace_registry::Registry;

/// How many combinations of labels have series of their own, and how many have histograms.
const SERIES: usize = 200;
const SERIES_TIMED: usize = 20;

/// The outcomes for the error types of the Nexus specification. A worker can send any text as a type.
const HANDLER_ERRORS: [&str; 11] = [
    "handler_error:BAD_REQUEST",
    "handler_error:UNAUTHENTICATED",
    "handler_error:UNAUTHORIZED",
    "handler_error:NOT_FOUND",
    "handler_error:REQUEST_TIMEOUT",
    "handler_error:CONFLICT",
    "handler_error:RESOURCE_EXHAUSTED",
    "handler_error:INTERNAL",
    "handler_error:NOT_IMPLEMENTED",
    "handler_error:UNAVAILABLE",
    "handler_error:UPSTREAM_TIMEOUT",
];

/// The metrics of requests to handlers, by what was asked and by the outcome.
pub(crate) struct NexusHandlers {
    series: HandleCache<(HandlerCall, &'static str), Series>,
    timed: Room,
}

/// What the metrics show of a request.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HandlerCall {
    namespace_id: String,
    endpoint: String,
    method: &'static str,
}

struct Series {
    requests: Counter,
    latency: Histogram,
}

impl HandlerCall {
    pub(crate) fn of(namespace_id: &str, request: &Request) -> Self {
        let method = match request.variant {
            Some(request::Variant::CancelOperation(_)) => "CancelNexusOperation",
            _ => "StartNexusOperation",
        };
        // A request of another server may name a task queue in place of an endpoint.
        let endpoint = match request.endpoint.as_str() {
            "" => "_unknown_",
            name => name,
        };

        Self {
            namespace_id: namespace_id.to_owned(),
            endpoint: endpoint.to_owned(),
            method,
        }
    }
}

impl Default for NexusHandlers {
    fn default() -> Self {
        Self {
            series: HandleCache::new(SERIES),
            timed: Room::new(SERIES_TIMED),
        }
    }
}

impl NexusHandlers {
    /// Records a request that has ended. It has no reply if no worker gave one in time.
    pub(crate) fn ended(
        &self,
        registry: &Registry,
        call: HandlerCall,
        reply: Option<&Reply>,
        took: Duration,
    ) {
        let series = self.series.get(&(call, outcome(reply)), |key| {
            let histogram_key = key.filter(|(call, _)| self.timed.own(call.method) != OTHER);
            Series {
                requests: counter!("nexus_requests", &labels(registry, key)),
                latency: histogram!("nexus_latency", &labels(registry, histogram_key)),
            }
        });

        series.requests.increment(1);
        series.latency.record(took.as_secs_f64());
    }
}

/// The labels of a series. Without a key they are those of the shared series.
fn labels(
    registry: &Registry,
    key: Option<&(HandlerCall, &'static str)>,
) -> [(&'static str, String); 5] {
    let namespace = label(registry, key.map(|(call, _)| &*call.namespace_id));
    let [endpoint, method, outcome] = key.map_or([OTHER; 3], |(call, outcome)| {
        [&call.endpoint, call.method, outcome]
    });

    [
        ("service_name", "frontend"),
        ("namespace", namespace.as_str()),
        ("nexus_endpoint", endpoint),
        ("method", method),
        ("outcome", outcome),
    ]
    .map(|(name, value)| (name, value.to_owned()))
}

/// Temporal's label for a handler's reply.
fn outcome(reply: Option<&Reply>) -> &'static str {
    match reply {
        None => "handler_timeout",
        Some(Reply::Response(response)) => outcome_of_response(response),
        Some(Reply::Error(error)) => handler_error(&error.error_type),
        Some(Reply::Failure(failure)) => match &failure.failure_info {
            Some(FailureInfo::NexusHandlerFailureInfo(info)) => handler_error(&info.r#type),
            _ => handler_error(""),
        },
    }
}

#[allow(deprecated)]
fn outcome_of_response(response: &Response) -> &'static str {
    const EMPTY: &str = "handler_error:EMPTY_OUTCOME";

    match &response.variant {
        Some(response::Variant::StartOperation(start)) => match start.variant {
            Some(Started::SyncSuccess(_)) => "sync_success",
            Some(Started::AsyncSuccess(_)) => "async_success",
            Some(Started::OperationError(_)) => "operation_error",
            Some(Started::Failure(_)) => "failure",
            None => EMPTY,
        },
        Some(response::Variant::CancelOperation(_)) => "success",
        None => EMPTY,
    }
}

fn handler_error(error_type: &str) -> &'static str {
    HANDLER_ERRORS
        .into_iter()
        .find(|outcome| outcome.strip_prefix("handler_error:") == Some(error_type))
        .unwrap_or("handler_error:UNKNOWN")
}
