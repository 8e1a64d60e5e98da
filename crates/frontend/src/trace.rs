//! Tracing spans of calls. None is made unless traces are exported.
//!
//! A span costs a fair part of its call, so not every call has one. A call with a `traceparent` header always has, and
//! of the others only so many in a second that their cost is negligible. The header is passed on as a field of the span,
//! which the exporter interprets.

use std::sync::Mutex;

use http::HeaderMap;
use mainstay_api::NamespaceRequest;
use mainstay_base::Timestamp;
use mainstay_base::sync::lock;
use mainstay_runtime::Runtime;
use tracing::field::Empty;
use tracing::{Level, Span};

use crate::status::{CallResult, status_of};

/// The target of spans that are traces.
const TARGET: &str = "mainstay::trace";

/// A token bucket that limits how many calls are traced whose callers do not ask for it.
pub(crate) struct Budget {
    per_second: f64,
    bucket: Mutex<Bucket>,
}

struct Bucket {
    tokens: f64,
    refilled_at: Timestamp,
}

impl Budget {
    /// Allows so many calls in a second, and a burst of as many.
    pub fn new(per_second: u32) -> Self {
        let per_second = f64::from(per_second);
        let bucket = Bucket {
            tokens: per_second,
            refilled_at: Timestamp::from_nanos(0),
        };
        Self {
            per_second,
            bucket: Mutex::new(bucket),
        }
    }

    /// Takes a token, and returns whether there was one.
    pub(crate) fn take(&self, now: Timestamp) -> bool {
        let mut bucket = lock(&self.bucket);

        // A clock that was set back adds no tokens.
        let passed_ns = now
            .as_nanos()
            .saturating_sub(bucket.refilled_at.as_nanos())
            .max(0);
        let earned = passed_ns as f64 / 1e9 * self.per_second;
        bucket.tokens = (bucket.tokens + earned).min(self.per_second);
        bucket.refilled_at = now;

        let has_token = bucket.tokens >= 1.0;
        if has_token {
            bucket.tokens -= 1.0;
        }
        has_token
    }
}

/// The span of a call. It is disabled if the call is not traced. `budget` limits the rate of spans for calls that have
/// no `traceparent` header.
pub(crate) fn call<R: Runtime>(
    budget: &Budget,
    service: &'static str,
    method: &'static str,
    headers: &HeaderMap,
    about: &dyn NamespaceRequest,
) -> Span {
    let parent = traceparent(headers);
    let is_traced = tracing::enabled!(target: TARGET, Level::INFO)
        && (parent.is_some() || budget.take(R::wall_clock()));
    if !is_traced {
        return Span::none();
    }

    let span = tracing::info_span!(
        target: TARGET,
        "call",
        otel.name = Empty,
        otel.kind = "server",
        rpc.system = "grpc",
        rpc.service = service,
        rpc.method = Empty,
        rpc.grpc.status_code = Empty,
        temporalNamespace = Empty,
        temporalWorkflowID = Empty,
        temporalRunID = Empty,
        traceparent = parent,
        error = Empty,
    );
    if !span.is_disabled() {
        span.record("otel.name", format!("{service}/{method}"));
        span.record("rpc.method", method);
        span.record("temporalNamespace", about.namespace());
        span.record("temporalWorkflowID", about.workflow_id());
        span.record("temporalRunID", about.run_id());
    }
    span
}

fn traceparent(headers: &HeaderMap) -> Option<&str> {
    headers
        .get("traceparent")
        .and_then(|value| value.to_str().ok())
}

/// Records a call's status in its span.
pub(crate) fn ended<T>(span: &Span, answer: &CallResult<T>) {
    if span.is_disabled() {
        return;
    }

    match answer {
        Ok(_) => drop(span.record("rpc.grpc.status_code", 0)),
        Err(refusal) => {
            let status = status_of(refusal);
            span.record("rpc.grpc.status_code", status.code() as i32);
            span.record("error", status.message());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn so_many_a_second_and_no_more_at_once() {
        let budget = Budget::new(3);
        let taken = |millis: i64| {
            let now = Timestamp::from_nanos(1_000_000_000_000 + millis * 1_000_000);
            (0..10).filter(|_| budget.take(now)).count()
        };
        assert_eq!(taken(0), 3);
        assert_eq!(taken(700), 2);
        assert_eq!(taken(500), 0, "the clock was set back");
        assert_eq!(taken(60_000), 3);
        assert!(!Budget::new(0).take(Timestamp::from_nanos(1)));
    }
}
