//! `cluster dev`: runs a cluster on this machine, one process for each node, until Ctrl-C.
//!
//! Each process is this binary with `server start`. It stops when its stdin is closed, so no node outlives the command,
//! however that ends. With `--secure` the nodes get certificates, and callers need a key.

mod secure;

use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use mainstay_base::RunId;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use self::secure::SecureSetup;
use super::error::DevError;
use super::flags::ClusterDev;
use super::status;
use crate::config::{self, variables::LOG_FILTER};
use crate::global_flags::Global;
use crate::output::{print, say, tell};
use crate::telemetry::{LogFormat, LogLevel};

/// How far a node's other ports are above its gRPC port.
const PEER_PORT_OFFSET: u16 = 100;
const METRICS_PORT_OFFSET: u16 = 300;
const UI_PORT_OFFSET: u16 = 1_000;
/// How long the command waits for each further node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the nodes have to stop before they are killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// One node's process.
struct NodeProcess {
    name: String,
    process: Child,
}

/// How the start of a node has ended.
enum Startup {
    Ready,
    Ended { node: String },
}

/// Runs a cluster until SIGINT or SIGTERM. Fails if one of its nodes ends during the start.
pub fn run(global: &Global, flags: &ClusterDev) -> Result<(), DevError> {
    let mut runtime = TokioRuntime::new(1);
    let path = flags.data_dir.clone().unwrap_or_else(|| {
        let id = RunId::from_random(TokioRuntime::random());
        std::env::temp_dir().join(format!("mainstay-cluster-{id}"))
    });

    let outcome = runtime.block_on(run_in(global, flags, &path));

    // Without `--data-dir` the data is temporary.
    if flags.data_dir.is_none() {
        let _ = std::fs::remove_dir_all(&path);
    }
    outcome
}

/// Runs the cluster with its data below `path`. All nodes have stopped when it returns.
async fn run_in(global: &Global, flags: &ClusterDev, path: &Path) -> Result<(), DevError> {
    let mut interrupt = signal(SignalKind::interrupt()).map_err(DevError::Signals)?;
    let mut terminate = signal(SignalKind::terminate()).map_err(DevError::Signals)?;
    let secured = flags
        .secure
        .then(|| SecureSetup::prepare(path, &names(flags)))
        .transpose()?;

    // `None` if a signal came first.
    let mut nodes = Vec::new();
    let started = tokio::select! {
        biased;
        _ = interrupt.recv() => None,
        _ = terminate.recv() => None,
        started = start_all(global, flags, path, secured.as_ref(), &mut nodes) => Some(started),
    };

    let outcome = match started {
        None => Ok(()),
        Some(Err(error)) => Err(error),
        Some(Ok(())) => {
            let announced = announce(flags, path, secured.as_ref()).await;
            if announced.is_ok() {
                tokio::select! {
                    biased;
                    _ = interrupt.recv() => {}
                    _ = terminate.recv() => {}
                }
            }
            announced
        }
    };

    stop_all(nodes);
    outcome
}

/// Prints the nodes of the running cluster, and how to reach them. With `--secure` it first enforces authentication, and
/// fails if it cannot: the user must not take an open cluster for a secure one.
async fn announce(
    flags: &ClusterDev,
    path: &Path,
    secured: Option<&SecureSetup>,
) -> Result<(), DevError> {
    let first_address = address(flags, 1);
    if let Some(secured) = secured {
        let first_directory = node_directory(path, &name(1));
        print(
            secured
                .enforce_access(&first_directory, &first_address)
                .await?,
        );
    } else {
        match status::of_plain_address(&first_address).await {
            Ok(status) => print(status::nodes(&status)),
            Err(error) => tell(format_args!("mainstay: {error}")),
        }
    }

    if !flags.headless {
        let scheme = if flags.secure { "https" } else { "http" };
        say(format_args!(
            "web interface of the first node: {scheme}://127.0.0.1:{}/cluster",
            port(flags, UI_PORT_OFFSET, 1)
        ));
    }
    say("Ctrl-C stops all nodes.");
    Ok(())
}

/// The name of a node. Nodes are numbered from 1.
fn name(number: u16) -> String {
    format!("node-{number}")
}

fn names(flags: &ClusterDev) -> Vec<String> {
    (1..=flags.nodes).map(name).collect()
}

/// The port of a node that is `offset` above its gRPC port.
fn port(flags: &ClusterDev, offset: u16, number: u16) -> u16 {
    flags.port.saturating_add(offset).saturating_add(number - 1)
}

/// The gRPC address of a node.
fn address(flags: &ClusterDev, number: u16) -> String {
    format!("127.0.0.1:{}", port(flags, 0, number))
}

fn peer_address(flags: &ClusterDev, number: u16) -> String {
    format!("127.0.0.1:{}", port(flags, PEER_PORT_OFFSET, number))
}

/// Starts all nodes, and waits until they are ready. Each process is added to `nodes` at once, so that the caller can stop
/// it even if this fails or is canceled.
async fn start_all(
    global: &Global,
    flags: &ClusterDev,
    path: &Path,
    secured: Option<&SecureSetup>,
    nodes: &mut Vec<NodeProcess>,
) -> Result<(), DevError> {
    let binary = std::env::current_exe().map_err(DevError::FindBinary)?;
    let (sender, mut startups) = unbounded_channel();

    for number in 1..=flags.nodes {
        let name = name(number);
        let mut command = node_command(&binary, global, flags, path, number);
        if let Some(secured) = secured {
            command
                .arg("--certs-dir")
                .arg(secured.certificates_of(&name));
        }

        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = command.spawn().map_err(|source| DevError::Spawn {
            node: name.clone(),
            source,
        })?;
        watch_output(name.clone(), process.stdout.take(), sender.clone());
        nodes.push(NodeProcess { name, process });
    }

    for _ in 0..flags.nodes {
        match TokioRuntime::timeout(READY_TIMEOUT, startups.recv()).await {
            Ok(Some(Startup::Ready)) => {}
            Ok(Some(Startup::Ended { node })) => return Err(DevError::NodeEnded { node }),
            Ok(None) | Err(_) => return Err(DevError::NotReady),
        }
    }
    Ok(())
}

/// The `server start` command of the node with this number.
fn node_command(
    binary: &Path,
    global: &Global,
    flags: &ClusterDev,
    path: &Path,
    number: u16,
) -> Command {
    let mut command = Command::new(binary);

    // The variables that configure a server would give all nodes the same ports.
    for variable in config::of_process()
        .keys()
        .filter(|variable| *variable != LOG_FILTER)
    {
        command.env_remove(variable);
    }

    let name = name(number);
    command.args(["server", "start", "--stop-with-stdin", "--node-name", &name]);
    command.arg("--data-dir").arg(node_directory(path, &name));
    command.args(["--listen", &address(flags, number)]);
    command.args(["--peer-listen", &peer_address(flags, number)]);

    let peers: Vec<String> = (1..=flags.nodes)
        .map(|number| peer_address(flags, number))
        .collect();
    command.args(["--join", &peers.join(",")]);
    command.args(["--bootstrap-expect", &flags.nodes.min(5).to_string()]);

    // The nodes share this machine's cores, so by default there are only enough shards for each node to lead one.
    let default_shards =
        mainstay_node::Scaling::shards_for_nodes(flags.nodes.into(), flags.new.replicas);
    let shards = flags.new.shards.unwrap_or(default_shards);
    command.args(["--shards", &shards.to_string()]);
    command.args(["--replicas", &flags.new.replicas.to_string()]);

    if !flags.headless {
        command.args([
            "--ui-port",
            &port(flags, UI_PORT_OFFSET, number).to_string(),
        ]);
    }
    let log_level = global.log.log_level.unwrap_or(LogLevel::Warn);
    command.args(["--log-level", level_name(log_level)]);
    command.args(["--log-format", format_name(global.log.log_format)]);
    command.args([
        "--metrics-port",
        &port(flags, METRICS_PORT_OFFSET, number).to_string(),
    ]);
    command
}

/// Reads a node's stdout on a thread of its own. A server prints its first line when it is ready.
fn watch_output(node: String, stdout: Option<ChildStdout>, startups: UnboundedSender<Startup>) {
    thread::spawn(move || {
        let mut reader = stdout.map(BufReader::new);
        let first_line = reader
            .as_mut()
            .map(|reader| reader.read_line(&mut String::new()));
        let startup = match first_line {
            Some(Ok(1..)) => Startup::Ready,
            _ => Startup::Ended { node },
        };
        let _ = startups.send(startup);

        // The rest is discarded, or the node would block when the pipe is full.
        if let Some(mut reader) = reader {
            let _ = io::copy(&mut reader, &mut io::sink());
        }
    });
}

fn node_directory(path: &Path, name: &str) -> PathBuf {
    path.join(name)
}

/// The value of `--log-format`.
fn format_name(format: LogFormat) -> &'static str {
    match format {
        LogFormat::Text => "text",
        LogFormat::Json => "json",
        LogFormat::Pretty => "pretty",
    }
}

/// The value of `--log-level`.
fn level_name(level: LogLevel) -> &'static str {
    match level {
        LogLevel::Debug => "debug",
        LogLevel::Info => "info",
        LogLevel::Warn => "warn",
        LogLevel::Error => "error",
        LogLevel::Never => "never",
    }
}

/// Stops all nodes by closing their stdin, and kills those that still run after [`STOP_TIMEOUT`].
fn stop_all(mut nodes: Vec<NodeProcess>) {
    for node in &mut nodes {
        drop(node.process.stdin.take());
    }

    let begun = Instant::now();
    for node in &mut nodes {
        while matches!(node.process.try_wait(), Ok(None)) {
            if begun.elapsed() > STOP_TIMEOUT {
                tell(format_args!(
                    "mainstay: {} does not stop and is killed",
                    node.name
                ));
                let _ = node.process.kill();
                let _ = node.process.wait();
                break;
            }
            thread::sleep(Duration::from_millis(20));
        }
    }
}
