//! The import of a workflow's history, from which the workflow continues in this cluster.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_access::Caller;
use mainstay_api::admin::{ImportWorkflowRequest, ImportWorkflowResponse};
use mainstay_api::log::{ImportWorkflow, command::Op, reply};
use mainstay_api::record::DeploymentRecord;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion;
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
    /// Checks and imports a history, and returns the id of the run that continues from it.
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
        validate::workflow_id(&workflow_id, self.0.blobs(&namespace).id_length())?;
        validate::length("Reason", &reason)?;
        validate::length("Identity", &identity)?;
        validate::request_id::<R>(&mut request_id)?;

        let mut events = request.history.unwrap_or_default().events;
        if let Some(first) = events.first_mut() {
            // The first event may refer to a namespace and to routing revisions of the old cluster.
            adapt_start(first, &namespace, &KnownRevisions::default());
        }
        // A Nexus operation token in the history could be forged, to cancel what the caller has no right to cancel.
        self.mark_untrusted_tokens(caller, &mut events);

        // Validate the history. The result is the children that the workflow still waits for.
        let children = mainstay_engine::check_past(&workflow_id, &events)?;
        if !request.accept_lost_children && fork.is_none() {
            for child in children {
                self.require_child(&namespace, child).await?;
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
        // The command names the caller as its principal, unless the caller is anonymous.
        let on_behalf_of_caller = self.0.on_behalf_of(caller);
        let frontend = on_behalf_of_caller.as_ref().unwrap_or(&self.0);
        match frontend.execute(&namespace, &workflow_id, op).await?.reply {
            Some(reply::Reply::Reset(reset)) => Ok(ImportWorkflowResponse {
                run_id: reset.run_id,
            }),
            other => unexpected(other),
        }
    }

    /// Fails if a child that the imported workflow waits for is missing, terminated or cancelled.
    /// Usually it was terminated along with the lost parent, and should be imported from the same
    /// backup first. `child` names the child's first run.
    async fn require_child(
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

        // Prefer the current run, if it belongs to the child's chain of runs.
        let current = describe("")
            .await
            .map(|described| described.workflow_execution_info.unwrap_or_default());
        let child_run = match current {
            Ok(info) if info.first_run_id == child.run_id => Ok(info),
            Ok(_) => describe(&child.run_id)
                .await
                .map(|described| described.workflow_execution_info.unwrap_or_default()),
            Err(error) => Err(error),
        };

        match child_run.map(|info| info.status()) {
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

/// The deployments whose routing revisions an imported run may refer to. A migration copies them with their revisions, and
/// after any other import the numbers of the old cluster mean nothing.
#[derive(Default)]
pub(super) struct KnownRevisions(pub(super) Vec<Arc<DeploymentRecord>>);

impl KnownRevisions {
    /// `revision` if the deployment of `version` has reached it here, and else 0. A run ignores a routing below the revision
    /// that it has seen, so a higher one would keep it on its version.
    pub(super) fn keep_or_clear(
        &self,
        version: Option<&WorkerDeploymentVersion>,
        revision: i64,
    ) -> i64 {
        let name = version.map_or("", |version| &version.deployment_name);
        let deployment = self.0.iter().find(|deployment| deployment.name == name);
        let reached = deployment
            .and_then(|deployment| deployment.routing.as_ref())
            .map_or(0, |routing| routing.revision.cast_signed());

        if (0..=reached).contains(&revision) {
            revision
        } else {
            0
        }
    }
}

/// Rewrites the parts of a history's first event that refer to its old cluster. The event itself is
/// changed, since a reset reads it again.
pub(super) fn adapt_start(first: &mut Bytes, namespace: &Namespace, revisions: &KnownRevisions) {
    // An event that is not a start is refused later, with the rest of the history.
    let Ok(mut event) = HistoryEvent::decode(first.clone()) else {
        return;
    };
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &mut event.attributes
    else {
        return;
    };
    let before = started.clone();

    // A parent is assumed to be in this namespace. Otherwise the child would report its end to a
    // namespace that is gone, or in which the caller has no rights.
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

    if let Some(inherited) = &mut started.inherited_auto_upgrade_info {
        inherited.source_deployment_revision_number = revisions.keep_or_clear(
            inherited.source_deployment_version.as_ref(),
            inherited.source_deployment_revision_number,
        );
    }
    if let Some(declined) = &mut started.declined_target_version_upgrade {
        declined.revision_number = revisions.keep_or_clear(
            declined.deployment_version.as_ref(),
            declined.revision_number,
        );
    }
    if *started != before {
        *first = event.encode_to_vec().into();
    }
}
