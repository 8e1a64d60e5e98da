//! Which limits a leader puts into an entry.

use std::collections::BTreeSet;

use mainstay_api::log::ReceiverLimits;
use mainstay_api::record::EntityMessage;
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_base::limits::GRPC_MESSAGE_SIZE_MAX;
use mainstay_base::{Limits, features};
use mainstay_engine::Error;
use mainstay_runtime::Runtime;
use prost::Message;

use crate::node::Node;

/// The limits of a namespace at a feature level. An entry without a namespace, such as a delivery of messages, may concern
/// any, and gets the largest sizes.
pub(crate) fn of_namespace<R: Runtime>(node: &Node<R>, namespace_id: &str, level: u32) -> Limits {
    let server = node.config().limits.get();
    let overrides = &node.config().namespace_limits;

    let limits = match overrides.largest() {
        None => server,
        Some(largest) if namespace_id.is_empty() => server.or_larger(&largest),
        Some(_) => node
            .state()
            .registry
            .by_id(namespace_id)
            .and_then(|namespace| overrides.get(&namespace.name))
            .unwrap_or(server),
    };
    limits.at_level(level)
}

/// The limits of each namespace that `messages` go to. Empty if those of the entry are right for all of them, or if the
/// feature level cannot carry any.
pub(crate) fn of_receivers<R: Runtime>(
    node: &Node<R>,
    messages: &[EntityMessage],
    level: u32,
) -> Vec<ReceiverLimits> {
    let has_overrides = node.config().namespace_limits.largest().is_some();
    if !has_overrides || level < features::CONFIGURED_RUN_LIMITS {
        return Vec::new();
    }

    let namespace_ids: BTreeSet<&str> = messages
        .iter()
        .map(|message| message.namespace_id.as_str())
        .collect();
    namespace_ids
        .into_iter()
        .map(|id| ReceiverLimits::new(id, &of_namespace(node, id, level)))
        .collect()
}

/// Refuses a workflow task completion that is above this leader's size limit, and that a node with other settings has
/// let in. Applied under the limits here, it would end its workflow.
pub(crate) fn admit_completion<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    request: &RespondWorkflowTaskCompletedRequest,
) -> Result<(), Error> {
    // The frontend may have added the namespace's name to a request that was at the limit. The 3 bytes are for the
    // tag and the length of that field.
    let size = request
        .encoded_len()
        .saturating_sub(request.namespace.len() + 3);
    if size <= GRPC_MESSAGE_SIZE_MAX {
        return Ok(());
    }

    let level = node.level().now();
    let max = of_namespace(node, namespace_id, level).worker_response_size_max();
    if size <= max {
        return Ok(());
    }

    Err(Error::FailedPrecondition(format!(
        "the completion of the workflow task has {size} bytes, and the limit is {max} on the node that leads its shard, at \
         feature level {level}; give all nodes the same limit.blobSize.error and system.transactionSizeLimit"
    )))
}
