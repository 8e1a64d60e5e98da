//! One attempt to start or cancel an operation: at a task queue of this cluster, or at another server.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{NexusOperationReference, NexusResult};
use mainstay_api::record::{NexusOperationRecord, NexusTokenSource};
use mainstay_api::temporal::common::v1::Link;
use mainstay_api::temporal::nexus::v1::{Request, StartOperationRequest, request};
use mainstay_base::sometimes;
use mainstay_engine::{Error, outbound, rules};
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_nexus::endpoints::{Endpoint, allows};
use mainstay_nexus::failure::{
    BAD_REQUEST, NOT_FOUND, UNAUTHORIZED, call_error, final_call_error, handler_error,
};
use mainstay_nexus::token::{CompletionToken, Handler};
use mainstay_nexus::{
    client, content, header, link, operation_token, result, server, system, worker,
};
use mainstay_runtime::Runtime;
use mainstay_runtime::http_client::{HttpError, WithCredentials};

use crate::metadata::endpoints;
use crate::metrics::span;
use crate::nexus::{
    CALL_TIMEOUT, CallOwner, limit_size, result_size_max, send, system_endpoint, tasks,
};
use crate::node::Node;
use crate::service::Namespace;

/// With less time than this left, no call is made and the operation times out.
const CALL_TIMEOUT_MIN: Duration = Duration::from_millis(1_500);

const NO_CALLBACK_URL: &str = "the handler would not know where to send the result: this node has no HTTP port that others can reach; \
    set component.nexusoperations.callback.endpoint.template";

const UNVERIFIED_TOKEN: &str = "the cancellation is not sent: this operation's token came with an imported history, and its \
    importer had no right to write in the handler's namespace; cancel the operation at its handler";

const OTHER_HANDLER: &str = "the cancellation is not sent: the endpoint has changed since this operation started, and may \
    lead to another handler; cancel the operation at the handler that started it";

/// The names of the two calls in the audit log.
const START_METHOD: &str = "StartNexusOperation";
const CANCEL_METHOD: &str = "CancelNexusOperation";

/// Where a call goes, and how long it may take.
struct Target {
    endpoint: Endpoint,
    timeout: Duration,
}

/// How an attempt has ended.
pub(super) struct AttemptResult {
    pub(super) result: NexusResult,
    /// The handler that gave the operation's token, if the attempt has started an asynchronous operation.
    pub(super) token_source: Option<NexusTokenSource>,
}

impl From<NexusResult> for AttemptResult {
    fn from(result: NexusResult) -> Self {
        Self {
            result,
            token_source: None,
        }
    }
}

fn endpoint_of<R: Runtime>(node: &Node<R>, record: &NexusOperationRecord) -> Option<Endpoint> {
    let all = node.state().nexus.endpoints();
    all.of_operation(&record.endpoint_id, &record.endpoint)
        .cloned()
}

/// Whether a call may need a connection to another server. A node that has just started may not know the endpoint yet.
pub(super) fn is_external<R: Runtime>(node: &Node<R>, record: &NexusOperationRecord) -> bool {
    record.endpoint != system::ENDPOINT
        && endpoint_of(node, record).is_none_or(|endpoint| !endpoint.url.is_empty())
}

/// Finds the endpoint that an operation calls, and the timeout of the call. The inner error is the outcome of an attempt that makes
/// no call: the endpoint is gone or forbidden, or the operation has no time left.
async fn target_of<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    method: &str,
    record: &NexusOperationRecord,
) -> Result<Result<Target, Outcome>, Error> {
    let caller = owner.namespace;
    let is_allowed = |endpoint: &Endpoint| allows(endpoint, &caller.id);

    // A refusal is final, so it must not rest on a stale copy of the endpoints.
    let mut endpoint = endpoint_of(node, record);
    if !endpoint.as_ref().is_some_and(is_allowed) {
        endpoints::catch_up(node).await?;
        endpoint = endpoint_of(node, record);
    }
    let Some(endpoint) = endpoint else {
        return Ok(Err(Outcome::Failed(handler_error(
            NOT_FOUND,
            "endpoint not registered",
        ))));
    };
    if !is_allowed(&endpoint) {
        let text = rules::forbidden_caller(&caller.name, &endpoint.name);
        owner.audit_denial(node, method, &endpoint.name, &text);
        return Ok(Err(Outcome::Failed(handler_error(UNAUTHORIZED, text))));
    }

    let timeout = match outbound::next_timeout(record) {
        None => CALL_TIMEOUT.get(),
        Some((due_ns, kind)) => match span(due_ns.saturating_sub(node.now().as_nanos())) {
            Some(left) if left >= CALL_TIMEOUT_MIN => left.min(CALL_TIMEOUT.get()),
            _ => return Ok(Err(Outcome::TimedOut(kind as i32))),
        },
    };
    Ok(Ok(Target { endpoint, timeout }))
}

/// Makes one attempt to start an operation. `back` is the link to the caller.
pub(super) async fn start<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    mut record: NexusOperationRecord,
    back: Link,
) -> Result<AttemptResult, Error> {
    let caller = owner.namespace;
    // The system endpoint is built in: this server carries out its operation itself.
    if record.endpoint == system::ENDPOINT {
        return Ok(Box::pin(system_endpoint::call(node, caller, record, back))
            .await
            .into());
    }
    let target = match target_of(node, owner, START_METHOD, &record).await? {
        Ok(target) => target,
        Err(outcome) => return Ok(result(outcome).into()),
    };
    let Some(callback) = callback_url(node, caller, &target.endpoint) else {
        return Ok(result(call_error(NO_CALLBACK_URL)).into());
    };

    // The handler sends this token back with the result of an asynchronous operation.
    let token = CompletionToken {
        operation: NexusOperationReference {
            namespace_id: owner.row.namespace_id.clone(),
            entity_id: owner.row.workflow_id.clone(),
            run_id: owner.row.run_id.clone(),
            scheduled_event_id: owner.row.scheduled_event_id,
            request_id: record.request_id.clone(),
        },
        handler: handler_of(&target.endpoint, &callback),
    };
    let token = node.state().nexus.endpoints().key.sign(&token);
    let token = token.ok_or_else(|| {
        Error::Unavailable("the key of completion tokens is not known yet".into())
    })?;

    let links: Vec<_> = link::to_url(&back).into_iter().collect();
    let mut header = headers_to_send(std::mem::take(&mut record.header));
    header.insert(header::REQUEST_ID.into(), record.request_id.clone());
    header.insert(header::LINK.into(), link::header_value(&links));
    if let Some(left) = time_for_operation(&record, node.now().as_nanos()) {
        header
            .entry(header::OPERATION_TIMEOUT.into())
            .or_insert_with(|| header::write_timeout(left));
    }
    let start = StartOperationRequest {
        service: record.service,
        operation: record.operation,
        request_id: record.request_id,
        callback,
        payload: Some(record.input.unwrap_or_else(content::null)),
        callback_header: [(header::CALLBACK_TOKEN.to_owned(), token)].into(),
        links,
    };
    let variant = request::Variant::StartOperation(start);
    let result = call(node, caller, &target, header, variant).await;

    // The handler that gave the operation's token is recorded, since a cancellation may send the token only there.
    let has_token = matches!(result.result, Some(Outcome::Started(_)));
    Ok(AttemptResult {
        result,
        token_source: has_token.then(|| operation_token::source_at(&target.endpoint)),
    })
}

/// The stored headers of an operation, as a command would have left them. Those of an imported history were never
/// checked, and a handler believes what the reserved ones say about its caller.
fn headers_to_send(stored: BTreeMap<String, String>) -> BTreeMap<String, String> {
    stored
        .into_iter()
        .map(|(name, value)| (name.to_ascii_lowercase(), value))
        .filter(|(name, _)| !rules::is_reserved_nexus_header(name))
        .collect()
}

/// The handler that a call to this endpoint asks, for its completion token.
fn handler_of(endpoint: &Endpoint, callback_url: &str) -> Handler {
    if endpoint.url.is_empty() {
        Handler::Namespace {
            id: endpoint.namespace_id.clone(),
            has_http_callback: callback_url != SYSTEM_CALLBACK,
        }
    } else {
        Handler::External
    }
}

/// The URL to which the handler is to send an asynchronous result. None if this node has none that others can reach.
fn callback_url<R: Runtime>(
    node: &Node<R>,
    caller: &Namespace,
    endpoint: &Endpoint,
) -> Option<String> {
    let config = &node.config().nexus;
    let settings = config.settings.get();
    if endpoint.url.is_empty() && settings.uses_system_callback {
        return Some(SYSTEM_CALLBACK.into());
    }
    settings.callback_url(caller, config.own_origin.as_deref())
}

/// How long the handler has once it has started the operation. None if the operation has no such timeout, or it has passed.
fn time_for_operation(record: &NexusOperationRecord, now_ns: i64) -> Option<Duration> {
    // A timeout of 0 is not set.
    let left_of_schedule_to_close = (record.schedule_to_close_ns != 0).then(|| {
        let due_ns = record
            .scheduled_ns
            .saturating_add(record.schedule_to_close_ns);
        due_ns.saturating_sub(now_ns)
    });
    let start_to_close = (record.start_to_close_ns != 0).then_some(record.start_to_close_ns);

    let limits = [left_of_schedule_to_close, start_to_close];
    limits.into_iter().flatten().min().and_then(span)
}

/// Makes one attempt to send an operation's cancellation to its handler.
pub(super) async fn cancel<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    record: NexusOperationRecord,
) -> Result<NexusResult, Error> {
    // Fails the cancellation for good without sending it, and writes an audit line.
    let withhold = |reason: &str| {
        owner.audit_denial(node, CANCEL_METHOD, &record.endpoint, reason);
        result(Outcome::Failed(handler_error(UNAUTHORIZED, reason)))
    };

    // A handler cancels whatever a token names, so it gets back only the tokens that it gave to this caller.
    if operation_token::is_unverified(&record.token) {
        sometimes!("nexus: cancellation with an imported token withheld");
        return Ok(withhold(UNVERIFIED_TOKEN));
    }
    let target = match target_of(node, owner, CANCEL_METHOD, &record).await? {
        Ok(target) => target,
        Err(outcome) => return Ok(result(outcome)),
    };
    let source = record.token_source.as_ref();
    if !operation_token::may_return_to(source, &target.endpoint) {
        // The refusal is final, so it must not rest on a stale copy of the endpoint.
        endpoints::catch_up(node).await?;
        if endpoint_of(node, &record).as_ref() != Some(&target.endpoint) {
            return Err(Error::Unavailable("the endpoint has just changed".into()));
        }
        return Ok(withhold(OTHER_HANDLER));
    }

    let variant = server::cancel_request(&record.service, &record.operation, &record.token);
    let header = headers_to_send(record.header);
    Ok(call(node, owner.namespace, &target, header, variant).await)
}

/// Sends a request to an endpoint, which is a task queue of this cluster or another server, and returns the handler's response.
async fn call<R: Runtime>(
    node: &Node<R>,
    caller: &Namespace,
    Target { endpoint, timeout }: &Target,
    mut header: BTreeMap<String, String>,
    variant: request::Variant,
) -> NexusResult {
    let is_start = matches!(variant, request::Variant::StartOperation(_));
    let size_max = result_size_max(node, &caller.id);

    header.insert(header::USER_AGENT.into(), header::SERVER_AGENT.into());
    header.insert(
        header::REQUEST_TIMEOUT.into(),
        header::write_timeout(*timeout),
    );
    let mut request = Request {
        header,
        variant: Some(variant),
        ..Request::default()
    };

    // The workflow gets Temporal's message, which names no limit.
    let too_large = || {
        tracing::warn!(component = "nexus", namespace = %caller.name, size_max, "a Nexus result is above limit.blobSize.error");
        final_call_error(HttpError::TooLarge.to_string())
    };

    // An endpoint without a URL is a task queue of this cluster.
    let mut outcome = if endpoint.url.is_empty() {
        if let Some(refusal) = refusal_of_large_input(node, endpoint, &request) {
            return result(refusal);
        }
        prepare_for_worker(&mut request, endpoint, is_start);
        let queue = tasks::queue(&endpoint.namespace_id, &endpoint.task_queue);
        let reply = tasks::dispatch(node, queue, request, *timeout).await;
        worker::result_of(reply, is_start)
    } else {
        sometimes!("nexus: external endpoint called");
        let mut http_request = match client::write_request(&endpoint.url, &request) {
            Ok(http_request) => http_request,
            Err(why) => return result(final_call_error(why)),
        };
        http_request
            .extensions_mut()
            .insert(WithCredentials::Endpoint);
        match send(node, http_request, size_max, *timeout).await {
            Ok(response) => client::read_response(&response, is_start),
            Err(HttpError::Transport(why)) => return result(call_error(why)),
            Err(HttpError::TooLarge) => return result(too_large()),
        }
    };

    limit_size(&mut outcome.result, size_max, |_| too_large());
    outcome
}

/// The failure of a start whose input exceeds the limit of the handler's namespace. None for any other request.
fn refusal_of_large_input<R: Runtime>(
    node: &Node<R>,
    endpoint: &Endpoint,
    request: &Request,
) -> Option<Outcome> {
    let Some(request::Variant::StartOperation(start)) = &request.variant else {
        return None;
    };
    let size = prost::Message::encoded_len(start.payload.as_ref()?);
    let max = result_size_max(node, &endpoint.namespace_id);
    if size <= max {
        return None;
    }

    let text = format!(
        "input exceeds size limit: it has {size} bytes, and the limit of the handler's namespace is {max}"
    );
    Some(Outcome::Failed(handler_error(BAD_REQUEST, text)))
}

/// Adds what a worker would see if the request had come over HTTP.
fn prepare_for_worker(request: &mut Request, endpoint: &Endpoint, is_start: bool) {
    request.capabilities = Some(request::Capabilities {
        temporal_failure_responses: is_start,
    });
    if !is_start {
        request.header.insert("content-length".into(), "0".into());
    }
    request.endpoint.clone_from(&endpoint.name);
}
