//! What the `mainstay` binary does from its start to its exit, without command line, files and TLS.

use std::future::pending;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::BoxFuture;
use mainstay_backup::archival::Archival;
use mainstay_base::features;
use mainstay_base::sync::lock;
use mainstay_chaos::{Chaos, Kind, Plan};
use mainstay_consensus::Salvage;

use mainstay_node::{
    ClusterContext, Config, DRAIN_TIMEOUT, FeatureLevel, JoinConfig, JoinError, MemoryAudit,
    NexusConfig, Node, StartError, Stores, salvage_state,
};
use mainstay_runtime::{AsyncRuntime, Runtime, Select2, select2};
use mainstay_sim_runtime::{Disk, Listener, SimRuntime, close_sockets, metrics, trace};
use mainstay_storage::{Budget, MemoryState, StateStore, StorageError};
use tokio::sync::{Notify, oneshot};

use crate::archiver;
use crate::cluster::{Cluster, PEER_PORTS, PORT, address};
use crate::directory::Directory;
use crate::http::{self, HTTP_PORT, http_origin};
use crate::outbox_mistakes::{self, OutboxMistake};

/// What a node keeps free of its disk.
pub const RESERVE_BYTES: u64 = 1 << 20;
/// How long a supervisor waits before it restarts a process that has exited.
const RESTART_AFTER: Duration = Duration::from_secs(1);
/// How often a port is tried, a millisecond apart.
const LISTEN_TRIES: u32 = 100;

/// SIGTERM for one process: the request to shut down gracefully, and the notice that it has.
#[derive(Default)]
pub(crate) struct Termination {
    pub(crate) asked: Notify,
    pub(crate) done: Notify,
}

/// What outlives the processes of one machine.
pub(crate) struct Machine {
    pub(crate) number: u8,
    pub(crate) cluster: Cluster,
    pub(crate) disk: Arc<Disk>,
    pub(crate) directory: Directory,
    /// Whether the next process listens on the second of the peer ports.
    pub(crate) has_moved: AtomicBool,
    /// Whether its processes are started without `--bootstrap-expect`.
    pub(crate) joins_only: AtomicBool,
    /// Whether the latest process has begun to serve.
    pub(crate) has_started: AtomicBool,
    /// The channel of the oracle that waits for an audit of the running process's memory.
    pub(crate) auditor: Mutex<Option<oneshot::Sender<MemoryAudit>>>,
    pub(crate) audit_asked: Notify,
    /// The mistake that the running process is to make.
    pub(crate) ordered_mistake: Mutex<Option<OutboxMistake>>,
    pub(crate) mistake_ordered: Notify,
}

/// Runs one process, until it is killed or has shut down gracefully.
pub(crate) async fn run(machine: Arc<Machine>, termination: Arc<Termination>) {
    close_sockets();
    metrics::begin_process();
    machine.has_started.store(false, Ordering::Relaxed);

    let node = if machine.cluster.size == 1 {
        machine.start_alone().await
    } else {
        match select2(termination.asked.notified(), machine.start_in_cluster()).await {
            Select2::First(()) => return termination.done.notify_one(),
            Select2::Second(node) => node,
        }
    };
    machine.disk.show_state(|stored| node.state_over(stored));

    let archiver_task: BoxFuture<'_, ()> = match &machine.cluster.archive {
        Some(store) => {
            archiver::start(
                node.clone(),
                Arc::clone(store),
                &machine.cluster,
                machine.number,
            )
            .await
        }
        None => Box::pin(pending()),
    };

    let listener = machine.listen(address(machine.number, PORT)).await;
    let http_listener = machine.listen(address(machine.number, HTTP_PORT)).await;
    machine.has_started.store(true, Ordering::Relaxed);
    trace::event(format!("node{}: serves", machine.number));

    let mut settings = mainstay_frontend::Config {
        resources: node.resources().clone(),
        shutdown_timeout: DRAIN_TIMEOUT.get(),
        workflow_pause: true.into(),
        switches: mainstay_frontend::Switches::ALL.into(),
        ..mainstay_frontend::Config::default()
    };
    settings.overrides = machine.cluster.overrides.clone();

    let archival_task: BoxFuture<'_, ()> = match machine.cluster.archival.clone() {
        Some(store) => {
            let archival = Arc::new(Archival::new(
                Arc::new(node.clone()),
                Arc::new(move |_| Ok(Arc::clone(&store))),
            ));
            settings.archival = Some(archival.clone() as _);
            settings.retention_min = Some(Duration::ZERO).into();
            Box::pin(archival.run::<SimRuntime>())
        }
        None => Box::pin(pending()),
    };

    machine.customize_frontend(&node, &mut settings);

    let stop = termination.asked.notified();
    let router = mainstay_frontend::Router::new(node.clone(), settings);

    let harness_requests = select2(
        machine.answer_audits(&node),
        Box::pin(outbox_mistakes::make_when_ordered(&machine, &node)),
    );
    // None of these ends. They are dropped when the frontend has stopped.
    let background = select2(
        select2(select2(archiver_task, archival_task), harness_requests),
        Box::pin(http::serve(http_listener, router.clone())),
    );

    select2(
        mainstay_frontend::serve_router::<SimRuntime, _>(listener, router, stop),
        background,
    )
    .await;

    node.shut_down().await;
    termination.done.notify_one();
}

impl Machine {
    /// Where the next process listens for other nodes.
    pub(crate) fn peer_address(&self) -> SocketAddr {
        address(
            self.number,
            PEER_PORTS[usize::from(self.has_moved.load(Ordering::Relaxed))],
        )
    }

    /// Adds the run's chaos to the settings of the frontend, and lets its preparation change them.
    fn customize_frontend(
        &self,
        node: &Node<SimRuntime>,
        settings: &mut mainstay_frontend::Config,
    ) {
        if let Some((seed, observer)) = self.cluster.chaos.clone() {
            let mut plan = Plan::of_seed(seed);
            // Only one process knows where it has suggested continue-as-new.
            plan.kinds.remove(&Kind::Suggest);
            settings
                .interceptors
                .push(Arc::new(Chaos::<SimRuntime>::new(plan, None)));
            settings.interceptors.push(observer);
        }

        if let Some(prepare) = &self.cluster.preparation {
            prepare(node, settings);
        }
    }

    /// Answers each request of [`crate::SimNode::audit_memory`]. It never returns.
    async fn answer_audits(&self, node: &Node<SimRuntime>) {
        loop {
            self.audit_asked.notified().await;
            if let (Some(auditor), Ok(audit)) = (lock(&self.auditor).take(), node.audit_memory()) {
                node.set_gauges(0.0);
                let _gone = auditor.send(audit);
            }
        }
    }

    /// Starts a single node, which has no peers.
    async fn start_alone(&self) -> Node<SimRuntime> {
        let config = self.open_directory(self.directory.release.newest()).await;
        let stores = self.open_stores(&config);
        self.started(Node::start(config, stores).await)
    }

    /// Joins the cluster and starts the node. A process that is refused exits, and its supervisor starts it again.
    async fn start_in_cluster(self: &Arc<Self>) -> Node<SimRuntime> {
        loop {
            // The founders decide the level of a new directory.
            match self.join(self.open_directory(features::FIRST).await).await {
                Ok((config, clustering)) => {
                    if self.disk.has_damaged_block() {
                        self.salvage(config.shards);
                    }
                    let stores = self.open_stores(&config);
                    return self.started(Node::start_in(config, stores, clustering).await);
                }
                Err(refusal) => trace::event(format!("node{}: exits: {refusal}", self.number)),
            }
            SimRuntime::sleep(RESTART_AFTER).await;
        }
    }

    /// Greets the other machines until this node has founded or joined a cluster.
    async fn join(
        self: &Arc<Self>,
        config: Config,
    ) -> Result<(Config, ClusterContext<SimRuntime>), JoinError> {
        let identity = self.directory.identity();
        let peer_address = self.peer_address();

        // A greeting that still waits for the disk must write nothing once its process counts as exited.
        let running = Arc::new(Arc::clone(self));
        let machine = Arc::downgrade(&running);

        // Greetings lock out an older release, too, and would hide the deliberate bug.
        let skips_greetings = self.cluster.forgets_locks && identity.cluster.is_some();
        let joining = JoinConfig {
            node_id: identity.node_id,
            name: format!("node{}", self.number),
            peer_address: peer_address.to_string(),
            address: address(self.number, PORT).to_string(),
            join: if skips_greetings {
                Vec::new()
            } else {
                self.cluster.join()
            },
            expect: (!self.joins_only.load(Ordering::Relaxed)).then_some(self.cluster.size.into()),
            agreed: identity.cluster,
            keep: Box::new(move |founding| {
                let machine = machine.upgrade().ok_or("the process has exited")?;
                trace::event(format!(
                    "node{}: agrees to cluster {}",
                    machine.number, founding.cluster_id
                ));
                machine.directory.keep(founding);
                Ok(())
            }),
        };

        joining.join(self.listen(peer_address).await, config).await
    }

    /// Returns the configuration of a new process. It never returns if the installed release refuses the directory.
    async fn open_directory(&self, level_if_new: u32) -> Config {
        let release = &self.directory.release;
        let level = match release.open(level_if_new) {
            Ok(level) => level,
            Err(refusal) => {
                trace::event(format!("node{}: {refusal}", self.number));
                return pending().await;
            }
        };

        Config {
            level: Arc::new(FeatureLevel::new(
                "0.1.0",
                release.newest(),
                level,
                release.clone(),
            )),
            clock_history: self.directory.clock_history.clone(),
            evidence: self.directory.evidence.clone(),
            archive: Arc::default(),
            awaits_promotion_check: self.cluster.archive.is_some(),
            nexus: self.nexus(),
            // The template's resources would be shared by all processes.
            resources: mainstay_node::Resources::default(),
            budget: Budget {
                max_bytes: None,
                reserve_bytes: RESERVE_BYTES,
            },
            ..self.cluster.config.clone()
        }
    }

    /// Returns the Nexus configuration, whose origin names all machines of this cluster.
    fn nexus(&self) -> NexusConfig {
        let machines = if self.cluster.size == 1 {
            self.number..=self.number
        } else {
            1..=self.cluster.machines
        };
        NexusConfig {
            settings: self.cluster.config.nexus.settings.clone(),
            http_client: Some(Arc::new(http::Client)),
            own_origin: Some(http_origin(&machines)),
        }
    }

    /// Replaces a damaged state by a new one with what can be salvaged from it.
    fn salvage(&self, shards: u32) {
        let (log, old) = self.disk.open();
        let new = Arc::<MemoryState>::default();
        let from = Salvage {
            node: self.directory.identity().node_id,
            log: &*log,
            old: &*old,
        };

        match salvage_state(&from, &(new.clone() as Arc<dyn StateStore>), shards) {
            Ok(quarantined) => trace::event(format!(
                "node{}: salvages its state but for {quarantined:?}",
                self.number
            )),
            Err(StorageError::Io(error)) => SimRuntime::fatal(&error),
            Err(error) => panic!("node{} cannot salvage its state: {error}", self.number),
        }

        self.disk.replace_state(new);
    }

    /// Opens the disk's stores, wrapped in the run's deliberate bug if it has one.
    fn open_stores(&self, config: &Config) -> Stores {
        let (log, state) = self.disk.open();
        match &self.cluster.around {
            Some(around) => Stores {
                log: around.log(log),
                state: around.state(state, config.level.newest()),
            },
            None => Stores { log, state },
        }
    }

    /// Returns the node that has started, or ends the process with the error.
    fn started(&self, node: Result<Node<SimRuntime>, StartError>) -> Node<SimRuntime> {
        node.unwrap_or_else(|error| {
            SimRuntime::fatal(&format!("node{} did not start: {error}", self.number))
        })
    }

    /// Binds an address, with retries. The sockets of the previous process may still be open, since its tasks end only
    /// when they are polled next.
    async fn listen(&self, address: SocketAddr) -> Listener {
        let mut tries = 0;
        loop {
            match SimRuntime::bind(address).await {
                Ok(listener) => return listener,
                Err(error) if tries == LISTEN_TRIES => {
                    SimRuntime::fatal(&format!("node{} cannot listen: {error}", self.number))
                }
                Err(_) => tries += 1,
            }
            SimRuntime::sleep(Duration::from_millis(1)).await;
        }
    }
}
