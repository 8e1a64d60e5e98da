//! What happens when this node gains or loses the leadership of a group.
//!
//! A leader's memory is made from the group's rows, once the first entry of the leader's term is applied. From then on
//! the effects of applied entries change the memory, too. Both may report the same task or message, which is then kept
//! once. When the leadership ends, the calls that wait here go to the next leader (`routing::leader_calls`).

use mainstay_base::{Slot, sometimes};
use mainstay_consensus::Leadership;
use mainstay_engine::MessageId;
use mainstay_runtime::{Runtime, Select2, select2};
use mainstay_shard::slot_of_task;
use mainstay_storage::StorageError;

use crate::groups;
use crate::node::Node;
use crate::queues::offers::offer_rows;

/// This node leads the group and has applied an entry of its own term. Takes up the tasks and messages in the group's
/// rows.
pub(crate) fn gain<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StorageError> {
    // If this node's clock was far behind when it started, the group's time would stand still otherwise.
    if let Ok(shard) = node.shard(group) {
        node.has_seen(shard.now()?);
    }
    node.state().set_leads(group, true, node.now());
    offer_rows(node, group)?;
    load_outbox(node, group)
}

/// Loads the ids of all messages that a group must deliver.
pub(crate) fn load_outbox<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StorageError> {
    let (Ok(shard), serving) = (node.shard(group), node.state().serving(group)) else {
        return Ok(());
    };
    shard.messages(&mut |message| {
        if let Ok(source_slot) = u16::try_from(message.source_slot)
            && serving.serves(source_slot)
        {
            let id = MessageId {
                source_slot,
                sequence: message.sequence,
            };
            let slot = Slot::of(&message.namespace_id, &message.workflow_id).get();
            node.state().message_added(group, id, slot);
        }
        true
    })?;
    if let Some(state) = node.state().group(group) {
        state.outbox.loaded();
    }
    Ok(())
}

/// Takes up a group again that serves other slots than before. Tasks of slots that another group serves now are removed
/// from their queues.
fn regain<R: Runtime>(node: &Node<R>, group: u32) -> Result<(), StorageError> {
    let (Ok(shard), serving, now) = (node.shard(group), node.state().serving(group), node.now())
    else {
        return Ok(());
    };
    shard.tasks(&mut |row| {
        if !serving.serves(slot_of_task(&row)) {
            sometimes!("split: task of a moved slot retracted");
            node.state().task_removed(group, &row, now);
        }
        true
    })?;
    gain(node, group)
}

/// Acts on changes of a group's leader and slots until the node stops.
pub(crate) async fn follow<R: Runtime>(node: Node<R>, group: u32) {
    let Ok(followed) = node.group(group).cloned() else {
        return;
    };
    let Some(state) = node.state().group(group) else {
        return;
    };
    if let Select2::Second(()) = select2(node.0.clock.until_checked(), node.stopping()).await {
        return;
    }
    // A single node has taken up its first groups already.
    let mut known = if state.leads() {
        followed.leadership()
    } else {
        Leadership::default()
    };
    while !node.is_stopped() {
        let either = select2(
            followed.leadership_after(known),
            state.serves_other_slots.notified(),
        );
        let Select2::First(either) = select2(either, node.stopping()).await else {
            return;
        };
        let Select2::First(next) = either else {
            if known.leading
                && !node.state().leads(group)
                && let Err(error) = regain(&node, group)
            {
                groups::cannot_read(&node, group, &error);
            }
            continue;
        };
        if (node.state().leads(group) || state.is_reloading())
            && (!next.leading || next.term != known.term)
        {
            node.state().set_leads(group, false, node.now());
            tracing::info!(
                component = "shard",
                "shard-id" = group,
                term = next.term,
                "lost leadership"
            );
        }
        if next.leading
            && !node.state().leads(group)
            && let Err(error) = if state.is_reloading() {
                regain(&node, group)
            } else {
                gain(&node, group)
            }
        {
            groups::cannot_read(&node, group, &error);
        }
        if next.leading && !(known.leading && known.term == next.term) {
            tracing::info!(
                component = "shard",
                "shard-id" = group,
                term = next.term,
                "leads"
            );
        }
        known = next;
    }
}
