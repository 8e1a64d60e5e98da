//! The targets of a job, a few at a time. The job names them, or a filter finds them.
//!
//! The position among named targets is a count. Among found ones it is a page token, so rows that appear or vanish do
//! not shift the rest.

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::ExecutionType;
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_base::EntityKind;
use mainstay_engine::Error;
use mainstay_engine::batch::{Job, target_type};
use mainstay_runtime::Runtime;

use crate::lists::gather;
use crate::lists::request::{self, ListKind, ListRequest, write_token};
use crate::node::Node;
use crate::service::Namespace;

/// A target, and the position after it.
pub(super) struct Target {
    pub(super) execution: WorkflowExecution,
    pub(super) position: Vec<u8>,
}

/// The next targets.
pub(super) struct TargetPage {
    pub(super) targets: Vec<Target>,
    /// The number of all targets, if this is the job's first read. Otherwise 0.
    pub(super) total: i64,
}

/// Up to `size` targets after the job's recorded position. There are none only if the job is done.
pub(super) async fn targets<R: Runtime>(
    node: &Node<R>,
    namespace: &Namespace,
    job: &Job,
    size: usize,
) -> Result<TargetPage, Error> {
    let is_first_read = job.record.position.is_empty();
    if job.request.visibility_query.is_empty() {
        return Ok(named(job, size, is_first_read));
    }

    let are_activities = target_type(job.request.operation.as_ref()) == ExecutionType::Activity;
    let kind = if are_activities {
        ListKind::Activities
    } else {
        ListKind::Targets
    };
    let list = ListRequest::new(namespace, kind, filter(job));
    let id_of = |entity_id: String| {
        if are_activities {
            EntityKind::Activity.id_of(&entity_id).into()
        } else {
            entity_id
        }
    };
    // Only the first read counts the job's targets.
    let total = if is_first_read {
        gather::gather_counts(node, list.clone()).await?.count
    } else {
        0
    };

    // A reset skips runs that have started or closed since the job began, which may be its own results. So a page may
    // have no targets though more follow, and pages are read until one has.
    let since = changed_since(job);
    let mut list = list.page(size, job.record.position.to_vec());
    loop {
        let read = gather::gather_rows(node, list.clone()).await?;
        list.token = read.token.to_vec();
        let rows = request::rows(read).filter(|row| row.close_ns < since && row.start_ns < since);
        let targets: Vec<Target> = rows
            .map(|row| Target {
                position: write_token(&row),
                execution: WorkflowExecution {
                    workflow_id: id_of(row.workflow_id),
                    run_id: row.run_id,
                },
            })
            .collect();
        if !targets.is_empty() || list.token.is_empty() {
            return Ok(TargetPage { targets, total });
        }
    }
}

/// The next targets of a job that names them in its request.
#[allow(deprecated)]
fn named(job: &Job, size: usize, is_first_read: bool) -> TargetPage {
    let listed = job.request.executions.iter().cloned();
    let targets = job
        .request
        .target_executions
        .iter()
        .map(|target| WorkflowExecution {
            workflow_id: target.business_id.clone(),
            run_id: target.run_id.clone(),
        });
    let all: Vec<WorkflowExecution> = listed.chain(targets).collect();

    // The position is the number of targets that are done, in big-endian bytes. It is empty at the beginning.
    let done = <[u8; 8]>::try_from(job.record.position.as_ref()).map_or(0, u64::from_be_bytes);
    let total = if is_first_read { all.len() as i64 } else { 0 };
    let left = all
        .into_iter()
        .zip(1u64..)
        .skip(usize::try_from(done).unwrap_or(usize::MAX))
        .take(size);
    let targets = left
        .map(|(execution, count)| Target {
            execution,
            position: count.to_be_bytes().to_vec(),
        })
        .collect();
    TargetPage { targets, total }
}

/// The time from which a row that has closed or started is skipped. Only a reset has one, the start of the job: it closes its target,
/// which moves the target to a later list, and starts a new run, which would match the filter again.
fn changed_since(job: &Job) -> i64 {
    match &job.request.operation {
        Some(Operation::ResetOperation(_)) => job.record.start_ns,
        _ => i64::MAX,
    }
}

/// The filter of a job. Most operations apply only to open workflows.
fn filter(job: &Job) -> String {
    let query = &job.request.visibility_query;
    match &job.request.operation {
        Some(
            Operation::DeletionOperation(_)
            | Operation::DeleteActivitiesOperation(_)
            | Operation::ResetOperation(_),
        )
        | None => query.clone(),
        Some(_) => {
            format!("({query}) AND (ExecutionStatus = 'Running' OR ExecutionStatus = 'Paused')")
        }
    }
}
