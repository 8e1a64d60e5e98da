//! A namespace that is held for a migration. Its timers and messages wait, and only the migration's commands change its entities.

use std::sync::Arc;

use mainstay_api::log::{Command, PutNamespace, command::Op};
use mainstay_api::migration::IDENTITY;
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::NamespaceState::Deleted;
use mainstay_base::sometimes;
use mainstay_engine::{Error, Store, ensure_not_held};
use mainstay_storage::StorageError;

use crate::apply::Effect;
use crate::corrupt;
use crate::overlay::Overlay;

/// Reads the shard's copy of a namespace's record.
fn namespace(
    overlay: &Overlay<'_>,
    id: &str,
) -> Result<Option<Arc<NamespaceRecord>>, StorageError> {
    overlay
        .namespace(id)
        .map_err(|fault| corrupt("apply", fault))
}

/// Whether a namespace's timers and messages must wait. Those of a deleted namespace must drain, even if it was held.
pub(super) fn is_held(overlay: &Overlay<'_>, namespace_id: &str) -> Result<bool, StorageError> {
    let record = namespace(overlay, namespace_id)?;
    Ok(record.is_some_and(|record| record.is_held() && record.state() != Deleted))
}

/// Refuses a command for an entity of a namespace that is held (frozen for a migration), unless the command is allowed
/// during a hold or has `force`. Call this before the command is applied.
///
/// It may change the command: it drops the waiting polls that would get the command's new tasks, and corrects a
/// namespace record that has an outdated migration state.
pub(super) fn admit(
    overlay: &Overlay<'_>,
    command: &mut Command,
    effects: &mut Vec<Effect>,
) -> Result<Result<(), Error>, StorageError> {
    if let Some(Op::PutNamespace(PutNamespace {
        namespace: Some(new),
    })) = &mut command.op
    {
        let Some(old) = namespace(overlay, &new.id)? else {
            return Ok(Ok(()));
        };
        keep_newer_migration(&old, new);

        // The leader must now take up the timers and messages that have waited.
        if old.is_held() && !new.is_held() {
            effects.push(Effect::Resumed);
        }
    }

    let is_for_entity = !command.workflow_id.is_empty();
    if !is_for_entity {
        return Ok(Ok(()));
    }
    let Some(held) = namespace(overlay, &command.namespace_id)?.filter(|record| record.is_held())
    else {
        return Ok(Ok(()));
    };

    // Not even an allowed command may start a task for a worker.
    command.reserved_polls.clear();

    let is_allowed = is_allowed_while_held(command, &held);
    sometimes!(
        !is_allowed,
        "migration: command refused in a held namespace"
    );
    if is_allowed || command.force {
        return Ok(Ok(()));
    }
    Ok(ensure_not_held(&held))
}

/// Keeps the stored migration state if `new` has an older one. Updates can overtake each other, and an old one must neither lift a hold nor
/// bring it back.
fn keep_newer_migration(old: &NamespaceRecord, new: &mut NamespaceRecord) {
    let version =
        |record: &NamespaceRecord| record.migration.as_ref().map(|migration| migration.version);
    if version(new) < version(old) {
        new.migration.clone_from(&old.migration);
    }
}

/// Whether a command is one that a migration needs, or one that erases an entity of a held namespace which was deleted.
fn is_allowed_while_held(command: &Command, held: &NamespaceRecord) -> bool {
    match &command.op {
        // Clients send these too, so the migration is recognized by its identity.
        Some(Op::StartStandaloneActivity(start)) => start
            .request
            .as_ref()
            .is_some_and(|request| request.identity == IDENTITY),
        Some(Op::DeleteSchedule(delete)) => delete.identity == IDENTITY,

        Some(Op::ImportCopy(_) | Op::DeleteStandaloneActivity(_) | Op::EndNexusAttempt(_)) => true,
        Some(Op::EraseEntity(_) | Op::DeleteNexusOperation(_)) => held.state() == Deleted,
        _ => false,
    }
}
