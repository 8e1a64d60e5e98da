//! The port of metrics and probes. It opens before the data does, so that a long recovery can be seen, and tells the
//! `ops` crate about the node once there is one.

use std::future::Future;
use std::net::{IpAddr, SocketAddr};
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use clap::{Args, ValueEnum};
use mainstay_frontend::SERVER_VERSION;
use mainstay_http::{Bounds, Socket, serve_with};
use mainstay_node::{Node, Service};
use mainstay_node_tokio::Router;
use mainstay_ops::{Admission, Check, Host, LabelStyle, Readiness, Recorder, Version};
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_shard::METADATA_GROUP;
use mainstay_storage_rocksdb::{allocated_bytes, malloc_bytes};
use mainstay_tls::Port;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tonic::body::Body;
use tonic::codegen::http::header::{AUTHORIZATION, CONTENT_TYPE};
use tonic::codegen::http::{HeaderMap, HeaderValue, Method, Request, StatusCode, Uri};
use tonic::{Code, Status};

use super::{ServeError, not_bound};
use crate::output::is_unprintable;

/// A call that needs the same role as reading metrics.
const READS_THE_CLUSTER: &str = "/temporal.api.operatorservice.v1.OperatorService/ListClusters";
/// The name of the metadata group among the checks of a probe.
const METADATA_CHECK: &str = "metadata";
/// The frontend's message for an unauthenticated caller.
const UNAUTHORIZED: &str = "Request unauthorized.";

/// The process's one recorder, and what it measures. The reference is weak, so that it does not keep the node alive.
static INSTALLED: OnceLock<(Recorder, Weak<Probes>)> = OnceLock::new();

/// Renders the metrics for a caller who is already authorized. `None` if the server records none.
pub(super) async fn metrics() -> Option<String> {
    let (recorder, probes) = INSTALLED.get()?;
    let probes: Arc<Probes> = probes.upgrade()?;
    mainstay_ops::scrape(recorder.clone(), probes).await
}

/// Flags of either start command.
#[derive(Clone, Debug, Default, Args)]
pub struct OpsFlags {
    /// Port of the Prometheus /metrics, /livez, /readyz and /version, on the address of the gRPC API. Default: a free
    /// port for start-dev, disabled for start.
    #[arg(long, value_name = "PORT")]
    pub metrics_port: Option<u16>,
    /// How label values are written in the metrics that have Temporal's names.
    #[arg(long, value_enum, value_name = "STYLE", default_value_t)]
    pub metrics_labels: MetricsLabels,
}

/// The values of `--metrics-labels`.
#[derive(Clone, Copy, Debug, Default, ValueEnum)]
pub enum MetricsLabels {
    /// Names stay as they are.
    #[default]
    Mainstay,
    /// As Temporal's default exporter writes them: night-jobs becomes night_jobs.
    #[allow(clippy::doc_markdown)]
    Temporal,
}

impl OpsFlags {
    /// How the labels of metrics are written.
    pub fn label_style(&self) -> LabelStyle {
        match self.metrics_labels {
            MetricsLabels::Mainstay => LabelStyle::Mainstay,
            MetricsLabels::Temporal => LabelStyle::Temporal,
        }
    }

    /// Where `start-dev` listens.
    pub fn dev(&self, ip: IpAddr) -> Option<SocketAddr> {
        Some(SocketAddr::new(ip, self.metrics_port.unwrap_or(0)))
    }

    /// Where `start` listens, if it does.
    pub fn start(&self, ip: IpAddr) -> Option<SocketAddr> {
        self.metrics_port.map(|port| SocketAddr::new(ip, port))
    }
}

/// The port of metrics and probes, once it is open.
pub struct Ops {
    address: SocketAddr,
    probes: Arc<Probes>,
    served: JoinHandle<()>,
}

impl Ops {
    /// Installs the metrics recorder and starts serving. Metrics from before this call are lost, so call it early.
    pub async fn open(
        listen: SocketAddr,
        labels: LabelStyle,
        connections: usize,
        port: Port,
        requires_auth: bool,
        stop: watch::Receiver<bool>,
    ) -> Result<Self, ServeError> {
        let socket = Socket::bind(listen, port)
            .await
            .map_err(|error| not_bound(listen, error))?;
        let address = socket.local_address().map_err(ServeError::LocalAddress)?;

        let recorder = mainstay_ops::install(labels, is_unprintable)
            .map_err(|reason| ServeError::Recorder { reason })?;
        let probes = Arc::new(Probes {
            requires_auth,
            node: OnceLock::new(),
            router: OnceLock::new(),
            stop,
        });
        // This keeps the recorder for scrapes on the admin socket. `install` succeeds only once, so the cell is empty.
        let _first = INSTALLED.set((recorder.clone(), Arc::downgrade(&probes)));

        let served = TokioRuntime::spawn_joinable(
            "ops listener",
            run(socket, connections, recorder, probes.clone()),
        );
        Ok(Self {
            address,
            probes,
            served,
        })
    }

    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Shows this node's metrics and readiness from now on.
    pub fn watch(&self, node: Node<TokioRuntime>) {
        let _first = self.probes.node.set(node);
    }

    /// From now on the frontend authorizes access to the metrics, if authentication is required.
    pub fn authorize_with(&self, router: Router) {
        let _first = self.probes.router.set(router);
    }

    /// Closes the port and drops the node.
    pub async fn close(self) {
        self.served.abort();
        let _ended = self.served.await;
    }
}

/// Serves metrics and probes until the future is dropped.
pub async fn run(socket: Socket, connections: usize, recorder: Recorder, probes: Arc<dyn Host>) {
    let answers = mainstay_ops::answers(recorder.clone(), probes);
    let bounds = Bounds {
        connections,
        shutdown_timeout: Duration::ZERO,
    };

    tokio::join!(
        serve_with(socket, answers, bounds, std::future::pending()),
        mainstay_ops::keep_up(recorder)
    );
}

/// An empty gRPC call that needs the same role as the metrics, with the caller's `Authorization` header.
fn authorization_probe(headers: &HeaderMap) -> Request<Body> {
    // Five zero bytes are the gRPC frame of an empty message.
    let mut call = Request::new(Body::new("\0\0\0\0\0".to_owned()));
    *call.method_mut() = Method::POST;
    *call.uri_mut() = Uri::from_static(READS_THE_CLUSTER);

    call.headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/grpc"));
    if let Some(credentials) = headers.get(AUTHORIZATION) {
        call.headers_mut()
            .insert(AUTHORIZATION, credentials.clone());
    }
    call
}

/// The state from which probes and metrics are served.
struct Probes {
    /// Whether this node requires authentication, whatever the cluster's setting is.
    requires_auth: bool,
    node: OnceLock<Node<TokioRuntime>>,
    router: OnceLock<Router>,
    stop: watch::Receiver<bool>,
}

impl Probes {
    /// The checks that decide the node's readiness.
    fn checks(&self) -> Vec<Check> {
        let stopping = self
            .stop
            .borrow()
            .then(|| "the server is stopping".to_owned());
        let Some(node) = self.node.get() else {
            let starting =
                "the node has not started yet: it opens its data, recovers, or looks for the others".to_owned();
            return vec![Check {
                name: "node".into(),
                problem: Some(starting),
            }];
        };

        // Each field is a problem, or `None` if there is none. `machine` is about the node's disk and its peer port.
        let readiness = node.own_readiness();
        let check = |name: &str, problem| Check {
            name: name.into(),
            problem,
        };
        vec![
            check("node", stopping.or(readiness.machine)),
            check(METADATA_CHECK, readiness.metadata),
            check("replicas", readiness.replicas),
        ]
    }
}

impl Host for Probes {
    fn measure(&self) {
        if let Some(node) = self.node.get() {
            node.set_gauges(allocated_bytes());
            mainstay_ops::measure_heaps(allocated_bytes(), malloc_bytes());
        }
    }

    fn readiness(&self) -> Pin<Box<dyn Future<Output = Readiness> + Send + '_>> {
        Box::pin(async {
            Readiness {
                checks: self.checks(),
            }
        })
    }

    fn groups(&self) -> Vec<Check> {
        let groups = self.node.get().map(Node::readiness).unwrap_or_default();
        let checks = groups.into_iter().map(|group| Check {
            name: match group.group {
                METADATA_GROUP => METADATA_CHECK.to_owned(),
                shard => format!("shard {shard}"),
            },
            problem: group.problem,
        });
        checks.collect()
    }

    /// Authorizes a scrape of the metrics by its `Authorization` header. Unless a flag or the cluster's access settings
    /// require authentication, every scrape is admitted.
    fn admit<'a>(&'a self, headers: &'a HeaderMap) -> Admission<'a> {
        let is_enforced = self
            .node
            .get()
            .is_some_and(|node| Service::access(node).settings.enforced);
        if !self.requires_auth && !is_enforced {
            return Box::pin(async { Ok(()) });
        }

        let Some(router) = self.router.get().cloned() else {
            let reason = "callers cannot be authenticated yet: the node has not started".to_owned();
            return Box::pin(async { Err((StatusCode::SERVICE_UNAVAILABLE, reason)) });
        };

        // The frontend decides, so that the metrics obey the same keys and rules as the API.
        let call = authorization_probe(headers);
        Box::pin(async move {
            let answer = router.handle(call).await;
            let Some(refusal) = Status::from_header_map(answer.headers()) else {
                return Ok(());
            };

            let status = match refusal.code() {
                Code::Ok => return Ok(()),
                // Only authenticated callers are told a reason.
                Code::PermissionDenied if refusal.message() == UNAUTHORIZED => {
                    StatusCode::UNAUTHORIZED
                }
                Code::PermissionDenied => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            Err((status, refusal.message().to_owned()))
        })
    }

    fn version(&self) -> Version {
        Version {
            version: env!("CARGO_PKG_VERSION"),
            server_version: SERVER_VERSION,
        }
    }
}
