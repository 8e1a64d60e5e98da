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
const NODE_SERVICES: [&str; 4] = [
    "",
    "temporal.api.workflowservice.v1.WorkflowService",
    "temporal.api.operatorservice.v1.OperatorService",
    "temporal.api.adminservice.v1.AdminService",
];
/// How often a watch checks whether the status has changed.
const POLL_INTERVAL: Knob<Duration> =
    Knob::near("frontend health: look every", Duration::from_millis(500));

/// What a health check is about.
#[derive(Clone, Copy)]
enum Scope {
    Node,
    AllShards,
}

impl Scope {
    /// The scope of the service that a client names. `None` if there is no such service.
    fn of(service: &str) -> Option<Self> {
        if service == ALL_SHARDS_SERVICE {
            Some(Self::AllShards)
        } else if NODE_SERVICES.contains(&service) {
            Some(Self::Node)
        } else {
            None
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

    /// Answers `Check`. An unknown service is an error.
    pub(crate) fn check(&self, request: EncodedRequest) -> Result<Frame, Status> {
        let HealthCheckRequest { service } = RpcMessage::from_bytes(request.into_inner())?;
        let scope = Scope::of(&service).ok_or_else(|| Status::not_found("unknown service"))?;
        Ok(answer(status_now(&self.frontend, Some(scope))))
    }

    /// Answers `Watch`. An unknown service is no error here, but a status.
    pub(crate) fn watch(&self, request: EncodedRequest) -> Result<BoxStream<Frame>, Status> {
        let HealthCheckRequest { service } = RpcMessage::from_bytes(request.into_inner())?;
        let scope = Scope::of(&service);
        let frontend = Arc::clone(&self.frontend);
        let closing = self.closing.clone();

        let next_after: NextAfter = Box::new(move |last| {
            Box::pin(next_status(
                Arc::clone(&frontend),
                closing.clone(),
                scope,
                last,
            ))
        });
        let pending = Some(next_after(None));
        Ok(Box::pin(Watch {
            next_after,
            pending,
        }))
    }
}

/// Waits until the status differs from the `last` one that was sent, or the server stops. The first status comes at once.
async fn next_status<R: Runtime, S: Service>(
    frontend: Arc<Frontend<R, S>>,
    closing: ShutdownSignal,
    scope: Option<Scope>,
    last: Option<ServingStatus>,
) -> Next {
    let Some(last) = last else {
        return Next::Changed(status_now(&frontend, scope));
    };

    loop {
        if closing
            .unless(R::sleep(POLL_INTERVAL.get()))
            .await
            .is_none()
        {
            return Next::Closing;
        }
        let status = status_now(&frontend, scope);
        if status != last {
            return Next::Changed(status);
        }
    }
}

/// The current status of a scope. `None` stands for an unknown service.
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

/// What a watch sends next.
enum Next {
    Changed(ServingStatus),
    /// The server stops.
    Closing,
}

type NextFuture = Pin<Box<dyn Future<Output = Next> + Send>>;
/// Calls [`next_status`] with the status that was sent last.
type NextAfter = Box<dyn Fn(Option<ServingStatus>) -> NextFuture + Send>;

/// The stream of a watch: the current status, then each change, and a last "not serving" when the server stops.
struct Watch {
    next_after: NextAfter,
    /// `None` once the stream has ended.
    pending: Option<NextFuture>,
}

impl Stream for Watch {
    type Item = Result<Frame, Status>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Some(pending) = &mut self.pending else {
            return Poll::Ready(None);
        };

        match pending.as_mut().poll(context) {
            Poll::Pending => Poll::Pending,
            Poll::Ready(Next::Changed(status)) => {
                self.pending = Some((self.next_after)(Some(status)));
                Poll::Ready(Some(Ok(answer(status))))
            }
            Poll::Ready(Next::Closing) => {
                self.pending = None;
                Poll::Ready(Some(Ok(answer(ServingStatus::NotServing))))
            }
        }
    }
}
