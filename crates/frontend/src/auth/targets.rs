//! The namespaces that a request targets. Authorization must cover each of them.

use std::any::Any;

use mainstay_api::temporal::workflowservice::v1::ExecuteMultiOperationRequest;
use mainstay_api::temporal::workflowservice::v1::execute_multi_operation_request::operation::Operation;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use crate::method::AnyRequest;
use crate::workflow_service::Frontend;

/// One namespace that a request refers to.
pub(super) struct Target<'a> {
    /// Its name; empty if no namespace has the id that was given.
    pub(super) name: &'a str,
    /// Its name or its id, as the caller gave it.
    pub(super) given: &'a str,
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Visits each namespace that a request refers to: by name, by id, in a task token, and in nested requests. The
    /// name next to a task token counts too, since the response would reveal whether it exists. Returns whether there
    /// was any.
    pub(super) fn each_target<E>(
        &self,
        request: &dyn AnyRequest,
        mut visit: impl FnMut(Target<'_>) -> Result<(), E>,
    ) -> Result<bool, E> {
        let mut has_targets = false;

        let mut visit_name = |name: &str| {
            if name.is_empty() {
                return Ok(());
            }
            has_targets = true;
            visit(Target { name, given: name })
        };
        visit_name(request.namespace())?;
        if let Some(outer) = (request as &dyn Any).downcast_ref::<ExecuteMultiOperationRequest>() {
            for name in inner_namespaces(outer) {
                visit_name(name)?;
            }
        }

        // The token's seal is its envelope, which names the namespace. A token that is not ours names none.
        let id_in_token = match request.task_token() {
            [] => None,
            token => self.seal().namespace_of_task(token),
        };
        for id in [
            id_in_token.as_deref().unwrap_or_default(),
            request.namespace_id(),
        ] {
            if !id.is_empty() {
                has_targets = true;
                let namespace = self.namespace_with_id(id);
                visit(Target {
                    name: namespace.as_ref().map_or("", |namespace| &namespace.name),
                    given: id,
                })?;
            }
        }

        Ok(has_targets)
    }
}

/// The namespaces that the operations inside a multi-operation request name.
fn inner_namespaces(outer: &ExecuteMultiOperationRequest) -> impl Iterator<Item = &str> {
    outer
        .operations
        .iter()
        .filter_map(|operation| match operation.operation.as_ref()? {
            Operation::StartWorkflow(start) => Some(start.namespace.as_str()),
            Operation::UpdateWorkflow(update) => Some(update.namespace.as_str()),
        })
}
