//! The engine: what a workflow execution does with a command. Pure: one entity, one command, a context of time, seed and
//! version, and the entity's rows go in; a reply and changes come out.
//!
//! It knows Temporal's semantics: events and their order, workflow tasks, activities, timers, how runs follow each other. It does
//! not know keys, replication, pollers or queries, and it changes one entity at a time.
//!
//! The way of a command: [`apply`] opens a `state::transaction::Transaction`, a handler loads a `state::run::Run`, changes it and adds events,
//! and saving the run writes its rows. Folders, each of which may use those before it: `state`, `tasks`, `relations` and `nexus`, `workflow` and
//! `standalone_activity`, then `activity_commands`, `batch`, `outbound`, `schedule` and `commands`, then `messages`, `migration`, `repairs`, `reserved_polls`
//! and `due_timers`.

mod activity_commands;
pub mod batch;
mod commands;
mod due_timers;
mod error;
mod error_codec;
pub mod failures;
mod messages;
mod migration;
mod nexus;
mod note;
pub mod outbound;
mod relations;
mod repairs;
mod reserved_polls;
pub mod rules;
pub mod schedule;
pub mod standalone_activity;
mod state;
pub mod task_queue_config;
mod tasks;
mod workflow;

pub use due_timers::is_timer_of_running_task;
pub use error::Error;
pub use error_codec::{encoded_outcome, outcome_of, result_of};
pub use migration::ensure_not_held;
pub use nexus::standalone;
pub use note::{Note, ScheduleNote};
pub use relations::children::{request_id as request_id_of_child, row as child_row};
pub use relations::external::request_id_of_resent;
pub use repairs::{Repair, repair};
pub use state::event::{HISTORY_SERVICE, ends_run};
pub use state::outbox::is_below_mark;
pub use state::requests::row_of_start;
pub use state::run::listed_run;
pub use state::run_clock::{shard_ns, skipped_ns};
pub use state::run_version::{
    named_in_any_form as version_named_by, of_tasks as versioning_of_tasks,
};
pub use state::search_attributes;
pub use state::store::{Change, EntityKey, Fault, MessageId, Row, Store, Table};
pub use state::transaction::{details_row, last_sequence_of_entry};
pub use state::updates::{closed_before_completion, row as update_row};
pub use tasks::activities::claims::{is_claim, not_permitted};
pub use tasks::activities::inputs::row as activity_input_row;
pub use tasks::speculative;
pub use tasks::workflow_task::{is_gone as is_task_gone, unwritten};
pub use workflow::close_attempt::{Call, closing, remembers, subject};
pub use workflow::copy::{STILL_OPEN, check as check_copy};
pub use workflow::describe::describe;
pub use workflow::describe::signal_request_ids;
pub use workflow::past::check as check_past;
pub use workflow::reset::RESETTER;
pub use workflow::time_skipping::fast_forward;

use mainstay_api::log::{self, Reply, command::Op, reply};
use mainstay_api::operations::OpSpec;
use mainstay_base::{Timestamp, features};

pub use mainstay_base::Limits;

use std::sync::Arc;

use state::transaction::Transaction;
use tasks::workflow_task;
use workflow::{
    cancellation, close_attempt, early_limits, import, options, pause, reset, signals, start,
    time_skipping,
};

/// What apply may know of the world.
#[derive(Clone, Copy, Debug, Default)]
pub struct Context {
    /// The shard's time for this entry: never less than at the entry before.
    pub now: Timestamp,
    /// Source of run ids and jitter.
    pub seed: u128,
    /// The entry's index in the shard's log; task sequences are made from it.
    pub log_index: u64,
    /// The feature level that the entry is applied with; see [`mainstay_base::features`].
    pub version: u32,
    /// The limits that an operator can change.
    pub limits: Limits,
}

impl Context {
    /// For what only reads rows.
    pub(crate) fn of_reader() -> Self {
        Self {
            version: features::NEWEST,
            ..Self::default()
        }
    }
}

/// What a command did. A refusal may come with changes: a bad workflow-task completion records its failure.
#[derive(Debug)]
pub struct Outcome {
    /// For whoever sent the command.
    pub reply: Result<Reply, Error>,
    /// To be written in one batch, in order.
    pub changes: Vec<Change>,
    /// What happened beside that no row shows. Nothing may depend on it.
    pub notes: Vec<Note>,
}

/// How a handler ends early: refused (an answer) or broken (the store failed).
#[derive(Debug)]
pub(crate) enum Stop {
    Refused(Error),
    Broken(Fault),
}

impl From<Error> for Stop {
    fn from(error: Error) -> Self {
        Self::Refused(error)
    }
}

impl From<Fault> for Stop {
    fn from(fault: Fault) -> Self {
        Self::Broken(fault)
    }
}

/// A handler's answer.
pub(crate) type ApplyResult<T> = Result<T, Stop>;

/// Applies a command to its entity.
///
/// # Errors
/// Only if the store fails or holds bytes that do not decode; then nothing may be written.
pub fn apply<'a>(
    context: &Context,
    store: &'a dyn Store,
    command: &'a log::Command,
) -> Result<Outcome, Fault> {
    let mut tx = Transaction::new(*context, store, Arc::new(EntityKey::of(command)));
    tx.speculative = &command.speculative_tasks;
    if tx.has(features::WORKFLOW_VERSIONS) {
        tx.queue_versions = &command.queue_versions;
    }
    tx.principal = command
        .principal
        .as_ref()
        .filter(|_| tx.has(features::PRINCIPALS));
    let answer = dispatch(&mut tx, command).and_then(|mut reply| {
        early_limits::end_oversized(&mut tx)?;
        time_skipping::skip_idle(&mut tx)?;
        reply.started_tasks = reserved_polls::start(&mut tx, &command.reserved_polls)?;
        Ok(reply)
    });
    let reply = match answer {
        Ok(reply) => Ok(reply),
        Err(Stop::Refused(error)) => {
            tx.refused();
            if let Some(op) = &command.op {
                close_attempt::forget(&mut tx, op, &error)?;
            }
            Err(error)
        }
        Err(Stop::Broken(fault)) => return Err(fault),
    };
    let notes = std::mem::take(&mut tx.notes);
    Ok(Outcome {
        reply,
        changes: tx.into_changes()?,
        notes,
    })
}

fn dispatch(tx: &mut Transaction<'_>, command: &log::Command) -> ApplyResult<Reply> {
    let Some(op) = &command.op else {
        return Err(newer().into());
    };
    if command.force && tx.has(features::FAULT_ISOLATION) {
        // The shard removes rows by force itself.
        return if let Op::Terminate(c) = op {
            cancellation::terminate_by_force(tx, c)
        } else {
            Ok(empty())
        };
    }
    tx.hit_failpoint();
    let spec = OpSpec::of(Some(op));
    if !tx.has(spec.level) {
        // Earlier releases reply so, and count the entry as applied.
        return Err(newer().into());
    }
    if spec.creates_entity {
        tx.ensure_namespace_takes_starts()?;
    }

    match op {
        Op::StartWorkflow(c) => start::start_workflow(tx, c),
        Op::SignalWorkflow(c) => signals::signal(tx, c),
        Op::SignalWithStart(c) => signals::signal_with_start(tx, c),
        Op::RequestCancel(c) => cancellation::request_cancel(tx, c),
        Op::Terminate(c) => cancellation::terminate(tx, c),
        Op::Delete(c) => cancellation::delete(tx, c),
        Op::Reset(c) => reset::reset(tx, c),
        Op::ImportWorkflow(c) => import::import(tx, c),
        Op::ImportCopy(c) => migration::import(tx, c),
        Op::StartWorkflowTask(c) => workflow_task::start_polled(tx, c),
        Op::CompleteWorkflowTask(c) => commands::complete(tx, c),
        Op::FailWorkflowTask(c) => commands::failed::fail_by_worker(tx, c),
        Op::ResetSticky(c) => workflow_task::reset_sticky(tx, c),
        Op::StartActivityTask(c) => activity_commands::start_polled(tx, c),
        Op::CompleteActivity(c) => activity_commands::complete(tx, c),
        Op::FailActivity(c) => activity_commands::fail(tx, c),
        Op::CancelActivity(c) => activity_commands::cancel(tx, c),
        Op::HeartbeatActivity(c) => activity_commands::heartbeat(tx, c),
        Op::OperateActivities(c) => activity_commands::operate(tx, c),
        Op::UpdateOptions(c) => options::update(tx, c),
        Op::UpdateTaskQueueConfig(c) => task_queue_config::update(tx, c),
        Op::PauseWorkflow(c) => pause::pause(tx, c),
        Op::UnpauseWorkflow(c) => pause::unpause(tx, c),
        Op::FireTimers(c) => due_timers::fire(tx, c),
        Op::TimeOutSpeculativeTask(c) => speculative::time_out(tx, c),
        Op::ForgetRun(c) => close_attempt::forget_run(tx, c),
        Op::EndNexusAttempt(c) => outbound::end_attempt(tx, c),
        Op::CompleteNexusOperation(c) => outbound::complete(tx, c),
        Op::StartNexusOperation(c) => standalone::start(tx, c),
        Op::CancelNexusOperation(c) => standalone::request_cancel(tx, c),
        Op::TerminateNexusOperation(c) => standalone::terminate(tx, c),
        Op::DeleteNexusOperation(c) => standalone::delete(tx, &c.run_id),
        Op::AttachUpdateCallbacks(c) => nexus::update_callbacks::attach(tx, c),
        Op::StartStandaloneActivity(c) => standalone_activity::start::start(tx, c),
        Op::CancelStandaloneActivity(c) => standalone_activity::stops::request_cancel(tx, c),
        Op::TerminateStandaloneActivity(c) => standalone_activity::stops::terminate(tx, c),
        Op::DeleteStandaloneActivity(c) => standalone_activity::stops::delete(tx, &c.run_id),
        Op::AbandonAttempt(c) => activity_commands::abandon(tx, c),
        Op::StartBatch(c) => batch::start(tx, c),
        Op::StopBatch(c) => batch::stop(tx, c),
        Op::AdvanceBatch(c) => batch::advance(tx, c),
        Op::EraseEntity(_) => {
            batch::erase(tx)?;
            schedule::erase(tx)?;
            Ok(empty())
        }
        Op::EraseRuns(c) => cancellation::erase_runs(tx, c),
        Op::RemoveNamespace(c) => {
            tx.remove_namespace(c.namespace_id.clone());
            Ok(empty())
        }
        Op::CreateSchedule(c) => schedule::create(tx, c),
        Op::UpdateSchedule(c) => schedule::update(tx, c),
        Op::PatchSchedule(c) => schedule::patch(tx, c),
        Op::DeleteSchedule(c) => schedule::delete(tx, c),
        Op::PutNamespace(c) => {
            tx.put_namespace(c.namespace.clone().unwrap_or_default());
            Ok(empty())
        }
        Op::DeliverMessages(c) => messages::deliver(tx, c),
        Op::AcknowledgeMessages(c) => messages::acknowledge(tx, c),
        Op::RepairRelation(c) => repairs::apply(tx, c),
        _ => Err(Error::Internal(format!("the engine has no handler for {}", spec.metric)).into()),
    }
}

fn newer() -> Error {
    Error::Unimplemented("this command is of a newer version".into())
}

/// The reply that says nothing but yes.
#[must_use]
pub fn empty() -> Reply {
    reply_of(reply::Reply::Empty(log::Empty {}))
}

pub(crate) fn reply_of(reply: reply::Reply) -> Reply {
    Reply {
        reply: Some(reply),
        ..Reply::default()
    }
}
