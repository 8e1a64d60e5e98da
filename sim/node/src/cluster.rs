//! What the nodes of a simulated cluster are started with, and where they listen.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use mainstay_backup::archive::Store;
use mainstay_base::features;
use mainstay_frontend::interceptor::Interceptor;
use mainstay_node::{Config, Node};
use mainstay_sim_runtime::SimRuntime;
use mainstay_storage::{LogStore, StateStore};

use crate::archiver::{Archivers, ArchivistBug};

/// Where frontends listen.
pub(crate) const PORT: u16 = 7233;
/// Where nodes listen for each other: at the first, until their address changes.
pub(crate) const PEER_PORTS: [u16; 2] = [7234, 7235];

/// What stands between a node and its stores: a deliberate bug.
pub trait Around: Send + Sync {
    /// The log with the bug.
    fn log(&self, log: Arc<dyn LogStore>) -> Arc<dyn LogStore>;
    /// The state with the bug, as a release opens it that knows feature levels up to `newest`.
    fn state(&self, state: Arc<dyn StateStore>, newest: u32) -> Arc<dyn StateStore>;
}

/// Is given each process that has started, and may change the settings of its frontend.
pub type Preparation = Arc<dyn Fn(&Node<SimRuntime>, &mut mainstay_frontend::Config) + Send + Sync>;

/// What all nodes of a cluster have in common.
#[derive(Clone)]
pub struct Cluster {
    /// How many found it (`--bootstrap-expect`); one is alone for ever.
    pub size: u8,
    /// How many machines `--join` names: the founders, and those that join later.
    pub machines: u8,
    /// How each is set up. Only a single node has this cluster id; a founder draws one.
    pub config: Config,
    /// The newest feature level that the first nodes know: the cluster is founded at it.
    pub level: u32,
    /// A deliberate bug: nodes do not lock out older releases.
    pub forgets_locks: bool,
    /// The dynamic configuration of single namespaces.
    pub overrides: mainstay_frontend::NamespaceOverrides,
    /// What a run needs beyond the usual settings.
    pub preparation: Option<Preparation>,
    /// The seed of the faults that the nodes inject into workflows, as under `mainstay test`, and who sees its calls.
    pub chaos: Option<(u64, Arc<dyn Interceptor>)>,
    /// What stands between them and their stores, if anything does.
    pub around: Option<Arc<dyn Around>>,
    /// Where the cluster can archive itself.
    pub archive: Option<Arc<dyn Store>>,
    /// What is deliberately wrong with that.
    pub archivist_bug: Option<ArchivistBug>,
    /// What the archivers of all nodes share.
    pub archivers: Arc<Archivers>,
    /// Where it can archive histories. Then its namespaces may have a retention of seconds.
    pub archival: Option<Arc<dyn Store>>,
}

impl Cluster {
    /// A cluster of so many founders, at the newest feature level.
    #[must_use]
    pub fn new(size: u8, config: Config) -> Self {
        let nexus = mainstay_nexus::Settings {
            has_standalone: true,
            has_system_endpoint: true,
            ..Default::default()
        };
        config.nexus.settings.set(Arc::new(nexus));
        let (machines, level) = (size, features::NEWEST);
        let mut overrides = mainstay_frontend::NamespaceOverrides::default();
        overrides.limits = config.namespace_limits.clone();
        Self {
            overrides,
            size,
            machines,
            config,
            level,
            forgets_locks: false,
            preparation: None,
            chaos: None,
            around: None,
            archive: None,
            archival: None,
            archivist_bug: None,
            archivers: Arc::default(),
        }
    }

    /// `--join`: both peer ports of every machine, as a DNS name would follow a node to its new address.
    pub(crate) fn join(&self) -> Vec<String> {
        let of_port = |port| {
            (1..=self.machines.max(self.size)).map(move |number| address(number, port).to_string())
        };
        PEER_PORTS.into_iter().flat_map(of_port).collect()
    }
}

/// A port of the machine with this number.
pub(crate) fn address(number: u8, port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::from([10, 0, 0, number]), port)
}
