//! Workflows of the past that go on in this cluster.

use bytes::Bytes;
use mainstay_access::Caller;
use mainstay_api::admin::{ImportWorkflowRequest, ImportWorkflowResponse};
use mainstay_api::log::{ImportWorkflow, command::Op, reply};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use prost::Message;

use super::Admin;
use crate::status::CallResult;
use crate::validate;
use crate::workflow_service::unexpected;

impl<R: Runtime, S: Service> Admin<R, S> {
    pub(super) async fn import_workflow(
        &self,
        caller: &Caller,
        request: ImportWorkflowRequest,
    ) -> CallResult<ImportWorkflowResponse> {
        let ImportWorkflowRequest {
            workflow_id,
            reason,
            identity,
            mut request_id,
            terminate_running,
            fork,
            ..
        } = request;
        let namespace = self.0.namespace_for_start(&request.namespace)?;
        validate::workflow_id(&workflow_id)?;
        validate::length("Reason", &reason)?;
        validate::length("Identity", &identity)?;
        validate::request_id::<R>(&mut request_id)?;
        let mut events = request.history.unwrap_or_default().events;
        if let Some(first) = events.first_mut() {
            adapt_start(first, &namespace);
        }
        self.mark_untrusted_tokens(caller, &mut events);
        let children = mainstay_engine::check_past(&workflow_id, &events)?;
        if !request.accept_lost_children && fork.is_none() {
            for child in children {
                self.look_for_child(&namespace, child).await?;
            }
        }
        let op = Op::ImportWorkflow(ImportWorkflow {
            events,
            reason,
            identity,
            request_id,
            terminate_running,
            fork,
        });
        let signed = self.0.on_behalf_of(caller);
        match signed
            .as_ref()
            .unwrap_or(&self.0)
            .execute(&namespace, &workflow_id, op)
            .await?
            .reply
        {
            Some(reply::Reply::Reset(made)) => Ok(ImportWorkflowResponse {
                run_id: made.run_id,
            }),
            other => unexpected(other),
        }
    }

    /// Refuses to go on without a child that has not ended by itself. Usually it was terminated with the workflow that
    /// is lost, and goes on from the same backup. `child` names its first run.
    async fn look_for_child(
        &self,
        namespace: &Namespace,
        child: WorkflowExecution,
    ) -> CallResult<()> {
        let describe = |run_id: &str| {
            let execution = WorkflowExecution {
                run_id: run_id.to_owned(),
                ..child.clone()
            };
            self.0.service.describe(namespace.clone(), execution)
        };
        let current = describe("")
            .await
            .map(|found| found.workflow_execution_info.unwrap_or_default());
        let found = match current {
            Ok(info) if info.first_run_id == child.run_id => Ok(info),
            Ok(_) => describe(&child.run_id)
                .await
                .map(|found| found.workflow_execution_info.unwrap_or_default()),
            Err(error) => Err(error),
        };
        match found.map(|info| info.status()) {
            Err(Error::NotFound(_)) | Ok(Status::Terminated | Status::Canceled) => {
                let text = format!(
                    "the workflow waited for its child \"{}\", which is also missing: import the child first, or \
                     report it to the workflow as ended (--accept-lost-children)",
                    child.workflow_id
                );
                Err(Error::FailedPrecondition(text).into())
            }
            Err(error) => Err(error.into()),
            Ok(_) => Ok(()),
        }
    }
}

/// Rewrites what a first event says of its old cluster. It is done in the event, since a reset reads that again.
pub(super) fn adapt_start(first: &mut Bytes, namespace: &Namespace) {
    // What is no start is refused with the rest of the history.
    let Ok(mut event) = HistoryEvent::decode(first.clone()) else {
        return;
    };
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &mut event.attributes
    else {
        return;
    };
    let before = started.clone();
    // Else the child would tell its end to a namespace that is gone, or in which the caller may do nothing.
    if started.parent_workflow_execution.is_some()
        && started.parent_workflow_namespace_id != namespace.id
    {
        started
            .parent_workflow_namespace
            .clone_from(&namespace.name);
        started
            .parent_workflow_namespace_id
            .clone_from(&namespace.id);
    }
    // Routing revisions count from 1 here, and a run ignores all below its own.
    started
        .inherited_auto_upgrade_info
        .iter_mut()
        .for_each(|it| it.source_deployment_revision_number = 0);
    started
        .declined_target_version_upgrade
        .iter_mut()
        .for_each(|it| it.revision_number = 0);
    if *started != before {
        *first = event.encode_to_vec().into();
    }
}
