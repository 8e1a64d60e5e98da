//! Fires due timers. Every deadline of a run, a schedule or a batch job comes through the shard's one timer index.
//!
//! The command lists the exact rows, and those that are gone or not due are skipped. All rows of one workflow run fire in one transition, and
//! cause at most one workflow task.

use std::collections::BTreeMap;

use mainstay_api::log::{self, Reply, ReservedPoll};
use mainstay_api::record::{ActivityRecord, TimerRow, timer_row::Kind};
use mainstay_base::{features, sometimes};

use crate::nexus::{callbacks, in_workflow, notices, standalone};
use crate::state::run::Run;
use crate::state::run_clock;
use crate::state::run_timers::end_backoff;
use crate::state::store::{EntityKey, Fault, Store, Table};
use crate::state::transaction::{Transaction, numbered};
use crate::tasks::{activities, speculative, timers, workflow_task};
use crate::workflow::{early_limits, lifecycle, time_skipping};
use crate::{ApplyResult, Context, batch, empty, reserved_polls, schedule, standalone_activity};

/// Handles `FireTimers`, whose rows may belong to many entities.
///
/// A reserved poll does not name its namespace, so a command that has `polls` must have the rows of only one.
pub(crate) fn fire<'a>(
    tx: &mut Transaction<'a>,
    command: &log::FireTimers,
    polls: &'a [ReservedPoll],
) -> ApplyResult<Reply> {
    debug_assert!(
        polls.is_empty()
            || command
                .rows
                .windows(2)
                .all(|pair| pair[0].namespace_id == pair[1].namespace_id),
        "a worker could get a task of another namespace"
    );

    let mut by_run: BTreeMap<(EntityKey, String), Vec<TimerRow>> = BTreeMap::new();
    for row in &command.rows {
        if row.due_ns <= tx.now() {
            let key = (entity_of(row), row.run_id.clone());
            by_run.entry(key).or_default().push(row.clone());
        }
    }

    // An entry stops firing when it has written or erased enough, and the leader proposes the remaining rows again. The exception
    // is the command with which a restored cluster resumes. It sets `missed_until_ns`, the time up to which schedules
    // skip their actions, and is proposed only once.
    let is_bounded = tx.has(features::PACED_WORK) && command.missed_until_ns == 0;
    let starts_tasks = !polls.is_empty() && tx.has(features::TIMERS_START_TASKS);
    let mut reply = empty();

    for ((entity, run_id), rows) in by_run {
        tx.switch(entity);

        // The oldest timer always fires, wherever its entity sorts, so that none starves.
        let is_entry_full = is_bounded && tx.is_full();
        if is_entry_full && rows.first() != command.rows.first() {
            continue;
        }

        fire_for_entity(tx, &run_id, rows, command.missed_until_ns)?;

        // These work on the transaction's current entity, so they cannot wait for the end of the command.
        early_limits::end_oversized(tx)?;
        time_skipping::skip_idle(tx)?;

        // The start is followed by the same two steps as in an entry of its own.
        if starts_tasks {
            reserved_polls::start(tx, polls, &mut reply.started_tasks)?;
            early_limits::end_oversized(tx)?;
            time_skipping::skip_idle(tx)?;
        }
    }

    sometimes!(
        !reply.started_tasks.is_empty(),
        "timers: workflow task started in the entry that fired its timer"
    );
    Ok(reply)
}

fn entity_of(row: &TimerRow) -> EntityKey {
    EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    }
}

/// Passes the due rows of one run to the handler for its kind of entity. A schedule and a batch job have only one timer.
/// Schedules skip their actions up to `missed_until_ns`.
fn fire_for_entity(
    tx: &mut Transaction<'_>,
    run_id: &str,
    rows: Vec<TimerRow>,
    missed_until_ns: i64,
) -> ApplyResult<()> {
    let Some(first) = rows.first() else {
        return Ok(());
    };

    match first.kind() {
        Kind::Schedule => {
            schedule::fire(tx, first, missed_until_ns)?;
        }
        // The timer of a batch job ends its retention.
        Kind::Batch => batch::forget(tx, first)?,
        Kind::StandaloneOperation | Kind::StandaloneRetention => {
            for row in &rows {
                standalone::timer_fired(tx, row)?;
            }
        }
        // Standalone activities use the same kinds of timers as workflows.
        _ if standalone_activity::has_run(tx, run_id)? => {
            for row in &rows {
                standalone_activity::timers::fire(tx, row)?;
            }
        }
        _ => fire_for_workflow(tx, run_id, rows)?,
    }
    Ok(())
}

/// Fires the due rows of one workflow run, and schedules a workflow task if any of them needs one.
fn fire_for_workflow(
    tx: &mut Transaction<'_>,
    run_id: &str,
    rows: Vec<TimerRow>,
) -> ApplyResult<()> {
    let record = match run_id.parse() {
        Ok(id) => tx.run_record(id)?,
        Err(_) => None,
    };
    let Some(record) = record else {
        // The run is gone. Its rows are removed, or they would fire for ever.
        for row in rows {
            tx.remove_timer(row);
        }
        return Ok(());
    };

    let mut run = Run::load(tx, &record.run_id)?;
    let mut has_changed = false;
    let mut needs_task = false;
    for mut row in rows {
        // The command has the shard's time, while handlers work in the run's, which is ahead if it has skipped time.
        row.due_ns = row
            .due_ns
            .saturating_add(run_clock::skipped_ns(&run.record));
        if !tx.has_timer(&row)? {
            sometimes!("timers: stale row skipped");
            continue;
        }
        tx.remove_timer(row.clone());

        match row.kind() {
            Kind::Retention => {
                sometimes!(!run.is_open(), "retention: closed run deleted");
                if run.is_open() {
                    return Ok(());
                }
                return lifecycle::erase(tx, &run);
            }
            Kind::Callback if row.id == notices::GIVE_UP_TIMER_ID => {
                notices::give_up_timer_fired(tx, &mut run, &row)?;
                has_changed = true;
            }
            // Callbacks are retried after their run has closed.
            Kind::Callback => callbacks::timer_fired(tx, &run, &row)?,
            _ if run.is_open() => {
                needs_task |= fire_row(tx, &mut run, &row)?;
                has_changed = true;
            }
            // The run is closed, perhaps by an earlier row of this command.
            _ => {}
        }
    }

    if needs_task && run.is_open() {
        workflow_task::wake(tx, &mut run)?;
    }
    if has_changed {
        run.save(tx);
    }
    Ok(())
}

/// Fires one timer of an open run, whose row is already removed. Returns whether the run needs a workflow task.
fn fire_row(tx: &mut Transaction<'_>, run: &mut Run, row: &TimerRow) -> ApplyResult<bool> {
    debug_assert!(row.due_ns <= tx.now(), "a time would be up before it is");

    match row.kind() {
        Kind::RunTimeout => {
            lifecycle::time_out(tx, run, row)?;
            Ok(false)
        }
        Kind::FirstTaskBackoff => {
            let is_stale = run.record.backoff_timer_ns != row.due_ns;
            if is_stale {
                return Ok(false);
            }

            // The delay before the first workflow task, from a start delay, a cron schedule or a retry, has ended.
            end_backoff(tx, run);
            // If an update has made a speculative task during the backoff, its events are written now.
            speculative::make_normal(tx, run);
            Ok(true)
        }
        Kind::WorkflowTask => workflow_task::time_out(tx, run, row),
        Kind::Activity => activities::timer_fired(tx, run, row),
        Kind::UserTimer => timers::fired(tx, run, row),
        Kind::NexusOperation => in_workflow::timer_fired(tx, run, row),
        // A run that skips time has reached the target of its fast-forward in real time.
        Kind::FastForward => {
            time_skipping::target_reached(tx, run, row);
            Ok(false)
        }
        // The caller handles the first two, and the others are not timers of a workflow.
        Kind::Retention
        | Kind::Callback
        | Kind::Batch
        | Kind::Schedule
        | Kind::StandaloneOperation
        | Kind::StandaloneRetention
        | Kind::Unspecified => Ok(false),
    }
}

/// Whether a row is the timeout of a started activity attempt, or of a workflow task, which a worker has or is about to take.
///
/// # Errors
/// If the store fails.
pub fn is_timer_of_running_task(store: &dyn Store, row: &TimerRow) -> Result<bool, Fault> {
    if row.kind() != Kind::Activity {
        return Ok(row.kind() == Kind::WorkflowTask);
    }
    let Ok(run) = row.run_id.parse() else {
        return Ok(false);
    };

    // The row's id is the activity's scheduled event id, which a standalone activity lacks.
    let entity = entity_of(row);
    let activity: Option<ActivityRecord> = if row.id == 0 {
        let record = standalone_activity::read(store, &entity, &row.run_id)?;
        record.ok().and_then(|record| record.activity)
    } else {
        let tx = Transaction::new(Context::of_reader(), store, entity.into());
        tx.get(&numbered(Table::Activity, run, row.id))?
    };
    Ok(activity.is_some_and(|activity| activity.started_ns != 0))
}
