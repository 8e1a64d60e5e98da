//! A test server takes any namespace as registered.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstay_api::pb::google::rpc;
use mainstay_api::temporal::errordetails::v1::NamespaceNotFoundFailure;
use mainstay_api::temporal::workflowservice::v1::RegisterNamespaceRequest;
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};
use prost::Message;
use tonic::Status;

/// Retention goes by real time, so a test's results outlast whatever it skips.
const RETENTION: prost_types::Duration = prost_types::Duration { seconds: 86_400, nanos: 0 };

/// Registers the namespace that a call was refused for, and makes the call again.
#[derive(Debug)]
pub struct AnyNamespace;

impl Interceptor for AnyNamespace {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        answer(call, next).boxed()
    }
}

async fn answer(call: RawCall, next: Next) -> Result<Bytes, Status> {
    let answer = next.forward(call.clone()).await;
    let Some(namespace) = answer.as_ref().err().and_then(unknown_namespace) else { return answer };
    let request = RegisterNamespaceRequest {
        namespace,
        workflow_execution_retention_period: Some(RETENTION),
        ..Default::default()
    };
    // Another call may have been first. If nobody was, the second refusal says what is missing.
    let _registered = next.call::<()>("RegisterNamespace", &request).await;
    next.forward(call).await
}

fn unknown_namespace(status: &Status) -> Option<String> {
    let details = rpc::Status::decode(status.details()).ok()?.details;
    let detail = details.iter().find(|detail| detail.type_url.ends_with(".NamespaceNotFoundFailure"))?;
    Some(NamespaceNotFoundFailure::decode(&*detail.value).ok()?.namespace)
}
