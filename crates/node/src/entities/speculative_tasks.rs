//! Speculative workflow tasks of this leader. One is created when admitted updates need a task and the run has none. It
//! is offered to the task queue, started in memory when a poller takes it, and timed out by a sleeping task. (Rules:
//! docs/internals/temporal-semantics.md, "Speculative workflow tasks".)
//!
//! After each applied change of a run with updates, the run is looked at again. So however a change and an update race,
//! the run ends up with a task that carries the update.

use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, TimeOutSpeculativeTask, WorkflowTaskStarted};
use mainstay_api::peer::{SpeculativeKey, SpeculativeOffer};
use mainstay_api::record::{RunRecord, UpdateRecord, WorkflowTaskRecord};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_base::{Knob, RunId, Timestamp, sometimes};
use mainstay_engine::speculative::{self, Taker};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::Runtime;
use mainstay_storage::StorageError;

use crate::entities::history;
use crate::node::Node;
use crate::routing::command_entry;
use crate::state::updates::{Acceptances, Look};
use crate::unreadable;

/// How long a speculative task waits for a poller.
const SCHEDULE_TO_START: Duration = Duration::from_secs(5);

/// The pause before a retry, if a run could not be settled or a task's timeout could not be proposed.
const RETRY_AFTER: Knob<Duration> = Knob::near(
    "entities speculative tasks: look again after",
    Duration::from_secs(1),
);

/// Request id of a task that is started with the completion of the one before.
const INLINE_REQUEST_ID: &str = "request-from-RespondWorkflowTaskCompleted";

/// Settles each run with updates that has changed, until the node stops.
pub(crate) async fn run<R: Runtime>(node: Node<R>) {
    while !node.is_stopped() {
        let changed = node.state().updates.changed.notified();
        let mut failed = false;
        for (entity, run) in node.state().updates.take_touched() {
            if settle(&node, &entity, run).is_err() {
                node.state().updates.touch(&entity, run);
                failed = true;
            }
        }

        let wait = if failed {
            RETRY_AFTER.get()
        } else {
            RETRY_AFTER.get() * 60
        };
        node.sleep_or_wake(wait, changed).await;
    }
}

/// Marks a run while a completion of its workflow task is applied. When this is dropped, the run's updates are settled again.
pub(crate) struct CompletionGuard<'a, R: Runtime> {
    node: &'a Node<R>,
    entity: &'a EntityKey,
    run: RunId,
    was_locked: bool,
}

impl<R: Runtime> Drop for CompletionGuard<'_, R> {
    fn drop(&mut self) {
        self.node
            .state()
            .updates
            .release(self.entity, self.run, self.was_locked);
    }
}

fn timeout_command(entity: EntityKey, op: TimeOutSpeculativeTask) -> Command {
    let EntityKey {
        namespace_id,
        workflow_id,
    } = entity;
    Command {
        namespace_id,
        workflow_id,
        op: Some(Op::TimeOutSpeculativeTask(op)),
        ..Command::default()
    }
}

/// The error for the caller of an update whose run closed before the update was accepted. If another run follows, it tells the caller
/// to try that one. The outer error is a failed read.
pub(crate) fn aborted_by_close<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    record: Option<&RunRecord>,
) -> Result<Error, Error> {
    let Some(record) = record.filter(|record| record.close_ns != 0) else {
        return Ok(aborted_by_closing());
    };

    let has_successor = record.status() == Status::ContinuedAsNew
        || !history::read_details(node, node.route(entity), entity, run)?
            .successor_run_id
            .is_empty();
    if has_successor {
        Ok(mainstay_engine::closing())
    } else {
        Ok(aborted_by_closing())
    }
}

/// Leaves the decision about a run's updates to the caller, which is about to propose a completion, until the guard is dropped.
pub(crate) fn lock_updates<'a, R: Runtime>(
    node: &'a Node<R>,
    entity: &'a EntityKey,
    run: RunId,
) -> CompletionGuard<'a, R> {
    let was_locked = node.state().updates.lock_run(entity, run);
    CompletionGuard {
        node,
        entity,
        run,
        was_locked,
    }
}

/// The time for an event that is created here and not by applying an entry. It is never earlier than the shard's last
/// entry, since the last leader's clock may have been ahead.
fn event_time<R: Runtime>(node: &Node<R>, entity: &EntityKey) -> Result<Timestamp, Error> {
    let shard_ns = node.shard(node.route(entity))?.now().map_err(unreadable)?;
    Ok(node.now().max(Timestamp::from_nanos(shard_ns)))
}

/// Brings a run's updates and its speculative task, which exist only in the leader's memory, in line with its rows. It
/// offers a new task if updates need one, retracts a task that is void, and wakes the callers that are concerned.
pub(crate) fn settle<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
) -> Result<(), Error> {
    let updates = &node.state().updates;

    // This lock keeps an older read of the run from overwriting the result of a newer one.
    let settling = updates.settling(run);
    let shard = node.shard(node.route(entity))?;
    let record = shard.run(entity, run).map_err(unreadable)?;
    let look = Look {
        record: record.as_ref(),
        acceptances: read_acceptances(node, entity, run, record.as_ref())?,
        now: event_time(node, entity)?,
    };
    // The error that waiting updates get if the run has closed.
    let aborted = aborted_by_close(node, entity, run, record.as_ref())?;
    let consequence = updates.settle(entity, run, &look, &aborted);
    drop(settling);

    if let Some(id) = consequence.retract {
        node.state().dispatch.retract_speculative(id, node.now());
    }
    if let (Some(task), Some(record)) = (&consequence.offer, &record) {
        node.state()
            .dispatch
            .offer_speculative(offer_of(node, entity, run, record, task), node.now());
        spawn_timeout(node, entity, run, task, SCHEDULE_TO_START);
    }
    if consequence.ended || consequence.retract.is_some() {
        node.state().watchers.wake(entity.clone(), run);
    }
    Ok(())
}

/// Reads which of a run's undecided updates the history contains as accepted. `record` is the run as it was just read.
fn read_acceptances<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    record: Option<&RunRecord>,
) -> Result<Acceptances, Error> {
    let updates = &node.state().updates;
    let shard = node.shard(node.route(entity))?;
    let completed_task = record.map_or(0, |record| record.last_completed_started_event_id);

    let mut by_id = BTreeMap::new();
    for id in updates.unchecked_ids(entity, run, completed_task) {
        let row: Option<UpdateRecord> = shard
            .record(entity, &mainstay_engine::update_row(run, &id))
            .map_err(unreadable)?;
        by_id.insert(id, row.is_some_and(|row| row.accepted_event_id != 0));
    }
    Ok(Acceptances {
        completed_task,
        by_id,
    })
}

/// Forgets updates that the history contains as accepted, before a starting task sends the run's updates. The entry
/// that accepted them may be the one that started the task.
pub(crate) fn forget_accepted<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
) -> Result<(), Error> {
    let updates = &node.state().updates;
    let _settling = updates.settling(run);
    if !updates.has_any(entity, run) {
        return Ok(());
    }

    let shard = node.shard(node.route(entity))?;
    let record = shard.run(entity, run).map_err(unreadable)?;
    let acceptances = read_acceptances(node, entity, run, record.as_ref())?;
    updates.forget(entity, run, &acceptances);
    Ok(())
}

/// The offer of a speculative task, for the queue's owner.
fn offer_of<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    record: &RunRecord,
    task: &WorkflowTaskRecord,
) -> SpeculativeOffer {
    SpeculativeOffer {
        key: Some(SpeculativeKey {
            node: node.id(),
            id: task.speculative_id,
        }),
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: run.to_string(),
        task_queue: task.task_queue.clone(),
        sticky: task.sticky,
        normal_queue: record.task_queue.clone(),
        versioning: mainstay_engine::versioning_of_tasks(record),
    }
}

/// Offers a group's speculative tasks again that no worker has, since their queues may have other owners now.
pub(crate) fn offer_speculative_again<R: Runtime>(
    node: &Node<R>,
    group: u32,
) -> Result<(), StorageError> {
    let Ok(shard) = node.shard(group) else {
        return Ok(());
    };
    for (entity, run, task) in node.state().updates.unstarted(group) {
        if let Some(record) = shard.run(&entity, run)? {
            sometimes!("speculative task: offered again to a new queue owner");
            node.state()
                .dispatch
                .offer_speculative(offer_of(node, &entity, run, &record, &task), node.now());
        }
    }
    Ok(())
}

/// Spawns a task that times a speculative task out if it is still in the same state, scheduled or started, after `timeout`.
fn spawn_timeout<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    task: &WorkflowTaskRecord,
    timeout: Duration,
) {
    let node = node.for_itself();
    let entity = entity.clone();
    let id = task.speculative_id;
    let started_ns = task.started_ns;

    R::spawn_supervised("speculative task timeout", async move {
        node.sleep(timeout).await;

        let is_unchanged =
            |task: WorkflowTaskRecord| task.speculative_id == id && task.started_ns == started_ns;
        while !node.is_stopped()
            && node
                .state()
                .updates
                .task(&entity, run)
                .is_some_and(is_unchanged)
        {
            let op = TimeOutSpeculativeTask {
                run_id: run.to_string(),
                speculative_id: id,
                started: started_ns != 0,
            };
            let outcome = command_entry::run(&node, timeout_command(entity.clone(), op)).await;

            // After any other refusal the run is closed or gone, or its entries fail in apply.
            let should_retry = matches!(
                outcome,
                Err(Error::Unavailable(_)
                    | Error::DiscardPending
                    | Error::ResourceExhausted { .. })
            );
            if !should_retry {
                return;
            }
            node.sleep(RETRY_AFTER.get()).await;
        }
    });
}

/// Starts a speculative task for a worker, the `taker`. `None` if it is gone, already started, or no longer fits its
/// run, as when the run has closed or has got another task or event since the task was scheduled.
pub(crate) async fn start_speculative<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    id: u64,
    taker: &Taker<'_>,
) -> Result<Option<WorkflowTaskStarted>, Error> {
    let Some(started) = start_in_memory(node, entity, run, id, taker)? else {
        return Ok(None);
    };

    // Commands that are proposed from now on carry the started task, so a steady stream of them does not prolong this
    // wait. An earlier one voids the task if it writes an event, and the worker's completion would then be refused.
    for command in node.state().unapplied.watch(entity) {
        // Nothing is ever sent. The channel closes when the command has its outcome.
        let _closed = command.await;
    }

    // The run is read again even without a wait, since an earlier command may have been applied during the start.
    let group = node.route(entity);
    let record = node.shard(group)?.run(entity, run).map_err(unreadable)?;
    let is_valid = node.state().leads(group)
        && record.is_some_and(|record| has_survived(&record, &started.task));
    if !is_valid {
        // The updates were not sent yet. The run's next task carries them.
        sometimes!("speculative task: void before its worker got it");
        return Ok(None);
    }
    Ok(Some(started.for_worker))
}

/// A speculative task that was just started.
struct StartedTask {
    task: WorkflowTaskRecord,
    for_worker: WorkflowTaskStarted,
}

/// Whether a started speculative task still fits its run, or a command that carried it has made it a normal task.
fn has_survived(record: &RunRecord, task: &WorkflowTaskRecord) -> bool {
    let has_become_normal = record.workflow_task.as_ref().is_some_and(|stored| {
        stored.started_event_id == task.started_event_id
            && stored.poll_request_id == task.poll_request_id
    });
    has_become_normal || speculative::fits(record, task)
}

/// Marks a speculative task as started, and arms its timeout. `None` if it is gone, already started, or no longer fits.
fn start_in_memory<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    id: u64,
    taker: &Taker<'_>,
) -> Result<Option<StartedTask>, Error> {
    let updates = &node.state().updates;
    // This lock keeps the run's updates and its task from changing between the read of the run and the start.
    let _settling = updates.settling(run);
    let shard = node.shard(node.route(entity))?;
    let Some(record) = shard.run(entity, run).map_err(unreadable)? else {
        return Ok(None);
    };

    let Some(mut task) = updates.task(entity, run) else {
        return Ok(None);
    };
    let is_still_offered = task.speculative_id == id && task.started_event_id == 0;
    if !is_still_offered || !speculative::fits(&record, &task) {
        return Ok(None);
    }

    let limits =
        crate::routing::limits::of_namespace(node, &entity.namespace_id, node.level().now());
    let now = event_time(node, entity)?;
    let for_worker = speculative::start(entity, &record, &mut task, taker, now, &limits);

    let timeout_ns = task
        .timeout_ns
        .max(mainstay_base::limits::ATTEMPT_TIME_MIN_NS);
    let timeout = Duration::from_nanos(timeout_ns.unsigned_abs());
    spawn_timeout(node, entity, run, &task, timeout);
    updates.replace_task(entity, run, task.clone());
    node.state().dispatch.started_speculative(id);
    Ok(Some(StartedTask { task, for_worker }))
}

/// Starts the speculative task that waiting updates need, for the worker that just completed a task.
pub(crate) async fn start_speculative_inline<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    identity: &str,
) -> Result<Option<WorkflowTaskStarted>, Error> {
    // The lock ends with this block, since the start takes it again.
    let scheduled = {
        let _settling = node.state().updates.settling(run);
        let shard = node.shard(node.route(entity))?;
        let Some(record) = shard.run(entity, run).map_err(unreadable)? else {
            return Ok(None);
        };
        node.state()
            .updates
            .schedule_inline(entity, run, &record, event_time(node, entity)?)
    };
    let Some(task) = scheduled else {
        return Ok(None);
    };

    // The completing worker has the run in its cache, so it is sent only new events. No task queue is involved, and so
    // no version to which one would send the run (`target`) is known.
    let taker = Taker {
        identity,
        request_id: INLINE_REQUEST_ID,
        sticky: true,
        target: None,
    };
    start_speculative(node, entity, run, task.speculative_id, &taker).await
}

/// The error for an update whose run closed before the update was accepted.
pub(crate) fn aborted_by_closing() -> Error {
    Error::not_found("workflow update was aborted by closing workflow")
}
