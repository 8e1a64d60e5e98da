//! grpc.health.v1: the services are up as long as this node can route and serve calls. A name of our own stands for the
//! stricter check that every shard is available.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use mainstay_api::grpc::{Frame, RpcMessage};
use mainstay_api::pb::grpc::health::v1::health_check_response::ServingStatus;
use mainstay_api::pb::grpc::health::v1::{HealthCheckRequest, HealthCheckResponse};
use mainstay_base::Knob;
use mainstay_node::Service;
use mainstay_runtime::Runtime;
use tonic::Status;
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::Stream;

use crate::closing::ShutdownSignal;
use crate::exchange::EncodedRequest;
use crate::workflow_service::Frontend;

/// The name under which the health service tells whether the node is ready and every shard is available.
pub const ALL_SHARDS_SERVICE: &str = "mainstay.shards";

/// Names that clients ask for; the empty one means the server as a whole.
const KNOWN: [&str; 4] = [
    "",
    "temporal.api.workflowservice.v1.WorkflowService",
    "temporal.api.operatorservice.v1.OperatorService",
    "temporal.api.adminservice.v1.AdminService",
];
/// How often a watcher's answer is looked at again.
const LOOK_EVERY: Knob<Duration> =
    Knob::near("frontend health: look every", Duration::from_millis(500));

/// What a health check is about.
#[derive(Clone, Copy)]
enum Scope {
    Node,
    AllShards,
}

impl Scope {
    fn of(service: &str) -> Option<Self> {
        if service == ALL_SHARDS_SERVICE {
            Some(Self::AllShards)
        } else {
            KNOWN.contains(&service).then_some(Self::Node)
        }
    }
}

/// The health service.
pub(crate) struct Health<R, S> {
    frontend: Arc<Frontend<R, S>>,
    closing: ShutdownSignal,
}

impl<R: Runtime, S: Service> Health<R, S> {
    pub(crate) fn new(frontend: Arc<Frontend<R, S>>, closing: ShutdownSignal) -> Self {
        Self { frontend, closing }
    }

    pub(crate) fn check(&self, request: EncodedRequest) -> Result<Frame, Status> {
        let HealthCheckRequest { service } = RpcMessage::from_bytes(request.into_inner())?;
        let scope = Scope::of(&service).ok_or_else(|| Status::not_found("unknown service"))?;
        Ok(answer(status_now(&self.frontend, Some(scope))))
    }

    pub(crate) fn watch(&self, request: EncodedRequest) -> Result<BoxStream<Frame>, Status> {
        let HealthCheckRequest { service } = RpcMessage::from_bytes(request.into_inner())?;
        let scope = Scope::of(&service);
        let (frontend, closing) = (Arc::clone(&self.frontend), self.closing.clone());
        let next = Box::new(
            move |last: Option<ServingStatus>| -> Pin<Box<dyn Future<Output = Next> + Send>> {
                let (frontend, closing) = (Arc::clone(&frontend), closing.clone());
                Box::pin(async move {
                    let Some(last) = last else {
                        return Next::Changed(status_now(&frontend, scope));
                    };
                    loop {
                        if closing.unless(R::sleep(LOOK_EVERY.get())).await.is_none() {
                            return Next::Closing;
                        }
                        let now = status_now(&frontend, scope);
                        if now != last {
                            return Next::Changed(now);
                        }
                    }
                })
            },
        );
        let state = next(None);
        Ok(Box::pin(Watch {
            next,
            state: Some(state),
        }))
    }
}

fn status_now<R: Runtime, S: Service>(
    frontend: &Frontend<R, S>,
    scope: Option<Scope>,
) -> ServingStatus {
    let service = &frontend.service;
    let is_serving = match scope {
        None => return ServingStatus::ServiceUnknown,
        Some(Scope::Node) => service.is_ready(),
        Some(Scope::AllShards) => service.is_ready() && service.are_shards_available(),
    };

    if is_serving {
        ServingStatus::Serving
    } else {
        ServingStatus::NotServing
    }
}

fn answer(status: ServingStatus) -> Frame {
    Frame::of(&HealthCheckResponse {
        status: status as i32,
    })
}

enum Next {
    Changed(ServingStatus),
    /// The server stops.
    Closing,
}

type After =
    Box<dyn Fn(Option<ServingStatus>) -> Pin<Box<dyn Future<Output = Next> + Send>> + Send>;

/// The state now, each change, and that the server stops.
struct Watch {
    next: After,
    state: Option<Pin<Box<dyn Future<Output = Next> + Send>>>,
}

impl Stream for Watch {
    type Item = Result<Frame, Status>;
    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(state) = &mut self.state else {
            return Poll::Ready(None);
        };
        match state.as_mut().poll(context) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Next::Changed(status)) => {
                self.state = Some((self.next)(Some(status)));
                Poll::Ready(Some(Ok(answer(status))))
            }
            Poll::Ready(Next::Closing) => {
                self.state = None;
                Poll::Ready(Some(Ok(answer(ServingStatus::NotServing))))
            }
        }
    }
}
