//! What the nodes of a simulated cluster are started with, and where they listen.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use mainstay_backup::archive::Store;
use mainstay_base::features;
use mainstay_frontend::interceptor::Interceptor;
use mainstay_nexus::address::AllowedAddress;
use mainstay_node::{Config, Node};
use mainstay_sim_runtime::SimRuntime;
use mainstay_storage::{LogStore, StateStore};

use crate::archiver::{Archivers, ArchivistBug};
use crate::http::NOTICE_HOST;

/// Where frontends listen.
pub(crate) const PORT: u16 = 7233;
/// The ports on which nodes listen for each other. A node uses the first until its address changes.
pub(crate) const PEER_PORTS: [u16; 2] = [7234, 7235];

/// Wraps the stores of a node, to plant a deliberate bug in them.
pub trait Around: Send + Sync {
    /// Returns the log with the bug.
    fn log(&self, log: Arc<dyn LogStore>) -> Arc<dyn LogStore>;
    /// Returns the state with the bug, for a release that knows feature levels up to `newest`.
    fn state(&self, state: Arc<dyn StateStore>, newest: u32) -> Arc<dyn StateStore>;
}

/// A hook that gets each node that has started, and may change the settings of its frontend.
pub type Preparation = Arc<dyn Fn(&Node<SimRuntime>, &mut mainstay_frontend::Config) + Send + Sync>;

/// What all nodes of a cluster have in common.
#[derive(Clone)]
pub struct Cluster {
    /// The number of founders (`--bootstrap-expect`). A single founder never gets peers.
    pub size: u8,
    /// How many machines `--join` names: the founders, and those that join later.
    pub machines: u8,
    /// The template of each node's configuration. Only a single node uses its cluster id; founders draw one.
    pub config: Config,
    /// The newest feature level that the first nodes know: the cluster is founded at it.
    pub level: u32,
    /// A deliberate bug: nodes do not lock out older releases.
    pub forgets_locks: bool,
    /// The dynamic configuration of single namespaces.
    pub overrides: mainstay_frontend::NamespaceOverrides,
    /// A hook for what a run needs beyond the usual settings.
    pub preparation: Option<Preparation>,
    /// The seed of the faults that the nodes inject into workflows, as under `mainstay test`, and an interceptor that
    /// observes the calls.
    pub chaos: Option<(u64, Arc<dyn Interceptor>)>,
    /// A deliberate bug in the stores of all nodes.
    pub around: Option<Arc<dyn Around>>,
    /// The object store of the archive, which is the continuous backup.
    pub archive: Option<Arc<dyn Store>>,
    /// A deliberate bug in the archivers.
    pub archivist_bug: Option<ArchivistBug>,
    /// What the archivers of all nodes share.
    pub archivers: Arc<Archivers>,
    /// The object store for the archival of histories. With one, namespaces may have a retention of seconds.
    pub archival: Option<Arc<dyn Store>>,
}

impl Cluster {
    /// A cluster of so many founders, at the newest feature level.
    #[must_use]
    pub fn new(size: u8, config: Config) -> Self {
        let nexus = mainstay_nexus::Settings {
            has_standalone: true,
            has_system_endpoint: true,
            allowed_addresses: vec![AllowedAddress {
                pattern: NOTICE_HOST.into(),
                allow_insecure: true,
            }],
            ..Default::default()
        };
        config.nexus.settings.set(Arc::new(nexus));

        let mut overrides = mainstay_frontend::NamespaceOverrides::default();
        overrides.limits = config.namespace_limits.clone();

        Self {
            overrides,
            size,
            machines: size,
            config,
            level: features::NEWEST,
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

/// Returns the address of a port on the machine with this number.
pub(crate) fn address(number: u8, port: u16) -> SocketAddr {
    SocketAddr::new(IpAddr::from([10, 0, 0, number]), port)
}
