//! Suspended entities, and what becomes of commands for them. An entity is *suspended* while its timers, messages and
//! tasks wait. Being *set aside* is one of three reasons for that:
//!
//! | an entity | commands of clients and workers | its timers, messages and tasks |
//! |---|---|---|
//! | is named by an unconfirmed discard | are refused with UNAVAILABLE | wait |
//! | is set aside | are tried | wait, until it is resumed, terminated or deleted |
//! | is in a held namespace | are refused with UNAVAILABLE | wait |
//!
//! Whatever waits keeps its row, so nothing is lost.

use mainstay_api::log::{Command, command::Op};
use mainstay_api::record::{
    DiscardsRecord, Done, MessageOutcome, SetAsideRecord, TaskRow, message_outcome::Outcome,
    task_row::Kind,
};
use mainstay_base::{Reason, Slot, features};
use mainstay_engine::{EntityKey, Error};
use mainstay_storage::StorageError;

use super::discard::discards;
use super::{entities, holds, purge};
use crate::apply::{Effect, Pass};
use crate::keys::after;
use crate::overlay::Overlay;
use crate::{Shard, decode};

/// What the row is called if it does not decode.
const WHAT: &str = "the mark of a workflow that is set aside";

/// The outcome of a message whose destination is suspended. Its sender keeps it, and tries again later.
pub(crate) const DEFERRED: MessageOutcome = MessageOutcome {
    outcome: Some(Outcome::Deferred(Done {})),
};

/// Whether a message was not executed, because its destination is suspended.
#[must_use]
pub fn is_deferred(outcome: &MessageOutcome) -> bool {
    *outcome == DEFERRED
}

/// Whether the server proposes a command by itself, again and again until it is applied.
#[must_use]
pub fn is_background(command: &Command) -> bool {
    matches!(
        command.op,
        Some(
            Op::FireTimers(_)
                | Op::DeliverMessages(_)
                | Op::AcknowledgeMessages(_)
                | Op::EraseRuns(_)
        ) | Some(
            Op::StartWorkflowTask(_)
                | Op::StartActivityTask(_)
                | Op::EndNexusAttempt(_)
                | Op::AbandonAttempt(_)
        )
    )
}

/// A view of the suspended entities, whose timers, messages and tasks a leader need not propose.
pub struct SuspendedEntities<'a> {
    overlay: Overlay<'a>,
    discards: DiscardsRecord,
}

impl SuspendedEntities<'_> {
    /// Whether an entity is suspended.
    ///
    /// # Errors
    /// If the store fails.
    pub fn has(&self, namespace_id: &str, workflow_id: &str) -> Result<bool, StorageError> {
        is_suspended(
            &self.overlay,
            &self.discards,
            &entities::key(namespace_id, workflow_id),
        )
    }
}

impl Shard {
    /// The entities that are suspended now.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn suspended_entities(&self) -> Result<SuspendedEntities<'_>, StorageError> {
        let overlay = Overlay::new(self.keys(), self.store());
        Ok(SuspendedEntities {
            discards: discards(&overlay)?,
            overlay,
        })
    }

    /// The mark of one entity, if it is set aside.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn find_set_aside(
        &self,
        namespace_id: &str,
        workflow_id: &str,
    ) -> Result<Option<SetAsideRecord>, StorageError> {
        let overlay = Overlay::new(self.keys(), self.store());
        let entity = entities::key(namespace_id, workflow_id);
        overlay.record(&overlay.keys.set_aside(&entity), WHAT)
    }

    /// Visits the entities that are set aside, until `visit` answers false.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn set_aside(
        &self,
        visit: &mut dyn FnMut(SetAsideRecord) -> bool,
    ) -> Result<(), StorageError> {
        let from = self.keys().all_set_aside();
        self.records(WHAT, &from, &after(&from), visit)
    }
}

/// Whether a discarded entry that has no verdict yet names this entity.
fn is_unconfirmed(discards: &DiscardsRecord, entity: &EntityKey) -> bool {
    let mut named = discards
        .unconfirmed
        .iter()
        .flat_map(|entry| &entry.entities);
    named.any(|name| {
        name.workflow_id == entity.workflow_id && name.namespace_id == entity.namespace_id
    })
}

fn is_set_aside(overlay: &Overlay<'_>, entity: &EntityKey) -> Result<bool, StorageError> {
    Ok(overlay.value(&overlay.keys.set_aside(entity))?.is_some())
}

/// Whether an entity is in any of the three states of the table above.
fn is_suspended(
    overlay: &Overlay<'_>,
    discards: &DiscardsRecord,
    entity: &EntityKey,
) -> Result<bool, StorageError> {
    Ok(is_unconfirmed(discards, entity)
        || is_set_aside(overlay, entity)?
        || holds::is_held(overlay, &entity.namespace_id)?)
}

/// Decides what may run of a command. Takes the parts of suspended entities out of it and returns their former positions, or
/// refuses the whole command with the inner error.
///
/// An entity is suspended while its namespace is held for a migration, while the leader has not confirmed the discard
/// of a failed entry that names it, or while it is set aside as the cause of such a failure. A background command is
/// one that the server proposes by itself, such as the firing of timers.
pub(crate) fn admit(
    pass: &mut Pass<'_>,
    command: &mut Command,
    effects: &mut Vec<Effect>,
) -> Result<Result<Vec<usize>, Error>, StorageError> {
    if pass.level >= features::MIGRATIONS
        && let Err(refusal) = holds::admit(&pass.overlay, command, effects)?
    {
        return Ok(Err(refusal));
    }

    // The rows that mark workflows as set aside must not be deleted while a split verifies its copy of them.
    if let Some(Op::RemoveNamespace(removed)) = &command.op
        && pass.level >= features::VERIFIED_SPLITS
        && split_holds_marks(pass, &removed.namespace_id)?
    {
        // The job that deletes namespaces tries again, at all shards.
        return Ok(Err(Error::FailedPrecondition(
            "a split is moving workflows of the namespace that are set aside".into(),
        )));
    }

    // Commands of clients are tried even for an entity that is set aside. So from here on, only an unconfirmed discard
    // can stop them.
    let is_background = is_background(command);
    if !pass.has_fault_isolation() || (!is_background && pass.discards.unconfirmed.is_empty()) {
        return Ok(Ok(Vec::new()));
    }

    let Pass {
        overlay, discards, ..
    } = pass;
    if let Some(Op::EraseRuns(erase)) = &mut command.op {
        // No operator will resume a workflow of a deleted namespace, so its rows are purged without the engine.
        for execution in &erase.executions {
            let entity = entities::key(&command.namespace_id, &execution.workflow_id);
            if is_set_aside(overlay, &entity)? && !is_unconfirmed(discards, &entity) {
                purge::run(overlay, &entity, &execution.run_id, effects)?;
            }
        }
    }

    if let Some(removed) = entities::retain(overlay, command, &mut |entity| {
        Ok(!is_suspended(overlay, discards, &entity)?)
    })? {
        return Ok(Ok(removed));
    }

    // The command has no parts, and concerns one entity.
    let entity = EntityKey::of(command);
    if is_unconfirmed(discards, &entity) {
        return Ok(Err(Error::DiscardPending));
    }
    if is_background && is_set_aside(overlay, &entity)? {
        // The task leaves its queue and keeps its row, from which it is offered again when the workflow is resumed.
        effects.extend(polled_task(command).map(Effect::TaskWithdrawn));
        return Ok(Err(Error::not_found(Reason::SetAside.text())));
    }
    Ok(Ok(Vec::new()))
}

/// Whether a namespace has marks in slots that a split has frozen here, or is importing. They are part of the digest by
/// which the copy is verified, so they must stay until a shard serves their slots again.
fn split_holds_marks(pass: &Pass<'_>, namespace_id: &str) -> Result<bool, StorageError> {
    if !pass.serving.is_splitting() {
        return Ok(false);
    }

    for (_, value) in purge::rows_below(&pass.overlay, &pass.overlay.keys.all_set_aside())? {
        let mark: SetAsideRecord = decode(WHAT, &value)?;
        let slot = Slot::of(&mark.namespace_id, &mark.workflow_id).get();
        if mark.namespace_id == namespace_id && !pass.serving.serves(slot) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The key fields of the task that a command starts, which are all that its queue needs to find it.
fn polled_task(command: &Command) -> Option<TaskRow> {
    let (kind, sequence, queue) = match command.op.as_ref()? {
        Op::StartWorkflowTask(start) => (
            Kind::Workflow,
            start.task_sequence,
            &start.poll.as_ref()?.task_queue,
        ),
        Op::StartActivityTask(start) => (
            Kind::Activity,
            start.task_sequence,
            &start.poll.as_ref()?.task_queue,
        ),
        _ => return None,
    };

    let namespace_id = command.namespace_id.clone();
    let task_queue = queue.as_ref()?.name.clone();
    Some(TaskRow {
        kind: kind as i32,
        namespace_id,
        task_queue,
        sequence,
        ..TaskRow::default()
    })
}

/// Does the shard's part of a command that the engine has accepted. With `force` it removes the entity's rows or work
/// by their keys. If the entity was set aside after a failed entry, a command that resumes, terminates or deletes it
/// removes that mark. The inner error replaces the engine's reply.
pub(crate) fn finish(
    overlay: &mut Overlay<'_>,
    command: &Command,
    level: u32,
    effects: &mut Vec<Effect>,
) -> Result<Result<(), Error>, StorageError> {
    if let Some(Op::RemoveNamespace(removed)) = &command.op {
        return forget_namespace(overlay, &removed.namespace_id).map(Ok);
    }

    let resumes = matches!(command.op, Some(Op::ResumeWorkflow(_)));
    // `takes_force` holds for the commands that terminate or delete their entity, whether or not `force` is set.
    if !resumes && !purge::takes_force(command) {
        return Ok(Ok(()));
    }
    let entity = EntityKey::of(command);
    if command.force && !purge::by_force(overlay, &entity, command, level, effects)? {
        return Ok(Err(Error::not_found("workflow execution not found")));
    }

    if is_set_aside(overlay, &entity)? {
        overlay.delete(overlay.keys.set_aside(&entity));
        effects.push(Effect::Resumed);
    } else if resumes {
        return Ok(Err(Error::FailedPrecondition(format!(
            "workflow {:?} is not set aside",
            entity.workflow_id
        ))));
    }
    Ok(Ok(()))
}

/// Deletes the set-aside marks of a namespace that is being removed.
fn forget_namespace(overlay: &mut Overlay<'_>, namespace_id: &str) -> Result<(), StorageError> {
    for (key, value) in purge::rows_below(overlay, &overlay.keys.all_set_aside())? {
        if decode::<SetAsideRecord>(WHAT, &value)?.namespace_id == namespace_id {
            overlay.delete(key);
        }
    }
    Ok(())
}
