//! The simulated cluster of a run: nodes, the workers' machine, the clients' machine, and the links between them.

pub mod autoscaling;
pub(crate) mod bare_group;
pub mod bucket;
mod chaos;
pub mod engine_bug;
pub(crate) mod fence;
mod injection;
pub mod membership;
pub mod partner;
pub(crate) mod splits;
pub(crate) mod standby;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::ops::Range;
use std::rc::Rc;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_backup::archive::Store;
use mainstay_base::Failpoint;
use mainstay_deployments::Settings;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Placement;
use mainstay_sim_node::{Archivers, ArchivistBug, Cluster, Config, SimNode};
use mainstay_sim_runtime::{
    Attach, Crash, Disk, Handle, NodeHandle, SimRuntime, delays, script, trace,
};

use crate::fault::timeline::Timeline;
use crate::ledger::Ledger;
use crate::models::configuration;
use crate::mutants::Mutant;
use crate::oracle::{slots, state_follows_history};
use crate::scripts;
use crate::shape::{Extent, Shape};
use crate::workload::tenants::Tenant;
use crate::{mutants, worker};
use bucket::Bucket;

/// A supervisor starts a process that has stopped itself within this time.
const SUPERVISOR_WITHIN: Duration = Duration::from_secs(10);

/// With it, a call ends long before the next step of a run in lockstep.
const FAST_DISK: Range<Duration> = Duration::from_micros(10)..Duration::from_micros(20);

/// All machines of a run.
pub struct World {
    /// The nodes.
    pub nodes: Vec<SimNode>,
    /// The workers' machine.
    pub workers: NodeHandle,
    /// The clients' machine.
    pub clients: NodeHandle,
    /// Shards that the cluster was founded with.
    pub shards: u32,
    /// Whether more is damaged than the server promises to bear.
    pub beyond: bool,
    /// See [`Shape::tolerates_two`].
    pub tolerates_two: bool,
    /// Where the cluster archives itself, if it does.
    pub bucket: Option<Arc<Bucket>>,
    /// The archivers of its nodes.
    pub archivers: Arc<Archivers>,
    /// The settings of all nodes, with the log of discards that they share. Its failpoint is that of a standby or a restored cluster.
    pub config: Config,
    /// The failpoint of each node's engine. Nodes run different binaries during an upgrade.
    pub failpoints: Vec<Failpoint>,
    /// Which faults were active when.
    pub timeline: Timeline,
    /// Held while a member is replaced or removed.
    maintenance: tokio::sync::Mutex<()>,
    /// Nodes that an operator has removed.
    removed: RefCell<BTreeSet<usize>>,
    /// Nodes that an operator has asked to resume or remove. A try that seemed lost may take effect at any later time.
    undrained: RefCell<BTreeSet<usize>>,
    /// How many nodes are going back to an old copy. Aimed faults wait meanwhile.
    old_copies: Rc<Cell<u32>>,
    /// Whether a node is about to lose its disk, or has not been replaced since. An engine bug does not begin meanwhile.
    is_losing_disk: Cell<bool>,
    /// The targets of the splits whose abort was acknowledged.
    aborted_splits: Arc<Mutex<BTreeSet<u32>>>,
    /// So many of the nodes, the first ones, found the cluster.
    founders: usize,
    /// Nodes that will join later.
    unborn: RefCell<BTreeSet<usize>>,
}

impl World {
    /// Boots everything.
    #[must_use]
    pub fn boot(shape: &Shape, ledger: &Arc<Ledger>) -> Self {
        let cluster_id = "00000000-0000-4000-8000-000000000001".into();
        let mut config = Config {
            cluster_id,
            shards: shape.shards,
            replicas: shape.replicas,
            ..Config::default()
        };
        if let Some(purges) = shape.purges {
            config.flush_every = purges.every;
            (config.keep_entries, config.hold_entries) = (purges.keep, purges.hold);
        }
        config.scaling.set(autoscaling::settings(shape.autoscaling));
        if shape.habits.versioned {
            // Versions end within seconds.
            config.deployments.set(Settings {
                drainage_grace: Duration::from_secs(1),
                drainage_interval: Duration::from_millis(500),
                pollers_kept: Duration::from_secs(2),
                ..config.deployments.get()
            });
        }

        let around = mutants::store::around(shape.mutant);
        // Deliberate bugs in the store stand for bugs in apply, so they must meet every row, also a short-lived one.
        config.writes_back = around.is_none();
        let founders = shape.clocks.len() - shape.joiners;
        let level = shape.level;
        let forgets_locks = shape.mutant == Some(Mutant::ForgetLevelLock);
        let bucket = shape.archives.then(|| Arc::new(Bucket::new(shape.mutant)));
        let archivist_bug = match shape.mutant {
            Some(Mutant::SkipArchivedEntry) => Some(ArchivistBug::SkipsEntries),
            Some(Mutant::PurgeBeforeUpload) => Some(ArchivistBug::PurgesEarly),
            _ => None,
        };
        let archive = bucket.clone().map(|bucket| bucket as Arc<dyn Store>);
        let for_tenants = || {
            shape
                .tenants
                .iter()
                .any(Tenant::has_archival)
                .then(Bucket::steady)
        };
        let archival = shape
            .has_archival
            .then(|| Bucket::calm(BTreeMap::new()))
            .or_else(for_tenants);
        let chaos_seed = shape.script.map_or(shape.seed, |script| script.seed);
        let cluster = Cluster {
            machines: shape.clocks.len() as u8,
            level,
            forgets_locks,
            preparation: shape.script.map(|_| {
                scripts::preparation(
                    shape
                        .tenants
                        .iter()
                        .find_map(Tenant::script)
                        .unwrap_or_default(),
                    &config,
                    shape.chaos_plan.clone(),
                )
            }),
            chaos: shape.has_chaos.then(|| {
                (
                    chaos_seed,
                    Arc::new(chaos::Observer(Arc::clone(ledger))) as _,
                )
            }),
            around,
            archive,
            archival: archival.map(|bucket| Arc::new(bucket) as _),
            archivist_bug,
            ..Cluster::new(founders as u8, config)
        };
        configuration::begin(
            shape.level,
            &cluster.overrides,
            shape
                .tenants
                .iter()
                .filter_map(|tenant| tenant.own_limits())
                .collect(),
        );
        let failpoints = Vec::from_iter(shape.clocks.iter().map(|_| Failpoint::default()));
        let boot = |(number, clock): (u8, &(i64, i64))| {
            let clock = if shape.mutant == Some(Mutant::FastClock) {
                (clock.0, 250_000)
            } else {
                *clock
            };
            let mut own_cluster = cluster.clone();
            own_cluster.config.failpoint = failpoints[usize::from(number) - 1].clone();
            let declarations = shape.tenants.iter().filter_map(|it| it.declaration(number));
            own_cluster.config.namespaces.extend(declarations);
            let node = SimNode::boot(number, &own_cluster, clock);
            if let Some(delay) = &shape.disks {
                node.slow(delay.clone());
            } else if shape
                .script
                .is_some_and(|script| script.extent == Extent::Lockstep)
            {
                node.slow(FAST_DISK);
            }
            if shape.mutant == Some(Mutant::SkipLogSync) {
                node.disk.lie();
            }
            node
        };
        let nodes: Vec<SimNode> = (1..).zip(&shape.clocks).map(boot).collect();
        if let Some(plan) = shape.delays.clone() {
            delays::begin(plan, shape.seed, nodes.iter().map(|node| node.handle.id()));
        }
        // A machine that nobody switched on yet.
        nodes[founders..]
            .iter()
            .for_each(|node| node.crash(Crash::Process));
        let addresses: Vec<SocketAddr> = nodes.iter().map(|node| node.address).collect();
        let workers = worker::boot([10, 0, 1, 1].into(), &addresses, shape.habits, ledger);
        let clients = Handle::current()
            .create_node()
            .name("clients")
            .build_at([10, 0, 1, 2].into());
        script::assign(clients.id());
        let unborn = RefCell::new((founders..nodes.len()).collect());
        let archivers = cluster.archivers;
        Self {
            beyond: shape.beyond,
            tolerates_two: shape.tolerates_two(),
            bucket,
            archivers,
            failpoints,
            founders,
            unborn,
            ..Self::of(nodes, [workers, clients], cluster.config)
        }
    }

    /// A world of these nodes, the workers' machine and the clients' machine.
    #[must_use]
    pub fn of(nodes: Vec<SimNode>, [workers, clients]: [NodeHandle; 2], config: Config) -> Self {
        Self {
            founders: nodes.len(),
            failpoints: vec![config.failpoint.clone(); nodes.len()],
            nodes,
            workers,
            clients,
            shards: config.shards,
            beyond: false,
            tolerates_two: false,
            bucket: None,
            archivers: Arc::default(),
            config,
            timeline: Timeline::default(),
            maintenance: tokio::sync::Mutex::default(),
            removed: RefCell::default(),
            undrained: RefCell::default(),
            is_losing_disk: Cell::default(),
            aborted_splits: Arc::default(),
            old_copies: Rc::default(),
            unborn: RefCell::default(),
        }
    }

    /// Where the frontends listen.
    #[must_use]
    pub fn addresses(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.address).collect()
    }

    /// Of all nodes.
    #[must_use]
    pub fn disks(&self) -> Vec<Arc<Disk>> {
        self.nodes
            .iter()
            .map(|node| Arc::clone(&node.disk))
            .collect()
    }

    /// Where those of the cluster's members listen.
    #[must_use]
    pub fn member_addresses(&self) -> Vec<SocketAddr> {
        self.members()
            .into_iter()
            .map(|node| self.nodes[node].address)
            .collect()
    }

    /// Raft groups of a node, if all are at rest.
    #[must_use]
    pub fn groups(&self) -> u32 {
        let tables = self.nodes.iter().filter(|node| node.is_up());
        tables
            .map(|node| slots::table(&node.disk, self.shards).shards())
            .max()
            .unwrap_or(self.shards)
            + 1
    }

    /// Whether a shard is being split, as far as any node that is up knows, or some know of fewer splits than others.
    #[must_use]
    pub fn is_split_under_way(&self) -> bool {
        let tables = self
            .nodes
            .iter()
            .filter(|node| node.is_up())
            .map(|node| slots::table(&node.disk, self.shards));
        let tables: Vec<Placement> = tables.collect();
        tables.iter().any(|table| table.under_way().is_some())
            || tables
                .windows(2)
                .any(|pair| pair[0].splits() != pair[1].splits())
    }

    /// A node dies, and what it leaves must be sound.
    pub fn kill(&self, node: &SimNode, crash: Crash) {
        node.crash(crash);
        self.check_rows(node);
    }

    /// A node is stopped in order, and what it leaves must be sound, too.
    pub async fn stop(&self, node: &SimNode) {
        node.stop().await;
        self.check_rows(node);
    }

    /// Holds the rows of a node against its histories, at whatever entry each shard is.
    pub fn check_rows(&self, node: &SimNode) {
        if !self.beyond {
            state_follows_history::check_dead(&node.disk, &slots::table(&node.disk, self.shards));
        }
    }

    /// Starts a node's process, unless the node was removed from the cluster.
    pub async fn restart(&self, node: usize) {
        if !self.is_removed(node) {
            self.unborn.borrow_mut().remove(&node);
            self.nodes[node].restart().await;
        }
    }

    /// Waits until the founders have formed the cluster. A machine that starts before could become one of them.
    pub async fn await_founding(&self) {
        while !self.is_founded() {
            SimRuntime::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Whether all founders have agreed to their cluster.
    fn is_founded(&self) -> bool {
        // Not the joiners: one with an old release may be refused until it is upgraded, which waits for the founding.
        let has_not_agreed =
            |node: &usize| *node < self.founders && self.nodes[*node].cluster_id().is_none();
        self.nodes.len() == 1 || !self.members().iter().any(has_not_agreed)
    }

    fn is_removed(&self, node: usize) -> bool {
        self.removed.borrow().contains(&node)
    }

    /// The nodes that belong to the cluster now, whether they are up or not.
    #[must_use]
    pub fn members(&self) -> Vec<usize> {
        (0..self.nodes.len())
            .filter(|node| !self.is_removed(*node) && !self.unborn.borrow().contains(node))
            .collect()
    }

    /// The members that are up.
    #[must_use]
    pub fn running_nodes(&self) -> Vec<usize> {
        let mut members = self.members();
        members.retain(|node| self.nodes[*node].is_up());
        members
    }

    /// The machines of those, for oracles that read their disks.
    #[must_use]
    pub fn running_machines(&self) -> Vec<&SimNode> {
        let running = self.running_nodes().into_iter();
        running.map(|node| &self.nodes[node]).collect()
    }

    /// The pairs of nodes on which all faults can be blamed now, if one node is not enough and the cluster must bear two.
    #[must_use]
    pub fn blamed_pairs(&self) -> Vec<[usize; 2]> {
        let (period, nodes) = (self.timeline.now(), self.nodes.len());
        let pairs = (0..nodes).flat_map(|one| (0..one).map(move |other| [other, one]));
        pairs
            .filter(|pair| {
                self.tolerates_two && !period.has_majority(nodes) && period.blames_any_of(pair)
            })
            .collect()
    }

    /// The node so many places further, if that is another one.
    fn another(&self, node: usize, further: usize) -> Option<usize> {
        Some((node + further) % self.nodes.len()).filter(|other| *other != node)
    }

    /// All workers die.
    pub fn kill_workers(&self) {
        trace::event("workers die");
        Handle::current().kill(self.workers.id());
    }

    /// New ones start.
    pub fn restart_workers(&self) {
        Handle::current().restart(self.workers.id());
    }
}
