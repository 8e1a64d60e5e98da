//! A server for tests: one shard in memory, any namespace, and a clock that clients can unlock. It leaves nothing behind, also after SIGKILL.

use std::ffi::OsString;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use mainstay_chaos::{Chaos, Faults, Plan};
use mainstay_engine::search_attributes::type_name;
use mainstay_frontend::interceptor::Interceptor;
use mainstay_node::{Config, NexusConfig, Stores, TestClock};
use mainstay_node_tokio::{Node, Router};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage::{MemoryLog, MemoryState};
use mainstay_workflow_testing::journal::FileJournal;
use mainstay_workflow_testing::replay::Restart;
use mainstay_workflow_testing::{AnyNamespace, BUILT_IN_ATTRIBUTES, DefaultTimeout, TestService};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

use super::declarations::DeclarationFlags;
use super::dynamic_config::{DynamicConfig, Tuning, development_defaults};
use super::settings::{SettingsError, default_worker_threads};
use super::signals::{stop_requested, stop_signal};
use super::{ServeError, announce, not_bound};
use crate::data_dir::new_cluster_id;
use crate::global_flags::Global;
use crate::telemetry::{self, LogLevel};

/// Names the directory of a run of `mainstay test` to the servers that its tests start.
pub const RUN_VARIABLE: &str = "MAINSTAY_TEST_RUN";
const CHAOS_VARIABLE: &str = "MAINSTAY_CHAOS";

/// Flags of `server start-test`.
#[derive(Debug, Args)]
pub struct StartTest {
    /// Port of the gRPC API on 127.0.0.1.
    #[arg(long, short = 'p', default_value_t = 7233)]
    pub port: u16,
    /// Starts with time unlocked. Without it a client must unlock it, as the SDKs' test environments do.
    #[arg(long)]
    pub enable_time_skipping: bool,
    /// Injects the faults of this seed into workflows. Also MAINSTAY_CHAOS.
    #[arg(long, value_name = "SEED")]
    pub chaos: Option<u64>,
    #[command(flatten)]
    pub server: TestServerFlags,
}

/// What tests may need of their server.
#[derive(Clone, Debug, Default, Args)]
pub struct TestServerFlags {
    /// A search attribute of the default namespace, as Name=Type. Repeatable.
    #[arg(long, value_name = "NAME=TYPE")]
    pub search_attribute: Vec<String>,
    /// A value of Temporal's dynamic configuration, as KEY=JSON. Repeatable.
    #[arg(long, value_name = "KEY=JSON")]
    pub dynamic_config_value: Vec<String>,
}

/// The interceptors that inject faults: those of the `mainstay test` run in the directory `run`, or else those of `seed`.
/// Without either there are none. `is_stored` says that histories outlive the process.
pub fn chaos(
    seed: Option<u64>,
    run: Option<&Path>,
    is_stored: bool,
) -> Result<Vec<Arc<dyn Interceptor>>, ServeError> {
    let (mut plan, journal) = match (run, seed) {
        (Some(run), _) => {
            let (plan, journal) =
                FileJournal::open(run).map_err(|source| ServeError::TestJournal {
                    variable: RUN_VARIABLE,
                    directory: run.to_owned(),
                    source,
                })?;
            (plan, Some(Arc::new(journal) as _))
        }
        (None, Some(seed)) => (Plan::of_seed(seed), None),
        (None, None) => return Ok(Vec::new()),
    };

    // After a restart the process would not know to which runs it has suggested continue-as-new, so that fault is left
    // out.
    if is_stored {
        plan.kinds
            .retain(|kind| *kind != mainstay_chaos::Kind::Suggest);
    }

    if let (Faults::Seed(seed), None) = (&plan.faults, run) {
        announce(
            "Chaos:           ",
            format_args!("faults of seed {seed}; --log-level info shows each"),
        );
    }

    let chaos = Arc::new(Chaos::<TokioRuntime>::new(plan, journal));
    Ok(vec![Arc::new(Restart::new(Arc::clone(&chaos))), chaos])
}

/// A running test server.
pub struct TestServer {
    pub address: SocketAddr,
    node: Node,
    stop: oneshot::Sender<()>,
    serving: JoinHandle<()>,
}

impl TestServer {
    /// Starts a server on 127.0.0.1; port 0 takes a free one. `locks` is the initial number of locks on time skipping.
    /// `interceptors` come before those of the test service.
    pub async fn start(
        port: u16,
        flags: &TestServerFlags,
        locks: i32,
        interceptors: impl IntoIterator<Item = Arc<dyn Interceptor>>,
    ) -> Result<Self, ServeError> {
        let tuning = Tuning::default();
        let dynamic = DynamicConfig::parse(
            &[development_defaults(), flags.dynamic_config_value.clone()].concat(),
        )?;
        for warning in dynamic.warnings() {
            tracing::warn!(component = "settings", "{warning}");
        }
        tuning.set(&dynamic);

        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let listener = TokioRuntime::bind(address)
            .await
            .map_err(|error| not_bound(address, error))?;
        let address = TokioRuntime::local_address(&listener).map_err(ServeError::LocalAddress)?;

        let config = node_config(flags, &tuning)?;
        let stores = Stores {
            log: Arc::new(MemoryLog::default()),
            state: Arc::new(MemoryState::default()),
        };
        let node = mainstay_node_tokio::start(config, stores)
            .await
            .map_err(|error| ServeError::TestServerNotStarted(Box::new(error)))?;

        let services: [Arc<dyn Interceptor>; 2] = [
            Arc::new(TestService(TestClock::start(&node, locks))),
            Arc::new(AnyNamespace::default()),
        ];
        let frontend = mainstay_frontend::Config {
            shutdown_timeout: Duration::from_millis(20),
            address: address.to_string(),
            interceptors: interceptors.into_iter().chain(services).collect(),
            ..tuning.frontend()
        };

        let (stop, stopped) = oneshot::channel();
        let stopped = Box::pin(async { drop(stopped.await) });
        let serving = TokioRuntime::spawn_joinable(
            "gRPC listener",
            mainstay_node_tokio::serve(listener, Router::new(node.clone(), frontend), stopped),
        );

        Ok(Self {
            address,
            node,
            stop,
            serving,
        })
    }

    /// Closes the listener and halts the node.
    pub async fn stop(self) {
        drop(self.stop);
        let _panicked = self.serving.await;
        self.node.halt().await;
    }
}

/// The configuration of a node with one shard that is never split.
fn node_config(flags: &TestServerFlags, tuning: &Tuning) -> Result<Config, ServeError> {
    let built_in = BUILT_IN_ATTRIBUTES
        .into_iter()
        .map(|(name, kind)| format!("{name}={}", type_name(kind)));
    let declared = DeclarationFlags {
        search_attribute: built_in.chain(flags.search_attribute.clone()).collect(),
        ..DeclarationFlags::default()
    };
    let declared = declared.declarations().map_err(SettingsError::from)?;
    for warning in &declared.warnings {
        tracing::warn!(component = "settings", "{warning}");
    }

    Ok(Config {
        cluster_id: new_cluster_id(),
        shards: 1,
        scaling: mainstay_node::Scaling {
            allows_splits: false,
            ..Default::default()
        }
        .into(),
        namespaces: declared.namespaces,
        limits: tuning.limits.clone(),
        namespace_limits: tuning.overrides.limits.clone(),
        deployments: tuning.deployments.clone(),
        nexus: NexusConfig {
            settings: tuning.nexus.clone(),
            http_client: Some(super::nexus::NexusFlags::default().client()?),
            own_origin: None,
        },
        ..Config::default()
    })
}

/// The value of an environment variable, unless it is empty.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

fn seed_from_environment() -> Result<Option<u64>, ServeError> {
    let Some(text) = variable(CHAOS_VARIABLE) else {
        return Ok(None);
    };

    match text.to_str().and_then(|text| text.parse().ok()) {
        Some(seed) => Ok(Some(seed)),
        None => Err(ServeError::InvalidChaosSeed {
            variable: CHAOS_VARIABLE,
        }),
    }
}

/// Runs `server start-test` until SIGINT or SIGTERM.
pub fn run(global: &Global, flags: &StartTest) -> Result<(), ServeError> {
    telemetry::start(&global.log.settings(LogLevel::Warn)?, None);

    let seed = flags.chaos.or(seed_from_environment()?);
    let test_run = variable(RUN_VARIABLE).map(PathBuf::from);
    // The histories are in memory, so `is_stored` is false.
    let chaos = chaos(seed, test_run.as_deref(), false)?;
    // `DefaultTimeout` gives an execution timeout to starts that have none.
    let interceptors = chaos.into_iter().chain([Arc::new(DefaultTimeout) as _]);

    TokioRuntime::new(default_worker_threads()).block_on(async {
        let stop = stop_signal(false).map_err(ServeError::Signals)?;
        // Time skipping begins with one lock, unless the flag enables it.
        let server = TestServer::start(
            flags.port,
            &flags.server,
            i32::from(!flags.enable_time_skipping),
            interceptors,
        )
        .await?;
        announce("Temporal Server: ", server.address);

        stop_requested(stop).await;
        server.stop().await;
        Ok(())
    })
}
