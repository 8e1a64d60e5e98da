//! Nexus endpoints as operators manage them: OperatorService's five calls, and which namespaces may call each.

use mainstay_access::{Caller, Rights};
use mainstay_api::admin::{
    GetNexusCallersRequest, GetNexusCallersResponse, SetNexusCallersRequest,
};
use mainstay_api::log::change_nexus_endpoint::Change;
use mainstay_api::record::{NexusCallers, NexusEndpointRecord};
use mainstay_api::temporal::nexus::v1::endpoint_target::{External, Variant, Worker};
use mainstay_api::temporal::nexus::v1::{Endpoint, EndpointSpec, EndpointTarget};
use mainstay_api::temporal::operatorservice::v1::*;
use mainstay_api::time::time;
use mainstay_base::limits::LIST_PAGE_SIZE_MAX;
use mainstay_nexus::{endpoints, redact};
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use prost::Message;

use crate::status::{CallResult, invalid, not_found, precondition};
use crate::validate::{self, endpoint};
use crate::workflow_service::Frontend;

const PAGE_SIZE: usize = 100;
const PAGE_SIZE_MAX: usize = 1_000;
const CALLERS_MAX: usize = 1_000;

/// How much of an external endpoint's URL a caller sees. Its path and query may hold a secret.
#[derive(Clone, Copy, Debug)]
pub(crate) enum UrlView {
    Whole,
    Redacted,
}

impl UrlView {
    /// Only a caller that may change endpoints sees their whole URLs. An anonymous caller may do everything.
    pub(crate) fn of(caller: Option<&Caller>) -> Self {
        if caller.is_none_or(|caller| caller.rights_in_cluster().intersects(Rights::ADMIN)) {
            Self::Whole
        } else {
            Self::Redacted
        }
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(crate) async fn create_endpoint(
        &self,
        r: CreateNexusEndpointRequest,
    ) -> CallResult<CreateNexusEndpointResponse> {
        let change = Change::Create(self.record_of(r.spec).await?);
        let stored = self.change_endpoint(String::new(), change).await?;
        Ok(CreateNexusEndpointResponse {
            endpoint: stored.map(|record| self.shown(&record, UrlView::Whole)),
        })
    }

    pub(crate) async fn update_endpoint(
        &self,
        r: UpdateNexusEndpointRequest,
    ) -> CallResult<UpdateNexusEndpointResponse> {
        validate::length("Id", &r.id)?;
        let change = Change::Update(NexusEndpointRecord {
            version: r.version,
            ..self.record_of(r.spec).await?
        });
        let stored = self.change_endpoint(r.id, change).await?;
        Ok(UpdateNexusEndpointResponse {
            endpoint: stored.map(|record| self.shown(&record, UrlView::Whole)),
        })
    }

    /// As on Temporal, the version is not compared.
    pub(crate) async fn delete_endpoint(
        &self,
        r: DeleteNexusEndpointRequest,
    ) -> CallResult<DeleteNexusEndpointResponse> {
        endpoint::id(&r.id)?;
        if r.version <= 0 {
            return Err(invalid("endpoint version is non-positive"));
        }
        self.change_endpoint(r.id, Change::Delete(true)).await?;
        Ok(DeleteNexusEndpointResponse::default())
    }

    pub(crate) async fn get_endpoint(
        &self,
        r: GetNexusEndpointRequest,
        url_view: UrlView,
    ) -> CallResult<GetNexusEndpointResponse> {
        endpoint::id(&r.id)?;
        self.service.catch_up_on_namespaces().await?;
        let endpoint = self
            .service
            .nexus_endpoints()
            .by_id(&r.id)
            .map(|record| self.shown(record, url_view));
        let missing = || not_found(format!("Nexus endpoint with ID `{}` not found", r.id));
        Ok(GetNexusEndpointResponse {
            endpoint: Some(endpoint.ok_or_else(missing)?),
        })
    }

    /// A page token is the id of the page's first endpoint.
    pub(crate) async fn list_endpoints(
        &self,
        r: ListNexusEndpointsRequest,
        url_view: UrlView,
    ) -> CallResult<ListNexusEndpointsResponse> {
        self.service.catch_up_on_namespaces().await?;
        let (all, mut page) = (
            self.service.nexus_endpoints(),
            ListNexusEndpointsResponse::default(),
        );
        if !r.name.is_empty() {
            page.endpoints.extend(
                all.by_name(&r.name)
                    .map(|record| self.shown(record, url_view)),
            );
            return Ok(page);
        }
        let size =
            match usize::try_from(r.page_size).map_err(|_| invalid("page_size is negative"))? {
                0 => PAGE_SIZE,
                size @ ..=PAGE_SIZE_MAX => size,
                _ => {
                    return Err(invalid(format!(
                        "page_size exceeds limit of {PAGE_SIZE_MAX}"
                    )));
                }
            };
        let first = str::from_utf8(&r.next_page_token)
            .ok()
            .filter(|id| id.is_empty() || endpoint::id(id).is_ok());
        let mut bytes = 0;
        for record in all.from(first.ok_or_else(|| invalid("Invalid NextPageToken."))?) {
            if page.endpoints.len() == size || bytes > LIST_PAGE_SIZE_MAX.get() {
                page.next_page_token = record.id.clone().into();
                break;
            }
            bytes += record.encoded_len();
            page.endpoints.push(self.shown(record, url_view));
        }
        Ok(page)
    }

    pub(crate) async fn endpoint_callers(
        &self,
        r: GetNexusCallersRequest,
    ) -> CallResult<GetNexusCallersResponse> {
        self.service.catch_up_on_namespaces().await?;
        let endpoint = self.endpoint_named(&r.endpoint).await?;
        let ids = endpoint
            .callers
            .iter()
            .flat_map(|callers| &callers.namespace_ids);
        let namespaces = ids
            .filter_map(|id| Some(self.service.namespace_by_id(id)?.name.clone()))
            .collect();
        Ok(GetNexusCallersResponse {
            all: endpoint.callers.is_none(),
            namespaces,
        })
    }

    pub(crate) async fn set_endpoint_callers(&self, r: SetNexusCallersRequest) -> CallResult<()> {
        if r.all && !r.namespaces.is_empty() {
            return Err(invalid(
                "either all namespaces may call an endpoint, or those that are named",
            ));
        }
        validate::at_most("namespaces", r.namespaces.len(), "names", CALLERS_MAX)?;
        self.service.catch_up_on_namespaces().await?;
        let id = self.endpoint_named(&r.endpoint).await?.id.clone();
        let mut namespace_ids = Vec::new();
        for name in &r.namespaces {
            let id = self.namespace(name)?.id.clone();
            namespace_ids.extend((!namespace_ids.contains(&id)).then_some(id));
        }
        let change = if r.all {
            Change::AllowAllCallers(true)
        } else {
            Change::RestrictCallers(NexusCallers { namespace_ids })
        };
        Ok(self.change_endpoint(id, change).await.map(drop)?)
    }

    /// A node that lags must not say that there is none.
    pub(crate) async fn endpoint_named(&self, name: &str) -> CallResult<endpoints::Endpoint> {
        if self.service.nexus_endpoints().by_name(name).is_none() {
            self.service.catch_up_on_namespaces().await?;
        }
        let found = self.service.nexus_endpoints().by_name(name).cloned();
        found.ok_or_else(|| not_found(format!("could not find Nexus endpoint by name: {name}")))
    }

    async fn record_of(&self, spec: Option<EndpointSpec>) -> CallResult<NexusEndpointRecord> {
        let spec = spec.unwrap_or_default();
        let mut record = NexusEndpointRecord::default();
        match spec
            .target
            .as_ref()
            .and_then(|target| target.variant.as_ref())
        {
            Some(Variant::Worker(Worker {
                namespace,
                task_queue,
            })) if !namespace.is_empty() => {
                self.service.catch_up_on_namespaces().await?;
                let found = self.service.namespace(namespace).ok_or_else(|| {
                    let why = format!("Namespace {namespace} is not found.");
                    precondition(format!(
                        "could not verify namespace referenced by target exists: {why}"
                    ))
                })?;
                (record.namespace_id, record.task_queue) = (found.id.clone(), task_queue.clone());
            }
            Some(Variant::External(External { url })) => record.url.clone_from(url),
            Some(Variant::Worker(_)) | None => {}
        }
        endpoint::spec(&spec)?;
        Ok(NexusEndpointRecord {
            name: spec.name,
            description: spec.description,
            ..record
        })
    }

    fn shown(&self, record: &NexusEndpointRecord, url_view: UrlView) -> Endpoint {
        let variant = Some(if record.url.is_empty() {
            let namespace = self
                .service
                .namespace_by_id(&record.namespace_id)
                .map(|namespace| namespace.name.clone());
            Variant::Worker(Worker {
                namespace: namespace.unwrap_or_default(),
                task_queue: record.task_queue.clone(),
            })
        } else {
            let url = match url_view {
                UrlView::Whole => record.url.clone(),
                UrlView::Redacted => redact::url(&record.url),
            };
            Variant::External(External { url })
        });
        let (name, description) = (record.name.clone(), record.description.clone());
        Endpoint {
            version: record.version,
            id: record.id.clone(),
            spec: Some(EndpointSpec {
                name,
                description,
                target: Some(EndpointTarget { variant }),
            }),
            // As recorded.
            created_time: time(record.created_ns).filter(|_| record.modified_ns == 0),
            last_modified_time: time(record.modified_ns),
            url_prefix: format!("/nexus/endpoints/{}/services", record.id),
        }
    }
}
