//! Why a server does not start. The errors of single settings are defined beside those settings.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use mainstay_node::{JoinError, StartError};
use thiserror::Error;

use super::auth::AuthSetupError;
use super::dynamic_config::{DynamicConfigError, ValueError};
use super::nexus::NexusError;
use super::settings::SettingsError;
use super::tls::TlsError;
use crate::data_dir::DataDirError;
use crate::processes;
use crate::telemetry::TelemetryError;

/// Why a start command failed.
#[derive(Debug, Error)]
pub enum ServeError {
    #[error(transparent)]
    Settings(#[from] SettingsError),
    #[error(transparent)]
    DynamicConfig(#[from] DynamicConfigError),
    #[error(transparent)]
    DynamicValue(#[from] ValueError),
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    #[error(transparent)]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Auth(#[from] AuthSetupError),
    #[error(transparent)]
    Nexus(#[from] NexusError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),

    #[error(transparent)]
    Bind(#[from] BindError),
    #[error("the HTTP API: {0}")]
    BindHttp(#[source] BindError),
    #[error("the web interface cannot start: {0}; --headless goes without it, --ui-port chooses")]
    BindUi(#[source] BindError),
    #[error("cannot listen on {address} for other nodes: {source}")]
    BindPeers {
        address: SocketAddr,
        source: io::Error,
    },
    /// The system does not tell the address of a bound socket.
    #[error(transparent)]
    LocalAddress(io::Error),

    #[error("signals cannot be handled: {0}")]
    Signals(#[source] io::Error),
    #[error("cannot start a thread: {0}")]
    Thread(#[source] io::Error),
    /// The metrics recorder cannot be installed.
    #[error("{reason}")]
    Recorder { reason: String },
    /// The variable by which a stress test injects sleeps is invalid.
    #[error("{reason}")]
    StressSleeps { reason: String },

    /// The peer certificate was issued for another node.
    #[error("{path} cannot be used: {reason}")]
    WrongPeerCertificate { path: PathBuf, reason: String },
    #[error(transparent)]
    Join(#[from] JoinError),
    #[error("stopped before the node was part of its cluster")]
    StoppedWhileJoining,
    #[error("the node does not start: {source}; more about its data: mainstay data check {data}")]
    NodeNotStarted {
        data: PathBuf,
        source: Box<StartError>,
    },

    #[error("the server does not start: {0}")]
    TestServerNotStarted(#[source] Box<StartError>),
    #[error("{variable} must be a whole number")]
    InvalidChaosSeed { variable: &'static str },
    /// The journal of a run of `mainstay test` cannot be opened.
    #[error("{variable}: {directory}: {source}")]
    TestJournal {
        variable: &'static str,
        directory: PathBuf,
        source: io::Error,
    },
}

/// Why an address cannot be bound, with what the operator can do.
#[derive(Debug, Error)]
pub enum BindError {
    #[error("{address} is in use by {holder}; stop that, or choose another port")]
    InUse { address: SocketAddr, holder: String },
    #[error("{address} is not an address of this machine; choose one that is")]
    NotLocal { address: SocketAddr },
    #[error("this user may not listen on {address}; choose a port above 1023")]
    Privileged { address: SocketAddr },
    #[error("cannot listen on {address}: {source}")]
    Io {
        address: SocketAddr,
        source: io::Error,
    },
}

/// Classifies the error of binding `address`. If the address is in use, this looks up the process that holds it.
pub fn not_bound(address: SocketAddr, source: io::Error) -> BindError {
    match source.kind() {
        io::ErrorKind::AddrInUse => BindError::InUse {
            address,
            holder: processes::holder(address),
        },
        io::ErrorKind::AddrNotAvailable => BindError::NotLocal { address },
        io::ErrorKind::PermissionDenied => BindError::Privileged { address },
        _ => BindError::Io { address, source },
    }
}
