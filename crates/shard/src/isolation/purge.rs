//! Removes an entity's rows by their keys, without the engine and without relying on their contents.
//!
//! Usually an entity's own rows say which tasks and timers it has. Here they are found by a scan of the shard's indexes, which is slow but
//! depends on nothing that could be wrong with the entity.

use bytes::Bytes;
use mainstay_api::log::{Command, command::Op};
use mainstay_api::record::{
    ExecutionRecord, TaskRow, TimerRow, VisibilityRecord, task_row, timer_row,
};
use mainstay_api::wire::NamedMessage;
use mainstay_base::{RunId, features};
use mainstay_engine::{EntityKey, Table, activity_input_row, standalone, standalone_activity};
use mainstay_storage::StorageError;

use crate::apply::Effect;
use crate::keys::after;
use crate::overlay::Overlay;
use crate::{decode, listed};

/// Whether a command terminates or deletes its entity. If such a command is discarded, it is retried with `force`.
#[must_use]
pub fn takes_force(command: &Command) -> bool {
    matches!(
        command.op,
        Some(
            Op::Terminate(_)
                | Op::Delete(_)
                | Op::DeleteSchedule(_)
                | Op::EraseEntity(_)
                | Op::DeleteNexusOperation(_)
                | Op::DeleteStandaloneActivity(_)
        )
    )
}

/// Does the shard's part of a termination or deletion with `force`, which is how such a command is retried after it has
/// failed to apply. The engine then does not read the entity's pending items, so they are removed here. Returns false
/// if the target of a deletion had no rows. A termination always returns true.
///
/// Below the feature level `NARROW_FORCE` this may remove more than the command names.
pub(super) fn by_force(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    command: &Command,
    level: u32,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let is_narrow = level >= features::NARROW_FORCE;
    match &command.op {
        Some(Op::Terminate(_)) => {
            // With `None`, the tasks and timers of all the workflow's runs are removed.
            let only_run = current_run(overlay, entity)?.filter(|_| is_narrow);
            remove_work_of_terminated(overlay, entity, only_run.as_deref(), effects)?;
            Ok(true)
        }
        Some(Op::Delete(request)) => {
            let run_id = match &request.workflow_execution {
                Some(execution) if !execution.run_id.is_empty() => execution.run_id.clone(),
                _ => current_run(overlay, entity)?.unwrap_or_default(),
            };
            run(overlay, entity, &run_id, effects)
        }
        Some(Op::DeleteStandaloneActivity(request)) if is_narrow => {
            remove_standalone_run(overlay, entity, &request.run_id, effects)
        }
        Some(Op::DeleteNexusOperation(request)) if is_narrow => {
            remove_standalone_run(overlay, entity, &request.run_id, effects)
        }
        // What remains at this level is the deletion of a schedule or a batch job.
        _ if is_narrow => remove_schedule_or_batch(overlay, entity, effects),
        _ => remove_entity(overlay, entity, effects),
    }
}

/// Removes the tasks and timers of a workflow that the engine terminates by force: those of `only_run`, or with `None` those of all its runs.
///
/// Those of retention and of callbacks stay. A closed run has no others, so only the open run loses anything.
fn remove_work_of_terminated(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    only_run: Option<&str>,
    effects: &mut Vec<Effect>,
) -> Result<(), StorageError> {
    let is_of_run = |run_id: &str| only_run.is_none_or(|only_run| only_run == run_id);
    let removes_task =
        |task: &TaskRow| is_of_run(&task.run_id) && task.kind() != task_row::Kind::Callback;
    let removes_timer = |timer: &TimerRow| {
        let outlives_run = matches!(
            timer.kind(),
            timer_row::Kind::Retention | timer_row::Kind::Callback
        );
        is_of_run(&timer.run_id) && !outlives_run
    };

    remove_work(overlay, entity, &removes_task, &removes_timer, effects)
}

/// Removes a workflow run with its tasks, timers and visibility record. Returns whether it had rows of its own.
pub(super) fn run(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    run_id: &str,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let Ok(id) = run_id.parse::<RunId>() else {
        return Ok(false);
    };
    let keys = overlay.keys;

    // Rows have the id in its canonical spelling, which the caller's may not be.
    let run_id = id.to_string();

    let mut had_rows = false;
    for table in Table::ALL.iter().filter(|table| table.is_of_run()) {
        for (key, _) in rows_below(overlay, &keys.rows(entity, *table, Some(id)))? {
            overlay.delete(key);
            had_rows = true;
        }
    }

    // The workflow's own rows that lead to the run: from request ids, and as its current run. An unreadable execution record goes too.
    for (key, value) in rows_below(overlay, &keys.rows(entity, Table::Request, None))? {
        if value[..] == id.to_bytes() {
            overlay.delete(key);
        }
    }
    if had_rows && current_run(overlay, entity)?.is_none_or(|current| current == run_id) {
        overlay.delete(keys.rows(entity, Table::Execution, None));
    }

    remove_work(
        overlay,
        entity,
        &|task| task.run_id == run_id,
        &|timer| timer.run_id == run_id,
        effects,
    )?;

    let visibility = VisibilityRecord {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id,
        ..VisibilityRecord::default()
    };
    listed::remove(overlay, &visibility)?;

    effects.push(Effect::RunDeleted(entity.clone(), id));
    Ok(had_rows)
}

/// Removes a run of a standalone activity or Nexus operation: the current one if `run_id` is empty. Returns whether it had rows.
fn remove_standalone_run(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    run_id: &str,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    // The value of a pointer row is a run id. The one whose key has nothing after the table's prefix leads to the current run.
    let pointers = rows_of(
        overlay,
        entity,
        &[Table::StandaloneActivityRun, Table::StandaloneOperationRun],
    )?;
    let id = if run_id.is_empty() {
        let prefix = overlay
            .keys
            .rows(entity, Table::StandaloneActivityRun, None);
        let current = pointers.iter().find(|(key, _)| key.len() == prefix.len());
        current
            .and_then(|(_, id)| id[..].try_into().ok())
            .map(RunId::from_bytes)
    } else {
        run_id.parse().ok()
    };
    let Some(id) = id else {
        return Ok(false);
    };

    let mut had_rows = false;
    for row in [
        standalone_activity::row(id),
        activity_input_row(id, 0),
        standalone::row(id),
    ] {
        let key = overlay.row_key(entity, &row);
        if overlay.value(&key)?.is_some() {
            overlay.delete(key);
            had_rows = true;
        }
    }
    if !had_rows {
        return Ok(false);
    }

    for (key, target) in pointers {
        if target[..] == id.to_bytes() {
            overlay.delete(key);
        }
    }

    // Its tasks, timers and visibility record are found as those of a workflow's run are.
    run(overlay, entity, &id.to_string(), effects)?;
    Ok(true)
}

/// The keys and values of an entity's rows in these tables, which must not belong to a run.
fn rows_of(
    overlay: &Overlay<'_>,
    entity: &EntityKey,
    tables: &[Table],
) -> Result<Vec<(Vec<u8>, Bytes)>, StorageError> {
    let mut rows = Vec::new();
    for table in tables {
        let prefix = overlay.keys.rows(entity, *table, None);
        rows.extend(rows_below(overlay, &prefix)?);
    }
    Ok(rows)
}

/// Removes a schedule or a batch job with its timer, and leaves any workflow with the same entity id. Returns whether it had rows.
fn remove_schedule_or_batch(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let tables = [
        Table::Schedule,
        Table::ScheduleDefinition,
        Table::Batch,
        Table::BatchRequest,
    ];
    let rows = rows_of(overlay, entity, &tables)?;
    let had_rows = !rows.is_empty();
    for (key, _) in rows {
        overlay.delete(key);
    }

    let removes_timer = |timer: &TimerRow| {
        matches!(
            timer.kind(),
            timer_row::Kind::Schedule | timer_row::Kind::Batch
        )
    };
    // The first predicate selects tasks, and none is removed.
    remove_work(overlay, entity, &|_| false, &removes_timer, effects)?;
    // This removes its visibility record. Those of workflows are in other lists, and stay.
    listed::remove_unindexed(overlay, entity)?;
    Ok(had_rows)
}

/// Removes all rows, tasks and timers with this entity id, of whatever kind. Returns whether there were rows.
fn remove_entity(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let rows = rows_below(overlay, &overlay.keys.entity(entity))?;
    let had_rows = !rows.is_empty();
    for (key, _) in rows {
        overlay.delete(key);
    }

    remove_work(overlay, entity, &|_| true, &|_| true, effects)?;
    listed::remove_unindexed(overlay, entity)?;
    Ok(had_rows)
}

/// The id of a workflow's current run. `None` if it has none, or if the row that names it does not decode.
fn current_run(overlay: &Overlay<'_>, entity: &EntityKey) -> Result<Option<String>, StorageError> {
    let value = overlay.value(&overlay.keys.rows(entity, Table::Execution, None))?;
    let record = value.and_then(|value| decode::<ExecutionRecord>("a workflow", &value).ok());
    Ok(record.map(|record| record.current_run_id))
}

/// Removes those of an entity's tasks and timers that the two predicates select. It scans both indexes of the whole shard.
fn remove_work(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    removes_task: &dyn Fn(&TaskRow) -> bool,
    removes_timer: &dyn Fn(&TimerRow) -> bool,
    effects: &mut Vec<Effect>,
) -> Result<(), StorageError> {
    let keys = overlay.keys;
    let is_entity = |namespace_id: &str, workflow_id: &str| {
        workflow_id == entity.workflow_id && namespace_id == entity.namespace_id
    };

    let tasks = find(overlay, &keys.tasks(), |task: &TaskRow| {
        is_entity(&task.namespace_id, &task.workflow_id) && removes_task(task)
    })?;
    for task in tasks {
        overlay.delete(keys.task(&task));
        effects.push(Effect::TaskRemoved(task));
    }

    let timers = find(overlay, &keys.timers(), |timer: &TimerRow| {
        is_entity(&timer.namespace_id, &timer.workflow_id) && removes_timer(timer)
    })?;
    for timer in timers {
        overlay.delete(keys.timer(&timer));
    }
    Ok(())
}

/// The rows of the index below `prefix` that `is_wanted` selects. Rows that do not decode are skipped.
pub(crate) fn find<M: NamedMessage>(
    overlay: &Overlay<'_>,
    prefix: &[u8],
    is_wanted: impl Fn(&M) -> bool,
) -> Result<Vec<M>, StorageError> {
    let mut rows = Vec::new();
    overlay.visit(prefix, &after(prefix), &mut |_, value| {
        if let Ok(row) = decode("a row of an index", &value)
            && is_wanted(&row)
        {
            rows.push(row);
        }
        true
    })?;
    Ok(rows)
}

/// The keys and values of all rows whose key begins with `prefix`.
pub(crate) fn rows_below(
    overlay: &Overlay<'_>,
    prefix: &[u8],
) -> Result<Vec<(Vec<u8>, Bytes)>, StorageError> {
    let mut rows = Vec::new();
    overlay.visit(prefix, &after(prefix), &mut |key, value| {
        rows.push((key.to_vec(), value));
        true
    })?;
    Ok(rows)
}
