//! Updates: UpdateWorkflowExecution, PollWorkflowExecutionUpdate, and update-with-start as ExecuteMultiOperation.

use std::time::Duration;

use mainstay_api::log::{AttachUpdateCallbacks, command::Op};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::common::v1::Callback;
use mainstay_api::temporal::enums::v1::UpdateWorkflowExecutionLifecycleStage as Stage;
use mainstay_api::temporal::update::v1::UpdateRef;
use mainstay_api::temporal::update::v1::WaitPolicy;
use mainstay_api::temporal::workflowservice::v1::execute_multi_operation_request::operation::Operation;
use mainstay_api::temporal::workflowservice::v1::execute_multi_operation_response::{
    Response, response,
};
use mainstay_api::temporal::workflowservice::v1::{
    ExecuteMultiOperationRequest, ExecuteMultiOperationResponse,
    PollWorkflowExecutionUpdateRequest, PollWorkflowExecutionUpdateResponse,
    StartWorkflowExecutionRequest, UpdateWorkflowExecutionRequest, UpdateWorkflowExecutionResponse,
};
use mainstay_base::{RunId, features};
use mainstay_engine::Error;
use mainstay_node::Service;
use mainstay_node::service::{MultiError, Namespace, WaitLimit};
use mainstay_runtime::Runtime;

use super::start::normalise_start;
use super::{Call, Frontend};
use crate::closing::stopping;
use crate::deadline::Budget;
use crate::status::{CallResult, Operation as Part, Refusal, invalid};
use crate::validate::sizes::Blobs;
use crate::validate::{self, times};

/// The completion callbacks of an update, which are attached to it once it is accepted.
struct Attachment {
    callbacks: Vec<Callback>,
    update_id: String,
    request_id: String,
    /// Whether the caller waits for the completion of the update, and not only for its acceptance.
    awaits_outcome: bool,
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Sends an update to a workflow, and waits for the requested stage. Its completion callbacks, the "attachment",
    /// are attached by a command of their own once the update is accepted.
    pub(super) async fn update_workflow_execution(
        &self,
        call: Call<UpdateWorkflowExecutionRequest>,
    ) -> CallResult<UpdateWorkflowExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        normalise_update::<R>(&mut request, self.blobs(&namespace))?;
        self.normalise_nexus_context(&mut request)?;
        let attachment = self.callbacks_of(&namespace, &mut request)?;
        // An update that is complete already needs no callbacks if the caller waits only for its acceptance.
        let attachment = self.unless_complete(&namespace, attachment, &request).await;
        let wait_limit = self.wait_limit(call.budget, call.valid_for);

        let meta = request
            .request
            .as_ref()
            .and_then(|update| update.meta.as_ref());
        let update_id = meta.map(|meta| meta.update_id.clone()).unwrap_or_default();
        let update_ref = Some(UpdateRef {
            workflow_execution: request.workflow_execution.clone(),
            update_id,
        });
        // The answer at a shutdown has no stage, which tells the caller to send the update again.
        let empty = || UpdateWorkflowExecutionResponse {
            update_ref: update_ref.clone(),
            ..Default::default()
        };
        let send = |request| {
            self.closing.long_poll(
                self.service.update(namespace.clone(), request, wait_limit),
                empty,
            )
        };

        // Callbacks are attached before the wait for the outcome, which the caller may give up. So such an update is sent
        // twice: first it waits for its acceptance, and then, as the caller sent it, for its outcome.
        let is_sent_twice = attachment
            .as_ref()
            .is_some_and(|attachment| attachment.awaits_outcome);
        let mut for_outcome = None;
        if is_sent_twice {
            for_outcome = Some(request.clone());
            request.wait_policy = Some(WaitPolicy {
                lifecycle_stage: Stage::Accepted as i32,
            });
        }

        let mut response = send(request).await?;
        self.attach(&namespace, attachment, &mut response).await?;
        let Some(for_outcome) = for_outcome else {
            return Ok(response);
        };
        if response.stage() != Stage::Accepted {
            return Ok(response);
        }

        // The second request names the run that has accepted the update.
        let workflow_execution = response
            .update_ref
            .and_then(|update_ref| update_ref.workflow_execution);
        let outcome = Box::pin(send(UpdateWorkflowExecutionRequest {
            workflow_execution,
            ..for_outcome
        }))
        .await?;
        Ok(outcome)
    }

    /// Long-polls for the stage or the outcome of an update that was sent earlier. If the server shuts down meanwhile,
    /// the response has only the update's reference.
    pub(super) async fn poll_workflow_execution_update(
        &self,
        call: Call<PollWorkflowExecutionUpdateRequest>,
    ) -> CallResult<PollWorkflowExecutionUpdateResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let Some(reference) = request.update_ref.as_mut() else {
            return Err(invalid("UpdateRef is not set on request."));
        };
        reference.workflow_execution = Some(validate::loaded_execution(
            reference.workflow_execution.as_ref(),
        )?);

        // The wait is limited by the caller's timeout, `budget`, and by the time until its credentials expire.
        let wait_limit = self.wait_limit(call.budget, call.valid_for);
        let update_ref = request.update_ref.clone();
        let empty = || PollWorkflowExecutionUpdateResponse {
            update_ref,
            ..Default::default()
        };
        Ok(self
            .closing
            .long_poll(
                self.service.poll_update(namespace, request, wait_limit),
                empty,
            )
            .await?)
    }

    /// Carries out an update-with-start.
    pub(super) async fn execute_multi_operation(
        &self,
        call: Call<ExecuteMultiOperationRequest>,
    ) -> CallResult<ExecuteMultiOperationResponse> {
        let namespace = self.namespace_for_start(&call.request.namespace)?;
        let (mut start, mut update) = start_and_update(call.request)?;
        start.namespace.clone_from(&namespace.name);

        // Both operations are validated, since the error has a status for each.
        let valid_start = normalise_start_part::<R>(
            &mut start,
            &namespace,
            self.blobs(&namespace),
            &self.service,
        )
        .and_then(|()| self.check_skipping(&namespace, start.time_skipping_config.as_ref()))
        .map(|()| start.workflow_id.clone());
        let valid_update = normalise_update_part::<R>(
            &mut update,
            valid_start.as_ref().ok(),
            self.blobs(&namespace),
        );
        let valid_update = valid_update.and_then(|()| self.normalise_nexus_context(&mut update));
        let valid_update = valid_update.and_then(|()| self.callbacks_of(&namespace, &mut update));
        // A part that is valid itself is reported as aborted.
        let part = |refused: Option<Refusal>| refused.map_or(Part::Aborted, Part::Refused);
        if valid_start.is_err() || valid_update.is_err() {
            return Err(Refusal::MultiOperation(vec![
                part(valid_start.err()),
                part(valid_update.err()),
            ]));
        }

        let wait_limit = self.wait_limit(call.budget, call.valid_for);
        // The attachment is the update's completion callbacks, which `attach` adds once the update is accepted.
        let attachment = self
            .unless_complete(&namespace, valid_update?, &update)
            .await;
        let send = |limit| {
            self.service
                .update_with_start(namespace.clone(), start.clone(), update.clone(), limit)
        };
        // A call that arrives when the server is shutting down already is refused if it has to wait.
        let is_late = self.closing.has_begun();
        let result = match self.closing.unless(send(wait_limit)).await {
            Some(result) => result,
            None if is_late => Err(MultiError::Whole(stopping())),
            // A shutdown began during the wait. The response must name the run, so it cannot be empty like that of
            // other long polls. The request is sent again without waiting, and its ids make that a retry.
            None => Box::pin(send(WaitLimit::of_server(Duration::ZERO))).await,
        };

        let (started, mut updated) = match result {
            Ok(both) => both,
            Err(MultiError::Start(error)) => {
                return Err(parts(Part::Refused(error.into()), Part::Aborted));
            }
            Err(MultiError::Update(error)) => {
                return Err(parts(Part::Aborted, Part::Refused(error.into())));
            }
            Err(MultiError::UpdateOfStarted(error)) => {
                return Err(parts(Part::Done, Part::Refused(error.into())));
            }
            Err(MultiError::Whole(error)) => return Err(error.into()),
        };
        self.attach(&namespace, attachment, &mut updated).await?;

        let responses = [
            response::Response::StartWorkflow(started),
            response::Response::UpdateWorkflow(updated),
        ];
        let responses = responses
            .into_iter()
            .map(|response| Response {
                response: Some(response),
            })
            .collect();
        Ok(ExecuteMultiOperationResponse { responses })
    }

    /// Checks the serialization context that a Nexus handler sends with an update.
    fn normalise_nexus_context(
        &self,
        update: &mut UpdateWorkflowExecutionRequest,
    ) -> CallResult<()> {
        let request = update.request.get_or_insert_default();
        validate::nexus_operation::normalise_context(
            &mut request.propagated_nexus_serialization_context,
            self.service.feature_level(),
        )
    }

    /// Validates the completion callbacks of an update, and returns them for [`Self::attach`], if it has any.
    /// Attaching is a log entry of its own, since a request that joins an earlier one for the same update needs that.
    /// From a certain feature level on, the callbacks also stay in the request.
    fn callbacks_of(
        &self,
        namespace: &NamespaceRecord,
        update: &mut UpdateWorkflowExecutionRequest,
    ) -> CallResult<Option<Attachment>> {
        let awaits_outcome = update
            .wait_policy
            .is_some_and(|policy| policy.lifecycle_stage() == Stage::Completed);
        let Some(request) = update
            .request
            .as_mut()
            .filter(|request| !request.completion_callbacks.is_empty())
        else {
            return Ok(None);
        };
        if !self.switches(namespace).update_callbacks {
            // Temporal ignores them then, and their caller waits for ever.
            return Err(invalid(
                "completion_callbacks of an update are not enabled: set history.enableUpdateCallbacks=true",
            ));
        }

        let mut callbacks = std::mem::take(&mut request.completion_callbacks);
        validate::length("RequestId", &request.request_id)?;
        validate::callbacks::normalise_all(&mut callbacks, &namespace.id, &self.service)?;
        if self.service.feature_level() >= features::CALLBACKS_COME_WITH_UPDATES {
            request.completion_callbacks.clone_from(&callbacks);
        }

        let update_id = request
            .meta
            .as_ref()
            .map(|meta| meta.update_id.clone())
            .unwrap_or_default();
        Ok(Some(Attachment {
            callbacks,
            update_id,
            request_id: request.request_id.clone(),
            awaits_outcome,
        }))
    }

    /// Drops the attachment, an update's completion callbacks, if the update is complete already and the caller waits
    /// only for its acceptance. That caller gets the outcome with the response, and no callback.
    async fn unless_complete(
        &self,
        namespace: &Namespace,
        attachment: Option<Attachment>,
        update: &UpdateWorkflowExecutionRequest,
    ) -> Option<Attachment> {
        let attachment = attachment?;
        let update_ref = Some(UpdateRef {
            workflow_execution: update.workflow_execution.clone(),
            update_id: attachment.update_id.clone(),
        });
        let poll = PollWorkflowExecutionUpdateRequest {
            update_ref,
            ..Default::default()
        };
        let polled = Box::pin(self.service.poll_update(
            namespace.clone(),
            poll,
            WaitLimit::of_server(Duration::ZERO),
        ))
        .await;

        let is_complete = polled.is_ok_and(|response| response.outcome.is_some());
        if is_complete && !attachment.awaits_outcome {
            return None;
        }
        Some(attachment)
    }

    /// Attaches the completion callbacks in `attachment` to an update. Does nothing unless `response` shows at least
    /// its acceptance. If this fails, the caller sends the update again, which attaches them once.
    async fn attach(
        &self,
        namespace: &Namespace,
        attachment: Option<Attachment>,
        response: &mut UpdateWorkflowExecutionResponse,
    ) -> CallResult<()> {
        let Some(Attachment {
            callbacks,
            update_id,
            request_id,
            awaits_outcome,
        }) = attachment.filter(|_| response.stage() >= Stage::Accepted)
        else {
            return Ok(());
        };

        let execution = response
            .update_ref
            .clone()
            .and_then(|update_ref| update_ref.workflow_execution)
            .unwrap_or_default();
        let attach = AttachUpdateCallbacks {
            run_id: execution.run_id,
            update_id,
            request_id,
            callbacks,
        };

        match Box::pin(self.execute(
            namespace,
            &execution.workflow_id,
            Op::AttachUpdateCallbacks(attach),
        ))
        .await
        {
            // The update was rejected, so there is nothing to attach to.
            Err(Refusal::Error(Error::NotFound(_))) if response.stage() == Stage::Completed => {}
            Err(refusal) => return Err(refusal),
            // The caller waits only for the acceptance, and gets the outcome by its callback. So the outcome is
            // removed, even if one workflow task has both accepted and completed the update.
            Ok(_) if !awaits_outcome => {
                response.stage = Stage::Accepted as i32;
                response.outcome = None;
            }
            Ok(_) => {}
        }
        Ok(())
    }

    /// How long an update is waited for: as long as the server lets calls wait, or until the caller's deadline if that is earlier.
    fn wait_limit(&self, budget: Budget, valid_for: Duration) -> WaitLimit {
        let longest = self.config.update_timeout.min(valid_for);
        match budget.0 {
            Some(given) if given <= longest => WaitLimit::of_caller(given),
            _ => WaitLimit::of_server(longest),
        }
    }
}

/// The refusal of an update-with-start, from what became of its two operations.
fn parts(start: Part, update: Part) -> Refusal {
    Refusal::MultiOperation(vec![start, update])
}

/// Takes a request apart into a start and an update, which is the only sequence of operations that is allowed. Both must
/// be in the request's namespace.
fn start_and_update(
    request: ExecuteMultiOperationRequest,
) -> CallResult<(
    StartWorkflowExecutionRequest,
    UpdateWorkflowExecutionRequest,
)> {
    let mut operations = request
        .operations
        .into_iter()
        .map(|operation| operation.operation);
    match (
        operations.next().flatten(),
        operations.next().flatten(),
        operations.next(),
    ) {
        (Some(Operation::StartWorkflow(start)), Some(Operation::UpdateWorkflow(update)), None) => {
            let is_foreign = |named: &str| !named.is_empty() && named != request.namespace;
            let part = |named: &str| {
                let text = "Operation namespace did not match request's namespace.";
                if is_foreign(named) {
                    Part::Refused(invalid(text))
                } else {
                    Part::Aborted
                }
            };
            if is_foreign(&start.namespace) || is_foreign(&update.namespace) {
                return Err(parts(part(&start.namespace), part(&update.namespace)));
            }
            Ok((start, update))
        }
        _ => Err(invalid("Operations have to be exactly [Start, Update].")),
    }
}

/// Validates the start of an update-with-start, which allows less than a plain start.
fn normalise_start_part<R: Runtime>(
    start: &mut StartWorkflowExecutionRequest,
    namespace: &NamespaceRecord,
    blobs: Blobs,
    service: &impl Service,
) -> CallResult<()> {
    normalise_start::<R>(start, namespace, blobs, service)?;

    if !start.cron_schedule.is_empty() {
        return Err(invalid("CronSchedule is not allowed."));
    }
    if start.request_eager_execution {
        return Err(invalid("RequestEagerExecution is not supported."));
    }
    if times::is_set(start.workflow_start_delay.as_ref()) {
        return Err(invalid("WorkflowStartDelay is not supported."));
    }
    Ok(())
}

/// Validates the update of an update-with-start. `started` is the start's workflow id, if the start is valid.
fn normalise_update_part<R: Runtime>(
    update: &mut UpdateWorkflowExecutionRequest,
    started: Option<&String>,
    blobs: Blobs,
) -> CallResult<()> {
    normalise_update::<R>(update, blobs)?;

    if !update.first_execution_run_id.is_empty() {
        return Err(invalid("FirstExecutionRunId is not allowed."));
    }
    let execution = update.workflow_execution.clone().unwrap_or_default();
    if !execution.run_id.is_empty() {
        return Err(invalid("RunId is not allowed."));
    }
    if started.is_some_and(|id| *id != execution.workflow_id) {
        return Err(invalid(
            "WorkflowId is not consistent with previous operation(s).",
        ));
    }
    Ok(())
}

/// Validates an update, and fills in its id and the stage to wait for.
fn normalise_update<R: Runtime>(
    update: &mut UpdateWorkflowExecutionRequest,
    blobs: Blobs,
) -> CallResult<()> {
    update.workflow_execution = Some(validate::execution_by_id(
        update.workflow_execution.as_ref(),
    )?);

    let request = update.request.get_or_insert_default();
    let Some(meta) = request.meta.as_mut() else {
        return Err(invalid("Update meta is not set on request."));
    };
    validate::length("UpdateId", &meta.update_id)?;
    validate::length("Identity", &meta.identity)?;
    if meta.update_id.is_empty() {
        meta.update_id = RunId::from_random(R::random()).to_string();
    }

    let Some(input) = request.input.as_ref() else {
        return Err(invalid("Update input is not set on request."));
    };
    if input.name.is_empty() {
        return Err(invalid("Update name is not set on request."));
    }

    if blobs.checks_every_field() {
        validate::sizes::links(&request.links)?;
    }

    let policy = update.wait_policy.get_or_insert_with(WaitPolicy::default);
    match policy.lifecycle_stage() {
        Stage::Unspecified => policy.set_lifecycle_stage(Stage::Completed),
        Stage::Admitted => {
            let text = "UpdateWorkflowExecution issued asynchronously and waiting on update admitted is not supported.";
            return Err(Refusal::PermissionDenied(text.into()));
        }
        Stage::Accepted | Stage::Completed => {}
    }
    Ok(())
}
