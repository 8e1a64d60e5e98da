//! What a node is started with: its settings, its stores and its place in a cluster. And why a start may fail.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_access::audit::AuditSink;
use mainstay_api::admin::ArchiveStatus;
use mainstay_api::record::{MemberRecord, NamespaceRecord};
use mainstay_base::time::NANOS_PER_DAY;
use mainstay_base::{Failpoint, Limits, Live, NamespaceLimits};
use mainstay_consensus::Peers;
use mainstay_deployments::Settings;
use mainstay_runtime::Runtime;
use mainstay_runtime::http_client::HttpClient;
use mainstay_storage::{Budget, LogStore, StateStore, StorageError};

use crate::clock::jumps::{ClockHistory, ClockHistoryStore};
use crate::discard_log::DiscardLog;
use crate::evidence::{EvidenceStore, NoEvidenceStore};
use crate::feature_level::FeatureLevel;
use crate::resources::Resources;

/// The default number of replicas of a shard. All of them vote.
pub const REPLICAS: u32 = 3;

/// What operators should know of a node, for as long as it is so. The process that runs the node keeps it up to date.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remarks {
    /// What must be fixed.
    pub problems: Vec<String>,
    /// What is no problem yet.
    pub remarks: Vec<String>,
}

/// The status of the archive, on the node that writes it. Empty on other nodes.
pub type ArchiveNote = Arc<Mutex<Option<ArchiveStatus>>>;

/// What a node needs for Nexus.
#[derive(Clone, Debug, Default)]
pub struct NexusConfig {
    /// What an operator can change.
    pub settings: Live<Arc<mainstay_nexus::Settings>>,
    /// Calls external endpoints and callbacks.
    pub http_client: Option<Arc<dyn HttpClient>>,
    /// How other servers reach the HTTP port of this node, if they can.
    pub own_origin: Option<String>,
}

/// When shards are split, and moved for their load.
#[derive(Clone, Copy, Debug)]
pub struct Scaling {
    /// Whether shards are split automatically. If one node says no, that holds for the whole cluster.
    pub allows_splits: bool,
    /// How long added nodes must stay before shards are split for them. A high load or size must last for half of this time.
    pub delay: Duration,
    /// A shard with more bytes than this is split.
    pub shard_bytes_max: u64,
    /// Automatic splits stop at this number of shards.
    pub shards_max: u32,
    /// The CPUs that the node may use.
    pub cores: u32,
    /// For the simulator, which cannot measure CPUs: the CPU time that applying one entry counts for.
    pub entry_cost: Duration,
}

impl Default for Scaling {
    fn default() -> Self {
        Self {
            allows_splits: true,
            delay: Duration::from_secs(600),
            shard_bytes_max: 4 << 30,
            shards_max: mainstay_shard::SPLITS_MAX,
            cores: 2,
            entry_cost: Duration::ZERO,
        }
    }
}

impl Scaling {
    /// How many shards a cluster of this size needs, so that each node leads one. With more nodes than a shard has
    /// replicas it needs two for each node, so that replicas can be balanced.
    #[must_use]
    pub fn shards_for_nodes(nodes: u32, replicas: u32) -> u32 {
        if nodes > replicas { 2 * nodes } else { nodes }
    }

    /// How many shards a new cluster of nodes like this one gets. A shard applies serially, so a node gets a replica for
    /// each two cores. The count is rounded up so that all nodes lead equally many.
    #[must_use]
    pub fn initial_shards(&self, nodes: u32, replicas: u32) -> u32 {
        let for_cores = (self.cores * nodes).div_ceil(2 * nodes.min(replicas));
        for_cores
            .max(Self::shards_for_nodes(nodes, replicas))
            .next_multiple_of(nodes)
            .min(self.shards_max)
    }

    /// The time between two samples of the load.
    pub(crate) fn sample_every(&self) -> Duration {
        (self.delay / 20).clamp(Duration::from_secs(1), Duration::from_secs(30))
    }
}

/// The settings of a node.
#[derive(Clone, Debug)]
pub struct Config {
    /// A UUID that belongs to the data directory.
    pub cluster_id: String,
    /// How many shards a new cluster gets. This must stay the same for a data directory.
    pub shards: u32,
    /// How many replicas each shard has, if the cluster has enough nodes. An odd number. This must stay the same for a
    /// cluster.
    pub replicas: u32,
    /// How the cluster sizes itself.
    pub scaling: Live<Scaling>,
    /// The feature level of the data directory, and how it rises.
    pub level: Arc<FeatureLevel>,
    /// Where the node keeps what it needs to detect a jump of its clock across a restart.
    pub clock_history: Arc<dyn ClockHistoryStore>,
    /// Where the node keeps its alarms, and checkpoints of replicas that are rebuilt.
    pub evidence: Arc<dyn EvidenceStore>,
    /// The audit log, if there is one. The frontend writes to the same.
    pub audit: Option<Arc<dyn AuditSink>>,
    /// What operators should know of this node.
    pub remarks: Arc<Mutex<Remarks>>,
    /// The status that the archiver on this node reports.
    pub archive: ArchiveNote,
    /// Whether the node is held until its archiver has checked that no standby was promoted.
    pub awaits_promotion_check: bool,
    /// How large the stores may become.
    pub budget: Budget,
    /// The declared namespaces, which are created or completed at the start. A record has a name, and may have a retention,
    /// search attributes, and data with what follows from it.
    pub namespaces: Vec<NamespaceRecord>,
    /// A declaration of data alone, for each namespace that is registered through this node.
    pub for_registered: NamespaceRecord,
    /// The retention of a new namespace whose declaration has none, in nanoseconds.
    pub retention_ns: i64,
    /// How many queries one workflow task may carry.
    pub buffered_queries_max: usize,
    /// The limits that an operator can change.
    pub limits: Live<Limits>,
    /// The namespaces that have other limits.
    pub namespace_limits: NamespaceLimits,
    /// What an operator can change about worker deployments.
    pub deployments: Live<Settings>,
    /// How Nexus calls are made.
    pub nexus: NexusConfig,
    /// How often the state is flushed while it changes. After that the log behind it is purged.
    pub flush_every: Duration,
    /// Whether changed rows are buffered in a write-back cache before the store gets them. Without that, a slow store makes each command slow.
    pub writes_back: bool,
    /// How many entries of a group a purge leaves for peers that are a little behind.
    pub keep_entries: u64,
    /// How many more entries it leaves for a peer that needs them. A peer that is further behind gets the whole state.
    pub hold_entries: u64,
    /// Where the node notes entries that failed in apply.
    pub discards: DiscardLog,
    /// Ends the process when the node finds that it was removed from its cluster. Without it that is a fatal error.
    pub on_removal: Option<fn() -> !>,
    /// The node's shares of memory and of outbound connections.
    pub resources: Resources,
    /// Fault injection for tests.
    pub failpoint: Failpoint,
    /// Fault injection for tests: is called inside apply with the workflow id of each new task, and may panic or block.
    pub apply_failpoint: Option<fn(&str)>,
}

impl Default for Config {
    fn default() -> Self {
        let log = mainstay_consensus::Config::default();
        Self {
            cluster_id: String::new(),
            shards: 4,
            replicas: REPLICAS,
            scaling: Live::default(),
            level: Arc::default(),
            clock_history: Arc::new(Mutex::new(ClockHistory::default())),
            evidence: Arc::new(NoEvidenceStore),
            audit: None,
            remarks: Arc::default(),
            archive: Arc::default(),
            awaits_promotion_check: false,
            budget: Budget::default(),
            namespaces: vec![default_namespace()],
            for_registered: NamespaceRecord::default(),
            retention_ns: NANOS_PER_DAY,
            buffered_queries_max: 1,
            limits: Live::default(),
            namespace_limits: NamespaceLimits::default(),
            deployments: Live::default(),
            nexus: NexusConfig::default(),
            flush_every: Duration::from_secs(30),
            writes_back: true,
            keep_entries: log.keep_entries,
            hold_entries: log.hold_entries,
            discards: DiscardLog::default(),
            on_removal: None,
            resources: Resources::default(),
            failpoint: Failpoint::default(),
            apply_failpoint: None,
        }
    }
}

/// The declaration of the namespace that every cluster has, if an operator adds nothing to it.
#[must_use]
pub fn default_namespace() -> NamespaceRecord {
    NamespaceRecord {
        name: "default".into(),
        ..NamespaceRecord::default()
    }
}

/// Where a node keeps its data.
#[derive(Clone)]
pub struct Stores {
    /// The logs of all groups.
    pub log: Arc<dyn LogStore>,
    /// The state of all groups.
    pub state: Arc<dyn StateStore>,
}

/// A node's place in a cluster.
pub struct ClusterContext<R: Runtime> {
    /// The connections to the other nodes. They accept calls already.
    pub peers: Peers<R>,
    /// This node's member record, with a new incarnation.
    pub member: MemberRecord,
    /// The founding members, in the order of their names, which is the same on all nodes. They are the first voters of
    /// the groups.
    pub founders: Vec<MemberRecord>,
}

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// A group could not start.
    #[error("group {group} did not start: {source}")]
    Group {
        /// Its number.
        group: u32,
        /// Why.
        source: mainstay_consensus::Error,
    },
    /// The state cannot be read.
    #[error("the state cannot be read: {0}")]
    Storage(#[from] StorageError),
}
