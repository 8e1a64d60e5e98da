//! Nexus endpoints. They belong to a cluster, so those move that lead into the namespace or to an external address.

use futures_util::TryStreamExt;
use mainstay_api::admin::{GetNexusCallersRequest, SetNexusCallersRequest};
use mainstay_api::temporal::nexus::v1::{Endpoint, EndpointSpec, endpoint_target::Variant};
use mainstay_api::temporal::operatorservice::v1::{
    CreateNexusEndpointRequest, DeleteNexusEndpointRequest, ListNexusEndpointsRequest,
};
use mainstay_nexus::redact;
use tonic::Code;

use crate::server::{Server, unless};
use crate::settings::NOT_MAINSTAY;
use crate::{Migration, Result};

const KIND: &str = "Nexus endpoint";
/// The status codes of a server that does not show its endpoints. Temporal answers NOT_FOUND where
/// Nexus is turned off.
const UNREADABLE: [Code; 3] = [Code::PermissionDenied, Code::Unimplemented, Code::NotFound];

/// The namespace that an endpoint leads to. `None` for an external one.
fn namespace_of(spec: &mut EndpointSpec) -> Option<&mut String> {
    match spec.target.as_mut()?.variant.as_mut()? {
        Variant::Worker(worker) => Some(&mut worker.namespace),
        Variant::External(_) => None,
    }
}

/// Whether the server has hidden a part of the endpoint's URL from this caller.
fn has_redacted_url(spec: &EndpointSpec) -> bool {
    let variant = spec
        .target
        .as_ref()
        .and_then(|target| target.variant.as_ref());
    matches!(variant, Some(Variant::External(external)) if redact::is_redacted_url(&external.url))
}

impl Server {
    /// Looks up an endpoint by its name. `None` if there is none, or the server does not show its endpoints.
    async fn endpoint(&self, name: &str) -> Result<Option<Endpoint>> {
        let first = self
            .list(ListNexusEndpointsRequest {
                name: name.into(),
                ..<_>::default()
            })
            .try_next()
            .await;
        unless(first, &UNREADABLE).map(Option::flatten)
    }
}

impl Migration {
    /// Copies the source's endpoints that lead into this namespace or to an external address.
    pub(crate) async fn copy_endpoints(&self) -> Result<()> {
        let mut listed = self
            .source
            .list_if_supported(ListNexusEndpointsRequest::default());
        loop {
            match unless(listed.try_next().await, &UNREADABLE)? {
                Some(Some(endpoint)) => {
                    self.copy_endpoint(endpoint.spec.unwrap_or_default())
                        .await?
                }
                Some(None) => return Ok(()),
                None => self.warn(
                    "namespace",
                    &self.options.source,
                    "the source does not list its Nexus endpoints",
                    "create those that it uses at the target",
                ),
            }
        }
    }

    /// Creates an endpoint at the target, unless it belongs to another namespace. One that the target has
    /// already is never changed, apart from its allowed callers.
    async fn copy_endpoint(&self, mut spec: EndpointSpec) -> Result<()> {
        let name = spec.name.clone();
        if has_redacted_url(&spec) {
            self.warn(
                KIND,
                &name,
                "the source shows its whole URL only to cluster:admin, so it is not copied",
                "if the namespace calls it, create it at the target",
            );
            return Ok(());
        }

        match namespace_of(&mut spec) {
            Some(namespace) if *namespace != self.options.source => return Ok(()),
            Some(namespace) => {
                namespace.clone_from(&self.options.target);
                let update = self
                    .source
                    .cluster_command("operator nexus endpoint update");
                let remedy = format!(
                    "if there are any, run there after the cutover: {update} --name {name} \
                     --target-url http://TARGET:7243/nexus/endpoints/ID_AT_TARGET/services"
                );
                self.warn(
                    KIND,
                    &name,
                    "callers in namespaces that stay will still reach the source",
                    &remedy,
                );
            }
            None => {}
        }

        match self
            .target
            .endpoint(&name)
            .await?
            .and_then(|endpoint| endpoint.spec)
        {
            Some(stored) if stored.target != spec.target && !has_redacted_url(&stored) => {
                self.warn(
                    KIND,
                    &name,
                    "it leads elsewhere at the target, and is left so",
                    "update it there if that is wrong",
                );
                return Ok(());
            }
            _ if self.options.is_dry_run => return Ok(()),
            Some(_) => {}
            None => {
                let created = self
                    .target
                    .call(&CreateNexusEndpointRequest { spec: Some(spec) })
                    .await;
                self.block_if_refused(KIND, &name, unless(created, &[Code::AlreadyExists]))?;
            }
        }

        self.copy_allowed_callers(name).await
    }

    /// If the source is Mainstay and restricts the callers of an endpoint, restricts them at the target to
    /// those that move.
    async fn copy_allowed_callers(&self, name: String) -> Result<()> {
        let request = GetNexusCallersRequest {
            endpoint: name.clone(),
        };
        let callers =
            unless(self.source.call(&request).await, &NOT_MAINSTAY)?.filter(|callers| !callers.all);

        if self.is_departure() && callers.is_some() {
            let problem = "only some namespaces may call it, and Temporal lets all";
            self.warn(
                KIND,
                &name,
                problem,
                "have its handlers check their callers",
            );
            return Ok(());
        }

        // A list that the target has already may serve other namespaces.
        if let Some(mut callers) = callers
            && self.target.call(&request).await?.all
        {
            callers
                .namespaces
                .retain(|caller| self.options.namespaces.contains(caller));
            let set = SetNexusCallersRequest {
                endpoint: name.clone(),
                all: false,
                namespaces: callers.namespaces,
            };
            self.block_if_refused(KIND, &name, self.target.call(&set).await)?;
        }
        Ok(())
    }

    /// Checks an endpoint that an open run has called. Returns false, and reports a blocker, if the target
    /// lacks it and it leads to a namespace that stays at the source.
    pub(crate) async fn check_endpoint(&self, name: &str) -> Result<bool> {
        if self.target.endpoint(name).await?.is_some() {
            return Ok(true);
        }
        let Some(Endpoint {
            id,
            spec: Some(mut spec),
            ..
        }) = self.source.endpoint(name).await?
        else {
            return Ok(true);
        };
        let Some(staying) = namespace_of(&mut spec)
            .filter(|namespace| !self.options.namespaces.contains(namespace))
        else {
            return Ok(true);
        };

        let create = self
            .target
            .cluster_command("operator nexus endpoint create");
        let remedy = format!(
            "add -n {staying}, or run at the target: {create} --name {name} \
             --target-url http://SOURCE:7243/nexus/endpoints/{id}/services"
        );
        self.block(
            KIND,
            name,
            &format!("open workflows call it, and it leads to namespace {staying}, which stays"),
            &remedy,
        );
        Ok(false)
    }

    /// Deletes the target's endpoints that lead into the namespace, which cannot be deleted before them.
    pub(crate) async fn delete_endpoints(&self) -> Result<()> {
        let mut listed = self
            .target
            .list_if_supported(ListNexusEndpointsRequest::default());
        while let Some(Endpoint {
            id, version, spec, ..
        }) = listed.try_next().await?
        {
            if namespace_of(&mut spec.unwrap_or_default())
                .is_some_and(|namespace| *namespace == self.options.target)
            {
                unless(
                    self.target
                        .call(&DeleteNexusEndpointRequest { id, version })
                        .await,
                    &[Code::NotFound],
                )?;
            }
        }
        Ok(())
    }
}
