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

/// The callback that waits for a task row, what it is to be told, and the time of the close.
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
    let is_canceled = record.status() == Status::Canceled;
    let result = record
        .outcome
        .and_then(|outcome| outcome.value)
        .map(|value| match value {
            Value::Result(all) => {
                Outcome::Completed(all.payloads.into_iter().next().unwrap_or_default())
            }
            Value::Failure(failure) if is_canceled => Outcome::Canceled(failure),
            Value::Failure(failure) => Outcome::Failed(failure),
        });
    let links = vec![shown::link(
        &tx.namespace()?.name,
        &activity.activity_id,
        &record.run_id,
    )];
    let completion = NexusCompletion {
        outcome: Some(NexusResult { result, links }),
        token: String::new(),
        started_ns: record.created_ns,
    };
    let callback = record
        .callbacks
        .into_iter()
        .find(|callback| or_default(&callback.attempts).task_sequence == row.sequence);
    Ok(callback.map(|callback| (callback, completion, record.close_ns)))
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

/// The leader has called a callback.
pub(crate) fn end_attempt(tx: &mut Transaction<'_>, report: &EndNexusAttempt) -> ApplyResult<()> {
    let mut run = ActivityRun::find(tx, &report.run_id)?.ok_or_else(attempts::not_awaited)?;
    let callback = run
        .record
        .callbacks
        .iter_mut()
        .find(|callback| callback.id == report.id);
    callbacks::take_result(tx, callback.ok_or_else(attempts::not_awaited)?, report)?;
    if run.record.is_deleted && !run.record.callbacks.iter().any(callbacks::is_under_way) {
        return Ok(run.erase(tx)?);
    }
    run.save(tx);
    Ok(())
}
