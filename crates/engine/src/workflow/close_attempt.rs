//! A run's second attempt to close.
//!
//! A worker sent a command that closes the run, but events had arrived that it had not seen, so it gets another workflow task with them.
//! While it has that task, signals are refused: otherwise new events could keep the run from closing for ever.
//!
//! Temporal remembers the attempt only in memory, beside the waiting updates, and drops that memory whenever it refuses a call about the run.
//! Refused signals do not count, nor do completions and failures of a task that is no longer current. Clients can see the difference, so the
//! engine stores the attempt in the run's record and clears it after the same refusals.

use mainstay_api::log::{
    ActivityTarget, ForgetRun, Reply, TaskToken, activity_target::Target, command::Op,
};
use mainstay_api::record::{BroughtBack, RunRecord};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::ResourceExhaustedCause;

use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::updates;
use crate::tasks::workflow_task;
use crate::{ApplyResult, Error, Fault, Stop, empty};

/// The kinds of calls about a run, as far as they differ in what their refusal does: see [`Call::drops_memory`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Call {
    Signal,
    TaskCompletion,
    TaskFailure,
    Other,
}

fn run_id_of_execution(execution: &Option<WorkflowExecution>) -> &str {
    execution.as_ref().map_or("", |execution| &execution.run_id)
}

fn run_id_of_token(token: &Option<TaskToken>) -> &str {
    token.as_ref().map_or("", |token| &token.run_id)
}

fn run_id_of_target(target: &Option<ActivityTarget>) -> &str {
    match target.as_ref().and_then(|target| target.target.as_ref()) {
        Some(Target::Token(token)) => &token.run_id,
        Some(Target::ById(by_id)) => &by_id.run_id,
        None => "",
    }
}

/// If an operation is a client's or worker's call about one run, returns its kind and the run id. An empty id means the current run.
#[must_use]
pub fn subject(op: &Op) -> Option<(Call, &str)> {
    Some(match op {
        Op::SignalWorkflow(c) => (Call::Signal, run_id_of_execution(&c.workflow_execution)),
        Op::SignalWithStart(_) => (Call::Signal, ""),
        Op::CompleteWorkflowTask(c) => (Call::TaskCompletion, run_id_of_token(&c.token)),
        Op::FailWorkflowTask(c) => (Call::TaskFailure, run_id_of_token(&c.token)),
        Op::RequestCancel(c) => (Call::Other, run_id_of_execution(&c.workflow_execution)),
        Op::Terminate(c) => (Call::Other, run_id_of_execution(&c.workflow_execution)),
        Op::Reset(c) => (Call::Other, run_id_of_execution(&c.workflow_execution)),
        Op::CompleteActivity(c) => (Call::Other, run_id_of_target(&c.target)),
        Op::FailActivity(c) => (Call::Other, run_id_of_target(&c.target)),
        Op::CancelActivity(c) => (Call::Other, run_id_of_target(&c.target)),
        Op::HeartbeatActivity(c) => (Call::Other, run_id_of_target(&c.target)),
        Op::OperateActivities(c) => (Call::Other, c.run_id.as_str()),
        Op::UpdateOptions(c) => (Call::Other, run_id_of_execution(&c.workflow_execution)),
        _ => return None,
    })
}

impl Call {
    /// Whether Temporal drops its in-memory state of the run when it refuses such a call with `refusal`.
    #[must_use]
    pub fn drops_memory(self, refusal: &Error) -> bool {
        match self {
            Self::Signal => false,
            Self::TaskCompletion | Self::TaskFailure => !workflow_task::is_gone(refusal),
            Self::Other => true,
        }
    }
}

/// The refusal of a signal during a run's second attempt to close, and of an update whose run has made way for another.
#[must_use]
pub fn closing() -> Error {
    let message = "workflow operation can not be applied because workflow is closing".into();
    Error::ResourceExhausted {
        cause: ResourceExhaustedCause::BusyWorkflow,
        message,
    }
}

/// Fails if a worker has the workflow task of the run's second attempt to close.
pub(crate) fn refuse_signal(run: &Run) -> ApplyResult<()> {
    if run.record.close_attempted && run.task_started() {
        Err(closing().into())
    } else {
        Ok(())
    }
}

/// Whether the run has state that Temporal keeps only in memory, so that a refusal can change the run.
#[must_use]
pub fn remembers(record: &RunRecord) -> bool {
    record.close_attempted || record.brought_back() == BroughtBack::Seen
}

/// Handles `ForgetRun`, which the leader proposes after a refusal that never reached the log, such as that of an update.
pub(crate) fn forget_run(tx: &mut Transaction<'_>, command: &ForgetRun) -> ApplyResult<Reply> {
    let run = Run::load_open(tx, &command.run_id)?;
    drop_memory(tx, run, true);
    Ok(empty())
}

/// Resets what Temporal would lose with its in-memory state of the run, and saves the run if that changed it.
///
/// Updates that a reset reapplied wait for a workflow task again. The close attempt is cleared only with `clears_close_attempt`.
fn drop_memory(tx: &mut Transaction<'_>, mut run: Run, clears_close_attempt: bool) {
    let mut has_changed = false;
    if clears_close_attempt && run.record.close_attempted {
        run.record.close_attempted = false;
        has_changed = true;
    }
    has_changed |= updates::wait_anew(&mut run);

    if has_changed {
        run.save_uncounted(tx);
    }
}

/// Call this after a command was refused. If Temporal would now drop its in-memory state of the command's run, does the same to the run.
pub(crate) fn forget(tx: &mut Transaction<'_>, op: &Op, refusal: &Error) -> Result<(), Fault> {
    let Some((call, run_id)) = subject(op) else {
        return Ok(());
    };
    if !call.drops_memory(refusal) {
        return Ok(());
    }

    match Run::load(tx, run_id) {
        Ok(run) => {
            // A completion that failed its own task has just recorded whether the run tried to close, and that must stay.
            let failed_task = call == Call::TaskCompletion && !run.task_started();
            drop_memory(tx, run, !failed_task);
            Ok(())
        }
        Err(Stop::Refused(_)) => Ok(()),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}
