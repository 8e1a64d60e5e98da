//! Whether the server itself keeps a workflow from running. A run's description does not show that.

use mainstay_access::{Caller, Rights};
use mainstay_api::admin::{GetSuspensionsRequest, GetSuspensionsResponse, SetAsideWorkflow};
use mainstay_engine::ensure_not_held;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::Admin;
use crate::status::CallResult;
use crate::validate;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Tells whether a migration holds the namespace, and whether the workflow is set aside. Each open page of the web UI
    /// asks this every few seconds, so it reads one row at one node.
    pub(super) async fn get_suspensions(
        &self,
        caller: &Caller,
        request: GetSuspensionsRequest,
    ) -> CallResult<GetSuspensionsResponse> {
        let namespace = self.0.namespace(&request.namespace)?;
        // Not `validate::workflow_id`: schedules and batch jobs are set aside, too, and their ids are reserved.
        let length_max = self.0.blobs(&namespace).existing_id_length();
        validate::required_name("WorkflowId", &request.workflow_id, length_max)?;

        let hold = match ensure_not_held(&namespace) {
            Ok(()) => String::new(),
            Err(refusal) => refusal.to_string(),
        };

        let name = namespace.name.clone();
        let lookup = self
            .0
            .service
            .find_set_aside(namespace, request.workflow_id);
        let record = lookup.await?;

        // A reason is the text of a panic. It may quote a log entry that has another namespace's data, too.
        let may_see_reason = caller.rights_in_cluster().intersects(Rights::READ);
        let set_aside = record.map(|record| SetAsideWorkflow {
            namespace: name,
            workflow_id: record.workflow_id,
            reason: if may_see_reason {
                record.reason
            } else {
                String::new()
            },
            since_ns: record.since_ns,
        });
        Ok(GetSuspensionsResponse { hold, set_aside })
    }
}
