//! Batch jobs: one operation on many executions. A job is an entity that stores its request and its progress.
//!
//! The engine does none of the work. A task of the shard's leader, the job's *worker*, finds the targets, applies the operation to each by an
//! ordinary command, and reports. A report names the position at which it began, so of two workers (an old leader's and a new one's) only one
//! makes progress.

use mainstay_api::log::{AdvanceBatch, Reply};
use mainstay_api::record::{BatchRecord, ListSpace, TimerRow, VisibilityRecord, timer_row::Kind};
use mainstay_api::temporal::batch::v1::BatchOperationInfo;
use mainstay_api::temporal::common::v1::{Execution, SearchAttributes};
use mainstay_api::temporal::enums::v1::{
    BatchOperationState as State, BatchOperationType as Type, ExecutionType,
    WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::workflowservice::v1::{
    DescribeBatchOperationResponse, StartBatchOperationRequest, StopBatchOperationRequest,
    start_batch_operation_request::Operation,
};
use mainstay_base::EntityKind;

use crate::state::convert::time;
use crate::state::run::already_completed;
use crate::state::search_attributes::{SYSTEM_TASK_QUEUE, put_division};
use crate::state::store::{EntityKey, Fault, Row, Store, Table};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Context, Error, Stop, empty};

pub use crate::state::batch_request_ids::request_id;

/// The namespace division of batch jobs, which hides their visibility records from lists of workflows.
const DIVISION: &str = "TemporalBatcher";
/// The workflow type in a job's visibility record. In Temporal a batch job is a workflow of this type.
const WORKFLOW_TYPE: &str = "temporal-sys-batch-workflow-protobuf";

/// A batch job, as [`read`] returns it.
#[derive(Clone, Debug)]
pub struct Job {
    /// The job's state and progress.
    pub record: BatchRecord,
    /// The request that started the job.
    pub request: StartBatchOperationRequest,
}

impl Job {
    /// Whether the job has neither completed nor failed.
    #[must_use]
    pub fn is_running(&self) -> bool {
        self.record.state() == State::Running
    }

    /// The type of the job's operation, and the identity of the client that requested it.
    #[must_use]
    pub fn operation(&self) -> (Type, &str) {
        match self.request.operation.as_ref() {
            None => (Type::Unspecified, ""),
            Some(Operation::TerminationOperation(op)) => (Type::TerminateWorkflow, &op.identity),
            Some(Operation::SignalOperation(op)) => (Type::SignalWorkflow, &op.identity),
            Some(Operation::CancellationOperation(op)) => (Type::CancelWorkflow, &op.identity),
            Some(Operation::DeletionOperation(op)) => (Type::DeleteWorkflow, &op.identity),
            Some(Operation::ResetOperation(op)) => (Type::ResetWorkflow, &op.identity),
            Some(Operation::UpdateWorkflowOptionsOperation(op)) => {
                (Type::UpdateWorkflowExecutionOptions, &op.identity)
            }
            Some(Operation::UnpauseActivitiesOperation(op)) => {
                (Type::UnpauseActivity, &op.identity)
            }
            Some(Operation::ResetActivitiesOperation(op)) => (Type::ResetActivity, &op.identity),
            Some(Operation::UpdateActivityOptionsOperation(op)) => {
                (Type::UpdateActivityOptions, &op.identity)
            }
            Some(Operation::CancelActivitiesOperation(op)) => (Type::CancelActivity, &op.identity),
            Some(Operation::TerminateActivitiesOperation(op)) => {
                (Type::TerminateActivity, &op.identity)
            }
            Some(Operation::DeleteActivitiesOperation(_)) => (Type::DeleteActivity, ""),
            Some(Operation::CancelNexusOperationsOperation(op)) => {
                (Type::CancelNexusOperation, &op.identity)
            }
            Some(Operation::TerminateNexusOperationsOperation(op)) => {
                (Type::TerminateNexusOperation, &op.identity)
            }
            Some(Operation::DeleteNexusOperationsOperation(_)) => (Type::DeleteNexusOperation, ""),
        }
    }

    /// The response to DescribeBatchOperation.
    #[must_use]
    #[allow(deprecated)]
    pub fn description(&self) -> DescribeBatchOperationResponse {
        let (kind, identity) = self.operation();

        // Targets in the request's deprecated field are converted, and shown before those of the field that replaces it.
        let listed = self.request.executions.iter().map(|execution| Execution {
            r#type: target_type(self.request.operation.as_ref()) as i32,
            business_id: execution.workflow_id.clone(),
            run_id: execution.run_id.clone(),
        });

        DescribeBatchOperationResponse {
            operation_type: kind as i32,
            job_id: self.record.job_id.clone(),
            state: self.record.state,
            start_time: time(self.record.start_ns),
            close_time: time(self.record.close_ns),
            total_operation_count: self.record.total,
            complete_operation_count: self.record.complete,
            failure_operation_count: self.record.failed,
            identity: identity.to_string(),
            reason: self.request.reason.clone(),
            query: self.request.visibility_query.clone(),
            executions: listed
                .chain(self.request.target_executions.iter().cloned())
                .collect(),
        }
    }

    /// The job's entry in ListBatchOperations.
    #[must_use]
    pub fn info(&self) -> BatchOperationInfo {
        BatchOperationInfo {
            job_id: self.record.job_id.clone(),
            state: self.record.state,
            start_time: time(self.record.start_ns),
            close_time: time(self.record.close_ns),
            operation_type: self.operation().0 as i32,
        }
    }
}

/// Whether an operation's targets are workflows or standalone activities.
#[must_use]
pub fn target_type(operation: Option<&Operation>) -> ExecutionType {
    match operation {
        Some(
            Operation::CancelActivitiesOperation(_)
            | Operation::TerminateActivitiesOperation(_)
            | Operation::DeleteActivitiesOperation(_),
        ) => ExecutionType::Activity,
        _ => ExecutionType::Workflow,
    }
}

/// Reads a job.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such job.
pub fn read(store: &dyn Store, entity: &EntityKey) -> Result<Result<Job, Error>, Fault> {
    let tx = Transaction::new(Context::of_reader(), store, entity.clone().into());
    match load_job(&tx) {
        Ok(job) => Ok(Ok(job)),
        Err(Stop::Refused(error)) => Ok(Err(error)),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

fn record_row() -> Row {
    Row {
        table: Table::Batch,
        run: None,
        id: Vec::new(),
    }
}

fn request_row() -> Row {
    Row {
        table: Table::BatchRequest,
        run: None,
        id: Vec::new(),
    }
}

/// Loads the record of the transaction's job. Fails with NotFound if there is none.
fn load(tx: &Transaction<'_>) -> ApplyResult<BatchRecord> {
    if let Some(record) = tx.get::<BatchRecord>(&record_row())? {
        return Ok(record);
    }

    let entity_id = &tx.entity.workflow_id;
    let job_id = entity_id
        .strip_prefix(EntityKind::BatchJob.prefix())
        .unwrap_or_default();
    Err(Error::not_found(format!("workflow not found for ID: {job_id}")).into())
}

/// Like [`load`], with the job's request.
fn load_job(tx: &Transaction<'_>) -> ApplyResult<Job> {
    let record = load(tx)?;
    let request = tx.get(&request_row())?.unwrap_or_default();
    Ok(Job { record, request })
}

/// Handles StartBatchOperation. A job id cannot be used again until the retention of its last job has ended.
pub(crate) fn start(
    tx: &mut Transaction<'_>,
    request: &StartBatchOperationRequest,
) -> ApplyResult<Reply> {
    if let Some(existing) = tx.get::<BatchRecord>(&record_row())? {
        return Err(already_started(&existing).into());
    }

    let run_id = tx.new_run_id();
    let record = BatchRecord {
        job_id: request.job_id.clone(),
        run_id: run_id.to_string(),
        start_request_id: tx.prng.request_id().to_string(),
        state: State::Running as i32,
        start_ns: tx.now(),
        ..BatchRecord::default()
    };
    tx.put(request_row(), request);
    save(tx, &record);
    Ok(empty())
}

/// The refusal of a job id that is in use. It has the words for a workflow, since Temporal runs a job as one.
fn already_started(existing: &BatchRecord) -> Error {
    let job = &existing.job_id;
    let run = &existing.run_id;
    let message = if existing.state() == State::Running {
        format!("Workflow execution is already running. WorkflowId: {job}, RunId: {run}.")
    } else {
        let rule = "Workflow Id reuse policy: reject duplicate workflow Id.";
        format!("Workflow execution already finished. WorkflowId: {job}, RunId: {run}. {rule}")
    };

    Error::AlreadyStarted {
        message,
        start_request_id: existing.start_request_id.clone(),
        run_id: existing.run_id.clone(),
        first_execution_run_id: existing.run_id.clone(),
    }
}

/// Handles StopBatchOperation. A stopped job counts as failed.
pub(crate) fn stop(tx: &mut Transaction<'_>, _: &StopBatchOperationRequest) -> ApplyResult<Reply> {
    let mut record = load(tx)?;
    if record.state() != State::Running {
        return Err(already_completed().into());
    }

    close(tx, &mut record, State::Failed)?;
    save(tx, &record);
    Ok(empty())
}

/// Records the progress that the job's worker, a task of the shard's leader, reports. A report with a state closes the
/// job.
pub(crate) fn advance(tx: &mut Transaction<'_>, report: &AdvanceBatch) -> ApplyResult<Reply> {
    let mut record = load(tx)?;
    if record.state() != State::Running {
        return Err(already_completed().into());
    }

    // Another worker has reported first, or the report is for an earlier job with this id. Accepting it would count targets twice.
    let is_stale = record.run_id != report.run_id || record.position != report.from;
    if is_stale {
        return Err(Error::FailedPrecondition("the batch job is elsewhere".into()).into());
    }

    record.position = report.to.clone();
    record.complete += report.complete;
    record.failed += report.failed;
    if report.total != 0 {
        record.total = report.total;
    }

    if report.state() == State::Unspecified {
        // The visibility record does not show progress, so it is not written.
        tx.put(record_row(), &record);
    } else {
        close(tx, &mut record, report.state())?;
        save(tx, &record);
    }
    Ok(empty())
}

/// Ends a job in this state, and arms its retention timer. The caller saves the record.
fn close(tx: &mut Transaction<'_>, record: &mut BatchRecord, state: State) -> ApplyResult<()> {
    record.state = state as i32;
    record.close_ns = tx.now();

    let due_ns = tx.now().saturating_add(tx.namespace()?.retention_ns);
    tx.add_timer(timer(tx, record, due_ns));
    Ok(())
}

/// Writes a job's record and its visibility record.
fn save(tx: &mut Transaction<'_>, record: &BatchRecord) {
    tx.put(record_row(), record);
    tx.put_visibility(visibility(tx, record));
}

/// Handles a job's retention timer: deletes the job, unless its id belongs to a later job by now.
pub(crate) fn forget(tx: &mut Transaction<'_>, row: &TimerRow) -> ApplyResult<()> {
    tx.remove_timer(row.clone());

    if let Some(record) = tx.get::<BatchRecord>(&record_row())?
        && record.run_id == row.run_id
    {
        delete_rows(tx, &record);
    }
    Ok(())
}

/// Deletes the transaction's job at once, if there is one, whatever its state.
pub(crate) fn erase(tx: &mut Transaction<'_>) -> ApplyResult<()> {
    let Some(record) = tx.get::<BatchRecord>(&record_row())? else {
        return Ok(());
    };

    // The timer's time is not stored. If the retention period has changed since the close, the timer stays and later finds no job.
    if record.close_ns != 0 {
        let due_ns = record.close_ns.saturating_add(tx.namespace()?.retention_ns);
        tx.remove_timer(timer(tx, &record, due_ns));
    }

    delete_rows(tx, &record);
    Ok(())
}

fn delete_rows(tx: &mut Transaction<'_>, record: &BatchRecord) {
    tx.remove_visibility(visibility(tx, record));
    tx.delete(record_row());
    tx.delete(request_row());
}

/// A job's retention timer.
fn timer(tx: &Transaction<'_>, record: &BatchRecord, due_ns: i64) -> TimerRow {
    TimerRow {
        due_ns,
        namespace_id: tx.entity.namespace_id.clone(),
        workflow_id: tx.entity.workflow_id.clone(),
        run_id: record.run_id.clone(),
        kind: Kind::Batch as i32,
        id: 0,
    }
}

/// A job's visibility record, in which it appears as a system workflow.
fn visibility(tx: &Transaction<'_>, record: &BatchRecord) -> VisibilityRecord {
    let status = match record.state() {
        State::Completed => Status::Completed,
        State::Failed => Status::Terminated,
        _ => Status::Running,
    };
    // `TemporalNamespaceDivision` hides the record from lists, unless their filter names the division.
    let mut attributes = SearchAttributes::default();
    put_division(&mut attributes, DIVISION);

    VisibilityRecord {
        namespace_id: tx.entity.namespace_id.clone(),
        workflow_id: record.job_id.clone(),
        run_id: record.run_id.clone(),
        workflow_type: WORKFLOW_TYPE.into(),
        task_queue: SYSTEM_TASK_QUEUE.into(),
        status: status as i32,
        start_ns: record.start_ns,
        execution_ns: record.start_ns,
        close_ns: record.close_ns,
        search_attributes: Some(attributes),
        space: ListSpace::Batch as i32,
        ..VisibilityRecord::default()
    }
}
