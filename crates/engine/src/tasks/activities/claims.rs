//! The *claims* of a running attempt: the permit of a task queue with a concurrency limit, and the
//! row by which the attempt is found if its worker is lost.
//!
//! Each claim is a row of the task index, so that a shard can list them without reading any
//! workflow, and a split moves them along. They exist only if the namespace has configured a limit
//! or a timeout for lost workers. Every end of an attempt goes through [`release`].

use mainstay_api::log::TaskToken;
use mainstay_api::record::{ActivityRecord, Permit, PermitClaim, TaskRow, task_row::Kind};
use mainstay_base::{features, sometimes};
use prost::Message;

use crate::state::transaction::Transaction;
use crate::tasks::activities::attempts::{self, Home};
use crate::{ApplyResult, Error, Note};

const NOT_PERMITTED: &str = "the task queue is paused, or the task has no valid permit";

/// The error for a start that the task queue's limits do not allow now. The task stays, and must be
/// offered again.
#[must_use]
pub fn not_permitted() -> Error {
    Error::Aborted(NOT_PERMITTED.into())
}

/// Whether a task row is a claim of a running attempt, and so must not be offered to workers.
#[must_use]
pub fn is_claim(row: &TaskRow) -> bool {
    matches!(row.kind(), Kind::Permit | Kind::Worker)
}

/// Whether an activity must go through its task queue and cannot start eagerly, because the queue
/// has limits or the namespace has workflow rules.
pub(crate) fn needs_queue(tx: &Transaction<'_>, task_queue: &str) -> ApplyResult<bool> {
    let namespace = tx.namespace()?;
    Ok(namespace.queue_limits.contains_key(task_queue) || !namespace.rules.is_empty())
}

/// Refuses to start an attempt if its task queue is paused, or has a concurrency limit and there is
/// no permit. The shard has already checked that a given permit is valid.
pub(crate) fn check(
    tx: &Transaction<'_>,
    activity: &ActivityRecord,
    permit: Option<Permit>,
) -> ApplyResult<()> {
    let namespace = tx.namespace()?;
    let Some(limit) = namespace.queue_limits.get(&activity.task_queue) else {
        return Ok(());
    };

    let needs_permit = limit.running_max > 0 || limit.running_per_key_max > 0;
    if limit.is_paused || (needs_permit && permit.is_none()) {
        return Err(not_permitted().into());
    }
    Ok(())
}

/// The worker that starts an attempt.
#[derive(Clone, Copy)]
pub(crate) struct Taker<'a> {
    /// The permit that the queue's owner has granted, if the queue has a concurrency limit.
    pub(crate) permit: Option<Permit>,
    /// The key by which the worker identifies itself in its heartbeats. May be empty.
    pub(crate) instance_key: &'a str,
    /// The task queue on which the worker wants to be told of cancellations. May be empty.
    pub(crate) control_queue: &'a str,
}

/// Adds the claims of an attempt that has just started, and stores how to reach its worker for a
/// cancellation. `token` is the task token that the worker gets.
///
/// The claims are rows of the task index: one for its permit under a queue's concurrency limit, and one by which the
/// attempt is found if its worker is lost.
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

    if taker.permit.is_some() {
        let sequence = tx.next_task_sequence();
        tx.add_task(TaskRow {
            kind: Kind::Permit as i32,
            sequence,
            permit: taker.permit,
            ..attempts::task_row(tx, home, activity)
        });
        activity.permit = Some(PermitClaim {
            permit: taker.permit,
            task_queue: activity.task_queue.clone(),
            sequence,
        });
    }

    // A worker's row has its instance key in place of a task queue.
    if !taker.instance_key.is_empty() && tx.namespace()?.lost_worker_timeout_ns > 0 {
        let sequence = tx.next_task_sequence();
        activity.worker_sequence = sequence;
        activity.worker_instance_key = taker.instance_key.to_owned();
        tx.add_task(TaskRow {
            kind: Kind::Worker as i32,
            sequence,
            task_queue: taker.instance_key.to_owned(),
            ..attempts::task_row(tx, home, activity)
        });
    }

    if let Some(token) = token
        && !taker.control_queue.is_empty()
    {
        activity.control_queue = taker.control_queue.into();
        activity.token = token.encode_to_vec().into();
    }
    Ok(())
}

/// Removes the claims of an attempt that has ended: the rows of the task index for its concurrency permit and for its
/// worker. It is safe to call if no attempt was running.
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
        let instance_key = std::mem::take(&mut activity.worker_instance_key);
        let sequence = std::mem::take(&mut activity.worker_sequence);
        tx.remove_task(row(tx, Kind::Worker, instance_key, sequence));
    }

    activity.control_queue.clear();
    activity.token.clear();
}

/// Asks the leader to tell the worker of a running attempt to stop, if the worker has a control
/// queue. This is best effort, since it is only a [`Note`].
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
