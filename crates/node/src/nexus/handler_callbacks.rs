//! One attempt to bring a callback to a Nexus handler on a worker.
//!
//! The task queue is always one of the callback's own namespace, so this needs no allowlist and no endpoint.

use mainstay_api::log::NexusCompletion;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::temporal::common::v1::callback::NexusHandler;
use mainstay_base::sometimes;
use mainstay_nexus::handler_callback::{self, HandlerCallback};
use mainstay_runtime::Runtime;
use prost::Message;

use crate::nexus::{CALL_TIMEOUT, CallOwner, result_size_max, tasks};
use crate::node::Node;

/// Makes one attempt to deliver the completion of a workflow, an update or an activity.
pub(super) async fn deliver<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    handler: NexusHandler,
    completion: NexusCompletion,
    request_id: String,
) -> Outcome {
    let outcome = completion.outcome.unwrap_or_default();
    let callback = HandlerCallback {
        service: &handler.service,
        operation: &handler.operation,
        request_id,
        links: outcome.links,
        input: handler_callback::input(outcome.result, handler.source_context),
    };
    call(node, owner, &handler.task_queue_name, callback).await
}

/// Has a worker that polls `task_queue` handle a callback.
pub(super) async fn call<R: Runtime>(
    node: &Node<R>,
    owner: CallOwner<'_>,
    task_queue: &str,
    callback: HandlerCallback<'_>,
) -> Outcome {
    sometimes!("nexus: callback offered to a worker");
    let queue = tasks::queue(&owner.namespace.id, task_queue);
    let reply = tasks::dispatch(node, queue, callback.into_request(), CALL_TIMEOUT.get()).await;

    // A worker chooses the size of its failure, and the outcome goes into the log.
    let mut outcome = handler_callback::outcome_of(reply);
    if let Outcome::Failed(failure) | Outcome::Retryable(failure) = &mut outcome
        && failure.encoded_len() > result_size_max(node, &owner.namespace.id)
    {
        *failure = mainstay_engine::failures::truncated(failure);
    }
    outcome
}
