//! A worker's side of Nexus tasks: poll, complete, fail.

use mainstay_api::log::task_token::Kind;
use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::temporal::enums::v1::TaskQueueKind;
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::nexus::v1::start_operation_response::Variant as Started;
use mainstay_api::temporal::nexus::v1::{self as nexus, response::Variant};
use mainstay_api::temporal::workflowservice::v1::{
    PollNexusTaskQueueRequest, PollNexusTaskQueueResponse, RespondNexusTaskCompletedRequest,
    RespondNexusTaskCompletedResponse, RespondNexusTaskFailedRequest,
    RespondNexusTaskFailedResponse,
};
use mainstay_nexus::{server, worker};
use mainstay_node::service::{NexusTask, Service};
use mainstay_runtime::Runtime;

use super::{Call, Frontend};
use crate::status::{CallResult, invalid};
use crate::validate::{self, task_queue};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Records the worker heartbeats that come with the request, and long-polls for a Nexus task. The response is empty
    /// if none came in time.
    #[allow(deprecated)]
    pub(super) async fn poll_nexus_task_queue(
        &self,
        call: Call<PollNexusTaskQueueRequest>,
    ) -> CallResult<PollNexusTaskQueueResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        // The wait ends before the caller's timeout, `budget`, and before its credentials expire, after `valid_for`.
        let timeout = self.poll_timeout(call.budget, call.valid_for)?;
        validate::length("Identity", &request.identity)?;

        // A queue without a name is refused like a missing one.
        if request
            .task_queue
            .as_ref()
            .is_some_and(|queue| queue.name.is_empty())
        {
            request.task_queue = None;
        }
        task_queue::normalise(&mut request.task_queue)?;

        self.record_heartbeats(&namespace, std::mem::take(&mut request.worker_heartbeat))
            .await?;

        // A control queue belongs to one worker, whatever its version.
        if request
            .task_queue
            .as_ref()
            .is_some_and(|queue| queue.kind() == TaskQueueKind::WorkerCommands)
        {
            request.deployment_options = None;
        }
        let worker = (
            request.deployment_options.as_ref(),
            request.worker_version_capabilities.as_ref(),
        );
        // This makes the worker's deployment version known, if it has one.
        self.register_worker(
            &namespace,
            worker,
            request.task_queue.as_ref(),
            TaskQueueType::Nexus,
        )
        .await?;

        let task = self
            .poll(self.service.poll_nexus_task(namespace, request, timeout))
            .await?;
        let with_token = |NexusTask { token, response }| PollNexusTaskQueueResponse {
            task_token: self.seal().task(&token),
            ..response
        };
        Ok(task.map(with_token).unwrap_or_default())
    }

    pub(super) async fn respond_nexus_task_completed(
        &self,
        call: Call<RespondNexusTaskCompletedRequest>,
    ) -> CallResult<RespondNexusTaskCompletedResponse> {
        let request = call.request;
        let (_, token) =
            self.namespace_of_token(&request.namespace, &request.task_token, Kind::NexusTask)?;

        let response = request.response.unwrap_or_default();
        if let Some(Variant::StartOperation(start)) = &response.variant {
            check_start(start.variant.as_ref())?;
        }

        self.service
            .answer_nexus_task(token, Reply::Response(response))
            .await?;
        Ok(RespondNexusTaskCompletedResponse::default())
    }

    /// Passes a worker's handler error on to the caller that waits for the Nexus task.
    #[allow(deprecated)]
    pub(super) async fn respond_nexus_task_failed(
        &self,
        call: Call<RespondNexusTaskFailedRequest>,
    ) -> CallResult<RespondNexusTaskFailedResponse> {
        let request = call.request;
        let (_, token) =
            self.namespace_of_token(&request.namespace, &request.task_token, Kind::NexusTask)?;

        let reply = match (request.failure, request.error) {
            (Some(failure), _) => {
                let is_handler_failure = matches!(
                    failure.failure_info,
                    Some(FailureInfo::NexusHandlerFailureInfo(_))
                );
                if !is_handler_failure {
                    return Err(invalid(
                        "request Failure must contain error or failure with NexusHandlerFailureInfo",
                    ));
                }
                Reply::Failure(failure)
            }
            // The field `error` is the deprecated form of `failure`.
            (None, Some(error)) => {
                check_details(error.failure.as_ref())?;
                Reply::Error(error)
            }
            (None, None) => return Err(invalid("request must contain error or failure")),
        };

        self.service.answer_nexus_task(token, reply).await?;
        Ok(RespondNexusTaskFailedResponse::default())
    }
}

/// Validates a worker's response to the start of an operation.
#[allow(deprecated)]
fn check_start(started: Option<&Started>) -> CallResult<()> {
    match started {
        // The misspelling is Temporal's.
        Some(Started::AsyncSuccess(begun)) if worker::token_of(begun).is_empty() => {
            Err(invalid("missing opration token in response"))
        }
        Some(Started::AsyncSuccess(begun)) => {
            server::check_token(worker::token_of(begun)).map_err(invalid)
        }
        Some(Started::OperationError(error)) => check_details(error.failure.as_ref()),
        Some(Started::SyncSuccess(_) | Started::Failure(_)) | None => Ok(()),
    }
}

fn check_details(failure: Option<&nexus::Failure>) -> CallResult<()> {
    if failure.is_none_or(worker::has_json_details) {
        Ok(())
    } else {
        Err(invalid("failure details must be JSON serializable"))
    }
}
