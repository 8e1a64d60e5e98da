//! Subjects of calls about Nexus endpoints and standalone Nexus operations.

use std::any::Any;

use mainstay_api::admin::SetNexusCallersRequest;
use mainstay_api::temporal::nexus::v1::EndpointSpec;
use mainstay_api::temporal::nexus::v1::endpoint_target::Variant;
use mainstay_api::temporal::operatorservice::v1::{
    CreateNexusEndpointRequest, DeleteNexusEndpointRequest, UpdateNexusEndpointRequest,
};
use mainstay_api::temporal::workflowservice::v1::{
    DeleteNexusOperationExecutionRequest, RequestCancelNexusOperationExecutionRequest,
    StartNexusOperationExecutionRequest, TerminateNexusOperationExecutionRequest,
};
use mainstay_nexus::address::Origin;

use super::Subject;

pub(super) fn subject_of(request: &dyn Any) -> Option<Subject> {
    of_operations(request).or_else(|| of_endpoints(request))
}

/// What the audit log shows of a request about a standalone Nexus operation. `None` for any other request.
fn of_operations(request: &dyn Any) -> Option<Subject> {
    if let Some(start) = request.downcast_ref::<StartNexusOperationExecutionRequest>() {
        return Some(
            Subject::named(&start.endpoint).with_fact("operation_id", &start.operation_id),
        );
    }
    if let Some(cancel) = request.downcast_ref::<RequestCancelNexusOperationExecutionRequest>() {
        return Some(
            Subject::named(&cancel.operation_id)
                .with_run(&cancel.run_id)
                .with_reason(&cancel.reason),
        );
    }
    if let Some(terminate) = request.downcast_ref::<TerminateNexusOperationExecutionRequest>() {
        let subject = Subject::named(&terminate.operation_id).with_run(&terminate.run_id);
        return Some(subject.with_reason(&terminate.reason));
    }

    let delete = request.downcast_ref::<DeleteNexusOperationExecutionRequest>()?;
    Some(Subject::named(&delete.operation_id).with_run(&delete.run_id))
}

/// What the audit log shows of a request that changes a Nexus endpoint or its callers. `None` for any other request.
fn of_endpoints(request: &dyn Any) -> Option<Subject> {
    if let Some(set) = request.downcast_ref::<SetNexusCallersRequest>() {
        let change = if set.all {
            "all callers".to_owned()
        } else {
            format!("callers: {}", set.namespaces.join(" "))
        };
        return Some(Subject::new(&set.endpoint, change));
    }

    if let Some(create) = request.downcast_ref::<CreateNexusEndpointRequest>() {
        return Some(create.spec.as_ref().map(of_spec).unwrap_or_default());
    }
    if let Some(update) = request.downcast_ref::<UpdateNexusEndpointRequest>() {
        let subject = update.spec.as_ref().map(of_spec).unwrap_or_default();
        return Some(subject.with_fact("endpoint_id", &update.id));
    }

    let delete = request.downcast_ref::<DeleteNexusEndpointRequest>()?;
    Some(Subject::named(&delete.id))
}

/// The subject of a call that creates or updates an endpoint: its name, and its new target.
fn of_spec(spec: &EndpointSpec) -> Subject {
    let target = match spec
        .target
        .as_ref()
        .and_then(|target| target.variant.as_ref())
    {
        Some(Variant::Worker(worker)) => {
            format!("target {}/{}", worker.namespace, worker.task_queue)
        }
        // The rest of a URL may hold a secret.
        Some(Variant::External(external)) => Origin::of(&external.url)
            .map(|origin| format!("target {origin}"))
            .unwrap_or_default(),
        None => String::new(),
    };
    Subject::new(&spec.name, target)
}
