//! Completion callbacks of a standalone activity. They are part of its record, and are delivered as those of a workflow are.

use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::log::{EndNexusAttempt, NexusCompletion, NexusResult};
use mainstay_api::record::{CallbackRecord, TaskRow};
use mainstay_api::temporal::activity::v1::activity_execution_outcome::Value;
use mainstay_api::temporal::enums::v1::ActivityExecutionStatus as Status;

use crate::ApplyResult;
use crate::nexus::{attempts, callbacks};
use crate::standalone_activity::run::ActivityRun;
use crate::standalone_activity::shown;
use crate::state::convert::or_default;
use crate::state::transaction::Transaction;

/// Reads what the leader needs to deliver the callback of a task row: the callback, the completion to send, and the run's close time.
///
/// Returns `None` if the run is gone, or if none of its callbacks waits for this task any more.
pub(crate) fn completion(
    tx: &Transaction<'_>,
    row: &TaskRow,
) -> ApplyResult<Option<(CallbackRecord, NexusCompletion, i64)>> {
    let Some(ActivityRun {
        record, activity, ..
    }) = ActivityRun::find(tx, &row.run_id)?
    else {
        return Ok(None);
    };

    let status = record.status();
    let value = record.outcome.and_then(|outcome| outcome.value);
    let link = shown::link(&tx.namespace()?.name, &activity.activity_id, &record.run_id);
    let completion = NexusCompletion {
        outcome: Some(NexusResult {
            result: value.map(|value| nexus_outcome(status, value)),
            links: vec![link],
        }),
        token: String::new(),
        started_ns: record.created_ns,
    };

    let callback = record
        .callbacks
        .into_iter()
        .find(|callback| or_default(&callback.attempts).task_sequence == row.sequence);
    Ok(callback.map(|callback| (callback, completion, record.close_ns)))
}

/// An activity's outcome as that of a Nexus operation, whose result is a single payload.
fn nexus_outcome(status: Status, value: Value) -> Outcome {
    match value {
        Value::Result(result) => {
            Outcome::Completed(result.payloads.into_iter().next().unwrap_or_default())
        }
        Value::Failure(failure) if status == Status::Canceled => Outcome::Canceled(failure),
        Value::Failure(failure) => Outcome::Failed(failure),
    }
}

/// Schedules a callback again that was accepted or refused, after a quorum loss.
pub(crate) fn deliver_again(tx: &mut Transaction<'_>, run_id: &str, id: i64) -> ApplyResult<()> {
    let mut run = ActivityRun::find(tx, run_id)?.ok_or_else(attempts::not_awaited)?;
    let mut all = run.record.callbacks.iter_mut();
    let callback = all.find(|callback| callback.id == id);

    callbacks::schedule(tx, run_id, callback.ok_or_else(attempts::not_awaited)?);
    run.save(tx);
    Ok(())
}

/// Records the result of the leader's attempt to deliver a callback.
pub(crate) fn end_attempt(tx: &mut Transaction<'_>, report: &EndNexusAttempt) -> ApplyResult<()> {
    let mut run = ActivityRun::find(tx, &report.run_id)?.ok_or_else(attempts::not_awaited)?;
    let callback = run
        .record
        .callbacks
        .iter_mut()
        .find(|callback| callback.id == report.id)
        .ok_or_else(attempts::not_awaited)?;
    callbacks::take_result(tx, callback, report)?;

    // A deleted run was only kept for its callbacks.
    let is_delivering = run.record.callbacks.iter().any(callbacks::is_under_way);
    if run.record.is_deleted && !is_delivering {
        run.erase(tx)?;
    } else {
        run.save(tx);
    }
    Ok(())
}
