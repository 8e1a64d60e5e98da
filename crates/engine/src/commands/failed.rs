//! A worker reports that it cannot complete its workflow task.

use mainstay_api::log::{self, Reply};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause as Cause;

use crate::note::WorkflowTaskEnd;
use crate::state::convert::or_default;
use crate::state::run::Run;
use crate::state::transaction::Transaction;
use crate::state::updates;
use crate::tasks::measured;
use crate::tasks::workflow_task::{TaskFailure, check_token, fail, wake};
use crate::workflow::lifecycle::{self, Termination};
use crate::{ApplyResult, empty};

/// Handles a worker's report that its workflow task has failed, and schedules the next attempt. If the cause is a
/// completion that was too large to send, the run is terminated instead.
pub(crate) fn fail_by_worker(
    tx: &mut Transaction<'_>,
    command: &log::FailWorkflowTask,
) -> ApplyResult<Reply> {
    let token = or_default(&command.token);
    let request = or_default(&command.request);
    let mut run = Run::load_open(tx, &token.run_id)?;
    check_token(&run, &token)?;
    measured::workflow_task_ended(tx, &token, WorkflowTaskEnd::Failed(request.cause()));

    if request.cause() == Cause::GrpcMessageTooLarge {
        // The worker could not send its completion, and a retry would produce the same one.
        lifecycle::terminate(tx, &mut run, Termination::by_history("GrpcMessageTooLarge"))?;
    } else {
        let failure = TaskFailure {
            cause: request.cause(),
            failure: request.failure.clone(),
            identity: request.identity.clone(),
        };
        fail(tx, &mut run, failure);
        // The worker has now seen any updates that a reset has reapplied.
        updates::mark_seen(&mut run);
        // Schedule the next attempt.
        wake(tx, &mut run)?;
    }

    run.save(tx);
    Ok(empty())
}
