//! Update-with-start: starts a workflow together with an update, or updates the running one. (Rules:
//! docs/internals/temporal-semantics.md, "Update with start".)
//!
//! The update of a new run must be admitted before the run's first workflow task is offered, so that the task carries
//! it. So it is kept aside while the start is proposed, and applying the start admits it.

use std::sync::Arc;

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, StartWorkflow, reply};
use mainstay_api::record::{RequestIdRecord, RunRecord};
use mainstay_api::temporal::common::v1::{Link, link};
use mainstay_api::temporal::enums::v1::{
    EventType, UpdateWorkflowExecutionLifecycleStage as Stage, WorkflowIdConflictPolicy as Conflict,
};
use mainstay_api::temporal::update::v1::Request;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::RunId;
use mainstay_engine::{EntityKey, Error, Row, Table};
use mainstay_runtime::{Instant, Runtime};

use crate::entities::history;
use crate::entities::speculative_tasks::aborted_by_closing;
use crate::entities::update::{self, AwaitedUpdate};
use crate::node::Node;
use crate::routing::command_entry;
use crate::service::{MultiError, Namespace, UpdatedWithStart, WaitLimit};
use crate::state::updates::{Update, Updates};
use crate::unreadable;

/// What the call does, given the current run.
enum Target {
    /// The update has an outcome already. Its run may be closed.
    Known(AwaitedUpdate, Box<RunRecord>),
    /// The current run is open and gets the update.
    Update(RunId),
    Start,
}

/// Keeps an update aside until the start of its run is applied. Forgets it when dropped.
struct UpdateGuard<'a> {
    updates: &'a Updates,
    update: &'a Arc<Update>,
}

impl UpdateGuard<'_> {
    /// Whether the run was created and has the update.
    fn is_admitted(&self) -> bool {
        !self.updates.forget_start(self.update)
    }
}

impl Drop for UpdateGuard<'_> {
    fn drop(&mut self) {
        self.updates.forget_start(self.update);
    }
}

/// Like [`start_and_update`], but returns [`Error::Moved`] apart from other errors, so that the caller can ask the next
/// leader.
pub(crate) async fn start_and_update_here<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    start: api::StartWorkflowExecutionRequest,
    update: api::UpdateWorkflowExecutionRequest,
    wait_limit: WaitLimit,
) -> Result<Result<UpdatedWithStart, MultiError>, Error> {
    match start_and_update(node, namespace, start, update, wait_limit).await {
        Err(
            MultiError::Start(Error::Moved)
            | MultiError::Update(Error::Moved)
            | MultiError::UpdateOfStarted(Error::Moved)
            | MultiError::Whole(Error::Moved),
        ) => Err(Error::Moved),
        result => Ok(result),
    }
}

/// Starts or updates the workflow, and tries once more if the run that was to be updated closes first.
async fn start_and_update<R: Runtime>(
    node: &Node<R>,
    namespace: Namespace,
    start: api::StartWorkflowExecutionRequest,
    update: api::UpdateWorkflowExecutionRequest,
    wait_limit: WaitLimit,
) -> Result<UpdatedWithStart, MultiError> {
    let deadline = R::Instant::now() + wait_limit.timeout;
    let first = start_or_update(
        node,
        &namespace,
        start.clone(),
        update.clone(),
        deadline,
        wait_limit.is_callers,
    )
    .await;
    if !is_aborted_by_closing(&first) {
        return first;
    }

    // The run that was to be updated has closed. Now a new one can start, so the caller need not try again.
    let second = start_or_update(
        node,
        &namespace,
        start,
        update,
        deadline,
        wait_limit.is_callers,
    )
    .await;

    // If that happens again, the caller gets `Aborted` in place of `NotFound`.
    match second {
        Err(MultiError::Update(Error::NotFound(text)))
            if text == aborted_by_closing().to_string() =>
        {
            Err(MultiError::Update(Error::Aborted(text)))
        }
        other => other,
    }
}

/// One try: brings the update to the current run or to a new one, and waits for the requested stage.
/// `is_callers` says that the deadline is the caller's own, so that reaching it is an error.
async fn start_or_update<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    start: api::StartWorkflowExecutionRequest,
    update: api::UpdateWorkflowExecutionRequest,
    deadline: R::Instant,
    is_callers: bool,
) -> Result<UpdatedWithStart, MultiError> {
    let entity = EntityKey {
        namespace_id: namespace.id.clone(),
        workflow_id: start.workflow_id.clone(),
    };
    let stage = update
        .wait_policy
        .map_or(Stage::Unspecified, |policy| policy.lifecycle_stage());
    let request = update.request.unwrap_or_default();

    let target = target(node, &entity, &start, &request).map_err(MultiError::Whole)?;
    let (awaited, started) = match target {
        // The update already has an outcome, so this call is a repetition and starts nothing.
        Target::Known(awaited, record) => {
            let progress = update::await_update(node, &awaited, stage, deadline, is_callers).await;
            let mut updated =
                update::update_response(namespace, &awaited, progress.map_err(MultiError::Update)?);
            updated.link = None;

            let started = api::StartWorkflowExecutionResponse {
                run_id: record.run_id.clone(),
                status: record.status,
                ..Default::default()
            };
            return Ok((started, updated));
        }
        Target::Update(run) => update_existing(node, namespace, &entity, run, request).await?,
        Target::Start => start_with(node, namespace, &entity, start, request).await?,
    };

    let progress = update::await_update(node, &awaited, stage, deadline, is_callers).await;
    let progress = progress.map_err(|error| match error {
        Error::DeadlineExceeded(_) => MultiError::Whole(error),
        error if started.started => MultiError::UpdateOfStarted(error),
        error => MultiError::Update(error),
    })?;
    Ok((
        started,
        update::update_response(namespace, &awaited, progress),
    ))
}

/// Decides from the workflow's runs whether the update is already done, goes to the current run, or needs a start.
fn target<R: Runtime>(
    node: &Node<R>,
    entity: &EntityKey,
    start: &api::StartWorkflowExecutionRequest,
    update: &Request,
) -> Result<Target, Error> {
    let shard = node.shard(node.route(entity))?;
    let Some(execution) = shard.execution(entity).map_err(unreadable)? else {
        return Ok(Target::Start);
    };
    let run: RunId = execution
        .current_run_id
        .parse()
        .map_err(|_| Error::invalid("Invalid RunId."))?;
    let record = history::read_record(node, node.route(entity), entity, run)?;

    let id = update
        .meta
        .as_ref()
        .map_or("", |meta| meta.update_id.as_str());
    if let Some(awaited) = update::follow_update(node, entity.clone(), run, id)? {
        if update::has_outcome(node, &awaited)? {
            return Ok(Target::Known(awaited, Box::new(record)));
        }
        // An update that a closed run left unfinished goes to the next run.
        if record.close_ns == 0 {
            return Ok(Target::Update(run));
        }
    }

    // An earlier call may have started a run and lost its answer, and other runs may have followed since.
    let earlier = shard
        .run_of_start(entity, &start.request_id)
        .map_err(unreadable)?
        .filter(|earlier| *earlier != run);
    if let Some(earlier) = earlier
        && let Some(awaited) = update::follow_update(node, entity.clone(), earlier, id)?
        && update::has_outcome(node, &awaited)?
    {
        let record = history::read_record(node, node.route(entity), entity, earlier)?;
        return Ok(Target::Known(awaited, Box::new(record)));
    }

    // An open run gets the update if it knows this start's request id, or if the caller asks for the existing run.
    let row = Row {
        table: Table::RequestId,
        run: Some(run),
        id: start.request_id.clone().into_bytes(),
    };
    let is_repeated_start = shard
        .record::<RequestIdRecord>(entity, &row)
        .map_err(unreadable)?
        .is_some();
    let uses_existing =
        is_repeated_start || start.workflow_id_conflict_policy() == Conflict::UseExisting;
    Ok(if record.close_ns == 0 && uses_existing {
        Target::Update(run)
    } else {
        Target::Start
    })
}

/// Admits the update to a run that exists. Returns it with the start's part of the response.
async fn update_existing<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    entity: &EntityKey,
    run: RunId,
    request: Request,
) -> Result<(AwaitedUpdate, api::StartWorkflowExecutionResponse), MultiError> {
    let awaited = update::admit_update(node, entity.clone(), run, request)
        .await
        .map_err(|error| {
            // The run was open a moment ago. It has closed before it accepted the update, so a second try is due.
            if error == update::already_completed() {
                MultiError::Update(aborted_by_closing())
            } else {
                MultiError::Update(error)
            }
        })?;
    let record =
        history::read_record(node, node.route(entity), entity, run).map_err(MultiError::Whole)?;
    Ok((awaited, existing(namespace, entity, run, record.status)))
}

/// Proposes the start of a workflow. The update waits in memory meanwhile, and applying the start admits it, so that
/// the first workflow task carries it. If the start creates no run, the update goes to the run that the reply names.
async fn start_with<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    entity: &EntityKey,
    start: api::StartWorkflowExecutionRequest,
    request: Request,
) -> Result<(AwaitedUpdate, api::StartWorkflowExecutionResponse), MultiError> {
    let update =
        update::counted(node, &entity.namespace_id, request.clone()).map_err(MultiError::Whole)?;
    let request_id = start.request_id.clone();

    let updates = &node.state().updates;
    updates.expect_start(entity, &start.request_id, Arc::clone(&update));
    let expected = UpdateGuard {
        updates,
        update: &update,
    };
    let command = Command {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        op: Some(Op::StartWorkflow(StartWorkflow {
            request: Some(start),
        })),
        ..Command::default()
    };
    let reply = command_entry::run(node, command)
        .await
        .map_err(MultiError::Start)?;
    let is_admitted = expected.is_admitted();
    drop(expected);

    let Some(reply::Reply::StartWorkflow(started)) = reply.reply else {
        return Err(MultiError::Whole(Error::Internal(
            "unexpected response to a start".into(),
        )));
    };
    let run = started
        .run_id
        .parse()
        .map_err(|_| MultiError::Whole(Error::invalid("Invalid RunId.")))?;
    if is_admitted {
        return Ok((update::follow_started(entity.clone(), run, update), started));
    }

    // The start used the existing run, or another call created one meanwhile.
    let record =
        history::read_record(node, node.route(entity), entity, run).map_err(MultiError::Whole)?;
    if record.close_ns != 0 {
        let run_of_start = || {
            node.shard(node.route(entity))?
                .run_of_start(entity, &request_id)
                .map_err(unreadable)
        };
        return Err(if run_of_start().map_err(MultiError::Whole)? == Some(run) {
            // A retry would find the same run again.
            MultiError::Update(update::already_completed())
        } else {
            MultiError::Start(Error::Unavailable(
                "Workflow was not started: StartDeduped".into(),
            ))
        });
    }

    let (awaited, existing) = update_existing(node, namespace, entity, run, request).await?;
    Ok((awaited, if started.started { started } else { existing }))
}

/// Whether the run closed before it accepted the update.
fn is_aborted_by_closing(result: &Result<UpdatedWithStart, MultiError>) -> bool {
    matches!(result, Err(MultiError::Update(error)) if *error == aborted_by_closing())
}

/// The start's answer if it used the existing run.
fn existing(
    namespace: &Namespace,
    entity: &EntityKey,
    run: RunId,
    status: i32,
) -> api::StartWorkflowExecutionResponse {
    let reference = link::workflow_event::EventReference {
        event_id: 1,
        event_type: EventType::WorkflowExecutionStarted as i32,
    };
    let event = link::WorkflowEvent {
        namespace: namespace.name.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: run.to_string(),
        reference: Some(link::workflow_event::Reference::EventRef(reference)),
    };
    api::StartWorkflowExecutionResponse {
        run_id: run.to_string(),
        status,
        link: Some(Link {
            variant: Some(link::Variant::WorkflowEvent(event)),
        }),
        ..api::StartWorkflowExecutionResponse::default()
    }
}
