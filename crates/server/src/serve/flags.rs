//! The start commands and their flags. `server start-dev` takes every flag of `temporal server start-dev`, since
//! SDKs and scripts pass them; those that have no meaning here are accepted and ignored.

use std::path::PathBuf;

use bytesize::ByteSize;
use clap::{Args, Subcommand};

use super::auth::AuthFlags;
use super::declarations::DeclarationFlags;
use super::http::HttpFlags;
use super::nexus::NexusFlags;
use super::ops::OpsFlags;
use super::test_server::StartTest;
use super::tls::TlsFlags;
use super::web_login::WebLoginFlags;

#[derive(Debug, Subcommand)]
pub enum ServerCommand {
    /// Starts a development server: one node on this machine, ready within a second. Takes the flags of `temporal
    /// server start-dev`.
    StartDev(Box<StartDev>),
    /// Starts a production server, alone or as a node of a cluster, with its data in a directory.
    Start(Box<Start>),
    /// Starts a server for tests: in memory, with any namespace, and with time skipping for the SDKs' test environments.
    /// `mainstay PORT` does the same, which is how they call it.
    StartTest(StartTest),
}

/// Flags of `server start-dev`.
#[derive(Debug, Default, Args)]
pub struct StartDev {
    /// Persists the data in this directory. Without it, the data is deleted when the server stops.
    #[arg(long, short = 'f', value_name = "DIRECTORY")]
    pub db_filename: Option<PathBuf>,
    /// Port of the gRPC API.
    #[arg(long, short = 'p', default_value_t = 7233)]
    pub port: u16,
    /// Address to listen on.
    #[arg(long, default_value = "localhost")]
    pub ip: String,
    #[command(flatten)]
    pub declared: DeclarationFlags,
    /// A value of Temporal's dynamic configuration, as KEY=JSON, such as the rate limit frontend.namespaceRPS=1000.
    /// Unknown keys are ignored. Repeatable.
    #[arg(long, value_name = "KEY=JSON")]
    pub dynamic_config_value: Vec<String>,
    /// Temporal's dynamic configuration file (YAML). Reloaded when it changes. `mainstay config check FILE` says which
    /// of its values are obeyed.
    #[arg(long, value_name = "FILE")]
    pub dynamic_config_file: Option<PathBuf>,
    #[command(flatten)]
    pub http: HttpFlags,
    #[command(flatten)]
    pub nexus: NexusFlags,
    #[command(flatten)]
    pub budgets: Budgets,
    #[command(flatten)]
    pub ops: OpsFlags,
    /// Disables the web interface.
    #[arg(long)]
    pub headless: bool,
    #[command(flatten)]
    pub ui: Ui,
    #[command(flatten)]
    pub tls: TlsFlags,
    #[command(flatten)]
    pub callers: AuthFlags,
    #[command(flatten)]
    pub config: ConfigFlags,
    /// Logs all settings at startup.
    #[arg(long)]
    pub log_config: bool,
    /// Injects the faults of this seed into workflows, as `mainstay test` does: forced replays, repeated activities,
    /// late answers.
    #[arg(long, value_name = "SEED")]
    pub chaos: Option<u64>,
    /// Set by `mainstay test` for the servers that its tests start.
    #[arg(long, hide = true)]
    pub test_run: Option<PathBuf>,
    #[command(flatten)]
    pub ignored: IgnoredDev,
}

/// Flags without a meaning here, so far or for ever.
#[derive(Debug, Default, Args)]
pub struct IgnoredDev {
    #[arg(long, hide = true)]
    pub ui_asset_path: Option<String>,
    #[arg(long, hide = true)]
    pub ui_disable_news_fetch: bool,
    #[arg(long, hide = true)]
    pub sqlite_pragma: Vec<String>,
}

impl IgnoredDev {
    /// The ignored flags that were given and whose effect a user might miss.
    pub fn given(&self) -> Vec<&'static str> {
        let mut flags = Vec::new();
        if !self.sqlite_pragma.is_empty() {
            flags.push("--sqlite-pragma");
        }
        flags
    }
}

/// Flags of the web interface.
#[derive(Clone, Debug, Default, Args)]
pub struct Ui {
    /// Port of the web interface. Default: the gRPC port plus 1000 for start-dev, disabled for start.
    #[arg(long)]
    pub ui_port: Option<u16>,
    /// Address of the web interface. Default: that of the gRPC API.
    #[arg(long, value_name = "ADDRESS")]
    pub ui_ip: Option<String>,
    /// Path prefix of the web interface, such as /mainstay.
    #[arg(long, value_name = "PATH", default_value = "")]
    pub ui_public_path: String,
    /// The codec server that browsers call to decode payloads and to encode input.
    #[arg(long, value_name = "URL", default_value = "")]
    pub ui_codec_endpoint: String,
    /// Has browsers send their cookies and HTTP authentication for the codec server of --ui-codec-endpoint with each
    /// request to it.
    #[arg(long)]
    pub ui_codec_include_credentials: bool,
    /// A host name under which browsers may open the web interface, besides localhost, IP addresses, the
    /// advertised host and the names in the server certificate. Repeatable.
    #[arg(long, value_name = "NAME")]
    pub ui_allowed_host: Vec<String>,
    #[command(flatten)]
    pub login: WebLoginFlags,
}

/// Flags of `server start`.
#[derive(Debug, Args)]
pub struct Start {
    /// The data directory; created if it does not exist.
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: PathBuf,
    /// Address and port to listen on.
    #[arg(long, value_name = "ADDRESS:PORT", default_value = "127.0.0.1:7233")]
    pub listen: String,
    /// The node's name: unique in its cluster, and permanent. A node of a cluster needs this, --peer-listen and --join.
    #[arg(long, value_name = "NAME", requires = "peer_listen")]
    pub node_name: Option<String>,
    /// Address and port to listen on for the other nodes.
    #[arg(long, value_name = "ADDRESS:PORT", requires = "node_name")]
    pub peer_listen: Option<String>,
    /// The host, or host and peer port, at which other nodes and clients reach this node. Default: the listen address.
    #[arg(long, value_name = "HOST[:PORT]", requires = "peer_listen")]
    pub advertise: Option<String>,
    /// The peer addresses of the other nodes, separated by commas. May include this node.
    #[arg(
        long,
        value_name = "HOST:PORT",
        value_delimiter = ',',
        requires = "peer_listen"
    )]
    pub join: Vec<String>,
    /// How many nodes a new cluster waits for before it forms. Default: 1 if --join names no other node; otherwise the
    /// node only joins a cluster that exists.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=5))]
    pub bootstrap_expect: Option<u32>,
    #[command(flatten)]
    pub new: NewCluster,
    #[command(flatten)]
    pub declared: DeclarationFlags,
    /// Leaves splits to `mainstay cluster split-shard`. One node with this flag turns automatic splits off for its cluster.
    #[arg(long)]
    pub no_auto_split: bool,
    /// How long new nodes must stay before shards are split for them. A large or busy shard, or a busy node, waits half as long.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = crate::durations::some_seconds)]
    pub scaling_delay: u64,
    /// Stops when stdin ends, as with whoever started it.
    #[arg(long, hide = true)]
    pub stop_with_stdin: bool,
    /// Only here to be refused with a reason.
    #[arg(long, hide = true)]
    pub chaos: Option<u64>,
    /// Allows listening on addresses other than loopback without TLS and without authentication. Only for trusted
    /// networks.
    #[arg(long)]
    pub insecure: bool,
    #[command(flatten)]
    pub http: HttpFlags,
    #[command(flatten)]
    pub nexus: NexusFlags,
    #[command(flatten)]
    pub budgets: Budgets,
    #[command(flatten)]
    pub ui: Ui,
    #[command(flatten)]
    pub ops: OpsFlags,
    #[command(flatten)]
    pub tls: TlsFlags,
    #[command(flatten)]
    pub callers: AuthFlags,
    #[command(flatten)]
    pub config: ConfigFlags,
    /// A value of Temporal's dynamic configuration, as KEY=JSON, such as the rate limit frontend.namespaceRPS=1000.
    /// Unknown keys are ignored. Repeatable.
    #[arg(long, value_name = "KEY=JSON")]
    pub dynamic_config_value: Vec<String>,
    /// Temporal's dynamic configuration file (YAML). Reloaded when it changes. `mainstay config check FILE` says which
    /// of its values are obeyed.
    #[arg(long, value_name = "FILE")]
    pub dynamic_config_file: Option<PathBuf>,
}

/// What a new data directory or cluster begins with. What is there already stays as it is.
#[derive(Debug, Args)]
pub struct NewCluster {
    /// The initial number of shards; they are split as the cluster grows. Default: one for each two cores, and at least one for
    /// each node.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=256))]
    pub shards: Option<u32>,
    /// The replication factor: 3 or 5 replicas of each shard, once the cluster has that many nodes.
    #[arg(long, value_name = "N", default_value_t = 3)]
    pub replicas: u32,
}

/// How much disk space and memory, and how many threads, a server may take.
#[derive(Debug, Default, Args)]
pub struct Budgets {
    /// The disk space that the data may use, such as 500MiB or 20GB. Beyond it new work is rejected; reads and deletes
    /// still work. Default: the whole disk minus a reserve.
    #[arg(long, value_name = "SIZE")]
    pub disk_budget: Option<ByteSize>,
    /// The memory that caches, large requests and outbound calls are sized for, such as 1GiB. Default: the memory limit of
    /// the container or systemd unit, or else half of the machine's memory, up to 2GiB.
    #[arg(long, value_name = "SIZE")]
    pub memory_budget: Option<ByteSize>,
    /// The number of threads that handle requests and run the shards, from 2 to 1024. Default: one for each core, at least 2
    /// and at most 64.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(2..=1024))]
    pub worker_threads: Option<u16>,
}

/// The flag that names a file with settings.
#[derive(Clone, Debug, Default, Args)]
pub struct ConfigFlags {
    /// The configuration file (TOML); `mainstay config example` prints one. Also MAINSTAY_CONFIG.
    #[arg(long, value_name = "FILE")]
    pub config: Option<PathBuf>,
}
