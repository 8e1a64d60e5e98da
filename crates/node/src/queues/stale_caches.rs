//! Cache invalidation after a restore: workers that kept running remember runs as they were after the backup.
//!
//! An SDK that has a run in its cache skips events with ids that it has seen, although they are different events now.
//! The workflow would hang, or go on from a state that is no longer true. So each worker's first response about a run
//! that is older than the backup is rejected as if its task were gone, which makes SDKs evict the run. The task fails,
//! and is dispatched again with the whole history.
//!
//! Only the leader's memory says which workers have responded: the next leader rejects each once more. That costs an
//! attempt.

use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, FailWorkflowTask, TaskToken};
use mainstay_api::temporal::enums::v1::WorkflowTaskFailedCause;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::Error;
use mainstay_runtime::Runtime;

use crate::entities::history;
use crate::node::Node;
use crate::queues::workflow_task::entity_of;
use crate::routing::propose::{self, Proposal};

/// Fails the workflow task and returns `NotFound` if this completion may come from a worker that cached the run before
/// the cluster was restored from a backup. The worker then evicts the run, and gets its whole history with the next
/// task. This happens once for each worker and run.
pub(crate) async fn reject_first_response<R: Runtime>(
    node: &Node<R>,
    group: u32,
    token: &TaskToken,
    request: &api::RespondWorkflowTaskCompletedRequest,
) -> Result<(), Error> {
    let Some(restored) = node.state().restored.record() else {
        return Ok(());
    };
    let (entity, run) = entity_of(token)?;
    let worker = if request.worker_instance_key.is_empty() {
        &request.identity
    } else {
        &request.worker_instance_key
    };
    let record = history::read_record(node, group, &entity, run)?;

    // A worker can remember lost events only of a run that began before the restore lost anything.
    let began_after_loss = record.start_ns > mainstay_shard::last_loss_ns(&restored);
    let is_released = restored.released_ns != 0;
    let may_be_stale =
        !began_after_loss && is_released && node.state().restored.is_first_response(run, worker);
    if !may_be_stale {
        return Ok(());
    }

    let failure = api::RespondWorkflowTaskFailedRequest {
        cause: WorkflowTaskFailedCause::ResetStickyTaskQueue as i32,
        identity: request.identity.clone(),
        ..api::RespondWorkflowTaskFailedRequest::default()
    };
    let op = Op::FailWorkflowTask(FailWorkflowTask {
        token: Some(token.clone()),
        request: Some(failure),
    });
    let command = Command {
        namespace_id: entity.namespace_id,
        workflow_id: entity.workflow_id,
        op: Some(op),
        ..Command::default()
    };
    propose::propose_here(node, group, command, Proposal::default()).await?;

    Err(Error::not_found("Workflow task not found."))
}
