//! The calls that start workflows: StartWorkflowExecution and SignalWithStartWorkflowExecution.

use mainstay_api::log::{StartWorkflow, command::Op, reply};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::WorkflowIdConflictPolicy as Conflict;
use mainstay_api::temporal::workflowservice::v1::{
    SignalWithStartWorkflowExecutionRequest, SignalWithStartWorkflowExecutionResponse,
    StartWorkflowExecutionRequest, StartWorkflowExecutionResponse,
};
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::workflow_tasks::with_token;
use super::{Call, Frontend, unexpected};
use crate::status::{CallResult, invalid};
use crate::validate::sizes::{self, Blobs};
use crate::validate::{self, callbacks, priority, search_attributes, start, versioning};

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Validates and starts a workflow. For an eager start, the response includes the first workflow task.
    pub(super) async fn start_workflow_execution(
        &self,
        call: Call<StartWorkflowExecutionRequest>,
    ) -> CallResult<StartWorkflowExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_for_start(&request.namespace)?;
        normalise_start::<R>(
            &mut request,
            &namespace,
            self.blobs(&namespace),
            &self.service,
        )?;
        // Time skipping may be switched off in the namespace.
        self.check_skipping(&namespace, request.time_skipping_config.as_ref())?;
        if self
            .config
            .switches_of(&namespace.name)
            .disabled
            .eager_starts
        {
            request.request_eager_execution = false;
        }

        let workflow_id = request.workflow_id.clone();
        let op = Op::StartWorkflow(StartWorkflow {
            request: Some(request),
        });
        let reply = self.execute(&namespace, &workflow_id, op).await?;
        let mut response = match reply.reply {
            Some(reply::Reply::StartWorkflow(response)) => response,
            other => return unexpected(other),
        };

        if let Some(started) = reply.eager_workflow_task {
            // This adds the first page of the history to the task. It does not respond to the task.
            let task = self.service.complete_task(namespace, *started).await?;
            response.eager_workflow_task = Some(Box::new(with_token(self.seal(), task)));
        }
        Ok(response)
    }

    pub(super) async fn signal_with_start_workflow_execution(
        &self,
        call: Call<SignalWithStartWorkflowExecutionRequest>,
    ) -> CallResult<SignalWithStartWorkflowExecutionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_for_start(&request.namespace)?;
        normalise_signal_with_start::<R>(
            &mut request,
            &namespace,
            self.blobs(&namespace),
            self.service.feature_level(),
        )?;
        // Time skipping may be switched off in the namespace.
        self.check_skipping(&namespace, request.time_skipping_config.as_ref())?;

        let workflow_id = request.workflow_id.clone();
        let op = Op::SignalWithStart(request);
        match self.execute(&namespace, &workflow_id, op).await?.reply {
            Some(reply::Reply::SignalWithStart(response)) => Ok(response),
            other => unexpected(other),
        }
    }
}

/// Validates the start of a workflow, and fills in its defaults. The order of the checks decides which error a client sees.
pub(super) fn normalise_start<R: Runtime>(
    request: &mut StartWorkflowExecutionRequest,
    namespace: &NamespaceRecord,
    blobs: Blobs,
    service: &impl Service,
) -> CallResult<()> {
    validate::workflow_id(&request.workflow_id, blobs.id_length())?;
    start::retry_policy(&mut request.retry_policy)?;
    start::delay(&request.cron_schedule, &mut request.workflow_start_delay)?;
    start::cron(service.feature_level(), &request.cron_schedule)?;
    start::workflow_type(
        request.workflow_type.as_ref(),
        "WorkflowType is not set on request.",
        blobs.id_length(),
    )?;
    blobs.workflow_queue(&mut request.task_queue)?;

    start::Timeouts {
        execution: &mut request.workflow_execution_timeout,
        run: &mut request.workflow_run_timeout,
        task: &mut request.workflow_task_timeout,
    }
    .normalise()?;

    validate::length("Identity", &request.identity)?;
    validate::request_id::<R>(&mut request.request_id)?;
    start::policies(
        request.workflow_id_reuse_policy(),
        request.workflow_id_conflict_policy(),
    )?;
    callbacks::normalise(request, &namespace.id, service)?;
    validate::nexus_operation::normalise_context(
        &mut request.propagated_nexus_serialization_context,
        service.feature_level(),
    )?;
    validate::unsupported::inherited_clock(request)?;

    blobs.check(request.input.as_ref())?;
    blobs.check(request.header.as_ref())?;
    blobs.check(request.last_completion_result.as_ref())?;
    blobs.check(request.continued_failure.as_ref())?;
    blobs.memo(request.memo.as_ref())?;

    priority::check(request.priority.as_ref())?;
    versioning::at_start(request.versioning_override.as_ref())?;
    search_attributes::normalise(&mut request.search_attributes, namespace, blobs)
}

/// Validates a signal-with-start, and fills in its defaults. Its checks come in another order than those of a start, and
/// some have other texts.
pub(super) fn normalise_signal_with_start<R: Runtime>(
    request: &mut SignalWithStartWorkflowExecutionRequest,
    namespace: &NamespaceRecord,
    blobs: Blobs,
    level: u32,
) -> CallResult<()> {
    validate::workflow_id(&request.workflow_id, blobs.id_length())?;
    if request.signal_name.is_empty() {
        return Err(invalid("signal not set"));
    }
    validate::name("SignalName", &request.signal_name, blobs.id_length())?;
    start::workflow_type(
        request.workflow_type.as_ref(),
        "workflow type not set",
        blobs.id_length(),
    )?;
    blobs.workflow_queue(&mut request.task_queue)?;
    validate::length("Identity", &request.identity)?;
    validate::request_id::<R>(&mut request.request_id)?;

    start::Timeouts {
        execution: &mut request.workflow_execution_timeout,
        run: &mut request.workflow_run_timeout,
        task: &mut request.workflow_task_timeout,
    }
    .normalise()?;

    start::policies(
        request.workflow_id_reuse_policy(),
        request.workflow_id_conflict_policy(),
    )?;
    if request.workflow_id_conflict_policy() == Conflict::Fail {
        let name = Conflict::Fail.as_str_name();
        let text = format!(
            "Invalid WorkflowIDConflictPolicy: {name} is not supported for this operation."
        );
        return Err(invalid(text));
    }

    start::retry_policy(&mut request.retry_policy)?;
    start::delay(&request.cron_schedule, &mut request.workflow_start_delay)?;
    start::cron(level, &request.cron_schedule)?;

    sizes::links(&request.links)?;
    blobs.check(request.input.as_ref())?;
    blobs.check(request.signal_input.as_ref())?;
    blobs.check(request.header.as_ref())?;
    blobs.memo(request.memo.as_ref())?;

    priority::check(request.priority.as_ref())?;
    versioning::at_start(request.versioning_override.as_ref())?;
    search_attributes::normalise(&mut request.search_attributes, namespace, blobs)
}
