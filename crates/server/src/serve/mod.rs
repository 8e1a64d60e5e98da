//! One server from start to stop: socket, data directory, stores, node, frontend; and back in the opposite order.
//!
//! The socket comes first, so that a port in use leaves the data untouched, and clients that connect while the node starts wait
//! in its queue. A stop is bounded: what does not end in time is left to the next start, which recovers from a crash anyway.

pub mod admin_socket;
mod archiving;
pub mod audit;
pub mod callers;
mod certificates;
mod clock_file;
pub mod data_directory;
pub mod dynamic_config;
mod hangup;
pub mod http;
mod join_cluster;
pub mod new_directory;
mod open_files;
pub mod ops;
mod release_record;
pub mod reload;
pub mod settings;
pub mod stores;
mod supervisor;
pub mod tls;
mod ui;
pub mod web_login;

use std::fmt::Display;
use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use mainstay_base::{Failpoint, RunId, features};
use mainstay_frontend as frontend;
use mainstay_frontend::callers::Callers;
use mainstay_node::{Config, FeatureLevel, Service, StartError};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_tls::Port;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::watch;

use crate::{Failure, output, processes, telemetry};
use certificates::Keeper;
use data_directory::{DataDirectory, Identity};
use http::Http;
use ops::Ops;
use settings::{ClusterSettings, Settings};
use supervisor::Supervisor;
use tls::Ports;

/// How long calls in progress may go on after a stop was asked for.
const DRAIN: Duration = Duration::from_secs(2);
/// How long the node may take to stop after them.
const NODE_STOP: Duration = Duration::from_secs(2);
/// How long tasks and threads may take to end after that.
const REST: Duration = Duration::from_millis(500);

/// Runs a server until SIGINT or SIGTERM.
pub fn run(settings: Settings) -> Result<(), Failure> {
    telemetry::start(&settings.log, settings.cluster.as_ref().map(|cluster| cluster.name.as_str()));
    settings.remarks.iter().for_each(|remark| tracing::info!("{remark}"));
    let mut runtime = TokioRuntime::new(workers());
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

fn workers() -> usize {
    thread::available_parallelism().map_or(2, usize::from).clamp(2, 8)
}

/// Says on stdout where something is. A server runs on if nobody can read that.
fn announce(what: &str, place: impl Display) {
    let _unread = output::write(format_args!("{what} {place}\n"));
}

/// Returns the data directory when nothing uses it any more.
async fn serve(settings: Settings) -> Result<DataDirectory, Failure> {
    let supervisor = Supervisor::of_process();
    settings.reload.start(&settings);
    let places = open_files::share(settings.http.is_some(), settings.ui.is_some());
    let stop = stop_signal(settings.stop_with_stdin).map_err(|error| format!("signals cannot be handled: {error}"))?;
    let ports = Ports::open(&settings.tls)?;
    let name = settings.cluster.as_ref().map_or("", |own| &own.name);
    let callers = callers::open(&settings.callers, name, &settings.reload)?;
    let callers = Callers { are_asked: callers.are_asked || settings.asks_callers, ..callers };
    let listener = TokioRuntime::bind(settings.listen).await.map_err(|error| not_bound(settings.listen, &error))?;
    let listener = listener.bounded(places.grpc).expecting(ports.api.clone());
    let address = TokioRuntime::local_address(&listener).map_err(|error| error.to_string())?;
    let http = match &settings.http {
        Some(http) => Some(Http::bind(http, places.http, ports.http.clone()).await?),
        None => None,
    };
    let ui_socket = match &settings.ui {
        Some(ui) => Some(ui.bind(ports.pages.clone()).await?),
        None => None,
    };
    let ops = match settings.ops {
        Some(listen) => {
            Some(Ops::open(listen, places.ops, (ports.ops.clone(), settings.asks_callers), stop.clone()).await?)
        }
        None => None,
    };
    let data = open_data(&settings)?;
    let opened = stores::open(&data)?;
    let stores = opened.stores.clone();
    let config = config(&settings, &data);
    let named = settings.cluster.as_ref().and_then(|own| Some((own.name.clone(), own.advertise.as_ref()?.0.clone())));
    let (reminders, remarks) = (settings.reminders.clone(), config.remarks.clone());
    Keeper { ports: ports.clone(), named, reminders, remarks }.start(&settings.reload);
    // In a cluster, `_forming` answers the greetings of other nodes for as long as the node runs.
    let (listener, node, _forming) = match &settings.cluster {
        None => {
            let node = mainstay_node_tokio::start(config, stores).await;
            (listener, node.map_err(|error| not_started(data.path(), &error))?, None)
        }
        Some(cluster) => {
            // Until this node is part of the cluster, clients should connect to the others instead of waiting here.
            drop(listener);
            // Others may be started only after this one, by somebody who waits for it.
            supervisor.ready("looks for the other nodes");
            let told = advertised(cluster, address);
            tokio::select! {
                biased;
                () = asked(stop.clone()) => return Err("stopped before the node was part of its cluster".into()),
                started = join_cluster::start(cluster, told, &data, stores, (config, ports.peers.clone())) => {
                    let (node, forming) = started?;
                    let listener = TokioRuntime::bind(address).await.map_err(|error| not_bound(address, &error))?;
                    (listener.bounded(places.grpc).expecting(ports.api.clone()), node, Some(forming))
                }
            }
        }
    };

    opened.started();
    // The node closes the stores.
    drop(opened);

    announce("Temporal Server: ", address);
    ui_socket.iter().for_each(|socket| announce("Temporal UI:     ", socket.address()));
    if let Some(ops) = &ops {
        ops.watch(node.clone());
        announce("Temporal Metrics:", format_args!("{}://{}/metrics", scheme(&ports.ops), ops.address()));
    }
    if settings.asks_callers && Service::access(&node).keys.is_empty() {
        let path = settings.data.as_deref().unwrap_or(Path::new("DIRECTORY")).display();
        tracing::warn!(
            "callers must prove who they are, and there is no API key yet; make the first one on this machine: \
             mainstay auth key create admin --grant cluster:admin --no-expiry --data-dir {path}"
        );
    }
    tracing::info!(%address, cluster = Service::cluster_id(&node), "ready");
    supervisor.ready(&format!("serves on {address}"));

    let archiving = archiving::start(node.clone());
    let tuning = settings.reload.tuning.clone();
    let limits = frontend::Config {
        shutdown_timeout: DRAIN,
        address: settings.cluster.as_ref().map_or_else(|| address.to_string(), |own| advertised(own, address)),
        ui_address: ui_socket.as_ref().map(|socket| socket.address()).unwrap_or_default(),
        http_address: http.as_ref().map(|http| http.address().to_string()).unwrap_or_default(),
        limits: tuning.limits,
        workflow_pause: tuning.workflow_pause,
        namespace_rps: tuning.namespace_rps,
        deployments: tuning.deployments,
        slow_call: settings.reload.slow_call.clone(),
        traced_per_second: settings.log.traced_per_second,
        callers: callers.clone(),
        ..frontend::Config::default()
    };
    let router = frontend::Router::<TokioRuntime, _>::new(node.clone(), limits);
    let _operators = admin_socket::AdminSocket::serve(data.path(), router.clone(), stop.clone());
    ops.iter().for_each(|ops| ops.ask(router.clone()));
    let http = http.map(|http| http.spawn(router.clone(), asked(stop.clone())));
    let ui = match ui_socket {
        Some(socket) => {
            let door = socket.door(node.clone(), callers, settings.tls.tls_outside)?;
            Some(socket.serve((router.clone(), door), places.ui, asked(stop.clone())))
        }
        None => None,
    };
    let stops = async move {
        asked(stop).await;
        supervisor.stopping();
    };
    mainstay_node_tokio::serve(listener, router, Box::pin(stops)).await;
    if let Some(http) = http {
        // It stops by itself, with the same time limit as the gRPC calls above.
        let _ = http.await;
    }
    ui.into_iter().for_each(|pages| pages.abort());
    archiving.abort();
    tokio::select! {
        biased;
        () = node.stop() => {}
        () = TokioRuntime::sleep(NODE_STOP) => tracing::warn!("the node did not stop in time; the next start recovers"),
    }
    if let Some(ops) = ops {
        ops.close().await;
    }
    drop(node);
    Ok(data)
}

/// The error for a node that does not start on the data that it has.
pub fn not_started(data: &Path, error: &StartError) -> Failure {
    format!("the node does not start: {error}; more about its data: mainstay data check {}", data.display())
}

/// How an address of this port begins.
fn scheme(port: &Port) -> &'static str {
    if port.server().is_some() { "https" } else { "http" }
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
            format!("{address} is in use by {}; stop that, or choose another port", processes::holder(address))
        }
        io::ErrorKind::AddrNotAvailable => format!("{address} is not an address of this machine; choose one that is"),
        io::ErrorKind::PermissionDenied => format!("this user may not listen on {address}; choose a port above 1023"),
        _ => format!("cannot listen on {address}: {error}"),
    }
}

/// A v4 UUID.
fn new_cluster_id() -> String {
    RunId::from_random(TokioRuntime::random()).to_string()
}

fn open_data(settings: &Settings) -> Result<DataDirectory, Failure> {
    let Settings { shards, replicas, .. } = *settings;
    // A new cluster begins with the newest level that its founders know.
    let level = if settings.cluster.is_none() { features::NEWEST } else { features::FIRST };
    let single = Identity { level, cluster_id: new_cluster_id(), node_id: 1, shards, replicas, ..Identity::default() };
    let new = match &settings.cluster {
        None => single,
        Some(cluster) => Identity {
            cluster_id: String::new(),
            node_id: join_cluster::new_node_id(),
            name: cluster.name.clone(),
            ..single
        },
    };
    match &settings.data {
        Some(path) => DataDirectory::open(path, &new),
        None => DataDirectory::temporary(&new.cluster_id, &new),
    }
}

fn config(settings: &Settings, data: &DataDirectory) -> Config {
    let identity = data.identity();
    Config {
        cluster_id: identity.cluster_id.clone(),
        level: Arc::new(FeatureLevel::new(
            (env!("CARGO_PKG_VERSION"), features::NEWEST),
            identity.level,
            data.record(),
        )),
        clock_history: Arc::new(clock_file::ClockFile::new(data.path())),
        shards: identity.shards,
        budget: settings.budget,
        namespaces: settings.namespaces.clone(),
        search_attributes: settings.search_attributes.clone(),
        limits: settings.reload.tuning.limits.clone(),
        deployments: settings.reload.tuning.deployments.clone(),
        failpoint: failpoint(),
        ..Config::default()
    }
}

/// Tests make the engine panic for the workflow id in `TEST_ENGINE_FAILPOINT`. A release build does not read it.
fn failpoint() -> Failpoint {
    let failpoint = Failpoint::default();
    #[cfg(debug_assertions)]
    failpoint.set(std::env::var("TEST_ENGINE_FAILPOINT").ok());
    failpoint
}

/// Becomes true at the first SIGINT or SIGTERM; the second ends the process at once.
/// With `stdin`, it also becomes true at the end of stdin.
fn stop_signal(stdin: bool) -> io::Result<watch::Receiver<bool>> {
    let (mut interrupt, mut terminate) = (signal(SignalKind::interrupt())?, signal(SignalKind::terminate())?);
    let (stop, asked) = watch::channel(false);
    tokio::spawn(async move {
        tokio::select! {
            biased;
            () = either(&mut interrupt, &mut terminate) => {}
            () = stdin_ends(stdin) => {}
        }
        let _ = stop.send(true);
        either(&mut interrupt, &mut terminate).await;
        std::process::exit(1);
    });
    Ok(asked)
}

/// Resolves at the end of stdin, which means that the parent process is gone; never if that is not `wanted`.
async fn stdin_ends(wanted: bool) {
    if !wanted {
        std::future::pending::<()>().await;
    }
    let (tell, told) = tokio::sync::oneshot::channel();
    thread::spawn(move || {
        let _ = io::copy(&mut io::stdin().lock(), &mut io::sink());
        let _ = tell.send(());
    });
    let _ = told.await;
}

async fn either(one: &mut Signal, other: &mut Signal) {
    tokio::select! {
        biased;
        _ = one.recv() => {}
        _ = other.recv() => {}
    }
}

async fn asked(mut stop: watch::Receiver<bool>) {
    // An error means that the sender is gone, so the runtime is ending.
    let _ = stop.wait_for(|stop| *stop).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_is_a_uuid() {
        let id = new_cluster_id();
        let parts: Vec<_> = id.split('-').map(str::len).collect();
        assert_eq!(parts, [8, 4, 4, 4, 12]);
        assert_eq!(&id[14..15], "4");
        assert!(["8", "9", "a", "b"].contains(&&id[19..20]));
        assert_ne!(id, new_cluster_id());
    }
}
