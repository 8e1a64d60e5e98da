//! Which Nexus endpoints a namespace may call. Its team may know that, but not who else may call them.

use mainstay_access::Caller;
use mainstay_api::admin::{ListCallableNexusEndpointsRequest, ListCallableNexusEndpointsResponse};
use mainstay_nexus::endpoints;
use mainstay_node::Service;
use mainstay_runtime::Runtime;

use super::Admin;
use crate::status::CallResult;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Lists the names of the endpoints that a namespace may call. The limits of a cluster's endpoints bound the response.
    pub(super) async fn list_callable_nexus_endpoints(
        &self,
        _: &Caller,
        request: ListCallableNexusEndpointsRequest,
    ) -> CallResult<ListCallableNexusEndpointsResponse> {
        self.0.service.catch_up_on_namespaces().await?;
        let namespace = self.0.namespace(&request.namespace)?;

        let all = self.0.service.nexus_endpoints();
        let names = all
            .from("")
            .filter(|endpoint| endpoints::allows(endpoint, &namespace.id))
            .map(|endpoint| endpoint.name.clone())
            .collect();
        Ok(ListCallableNexusEndpointsResponse { names })
    }
}
