//! Which entities a command is about. Most commands have one; those of timers, messages and namespace deletion have a part for each of many.

use std::collections::BTreeSet;

use mainstay_api::log::{AcknowledgedMessage, Command, command::Op};
use mainstay_api::record::EntityMessage;
use mainstay_engine::{EntityKey, MessageId};
use mainstay_storage::StorageError;

use crate::overlay::Overlay;

/// Decides whether the parts of an entity stay in a command.
pub(super) type Keep<'a> = dyn FnMut(EntityKey) -> Result<bool, StorageError> + 'a;

pub(super) fn key(namespace_id: &str, workflow_id: &str) -> EntityKey {
    EntityKey {
        namespace_id: namespace_id.to_owned(),
        workflow_id: workflow_id.to_owned(),
    }
}

/// Removes the parts of some entities from a command, and returns the places that they had. None if the command has no parts.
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

/// All entities of a command. One that is for the shard itself has the entity without a workflow id.
pub(super) fn named_by(
    overlay: &Overlay<'_>,
    command: &Command,
) -> Result<BTreeSet<EntityKey>, StorageError> {
    let mut named = BTreeSet::new();
    let has_parts = retain(overlay, &mut command.clone(), &mut |entity| {
        named.insert(entity);
        Ok(true)
    })?;
    Ok(if has_parts.is_some() {
        named
    } else {
        [EntityKey::of(command)].into()
    })
}

fn filter<T>(
    parts: &mut Vec<T>,
    mut keep: impl FnMut(&T) -> Result<bool, StorageError>,
) -> Result<Vec<usize>, StorageError> {
    let mut removed = Vec::new();
    for (at, part) in parts.iter().enumerate() {
        if !keep(part)? {
            removed.push(at);
        }
    }
    let mut places = 0..;
    parts.retain(|_| {
        places
            .next()
            .is_some_and(|at| removed.binary_search(&at).is_err())
    });
    Ok(removed)
}

/// Who sent a message, if it is still in the outbox.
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
    let sent: Option<EntityMessage> = overlay.record(&row, "a message")?;
    Ok(sent.map(|sent| EntityKey {
        namespace_id: sent.source_namespace_id,
        workflow_id: sent.source_workflow_id,
    }))
}
