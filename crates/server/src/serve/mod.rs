//! One server from start to stop: bind the sockets, open the data and the node, start the services, and stop them.
//!
//! The socket comes first, so that a port in use leaves the data untouched, and clients that connect while a
//! single node starts wait in its queue. A stop is bounded: what does not end in time is left to the next start, which recovers
//! from a crash anyway.

pub mod addresses;
pub mod admin_socket;
mod apply_failpoint;
pub mod audit;
pub mod auth;
mod certificates;
pub mod declarations;
pub mod dynamic_config;
mod error;
pub mod flags;
mod hangup;
pub mod http;
mod join_cluster;
mod memory_pressure;
pub mod nexus;
mod open_files;
pub mod ops;
pub mod reload;
pub mod settings;
pub mod settings_file;
pub mod signals;
mod sockets;
mod supervisor;
pub mod test_server;
pub mod tls;
pub mod ui;
pub mod web_login;

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use mainstay_base::{Failpoint, features};
use mainstay_frontend as frontend;
use mainstay_node::service::ArchivalService;
use mainstay_node::{Config, DRAIN_TIMEOUT, FeatureLevel, NexusConfig, Service};
use mainstay_node_tokio::{Node, Router};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::data_dir::clock_file::ClockFile;
use crate::data_dir::{DataDirError, DataDirectory, Identity, new_cluster_id, new_node_id, stores};
use crate::{output, telemetry};
use admin_socket::AdminSocket;
use certificates::{AdvertisedNode, CertificateReloader};
pub use error::{BindError, ServeError, not_bound};
use ops::Ops;
use settings::{ClusterSettings, Settings};
use signals::{stop_requested, stop_signal};
use sockets::Sockets;
use supervisor::Supervisor;

/// How long tasks and threads may take to end after the node has stopped.
const RUNTIME_SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs a server until SIGINT or SIGTERM.
pub fn run(settings: Settings) -> Result<(), ServeError> {
    let node_name = settings
        .cluster
        .as_ref()
        .map(|cluster| cluster.name.as_str());
    telemetry::start(&settings.log, node_name);
    for remark in &settings.remarks {
        tracing::info!("{remark}");
    }
    for warning in &settings.warnings {
        tracing::warn!(component = "settings", "{warning}");
    }

    let stress_sleeps = mainstay_runtime_tokio::enable_sleeps_from_environment()
        .map_err(|reason| ServeError::StressSleeps { reason })?;
    if let Some(one_in) = stress_sleeps {
        tracing::warn!("a stress test makes one in {one_in} locks and polls of tasks sleep");
    }

    let mut runtime = TokioRuntime::new(settings.worker_threads);
    let outcome = runtime.block_on(serve(settings));
    drop_with_timeout(runtime);

    // Now the stores are closed, and a temporary directory can be removed.
    outcome.map(DataDirectory::close)
}

/// Drops the runtime on another thread, since the drop waits without a limit for tasks that block.
fn drop_with_timeout(runtime: TokioRuntime) {
    let (dropped_sender, dropped) = mpsc::channel();
    thread::spawn(move || {
        drop(runtime);
        let _ = dropped_sender.send(());
    });

    let _ = dropped.recv_timeout(RUNTIME_SHUTDOWN_TIMEOUT);
}

/// Prints a labelled line of the startup banner on stdout. The server runs on if stdout is closed.
fn announce(label: &str, value: impl Display) {
    let _unread = output::write(format_args!("{label} {value}\n"));
}

/// Serves until a stop is requested. Returns the data directory, for the caller to close once the runtime is gone.
async fn serve(settings: Settings) -> Result<DataDirectory, ServeError> {
    let supervisor = Supervisor::of_process();
    settings.reload.start(&settings)?;
    let stop = stop_signal(settings.stop_with_stdin).map_err(ServeError::Signals)?;

    let (sockets, grpc) = Sockets::bind(&settings, &stop).await?;
    memory_pressure::watch(settings.memory, sockets.resources.clone())?;

    let data = open_data(&settings)?;
    let node = open_node(&settings, &data, &sockets, &supervisor, &stop).await?;
    let listener = sockets.listen(grpc)?;

    let open_store =
        |address: &str| mainstay_backup_store::open(address, &|name| std::env::var(name).ok());
    let (archival, archiving) =
        mainstay_node_tokio::archive(node.clone(), Arc::new(open_store)).await;
    let archiving = TokioRuntime::spawn_joinable("archiver", archiving);

    report_ready(&settings, &sockets, &node, &supervisor);
    let services = Services::start(&settings, sockets, &data, node, archival, archiving, &stop)?;

    let shutdown = async move {
        stop_requested(stop).await;
        supervisor.stopping();
    };
    mainstay_node_tokio::serve(listener, services.router.clone(), Box::pin(shutdown)).await;

    services.stop().await;
    Ok(data)
}

/// Opens the stores and starts the node on them.
async fn open_node(
    settings: &Settings,
    data: &DataDirectory,
    sockets: &Sockets,
    supervisor: &Supervisor,
    stop: &watch::Receiver<bool>,
) -> Result<Node, ServeError> {
    let opened = stores::open(data, sockets.resources.memory)?;
    let stores = opened.stores.clone();
    // `evidence` is where the node keeps its alarms, and checkpoints of replicas that are rebuilt.
    let config = Config {
        evidence: opened.evidence(data),
        audit: sockets.callers.audit.clone(),
        ..node_config(settings, data, sockets)
    };
    let level = Arc::clone(&config.level);

    CertificateReloader {
        ports: sockets.ports.clone(),
        advertised: settings.cluster.as_ref().and_then(|cluster| {
            Some(AdvertisedNode {
                name: cluster.name.clone(),
                host: cluster.advertised_host()?.to_owned(),
            })
        }),
        reminders: settings.reminders.clone(),
        remarks: config.remarks.clone(),
    }
    .start(&settings.reload);

    let started = match &settings.cluster {
        None => {
            let node = mainstay_node_tokio::start(config, stores).await;
            node.map_err(|source| ServeError::NodeNotStarted {
                data: data.path().to_owned(),
                source: Box::new(source),
            })?
        }
        Some(cluster) => {
            // Report readiness before joining: the operator may start the other nodes only once this one is ready.
            supervisor.ready("looks for the other nodes");

            let address = advertised(cluster, sockets.address);
            let joined = join_cluster::start(
                cluster,
                address,
                data,
                stores,
                config,
                sockets.ports.peers.clone(),
            );
            tokio::select! {
                biased;
                () = stop_requested(stop.clone()) => return Err(ServeError::StoppedWhileJoining),
                joined = joined => joined?,
            }
        }
    };

    // The start proves that the two stores belong together. Record that, so that a lost end of the log is detected.
    // From here on the node owns the stores, and closes them.
    opened.started(level);
    Ok(started)
}

/// Prints the addresses, and tells the probes, the log and the supervisor that the node has started.
fn report_ready(settings: &Settings, sockets: &Sockets, node: &Node, supervisor: &Supervisor) {
    let address = sockets.address;
    announce("Temporal Server: ", address);
    if let Some(socket) = &sockets.ui {
        announce("Temporal UI:     ", socket.address());
    }
    if let Some(ops) = &sockets.ops {
        ops.watch(node.clone());
        announce(
            "Temporal Metrics:",
            format_args!("{}://{}/metrics", scheme(&sockets.ports.ops), ops.address()),
        );
    }
    if cfg!(debug_assertions) {
        announce(
            "Build:           ",
            "development, not for measuring; `cargo xtask bench` uses a release build",
        );
    }

    if settings.requires_auth && Service::access(node).keys.is_empty() {
        let path = settings
            .data
            .as_deref()
            .unwrap_or(Path::new("DIRECTORY"))
            .display();
        tracing::warn!(
            "authentication is required, and there is no API key yet; create the first one on this machine: \
             mainstay auth key create admin --grant cluster:admin --no-expiry --data-dir {path}"
        );
    }

    tracing::info!(%address, cluster = Service::cluster_id(node), "ready");
    supervisor.ready(&format!("serves on {address}"));
}

/// A started node, and what runs on top of it besides the gRPC listener.
struct Services {
    node: Node,
    router: Router,
    archiving: JoinHandle<()>,
    http: Option<JoinHandle<()>>,
    ui: Option<JoinHandle<()>>,
    ops: Option<Ops>,
    _admin_socket: AdminSocket,
}

impl Services {
    /// Builds the frontend's router, and serves it on the admin socket, the HTTP API and the web interface.
    fn start(
        settings: &Settings,
        sockets: Sockets,
        data: &DataDirectory,
        node: Node,
        archival: Arc<dyn ArchivalService>,
        archiving: JoinHandle<()>,
        stop: &watch::Receiver<bool>,
    ) -> Result<Self, ServeError> {
        let chaos = test_server::chaos(
            settings.chaos,
            settings.test_run.as_deref(),
            settings.data.is_some(),
        )?;
        let config = frontend::Config {
            interceptors: chaos.into_iter().collect(),
            archival: Some(archival),
            ..frontend_config(settings, &sockets)
        };
        let router = Router::new(node.clone(), config);

        let Sockets {
            callers,
            limits,
            http,
            ui,
            ops,
            ..
        } = sockets;
        let admin_socket = AdminSocket::serve(data.path(), router.clone(), stop.clone());
        if let Some(ops) = &ops {
            ops.authorize_with(router.clone());
        }
        let http = http.map(|http| http.spawn(router.clone(), stop_requested(stop.clone())));
        let ui = match ui {
            Some(socket) => {
                let login = socket.web_login(node.clone(), callers, settings.tls.tls_outside)?;
                Some(socket.serve(
                    router.clone(),
                    login,
                    limits.ui,
                    stop_requested(stop.clone()),
                ))
            }
            None => None,
        };

        Ok(Self {
            node,
            router,
            archiving,
            http,
            ui,
            ops,
            _admin_socket: admin_socket,
        })
    }

    /// Stops everything, after the gRPC calls have drained. The probes answer until the node has stopped.
    async fn stop(self) {
        drop(self.router);
        if let Some(http) = self.http {
            // It stops by itself, with the same time limit as the gRPC calls.
            let _ = http.await;
        }
        if let Some(ui) = self.ui {
            ui.abort();
        }
        self.archiving.abort();

        self.node.shut_down().await;
        if let Some(ops) = self.ops {
            ops.close().await;
        }
    }
}

/// The frontend's configuration: the addresses that it reports to clients, authentication, and the live settings.
fn frontend_config(settings: &Settings, sockets: &Sockets) -> frontend::Config {
    let address = sockets.address;

    frontend::Config {
        resources: sockets.resources.clone(),
        shutdown_timeout: DRAIN_TIMEOUT.get(),
        address: settings.cluster.as_ref().map_or_else(
            || address.to_string(),
            |cluster| advertised(cluster, address),
        ),
        ui_address: sockets
            .ui
            .as_ref()
            .map(|socket| socket.address())
            .unwrap_or_default(),
        http_address: sockets
            .http
            .as_ref()
            .map(|http| http.address().to_string())
            .unwrap_or_default(),
        slow_call: settings.reload.slow_call.clone(),
        traced_per_second: settings.log.traced_per_second,
        auth: sockets.callers.clone(),
        ..settings.reload.tuning.frontend()
    }
}

/// The URL scheme of a port: `https` if it has TLS.
fn scheme(port: &Port) -> &'static str {
    if port.server().is_some() {
        "https"
    } else {
        "http"
    }
}

/// The address at which clients reach this node, as shown to other nodes and to users.
fn advertised(cluster: &ClusterSettings, listen: SocketAddr) -> String {
    match &cluster.advertise {
        Some((host, _)) => format!("{host}:{}", listen.port()),
        None => listen.to_string(),
    }
}

/// Opens the data directory, or creates a temporary one. The identity that is built here applies only to a new directory.
fn open_data(settings: &Settings) -> Result<DataDirectory, DataDirError> {
    let Settings {
        shards, replicas, ..
    } = *settings;
    // A single node begins at the newest feature level. A node of a cluster begins at the first, since a new cluster
    // takes the newest level that its founders know.
    let level = if settings.cluster.is_none() {
        features::NEWEST
    } else {
        features::FIRST
    };

    let single_node = Identity {
        level,
        cluster_id: new_cluster_id(),
        node_id: 1,
        shards,
        replicas,
        ..Identity::default()
    };
    let identity = match &settings.cluster {
        None => single_node,
        // The cluster's id is known only once the node has founded or joined it.
        Some(cluster) => Identity {
            cluster_id: String::new(),
            node_id: new_node_id(),
            name: cluster.name.clone(),
            ..single_node
        },
    };

    match &settings.data {
        Some(path) => DataDirectory::open(path, &identity),
        None => DataDirectory::temporary(&identity.cluster_id, &identity),
    }
}

/// How other servers reach the HTTP API. None if there is none, or if it listens on all addresses and none is advertised.
fn http_origin(settings: &Settings, sockets: &Sockets) -> Option<String> {
    let listen = sockets.http.as_ref()?.address();
    let address = match settings
        .cluster
        .as_ref()
        .filter(|cluster| cluster.advertise.is_some())
    {
        Some(cluster) => advertised(cluster, listen),
        None if listen.ip().is_unspecified() => return None,
        None => listen.to_string(),
    };
    Some(format!("{}://{address}", scheme(&sockets.ports.http)))
}

/// The node's configuration, from the settings and the identity of the data directory.
fn node_config(settings: &Settings, data: &DataDirectory, sockets: &Sockets) -> Config {
    let identity = data.identity();

    // With `awaits_promotion_check`, the node is held until its archiver has checked that no standby cluster was
    // promoted in its place. `own_origin` is how other servers reach its HTTP port, if they can.
    Config {
        cluster_id: identity.cluster_id.clone(),
        level: Arc::new(FeatureLevel::new(
            env!("CARGO_PKG_VERSION"),
            features::NEWEST,
            identity.level,
            data.record(),
        )),
        clock_history: Arc::new(ClockFile::new(data.path())),
        shards: identity.shards,
        scaling: settings.scaling.into(),
        budget: settings.budget,
        namespaces: settings.declared.namespaces.clone(),
        for_registered: settings.declared.for_registered.clone(),
        limits: settings.reload.tuning.limits.clone(),
        namespace_limits: settings.reload.tuning.overrides.limits.clone(),
        deployments: settings.reload.tuning.deployments.clone(),
        nexus: NexusConfig {
            settings: settings.reload.tuning.nexus.clone(),
            http_client: Some(settings.nexus_client.clone()),
            own_origin: http_origin(settings, sockets),
        },
        resources: sockets.resources.clone(),
        awaits_promotion_check: true,
        failpoint: failpoint(),
        apply_failpoint: apply_failpoint::from_environment(),
        ..Config::default()
    }
}

/// Tests make the engine panic for the workflow id in `TEST_ENGINE_FAILPOINT`. A release build does not read it.
pub fn failpoint() -> Failpoint {
    let failpoint = Failpoint::default();
    #[cfg(debug_assertions)]
    failpoint.set(std::env::var("TEST_ENGINE_FAILPOINT").ok());
    failpoint
}
