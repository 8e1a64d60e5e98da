//! One attempt to bring the notice of a run's close to its namespace's target.
//!
//! The target and the secret are looked up for each attempt, so a corrected URL or a new secret also holds for the backlog.

use mainstay_api::close_rules::{self, Data, Notice, SECRET, Target};
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_base::sometimes;
use mainstay_nexus::failure::final_call_error;
use mainstay_nexus::handler_callback::HandlerCallback;
use mainstay_nexus::notice_secret::Secrets;
use mainstay_nexus::{completion, notice};
use mainstay_runtime::Runtime;
use prost::Message;

use crate::nexus::callbacks::{RESPONSE_SIZE_MAX, check_allowlist};
use crate::nexus::{CALL_TIMEOUT, CallOwner, handler_callbacks, send};
use crate::node::Node;

/// About how much memory the message of a notice takes, in bytes.
pub(super) fn message_bytes(notice: &Notice) -> usize {
    let result_bytes = notice.result.as_ref().map_or(0, Message::encoded_len);
    let failure_bytes = notice.failure.as_ref().map_or(0, Message::encoded_len);
    result_bytes + failure_bytes
}

/// Whether a notice needs a connection to another server. `data` is that of its namespace.
pub(super) fn is_external(data: &Data) -> bool {
    matches!(close_rules::target(data), Some(Target::Url(_)))
}

/// Makes one attempt to deliver a notice. `data` is that of its namespace.
pub(super) async fn deliver<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    notice: Notice,
    data: &Data,
) -> Outcome {
    match close_rules::target(data) {
        None => final_call_error("the namespace no longer has a target for notices"),
        Some(Target::Url(url)) => deliver_over_http(node, owner, url, &notice, data).await,
        Some(Target::Handler {
            task_queue,
            service,
            operation,
        }) => {
            let callback = HandlerCallback {
                service,
                operation,
                request_id: notice.id(),
                links: vec![notice.link.clone()],
                input: notice::handler_input(notice),
            };
            let outcome = handler_callbacks::call(node, owner, task_queue, callback).await;
            notice::retry_handler_errors(outcome)
        }
    }
}

/// Signs a notice and sends it, if the allowlist permits that. It never carries the operator's credentials.
async fn deliver_over_http<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    url: &str,
    notice: &Notice,
    data: &Data,
) -> Outcome {
    if let Err(why) = check_allowlist(node, owner, notice::AUDIT_METHOD, url) {
        return completion::undelivered(why);
    }
    // Only a release that did not know these keys can have stored a URL without a valid secret.
    let Some(secrets) = close_rules::value(data, SECRET).and_then(Secrets::parse) else {
        return completion::undelivered(format!("the namespace has no valid {SECRET}"));
    };

    // The receiver compares this time with its own clock, so it is not that of the shard.
    let (sent_s, _) = R::wall_clock().to_parts();
    let request = match notice::write_request(url, notice, &secrets, sent_s) {
        Ok(request) => request,
        Err(why) => return completion::undelivered(why),
    };

    sometimes!("notices: sent over HTTP");
    match send(node, request, RESPONSE_SIZE_MAX, CALL_TIMEOUT.get()).await {
        Ok(response) => notice::read_response(response.status()),
        Err(error) => completion::undelivered(error.to_string()),
    }
}
