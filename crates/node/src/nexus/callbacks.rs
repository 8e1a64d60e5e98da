//! One attempt to tell a callback how its workflow has ended: an operation of this cluster, or another server.
//!
//! The callback's URL and headers were written by a user, and the server sends them with its own authority. So each
//! attempt checks that the callback's namespace may do what the callback does.

use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{NexusCompletion, NexusOperationReference};
use mainstay_api::temporal::common::v1::{Payload, callback};
use mainstay_base::sometimes;
use mainstay_nexus::address::{SYSTEM_CALLBACK, is_completion_path};
use mainstay_nexus::completion::{AUDIT_METHOD, INVALID_TOKEN};
use mainstay_nexus::failure::{BAD_REQUEST, UNAUTHORIZED, final_call_error, handler_error};
use mainstay_nexus::server::{Refusal, bad_request, check_token};
use mainstay_nexus::{completion, content, header, redact};
use mainstay_runtime::Runtime;
use mainstay_runtime::http_client::WithCredentials;

use crate::nexus::{CALL_TIMEOUT, CallOwner, completions, limit_size, result_size_max, send};
use crate::node::Node;

/// The largest response to a callback. It says at most why it refuses.
pub(super) const RESPONSE_SIZE_MAX: usize = 64 << 10;

const NOT_THE_HANDLER: &str =
    "the callback token was given to another handler, and this namespace may not use it";
const REDACTED_CALLBACK: &str = "this callback lacks its credentials: it came with an imported history that was exported \
    with the role read";

/// Makes one attempt to deliver a completion to a callback. `owner` is the workflow or activity that has the callback,
/// and `close_ns` is when it closed.
pub(super) async fn deliver<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    target: callback::Nexus,
    mut completion: NexusCompletion,
    close_ns: i64,
) -> Outcome {
    // A workflow that has completed without a result is reported with a null payload.
    if let Some(Outcome::Completed(payload)) =
        &mut completion.outcome.get_or_insert_default().result
        && *payload == Payload::default()
    {
        *payload = content::null();
    }

    // A callback from an imported history may have lost its credentials to redaction, and cannot be delivered then.
    if redact::is_redacted_callback(&target) {
        return completion::refused(&bad_request(REDACTED_CALLBACK));
    }
    // `operation` is the operation of this cluster that the callback's token names, if it has such a token.
    let operation = match own_operation(node, owner, &target).await {
        Ok(operation) => operation,
        Err(refusal) => return completion::refused(&refusal),
    };

    // The system callback is a reserved URL for the operations of this cluster, which are completed without HTTP.
    if target.url != SYSTEM_CALLBACK {
        return deliver_over_http(node, owner, &target, &completion, close_ns).await;
    }
    let Some(operation) = operation else {
        owner.audit_denial(node, AUDIT_METHOD, SYSTEM_CALLBACK, INVALID_TOKEN);
        return completion::refused(&bad_request(INVALID_TOKEN));
    };
    match deliver_here(node, operation, &target, completion).await {
        Ok(()) => Outcome::Accepted(true),
        Err(refusal) => completion::refused(&refusal),
    }
}

/// The operation of this cluster that a callback would complete, if it has a token of this cluster.
///
/// Callbacks with an HTTP URL are checked too, since that URL may lead back to this cluster.
///
/// # Errors
/// If the token was given to another handler than the callback's namespace.
async fn own_operation<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    target: &callback::Nexus,
) -> Result<Option<NexusOperationReference>, Refusal> {
    // HTTP ignores the case of a header's name and the white space around its value, and imported callbacks are not
    // normalised.
    let tokens = target
        .header
        .iter()
        .filter(|(name, _)| name.eq_ignore_ascii_case(header::CALLBACK_TOKEN))
        .map(|(_, value)| value.trim());
    let is_system_callback = target.url == SYSTEM_CALLBACK;

    let mut operation = None;
    for token in tokens {
        let verified = completions::verify_token(node, token).await;
        let Some(token) = verified.map_err(completions::refusal_of)? else {
            continue;
        };
        if !token
            .handler
            .allows_callback_of(&owner.namespace.id, is_system_callback)
        {
            sometimes!("nexus: completion from another namespace than the handler's refused");
            let shown_url = redact::url(&target.url);
            owner.audit_denial(node, AUDIT_METHOD, &shown_url, NOT_THE_HANDLER);
            return Err(handler_error(UNAUTHORIZED, NOT_THE_HANDLER).into());
        }
        operation = Some(token.operation);
    }
    Ok(operation)
}

/// Sends a completion to the callback's URL, if the allowlist permits that.
async fn deliver_over_http<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    target: &callback::Nexus,
    completion: &NexusCompletion,
    close_ns: i64,
) -> Outcome {
    // The allowlist may have changed since the workflow began. A refusal is retried, so that the result is not lost to a mistake in a setting.
    if let Err(why) = check_allowlist(node, owner, AUDIT_METHOD, &target.url) {
        return completion::undelivered(why);
    }

    sometimes!("nexus: callback sent over HTTP");
    let mut request =
        match completion::write_request(&target.url, &target.header, completion, close_ns) {
            Ok(request) => request,
            Err(why) => return completion::refused(&handler_error(BAD_REQUEST, why)),
        };

    // Users choose the URL. So the operator's credentials are sent only to a completion route: on another route of
    // that server, users could act with this server's identity.
    if is_completion_path(request.uri().path()) {
        request.extensions_mut().insert(WithCredentials::Completion);
    }

    match send(node, request, RESPONSE_SIZE_MAX, CALL_TIMEOUT.get()).await {
        Ok(response) => completion::read_response(&response),
        Err(error) => completion::undelivered(error.to_string()),
    }
}

/// Checks that the owner's namespace may have a request sent to `url`. A refusal is audited as one of `method`.
pub(super) fn check_allowlist<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    method: &str,
    url: &str,
) -> Result<(), String> {
    let allowed = node.state().nexus.endpoints().check_delivery(
        url,
        &owner.namespace.id,
        &node.config().nexus.settings.get(),
    );
    let Err(why) = allowed else {
        return Ok(());
    };

    // The reason goes to logs and descriptions, so it must not quote the secret part of the URL.
    let shown_url = redact::url(url);
    let why = if shown_url == redact::REDACTED {
        "invalid url: it is malformed, or contains a user name".to_owned()
    } else {
        why.replace(url, &shown_url)
    };
    owner.audit_denial(node, method, &shown_url, &why);
    Err(why)
}

/// Completes an operation of this cluster directly.
async fn deliver_here<R: Runtime>(
    node: &Node<R>,
    operation: NexusOperationReference,
    target: &callback::Nexus,
    mut completion: NexusCompletion,
) -> Result<(), Refusal> {
    let operation_token = target.header.get(header::OPERATION_TOKEN);
    completion.token = operation_token.cloned().unwrap_or_default();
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
