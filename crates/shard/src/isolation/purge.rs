//! Removes an entity's rows by their keys, without the engine and without decoding them.
//!
//! Usually an entity's own rows say which tasks and timers it has. Here they are found by a scan of the shard's indexes, which is slow and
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

/// Whether a command ends its entity, so that it is tried again with `force` if it is discarded.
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

/// Does what a command with `force` needs of the shard. Returns whether there was anything to do it to.
pub(super) fn by_force(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    command: &Command,
    level: u32,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let is_narrow = level >= features::NARROW_FORCE;
    match &command.op {
        // Only the open run had tasks and timers, but for those of retention and of callbacks.
        Some(Op::Terminate(_)) => {
            let open = current_run(overlay, entity)?.filter(|_| is_narrow);
            let is_its = |run_id: &String| open.as_ref().is_none_or(|open| open == run_id);
            let task_goes =
                |task: &TaskRow| is_its(&task.run_id) && task.kind() != task_row::Kind::Callback;
            let timer_goes = |timer: &TimerRow| {
                is_its(&timer.run_id)
                    && !matches!(
                        timer.kind(),
                        timer_row::Kind::Retention | timer_row::Kind::Callback
                    )
            };
            remove_work(overlay, entity, task_goes, timer_goes, effects)?;
            Ok(true)
        }
        Some(Op::Delete(request)) => {
            let named = request
                .workflow_execution
                .as_ref()
                .map(|execution| execution.run_id.clone());
            let run_id = match named.filter(|run_id| !run_id.is_empty()) {
                Some(run_id) => run_id,
                None => current_run(overlay, entity)?.unwrap_or_default(),
            };
            run(overlay, entity, &run_id, effects)
        }
        Some(Op::DeleteStandaloneActivity(it)) if is_narrow => {
            standalone_run(overlay, entity, &it.run_id, effects)
        }
        Some(Op::DeleteNexusOperation(it)) if is_narrow => {
            standalone_run(overlay, entity, &it.run_id, effects)
        }
        _ => whole(overlay, entity, is_narrow, effects),
    }
}

/// Removes a run. Returns whether it had rows.
pub(super) fn run(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    run_id: &str,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let Ok(id) = run_id.parse::<RunId>() else {
        return Ok(false);
    };
    let (keys, run_id) = (overlay.keys, id.to_string());
    let mut found = false;
    for table in Table::ALL.iter().filter(|table| table.is_of_run()) {
        for (key, _) in rows_below(overlay, &keys.rows(entity, *table, Some(id)))? {
            overlay.delete(key);
            found = true;
        }
    }
    for (key, value) in rows_below(overlay, &keys.rows(entity, Table::Request, None))? {
        if value[..] == id.to_bytes() {
            overlay.delete(key);
        }
    }
    if found && current_run(overlay, entity)?.is_none_or(|current| current == run_id) {
        overlay.delete(keys.rows(entity, Table::Execution, None));
    }
    remove_work(
        overlay,
        entity,
        |task| task.run_id == run_id,
        |timer| timer.run_id == run_id,
        effects,
    )?;
    let EntityKey {
        namespace_id,
        workflow_id,
    } = entity.clone();
    listed::remove(
        overlay,
        &VisibilityRecord {
            namespace_id,
            workflow_id,
            run_id,
            ..VisibilityRecord::default()
        },
    )?;
    effects.push(Effect::RunDeleted(entity.clone(), id));
    Ok(found)
}

/// Removes a run of a standalone activity or operation: the current one if `run_id` is empty. Returns whether it had rows.
fn standalone_run(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    run_id: &str,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let pointers = rows_of(
        overlay,
        entity,
        &[Table::StandaloneActivityRun, Table::StandaloneOperationRun],
    )?;
    let is_current = |key: &[u8]| {
        key.len()
            == overlay
                .keys
                .rows(entity, Table::StandaloneActivityRun, None)
                .len()
    };
    let current = pointers
        .iter()
        .find(|(key, _)| is_current(key))
        .and_then(|(_, id)| id[..].try_into().ok());
    let Some(id) = (if run_id.is_empty() {
        current.map(RunId::from_bytes)
    } else {
        run_id.parse().ok()
    }) else {
        return Ok(false);
    };
    let mut found = false;
    for row in [
        standalone_activity::row(id),
        activity_input_row(id, 0),
        standalone::row(id),
    ] {
        let key = overlay.row_key(entity, &row);
        if overlay.value(&key)?.is_some() {
            overlay.delete(key);
            found = true;
        }
    }
    if !found {
        return Ok(false);
    }
    pointers
        .into_iter()
        .filter(|(_, to)| to[..] == id.to_bytes())
        .for_each(|(key, _)| overlay.delete(key));
    // Its tasks, timers and list row are found as those of a workflow's run.
    run(overlay, entity, &id.to_string(), effects)?;
    Ok(true)
}

fn rows_of(
    overlay: &Overlay<'_>,
    entity: &EntityKey,
    tables: &[Table],
) -> Result<Vec<(Vec<u8>, Bytes)>, StorageError> {
    let each = tables
        .iter()
        .map(|table| rows_below(overlay, &overlay.keys.rows(entity, *table, None)));
    Ok(each.collect::<Result<Vec<_>, _>>()?.concat())
}

/// Removes a schedule or a batch job, and unless `is_narrow` everything else with its entity id. Returns whether it had rows.
fn whole(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    is_narrow: bool,
    effects: &mut Vec<Effect>,
) -> Result<bool, StorageError> {
    let keys = overlay.keys;
    let own = [
        Table::Schedule,
        Table::ScheduleDefinition,
        Table::Batch,
        Table::BatchRequest,
    ];
    let rows = if is_narrow {
        rows_of(overlay, entity, &own)?
    } else {
        rows_below(overlay, &keys.entity(entity))?
    };
    let found = !rows.is_empty();
    rows.into_iter().for_each(|(key, _)| overlay.delete(key));
    let is_own = |timer: &TimerRow| {
        matches!(
            timer.kind(),
            timer_row::Kind::Schedule | timer_row::Kind::Batch
        )
    };
    remove_work(
        overlay,
        entity,
        |_| !is_narrow,
        |timer| !is_narrow || is_own(timer),
        effects,
    )?;
    listed::remove_unindexed(overlay, entity)?;
    Ok(found)
}

/// None if there is none, or the row that names it does not decode.
fn current_run(overlay: &Overlay<'_>, entity: &EntityKey) -> Result<Option<String>, StorageError> {
    let value = overlay.value(&overlay.keys.rows(entity, Table::Execution, None))?;
    let record = value.and_then(|value| decode::<ExecutionRecord>("a workflow", &value).ok());
    Ok(record.map(|record| record.current_run_id))
}

/// Removes some tasks and timers of an entity.
fn remove_work(
    overlay: &mut Overlay<'_>,
    entity: &EntityKey,
    task_goes: impl Fn(&TaskRow) -> bool,
    goes: impl Fn(&TimerRow) -> bool,
    effects: &mut Vec<Effect>,
) -> Result<(), StorageError> {
    let keys = overlay.keys;
    let is_its = |namespace_id: &str, workflow_id: &str| {
        workflow_id == entity.workflow_id && namespace_id == entity.namespace_id
    };
    let is_its_task = |row: &TaskRow| is_its(&row.namespace_id, &row.workflow_id) && task_goes(row);
    for row in find(overlay, &keys.tasks(), is_its_task)? {
        overlay.delete(keys.task(&row));
        effects.push(Effect::TaskRemoved(row));
    }
    for row in find(overlay, &keys.timers(), |row: &TimerRow| {
        is_its(&row.namespace_id, &row.workflow_id) && goes(row)
    })? {
        overlay.delete(keys.timer(&row));
    }
    Ok(())
}

/// The rows of an index that are wanted.
pub(crate) fn find<M: NamedMessage>(
    overlay: &Overlay<'_>,
    prefix: &[u8],
    wanted: impl Fn(&M) -> bool,
) -> Result<Vec<M>, StorageError> {
    let mut found = Vec::new();
    overlay.visit(prefix, &after(prefix), &mut |_, value| {
        found.extend(decode("a row of an index", &value).ok().filter(&wanted));
        true
    })?;
    Ok(found)
}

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
