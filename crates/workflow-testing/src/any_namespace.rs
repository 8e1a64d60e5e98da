//! A test server treats every namespace as registered, and gives each the search attributes of Temporal's test server.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstay_api::pb::google::rpc;
use mainstay_api::temporal::enums::v1::IndexedValueType as Type;
use mainstay_api::temporal::errordetails::v1::NamespaceNotFoundFailure;
use mainstay_api::temporal::operatorservice::v1::{
    AddSearchAttributesRequest, RemoveSearchAttributesRequest,
};
use mainstay_api::temporal::workflowservice::v1::RegisterNamespaceRequest;
use mainstay_base::Reason;
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};
use prost::Message;
use tokio::sync::Mutex;
use tonic::Status;

/// The retention of a namespace that is registered on demand. It goes by real time, so a test's results outlast
/// whatever time it skips.
const RETENTION: prost_types::Duration = prost_types::Duration {
    seconds: 86_400,
    nanos: 0,
};

/// The search attributes that every namespace of a test server has without their being added.
pub const BUILT_IN_ATTRIBUTES: [(&str, Type); 7] = [
    ("CustomKeywordField", Type::Keyword),
    ("CustomTextField", Type::Text),
    ("CustomStringField", Type::Text),
    ("CustomIntField", Type::Int),
    ("CustomDoubleField", Type::Double),
    ("CustomBoolField", Type::Bool),
    ("CustomDatetimeField", Type::Datetime),
];

/// Registers the namespace that a call was refused for, and retries the call.
#[derive(Debug, Default)]
pub struct AnyNamespace(Mutex<Namespaces>);

/// The namespaces that were registered so far. The lock around them is held until a new one has its attributes.
#[derive(Debug)]
struct Namespaces {
    names: Vec<String>,
    /// The search attributes that all of them have, with their types.
    attributes: BTreeMap<String, i32>,
}

impl Default for Namespaces {
    fn default() -> Self {
        Self {
            names: vec!["default".into()],
            attributes: BUILT_IN_ATTRIBUTES
                .map(|(name, kind)| (name.into(), kind as i32))
                .into(),
        }
    }
}

impl Interceptor for AnyNamespace {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        self.answer(call, next).boxed()
    }
}

impl AnyNamespace {
    /// Answers a call, and retries it once if it fails for an unknown namespace, which is then registered, or for an
    /// unknown search attribute. The completion of a workflow task is not retried for an unknown attribute.
    async fn answer(self: Arc<Self>, call: RawCall, next: Next) -> Result<Bytes, Status> {
        let answer = self.attempt(&call, &next).await;
        let Err(status) = &answer else { return answer };

        if let Some(namespace) = unknown_namespace(status) {
            let request = RegisterNamespaceRequest {
                namespace,
                workflow_execution_retention_period: Some(RETENTION),
                ..Default::default()
            };
            // Another call may have registered it first. If the failure has another cause, the retry's refusal reports it.
            let _registered = self.register(request, &next).await;
        } else if Reason::of(status.message()) == Some(Reason::UnknownSearchAttribute)
            && call.method != "RespondWorkflowTaskCompleted"
        {
            // The namespace may be about to get its attributes, so wait for a registration in progress.
            drop(self.0.lock().await);
        } else {
            return answer;
        }

        self.attempt(&call, &next).await
    }

    /// Makes a call once. Registrations, and search attributes for all namespaces, are handled here.
    async fn attempt(&self, call: &RawCall, next: &Next) -> Result<Bytes, Status> {
        match call.method.as_str() {
            "RegisterNamespace" => self.register(call.request()?, next).await,
            "AddSearchAttributes" => {
                let AddSearchAttributesRequest {
                    namespace,
                    search_attributes,
                } = call.request()?;
                if !namespace.is_empty() {
                    return add_attributes(&namespace, &search_attributes, next).await;
                }

                // A request that names no namespace is for all of them, also for later ones.
                let mut namespaces = self.0.lock().await;
                for name in &namespaces.names {
                    // A namespace that was deleted meanwhile is skipped.
                    add_attributes(name, &search_attributes, next)
                        .await
                        .or_else(|status| {
                            unknown_namespace(&status).map(Bytes::from).ok_or(status)
                        })?;
                }

                namespaces.attributes.extend(search_attributes);
                Ok(Bytes::new())
            }
            _ => next.forward(call.clone()).await,
        }
    }

    /// Registers a namespace, and adds the search attributes that all namespaces have.
    async fn register(
        &self,
        request: RegisterNamespaceRequest,
        next: &Next,
    ) -> Result<Bytes, Status> {
        let mut namespaces = self.0.lock().await;
        next.call::<()>("RegisterNamespace", &request).await?;
        namespaces.names.push(request.namespace.clone());
        add_attributes(&request.namespace, &namespaces.attributes, next).await
    }
}

/// Adds search attributes to a namespace.
async fn add_attributes(
    namespace: &str,
    attributes: &BTreeMap<String, i32>,
    next: &Next,
) -> Result<Bytes, Status> {
    let call = |method: &str, request: Vec<u8>| {
        next.forward(RawCall {
            service: "temporal.api.operatorservice.v1.OperatorService".into(),
            method: method.into(),
            message: request.into(),
        })
    };

    // A test may use a built-in name for another type. Then the built-in attribute has to go first.
    for (name, kind) in BUILT_IN_ATTRIBUTES {
        let has_other_type = attributes
            .get(name)
            .is_some_and(|wanted| *wanted != kind as i32);
        if has_other_type {
            let request = RemoveSearchAttributesRequest {
                namespace: namespace.into(),
                search_attributes: vec![name.into()],
            };
            call("RemoveSearchAttributes", request.encode_to_vec()).await?;
        }
    }

    let request = AddSearchAttributesRequest {
        namespace: namespace.into(),
        search_attributes: attributes.clone(),
    };
    call("AddSearchAttributes", request.encode_to_vec()).await
}

/// The namespace that a call was refused for, if the reason is that it does not exist.
fn unknown_namespace(status: &Status) -> Option<String> {
    let details = rpc::Status::decode(status.details()).ok()?.details;
    let detail = details
        .iter()
        .find(|detail| detail.type_url.ends_with(".NamespaceNotFoundFailure"))?;
    let failure = NamespaceNotFoundFailure::decode(&*detail.value).ok()?;
    Some(failure.namespace)
}
