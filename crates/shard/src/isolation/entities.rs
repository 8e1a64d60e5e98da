//! Which entities a command is about. Most commands have one; those of timers, messages and namespace deletion have a part for each of many.

use std::collections::BTreeSet;

use mainstay_api::log::{AcknowledgedMessage, Command, command::Op};
use mainstay_api::record::EntityMessage;
use mainstay_engine::{EntityKey, MessageId};
use mainstay_storage::StorageError;

use crate::overlay::Overlay;

/// Decides whether the parts of an entity stay in a command.
pub(super) type Keep<'a> = dyn FnMut(EntityKey) -> Result<bool, StorageError> + 'a;

/// Builds an entity's key.
pub(super) fn key(namespace_id: &str, workflow_id: &str) -> EntityKey {
    EntityKey {
        namespace_id: namespace_id.to_owned(),
        workflow_id: workflow_id.to_owned(),
    }
}

/// Removes from a command the parts of the entities that `keep` rejects, and returns their former positions. None if the
/// command is not of a kind that has parts.
pub(super) fn retain(
    overlay: &Overlay<'_>,
    command: &mut Command,
    keep: &mut Keep<'_>,
) -> Result<Option<Vec<usize>>, StorageError> {
    let removed = match &mut command.op {
        Some(Op::FireTimers(fire)) => filter(&mut fire.rows, |row| {
            keep(key(&row.namespace_id, &row.workflow_id))
        }),
        Some(Op::DeliverMessages(delivery)) => filter(&mut delivery.messages, |message| {
            keep(key(&message.namespace_id, &message.workflow_id))
        }),
        Some(Op::AcknowledgeMessages(acknowledged)) => {
            filter(&mut acknowledged.messages, |message| {
                sender(overlay, message)?.map_or(Ok(true), &mut *keep)
            })
        }
        Some(Op::EraseRuns(erase)) => filter(&mut erase.executions, |execution| {
            keep(key(&command.namespace_id, &execution.workflow_id))
        }),
        _ => return Ok(None),
    };
    removed.map(Some)
}

/// The entities that a command names. A command for the shard itself names the entity with an empty workflow id.
pub(super) fn named_by(
    overlay: &Overlay<'_>,
    command: &Command,
) -> Result<BTreeSet<EntityKey>, StorageError> {
    let mut named = BTreeSet::new();
    // `retain` is used only to visit the parts.
    let removed = retain(overlay, &mut command.clone(), &mut |entity| {
        named.insert(entity);
        Ok(true)
    })?;

    Ok(if removed.is_some() {
        named
    } else {
        [EntityKey::of(command)].into()
    })
}

/// Like `Vec::retain` with a predicate that may fail. Returns the former positions of the removed parts, in order.
fn filter<T>(
    parts: &mut Vec<T>,
    mut keep: impl FnMut(&T) -> Result<bool, StorageError>,
) -> Result<Vec<usize>, StorageError> {
    let mut removed = Vec::new();
    for (position, part) in parts.iter().enumerate() {
        if !keep(part)? {
            removed.push(position);
        }
    }

    let mut positions = 0..;
    parts.retain(|_| {
        positions
            .next()
            .is_some_and(|position| removed.binary_search(&position).is_err())
    });
    Ok(removed)
}

/// The entity that sent a message, if the message is still in the outbox.
fn sender(
    overlay: &Overlay<'_>,
    message: &AcknowledgedMessage,
) -> Result<Option<EntityKey>, StorageError> {
    let Ok(source_slot) = u16::try_from(message.source_slot) else {
        return Ok(None);
    };

    let row = overlay.keys.message(MessageId {
        source_slot,
        sequence: message.sequence,
    });
    let stored: Option<EntityMessage> = overlay.record(&row, "a message")?;
    Ok(stored.map(|stored| EntityKey {
        namespace_id: stored.source_namespace_id,
        workflow_id: stored.source_workflow_id,
    }))
}
