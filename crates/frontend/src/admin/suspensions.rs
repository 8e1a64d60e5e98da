//! What the server itself keeps from running in a namespace. A run's description does not show that.

use mainstay_access::{Caller, Rights};
use mainstay_api::admin::{GetSuspensionsRequest, GetSuspensionsResponse, SetAsideWorkflow};
use mainstay_engine::ensure_not_held;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::Admin;
use crate::status::CallResult;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Tells whether a migration holds the namespace, and which of its workflows the cluster's status lists as set aside.
    pub(super) async fn get_suspensions(
        &self,
        caller: &Caller,
        request: GetSuspensionsRequest,
    ) -> CallResult<GetSuspensionsResponse> {
        let namespace = self.0.namespace(&request.namespace)?;
        let hold = match ensure_not_held(&namespace) {
            Ok(()) => String::new(),
            Err(refusal) => refusal.to_string(),
        };

        let status = self.0.service.cluster_status().await;
        let mut set_aside: Vec<SetAsideWorkflow> = status
            .nodes
            .into_iter()
            .flat_map(|node| node.groups)
            .flat_map(|group| group.set_aside)
            .filter(|workflow| workflow.namespace == namespace.name)
            .collect();

        // A reason is the text of a panic. It may quote a log entry that has another namespace's data, too.
        if !caller.rights_in_cluster().intersects(Rights::READ) {
            for workflow in &mut set_aside {
                workflow.reason.clear();
            }
        }
        Ok(GetSuspensionsResponse { hold, set_aside })
    }
}
