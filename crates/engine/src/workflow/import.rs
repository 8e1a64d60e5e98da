//! ImportWorkflow: continues a workflow in this cluster as a new run, from a history in which it was still open, such as that of a backup.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Reset".)
//!
//! An import is a reset to the end of that history, so nothing is dropped and nothing has to be reapplied. As after a reset, a failed
//! workflow task tells workers the id of the new run.
//!
//! The only other workflows that are notified are the pending children. They then report their close to the new run. A child that no longer
//! exists is recorded as terminated.

use std::collections::BTreeSet;

use mainstay_api::log::{ImportWorkflow, Reply};
use mainstay_api::record::ChildRecord;
use mainstay_base::{RunId, features};

use crate::nexus::token_sources;
use crate::relations::children;
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, numbered};
use crate::tasks::workflow_task;
use crate::workflow::lifecycle::{self, Termination};
use crate::workflow::past::{self, Past};
use crate::workflow::replay::{PendingMessage, ReplayState};
use crate::workflow::{fork, imported_limits, reset};
use crate::{ApplyResult, Error};

/// Handles ImportWorkflow. A retried request is answered with the run that it created.
pub(crate) fn import(tx: &mut Transaction<'_>, command: &ImportWorkflow) -> ApplyResult<Reply> {
    if let Some(run) = requests::run_of(tx, Kind::Reset, &command.request_id)? {
        return Ok(reset::reply_with_run(run.id));
    }

    // Rebuild the state at the end of the history. A fork's deadlines are moved before they are checked.
    let past = past::read(&tx.entity.workflow_id, &command.events, tx.context.version)?;
    let id = tx.new_run_id();
    let mut replayed = replay(tx, id, &past)?;
    imported_limits::admit(tx, &past, &mut replayed)?;
    let fork = command.fork.as_ref().filter(|_| tx.has(features::FORKS));
    if let Some(fork) = fork {
        fork::shift_deadlines(tx, fork, &mut replayed);
    }
    // Refuse a run that would repeat a message to another workflow, would time out at once, or has ambiguous ids.
    check_can_continue(tx, &replayed)?;

    // Loading the current run switches the transaction to its clock, so that of the new run is restored afterwards.
    supersede_open_run(tx, command, &mut replayed)?;
    replayed.run.use_clock(tx);

    // Workers learn the new run id from a failed task, so one is made up if none was pending.
    let task = match replayed.run.record.workflow_task.take() {
        Some(pending) => pending,
        None => workflow_task::new_task(&replayed.run.record, tx.now(), 1),
    };
    reset::fail_task(tx, &mut replayed.run, task, past.run_id, &command.reason);
    if let Some(fork) = fork {
        fork::detach(tx, fork, command, &mut replayed)?;
    }

    for (first_event_id, batch) in &past.batches {
        tx.put(numbered(Table::History, id, *first_event_id), batch);
    }
    for event in past.buffered {
        replayed.run.buffer_encoded(tx, event);
    }
    let children: Vec<ChildRecord> = replayed.children.values().cloned().collect();
    let mut run = reset::store(tx, replayed)?;
    // Record where the tokens of started Nexus operations came from. Unlike a reset, an import has no base run.
    token_sources::restore(tx, &run, None)?;

    run.make_current(tx);
    // Each pending child is asked to report its close to the new run.
    for child in &children {
        children::ask(tx, &run, child);
    }
    workflow_task::wake(tx, &mut run)?;
    debug_assert!(
        run.record.workflow_task.is_some() || run.is_paused(),
        "no worker would take up the new run"
    );

    requests::remember(tx, Kind::Reset, &command.request_id, id);
    let details = run.details_mut(tx);
    details.reset_request_id.clone_from(&command.request_id);
    details.user_metadata = past.user_metadata;
    run.save(tx);
    Ok(reset::reply_with_run(id))
}

/// Rebuilds the state of the run `id` at the end of an imported history, including its buffered events.
pub(super) fn replay(tx: &Transaction<'_>, id: RunId, past: &Past) -> ApplyResult<ReplayState> {
    // Replay reads no rows, so a fault here lies in the request. It must be a refusal, because a fault would fail the entry on every replica.
    let mut replayed =
        ReplayState::new(tx, id, &past.batches).map_err(|Fault(text)| Error::invalid(text))?;

    for event in &past.buffered {
        let event = tx.decode_event(Table::Buffered, event.clone())?;
        replayed.apply(tx, event);
    }
    Ok(replayed)
}

/// Refuses a run that would repeat a message to another workflow, would time out at once, or has ambiguous ids.
fn check_can_continue(tx: &Transaction<'_>, replayed: &ReplayState) -> ApplyResult<()> {
    // The message may have been delivered after the history was exported. Sent by the new run, it would not be recognized as a duplicate.
    if let Some(message) = replayed.unanswered.values().next() {
        let text = format!(
            "the workflow was just asking something of workflow \"{}\" then, and would ask it twice: take its history of another moment",
            receiver(message)
        );
        return Err(Error::FailedPrecondition(text).into());
    }

    let deadline = replayed.run.record.execution_deadline_ns;
    if deadline != 0 && deadline <= tx.now() {
        let text =
            "the workflow would end at once: its execution timeout has passed since it was started";
        return Err(Error::FailedPrecondition(text.into()).into());
    }

    check_ids(replayed)
}

/// Refuses a history in which two pending activities, or two pending timers, have the same id.
pub(super) fn check_ids(replayed: &ReplayState) -> ApplyResult<()> {
    let activity_ids: BTreeSet<&str> = replayed
        .activities
        .values()
        .map(|activity| activity.activity_id.as_str())
        .collect();
    let timer_ids: BTreeSet<&str> = replayed
        .timers
        .values()
        .map(|timer| timer.timer_id.as_str())
        .collect();

    let has_duplicate =
        activity_ids.len() != replayed.activities.len() || timer_ids.len() != replayed.timers.len();
    if has_duplicate {
        let text = "a history is damaged: two activities or timers in it have one id";
        return Err(Error::invalid(text).into());
    }
    Ok(())
}

/// The id of the workflow that a message is addressed to.
fn receiver(message: &PendingMessage) -> &str {
    let execution = match message {
        PendingMessage::Child(initiated, _) => return &initiated.workflow_id,
        PendingMessage::Signal(initiated) => &initiated.workflow_execution,
        PendingMessage::Cancel(initiated) => &initiated.workflow_execution,
    };
    execution
        .as_ref()
        .map_or("", |execution| &execution.workflow_id)
}

/// Terminates the workflow's open run, if it has one. Refuses the import instead unless the command allows that.
fn supersede_open_run(
    tx: &mut Transaction<'_>,
    command: &ImportWorkflow,
    imported: &mut ReplayState,
) -> ApplyResult<()> {
    let Some(execution) = tx.execution()? else {
        return Ok(());
    };
    let mut current = Run::load(tx, &execution.current_run_id)?;
    if !current.is_open() {
        return Ok(());
    }
    if !command.terminate_running {
        let workflow_id = &tx.entity.workflow_id;
        let run_id = &execution.current_run_id;
        let text = format!(
            "workflow \"{workflow_id}\" is running, as run {run_id}; --terminate-running ends it first"
        );
        return Err(Error::FailedPrecondition(text).into());
    }

    // A run of the same chain is superseded as by a reset: its children keep running, and its parent is not notified.
    let is_same_chain = current.details(tx).first_execution_run_id
        == imported.run.details(tx).first_execution_run_id;
    let termination = Termination {
        reason: command.reason.clone(),
        details: None,
        identity: command.identity.clone(),
        links: Vec::new(),
        by_reset: is_same_chain,
    };
    lifecycle::terminate(tx, &mut current, termination)?;
    if is_same_chain {
        reset::pass_callbacks(tx, &mut current, imported)?;
    }
    current.save(tx);
    Ok(())
}
