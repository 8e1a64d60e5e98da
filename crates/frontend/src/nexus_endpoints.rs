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

/// How many endpoints a page has if the request does not say.
const PAGE_SIZE: usize = 100;
const PAGE_SIZE_MAX: usize = 1_000;
/// How many namespaces can be named as the callers of one endpoint.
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

/// Checks the page size that a request asks for. 0 means the default.
fn page_size(requested: i32) -> CallResult<usize> {
    match usize::try_from(requested) {
        Err(_) => Err(invalid("page_size is negative")),
        Ok(0) => Ok(PAGE_SIZE),
        Ok(size @ ..=PAGE_SIZE_MAX) => Ok(size),
        Ok(_) => Err(invalid(format!(
            "page_size exceeds limit of {PAGE_SIZE_MAX}"
        ))),
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    pub(crate) async fn create_endpoint(
        &self,
        request: CreateNexusEndpointRequest,
    ) -> CallResult<CreateNexusEndpointResponse> {
        let change = Change::Create(self.record_of(request.spec).await?);
        let stored = self.change_endpoint(String::new(), change).await?;
        Ok(CreateNexusEndpointResponse {
            endpoint: stored.map(|record| self.to_api_endpoint(&record, UrlView::Whole)),
        })
    }

    pub(crate) async fn update_endpoint(
        &self,
        request: UpdateNexusEndpointRequest,
    ) -> CallResult<UpdateNexusEndpointResponse> {
        validate::length("Id", &request.id)?;
        let change = Change::Update(NexusEndpointRecord {
            version: request.version,
            ..self.record_of(request.spec).await?
        });
        let stored = self.change_endpoint(request.id, change).await?;
        Ok(UpdateNexusEndpointResponse {
            endpoint: stored.map(|record| self.to_api_endpoint(&record, UrlView::Whole)),
        })
    }

    /// Deletes an endpoint. As on Temporal, the request's version is not compared with the stored one.
    pub(crate) async fn delete_endpoint(
        &self,
        request: DeleteNexusEndpointRequest,
    ) -> CallResult<DeleteNexusEndpointResponse> {
        endpoint::id(&request.id)?;
        if request.version <= 0 {
            return Err(invalid("endpoint version is non-positive"));
        }

        self.change_endpoint(request.id, Change::Delete(true))
            .await?;
        Ok(DeleteNexusEndpointResponse::default())
    }

    pub(crate) async fn get_endpoint(
        &self,
        request: GetNexusEndpointRequest,
        url_view: UrlView,
    ) -> CallResult<GetNexusEndpointResponse> {
        endpoint::id(&request.id)?;
        self.service.catch_up_on_namespaces().await?;

        let all = self.service.nexus_endpoints();
        let Some(record) = all.by_id(&request.id) else {
            return Err(not_found(format!(
                "Nexus endpoint with ID `{}` not found",
                request.id
            )));
        };
        Ok(GetNexusEndpointResponse {
            endpoint: Some(self.to_api_endpoint(record, url_view)),
        })
    }

    /// Lists a page of endpoints, or the one that the request names. A page token is the id of the page's first endpoint.
    /// `url_view` says whether the caller sees the whole URLs of external endpoints, which may hold secrets.
    pub(crate) async fn list_endpoints(
        &self,
        request: ListNexusEndpointsRequest,
        url_view: UrlView,
    ) -> CallResult<ListNexusEndpointsResponse> {
        self.service.catch_up_on_namespaces().await?;
        let all = self.service.nexus_endpoints();
        let mut page = ListNexusEndpointsResponse::default();

        if !request.name.is_empty() {
            if let Some(record) = all.by_name(&request.name) {
                page.endpoints.push(self.to_api_endpoint(record, url_view));
            }
            return Ok(page);
        }

        let size = page_size(request.page_size)?;
        let first_id = str::from_utf8(&request.next_page_token)
            .ok()
            .filter(|id| id.is_empty() || endpoint::id(id).is_ok())
            .ok_or_else(|| invalid("Invalid NextPageToken."))?;

        let mut bytes = 0;
        for record in all.from(first_id) {
            let is_page_full = page.endpoints.len() == size || bytes > LIST_PAGE_SIZE_MAX.get();
            if is_page_full {
                page.next_page_token = record.id.clone().into();
                break;
            }
            bytes += record.encoded_len();
            page.endpoints.push(self.to_api_endpoint(record, url_view));
        }
        Ok(page)
    }

    /// The namespaces that may call an endpoint. One that no longer exists is left out.
    pub(crate) async fn endpoint_callers(
        &self,
        request: GetNexusCallersRequest,
    ) -> CallResult<GetNexusCallersResponse> {
        self.service.catch_up_on_namespaces().await?;
        let endpoint = self.endpoint_named(&request.endpoint).await?;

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

    /// Opens an endpoint to all namespaces, or restricts it to those that the request names.
    pub(crate) async fn set_endpoint_callers(
        &self,
        request: SetNexusCallersRequest,
    ) -> CallResult<()> {
        if request.all && !request.namespaces.is_empty() {
            return Err(invalid(
                "either all namespaces may call an endpoint, or those that are named",
            ));
        }
        validate::at_most("namespaces", request.namespaces.len(), "names", CALLERS_MAX)?;

        self.service.catch_up_on_namespaces().await?;
        let id = self.endpoint_named(&request.endpoint).await?.id.clone();
        let mut namespace_ids = Vec::new();
        for name in &request.namespaces {
            let namespace_id = self.namespace(name)?.id.clone();
            if !namespace_ids.contains(&namespace_id) {
                namespace_ids.push(namespace_id);
            }
        }

        let change = if request.all {
            Change::AllowAllCallers(true)
        } else {
            Change::RestrictCallers(NexusCallers { namespace_ids })
        };
        self.change_endpoint(id, change).await?;
        Ok(())
    }

    /// Finds an endpoint by its name. A node that lags must not say that there is none, so it catches up first.
    pub(crate) async fn endpoint_named(&self, name: &str) -> CallResult<endpoints::Endpoint> {
        if self.service.nexus_endpoints().by_name(name).is_none() {
            self.service.catch_up_on_namespaces().await?;
        }

        let endpoint = self.service.nexus_endpoints().by_name(name).cloned();
        endpoint.ok_or_else(|| not_found(format!("could not find Nexus endpoint by name: {name}")))
    }

    /// Validates the specification of an endpoint, and converts it to a record. The target namespace is stored by its id.
    async fn record_of(&self, spec: Option<EndpointSpec>) -> CallResult<NexusEndpointRecord> {
        let spec = spec.unwrap_or_default();
        let mut record = NexusEndpointRecord::default();

        let target = spec
            .target
            .as_ref()
            .and_then(|target| target.variant.as_ref());
        match target {
            Some(Variant::Worker(Worker {
                namespace,
                task_queue,
            })) if !namespace.is_empty() => {
                self.service.catch_up_on_namespaces().await?;
                let target_namespace = self.service.namespace(namespace).ok_or_else(|| {
                    let why = format!("Namespace {namespace} is not found.");
                    precondition(format!(
                        "could not verify namespace referenced by target exists: {why}"
                    ))
                })?;
                record.namespace_id.clone_from(&target_namespace.id);
                record.task_queue.clone_from(task_queue);
            }
            Some(Variant::External(External { url })) => record.url.clone_from(url),
            // The validation below refuses a target that is missing or has no namespace.
            Some(Variant::Worker(_)) | None => {}
        }

        endpoint::spec(&spec)?;
        Ok(NexusEndpointRecord {
            name: spec.name,
            description: spec.description,
            ..record
        })
    }

    /// Converts a stored endpoint to the form that the API shows.
    fn to_api_endpoint(&self, record: &NexusEndpointRecord, url_view: UrlView) -> Endpoint {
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

        Endpoint {
            version: record.version,
            id: record.id.clone(),
            spec: Some(EndpointSpec {
                name: record.name.clone(),
                description: record.description.clone(),
                target: Some(EndpointTarget { variant }),
            }),
            // As recorded from Temporal, an endpoint that was modified shows no time of creation.
            created_time: time(record.created_ns).filter(|_| record.modified_ns == 0),
            last_modified_time: time(record.modified_ns),
            url_prefix: format!("/nexus/endpoints/{}/services", record.id),
        }
    }
}
