//! One attempt to tell a callback how its workflow has ended: an operation of this cluster, or another server.

use mainstay_api::log::NexusCompletion;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::temporal::common::v1::{Payload, callback};
use mainstay_base::sometimes;
use mainstay_nexus::address::SYSTEM_CALLBACK;
use mainstay_nexus::failure::final_call_error;
use mainstay_nexus::failure::{BAD_REQUEST, handler_error};
use mainstay_nexus::server::{Refusal, Route, bad_request, check_token};
use mainstay_nexus::{completion, content, header};
use mainstay_runtime::Runtime;
use mainstay_runtime::http_client::WithCredentials;

use crate::nexus::{CALL_TIMEOUT, completions, limit_size, result_size_max, send};
use crate::node::Node;

/// A response says at most why it refuses.
const RESPONSE_SIZE_MAX: usize = 64 << 10;

pub(super) async fn deliver<R: Runtime>(
    node: &Node<R>,
    target: callback::Nexus,
    mut completion: NexusCompletion,
    close_ns: i64,
) -> Outcome {
    if let Some(Outcome::Completed(payload)) =
        &mut completion.outcome.get_or_insert_default().result
        && *payload == Payload::default()
    {
        *payload = content::null();
    }
    if target.url == SYSTEM_CALLBACK {
        let delivered = deliver_here(node, &target, completion).await;
        return delivered.map_or_else(
            |refusal| completion::refused(&refusal),
            |()| Outcome::Accepted(true),
        );
    }
    // The allowlist may have changed since the workflow began. It is retried, so that the result is not lost to a mistake in a setting.
    if let Err(why) = node
        .state()
        .nexus
        .endpoints()
        .check_callback(&target.url, &node.config().nexus.settings.get())
    {
        return completion::undelivered(why);
    }
    sometimes!("nexus: callback sent over HTTP");
    match completion::write_request(&target.url, &target.header, &completion, close_ns) {
        Ok(request) => match send(
            node,
            with_credentials(request),
            RESPONSE_SIZE_MAX,
            CALL_TIMEOUT.get(),
        )
        .await
        {
            Ok(response) => completion::read_response(&response),
            Err(error) => completion::undelivered(error.to_string()),
        },
        Err(why) => completion::refused(&handler_error(BAD_REQUEST, why)),
    }
}

/// Users choose the URL. On another route of that server they could act with this server's identity.
fn with_credentials(mut request: http::Request<bytes::Bytes>) -> http::Request<bytes::Bytes> {
    let path = request.uri().path();
    // The client reads a backslash as a slash.
    if matches!(Route::of(path), Some(Route::Callback(_))) && !path.contains('\\') {
        request.extensions_mut().insert(WithCredentials::Completion);
    }
    request
}

async fn deliver_here<R: Runtime>(
    node: &Node<R>,
    target: &callback::Nexus,
    mut completion: NexusCompletion,
) -> Result<(), Refusal> {
    let value = |name: &str| target.header.get(name).cloned().unwrap_or_default();
    let operation = completions::operation_of(node, &value(header::CALLBACK_TOKEN)).await?;
    completion.token = value(header::OPERATION_TOKEN);
    check_token(&completion.token).map_err(bad_request)?;
    let outcome = &mut completion.outcome.get_or_insert_default().result;

    // The handler's namespace may have a higher limit. If the completion were refused, the caller would wait for ever.
    let max = result_size_max(node, &operation.namespace_id);
    limit_size(outcome, max, |size| {
        final_call_error(format!(
            "the result has {size} bytes, and the limit of this namespace is {max}"
        ))
    });
    completions::complete(node, operation, completion)
        .await
        .map_err(completions::refusal_of)
}
