//! What a running attempt holds besides its record: a permit of its task queue, and a place among the attempts of its worker.
//!
//! Each is a row of the task index, so that a shard lists them without reading any workflow, and a split takes them along. They exist only
//! where a namespace asks for them. Every end of an attempt goes through [`release`].

use mainstay_api::log::TaskToken;
use mainstay_api::record::{ActivityRecord, Permit, PermitClaim, TaskRow, task_row::Kind};
use mainstay_base::{features, sometimes};
use prost::Message;

use crate::state::transaction::Transaction;
use crate::tasks::activities::attempts::{self, Home};
use crate::{ApplyResult, Error, Note};

const NOT_PERMITTED: &str = "the task queue is paused, or the task has no valid permit";

/// The refusal of a start that the queue's limits do not allow now. The task stays, and is to be offered again.
#[must_use]
pub fn not_permitted() -> Error {
    Error::Aborted(NOT_PERMITTED.into())
}

/// Whether a task row is held by a running attempt, and so is no work for anybody.
#[must_use]
pub fn is_claim(row: &TaskRow) -> bool {
    matches!(row.kind(), Kind::Permit | Kind::Worker)
}

/// Whether an attempt must pass its task queue, where limits and rules are applied.
pub(crate) fn needs_queue(tx: &Transaction<'_>, task_queue: &str) -> ApplyResult<bool> {
    let namespace = tx.namespace()?;
    Ok(namespace.queue_limits.contains_key(task_queue) || !namespace.rules.is_empty())
}

/// Refuses a start in a paused queue, or in a limited one without a permit. The shard has checked that a permit is valid.
pub(crate) fn check(
    tx: &Transaction<'_>,
    activity: &ActivityRecord,
    permit: Option<Permit>,
) -> ApplyResult<()> {
    let namespace = tx.namespace()?;
    let Some(limit) = namespace.queue_limits.get(&activity.task_queue) else {
        return Ok(());
    };
    if limit.is_paused || (permit.is_none() && limit.running_max.max(limit.running_per_key_max) > 0)
    {
        return Err(not_permitted().into());
    }
    Ok(())
}

/// The worker that takes an attempt.
#[derive(Clone, Copy)]
pub(crate) struct Taker<'a> {
    pub(crate) permit: Option<Permit>,
    pub(crate) instance_key: &'a str,
    pub(crate) control_queue: &'a str,
}

/// The attempt has just started, and its worker gets this token.
pub(crate) fn take(
    tx: &mut Transaction<'_>,
    home: &dyn Home,
    activity: &mut ActivityRecord,
    taker: Taker<'_>,
    token: Option<&TaskToken>,
) -> ApplyResult<()> {
    if !tx.has(features::ACTIVITY_CONTROLS) {
        return Ok(());
    }
    debug_assert!(
        activity.permit.is_none() && activity.worker_sequence == 0,
        "an earlier attempt has leaked a row"
    );
    if let permit @ Some(_) = taker.permit {
        let sequence = tx.next_task_sequence();
        tx.add_task(TaskRow {
            kind: Kind::Permit as i32,
            sequence,
            permit,
            ..attempts::task(tx, home, activity)
        });
        activity.permit = Some(PermitClaim {
            permit,
            task_queue: activity.task_queue.clone(),
            sequence,
        });
    }
    if !taker.instance_key.is_empty() && tx.namespace()?.lost_worker_timeout_ns > 0 {
        let (sequence, task_queue) = (tx.next_task_sequence(), taker.instance_key.to_owned());
        (activity.worker_sequence, activity.worker_instance_key) = (sequence, task_queue.clone());
        tx.add_task(TaskRow {
            kind: Kind::Worker as i32,
            sequence,
            task_queue,
            ..attempts::task(tx, home, activity)
        });
    }
    if let Some(token) = token.filter(|_| !taker.control_queue.is_empty()) {
        (activity.control_queue, activity.token) =
            (taker.control_queue.into(), token.encode_to_vec().into());
    }
    Ok(())
}

/// The attempt is over, if there was one.
pub(crate) fn release(tx: &mut Transaction<'_>, activity: &mut ActivityRecord) {
    let row = |tx: &Transaction<'_>, kind: Kind, task_queue, sequence| TaskRow {
        kind: kind as i32,
        namespace_id: tx.entity.namespace_id.clone(),
        workflow_id: tx.entity.workflow_id.clone(),
        task_queue,
        sequence,
        ..TaskRow::default()
    };
    if let Some(PermitClaim {
        permit,
        task_queue,
        sequence,
    }) = activity.permit.take()
    {
        sometimes!("permits: returned with the end of an attempt");
        tx.remove_task(TaskRow {
            permit,
            ..row(tx, Kind::Permit, task_queue, sequence)
        });
    }
    if activity.worker_sequence != 0 {
        let (key, sequence) = (
            std::mem::take(&mut activity.worker_instance_key),
            std::mem::take(&mut activity.worker_sequence),
        );
        tx.remove_task(row(tx, Kind::Worker, key, sequence));
    }
    activity.control_queue.clear();
    activity.token.clear();
}

/// Has the running attempt's worker told that it is to stop, if it has asked for that.
pub(crate) fn push_cancellation(tx: &mut Transaction<'_>, activity: &ActivityRecord) {
    if !activity.control_queue.is_empty() {
        tx.notes.push(Note::AttemptUnwanted {
            namespace_id: tx.entity.namespace_id.clone(),
            control_queue: activity.control_queue.clone(),
            token: activity.token.clone(),

            started_ns: tx.shard_time(activity.started_ns),
        });
    }
}
