//! What a server needs to know, made from the flags of either start command. Everything that can be wrong with a flag
//! is found here, before anything is touched.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;

use bytesize::ByteSize;
use mainstay_api::temporal::enums::v1::IndexedValueType;
use mainstay_node::{REPLICAS, Scaling};
use mainstay_storage::Budget;

use super::addresses;
pub use super::addresses::resolve;
use super::auth::AuthFlags;
use super::dynamic_config::{DynamicConfig, development_defaults};
use super::flags::{Budgets, ServerCommand, Start, StartDev};
use super::http::HttpSettings;
use super::reload::Reload;
use super::tls::{ExposurePolicy, TlsFlags};
use super::ui::UiSettings;
use crate::Failure;
use crate::data_dir::memory_budget::BUDGET_MIN;
use crate::global_flags::Global;
use crate::telemetry::{LogLevel, LogSettings};

const DEV_SHARDS: u32 = 4;
/// Free disk space at which new commands are refused. It is needed for work that was already accepted, and for
/// compaction.
const RESERVE_BYTES: u64 = 256 << 20;
/// The smallest budget: the write buffers already take as much.
const BUDGET_LEAST_BYTES: u64 = 48 << 20;

/// Everything that a start command says.
#[derive(Debug)]
pub struct Settings {
    pub listen: SocketAddr,
    /// None for a temporary directory.
    pub data: Option<PathBuf>,
    /// Of a new data directory; an existing one keeps its own.
    pub shards: u32,
    /// Of each shard of a new cluster.
    pub replicas: u32,
    pub scaling: Scaling,
    pub budget: Budget,
    /// `--memory-budget` in bytes, if it is set.
    pub memory: Option<u64>,
    /// The number of tokio's worker threads.
    pub worker_threads: usize,
    pub namespaces: Vec<String>,
    /// Of the namespaces above.
    pub search_attributes: BTreeMap<String, IndexedValueType>,
    /// Values of the dynamic configuration as KEY=JSON, each of them valid.
    pub dynamic_values: Vec<String>,
    /// Pairs that the file replaces.
    pub dynamic_defaults: Vec<String>,
    /// It is not read here, so that a mistake in it does not hold up a reload of the other settings.
    pub dynamic_file: Option<PathBuf>,
    /// None for no HTTP API.
    pub http: Option<HttpSettings>,
    /// For calls to external Nexus endpoints and callback URLs.
    pub nexus_client: std::sync::Arc<mainstay_http_client::Client>,
    pub log: LogSettings,
    /// Where metrics and probes are served; none for nowhere.
    pub ops: Option<SocketAddr>,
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
    pub join: Vec<String>,
    pub expect: Option<u32>,
}

fn scaling() -> Scaling {
    let cores = std::thread::available_parallelism()
        .map_or(2, usize::from)
        .min(64);
    Scaling {
        cores: cores as u32,
        ..Scaling::default()
    }
}

/// One for each CPU. Beyond this many, the parts of a node that are serial would leave them idle.
pub fn default_worker_threads() -> usize {
    std::thread::available_parallelism()
        .map_or(2, usize::from)
        .clamp(2, 64)
}

impl Settings {
    /// From either start command.
    pub fn of(global: &Global, command: ServerCommand) -> Result<Self, Failure> {
        let (settings, api) = match command {
            ServerCommand::StartDev(flags) => (Self::dev(global, *flags)?, "--port"),
            ServerCommand::Start(flags) => (Self::start(global, *flags)?, "--listen"),
            ServerCommand::StartTest(_) => {
                return Err("`server start-test` has no settings but its flags".into());
            }
        };
        addresses::check_distinct(&[
            (api, Some(settings.listen)),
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
    fn dev(global: &Global, flags: StartDev) -> Result<Self, Failure> {
        let dynamic = DynamicConfig::parse(&flags.dynamic_config_value)?;
        let (mut remarks, warnings) = (dynamic.remarks(), dynamic.warnings());
        remarks.extend(
            flags
                .ignored
                .given()
                .iter()
                .map(|flag| format!("{flag} has no effect so far")),
        );
        let listen = resolve(&flags.ip, flags.port)?;
        let ui = if flags.headless {
            None
        } else {
            Some(UiSettings::dev(&flags.ui, listen)?)
        };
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
            data: flags.db_filename,
            shards: DEV_SHARDS,
            scaling: scaling(),
            replicas: REPLICAS,
            budget: budget(&flags.budgets)?,
            memory: memory(&flags.budgets)?,
            worker_threads: worker_threads(&flags.budgets),
            namespaces: namespaces(flags.namespace),
            search_attributes: search_attributes(&flags.search_attribute)?,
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
    fn start(global: &Global, flags: Start) -> Result<Self, Failure> {
        if flags.chaos.is_some() {
            return Err(
                "--chaos repeats activities on purpose, so a production server refuses it; use `server start-dev`"
                    .into(),
            );
        }
        let dynamic = DynamicConfig::parse(&flags.dynamic_config_value)?;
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
        let ports: Vec<SocketAddr> = [listen]
            .into_iter()
            .chain(ui.as_ref().map(|ui| ui.listen))
            .collect();
        let requires_auth = ports
            .iter()
            .any(|port| policy.requires_auth(*port, flags.tls.tls_outside));
        let peers = cluster.as_ref().map(|cluster| cluster.peer_listen);
        let reminders = policy.reminders(&ports, peers, flags.tls.peer_tls);
        // One wrong address among others does not keep a node from its cluster.
        let warnings = addresses::unreachable_of(flags.join.iter().map(String::as_str));
        let advertised = cluster
            .as_ref()
            .and_then(|cluster| Some(cluster.advertise.as_ref()?.0.clone()));
        let ui = ui.map(|ui| ui.advertised_as(advertised.clone()));
        let (founders, replicas) = (
            cluster
                .as_ref()
                .and_then(|cluster| cluster.expect)
                .unwrap_or(1),
            replicas(flags.new.replicas)?,
        );
        Ok(Self {
            listen,
            ui,
            http: HttpSettings::start(flags.http, listen.ip(), advertised),
            nexus_client: flags.nexus.client()?,
            ops: flags.ops.start(listen.ip()),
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
            namespaces: namespaces(Vec::new()),
            search_attributes: BTreeMap::new(),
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

fn replicas(count: u32) -> Result<u32, Failure> {
    match count {
        3 | 5 => Ok(count),
        _ => Err(format!(
            "--replicas {count} is not 3 or 5: three survive the loss of one node, five of two"
        )),
    }
}

fn budget(flags: &Budgets) -> Result<Budget, Failure> {
    let max_bytes = flags.disk_budget.map(|size| size.as_u64());
    match flags.disk_budget {
        Some(size) if size.as_u64() < BUDGET_LEAST_BYTES => Err(format!(
            "--disk-budget {size} is too small; give at least {}",
            ByteSize(BUDGET_LEAST_BYTES)
        )),
        _ => Ok(Budget {
            max_bytes,
            reserve_bytes: RESERVE_BYTES,
        }),
    }
}

fn memory(flags: &Budgets) -> Result<Option<u64>, Failure> {
    match flags.memory_budget {
        Some(size) if size < BUDGET_MIN => Err(format!(
            "--memory-budget must be at least {BUDGET_MIN}, got {size}"
        )),
        size => Ok(size.map(|size| size.as_u64())),
    }
}

fn worker_threads(flags: &Budgets) -> usize {
    flags
        .worker_threads
        .map_or_else(default_worker_threads, usize::from)
}

fn cluster(flags: &Start) -> Result<Option<ClusterSettings>, Failure> {
    let (Some(name), Some(peer_listen)) = (&flags.node_name, &flags.peer_listen) else {
        return Ok(None);
    };
    if name.is_empty()
        || !name
            .chars()
            .all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    {
        return Err(format!(
            "--node-name {name:?} may have letters, digits, '-', '_' and '.' only"
        ));
    }
    let peer_listen = addresses::listen("--peer-listen", peer_listen)?;
    let advertise = flags
        .advertise
        .as_ref()
        .map(|text| addresses::advertised(text, peer_listen.port()));
    if advertise.is_none() && peer_listen.ip().is_unspecified() {
        return Err("--peer-listen on all addresses needs --advertise: where do the other nodes reach this one?".into());
    }
    Ok(Some(ClusterSettings {
        name: name.clone(),
        peer_listen,
        advertise: advertise.transpose()?,
        join: flags
            .join
            .iter()
            .map(|address| address.trim().to_owned())
            .filter(|a| !a.is_empty())
            .collect(),
        expect: flags.bootstrap_expect,
    }))
}

fn namespaces(more: Vec<String>) -> Vec<String> {
    let mut all = vec!["default".to_owned()];
    for name in more {
        if !all.contains(&name) {
            all.push(name);
        }
    }
    all
}

const TYPES: [(&str, IndexedValueType); 7] = [
    ("text", IndexedValueType::Text),
    ("keyword", IndexedValueType::Keyword),
    ("int", IndexedValueType::Int),
    ("double", IndexedValueType::Double),
    ("bool", IndexedValueType::Bool),
    ("datetime", IndexedValueType::Datetime),
    ("keywordlist", IndexedValueType::KeywordList),
];

pub fn search_attributes(pairs: &[String]) -> Result<BTreeMap<String, IndexedValueType>, Failure> {
    let parse = |pair: &String| {
        let (name, kind) = pair.split_once('=').filter(|(name, _)| !name.is_empty())?;
        let kind = kind.to_ascii_lowercase();
        TYPES
            .iter()
            .find(|(known, _)| *known == kind)
            .map(|(_, kind)| (name.to_owned(), *kind))
    };
    let wrong = |pair| {
        format!(
            "--search-attribute {pair} is not Name=Type with one of Text, Keyword, Int, Double, Bool, Datetime, KeywordList"
        )
    };
    pairs
        .iter()
        .map(|pair| parse(pair).ok_or_else(|| wrong(pair)))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn types_of_search_attributes_are_case_insensitive() {
        let given = ["A=Keyword", "B=DATETIME", "C=keywordList"].map(str::to_owned);
        let parsed = search_attributes(&given).expect("parses");
        assert_eq!(parsed["B"], IndexedValueType::Datetime);
        assert_eq!(parsed["C"], IndexedValueType::KeywordList);
        for wrong in ["A", "A=Word", "=Int"] {
            assert!(search_attributes(&[wrong.to_owned()]).is_err());
        }
    }

    #[test]
    fn default_comes_first_and_once() {
        assert_eq!(
            namespaces(vec!["a".into(), "default".into(), "a".into()]),
            ["default", "a"]
        );
    }
}
