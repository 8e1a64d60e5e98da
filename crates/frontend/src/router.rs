//! From a path to a service, and what every call has in common: its deadline, its compression, the texts of errors that arise
//! before or outside a handler.

use std::net::SocketAddr;
use std::sync::Arc;

use futures_util::FutureExt;
use futures_util::future::{BoxFuture, Either};
use http::{HeaderMap, HeaderValue, Request, Response, StatusCode};
use mainstay_access::methods;
use mainstay_base::features;
use mainstay_base::limits::{ANONYMOUS_MESSAGE_SIZE_MAX, GRPC_MESSAGE_SIZE_MAX, IMPORT_SIZE_MAX};
use mainstay_nexus::server::Route;
use mainstay_node::{Resources, Service};
use mainstay_runtime::Runtime;
use tonic::body::Body;
use tonic::{Code, Status};
use tonic_reflection::pb::v1::server_reflection_server::ServerReflectionServer;
use tonic_reflection::pb::v1alpha::server_reflection_server as reflection_alpha;
use tower_service::Service as _;

use crate::Config;
use crate::admin::Admin;
use crate::auth::{ConnectionCache, Denial};
use crate::call_memory::CallMemory;
use crate::closing::{ShutdownSignal, either};
use crate::deadline::Budget;
use crate::exchange::{Exchange, at_once};
use crate::health::Health;
use crate::method::find;
use crate::nexus_http::LazyBody;
use crate::operator::Operator;
use crate::reflection::Reflection;
use crate::status::{response, status_of};
use crate::validate::message_size;
use crate::workflow_service::Frontend;
use crate::{interceptor, pre_decode, unimplemented};

const WORKFLOW_SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
const OPERATOR_SERVICE: &str = "temporal.api.operatorservice.v1.OperatorService";
const ADMIN_SERVICE: &str = "mainstay.admin.v1.AdminService";
const HEALTH: &str = "grpc.health.v1.Health";
const REFLECTION: &str = "grpc.reflection.v1.ServerReflection";
const REFLECTION_ALPHA: &str = "grpc.reflection.v1alpha.ServerReflection";

/// Answers gRPC calls, whatever carried them. Clones share everything.
pub struct Router<R: Runtime, S: Service> {
    /// The connection's credential cache, if this router serves one connection.
    connection: Option<Arc<ConnectionCache>>,
    frontend: Arc<Frontend<R, S>>,
    operator: Arc<Operator<R, S>>,
    health: Arc<Health<R, S>>,
    reflection: Reflection,
    closing: ShutdownSignal,
}

impl<R: Runtime, S: Service> Clone for Router<R, S> {
    fn clone(&self) -> Self {
        Self {
            connection: self.connection.clone(),
            frontend: self.frontend.clone(),
            operator: self.operator.clone(),
            health: self.health.clone(),
            reflection: self.reflection.clone(),
            closing: self.closing.clone(),
        }
    }
}

impl<R: Runtime, S: Service> Router<R, S> {
    /// A router for the services of one node. `serve_router` serves it on a socket; other transports, such as the HTTP
    /// API, call [`Self::handle`].
    pub fn new(service: S, config: Config) -> Self {
        let closing = ShutdownSignal::default();
        let frontend = Arc::new(Frontend::new(service, config, closing.clone()));
        let operator = Arc::new(Operator::new(frontend.clone()));
        let health = Arc::new(Health::new(frontend.clone(), closing.clone()));
        Self {
            connection: None,
            frontend,
            operator,
            health,
            reflection: Reflection::default(),
            closing,
        }
    }

    /// A router for one client's connection, which caches that client's credentials.
    #[must_use]
    pub fn of_connection(&self, client: SocketAddr) -> Self {
        Self {
            connection: Some(Arc::new(ConnectionCache::new(client))),
            ..self.clone()
        }
    }

    /// The node's shares of memory.
    #[must_use]
    pub fn resources(&self) -> &Resources {
        &self.config().resources
    }

    pub(crate) fn config(&self) -> &Config {
        &self.frontend.config
    }

    /// The signal that begins when `serve_router` is told to stop.
    pub(crate) fn closing(&self) -> &ShutdownSignal {
        &self.closing
    }

    /// Writes an audit line for a request that another transport has denied before it became a call.
    pub fn audit_denial(&self, denial: Denial<'_>) {
        self.frontend.audit_denial(denial);
    }

    /// Answers a request on one of the HTTP routes of Nexus. Dropping the future cancels it.
    pub async fn handle_nexus(
        &self,
        route: Route,
        head: http::request::Parts,
        body: impl LazyBody,
    ) -> Response<bytes::Bytes> {
        self.frontend.handle_nexus(route, head, body).await
    }

    /// Answers one call. Dropping the future cancels the call.
    pub fn handle(&self, request: Request<Body>) -> impl Future<Output = Response<Body>> + Send {
        match self.intercepted_method(&request) {
            Some(name) => Either::Left(self.intercept(name, request)),
            None => Either::Right(self.serve(request)),
        }
    }

    /// The names of the service and the method, if there are interceptors and they are to see this request.
    fn intercepted_method(&self, request: &Request<Body>) -> Option<(String, String)> {
        if self.config().interceptors.is_empty() {
            return None;
        }

        let (service, method) = request.uri().path().strip_prefix('/')?.split_once('/')?;
        let is_intercepted = service.starts_with("temporal.api.") && is_grpc(request.headers());
        is_intercepted.then(|| (service.into(), method.into()))
    }

    /// Answers a call by way of the interceptors, with [`Self::serve`] behind them.
    fn intercept(&self, name: (String, String), request: Request<Body>) -> ResponseFuture {
        let (service, method) = &name;
        let size_max = self.size_max(service, method, self.frontend.service.feature_level());

        let router = self.clone();
        let server = Arc::new(move |request| {
            let router = router.clone();
            async move { router.serve(request).await }.boxed()
        });

        interceptor::intercept(
            self.config().interceptors.clone(),
            server,
            name,
            request,
            size_max,
        )
        .boxed()
    }

    /// Answers a call within its caller's deadline, without interceptors.
    async fn serve(&self, request: Request<Body>) -> Response<Body> {
        if !is_grpc(request.headers()) {
            return not_grpc();
        }

        let path = request.uri().path().to_string();
        let Some((service, method)) = path.strip_prefix('/').and_then(|path| path.split_once('/'))
        else {
            return response(Status::unimplemented(format!(
                "malformed method name: \"{path}\""
            )));
        };

        let budget = Budget::of(request.headers());
        let size_max = self.size_max(service, method, self.frontend.service.feature_level());
        let work = self.dispatch(service, method, request, budget, size_max);
        let answer = match budget.0 {
            Some(timeout) => either(work, R::sleep(timeout)).await,
            None => Some(work.await),
        };

        match answer {
            Some(answer) => {
                // Whether the cluster's feature level keeps the size limit below what the newest level would allow.
                let is_held_down = || size_max < self.size_max(service, method, features::NEWEST);
                translate(answer, size_max, is_held_down)
            }
            None => response(Status::deadline_exceeded("context deadline exceeded")),
        }
    }

    /// Authenticates the caller, and passes the call to its method's handler. `budget` is the caller's timeout, if it
    /// has one, and `size_max` the size limit of the request.
    async fn dispatch(
        &self,
        service: &str,
        method: &str,
        mut request: Request<Body>,
        budget: Budget,
        size_max: usize,
    ) -> Response<Body> {
        if let Err(refusal) = self
            .frontend
            .authenticate(service, method, &mut request, self.connection.as_deref())
            .await
        {
            return status_of(&refusal).into_http();
        }

        // As in grpc-go, an answer is compressed only for a client that sends compressed requests.
        let is_request_compressed = request
            .headers()
            .get("grpc-encoding")
            .is_some_and(|encoding| encoding == "gzip");
        let compress = is_request_compressed && self.config().compress_responses;

        let workflow_method =
            find(Frontend::METHODS, method).filter(|_| service == WORKFLOW_SERVICE);
        // This counts the call against the node's memory limits. The request's share is freed when it is dropped.
        let memory = CallMemory::new(
            self.resources(),
            workflow_method.map(|method| &method.policy),
            request.headers(),
            R::wall_clock,
        );
        let Some(workflow_method) = workflow_method else {
            // This future is boxed, so that it does not enlarge the future of every call of WorkflowService.
            return self
                .call_other(
                    service,
                    method,
                    Exchange {
                        request,
                        size_max,
                        compress,
                        memory,
                    },
                )
                .boxed()
                .await;
        };

        // Starts and signals get a handle to the node that sheds them before their deadline. While the node is at its
        // concurrency limit for their namespace, they also wait for a turn before they are decoded.
        let frontend = match pre_decode::with_deadline(&self.frontend.service, method, budget) {
            Some(service) => Arc::new(self.frontend.with_service(service)),
            None => self.frontend.clone(),
        };
        if let Some(turn) = pre_decode::wait_of(&self.frontend.service, method, &request, budget) {
            match Box::pin(pre_decode::wait(turn, request)).await {
                Ok(admitted) => request = admitted,
                Err(refusal) => return status_of(&refusal).into_http(),
            }
        }

        Exchange {
            request,
            size_max,
            compress,
            memory,
        }
        .unary(&|request| frontend.call(workflow_method, request).boxed())
        .await
    }

    /// Answers a call that has no handler in WorkflowService.
    async fn call_other(
        &self,
        service: &str,
        method: &str,
        exchange: Exchange<'_>,
    ) -> Response<Body> {
        let admin = Admin(self.frontend.clone());
        match (service, method) {
            (OPERATOR_SERVICE, _) => match find(Operator::METHODS, method) {
                Some(handler) => {
                    exchange
                        .unary(&|request| self.operator.call(handler, request).boxed())
                        .await
                }
                None => not_served(service, method, exchange).await,
            },
            (ADMIN_SERVICE, "CreateBackup") => {
                exchange
                    .server_streaming(&|request| admin.send_backup(request).boxed())
                    .await
            }
            (ADMIN_SERVICE, _) => match find(Admin::METHODS, method) {
                Some(handler) => {
                    exchange
                        .unary(&|request| admin.call(handler, request).boxed())
                        .await
                }
                None => not_served(service, method, exchange).await,
            },
            (HEALTH, "Check") => {
                exchange
                    .unary(&|request| at_once(self.health.check(request)))
                    .await
            }
            (HEALTH, "Watch") => {
                exchange
                    .server_streaming(&|request| at_once(self.health.watch(request)))
                    .await
            }
            (REFLECTION | REFLECTION_ALPHA, "ServerReflectionInfo") => {
                reflect(service, self.reflection.clone(), exchange.request).await
            }
            (WORKFLOW_SERVICE | HEALTH | REFLECTION | REFLECTION_ALPHA, _) => {
                not_served(service, method, exchange).await
            }
            _ => response(Status::unimplemented(format!("unknown service {service}"))),
        }
    }

    /// The largest request of a method at a feature level, in bytes.
    fn size_max(&self, service: &str, method: &str, level: u32) -> usize {
        match (service, method) {
            // A whole history comes in one request. Its caller is authenticated before it is read.
            (ADMIN_SERVICE, "ImportCopy" | "ImportWorkflow") => {
                IMPORT_SIZE_MAX + GRPC_MESSAGE_SIZE_MAX
            }
            _ if methods::needs_nothing(service, method) => ANONYMOUS_MESSAGE_SIZE_MAX,
            (WORKFLOW_SERVICE, _) => message_size::largest(self.config(), method, level),
            _ => GRPC_MESSAGE_SIZE_MAX,
        }
    }
}

type ResponseFuture = BoxFuture<'static, Response<Body>>;

/// Answers a call of either version of the reflection service.
fn reflect(service: &str, reflection: Reflection, request: Request<Body>) -> ResponseFuture {
    let call = match service {
        REFLECTION => ServerReflectionServer::new(reflection).call(request),
        _ => reflection_alpha::ServerReflectionServer::new(reflection).call(request),
    };
    call.map(|Ok(response)| response).boxed()
}

/// Refuses a method without a handler. If the API has the method, its request is read first, and the error may say why
/// it is not served.
async fn not_served(service: &str, method: &str, exchange: Exchange<'_>) -> Response<Body> {
    if methods::needs(service, method).is_none() {
        return response(Status::unimplemented(format!(
            "unknown method {method} for service {service}"
        )));
    }
    exchange
        .unary(&|request| at_once(Err(unimplemented::status(method, request.into_inner()))))
        .await
}

/// Whether the content type is `application/grpc`, perhaps with a suffix such as `+proto` or with parameters.
fn is_grpc(headers: &HeaderMap) -> bool {
    let kind = headers
        .get(http::header::CONTENT_TYPE)
        .and_then(|value| value.to_str().ok());
    kind.is_some_and(|kind| {
        kind.strip_prefix("application/grpc")
            .is_some_and(|rest| rest.is_empty() || rest.starts_with(['+', ';']))
    })
}

/// The plain HTTP response for a request that is not gRPC.
fn not_grpc() -> Response<Body> {
    let text = "This port speaks gRPC only\n";
    let body = http_body_util::Full::new(bytes::Bytes::from_static(text.as_bytes()));

    let mut answer = Response::new(Body::new(body));
    *answer.status_mut() = StatusCode::UNSUPPORTED_MEDIA_TYPE;
    answer.headers_mut().insert(
        http::header::CONTENT_TYPE,
        HeaderValue::from_static("text/plain"),
    );
    answer
}

/// Gives errors of the gRPC library the texts that Temporal's clients know. Any other response is returned as it is.
///
/// `limit` is the size limit of the request. `is_held_down` says whether it is lower than configured until the cluster
/// reaches a higher feature level; an error about the size then says so.
fn translate(
    answer: Response<Body>,
    limit: usize,
    is_held_down: impl Fn() -> bool,
) -> Response<Body> {
    let Some(status) = Status::from_header_map(answer.headers()) else {
        return answer;
    };

    let text = status.message();
    let too_large = |text: String| {
        let text = if is_held_down() {
            format!("{text}. {}", message_size::needs_level())
        } else {
            text
        };
        response(Status::resource_exhausted(text))
    };

    match status.code() {
        Code::OutOfRange if text.contains("decoded message length too large") => {
            // The library's text has the size as "found 123 bytes".
            let size = text
                .split_once("found ")
                .and_then(|(_, rest)| rest.split(' ').next())
                .unwrap_or_default();
            too_large(message_size::too_large(size, limit))
        }
        Code::ResourceExhausted if text.starts_with("Error decompressing: size limit") => {
            too_large(format!(
                "grpc: received message after decompression larger than max {limit}"
            ))
        }
        Code::Internal if text.starts_with("failed to decode Protobuf message") => response(
            Status::internal(format!("grpc: error unmarshalling request: {text}")),
        ),
        _ => answer,
    }
}
