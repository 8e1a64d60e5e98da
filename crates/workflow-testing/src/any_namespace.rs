//! A test server takes any namespace as registered, with the search attributes that Temporal's test server has in all of them.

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

/// Retention goes by real time, so a test's results outlast whatever it skips.
const RETENTION: prost_types::Duration = prost_types::Duration {
    seconds: 86_400,
    nanos: 0,
};

/// They exist without being added.
pub const BUILT_IN_ATTRIBUTES: [(&str, Type); 7] = [
    ("CustomKeywordField", Type::Keyword),
    ("CustomTextField", Type::Text),
    ("CustomStringField", Type::Text),
    ("CustomIntField", Type::Int),
    ("CustomDoubleField", Type::Double),
    ("CustomBoolField", Type::Bool),
    ("CustomDatetimeField", Type::Datetime),
];

/// Registers the namespace that a call was refused for, and makes the call again.
#[derive(Debug, Default)]
pub struct AnyNamespace(Mutex<Namespaces>);

#[derive(Debug)]
struct Namespaces {
    names: Vec<String>,
    /// Those that all of them have.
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
    async fn answer(self: Arc<Self>, call: RawCall, next: Next) -> Result<Bytes, Status> {
        let answer = self.attempt(&call, &next).await;
        let Err(status) = &answer else { return answer };
        if let Some(namespace) = unknown_namespace(status) {
            let request = RegisterNamespaceRequest {
                namespace,
                workflow_execution_retention_period: Some(RETENTION),
                ..Default::default()
            };
            // Another call may have been first. If nobody was, the second refusal says what is missing.
            let _registered = self.register(request, &next).await;
        } else if Reason::of(status.message()) == Some(Reason::UnknownSearchAttribute)
            && call.method != "RespondWorkflowTaskCompleted"
        {
            // Its namespace may be about to get its attributes.
            drop(self.0.lock().await);
        } else {
            return answer;
        }
        self.attempt(&call, &next).await
    }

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
                let mut all = self.0.lock().await;
                for name in &all.names {
                    // It may have been deleted.
                    add_attributes(name, &search_attributes, next)
                        .await
                        .or_else(|status| {
                            unknown_namespace(&status).map(Bytes::from).ok_or(status)
                        })?;
                }
                all.attributes.extend(search_attributes);
                Ok(Bytes::new())
            }
            _ => next.forward(call.clone()).await,
        }
    }

    async fn register(
        &self,
        request: RegisterNamespaceRequest,
        next: &Next,
    ) -> Result<Bytes, Status> {
        let mut all = self.0.lock().await;
        next.call::<()>("RegisterNamespace", &request).await?;
        all.names.push(request.namespace.clone());
        add_attributes(&request.namespace, &all.attributes, next).await
    }
}

/// A test may use a built-in name for another type.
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
    for (name, kind) in BUILT_IN_ATTRIBUTES {
        if attributes
            .get(name)
            .is_some_and(|wanted| *wanted != kind as i32)
        {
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

fn unknown_namespace(status: &Status) -> Option<String> {
    let details = rpc::Status::decode(status.details()).ok()?.details;
    let detail = details
        .iter()
        .find(|detail| detail.type_url.ends_with(".NamespaceNotFoundFailure"))?;
    Some(
        NamespaceNotFoundFailure::decode(&*detail.value)
            .ok()?
            .namespace,
    )
}
