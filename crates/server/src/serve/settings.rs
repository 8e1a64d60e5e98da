//! What a server needs to know, made from the flags of either start command. Everything that can be wrong with a flag
//! is found here, before anything is touched.

use std::net::SocketAddr;
use std::path::PathBuf;

use bytesize::ByteSize;
use mainstay_node::{REPLICAS, Scaling};
use mainstay_storage::Budget;
use mainstay_storage_rocksdb::RESERVE_BYTES;
use thiserror::Error;

pub use super::addresses::resolve;
use super::addresses::{self, AddressError};
use super::auth::AuthFlags;
use super::declarations::{Declarations, DeclarationsError};
use super::dynamic_config::{DynamicConfig, ValueError, development_defaults};
use super::flags::{Budgets, ServerCommand, Start, StartDev};
use super::http::HttpSettings;
use super::nexus::NexusError;
use super::reload::Reload;
use super::tls::{ExposurePolicy, TlsError, TlsFlags};
use super::ui::UiSettings;
use super::web_login::OidcError;
use crate::data_dir::memory_budget::BUDGET_MIN;
use crate::global_flags::Global;
use crate::telemetry::{LogLevel, LogSettings, TelemetryError};

const DEV_SHARDS: u32 = 4;
/// The smallest disk budget: the write buffers already take as much.
const DISK_BUDGET_MIN_BYTES: u64 = 48 << 20;

/// Why the flags of a start command cannot be used.
#[derive(Debug, Error)]
pub enum SettingsError {
    #[error(transparent)]
    Address(#[from] AddressError),
    #[error(transparent)]
    Declarations(#[from] DeclarationsError),
    #[error(transparent)]
    DynamicValue(#[from] ValueError),
    #[error(transparent)]
    Nexus(#[from] NexusError),
    #[error(transparent)]
    Oidc(#[from] OidcError),
    #[error(transparent)]
    Telemetry(#[from] TelemetryError),
    #[error(transparent)]
    Tls(#[from] TlsError),

    #[error("`server start-test` has no settings but its flags")]
    TestServer,
    #[error(
        "--chaos repeats activities on purpose, so a production server refuses it; use `server start-dev`"
    )]
    ChaosInProduction,
    #[error("--replicas {count} is not 3 or 5: three survive the loss of one node, five of two")]
    InvalidReplicas { count: u32 },
    #[error("--disk-budget {size} is too small; give at least {min}")]
    DiskBudgetTooSmall { size: ByteSize, min: ByteSize },
    #[error("--memory-budget must be at least {min}, got {size}")]
    MemoryBudgetTooSmall { size: ByteSize, min: ByteSize },
    #[error("--node-name {name:?} may have letters, digits, '-', '_' and '.' only")]
    InvalidNodeName { name: String },
    #[error(
        "--peer-listen on all addresses needs --advertise: where do the other nodes reach this one?"
    )]
    AdvertiseRequired,
    #[error(
        "--ui-codec-include-credentials needs --ui-codec-endpoint: no other codec server gets them"
    )]
    CodecCredentialsWithoutEndpoint,
}

impl SettingsError {
    /// Whether a host name did not resolve. It may resolve later, when DNS is reachable.
    pub fn is_unresolved(&self) -> bool {
        matches!(self, Self::Address(AddressError::Unresolved { .. }))
    }
}

/// The validated settings of a server.
#[derive(Debug)]
pub struct Settings {
    pub listen: SocketAddr,
    /// None for a temporary directory.
    pub data: Option<PathBuf>,
    /// The number of shards of a new data directory; an existing one keeps its own.
    pub shards: u32,
    /// The replication factor of a new cluster.
    pub replicas: u32,
    pub scaling: Scaling,
    pub budget: Budget,
    /// `--memory-budget` in bytes, if it is set.
    pub memory: Option<u64>,
    /// The number of tokio's worker threads.
    pub worker_threads: usize,
    pub declared: Declarations,
    /// Values of the dynamic configuration as KEY=JSON, each of them valid.
    pub dynamic_values: Vec<String>,
    /// Defaults of the dynamic configuration as KEY=JSON. Its file and `dynamic_values` override them.
    pub dynamic_defaults: Vec<String>,
    /// The dynamic configuration file. It is not read here, so that a mistake in it does not hold up a reload of the
    /// other settings.
    pub dynamic_file: Option<PathBuf>,
    /// None for no HTTP API.
    pub http: Option<HttpSettings>,
    /// For calls to external Nexus endpoints and callback URLs.
    pub nexus_client: std::sync::Arc<mainstay_http_client::Client>,
    pub log: LogSettings,
    /// Where metrics and probes are served, if they are.
    pub ops: Option<SocketAddr>,
    pub metrics_labels: mainstay_ops::LabelStyle,
    /// None for a single-node server.
    pub cluster: Option<ClusterSettings>,
    pub stop_with_stdin: bool,
    /// The seed of the faults that workflows get.
    pub chaos: Option<u64>,
    /// The directory of the run of `mainstay test` whose tests have started this server.
    pub test_run: Option<PathBuf>,
    /// None for a server without a web interface.
    pub ui: Option<UiSettings>,
    pub tls: TlsFlags,
    /// Whether authentication is required.
    pub requires_auth: bool,
    pub callers: AuthFlags,
    /// What operators should be reminded of, at each start and in `cluster check`.
    pub reminders: Vec<String>,
    /// Whether all settings are logged at the start.
    pub log_all: bool,
    /// Lines to log once logging is set up.
    pub remarks: Vec<String>,
    /// Mistakes that a server can run with, and that `config check` refuses.
    pub warnings: Vec<String>,
    /// What is read again while the server runs.
    pub reload: Reload,
}

/// The further settings of a node in a cluster.
#[derive(Clone, Debug)]
pub struct ClusterSettings {
    pub name: String,
    pub peer_listen: SocketAddr,
    /// Where others reach the node, if not where it listens: a host, and perhaps the peer port.
    pub advertise: Option<(String, Option<u16>)>,
    /// The peer addresses of other nodes.
    pub join: Vec<String>,
    /// How many nodes a new cluster waits for: `--bootstrap-expect`.
    pub expect: Option<u32>,
}

impl ClusterSettings {
    /// The host from `--advertise`, if that was given.
    pub fn advertised_host(&self) -> Option<&str> {
        self.advertise.as_ref().map(|(host, _)| host.as_str())
    }
}

/// The default scaling policy for this machine's number of cores.
fn scaling() -> Scaling {
    let cores = std::thread::available_parallelism()
        .map_or(2, usize::from)
        .min(64);
    Scaling {
        cores: cores as u32,
        ..Scaling::default()
    }
}

/// One worker thread for each CPU, from 2 to 64. More would be idle, since parts of a node are serial.
pub fn default_worker_threads() -> usize {
    std::thread::available_parallelism()
        .map_or(2, usize::from)
        .clamp(2, 64)
}

impl Settings {
    /// Validates the flags of `server start` or `server start-dev`.
    pub fn of(global: &Global, command: ServerCommand) -> Result<Self, SettingsError> {
        let (settings, api_flag) = match command {
            ServerCommand::StartDev(flags) => (Self::dev(global, *flags)?, "--port"),
            ServerCommand::Start(flags) => (Self::start(global, *flags)?, "--listen"),
            ServerCommand::StartTest(_) => {
                return Err(SettingsError::TestServer);
            }
        };

        addresses::check_distinct(&[
            (api_flag, Some(settings.listen)),
            (
                "--peer-listen",
                settings.cluster.as_ref().map(|cluster| cluster.peer_listen),
            ),
            (
                "--http-port",
                settings.http.as_ref().map(|http| http.listen),
            ),
            ("--ui-port", settings.ui.as_ref().map(|ui| ui.listen)),
            ("--metrics-port", settings.ops),
        ])?;
        Ok(settings)
    }

    /// From the flags of `server start-dev`.
    fn dev(global: &Global, flags: StartDev) -> Result<Self, SettingsError> {
        let dynamic = DynamicConfig::parse(&flags.dynamic_config_value)?;
        let declared = flags.declared.declarations()?;
        let warnings = [dynamic.warnings(), declared.warnings.clone()].concat();
        let mut remarks = dynamic.remarks();
        for flag in flags.ignored.given() {
            remarks.push(format!("{flag} has no effect so far"));
        }

        let listen = resolve(&flags.ip, flags.port)?;
        let ui = if flags.headless {
            None
        } else {
            Some(UiSettings::dev(&flags.ui, listen)?)
        };

        // `--tls-outside` says that a proxy terminates TLS. It may forward anonymous clients, so they must
        // authenticate.
        Ok(Self {
            listen,
            ui,
            http: Some(HttpSettings::dev(
                flags.http,
                listen.ip(),
                &flags.ui,
                &flags.ignored,
            )),
            nexus_client: flags.nexus.client()?,
            ops: flags.ops.dev(listen.ip()),
            metrics_labels: flags.ops.label_style(),
            data: flags.db_filename,
            shards: DEV_SHARDS,
            scaling: scaling(),
            replicas: REPLICAS,
            budget: budget(&flags.budgets)?,
            memory: memory(&flags.budgets)?,
            worker_threads: worker_threads(&flags.budgets),
            declared,
            cluster: None,
            stop_with_stdin: false,
            chaos: flags.chaos,
            test_run: flags.test_run,
            dynamic_values: flags.dynamic_config_value,
            dynamic_defaults: development_defaults(),
            dynamic_file: flags.dynamic_config_file,
            log: global.log.settings(LogLevel::Warn)?,
            requires_auth: flags.tls.tls_outside,
            tls: flags.tls,
            callers: flags.callers,
            reminders: Vec::new(),
            log_all: flags.log_config,
            remarks,
            warnings,
            reload: Reload::default(),
        })
    }

    /// From the flags of `server start`.
    fn start(global: &Global, flags: Start) -> Result<Self, SettingsError> {
        if flags.chaos.is_some() {
            return Err(SettingsError::ChaosInProduction);
        }
        let dynamic = DynamicConfig::parse(&flags.dynamic_config_value)?;

        // Each port that other machines can reach needs TLS or `--insecure`.
        let listen = addresses::listen("--listen", &flags.listen)?;
        let policy = ExposurePolicy::new(&flags.tls, flags.insecure)?;
        policy.check("--listen", listen)?;
        let cluster = cluster(&flags)?;
        if let Some(cluster) = &cluster {
            policy.check("--peer-listen", cluster.peer_listen)?;
        }
        let ui = UiSettings::start(&flags.ui, listen)?;
        if let Some(ui) = &ui {
            policy.check("--ui-ip", ui.listen)?;
        }

        let client_ports: Vec<SocketAddr> = [listen]
            .into_iter()
            .chain(ui.as_ref().map(|ui| ui.listen))
            .collect();
        let requires_auth = client_ports
            .iter()
            .any(|port| policy.requires_auth(*port, flags.tls.tls_outside));
        let peers = cluster.as_ref().map(|cluster| cluster.peer_listen);
        let reminders = policy.reminders(&client_ports, peers, flags.tls.peer_tls);

        // An invalid `--join` address is only a warning, since the others may still lead to the cluster.
        let mut warnings = addresses::unreachable_of(flags.join.iter().map(String::as_str));
        let declared = flags.declared.declarations()?;
        warnings.extend_from_slice(&declared.warnings);

        let advertised = cluster
            .as_ref()
            .and_then(ClusterSettings::advertised_host)
            .map(str::to_owned);
        let ui = ui.map(|ui| ui.advertised_as(advertised.clone()));
        let founders = cluster
            .as_ref()
            .and_then(|cluster| cluster.expect)
            .unwrap_or(1);
        let replicas = replicas(flags.new.replicas)?;

        Ok(Self {
            listen,
            ui,
            http: HttpSettings::start(flags.http, listen.ip(), advertised),
            nexus_client: flags.nexus.client()?,
            ops: flags.ops.start(listen.ip()),
            metrics_labels: flags.ops.label_style(),
            data: Some(flags.data_dir),
            shards: flags
                .new
                .shards
                .unwrap_or(scaling().initial_shards(founders, replicas)),
            replicas,
            scaling: Scaling {
                allows_splits: !flags.no_auto_split,
                delay: std::time::Duration::from_secs(flags.scaling_delay),
                ..scaling()
            },
            budget: budget(&flags.budgets)?,
            memory: memory(&flags.budgets)?,
            worker_threads: worker_threads(&flags.budgets),
            declared,
            cluster,
            stop_with_stdin: flags.stop_with_stdin,
            chaos: None,
            test_run: None,
            log: global.log.settings(LogLevel::Info)?,
            requires_auth,
            tls: flags.tls,
            callers: flags.callers,
            reminders,
            log_all: false,
            remarks: dynamic.remarks(),
            warnings: [warnings, dynamic.warnings()].concat(),
            dynamic_values: flags.dynamic_config_value,
            dynamic_defaults: Vec::new(),
            dynamic_file: flags.dynamic_config_file,
            reload: Reload::default(),
        })
    }
}

fn replicas(count: u32) -> Result<u32, SettingsError> {
    match count {
        3 | 5 => Ok(count),
        _ => Err(SettingsError::InvalidReplicas { count }),
    }
}

/// The disk budget, from `--disk-budget`.
fn budget(flags: &Budgets) -> Result<Budget, SettingsError> {
    let max_bytes = flags.disk_budget.map(|size| size.as_u64());
    match flags.disk_budget {
        Some(size) if size.as_u64() < DISK_BUDGET_MIN_BYTES => {
            Err(SettingsError::DiskBudgetTooSmall {
                size,
                min: ByteSize(DISK_BUDGET_MIN_BYTES),
            })
        }
        _ => Ok(Budget {
            max_bytes,
            reserve_bytes: RESERVE_BYTES,
        }),
    }
}

/// The memory budget in bytes, from `--memory-budget`.
fn memory(flags: &Budgets) -> Result<Option<u64>, SettingsError> {
    match flags.memory_budget {
        Some(size) if size < BUDGET_MIN => Err(SettingsError::MemoryBudgetTooSmall {
            size,
            min: BUDGET_MIN,
        }),
        size => Ok(size.map(|size| size.as_u64())),
    }
}

fn worker_threads(flags: &Budgets) -> usize {
    flags
        .worker_threads
        .map_or_else(default_worker_threads, usize::from)
}

/// The settings of a node in a cluster; `None` for a single-node server.
fn cluster(flags: &Start) -> Result<Option<ClusterSettings>, SettingsError> {
    let (Some(name), Some(peer_listen)) = (&flags.node_name, &flags.peer_listen) else {
        return Ok(None);
    };

    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if name.is_empty() || !name.chars().all(is_allowed) {
        return Err(SettingsError::InvalidNodeName { name: name.clone() });
    }

    let peer_listen = addresses::listen("--peer-listen", peer_listen)?;
    let advertise = flags
        .advertise
        .as_ref()
        .map(|text| addresses::advertised(text, peer_listen.port()));
    if advertise.is_none() && peer_listen.ip().is_unspecified() {
        return Err(SettingsError::AdvertiseRequired);
    }

    Ok(Some(ClusterSettings {
        name: name.clone(),
        peer_listen,
        advertise: advertise.transpose()?,
        join: flags
            .join
            .iter()
            .map(|address| address.trim().to_owned())
            .filter(|address| !address.is_empty())
            .collect(),
        expect: flags.bootstrap_expect,
    }))
}
