//! A namespace that is held for a migration. All its entities are isolated, and only the migration changes them.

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

fn namespace(
    overlay: &Overlay<'_>,
    id: &str,
) -> Result<Option<Arc<NamespaceRecord>>, StorageError> {
    overlay
        .namespace(id)
        .map_err(|fault| corrupt("apply", fault))
}

/// Whether timers and messages wait. Those of a deleted namespace must drain.
pub(super) fn is_held(overlay: &Overlay<'_>, namespace_id: &str) -> Result<bool, StorageError> {
    Ok(namespace(overlay, namespace_id)?.is_some_and(|it| it.is_held() && it.state() != Deleted))
}

/// Refuses a command for an entity of a held namespace, and notices the end of a hold.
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
        // Revisions can overtake each other. An old one must neither lift a hold nor bring it back.
        let version = |record: &NamespaceRecord| record.migration.as_ref().map(|it| it.version);
        if version(new) < version(&old) {
            new.migration.clone_from(&old.migration);
        }
        effects.extend((old.is_held() && !new.is_held()).then_some(Effect::Resumed));
    }
    if command.workflow_id.is_empty() {
        return Ok(Ok(()));
    }
    let Some(held) = namespace(overlay, &command.namespace_id)?.filter(|it| it.is_held()) else {
        return Ok(Ok(()));
    };
    command.reserved_polls.clear();
    let is_allowed = match &command.op {
        Some(Op::StartStandaloneActivity(start)) => start
            .request
            .as_ref()
            .is_some_and(|it| it.identity == IDENTITY),
        Some(Op::DeleteSchedule(delete)) => delete.identity == IDENTITY,
        Some(Op::ImportCopy(_) | Op::DeleteStandaloneActivity(_) | Op::EndNexusAttempt(_)) => true,
        Some(Op::EraseEntity(_) | Op::DeleteNexusOperation(_)) => held.state() == Deleted,
        _ => false,
    };
    sometimes!(
        !is_allowed,
        "migration: command refused in a held namespace"
    );
    Ok(if is_allowed || command.force {
        Ok(())
    } else {
        ensure_not_held(&held)
    })
}
