//! A worker's side of workflow tasks: poll, complete, fail.

use mainstay_api::log::{ActivityTaskStarted, FailWorkflowTask, command::Op, task_token::Kind};
use mainstay_api::temporal::command::v1::Command;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::enums::v1::{QueryResultType, TaskQueueType};
use mainstay_api::temporal::query::v1::WorkflowQueryResult;
use mainstay_api::temporal::workflowservice::v1::{
    PollActivityTaskQueueResponse, PollWorkflowTaskQueueRequest, PollWorkflowTaskQueueResponse,
    RespondWorkflowTaskCompletedRequest, RespondWorkflowTaskCompletedResponse,
    RespondWorkflowTaskFailedRequest, RespondWorkflowTaskFailedResponse,
};
use mainstay_node::service::{Service, WorkflowTask};
use mainstay_runtime::Runtime;

use super::{Call, Frontend};
use crate::page_token;
use crate::status::CallResult;
use crate::token::Seal;
use crate::validate::sizes::{self, Blobs};
use crate::validate::{self, task_queue, unsupported};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Long-polls for a workflow task, and returns it with its task token. The response is empty if none came in time.
    #[allow(deprecated)]
    pub(super) async fn poll_workflow_task_queue(
        &self,
        call: Call<PollWorkflowTaskQueueRequest>,
    ) -> CallResult<PollWorkflowTaskQueueResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        // The wait ends before the caller's timeout, `budget`, and before its credentials expire, after `valid_for`.
        let timeout = self.poll_timeout(call.budget, call.valid_for)?;
        validate::length("Identity", &request.identity)?;
        task_queue::normalise(&mut request.task_queue)?;
        unsupported::worker_session(request.session_options.as_ref())?;

        let worker = (
            request.deployment_options.as_ref(),
            request.worker_version_capabilities.as_ref(),
        );
        // This makes the worker's deployment version known, if it has one.
        self.register_worker(
            &namespace,
            worker,
            request.task_queue.as_ref(),
            TaskQueueType::Workflow,
        )
        .await?;

        let task = self
            .poll(self.service.poll_workflow_task(namespace, request, timeout))
            .await?;
        Ok(task
            .map(|task| with_token(self.seal(), task))
            .unwrap_or_default())
    }

    /// Validates a worker's completion of a workflow task, and has the node apply it. The response may carry the next
    /// workflow task and eager activity tasks, each with its token.
    pub(super) async fn respond_workflow_task_completed(
        &self,
        call: Call<RespondWorkflowTaskCompletedRequest>,
    ) -> CallResult<RespondWorkflowTaskCompletedResponse> {
        let mut request = call.request;
        let sealed = std::mem::take(&mut request.task_token);
        let (namespace, token) =
            self.namespace_of_token(&request.namespace, &sealed, Kind::WorkflowTask)?;

        validate::length("Identity", &request.identity)?;
        validate::versioning::completed(&request)?;
        // A worker may send a large completion in several pages, if the namespace has that switched on.
        if !self.switches(&namespace).completion_pages {
            unsupported::completion_pages(&request, &namespace.name)?;
        } else if request.page_number < 0 {
            return Err(crate::status::invalid("page_number must not be negative"));
        }
        sizes::commands(&request.commands)?;
        unsupported::activity_sessions(&request.commands)?;

        if self
            .config
            .switches_of(&namespace.name)
            .disabled
            .eager_activities
        {
            forbid_eager_activities(&mut request.commands);
        }
        // This checks the names of the worker that are stored with the attempts that it gets.
        self.normalise_worker(
            &namespace,
            &mut request.worker_instance_key,
            &mut request.worker_control_task_queue,
        )?;
        // An invalid input for the system endpoint of Nexus fails the workflow task instead of being refused here.
        let invalid_inputs = self.normalise_system_commands(&namespace, &mut request.commands)?;
        request.namespace = namespace.name.clone();
        let blobs = self.blobs(&namespace);
        // A query result over the blob limit becomes a failure of that query.
        for result in request.query_results.values_mut() {
            bound_query_result(result, blobs);
        }

        // The request is moved, so what the metrics need is copied first.
        let kinds: Vec<_> = request
            .commands
            .iter()
            .map(|command| command.command_type())
            .collect();
        let namespace_name = request.namespace.clone();
        let completion = self
            .service
            .complete_workflow_task(namespace, token, request, invalid_inputs)
            .await?;
        self.calls.commands(&self.service, &namespace_name, &kinds);

        let seal = self.seal();
        let mut response = completion.response;
        response.workflow_task = completion
            .workflow_task
            .map(|task| Box::new(with_token(seal, task)));
        // The time at which a restored cluster resumed work, or else 0, is a part of each activity's fencing token.
        response.activity_tasks = completion
            .activity_tasks
            .into_iter()
            .map(|task| activity_with_token(seal, self.service.released_ns(), task))
            .collect();
        Ok(response)
    }

    /// Fails the workflow task that the token names.
    pub(super) async fn respond_workflow_task_failed(
        &self,
        call: Call<RespondWorkflowTaskFailedRequest>,
    ) -> CallResult<RespondWorkflowTaskFailedResponse> {
        let mut request = call.request;
        let sealed = std::mem::take(&mut request.task_token);
        let (namespace, token) =
            self.namespace_of_token(&request.namespace, &sealed, Kind::WorkflowTask)?;
        validate::length("Identity", &request.identity)?;
        request.namespace = namespace.name.clone();

        // A failure that is too large is cut and not refused, since the worker would only send it again.
        if self
            .blobs(&namespace)
            .is_too_large(request.failure.as_ref())
        {
            request.failure = request
                .failure
                .as_ref()
                .map(mainstay_engine::failures::truncated);
        }

        let workflow_id = token.workflow_id.clone();
        let op = Op::FailWorkflowTask(FailWorkflowTask {
            token: Some(token),
            request: Some(request),
        });
        self.execute(&namespace, &workflow_id, op).await?;
        Ok(RespondWorkflowTaskFailedResponse::default())
    }
}

/// Makes all activities that these commands schedule go through their task queues.
fn forbid_eager_activities(commands: &mut [Command]) {
    for command in commands {
        if let Some(Attributes::ScheduleActivityTaskCommandAttributes(activity)) =
            &mut command.attributes
        {
            activity.request_eager_execution = false;
        }
    }
}

/// Turns a query's result into a failure if it is over the blob limit.
fn bound_query_result(result: &mut WorkflowQueryResult, blobs: Blobs) {
    if blobs.is_too_large(result.answer.as_ref()) || blobs.is_too_large(result.failure.as_ref()) {
        *result = WorkflowQueryResult {
            result_type: QueryResultType::Failed as i32,
            error_message: sizes::BLOB_TOO_LARGE.into(),
            ..WorkflowQueryResult::default()
        };
    }
}

/// The response that gives a workflow task to a worker, with its sealed task token and page token.
pub(super) fn with_token(seal: Seal, task: WorkflowTask) -> PollWorkflowTaskQueueResponse {
    let WorkflowTask {
        token,
        mut response,
        rest,
    } = task;
    response.task_token = seal.task(&token);
    response.next_page_token = page_token::write(seal, rest, false);
    response
}

/// The response that gives an activity task to a worker, with its sealed task token.
pub(super) fn activity_with_token(
    seal: Seal,
    released_ns: i64,
    task: ActivityTaskStarted,
) -> PollActivityTaskQueueResponse {
    let mut response = *task.response.unwrap_or_default();
    if let Some(token) = &task.token {
        // The fencing token has the real time of the start, without what the workflow has skipped.
        let started_ns = token.started_ns.saturating_sub(task.skipped_ns);
        response.task_token = seal.activity(token, released_ns, started_ns);
        // The engine leaves this out, since its replies are stored at every feature level.
        response.scheduled_event_id = token.scheduled_event_id;
    } else {
        response.task_token = Default::default();
    }
    response
}
