//! Completions of asynchronous operations, from handlers in this cluster or over HTTP.

use mainstay_api::log::command::Op;
use mainstay_api::log::{
    Command, CompleteNexusOperation, NexusCompletion, NexusOperationReference,
};
use mainstay_engine::Error;
use mainstay_nexus::failure::{self, handler_error};
use mainstay_nexus::server::Refusal;
use mainstay_nexus::token::CompletionToken;
use mainstay_runtime::Runtime;

use crate::metadata::endpoints;
use crate::nexus::{result_size_max, size_of};
use crate::node::Node;
use crate::routing::command_entry;

/// Decodes a completion token. None if this cluster has not signed it.
pub(crate) async fn verify_token<R: Runtime>(
    node: &Node<R>,
    token: &str,
) -> Result<Option<CompletionToken>, Error> {
    // The key never changes. A node that has not applied it yet must not refuse a token for good.
    if !node.state().nexus.endpoints().key.exists() {
        endpoints::catch_up(node).await?;
    }
    Ok(node.state().nexus.endpoints().key.verify(token))
}

/// Stores the outcome of an asynchronous operation in the entity that has started it. The caller must have verified the token.
pub(crate) async fn complete<R: Runtime>(
    node: &Node<R>,
    operation: NexusOperationReference,
    completion: NexusCompletion,
) -> Result<(), Error> {
    let outcome = completion
        .outcome
        .as_ref()
        .and_then(|outcome| outcome.result.as_ref());
    if size_of(outcome) > result_size_max(node, &operation.namespace_id) {
        return Err(Error::invalid("invalid result content"));
    }

    let namespace_id = operation.namespace_id.clone();
    let workflow_id = operation.entity_id.clone();
    let op = Op::CompleteNexusOperation(CompleteNexusOperation {
        operation: Some(operation),
        completion: Some(completion),
    });
    let command = Command {
        namespace_id,
        workflow_id,
        op: Some(op),
        ..Command::default()
    };
    command_entry::run(node, command).await.map(drop)
}

/// An error as a handler error. Senders give up after a final one, so only what can never succeed is final.
#[must_use]
pub fn refusal_of(error: Error) -> Refusal {
    let kind = match error {
        Error::NotFound(_) | Error::NamespaceNotFound(_) => failure::NOT_FOUND,
        Error::InvalidArgument(_) => failure::BAD_REQUEST,
        Error::ResourceExhausted { .. } => failure::RESOURCE_EXHAUSTED,
        Error::DeadlineExceeded(_) => failure::UPSTREAM_TIMEOUT,
        Error::Internal(_) | Error::Discarded => failure::INTERNAL,
        _ => failure::UNAVAILABLE,
    };
    handler_error(kind, error.to_string()).into()
}
