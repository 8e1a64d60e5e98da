//! What a job does to one target: it sends the command that a client would send.

use std::time::Duration;

use mainstay_api::log::command::Op;
use mainstay_api::log::operate_activities::{
    Operation as Activities, Reset, Unpause, UpdateOptions, Which,
};
use mainstay_api::log::{Command, OperateActivities};
use mainstay_api::peer::{self, FoundResetPoint, call};
use mainstay_api::temporal::batch::v1::BatchOperationReset;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::common::v1::reset_options::Target;
use mainstay_api::temporal::enums::v1::{EventType, ExecutionType, ResetType};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflow::v1::ResetPoints;
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_api::temporal::workflowservice::v1::{
    DeleteActivityExecutionRequest, DeleteWorkflowExecutionRequest,
    RequestCancelActivityExecutionRequest, RequestCancelWorkflowExecutionRequest,
    ResetWorkflowExecutionRequest, SignalWorkflowExecutionRequest,
    TerminateActivityExecutionRequest, TerminateWorkflowExecutionRequest,
    UpdateWorkflowExecutionOptionsRequest,
};
use mainstay_base::{EntityKind, RunId, Timestamp};
use mainstay_engine::batch::{Job, request_id, target_type};
use mainstay_engine::{EntityKey, Error};
use mainstay_runtime::Runtime;
use mainstay_shard::Shard;
use prost::Message;

use crate::entities::history;
use crate::metrics::SHARED_NAME;
use crate::node::Node;
use crate::routing::command_entry;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::service::Namespace;
use crate::state::slots::Place;
use crate::unreadable;

/// The command for the pending activities of a target.
fn activities_command(operation: &Operation, execution: &WorkflowExecution) -> Result<Op, Error> {
    use mainstay_api::temporal::batch::v1 as batch;
    let nanos = |duration: Option<&prost_types::Duration>| {
        duration.map_or(0, |duration| {
            duration
                .seconds
                .saturating_mul(1_000_000_000)
                .saturating_add(i64::from(duration.nanos))
        })
    };

    let (identity, which, action) = match operation {
        Operation::UnpauseActivitiesOperation(batch_op) => {
            use batch::batch_operation_unpause_activities::Activity as A;
            let which = batch_op.activity.clone().map(|which| match which {
                A::Type(kind) => Which::Type(kind),
                A::MatchAll(all) => Which::All(all),
            });
            let action = Unpause {
                reset_attempts: batch_op.reset_attempts,
                reset_heartbeat: batch_op.reset_heartbeat,
                jitter_ns: nanos(batch_op.jitter.as_ref()),
            };
            (&batch_op.identity, which, Activities::Unpause(action))
        }
        Operation::ResetActivitiesOperation(batch_op) => {
            use batch::batch_operation_reset_activities::Activity as A;
            let which = batch_op.activity.clone().map(|which| match which {
                A::Type(kind) => Which::Type(kind),
                A::MatchAll(all) => Which::All(all),
            });
            let action = Reset {
                reset_heartbeat: batch_op.reset_heartbeat,
                keep_paused: batch_op.keep_paused,
                jitter_ns: nanos(batch_op.jitter.as_ref()),
                restore_options: batch_op.restore_original_options,
            };
            (&batch_op.identity, which, Activities::Reset(action))
        }
        Operation::UpdateActivityOptionsOperation(batch_op) => {
            use batch::batch_operation_update_activity_options::Activity as A;
            let which = batch_op.activity.clone().map(|which| match which {
                A::Type(kind) => Which::Type(kind),
                A::MatchAll(all) => Which::All(all),
            });
            let action = UpdateOptions {
                options: batch_op.activity_options.clone(),
                mask: batch_op.update_mask.clone(),
                restore_original: batch_op.restore_original,
            };
            (&batch_op.identity, which, Activities::UpdateOptions(action))
        }
        _ => {
            return Err(Error::Unimplemented(
                "this batch operation is not implemented".into(),
            ));
        }
    };

    // An operation that selects no activities applies to all of them.
    Ok(Op::OperateActivities(OperateActivities {
        run_id: execution.run_id.clone(),
        identity: identity.clone(),
        which: which.or(Some(Which::All(true))),
        operation: Some(action),
        ..OperateActivities::default()
    }))
}

/// The identity in the events, in the form that Temporal's own workers use: process, host, and nothing else.
const WORKER: &str = "0@mainstay-batch@";

/// Carries out a job's operation on one target. Targets that are closed or deleted count as done.
pub(super) async fn operate<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    job: &Job,
    execution: &WorkflowExecution,
) -> Result<(), Error> {
    if execution.workflow_id.is_empty() {
        return Err(Error::invalid("WorkflowId is not set on request."));
    }
    if !execution.run_id.is_empty() && execution.run_id.parse::<RunId>().is_err() {
        return Err(Error::invalid("Invalid RunId."));
    }

    let op = match &job.request.operation {
        Some(Operation::ResetOperation(reset)) => {
            reset_command(node, namespace, job, reset, execution).await?
        }
        _ => command_for(namespace, job, execution)?,
    };
    let workflow_id = match target_type(job.request.operation.as_ref()) {
        ExecutionType::Activity => EntityKind::Activity.entity_id(&execution.workflow_id),
        _ => execution.workflow_id.clone(),
    };
    let command = Command {
        namespace_id: namespace.id.clone(),
        workflow_id,
        op: Some(op),
        ..Command::default()
    };

    match command_entry::run(node, command).await {
        Ok(_) | Err(Error::NotFound(_)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The command that resets one target, at the point that the job's options select.
#[allow(deprecated)]
async fn reset_command<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    job: &Job,
    operation: &BatchOperationReset,
    execution: &WorkflowExecution,
) -> Result<Op, Error> {
    let options = operation.options.clone().unwrap_or_default();
    let request_id = request_id(&job.record, &execution.workflow_id, &execution.run_id);
    let FoundResetPoint { run_id, event_id } =
        find_reset_point(node, namespace, operation, execution).await?;

    // The operation's own field is the older form of the one in its options.
    let reapply = if operation.options.is_some() {
        options.reset_reapply_type
    } else {
        operation.reset_reapply_type
    };
    Ok(Op::Reset(ResetWorkflowExecutionRequest {
        namespace: namespace.name.clone(),
        workflow_execution: Some(WorkflowExecution {
            run_id,
            ..execution.clone()
        }),
        reason: job.request.reason.clone(),
        workflow_task_finish_event_id: event_id,
        request_id,
        reset_reapply_type: reapply,
        reset_reapply_exclude_types: options.reset_reapply_exclude_types,
        identity: WORKER.into(),
        post_reset_operations: operation.post_reset_operations.clone(),
    }))
}

/// Finds where a job resets a workflow, at the leader of the workflow's shard.
async fn find_reset_point<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    operation: &BatchOperationReset,
    execution: &WorkflowExecution,
) -> Result<FoundResetPoint, Error> {
    let request = peer::ResetPoint {
        namespace_id: namespace.id.clone(),
        execution: Some(execution.clone()),
        operation: Some(operation.clone()),
    };
    leader_calls::at_leader(node, FindResetPoint(request), Duration::ZERO).await
}

/// Asks where a batch job resets a workflow.
#[derive(Clone)]
pub(crate) struct FindResetPoint(pub(crate) peer::ResetPoint);

impl LeaderCall for FindResetPoint {
    const NAME: &'static str = SHARED_NAME;
    type Response = FoundResetPoint;

    fn place(&self) -> Place {
        let workflow_id = self
            .0
            .execution
            .as_ref()
            .map_or("", |execution| execution.workflow_id.as_str());
        Place::of_workflow(&self.0.namespace_id, workflow_id)
    }

    fn message(&self) -> call::Call {
        call::Call::ResetPoint(self.0.clone())
    }

    async fn run<R: Runtime>(self, node: &Node<R>, _: Attempt) -> Result<FoundResetPoint, Error> {
        let operation = self.0.operation.unwrap_or_default();
        let execution = self.0.execution.unwrap_or_default();
        reset_point(node, &self.0.namespace_id, &operation, &execution)
    }
}

/// The run to reset, and the first event that its new run does not share.
#[allow(deprecated)]
fn reset_point<R: Runtime>(
    node: &Node<R>,
    namespace_id: &str,
    operation: &BatchOperationReset,
    execution: &WorkflowExecution,
) -> Result<FoundResetPoint, Error> {
    let entity = EntityKey {
        namespace_id: namespace_id.to_owned(),
        workflow_id: execution.workflow_id.clone(),
    };
    let shard = node.shard(node.route(&entity))?;
    let missing = || {
        Error::not_found(format!(
            "workflow not found for ID: {}",
            execution.workflow_id
        ))
    };
    let run_id = if execution.run_id.is_empty() {
        shard
            .execution(&entity)
            .map_err(unreadable)?
            .ok_or_else(missing)?
            .current_run_id
    } else {
        execution.run_id.clone()
    };
    let run: RunId = run_id.parse().map_err(|_| missing())?;

    let target = operation
        .options
        .as_ref()
        .and_then(|options| options.target.clone());
    let is_first = match target {
        Some(Target::WorkflowTaskId(event_id)) => return Ok(FoundResetPoint { run_id, event_id }),
        Some(Target::BuildId(build_id)) => {
            let points =
                history::read_details(node, node.route(&entity), &entity, run)?.reset_points;
            let only_in = operation
                .options
                .as_ref()
                .filter(|options| options.current_run_only)
                .map(|_| &*run_id);
            return point_of_build(points.unwrap_or_default(), &build_id, only_in, node.now());
        }
        // The rest is about a workflow task: the run's first one (`true`) or its last one (`false`).
        Some(Target::FirstWorkflowTask(())) => true,
        Some(Target::LastWorkflowTask(())) => false,
        None => operation.reset_type() == ResetType::FirstWorkflowTask,
    };

    let event_id = workflow_task_end(shard, &entity, run, is_first)?;
    Ok(FoundResetPoint { run_id, event_id })
}

/// The id of the event that completed a run's first workflow task if `is_first` is set, and otherwise its last one. If
/// none was completed, it is the id that follows the event which scheduled the last workflow task.
fn workflow_task_end(
    shard: &Shard,
    entity: &EntityKey,
    run: RunId,
    is_first: bool,
) -> Result<i64, Error> {
    let mut completed = None;
    let mut scheduled = None;
    let mut visit = |(first, batch): (i64, mainstay_api::RawHistory)| {
        for (encoded, id) in batch.events.iter().zip(first..) {
            let kind = HistoryEvent::decode(encoded.clone())
                .map(|event| event.event_type())
                .unwrap_or_default();
            match kind {
                EventType::WorkflowTaskCompleted => completed = Some(id),
                EventType::WorkflowTaskScheduled => scheduled = Some(id + 1),
                _ => {}
            }
        }
        // The scan goes on while this is true.
        !(is_first && completed.is_some())
    };
    shard
        .history(entity, run, 1, i64::MAX, false, &mut visit)
        .map_err(unreadable)?;

    let no_task =
        || Error::FailedPrecondition("unable to find any scheduled or completed task".into());
    completed.or(scheduled).ok_or_else(no_task)
}

/// The first workflow task that a build completed, which may be of an earlier run of the chain.
fn point_of_build(
    all: ResetPoints,
    build_id: &str,
    only_in_run: Option<&str>,
    now: Timestamp,
) -> Result<FoundResetPoint, Error> {
    let refused =
        |why: &str| Error::FailedPrecondition(format!("the reset point of build {build_id} {why}"));
    let point = all
        .points
        .into_iter()
        .find(|point| point.build_id == build_id)
        .ok_or_else(|| refused("does not exist"))?;

    if point
        .expire_time
        .is_some_and(|at| Timestamp::from_parts(at.seconds, at.nanos) < now)
    {
        return Err(refused("has expired"));
    }
    if only_in_run.is_some_and(|run_id| run_id != point.run_id) {
        return Err(refused("is in an earlier run, and current_run_only is set"));
    }
    Ok(FoundResetPoint {
        run_id: point.run_id,
        event_id: point.first_workflow_task_completed_id,
    })
}

/// The command for one target, except for a reset.
fn command_for(
    namespace: &Namespace,
    job: &Job,
    execution: &WorkflowExecution,
) -> Result<Op, Error> {
    let name = namespace.name.clone();
    let target = Some(execution.clone());
    let run_id = execution.run_id.clone();
    let request_id = request_id(&job.record, &execution.workflow_id, &execution.run_id);

    Ok(match job.request.operation.as_ref() {
        Some(Operation::TerminationOperation(batch_op)) => {
            Op::Terminate(TerminateWorkflowExecutionRequest {
                namespace: name,
                workflow_execution: target,
                reason: job.request.reason.clone(),
                details: batch_op.details.clone(),
                identity: WORKER.into(),
                ..TerminateWorkflowExecutionRequest::default()
            })
        }
        Some(Operation::CancellationOperation(_)) => {
            Op::RequestCancel(RequestCancelWorkflowExecutionRequest {
                namespace: name,
                workflow_execution: target,
                identity: WORKER.into(),
                request_id,
                ..RequestCancelWorkflowExecutionRequest::default()
            })
        }
        Some(Operation::SignalOperation(batch_op)) => {
            Op::SignalWorkflow(SignalWorkflowExecutionRequest {
                namespace: name,
                workflow_execution: target,
                signal_name: batch_op.signal.clone(),
                input: batch_op.input.clone(),
                header: batch_op.header.clone(),
                identity: batch_op.identity.clone(),
                request_id,
                ..SignalWorkflowExecutionRequest::default()
            })
        }
        Some(Operation::DeletionOperation(_)) => Op::Delete(DeleteWorkflowExecutionRequest {
            namespace: name,
            workflow_execution: target,
        }),
        Some(Operation::UpdateWorkflowOptionsOperation(batch_op)) => {
            Op::UpdateOptions(UpdateWorkflowExecutionOptionsRequest {
                namespace: name,
                workflow_execution: target,
                workflow_execution_options: batch_op.workflow_execution_options.clone(),
                update_mask: batch_op.update_mask.clone(),
                identity: batch_op.identity.clone(),
            })
        }
        Some(Operation::CancelActivitiesOperation(batch_op)) => {
            Op::CancelStandaloneActivity(RequestCancelActivityExecutionRequest {
                run_id,
                request_id,
                identity: batch_op.identity.clone(),
                reason: batch_op.reason.clone(),
                ..Default::default()
            })
        }
        Some(Operation::TerminateActivitiesOperation(batch_op)) => {
            Op::TerminateStandaloneActivity(TerminateActivityExecutionRequest {
                run_id,
                request_id,
                identity: batch_op.identity.clone(),
                reason: batch_op.reason.clone(),
                ..Default::default()
            })
        }
        Some(Operation::DeleteActivitiesOperation(_)) => {
            Op::DeleteStandaloneActivity(DeleteActivityExecutionRequest {
                run_id,
                ..Default::default()
            })
        }
        Some(other) => return activities_command(other, execution),
        None => {
            return Err(Error::Unimplemented(
                "this batch operation is not implemented".into(),
            ));
        }
    })
}
