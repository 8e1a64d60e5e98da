//! UpdateWorkflowExecution and PollWorkflowExecutionUpdate: finds an update by its id or admits it, then waits until it
//! reaches a stage. (Rules: docs/internals/temporal-semantics.md, "Updates".)
//!
//! After each change of the run, the progress of the update is read again: from its row and events once it is accepted,
//! from the leader's memory before. If the server's wait limit ends, the caller is told the stage that was reached. If
//! the caller's own time is up, it gets an error.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mainstay_api::RawHistory;
use mainstay_api::command_gate::CommandKind;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, ForgetRun, TaskToken};
use mainstay_api::record::{BroughtBack, RunRecord, UpdateRecord};
use mainstay_api::temporal::common::v1::{Link, WorkflowExecution, link};
use mainstay_api::temporal::enums::v1::{
    EventType, ResourceExhaustedCause, UpdateWorkflowExecutionLifecycleStage as Stage,
    WorkflowExecutionStatus as Status, WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, Failure};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::nexus::v1::PropagatedSerializationContext;
use mainstay_api::temporal::protocol::v1::Message as ProtocolMessage;
use mainstay_api::temporal::update::v1::{Meta, Outcome, Rejection, Request, UpdateRef, outcome};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{RunId, sometimes};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::{Instant, Runtime};
use prost::Message;

use crate::entities::history;
use crate::entities::speculative_tasks::{self, aborted_by_closing};
use crate::node::Node;
use crate::routing::{command_gate, limits, propose};
use crate::service::{Namespace, WaitLimit};
use crate::state::outcome_batch::BatchKey;
use crate::state::slots::Place;
use crate::state::updates::{Fate, Update};
use crate::unreadable;

/// An update fails at once if the workflow task has failed this often.
const FAILING_FROM_ATTEMPT: i32 = 3;
/// To how many further runs one call takes its update. A workflow that continues as new without ever answering would
/// otherwise be driven from run to run for as long as the caller waits.
const FURTHER_RUNS_MAX: u32 = 3;
/// What an update takes beside its request, with its speculative task.
const OVERHEAD_BYTES: usize = 2 << 10;
/// The whole refusal of a completion that would close its run although events have arrived meanwhile. SDKs know it by
/// this text too.
const UNHANDLED_COMMAND: &str = "UnhandledCommand";
/// The beginning of the refusal of a completion with a malformed answer to an update.
const BAD_UPDATE_MESSAGE: &str = "BadUpdateWorkflowExecutionMessage";
/// The end of the type URL of a message that rejects an update.
const REJECTION: &str = "/temporal.api.update.v1.Rejection";

/// An update that a caller waits for.
pub(crate) struct AwaitedUpdate {
    pub(crate) entity: EntityKey,
    pub(crate) run: RunId,
    pub(crate) id: String,
    /// The update in the leader's memory, if it is not accepted yet.
    update: Option<Arc<Update>>,
}

impl AwaitedUpdate {
    /// How the leader's memory says that it has ended. An acceptance in the history overrules that.
    fn fate(&self) -> Option<Fate> {
        self.update.as_ref()?.fate()
    }
}

/// How far an update has come.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Progress {
    pub(crate) stage: Stage,
    pub(crate) outcome: Option<Outcome>,
    /// The Nexus operation that has sent the update. A caller needs it to decode the outcome.
    nexus_context: Option<PropagatedSerializationContext>,
}

impl Progress {
    fn at(stage: Stage) -> Self {
        Self {
            stage,
            outcome: None,
            nexus_context: None,
        }
    }

    fn failed(failure: Failure) -> Self {
        let outcome = Outcome {
            value: Some(outcome::Value::Failure(failure)),
        };
        Self {
            outcome: Some(outcome),
            ..Self::at(Stage::Completed)
        }
    }
}

/// Answers UpdateWorkflowExecution at the leader of the workflow's shard: admits the update, and waits for the requested stage.
pub(crate) async fn update_workflow<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    request: api::UpdateWorkflowExecutionRequest,
    wait_limit: WaitLimit,
) -> Result<api::UpdateWorkflowExecutionResponse, Error> {
    let deadline = R::Instant::now() + wait_limit.timeout;
    let execution = request.workflow_execution.unwrap_or_default();
    let entity = EntityKey {
        namespace_id: namespace.id.clone(),
        workflow_id: execution.workflow_id,
    };
    let update = request.request.unwrap_or_default();
    let stage = request
        .wait_policy
        .map_or(Stage::Unspecified, |policy| policy.lifecycle_stage());

    let (mut run, _) = history::read_run(node, node.route(&entity), &entity, &execution.run_id)?;

    for _ in 0..=FURTHER_RUNS_MAX {
        check_chain(node, &entity, run, &request.first_execution_run_id).await?;

        let error = match admit_update(node, entity.clone(), run, update.clone()).await {
            Ok(awaited) => {
                match await_update(node, &awaited, stage, deadline, wait_limit.is_callers).await {
                    Ok(progress) => return Ok(update_response(&namespace, &awaited, progress)),
                    Err(error) => error,
                }
            }
            Err(error) => error,
        };

        // A caller that names no run means the current one, also if that changes before the update is accepted.
        if !execution.run_id.is_empty() {
            return Err(error);
        }
        let Some(next_run) = next_run_for_update(node, &entity, run, &error)? else {
            return Err(error);
        };
        sometimes!("update: taken to the next run");
        run = next_run;
    }

    // SDKs retry this error after a pause.
    Err(mainstay_engine::closing())
}

/// Fails if the caller requires a chain, by the id of its first run, and `run` belongs to another.
async fn check_chain<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    first_run_id: &str,
) -> Result<(), Error> {
    if first_run_id.is_empty() {
        return Ok(());
    }

    let details = history::read_details(node, node.route(entity), entity, run)?;
    if details.first_execution_run_id == first_run_id {
        return Ok(());
    }

    forget_run(node, entity, run).await?;
    Err(Error::not_found("workflow execution not found"))
}

/// The run that takes over an update which `run` has ended with `error`. None unless the error says that `run` has
/// closed without accepting the update.
fn next_run_for_update<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    error: &Error,
) -> Result<Option<RunId>, Error> {
    let was_never_admitted = *error == already_completed();
    let has_successor = *error == mainstay_engine::closing();
    if !was_never_admitted && !has_successor && *error != aborted_by_closing() {
        return Ok(None);
    }

    // A workflow that was deleted has no current run.
    let group = node.route(entity);
    let shard = node.shard(group)?;
    let execution = shard.execution(entity).map_err(unreadable)?;
    let current = execution.and_then(|execution| execution.current_run_id.parse::<RunId>().ok());
    let Some(current) = current.filter(|current| *current != run) else {
        return Ok(None);
    };
    let Some(record) = shard.run(entity, run).map_err(unreadable)? else {
        return Ok(None);
    };

    // No run of a chain is skipped, even if it has closed too: it may have accepted the update from another call.
    let details = history::read_details(node, group, entity, run)?;
    let successor = details.successor_run_id.parse::<RunId>().ok();
    let next = match successor {
        Some(successor) => successor,
        None => first_run_since(node, entity, &record, current)?,
    };

    // The run was replaced between its lookup and the admission.
    if was_never_admitted {
        return Ok(Some(next));
    }

    match record.status() {
        Status::ContinuedAsNew if has_successor => Ok(successor),
        // Only a reset terminates a run and goes on in the same chain.
        Status::Terminated => {
            let of_next = history::read_details(node, group, entity, next)?;
            let was_reset = of_next.first_execution_run_id == details.first_execution_run_id;
            Ok(was_reset.then_some(next))
        }
        // An update would end the backoff of a retry or a cron run at once. So that is left to the SDK's slower retry.
        _ => Ok(None),
    }
}

/// The oldest run that leads to `current` and came after the run `replaced`. That one names no successor if a reset or a
/// start has replaced it, so the search goes backwards.
///
/// It ends after [`FURTHER_RUNS_MAX`] steps. A call that goes on from there gives up before it reaches `current`.
fn first_run_since<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    replaced: &RunRecord,
    current: RunId,
) -> Result<RunId, Error> {
    let group = node.route(entity);
    let shard = node.shard(group)?;
    let came_after = |record: RunRecord| {
        record.run_id != replaced.run_id && record.start_ns >= replaced.start_ns
    };

    let mut oldest = current;
    for _ in 0..FURTHER_RUNS_MAX {
        // The run of a reset shares the predecessor of its base run, so the run that it has superseded comes first.
        let details = history::read_details(node, group, entity, oldest)?;
        let superseded = details.superseded_run_id.parse::<RunId>().ok();
        let continued = details.continued_from_run_id.parse::<RunId>().ok();
        let Some(previous) = superseded.or(continued) else {
            break;
        };

        let record = shard.run(entity, previous).map_err(unreadable)?;
        if !record.is_some_and(came_after) {
            break;
        }
        oldest = previous;
    }
    Ok(oldest)
}

/// Answers PollWorkflowExecutionUpdate: waits for a stage of an update that was sent earlier.
pub(crate) async fn await_known_update<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    request: api::PollWorkflowExecutionUpdateRequest,
    wait_limit: WaitLimit,
) -> Result<api::PollWorkflowExecutionUpdateResponse, Error> {
    let deadline = R::Instant::now() + wait_limit.timeout;
    let reference = request.update_ref.unwrap_or_default();
    let execution = reference.workflow_execution.unwrap_or_default();
    let entity = EntityKey {
        namespace_id: namespace.id.clone(),
        workflow_id: execution.workflow_id,
    };
    let (run, _) = history::read_run(node, node.route(&entity), &entity, &execution.run_id)?;

    let awaited = follow_update(node, entity, run, &reference.update_id)?;
    let missing = || Error::not_found(format!("update \"{}\" not found", reference.update_id));
    let awaited = awaited.ok_or_else(missing)?;

    let stage = request
        .wait_policy
        .map_or(Stage::Unspecified, |policy| policy.lifecycle_stage());
    let progress = await_update(node, &awaited, stage, deadline, wait_limit.is_callers).await?;
    Ok(api::PollWorkflowExecutionUpdateResponse {
        propagated_nexus_serialization_context: progress.nexus_context,
        outcome: progress.outcome,
        stage: progress.stage as i32,
        update_ref: Some(reference_to(&awaited)),
    })
}

/// Finds an update in the history or in the leader's memory, so that a caller can wait for it. `None` if it is in
/// neither. An update that a reset brought back, that is reapplied to the new run, is not found after a worker has
/// ignored it.
pub(crate) fn follow_update<R: Runtime>(
    node: &Node<R>,
    entity: EntityKey,
    run: RunId,
    id: &str,
) -> Result<Option<AwaitedUpdate>, Error> {
    let updates = &node.state().updates;
    let mut update = updates.find(&entity, run, id);

    if update.is_none() {
        let Some(row) = update_record(node, &entity, run, id)? else {
            return Ok(None);
        };
        let record = history::read_record(node, node.route(&entity), &entity, run)?;

        // An update with a row that is not accepted was brought back by a reset. A rejection is not stored, so a
        // stand-in is kept in memory, through which the caller learns of one.
        let is_undecided = row.accepted_event_id == 0 && record.close_ns == 0;
        if is_undecided {
            // This is when the task started that showed the update to a worker, or 0 if the next task will.
            let Some(sent_ns) = brought_with(&record) else {
                return Ok(None);
            };
            let meta = Meta {
                update_id: id.to_string(),
                ..Meta::default()
            };
            let request = Request {
                meta: Some(meta),
                ..Request::default()
            };
            let stand_in = Update::new(request, None);
            updates.follow(
                node.route(&entity),
                &entity,
                run,
                Arc::clone(&stand_in),
                sent_ns,
            );
            update = Some(stand_in);
        }
    }

    Ok(Some(AwaitedUpdate {
        entity,
        run,
        id: id.to_string(),
        update,
    }))
}

/// Finds an update, or admits it and makes sure that a workflow task carries it.
pub(crate) async fn admit_update<R: Runtime>(
    node: &Node<R>,
    entity: EntityKey,
    run: RunId,
    request: Request,
) -> Result<AwaitedUpdate, Error> {
    let admitted = find_or_admit(node, &entity, run, request);
    if admitted.is_ok() {
        return admitted;
    }

    let takes_updates = {
        let record = history::read_record(node, node.route(&entity), &entity, run)?;
        check_open(node, &entity, run, &record).is_ok()
    };
    if takes_updates {
        // There were too many updates. The other updates keep their task: otherwise a client that tries again and
        // again would keep all of them from their worker.
        node.state().watchers.refused(&entity, run);
    } else {
        // Temporal drops the run from its cache after such a refusal, and so loses what it keeps only in memory.
        forget_run(node, &entity, run).await?;
    }
    admitted
}

/// Treats a run as Temporal does after a refused call: it drops the run from its cache, and so loses the state that it
/// keeps only in memory. This is for an update that was refused before it reached the log, where apply cannot do that.
async fn forget_run<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
) -> Result<(), Error> {
    propose::drop_memory(node, entity, run);

    // An entry is needed only if the record of an open run has such state.
    let record = history::read_record(node, node.route(entity), entity, run)?;
    if record.close_ns != 0 || !mainstay_engine::remembers(&record) {
        return Ok(());
    }

    let command = Command {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        op: Some(Op::ForgetRun(ForgetRun {
            run_id: run.to_string(),
        })),
        ..Command::default()
    };
    propose::propose(node, Place::of(entity), command)
        .await
        .map(drop)
}

/// The update with the request's id. If there is none, it is admitted, and the run gets a workflow task for it.
fn find_or_admit<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    request: Request,
) -> Result<AwaitedUpdate, Error> {
    let updates = &node.state().updates;
    let update = {
        // The lock makes the search and the admission one step. It ends with this block, since `settle` takes it again.
        let _settling = updates.settling(run);

        // The run is read before the update's row. So if it has closed, a missing row means that it never accepted
        // the update, which the next run may then take.
        let group = node.route(entity);
        let record = history::read_record(node, group, entity, run)?;
        let id = request.meta.as_ref().map_or("", |meta| &meta.update_id);
        if let Some(earlier) = follow_update(node, entity.clone(), run, id)? {
            sometimes!("update: repeated request joins the first");
            return Ok(earlier);
        }

        check_open(node, entity, run, &record)?;
        // An update is new work, so it is refused where a command would be, as while the disk is full.
        command_gate::admit_kind(node, CommandKind::Work, || group)?;
        let update = counted(node, &entity.namespace_id, request)?;
        let limits = limits::of_namespace(node, &entity.namespace_id, node.level().now());
        updates.admit(group, entity, run, &record, update, &limits.run)?
    };

    // Settling offers a speculative workflow task if the run has no task to carry the update.
    speculative_tasks::settle(node, entity, run)?;
    Ok(AwaitedUpdate {
        entity: entity.clone(),
        run,
        id: update.id.clone(),
        update: Some(update),
    })
}

/// Creates an update that counts against its namespace's share of memory, if need be after evicting abandoned ones. It outlives its
/// call, so the share of requests does not bound it.
pub(crate) fn counted<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    request: Request,
) -> Result<Arc<Update>, Error> {
    let reserve = || {
        node.resources()
            .updates
            .try_reserve(namespace_id, request.encoded_len() + OVERHEAD_BYTES)
    };
    let evict = |scope| {
        node.state().updates.evict_abandoned(scope);
        reserve()
    };

    // Abandoned updates are evicted first in this namespace, and then in all.
    let Some(memory) = reserve()
        .or_else(|| evict(Some(namespace_id)))
        .or_else(|| evict(None))
    else {
        sometimes!("memory: update shed");
        return Err(Error::ResourceExhausted {
            cause: ResourceExhaustedCause::SystemOverloaded,
            message: "updates that wait for workers have used their share of --memory-budget; try again later".into(),
        });
    };
    Ok(Update::new(request, Some(memory)))
}

/// The update that was admitted with the start of its run.
pub(crate) fn follow_started(entity: EntityKey, run: RunId, update: Arc<Update>) -> AwaitedUpdate {
    AwaitedUpdate {
        entity,
        run,
        id: update.id.clone(),
        update: Some(update),
    }
}

/// The row of an update. It has one from its acceptance on, or if a reset brought it back.
fn update_record<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    id: &str,
) -> Result<Option<UpdateRecord>, Error> {
    node.shard(node.route(entity))?
        .record(entity, &mainstay_engine::update_row(run, id))
        .map_err(unreadable)
}

/// Whether the history contains an update's outcome.
pub(crate) fn has_outcome<R: Runtime>(
    node: &Node<R>,
    awaited: &AwaitedUpdate,
) -> Result<bool, Error> {
    let row = update_record(node, &awaited.entity, awaited.run, &awaited.id)?;
    Ok(row.is_some_and(|row| row.completed_event_id != 0))
}

/// Waits until an update reaches a stage, or until the time is up. Returns its progress. An unspecified stage is
/// reached at once. `is_callers` says that the deadline is the caller's own, so that reaching it is an error.
pub(crate) async fn await_update<R: Runtime>(
    node: &Node<R>,
    awaited: &AwaitedUpdate,
    stage: Stage,
    deadline: R::Instant,
    is_callers: bool,
) -> Result<Progress, Error> {
    let wait = node
        .state()
        .watchers
        .register(awaited.entity.clone(), awaited.run);
    let mut refusals = wait.refusals();

    loop {
        let changed = wait.changed();
        let progress = update_progress(node, awaited)?;

        // Callers that wait for the outcome of an accepted update are answered early when another call about the run is
        // refused. Temporal does so, because it then drops the run from its cache.
        let before = std::mem::replace(&mut refusals, wait.refusals());
        let interrupted = progress.stage == Stage::Accepted && refusals != before;
        if progress.stage as i32 >= stage as i32 || interrupted {
            return Ok(progress);
        }

        let has_changed = node.within(deadline, changed).await.is_some();
        if has_changed {
            continue;
        }
        if node.is_stopped() {
            return Err(Error::Unavailable("server is shutting down".into()));
        }
        if is_callers {
            return Err(Error::DeadlineExceeded("context deadline exceeded".into()));
        }
        return Ok(progress);
    }
}

/// How far an update has come now. It is an error if the update was aborted.
fn update_progress<R: Runtime>(node: &Node<R>, awaited: &AwaitedUpdate) -> Result<Progress, Error> {
    // The completion that closes a run gives a fate also to the updates that it accepts. So a fate counts only
    // together with rows that were read after it.
    let had_fate = awaited.fate().is_some();

    let shard = node.shard(node.route(&awaited.entity))?;
    // Read the run before the update's row. If the run is still open here, a missing row means that the update is not
    // accepted yet.
    let record = shard
        .run(&awaited.entity, awaited.run)
        .map_err(unreadable)?;
    let row = update_record(node, &awaited.entity, awaited.run, &awaited.id)?.unwrap_or_default();
    let progress = progress_by_rows(node, awaited, record, &row, had_fate)?;

    // The context is that of the request which the worker got, whatever a later caller with the same update id sends.
    let has_row = row.admitted_event_id != 0 || row.accepted_event_id != 0;
    let nexus_context = match &awaited.update {
        Some(update) if !has_row => update
            .request
            .propagated_nexus_serialization_context
            .clone(),
        _ => row.nexus_context,
    };
    Ok(Progress {
        nexus_context,
        ..progress
    })
}

/// The stage and the outcome of an update, given the record of its run and its own row, which is empty if it has none.
/// `had_fate` says whether it had a fate before those were read.
fn progress_by_rows<R: Runtime>(
    node: &Node<R>,
    awaited: &AwaitedUpdate,
    record: Option<RunRecord>,
    row: &UpdateRecord,
    had_fate: bool,
) -> Result<Progress, Error> {
    if row.completed_event_id != 0 {
        let outcome = outcome(node, awaited, row)?;
        return Ok(Progress {
            outcome,
            ..Progress::at(Stage::Completed)
        });
    }

    let closed = record.as_ref().is_none_or(|record| record.close_ns != 0);
    if row.accepted_event_id != 0 {
        sometimes!(closed, "update: run closed after it was accepted");
        return Ok(if closed {
            Progress::failed(mainstay_engine::closed_before_completion())
        } else {
            Progress::at(Stage::Accepted)
        });
    }

    // The update is not accepted. If it is still under way in a closed run, the call that closed the run decides it in
    // a moment.
    let is_undecided = !had_fate && (!closed || is_under_way(node, awaited));
    if is_undecided {
        return Ok(Progress::at(Stage::Admitted));
    }

    // A rejection is not stored, so the fate is read from the leader's memory.
    match awaited.fate() {
        Some(Fate::Rejected(failure)) => Ok(Progress::failed(failure)),
        Some(Fate::Aborted(error)) => Err(error),
        None => Err(speculative_tasks::aborted_by_close(
            node,
            &awaited.entity,
            awaited.run,
            record.as_ref(),
        )?),
    }
}

/// Whether the leader's memory still has the update as undecided.
fn is_under_way<R: Runtime>(node: &Node<R>, awaited: &AwaitedUpdate) -> bool {
    node.state()
        .updates
        .find(&awaited.entity, awaited.run, &awaited.id)
        .is_some()
}

/// Reads the outcome of a completed update from the event that its row names.
fn outcome<R: Runtime>(
    node: &Node<R>,
    awaited: &AwaitedUpdate,
    row: &UpdateRecord,
) -> Result<Option<Outcome>, Error> {
    let first = row.completed_batch_event_id;
    let key = BatchKey {
        entity: awaited.entity.clone(),
        run: awaited.run,
        first_event_id: first,
    };
    let outcomes = &node.state().updates.outcomes;
    let batch = outcomes.get_or_read(key, || read_batch(node, awaited, first))?;

    let position = usize::try_from(row.completed_event_id - first).unwrap_or(usize::MAX);
    let encoded = batch.events.get(position).cloned();
    let event = encoded.and_then(|encoded| HistoryEvent::decode(encoded).ok());
    match event.and_then(|event| event.attributes) {
        Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(completed)) => {
            Ok(completed.outcome)
        }
        _ => Err(Error::Internal(
            "the event of an update is not where its row says".into(),
        )),
    }
}

/// Reads the batch of an update's run that begins with this event. It is empty if there is none.
fn read_batch<R: Runtime>(
    node: &Node<R>,
    awaited: &AwaitedUpdate,
    first_event_id: i64,
) -> Result<RawHistory, Error> {
    let mut batch = RawHistory::default();
    // The visitor takes the first batch, and returns false to end the scan.
    let take_batch = &mut |(_, events): (i64, RawHistory)| {
        batch = events;
        false
    };

    node.shard(node.route(&awaited.entity))?
        .history(
            &awaited.entity,
            awaited.run,
            first_event_id,
            first_event_id + 1,
            false,
            take_batch,
        )
        .map_err(unreadable)?;
    Ok(batch)
}

pub(crate) fn update_response(
    namespace: &Namespace,
    awaited: &AwaitedUpdate,
    progress: Progress,
) -> api::UpdateWorkflowExecutionResponse {
    let link = match progress.stage {
        Stage::Accepted | Stage::Completed => Some(link_to(namespace, awaited, &progress)),
        _ => None,
    };
    api::UpdateWorkflowExecutionResponse {
        propagated_nexus_serialization_context: progress.nexus_context,
        update_ref: Some(reference_to(awaited)),
        outcome: progress.outcome,
        stage: progress.stage as i32,
        link,
    }
}

/// What a worker's completion of a workflow task says about updates.
pub(crate) struct Answers {
    /// The start time of the task, which identifies the updates that were sent with it.
    started_ns: i64,
    /// The rejected updates, by id.
    rejections: BTreeMap<String, Failure>,
    /// Updates that the worker accepted or completed.
    others: BTreeSet<String>,
    /// Whether the worker forces a new task and goes on working, so that it may still answer the remaining updates.
    pub(crate) heartbeat: bool,
    /// Whether the worker wants the run's next task in the response.
    pub(crate) wants_next: bool,
    pub(crate) identity: String,
}

impl Answers {
    /// Collects what a worker's completion of a workflow task says about updates. The task's start time identifies the
    /// updates that were sent with it.
    pub(crate) fn of(
        token: &TaskToken,
        request: &api::RespondWorkflowTaskCompletedRequest,
    ) -> Self {
        let mut rejections = BTreeMap::new();
        let mut others = BTreeSet::new();
        for message in &request.messages {
            let update_id = message.protocol_instance_id.clone();
            if let Some(failure) = rejection_in(message) {
                rejections.entry(update_id).or_insert(failure);
            } else {
                others.insert(update_id);
            }
        }

        Self {
            started_ns: token.started_ns,
            rejections,
            others,
            heartbeat: request.force_create_new_workflow_task,
            wants_next: request.return_new_workflow_task,
            identity: request.identity.clone(),
        }
    }

    /// The failure with which the worker has rejected an update, if it has.
    fn rejection_of(&self, id: &str) -> Option<Failure> {
        self.rejections.get(id).cloned()
    }

    /// The fate of an update after the completion was applied. None if the update goes on waiting.
    fn fate_after_completion(
        &self,
        id: &str,
        is_run_open: bool,
        must_be_resent: bool,
    ) -> Option<Fate> {
        if let Some(failure) = self.rejection_of(id) {
            return Some(Fate::Rejected(failure));
        }

        let was_ignored = is_run_open && !self.heartbeat && !must_be_resent;
        was_ignored.then(|| Fate::Rejected(unprocessed()))
    }

    /// The fate of an update after the completion has closed the run. A rejection still counts, but an acceptance came too late to be
    /// written. Its handler has run all the same, so the caller is not sent to the next run. None if the worker has not answered it.
    fn fate_after_close(&self, id: &str) -> Option<Fate> {
        if let Some(failure) = self.rejection_of(id) {
            return Some(Fate::Rejected(failure));
        }

        let was_accepted = self.others.contains(id);
        was_accepted.then(|| Fate::Aborted(aborted_by_closing()))
    }
}

/// The failure in a worker's message, if that rejects an update.
fn rejection_in(message: &ProtocolMessage) -> Option<Failure> {
    let body = message.body.as_ref()?;
    if !body.type_url.ends_with(REJECTION) {
        return None;
    }
    let rejection = Rejection::decode(body.value.as_slice()).ok()?;
    Some(rejection.failure.unwrap_or_default())
}

/// Decides the outcome of the updates that a workflow task carried, and wakes their callers. It is called after the
/// task's completion was applied, or was `refused` with an error.
pub(crate) fn end_updates<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    answers: &Answers,
    refused: Option<&Error>,
) -> Result<(), Error> {
    let updates = &node.state().updates;
    let shard = node.shard(node.route(entity))?;
    let record = shard.run(entity, run).map_err(unreadable)?;
    let is_open = record.as_ref().is_some_and(|record| record.close_ns == 0);

    // A refusal that changed nothing leaves the task with its worker, and so its updates. A completion with a bad
    // command takes them back.
    let is_task_still_running = |record: &RunRecord| {
        let pending = record
            .workflow_task
            .clone()
            .or_else(|| updates.task(entity, run));
        pending.is_some_and(|task| task.started_ns == answers.started_ns)
    };
    let has_bad_command = matches!(refused, Some(Error::InvalidArgument(_)));
    if refused.is_some() && !has_bad_command && record.as_ref().is_some_and(is_task_still_running) {
        return Ok(());
    }

    // If this completion has closed the run, the worker's answers are recorded first. Otherwise `settle` would abort
    // those updates with all others.
    let has_closed_run = refused.is_none() && !is_open;
    if has_closed_run {
        updates.end_said(entity, run, answers.started_ns, |id| {
            answers.fate_after_close(id)
        });
    }

    // `settle` drops the accepted updates from memory, so only the others are left to decide.
    speculative_tasks::settle(node, entity, run)?;
    match refused {
        None => updates.end_sent(entity, run, answers.started_ns, |id, must_be_resent| {
            answers.fate_after_completion(id, is_open, must_be_resent)
        }),
        Some(error) if is_open && may_be_caused_by_update(error) => {
            // Only the refusal has this task's cause. The run stores that of a first attempt alone.
            let is_answer_bad = matches!(error, Error::InvalidArgument(text) if text.starts_with(BAD_UPDATE_MESSAGE));
            let text = "Unable to perform workflow execution update due to unexpected workflow task failure.";
            let abort = Error::WorkflowNotReady(text.into());
            updates.suspect_sent(entity, run, answers.started_ns, is_answer_bad, &abort);
        }
        // Nothing was accepted, so the next task carries the updates again.
        Some(_) => updates.end_sent(entity, run, answers.started_ns, |_, _| None),
    }
    node.state().watchers.wake(entity.clone(), run);
    Ok(())
}

/// Whether an update may be the reason why a completion was refused, so that the next task with it would fail too.
fn may_be_caused_by_update(refusal: &Error) -> bool {
    match refusal {
        // The task was over before its worker answered. That need not be the worker's fault.
        _ if mainstay_engine::is_task_gone(refusal) => {
            sometimes!("update: carried again by the next workflow task");
            false
        }
        // An event has overtaken the worker's attempt to close the run. No signal can do that to the next attempt.
        Error::InvalidArgument(text) if text == UNHANDLED_COMMAND => {
            sometimes!("update: carried into the second attempt to close");
            false
        }
        // No task has failed: the worker sends its answer again, or the task times out.
        Error::Discarded | Error::DiscardPending | Error::ResourceExhausted { .. } => false,
        // The next leader may even have applied it.
        Error::Moved | Error::Unavailable(_) | Error::DeadlineExceeded(_) | Error::Aborted(_) => {
            false
        }
        _ => true,
    }
}

/// The refusal of an update for a run that has closed.
pub(crate) fn already_completed() -> Error {
    Error::not_found("workflow execution already completed")
}

/// Fails unless the run takes new updates: it must be running, and its workflow task must not keep failing.
///
/// Temporal also refuses updates during a run's second attempt to close. But they cannot disturb it, since they write no
/// event, and its worker may replay the history for longer than SDKs retry.
fn check_open<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    record: &RunRecord,
) -> Result<(), Error> {
    match record.status() {
        Status::Running => {}
        Status::Paused => return Err(Error::FailedPrecondition("Workflow is paused.".into())),
        _ => return Err(already_completed()),
    }
    let Some(task) = &record.workflow_task else {
        return Ok(());
    };

    if task.attempt >= FAILING_FROM_ATTEMPT && !has_timed_out(node, entity, run, record)? {
        let text =
            "Unable to perform workflow execution update due to Workflow Task in failed state.";
        return Err(Error::WorkflowNotReady(text.into()));
    }
    Ok(())
}

/// Whether the attempts of a run's workflow task began with a timeout, and not with a failure. That is how lost workers
/// and failovers look, which are no reason to give an update's caller a final error.
fn has_timed_out<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    record: &RunRecord,
) -> Result<bool, Error> {
    if record.last_task_failure() != Cause::Unspecified {
        return Ok(false);
    }

    // A timeout is stored as a failure without a cause, and some SDKs give their failures none either.
    let last_event = node
        .shard(node.route(entity))?
        .event(entity, run, record.next_event_id - 1)
        .map_err(unreadable)?;
    Ok(last_event.is_none_or(|event| event.event_type() != EventType::WorkflowTaskFailed))
}

/// The start time of the task whose history has shown a worker the updates that a reset brought back. It is 0 if the next task will,
/// and None if a worker has ignored them.
fn brought_with(record: &RunRecord) -> Option<i64> {
    if record.brought_back() == BroughtBack::Waiting {
        return Some(0);
    }
    record
        .workflow_task
        .as_ref()
        .filter(|task| task.started_event_id != 0)
        .map(|task| task.started_ns)
}

fn reference_to(awaited: &AwaitedUpdate) -> UpdateRef {
    UpdateRef {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: awaited.entity.workflow_id.clone(),
            run_id: awaited.run.to_string(),
        }),
        update_id: awaited.id.clone(),
    }
}

/// The link in the response to an update: to the event of its acceptance, by request id, or to the run if it failed.
fn link_to(namespace: &Namespace, awaited: &AwaitedUpdate, progress: &Progress) -> Link {
    let namespace = namespace.name.clone();
    let workflow_id = awaited.entity.workflow_id.clone();
    let run_id = awaited.run.to_string();
    let failed = matches!(
        progress.outcome,
        Some(Outcome {
            value: Some(outcome::Value::Failure(_))
        })
    );

    // Temporal links to the run if the update failed, also if only its handler did.
    let variant = if failed {
        link::Variant::Workflow(link::Workflow {
            namespace,
            workflow_id,
            run_id,
            reason: "Update rejected".into(),
        })
    } else {
        let reference = link::workflow_event::RequestIdReference {
            request_id: awaited
                .update
                .as_ref()
                .map(|update| update.request.request_id.clone())
                .unwrap_or_default(),
            event_type: EventType::WorkflowExecutionUpdateAccepted as i32,
        };
        let reference = Some(link::workflow_event::Reference::RequestIdRef(reference));
        link::Variant::WorkflowEvent(link::WorkflowEvent {
            namespace,
            workflow_id,
            run_id,
            reference,
        })
    };
    Link {
        variant: Some(variant),
    }
}

fn server_failure(message: &str, kind: &str) -> Failure {
    let info = ApplicationFailureInfo {
        r#type: kind.into(),
        non_retryable: true,
        ..ApplicationFailureInfo::default()
    };
    Failure {
        message: message.into(),
        source: "Server".into(),
        failure_info: Some(FailureInfo::ApplicationFailureInfo(info)),
        ..Failure::default()
    }
}

/// The rejection of an update that a worker got and did not answer.
fn unprocessed() -> Failure {
    let text = "Workflow Update is rejected because it wasn't processed by worker. Probably, Workflow Update is not \
                supported by the worker.";
    server_failure(text, "UnprocessedUpdate")
}
