//! A batch job whose target is about to close. Between an attempt to close that a signal has foiled and the next one,
//! a run refuses signals as busy, and the job must come back to it.

use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::batch::v1::BatchOperationSignal;
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::enums::v1::BatchOperationState;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::start_batch_operation_request::Operation;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use tonic::{Code, Status};

use crate::client::TASK_QUEUE;
use crate::client::namespace::{Namespace, retry, succeed};
use crate::conventions::workflow_id;
use crate::coverage;
use crate::violation::{Invariant, ensure, violated};
use crate::worker::commands;

/// The id of the job, and the name of its signal.
const JOB: &str = "job";

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Closing {
    /// How long the worker keeps the task of the second attempt.
    pub busy_for: Duration,
}

impl Closing {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self {
            busy_for: Duration::from_millis(prng.below(3_000)),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let run = namespace
            .start(namespace.start_request(&workflow_id(0)))
            .await;
        let first = next_task(namespace).await;
        succeed!(
            namespace,
            stub.signal_workflow_execution,
            namespace.signal_request(&run, "unhandled")
        );
        match complete(namespace, first, vec![commands::complete("")]).await {
            Ok(()) => violated(
                Invariant::AcknowledgedEffects,
                format!("{run:?} completed with an unhandled signal"),
            ),
            Err(status)
                if status.message() == "UnhandledCommand" || status.code() == Code::NotFound => {}
            Err(status) => namespace.refused("respond_workflow_task_completed", &status),
        }
        let second = next_task(namespace).await;
        begin_job(namespace).await;
        SimRuntime::sleep(self.busy_for).await;
        match complete(namespace, second, Vec::new()).await {
            // The task has timed out, or an earlier try has ended it.
            Err(status) if status.code() != Code::NotFound => {
                namespace.refused("respond_workflow_task_completed", &status)
            }
            _ => {}
        }
        let job = await_job(namespace).await;
        namespace.terminate(&run).await;
        let events = namespace
            .history(&run)
            .await
            .into_iter()
            .filter_map(|event| event.attributes);
        let signals = events
            .filter(
                |event| matches!(event, Event::WorkflowExecutionSignaledEventAttributes(it) if it.signal_name == JOB),
            )
            .count();
        // A job gives up a target that stays busy, and says so. An earlier try may have signaled it all the same.
        let is_signaled = signals == 1 || (signals == 0 && job.failure_operation_count > 0);
        ensure(
            job.state() == BatchOperationState::Completed && is_signaled,
            Invariant::JobsEnd,
            || format!("{run:?} has {signals} signals of the job {job:?}"),
        );
    }
}

/// The token of the run's next workflow task.
async fn next_task(namespace: &Namespace) -> Bytes {
    loop {
        let task = succeed!(
            namespace,
            stub.poll_workflow_task_queue,
            namespace.poll_request(TASK_QUEUE)
        );
        if !task.task_token.is_empty() {
            return task.task_token;
        }
    }
}

async fn complete(
    namespace: &Namespace,
    task_token: Bytes,
    commands: Vec<Command>,
) -> Result<(), Status> {
    let request = api::RespondWorkflowTaskCompletedRequest {
        namespace: namespace.name.into(),
        task_token,
        commands,
        ..Default::default()
    };
    retry!(namespace, stub.respond_workflow_task_completed, request).map(drop)
}

async fn begin_job(namespace: &Namespace) {
    coverage::met("batch");
    let signal = BatchOperationSignal {
        signal: JOB.into(),
        identity: JOB.into(),
        ..Default::default()
    };
    let request = api::StartBatchOperationRequest {
        namespace: namespace.name.into(),
        visibility_query: "ExecutionStatus = 'Running'".into(),
        job_id: JOB.into(),
        reason: JOB.into(),
        operation: Some(Operation::SignalOperation(signal)),
        ..Default::default()
    };
    match retry!(namespace, stub.start_batch_operation, request) {
        // An earlier try may have begun it.
        Err(status) if status.code() != Code::AlreadyExists => {
            namespace.refused("start_batch_operation", &status)
        }
        _ => {}
    }
}

async fn await_job(namespace: &Namespace) -> api::DescribeBatchOperationResponse {
    let request = api::DescribeBatchOperationRequest {
        namespace: namespace.name.into(),
        job_id: JOB.into(),
    };
    loop {
        let job = succeed!(namespace, stub.describe_batch_operation, request.clone());
        if job.state() != BatchOperationState::Running {
            return job;
        }
        SimRuntime::sleep(Duration::from_millis(500)).await;
    }
}
