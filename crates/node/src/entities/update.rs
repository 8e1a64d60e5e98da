//! UpdateWorkflowExecution and PollWorkflowExecutionUpdate: finds an update by its id or admits it, then waits until it
//! reaches a stage. (Rules: docs/internals/temporal-semantics.md, "Updates".)
//!
//! After each change of the run, the progress of the update is read again: from its row and events once it is accepted,
//! from the leader's memory before. If the server's wait limit ends, the caller is told the stage that was reached. If
//! the caller's own time is up, it gets an error.

use std::collections::BTreeSet;
use std::sync::Arc;

use mainstay_api::command_gate::CommandKind;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, ForgetRun, TaskToken};
use mainstay_api::record::{BroughtBack, RunRecord, UpdateRecord};
use mainstay_api::temporal::common::v1::{Link, WorkflowExecution, link};
use mainstay_api::temporal::enums::v1::{
    EventType, ResourceExhaustedCause, UpdateWorkflowExecutionLifecycleStage as Stage,
    WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, Failure};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes;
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
use crate::routing::{command_gate, propose};
use crate::service::{Namespace, WaitLimit};
use crate::state::slots::Place;
use crate::state::updates::{Fate, Update};
use crate::unreadable;

/// An update fails at once if the workflow task has failed this often.
const FAILING_FROM_ATTEMPT: i32 = 3;
/// What an update takes beside its request, with its speculative task.
const OVERHEAD_BYTES: usize = 2 << 10;
const REJECTION: &str = "/temporal.api.update.v1.Rejection";

/// An update that a caller waits for.
pub(crate) struct AwaitedUpdate {
    pub(crate) entity: EntityKey,
    pub(crate) run: RunId,
    pub(crate) id: String,
    /// The update in the leader's memory, if it is not accepted yet.
    update: Option<Arc<Update>>,
}

/// How far an update has come.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Progress {
    pub(crate) stage: Stage,
    pub(crate) outcome: Option<Outcome>,
}

impl Progress {
    fn at(stage: Stage) -> Self {
        Self {
            stage,
            outcome: None,
        }
    }

    fn failed(failure: Failure) -> Self {
        let outcome = Outcome {
            value: Some(outcome::Value::Failure(failure)),
        };
        Self {
            stage: Stage::Completed,
            outcome: Some(outcome),
        }
    }
}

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
    let group = node.route(&entity);
    let (run, _) = history::read_run(node, group, &entity, &execution.run_id)?;
    let first = &request.first_execution_run_id;
    if !first.is_empty()
        && *first != history::read_details(node, group, &entity, run)?.first_execution_run_id
    {
        forget_run(node, &entity, run).await?;
        return Err(Error::not_found("workflow execution not found"));
    }
    let followed = admit_update(node, entity, run, request.request.unwrap_or_default()).await?;
    let stage = request
        .wait_policy
        .map_or(Stage::Unspecified, |policy| policy.lifecycle_stage());
    let progress = await_update(node, &followed, stage, deadline, wait_limit.is_callers).await?;
    Ok(update_response(&namespace, &followed, progress))
}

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
    let followed = follow_update(node, entity, run, &reference.update_id)?;
    let missing = || Error::not_found(format!("update \"{}\" not found", reference.update_id));
    let followed = followed.ok_or_else(missing)?;
    let stage = request
        .wait_policy
        .map_or(Stage::Unspecified, |policy| policy.lifecycle_stage());
    let progress = await_update(node, &followed, stage, deadline, wait_limit.is_callers).await?;
    Ok(api::PollWorkflowExecutionUpdateResponse {
        outcome: progress.outcome,
        stage: progress.stage as i32,
        update_ref: Some(reference_to(&followed)),
    })
}

/// Finds an update in the history or in the leader's memory. An update that a reset brought back is not found after a
/// worker has ignored it.
pub(crate) fn follow_update<R: Runtime>(
    node: &Node<R>,
    entity: EntityKey,
    run: RunId,
    id: &str,
) -> Result<Option<AwaitedUpdate>, Error> {
    let mut update = node.state().updates.find(&entity, run, id);
    if update.is_none() {
        let Some(known) = update_record(node, &entity, run, id)? else {
            return Ok(None);
        };
        let record = history::read_record(node, node.route(&entity), &entity, run)?;
        if known.accepted_event_id == 0 && record.close_ns == 0 {
            let Some(sent_ns) = brought_with(&record) else {
                return Ok(None);
            };
            let meta = Some(Meta {
                update_id: id.to_string(),
                ..Meta::default()
            });
            let followed = Update::new(
                Request {
                    meta,
                    ..Request::default()
                },
                None,
            );
            node.state().updates.follow(
                node.route(&entity),
                &entity,
                run,
                Arc::clone(&followed),
                sent_ns,
            );
            update = Some(followed);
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
    if admitted.is_err() {
        if check_open(&history::read_record(
            node,
            node.route(&entity),
            &entity,
            run,
        )?)
        .is_err()
        {
            forget_run(node, &entity, run).await?;
        } else {
            // There were too many updates. The other updates keep their task: otherwise a client that tries again and
            // again would keep all of them from their worker.
            node.state().watchers.refused(&entity, run);
        }
    }
    admitted
}

/// An update was refused before it reached the log. This changes the run as other refusals do.
async fn forget_run<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
) -> Result<(), Error> {
    propose::drop_memory(node, entity, run);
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

fn find_or_admit<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    request: Request,
) -> Result<AwaitedUpdate, Error> {
    let updates = &node.state().updates;
    let update = {
        let _settling = updates.settling(run);
        if let Some(known) = follow_update(
            node,
            entity.clone(),
            run,
            request.meta.as_ref().map_or("", |meta| &meta.update_id),
        )? {
            sometimes!("update: repeated request joins the first");
            return Ok(known);
        }
        let group = node.route(entity);
        let record = history::read_record(node, group, entity, run)?;
        check_open(&record)?;
        command_gate::admit_kind(node, CommandKind::Work, || group)?;
        let update = counted(node, &entity.namespace_id, request)?;
        updates.admit(group, entity, run, &record, update)?
    };
    speculative_tasks::settle(node, entity, run)?;
    Ok(AwaitedUpdate {
        entity: entity.clone(),
        run,
        id: update.id.clone(),
        update: Some(update),
    })
}

/// An update within its namespace's share of memory. It outlives its call, so the share of requests does not bound it.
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
    let evict = |of| {
        node.state().updates.evict_abandoned(of);
        reserve()
    };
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
    followed: &AwaitedUpdate,
) -> Result<bool, Error> {
    let known = update_record(node, &followed.entity, followed.run, &followed.id)?;
    Ok(known.is_some_and(|known| known.completed_event_id != 0))
}

/// Waits until an update reaches a stage, or until the time is up. Returns its progress. An unspecified stage is
/// reached at once.
pub(crate) async fn await_update<R: Runtime>(
    node: &Node<R>,
    followed: &AwaitedUpdate,
    stage: Stage,
    deadline: R::Instant,
    is_callers: bool,
) -> Result<Progress, Error> {
    let wait = node
        .state()
        .watchers
        .register(followed.entity.clone(), followed.run);
    let mut refusals = wait.refusals();
    loop {
        let changed = wait.changed();
        let progress = update_progress(node, followed)?;
        // Callers that wait for the outcome of an accepted update are answered early when another call about the run is
        // refused. Temporal does so, because it then drops the run from its cache.
        let before = std::mem::replace(&mut refusals, wait.refusals());
        let interrupted = progress.stage == Stage::Accepted && refusals != before;
        if progress.stage as i32 >= stage as i32 || interrupted {
            return Ok(progress);
        }
        if node.within(deadline, changed).await.is_some() {
            continue;
        }
        return match () {
            () if node.is_stopped() => Err(Error::Unavailable("server is shutting down".into())),
            () if is_callers => Err(Error::DeadlineExceeded("context deadline exceeded".into())),
            () => Ok(progress),
        };
    }
}

fn update_progress<R: Runtime>(
    node: &Node<R>,
    followed: &AwaitedUpdate,
) -> Result<Progress, Error> {
    let shard = node.shard(node.route(&followed.entity))?;
    // Read the run before the update's row. If the run is still open here, a missing row means that the update is not
    // accepted yet.
    let record = shard
        .run(&followed.entity, followed.run)
        .map_err(unreadable)?;
    let known =
        update_record(node, &followed.entity, followed.run, &followed.id)?.unwrap_or_default();
    if known.completed_event_id != 0 {
        let outcome = outcome(node, followed, &known)?;
        return Ok(Progress {
            stage: Stage::Completed,
            outcome,
        });
    }
    let closed = record.as_ref().is_none_or(|record| record.close_ns != 0);
    if known.accepted_event_id != 0 {
        sometimes!(closed, "update: run closed after it was accepted");
        return Ok(if closed {
            Progress::failed(mainstay_engine::closed_before_completion())
        } else {
            Progress::at(Stage::Accepted)
        });
    }
    match followed.update.as_ref().and_then(|update| update.fate()) {
        Some(Fate::Rejected(failure)) => Ok(Progress::failed(failure)),
        Some(Fate::Aborted(error)) => Err(error),
        // The call that closed the run decides the update in a moment.
        None if closed && is_under_way(node, followed) => Ok(Progress::at(Stage::Admitted)),
        None if closed => Err(speculative_tasks::aborted_by_close(
            node,
            &followed.entity,
            followed.run,
            record.as_ref(),
        )?),
        None => Ok(Progress::at(Stage::Admitted)),
    }
}

fn is_under_way<R: Runtime>(node: &Node<R>, followed: &AwaitedUpdate) -> bool {
    node.state()
        .updates
        .find(&followed.entity, followed.run, &followed.id)
        .is_some()
}

fn outcome<R: Runtime>(
    node: &Node<R>,
    followed: &AwaitedUpdate,
    known: &UpdateRecord,
) -> Result<Option<Outcome>, Error> {
    let (batch, event) = (known.completed_batch_event_id, known.completed_event_id);
    let mut encoded = None;
    let visit = &mut |(first, batch): (i64, mainstay_api::RawHistory)| {
        let at = usize::try_from(event - first).unwrap_or(usize::MAX);
        encoded = batch.events.into_iter().nth(at);
        false
    };
    let shard = node.shard(node.route(&followed.entity))?;
    shard
        .history(
            &followed.entity,
            followed.run,
            batch,
            batch + 1,
            false,
            visit,
        )
        .map_err(unreadable)?;
    let event = encoded
        .and_then(|encoded| HistoryEvent::decode(encoded).ok())
        .and_then(|event| event.attributes);
    match event {
        Some(Attributes::WorkflowExecutionUpdateCompletedEventAttributes(a)) => Ok(a.outcome),
        _ => Err(Error::Internal(
            "the event of an update is not where its row says".into(),
        )),
    }
}

pub(crate) fn update_response(
    namespace: &Namespace,
    followed: &AwaitedUpdate,
    progress: Progress,
) -> api::UpdateWorkflowExecutionResponse {
    let link = match progress.stage {
        Stage::Accepted | Stage::Completed => Some(link_to(namespace, followed, &progress)),
        _ => None,
    };
    api::UpdateWorkflowExecutionResponse {
        update_ref: Some(reference_to(followed)),
        outcome: progress.outcome,
        stage: progress.stage as i32,
        link,
    }
}

/// What a completion says about updates.
pub(crate) struct Answers {
    started_ns: i64,
    rejections: Vec<(String, Failure)>,
    /// Updates that the worker accepted or completed.
    others: BTreeSet<String>,
    pub(crate) heartbeat: bool,
    pub(crate) wants_next: bool,
    pub(crate) identity: String,
}

impl Answers {
    pub(crate) fn of(
        token: &TaskToken,
        request: &api::RespondWorkflowTaskCompletedRequest,
    ) -> Self {
        let rejection = |message: &ProtocolMessage| {
            let body = message
                .body
                .as_ref()
                .filter(|body| body.type_url.ends_with(REJECTION))?;
            let rejection = Rejection::decode(body.value.as_slice()).ok()?;
            Some((
                message.protocol_instance_id.clone(),
                rejection.failure.unwrap_or_default(),
            ))
        };
        let is_other = |message: &&ProtocolMessage| rejection(message).is_none();
        let others = request
            .messages
            .iter()
            .filter(is_other)
            .map(|m| m.protocol_instance_id.clone())
            .collect();
        Self {
            others,
            started_ns: token.started_ns,
            rejections: request.messages.iter().filter_map(rejection).collect(),
            heartbeat: request.force_create_new_workflow_task,
            wants_next: request.return_new_workflow_task,
            identity: request.identity.clone(),
        }
    }
}

/// Decides the updates that a task carried, after its completion was applied or refused.
pub(crate) fn end_updates<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    run: RunId,
    answers: &Answers,
    refused: Option<&Error>,
) -> Result<(), Error> {
    let record = node
        .shard(node.route(entity))?
        .run(entity, run)
        .map_err(unreadable)?;
    let open = record.as_ref().is_some_and(|record| record.close_ns == 0);
    let fate = |id: &str, again: bool| match refused {
        // The task was over before its worker answered. That need not be the worker's fault, so the next task carries
        // the updates again.
        Some(error) if mainstay_engine::is_task_gone(error) => {
            sometimes!("update: carried again by the next workflow task");
            None
        }
        // No task has failed: the worker sends its answer again, or the task times out.
        Some(Error::Discarded | Error::DiscardPending | Error::ResourceExhausted { .. }) => None,
        // The next leader may even have applied it.
        Some(
            Error::Moved | Error::Unavailable(_) | Error::DeadlineExceeded(_) | Error::Aborted(_),
        ) => None,
        Some(_) => {
            let text = "Unable to perform workflow execution update due to unexpected workflow task failure.";
            open.then(|| Fate::Aborted(Error::WorkflowNotReady(text.into())))
        }
        None => {
            let rejected = answers
                .rejections
                .iter()
                .find(|(rejected, _)| rejected == id);
            let failure = rejected.map(|(_, failure)| failure.clone());
            failure
                .or_else(|| (open && !answers.heartbeat && !again).then(unprocessed))
                .map(Fate::Rejected)
        }
    };
    let goes_on = |record: &RunRecord| {
        let pending = record
            .workflow_task
            .clone()
            .or_else(|| node.state().updates.task(entity, run));
        pending.is_some_and(|task| task.started_ns == answers.started_ns)
    };
    // A refusal that changed nothing leaves the task with its worker, and so its updates. A completion with a bad
    // command ends them.
    let bad_command = matches!(refused, Some(Error::InvalidArgument(_)));
    if refused.is_none() || bad_command || !record.as_ref().is_some_and(goes_on) {
        if refused.is_none() && !open {
            // The completion closed the run. The worker's answers still count, except acceptances, which came too late
            // to be written.
            let said = |id: &str| {
                let late = || Fate::Aborted(aborted_by_closing());
                let rejected = answers
                    .rejections
                    .iter()
                    .find(|(rejected, _)| rejected == id);
                let failure = rejected.map(|(_, failure)| Fate::Rejected(failure.clone()));
                failure.or_else(|| answers.others.contains(id).then(late))
            };
            node.state()
                .updates
                .end_said(entity, run, answers.started_ns, said);
        }
        speculative_tasks::settle(node, entity, run)?;
        node.state()
            .updates
            .end_sent(entity, run, answers.started_ns, fate);
        node.state().watchers.wake(entity.clone(), run);
    }
    Ok(())
}

fn check_open(record: &RunRecord) -> Result<(), Error> {
    match record.status() {
        Status::Running => {}
        Status::Paused => return Err(Error::FailedPrecondition("Workflow is paused.".into())),
        _ => return Err(Error::not_found("workflow execution already completed")),
    }
    let started = record
        .workflow_task
        .as_ref()
        .is_some_and(|task| task.started_event_id != 0);
    if record.close_attempted && started {
        return Err(mainstay_engine::closing());
    }
    if record
        .workflow_task
        .as_ref()
        .is_some_and(|task| task.attempt >= FAILING_FROM_ATTEMPT)
    {
        let text =
            "Unable to perform workflow execution update due to Workflow Task in failed state.";
        return Err(Error::WorkflowNotReady(text.into()));
    }
    Ok(())
}

/// When the task started that brought a worker the updates that a reset brought back. 0 if the next task does, None if
/// a worker has ignored them.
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

fn reference_to(followed: &AwaitedUpdate) -> UpdateRef {
    UpdateRef {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: followed.entity.workflow_id.clone(),
            run_id: followed.run.to_string(),
        }),
        update_id: followed.id.clone(),
    }
}

fn link_to(namespace: &Namespace, followed: &AwaitedUpdate, progress: &Progress) -> Link {
    let (namespace, workflow_id) = (namespace.name.clone(), followed.entity.workflow_id.clone());
    let run_id = followed.run.to_string();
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
            request_id: followed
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

/// For an update that a worker got and did not answer.
fn unprocessed() -> Failure {
    let text = "Workflow Update is rejected because it wasn't processed by worker. Probably, Workflow Update is not \
                supported by the worker.";
    server_failure(text, "UnprocessedUpdate")
}
