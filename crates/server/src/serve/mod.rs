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
pub mod dynamic_config;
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
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use mainstay_base::{Failpoint, features};
use mainstay_frontend as frontend;
use mainstay_node::service::ArchivalService;
use mainstay_node::{Config, DRAIN_TIMEOUT, FeatureLevel, NexusConfig, Service, StartError};
use mainstay_node_tokio::{Node, Router};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::data_dir::clock_file::ClockFile;
use crate::data_dir::{DataDirectory, Identity, new_cluster_id, new_node_id, stores};
use crate::{Failure, output, processes, telemetry};
use admin_socket::AdminSocket;
use certificates::CertificateReloader;
use ops::Ops;
use settings::{ClusterSettings, Settings};
use signals::{stop_requested, stop_signal};
use sockets::Sockets;
use supervisor::Supervisor;

/// How long tasks and threads may take to end after the node has stopped.
const REST: Duration = Duration::from_millis(500);

/// Runs a server until SIGINT or SIGTERM.
pub fn run(settings: Settings) -> Result<(), Failure> {
    telemetry::start(
        &settings.log,
        settings
            .cluster
            .as_ref()
            .map(|cluster| cluster.name.as_str()),
    );
    settings
        .remarks
        .iter()
        .for_each(|remark| tracing::info!("{remark}"));
    settings
        .warnings
        .iter()
        .for_each(|warning| tracing::warn!(component = "settings", "{warning}"));

    if let Some(one_in) = mainstay_runtime_tokio::enable_sleeps_from_environment()? {
        tracing::warn!("a stress test makes one in {one_in} locks and polls of tasks sleep");
    }

    let mut runtime = TokioRuntime::new(settings.worker_threads);
    let outcome = runtime.block_on(serve(settings));
    let (done, wait) = mpsc::channel();
    thread::spawn(move || {
        drop(runtime);
        let _ = done.send(());
    });
    let _ = wait.recv_timeout(REST);
    // Now the stores are closed, and a temporary directory can be removed.
    outcome.map(DataDirectory::close)
}

/// Says on stdout where something is. A server runs on if nobody can read that.
fn announce(what: &str, place: impl Display) {
    let _unread = output::write(format_args!("{what} {place}\n"));
}

/// Returns the data directory when nothing uses it any more.
async fn serve(settings: Settings) -> Result<DataDirectory, Failure> {
    let supervisor = Supervisor::of_process();
    settings.reload.start(&settings)?;
    let stop = stop_signal(settings.stop_with_stdin)
        .map_err(|error| format!("signals cannot be handled: {error}"))?;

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

    let stops = async move {
        stop_requested(stop).await;
        supervisor.stopping();
    };
    mainstay_node_tokio::serve(listener, services.router.clone(), Box::pin(stops)).await;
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
) -> Result<Node, Failure> {
    let opened = stores::open(data, sockets.resources.memory)?;
    let stores = opened.stores.clone();
    let config = Config {
        evidence: opened.evidence(data),
        audit: sockets.callers.audit.clone(),
        ..config(settings, data, sockets)
    };
    let level = Arc::clone(&config.level);
    let named = settings
        .cluster
        .as_ref()
        .and_then(|own| Some((own.name.clone(), own.advertise.as_ref()?.0.clone())));
    let (reminders, remarks) = (settings.reminders.clone(), config.remarks.clone());
    CertificateReloader {
        ports: sockets.ports.clone(),
        named,
        reminders,
        remarks,
    }
    .start(&settings.reload);

    let started = match &settings.cluster {
        None => {
            let node = mainstay_node_tokio::start(config, stores).await;
            node.map_err(|error| not_started(data.path(), &error))?
        }
        Some(cluster) => {
            // Others may be started only after this one, by somebody who waits for it.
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
                () = stop_requested(stop.clone()) => return Err("stopped before the node was part of its cluster".into()),
                joined = joined => joined?,
            }
        }
    };
    // From here on the node owns the stores, and closes them.
    opened.started(level);
    Ok(started)
}

/// Prints the addresses, and tells the probes, the log and the supervisor that the node has started.
fn report_ready(settings: &Settings, sockets: &Sockets, node: &Node, supervisor: &Supervisor) {
    let address = sockets.address;
    announce("Temporal Server: ", address);
    sockets
        .ui
        .iter()
        .for_each(|socket| announce("Temporal UI:     ", socket.address()));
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
    fn start(
        settings: &Settings,
        sockets: Sockets,
        data: &DataDirectory,
        node: Node,
        archival: Arc<dyn ArchivalService>,
        archiving: JoinHandle<()>,
        stop: &watch::Receiver<bool>,
    ) -> Result<Self, Failure> {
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
        ops.iter()
            .for_each(|ops| ops.authorize_with(router.clone()));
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
        self.ui.into_iter().for_each(|pages| pages.abort());
        self.archiving.abort();
        self.node.shut_down().await;
        if let Some(ops) = self.ops {
            ops.close().await;
        }
    }
}

fn frontend_config(settings: &Settings, sockets: &Sockets) -> frontend::Config {
    let (address, callers) = (sockets.address, &sockets.callers);
    frontend::Config {
        resources: sockets.resources.clone(),
        shutdown_timeout: DRAIN_TIMEOUT.get(),
        address: settings
            .cluster
            .as_ref()
            .map_or_else(|| address.to_string(), |own| advertised(own, address)),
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
        auth: callers.clone(),
        ..settings.reload.tuning.frontend()
    }
}

/// The error for a node that does not start on the data that it has.
pub fn not_started(data: &Path, error: &StartError) -> Failure {
    format!(
        "the node does not start: {error}; more about its data: mainstay data check {}",
        data.display()
    )
}

/// How an address of this port begins.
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

/// The error for an address that cannot be bound, with what to do.
pub fn not_bound(address: SocketAddr, error: &io::Error) -> Failure {
    match error.kind() {
        io::ErrorKind::AddrInUse => {
            format!(
                "{address} is in use by {}; stop that, or choose another port",
                processes::holder(address)
            )
        }
        io::ErrorKind::AddrNotAvailable => {
            format!("{address} is not an address of this machine; choose one that is")
        }
        io::ErrorKind::PermissionDenied => {
            format!("this user may not listen on {address}; choose a port above 1023")
        }
        _ => format!("cannot listen on {address}: {error}"),
    }
}

fn open_data(settings: &Settings) -> Result<DataDirectory, Failure> {
    let Settings {
        shards, replicas, ..
    } = *settings;
    // A new cluster begins with the newest level that its founders know.
    let level = if settings.cluster.is_none() {
        features::NEWEST
    } else {
        features::FIRST
    };
    let single = Identity {
        level,
        cluster_id: new_cluster_id(),
        node_id: 1,
        shards,
        replicas,
        ..Identity::default()
    };
    let new = match &settings.cluster {
        None => single,
        Some(cluster) => Identity {
            cluster_id: String::new(),
            node_id: new_node_id(),
            name: cluster.name.clone(),
            ..single
        },
    };
    match &settings.data {
        Some(path) => DataDirectory::open(path, &new),
        None => DataDirectory::temporary(&new.cluster_id, &new),
    }
    .map_err(|error| error.to_string())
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

fn config(settings: &Settings, data: &DataDirectory, sockets: &Sockets) -> Config {
    let identity = data.identity();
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
        namespaces: settings.namespaces.clone(),
        search_attributes: settings.search_attributes.clone(),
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
