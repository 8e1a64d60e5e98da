//! Offers the tasks in a group's rows to their queues.

use mainstay_runtime::Runtime;
use mainstay_shard::{METADATA_GROUP, slot_of_task};
use mainstay_storage::StorageError;

use crate::entities::speculative_tasks;
use crate::node::Node;

/// Offers all tasks of a group again, because their queues may have other owners now, or a workflow was resumed.
pub(crate) fn offer_again<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StorageError> {
    offer_rows(node, group)?;
    speculative_tasks::offer_speculative_again(node, group)
}

/// Offers every task row of a group. Those that are offered already are ignored.
pub(crate) fn offer_rows<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StorageError> {
    let (now, epoch) = (node.now(), node.state().dispatch.owners().epoch);
    let (Ok(shard), serving) = (node.shard(group), node.state().serving(group)) else {
        return Ok(());
    };
    if group != METADATA_GROUP {
        node.state().dispatch.doubt_permits(group, now);
    }
    shard.tasks(&mut |row| {
        if serving.serves_all() || serving.serves(slot_of_task(&row)) {
            node.state().task_added(group, row, now);
        }
        true
    })?;
    let shards = node.state().slots.placement().serving();
    if group != METADATA_GROUP {
        node.state()
            .dispatch
            .tell_all_offered(group, shards.len() as u32, epoch, now);
    }
    Ok(())
}
