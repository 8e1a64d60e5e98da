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
pub mod note;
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
pub use migration::{ensure_not_held, ensure_takes_copies};
pub use nexus::notices::GIVE_UP_TIMER_ID;
pub use nexus::standalone;
pub use note::{Note, ScheduleNote};
pub use relations::children::{request_id as request_id_of_child, row as child_row};
pub use relations::external::request_id_of_resent;
pub use repairs::{Repair, repair};
pub use state::close_rules;
pub use state::event::{HISTORY_SERVICE, ends_run};
pub use state::outbox::is_below_mark;
pub use state::requests::row_of_start;
pub use state::retention::give_up_ns;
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
pub use workflow::archived::describe_archived;
pub use workflow::close_attempt::{Call, closing, remembers, subject};
pub use workflow::copy::{check as check_copy, check_under as check_copy_under};
pub use workflow::describe::describe;
pub use workflow::describe::signal_request_ids;
pub use workflow::keep::read_retention;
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
    cancellation, close_attempt, early_limits, import, keep, options, pause, reset, signals, start,
    time_skipping,
};

/// Everything that applying a command may know beside its rows. It is the same on every replica.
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
    /// The context for code that only reads rows. It has the newest feature level, and no time.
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
    /// The reply for the command's caller.
    pub reply: Result<Reply, Error>,
    /// The changes of rows, which must be written in one batch, in order.
    pub changes: Vec<Change>,
    /// What else has happened that no row shows, for metrics, logs and hints. No stored state may depend on it.
    pub notes: Vec<Note>,
}

/// Why a handler ends early.
#[derive(Debug)]
pub(crate) enum Stop {
    /// The command is refused, and this error is its reply.
    Refused(Error),
    /// The store has failed, or a row does not decode. Nothing may be written.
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

/// The result of a handler.
pub(crate) type ApplyResult<T> = Result<T, Stop>;

/// Applies a command to its entity.
///
/// # Errors
/// If the store fails or holds damaged rows; then nothing may be written. A refusal is part of the `Outcome`.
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

    // Three steps follow every accepted command: they end runs that have grown too large, skip idle time, and start
    // the tasks for which polls are reserved.
    let result = dispatch(&mut tx, command).and_then(|mut reply| {
        early_limits::end_oversized(&mut tx)?;
        time_skipping::skip_idle(&mut tx)?;
        reserved_polls::start(&mut tx, &command.reserved_polls, &mut reply.started_tasks)?;
        Ok(reply)
    });

    let reply = match result {
        Ok(reply) => Ok(reply),
        Err(Stop::Refused(error)) => {
            // A refusal discards the command's writes and most notes, unless its handler has asked to keep them.
            let about_refusal: Vec<_> = tx
                .notes
                .extract_if(.., |note| note.is_about_refusal())
                .collect();
            tx.refused();
            tx.notes.extend(about_refusal);

            // After most refusals Temporal drops its in-memory state of the run, such as a pending attempt to close.
            // Clients can observe that, so the engine clears the same state.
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

/// Checks that a command may run at the entry's feature level, and calls its handler.
fn dispatch<'a>(tx: &mut Transaction<'a>, command: &'a log::Command) -> ApplyResult<Reply> {
    let Some(op) = &command.op else {
        // The command is from a newer release, so its operation did not decode.
        return Err(newer().into());
    };

    if command.force && tx.has(features::FAULT_ISOLATION) {
        // A command is forced after it has failed in the usual way. A forced deletion needs nothing from the engine,
        // since the shard removes the rows itself.
        return if let Op::Terminate(body) = op {
            cancellation::terminate_by_force(tx, body)
        } else {
            Ok(empty())
        };
    }

    // Tests can inject a panic here.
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
        Op::StartWorkflow(body) => start::start_workflow(tx, body),
        Op::SignalWorkflow(body) => signals::signal(tx, body),
        Op::SignalWithStart(body) => signals::signal_with_start(tx, body),
        Op::RequestCancel(body) => cancellation::request_cancel(tx, body),
        Op::Terminate(body) => cancellation::terminate(tx, body),
        Op::Delete(body) => cancellation::delete(tx, body),
        Op::Reset(body) => reset::reset(tx, body),
        Op::ImportWorkflow(body) => import::import(tx, body),
        Op::ImportCopy(body) => migration::import(tx, body),
        Op::StartWorkflowTask(body) => workflow_task::start_polled(tx, body),
        Op::CompleteWorkflowTask(body) => commands::complete(tx, body),
        Op::FailWorkflowTask(body) => commands::failed::fail_by_worker(tx, body),
        Op::ResetSticky(body) => workflow_task::reset_sticky(tx, body),
        Op::StartActivityTask(body) => activity_commands::start_polled(tx, body),
        Op::CompleteActivity(body) => activity_commands::complete(tx, body),
        Op::FailActivity(body) => activity_commands::fail(tx, body),
        Op::CancelActivity(body) => activity_commands::cancel(tx, body),
        Op::HeartbeatActivity(body) => activity_commands::heartbeat(tx, body),
        Op::OperateActivities(body) => activity_commands::operate(tx, body),
        Op::UpdateOptions(body) => options::update(tx, body),
        Op::UpdateTaskQueueConfig(body) => task_queue_config::update(tx, body),
        Op::PauseWorkflow(body) => pause::pause(tx, body),
        Op::UnpauseWorkflow(body) => pause::unpause(tx, body),
        Op::FireTimers(body) => due_timers::fire(tx, body, &command.reserved_polls),
        Op::TimeOutSpeculativeTask(body) => speculative::time_out(tx, body),
        Op::ForgetRun(body) => close_attempt::forget_run(tx, body),
        Op::EndNexusAttempt(body) => outbound::end_attempt(tx, body),
        Op::CompleteNexusOperation(body) => outbound::complete(tx, body),
        Op::StartNexusOperation(body) => standalone::start(tx, body),
        Op::CancelNexusOperation(body) => standalone::request_cancel(tx, body),
        Op::TerminateNexusOperation(body) => standalone::terminate(tx, body),
        Op::DeleteNexusOperation(body) => standalone::delete(tx, &body.run_id),
        Op::AttachUpdateCallbacks(body) => nexus::update_callbacks::attach(tx, body),
        Op::StartStandaloneActivity(body) => standalone_activity::start::start(tx, body),
        Op::CancelStandaloneActivity(body) => standalone_activity::stops::request_cancel(tx, body),
        Op::TerminateStandaloneActivity(body) => standalone_activity::stops::terminate(tx, body),
        Op::DeleteStandaloneActivity(body) => standalone_activity::stops::delete(tx, &body.run_id),
        Op::AbandonAttempt(body) => activity_commands::abandon(tx, body),
        Op::StartBatch(body) => batch::start(tx, body),
        Op::StopBatch(body) => batch::stop(tx, body),
        Op::AdvanceBatch(body) => batch::advance(tx, body),
        Op::EraseEntity(_) => {
            batch::erase(tx)?;
            schedule::erase(tx)?;
            Ok(empty())
        }
        Op::EraseRuns(body) => cancellation::erase_runs(tx, body),
        Op::RemoveNamespace(body) => {
            tx.remove_namespace(body.namespace_id.clone());
            Ok(empty())
        }
        Op::CreateSchedule(body) => schedule::create(tx, body),
        Op::UpdateSchedule(body) => schedule::update(tx, body),
        Op::PatchSchedule(body) => schedule::patch(tx, body),
        Op::DeleteSchedule(body) => schedule::delete(tx, body),
        Op::PutNamespace(body) => {
            tx.put_namespace(body.namespace.clone().unwrap_or_default());
            Ok(empty())
        }
        Op::DeliverMessages(body) => messages::deliver(tx, body),
        Op::AcknowledgeMessages(body) => messages::acknowledge(tx, body),
        Op::KeepRun(body) => keep::keep(tx, body),
        Op::RepairRelation(body) => repairs::apply(tx, body),
        _ => Err(Error::Internal(format!("the engine has no handler for {}", spec.metric)).into()),
    }
}

/// The error for a command that this release or feature level does not have.
fn newer() -> Error {
    Error::Unimplemented("this command is of a newer version".into())
}

/// The reply of a command that has succeeded and returns nothing.
#[must_use]
pub fn empty() -> Reply {
    reply_of(reply::Reply::Empty(log::Empty {}))
}

/// Wraps the body of a reply.
pub(crate) fn reply_of(reply: reply::Reply) -> Reply {
    Reply {
        reply: Some(reply),
        ..Reply::default()
    }
}
