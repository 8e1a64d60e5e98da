//! An open workflow of the past goes on in this cluster: a new run, whose history begins with what a backup has of it.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Reset".)
//!
//! It is a reset to the end of that history, so nothing is dropped and nothing has to be applied again. As after a reset, a workflow task that
//! fails tells workers the id of the new run.
//!
//! Of others, only the children that it waits for hear of it. They tell it how they end; of one that is not there any more it is told that it was
//! terminated.

use std::collections::BTreeSet;

use mainstay_api::log::{ImportWorkflow, Reply};
use mainstay_api::record::ChildRecord;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_base::{RunId, features};

use crate::nexus::token_sources;
use crate::relations::children;
use crate::state::requests::{self, Kind};
use crate::state::run::Run;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, decode, numbered};
use crate::tasks::workflow_task;
use crate::workflow::lifecycle::{self, Termination};
use crate::workflow::past::{self, Past};
use crate::workflow::replay::{PendingMessage, ReplayState};
use crate::workflow::{fork, reset};
use crate::{ApplyResult, Error};

pub(crate) fn import(tx: &mut Transaction<'_>, command: &ImportWorkflow) -> ApplyResult<Reply> {
    if let Some(run) = requests::run_of(tx, Kind::Reset, &command.request_id)? {
        return Ok(reset::made(run.id));
    }
    let past = past::read(&tx.entity.workflow_id, &command.events, tx.context.version)?;
    let id = tx.new_run_id();
    let mut replayed = replayed(tx, id, &past)?;
    let fork = command.fork.as_ref().filter(|_| tx.has(features::FORKS));
    fork.into_iter()
        .for_each(|fork| fork::shift_deadlines(tx, fork, &mut replayed));
    check(tx, &replayed)?;
    supersede_open_run(tx, command, &mut replayed)?;
    replayed.run.use_clock(tx);
    let open = replayed.run.record.workflow_task.take();
    let task = open.unwrap_or_else(|| workflow_task::new_task(&replayed.run.record, tx.now(), 1));
    reset::fail_task(tx, &mut replayed.run, task, past.run_id, &command.reason);
    if let Some(fork) = fork {
        fork::detach(tx, fork, command, &mut replayed)?;
    }
    for (first, batch) in &past.batches {
        tx.put(numbered(Table::History, id, *first), batch);
    }
    for event in past.waiting {
        replayed.run.buffer_encoded(tx, event);
    }
    let children: Vec<ChildRecord> = replayed.children.values().cloned().collect();
    let mut run = reset::store(tx, replayed)?;
    token_sources::restore(tx, &run, None)?;
    run.make_current(tx);
    children
        .iter()
        .for_each(|child| children::ask(tx, &run, child));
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
    Ok(reset::made(id))
}

/// The state at the end of that history, with what had arrived by then.
pub(super) fn replayed(tx: &Transaction<'_>, id: RunId, past: &Past) -> ApplyResult<ReplayState> {
    // This reads no rows, so whatever is wrong is so with what was given.
    let mut replayed =
        ReplayState::new(tx, id, &past.batches).map_err(|Fault(text)| Error::invalid(text))?;
    for event in &past.waiting {
        let event: HistoryEvent = decode(Table::Buffered, event.clone())?;
        replayed.take(tx, event);
    }
    Ok(replayed)
}

/// Refuses what would not go on, or not as its history says.
fn check(tx: &Transaction<'_>, replayed: &ReplayState) -> ApplyResult<()> {
    if let Some(initiated) = replayed.initiated.values().next() {
        // They may have heard since, and nobody can tell.
        let text = format!(
            "the workflow was just asking something of workflow \"{}\" then, and would ask it twice: take its history of another moment",
            receiver(initiated)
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

pub(super) fn check_ids(replayed: &ReplayState) -> ApplyResult<()> {
    let activities: BTreeSet<&str> = replayed
        .activities
        .values()
        .map(|a| a.activity_id.as_str())
        .collect();
    let timers: BTreeSet<&str> = replayed
        .timers
        .values()
        .map(|timer| timer.timer_id.as_str())
        .collect();
    if activities.len() != replayed.activities.len() || timers.len() != replayed.timers.len() {
        return Err(Error::invalid(
            "a history is damaged: two activities or timers in it have one id",
        )
        .into());
    }
    Ok(())
}

fn receiver(initiated: &PendingMessage) -> &str {
    match initiated {
        PendingMessage::Child(a, _) => &a.workflow_id,
        PendingMessage::Signal(a) => a
            .workflow_execution
            .as_ref()
            .map_or("", |execution| &execution.workflow_id),
        PendingMessage::Cancel(a) => a
            .workflow_execution
            .as_ref()
            .map_or("", |execution| &execution.workflow_id),
    }
}

/// The run that is open now ends, if that is wanted. If it is what has become of the same workflow, its children live on and its parent hears
/// nothing, as with a reset.
fn supersede_open_run(
    tx: &mut Transaction<'_>,
    command: &ImportWorkflow,
    past: &mut ReplayState,
) -> ApplyResult<()> {
    let Some(execution) = tx.execution()? else {
        return Ok(());
    };
    let mut current = Run::load(tx, &execution.current_run_id)?;
    if !current.is_open() {
        return Ok(());
    }
    if !command.terminate_running {
        let (workflow_id, run_id) = (&tx.entity.workflow_id, &execution.current_run_id);
        let text = format!(
            "workflow \"{workflow_id}\" is running, as run {run_id}; --terminate-running ends it first"
        );
        return Err(Error::FailedPrecondition(text).into());
    }
    let by_reset =
        current.details(tx).first_execution_run_id == past.run.details(tx).first_execution_run_id;
    let how = Termination {
        reason: command.reason.clone(),
        details: None,
        identity: command.identity.clone(),
        links: Vec::new(),
        by_reset,
    };
    lifecycle::terminate(tx, &mut current, how)?;
    if by_reset {
        reset::pass_callbacks(tx, &mut current, past)?;
    }
    current.save(tx);
    Ok(())
}
