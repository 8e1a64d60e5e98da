//! Timers that are due: every deadline of a run, a schedule or a batch job comes through the shard's one timer index.
//!
//! The command lists the exact rows. Those that are gone or not due are skipped. All rows of one run fire in one transition, with one
//! workflow task.

use std::collections::BTreeMap;

use mainstay_api::log::{self, Reply};
use mainstay_api::record::{ActivityRecord, TimerRow, timer_row::Kind};
use mainstay_base::{features, sometimes};

use crate::nexus::{callbacks, in_workflow, standalone};
use crate::state::run::Run;
use crate::state::run_clock;
use crate::state::run_timers::end_backoff;
use crate::state::store::{EntityKey, Fault, Store, Table};
use crate::state::transaction::{PACED_BYTES, Transaction, numbered};
use crate::tasks::{activities, speculative, timers, workflow_task};
use crate::workflow::{early_limits, lifecycle, time_skipping};
use crate::{ApplyResult, Context, batch, empty, schedule, standalone_activity};

/// Fires the listed rows that are due.
pub(crate) fn fire(tx: &mut Transaction<'_>, command: &log::FireTimers) -> ApplyResult<Reply> {
    let mut by_run: BTreeMap<(EntityKey, String), Vec<TimerRow>> = BTreeMap::new();
    for row in &command.rows {
        if row.due_ns <= tx.now() {
            let entity = EntityKey {
                namespace_id: row.namespace_id.clone(),
                workflow_id: row.workflow_id.clone(),
            };
            by_run
                .entry((entity, row.run_id.clone()))
                .or_default()
                .push(row.clone());
        }
    }
    // The release of a restored cluster proposes its rows only once.
    let is_bounded = tx.has(features::PACED_WORK) && command.missed_until_ns == 0;
    for ((entity, run_id), rows) in by_run {
        tx.switch(entity);
        // The oldest timer always fires, wherever its entity sorts. The leader proposes the others again.
        if is_bounded
            && tx.written_bytes >= PACED_BYTES.get()
            && rows.first() != command.rows.first()
        {
            continue;
        }
        match rows.first() {
            Some(row) if row.kind() == Kind::Schedule => {
                drop(schedule::fire(tx, row, command.missed_until_ns)?)
            }
            Some(row) if row.kind() == Kind::Batch => batch::forget(tx, row)?,
            Some(row)
                if matches!(
                    row.kind(),
                    Kind::StandaloneOperation | Kind::StandaloneRetention
                ) =>
            {
                rows.iter()
                    .try_for_each(|row| standalone::timer_fired(tx, row))?;
            }
            _ if standalone_activity::has_run(tx, &run_id)? => {
                rows.iter()
                    .try_for_each(|row| standalone_activity::timers::fire(tx, row))?;
            }
            _ => fire_run(tx, &run_id, rows)?,
        }
        early_limits::end_oversized(tx)?;
        time_skipping::skip_idle(tx)?;
    }
    Ok(empty())
}

fn fire_run(tx: &mut Transaction<'_>, run_id: &str, rows: Vec<TimerRow>) -> ApplyResult<()> {
    let id = run_id.parse().ok();
    let record = match id {
        Some(id) => tx.run_record(id)?,
        None => None,
    };
    let Some(record) = record else {
        // The run is gone; its rows must not fire for ever.
        rows.into_iter().for_each(|row| tx.remove_timer(row));
        return Ok(());
    };
    let mut run = Run::load(tx, &record.run_id)?;
    let (mut changed, mut wake) = (false, false);
    for mut row in rows {
        row.due_ns = row
            .due_ns
            .saturating_add(run_clock::skipped_ns(&run.record));
        if !tx.has_timer(&row)? {
            sometimes!("timers: stale row skipped");
            continue;
        }
        tx.remove_timer(row.clone());
        if row.kind() == Kind::Retention {
            sometimes!(!run.is_open(), "retention: closed run deleted");
            return if run.is_open() {
                Ok(())
            } else {
                lifecycle::erase(tx, &run)
            };
        }
        if row.kind() == Kind::Callback {
            callbacks::timer_fired(tx, &run, &row)?;
        } else if run.is_open() {
            wake |= fire_row(tx, &mut run, &row)?;
            changed = true;
        }
    }
    if wake && run.is_open() {
        workflow_task::wake(tx, &mut run)?;
    }
    if changed {
        run.save(tx);
    }
    Ok(())
}

/// Fires one row; answers whether the workflow must be told.
fn fire_row(tx: &mut Transaction<'_>, run: &mut Run, row: &TimerRow) -> ApplyResult<bool> {
    debug_assert!(row.due_ns <= tx.now(), "a time would be up before it is");
    match row.kind() {
        Kind::RunTimeout => lifecycle::time_out(tx, run, row).map(|()| false),
        Kind::FirstTaskBackoff => {
            if run.record.backoff_timer_ns != row.due_ns {
                return Ok(false);
            }
            end_backoff(tx, run);
            speculative::make_normal(tx, run);
            Ok(true)
        }
        Kind::WorkflowTask => workflow_task::time_out(tx, run, row),
        Kind::Activity => activities::timer_fired(tx, run, row),
        Kind::UserTimer => timers::fired(tx, run, row),
        Kind::NexusOperation => in_workflow::timer_fired(tx, run, row),
        Kind::FastForward => {
            time_skipping::target_reached(tx, run, row);
            Ok(false)
        }
        Kind::Retention | Kind::Callback | Kind::Batch | Kind::Schedule | Kind::Unspecified => {
            Ok(false)
        }
        Kind::StandaloneOperation | Kind::StandaloneRetention => Ok(false),
    }
}

/// Whether a row is the time-out of a task that a worker has, or is about to take.
///
/// # Errors
/// If the store fails.
pub fn is_timer_of_running_task(store: &dyn Store, row: &TimerRow) -> Result<bool, Fault> {
    let (Kind::Activity, Ok(run)) = (row.kind(), row.run_id.parse()) else {
        return Ok(row.kind() == Kind::WorkflowTask);
    };
    let entity = EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    };
    let activity = if row.id == 0 {
        standalone_activity::read(store, &entity, &row.run_id)?
            .ok()
            .and_then(|record| record.activity)
    } else {
        Transaction::new(Context::of_reader(), store, entity.into()).get(&numbered(
            Table::Activity,
            run,
            row.id,
        ))?
    };
    Ok(activity.is_some_and(|activity: ActivityRecord| activity.started_ns != 0))
}
