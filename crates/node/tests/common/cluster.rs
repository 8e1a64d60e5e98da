//! Nodes in one process, with stores in memory. The module `host` beside this one chooses the runtime: tokio for the tests
//! of this crate, and simulated time for those in `sim/harness/tests/all/nodes`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mainstay_api::log::{
    self, ActivityTarget, Command, CompleteActivity, StartWorkflow, activity_target, command::Op,
};
use mainstay_api::record::MemberRecord;
use mainstay_api::temporal::command::v1::{self as commands, command::Attributes};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::CommandType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Failpoint, Live, features};
use mainstay_consensus::Peers;
use mainstay_node::service::{HistoryQuery, Namespace, WorkflowTask};
use mainstay_node::{
    ClusterContext, Config, FeatureLevel, Node, REPLICAS, Scaling, Service, Stores,
};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_storage::{MemoryLog, MemoryState, StateStore};

use super::faulty::{Damage, Faulty, Hidden, HoldUp};
use super::host::{self, Rt};

pub(crate) const WAIT: Duration = Duration::from_secs(20);

pub(crate) struct Host {
    id: u64,
    pub(crate) log: Arc<MemoryLog>,
    pub(crate) state: Arc<MemoryState>,
    pub(crate) damage: Damage,
    pub(crate) hidden: Hidden,
    pub(crate) failpoint: Failpoint,
    pub(crate) address: std::net::SocketAddr,
    pub(crate) node: Option<Node<Rt>>,
}

impl Host {
    fn new(id: u64, address: std::net::SocketAddr) -> Self {
        let (log, state) = (Arc::default(), Arc::default());
        Self {
            id,
            log,
            state,
            damage: Damage::default(),
            hidden: Hidden::default(),
            failpoint: Failpoint::default(),
            address,
            node: None,
        }
    }
}

pub(crate) struct Cluster {
    pub(crate) hosts: Vec<Host>,
    pub(crate) scaling: Live<Scaling>,
    founders: Vec<MemberRecord>,
    replicas: u32,
    row_takes: Duration,
    /// The newest feature level that the nodes know.
    level: u32,
    /// Of each node that was started, by id.
    peers: BTreeMap<u64, Peers<Rt>>,
}

impl Cluster {
    pub(crate) async fn new(size: u64) -> Self {
        Self::with_replicas(size, REPLICAS).await
    }

    /// `replicas`: how many each shard has.
    pub(crate) async fn with_replicas(size: u64, replicas: u32) -> Self {
        Self::start(size, replicas, Duration::ZERO, features::NEWEST).await
    }

    /// `row_takes`: how long its stores take to write a row.
    pub(crate) async fn slow(size: u64, row_takes: Duration) -> Self {
        Self::start(size, REPLICAS, row_takes, features::NEWEST).await
    }

    /// `level`: the newest feature level that its nodes know.
    pub(crate) async fn at_level(size: u64, level: u32) -> Self {
        Self::start(size, REPLICAS, Duration::ZERO, level).await
    }

    async fn start(size: u64, replicas: u32, row_takes: Duration, level: u32) -> Self {
        let mut hosts = Vec::new();
        let mut listeners = Vec::new();
        let mut founders = Vec::new();
        for number in 1..=size {
            let listener = Rt::bind("127.0.0.1:0".parse().expect("an address"))
                .await
                .expect("binds");
            let address = Rt::local_address(&listener).expect("is bound");
            founders.push(member(number, &address.to_string(), number));
            listeners.push(listener);
            hosts.push(Host::new(number, address));
        }
        let mut cluster = Self {
            hosts,
            scaling: Live::default(),
            founders,
            replicas,
            row_takes,
            level,
            peers: BTreeMap::new(),
        };
        let mut starting = Vec::new();
        for (at, listener) in listeners.into_iter().enumerate() {
            starting.push(Rt::spawn(cluster.start_node(at, listener, at as u64 + 1)));
        }
        for (host, started) in cluster.hosts.iter_mut().zip(starting) {
            host.node = Some(started.await.expect("does not panic"));
        }
        cluster
    }

    fn start_node(
        &mut self,
        at: usize,
        listener: <Rt as Runtime>::Listener,
        incarnation: u64,
    ) -> impl Future<Output = Node<Rt>> + use<> {
        let host = &self.hosts[at];
        let id = host.id;
        let peers = Peers::new(id, "c".into());
        self.peers.insert(id, peers.clone());
        for founder in &self.founders {
            peers.set_address(founder.node_id, founder.peer_address.clone());
        }
        let name = format!("node-{}", at + 1);
        let level = Arc::new(FeatureLevel::knowing(self.level));
        let member = MemberRecord {
            name,
            version: level.binary(),
            ..member(id, &host.address.to_string(), incarnation)
        };
        let clustering = ClusterContext {
            peers: peers.clone(),
            member,
            founders: self.founders.clone(),
        };
        let state = Faulty {
            disk: host.state.clone(),
            damage: host.damage.clone(),
            hidden: host.hidden.clone(),
            hold_up: HoldUp::default(),
            row_takes: self.row_takes,
        };
        let stores = Stores {
            log: host.log.clone(),
            state: Arc::new(state),
        };
        let writes_back = self.row_takes.is_zero();
        let (replicas, failpoint, scaling) =
            (self.replicas, host.failpoint.clone(), self.scaling.clone());
        let config = Config {
            cluster_id: "c".into(),
            replicas,
            writes_back,
            failpoint,
            scaling,
            level,
            ..Config::default()
        };
        async move {
            peers.serve(listener);
            host::start_in(config, stores, clustering)
                .await
                .expect("starts")
        }
    }

    pub(crate) fn node(&self, at: usize) -> &Node<Rt> {
        self.hosts[at].node.as_ref().expect("runs")
    }

    /// The rows of a running node, also those that its store does not have yet.
    pub(crate) fn state(&self, at: usize) -> Arc<dyn StateStore> {
        self.node(at).state_over(self.hosts[at].state.clone())
    }

    /// How many rows of a group are in a node's store.
    pub(crate) fn rows(&self, at: usize, group: u32) -> usize {
        self.rows_ending_with(at, group, b"")
    }

    /// The same for the rows whose keys end so.
    pub(crate) fn rows_ending_with(&self, at: usize, group: u32, end: &[u8]) -> usize {
        let mut count = 0;
        let scanned = self.state(at).scan(
            &group.to_be_bytes(),
            &(group + 1).to_be_bytes(),
            &mut |key, _| {
                count += usize::from(key.ends_with(end));
                true
            },
        );
        scanned.expect("memory is readable");
        count
    }

    /// The connections of a node to the others.
    pub(crate) fn peers(&self, at: usize) -> &Peers<Rt> {
        &self.peers[&self.hosts[at].id]
    }

    /// The other nodes are not told.
    pub(crate) async fn kill(&mut self, at: usize) {
        self.hosts[at].node.take().expect("runs").halt().await;
        self.hosts[at].log.crash();
        self.hosts[at].state.crash();
    }

    pub(crate) async fn restart(&mut self, at: usize) {
        let listener = loop {
            match Rt::bind(self.hosts[at].address).await {
                Ok(listener) => break listener,
                Err(_) => Rt::sleep(Duration::from_millis(50)).await,
            }
        };
        let node = self.start_node(at, listener, 100 + at as u64).await;
        self.hosts[at].node = Some(node);
    }

    /// A new node, or one that has lost everything but its name.
    pub(crate) async fn join(&mut self, at: usize, id: u64) {
        let listener = Rt::bind("127.0.0.1:0".parse().expect("an address"))
            .await
            .expect("binds");
        let address = Rt::local_address(&listener).expect("is bound");
        let host = Host::new(id, address);
        if at < self.hosts.len() {
            self.hosts[at] = host;
        } else {
            self.hosts.push(host);
        }
        let node = self.start_node(at, listener, id).await;
        self.hosts[at].node = Some(node);
    }

    /// Waits until these nodes are the voters of all groups.
    pub(crate) async fn voters(&self, asked: usize, wanted: &[u64]) {
        let begun = Instant::now();
        loop {
            let status = self.node(asked).cluster_status().await;
            let votes = |node: &&mainstay_api::admin::NodeStatus| {
                !node.groups.is_empty() && node.groups.iter().all(|group| group.voter)
            };
            let voters: Vec<u64> = status
                .nodes
                .iter()
                .filter(votes)
                .filter_map(|node| Some(node.member.as_ref()?.node_id))
                .collect();
            if wanted.iter().all(|id| voters.contains(id)) {
                return;
            }
            assert!(
                begun.elapsed() < Duration::from_secs(40),
                "{wanted:?} do not vote: {status:#?}"
            );
            Rt::sleep(Duration::from_millis(200)).await;
        }
    }

    pub(crate) async fn stop(mut self) {
        for host in &mut self.hosts {
            if let Some(node) = host.node.take() {
                node.halt().await;
            }
        }
    }

    /// Which node leads most groups.
    pub(crate) async fn busiest(&self) -> usize {
        let asked = self
            .hosts
            .iter()
            .position(|host| host.node.is_some())
            .expect("one runs");
        let status = self.node(asked).cluster_status().await;
        let leads = |node: &mainstay_api::admin::NodeStatus| {
            node.groups.iter().filter(|group| group.leads).count()
        };
        let busiest = status
            .nodes
            .iter()
            .max_by_key(|node| leads(node))
            .expect("there are nodes");
        busiest.member.as_ref().expect("is known").node_id as usize - 1
    }
}

fn member(id: u64, address: &str, incarnation: u64) -> MemberRecord {
    MemberRecord {
        node_id: id,
        name: format!("node-{id}"),
        peer_address: address.into(),
        incarnation,
        version: FeatureLevel::default().binary(),
        alive: true,
        ..MemberRecord::default()
    }
}

pub(crate) fn queue() -> Option<TaskQueue> {
    Some(TaskQueue {
        name: "q".into(),
        ..TaskQueue::default()
    })
}

pub(crate) fn execution(workflow_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: String::new(),
    }
}

/// A single node.
pub(crate) async fn alone() -> Node<Rt> {
    let stores = Stores {
        log: Arc::<MemoryLog>::default(),
        state: Arc::<MemoryState>::default(),
    };
    host::start(
        Config {
            cluster_id: "c".into(),
            ..Config::default()
        },
        stores,
    )
    .await
    .expect("starts")
}

pub(crate) fn namespace(node: &Node<Rt>) -> Namespace {
    node.namespace("default").expect("the default namespace")
}

pub(crate) async fn execute(node: &Node<Rt>, workflow_id: &str, op: Op) -> log::Reply {
    let command = Command {
        namespace_id: namespace(node).id.clone(),
        workflow_id: workflow_id.into(),
        op: Some(op),
        ..Default::default()
    };
    node.execute(command).await.expect("is accepted")
}

pub(crate) async fn start_workflow(node: &Node<Rt>, workflow_id: &str) {
    let request = api::StartWorkflowExecutionRequest {
        namespace: "default".into(),
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType { name: "t".into() }),
        task_queue: queue(),
        request_id: format!("start {workflow_id}"),
        ..Default::default()
    };
    execute(
        node,
        workflow_id,
        Op::StartWorkflow(StartWorkflow {
            request: Some(request),
        }),
    )
    .await;
}

pub(crate) async fn workflow_task(node: &Node<Rt>) -> WorkflowTask {
    let request = api::PollWorkflowTaskQueueRequest {
        task_queue: queue(),
        ..Default::default()
    };
    let task = node
        .poll_workflow_task(namespace(node), request, WAIT)
        .await;
    task.expect("polls").expect("a task within the time")
}

pub(crate) async fn complete(
    node: &Node<Rt>,
    task: WorkflowTask,
    commands: Vec<commands::Command>,
) {
    let request = api::RespondWorkflowTaskCompletedRequest {
        commands,
        ..Default::default()
    };
    node.complete_workflow_task(namespace(node), task.token, request, Vec::new())
        .await
        .expect("completes");
}

pub(crate) async fn do_activity(node: &Node<Rt>) {
    let request = api::PollActivityTaskQueueRequest {
        task_queue: queue(),
        ..Default::default()
    };
    let task = node
        .poll_activity_task(namespace(node), request, Default::default(), WAIT)
        .await;
    let token = task
        .expect("polls")
        .expect("a task within the time")
        .token
        .expect("a token");
    let workflow_id = token.workflow_id.clone();
    let target = ActivityTarget {
        target: Some(activity_target::Target::Token(token)),
    };
    let done = CompleteActivity {
        target: Some(target),
        ..Default::default()
    };
    execute(node, &workflow_id, Op::CompleteActivity(done)).await;
}

pub(crate) fn schedule_activity() -> Vec<commands::Command> {
    let attributes = commands::ScheduleActivityTaskCommandAttributes {
        activity_id: "a".into(),
        activity_type: Some(ActivityType { name: "t".into() }),
        task_queue: queue(),
        start_to_close_timeout: Some(prost_types::Duration {
            seconds: 60,
            nanos: 0,
        }),
        schedule_to_close_timeout: Some(prost_types::Duration {
            seconds: 60,
            nanos: 0,
        }),
        schedule_to_start_timeout: Some(prost_types::Duration {
            seconds: 60,
            nanos: 0,
        }),
        ..Default::default()
    };
    command(
        CommandType::ScheduleActivityTask,
        Attributes::ScheduleActivityTaskCommandAttributes(attributes),
    )
}

pub(crate) fn close() -> Vec<commands::Command> {
    let attributes = commands::CompleteWorkflowExecutionCommandAttributes::default();
    command(
        CommandType::CompleteWorkflowExecution,
        Attributes::CompleteWorkflowExecutionCommandAttributes(attributes),
    )
}

pub(crate) fn command(kind: CommandType, attributes: Attributes) -> Vec<commands::Command> {
    vec![commands::Command {
        command_type: kind as i32,
        attributes: Some(attributes),
        ..Default::default()
    }]
}

pub(crate) async fn closed(node: Node<Rt>, workflow_id: &str) -> usize {
    let query = HistoryQuery {
        execution: execution(workflow_id),
        close_event_only: true,
        wait_new_event: true,
        timeout: WAIT,
        ..HistoryQuery::default()
    };
    let begun = Instant::now();
    let page = node.history(namespace(&node), query).await.expect("reads");
    assert!(
        page.next.is_none(),
        "the wait for a close ended after {:?}",
        begun.elapsed()
    );
    page.history.events.len()
}

pub(crate) async fn events(node: &Node<Rt>, workflow_id: &str) -> usize {
    let query = HistoryQuery {
        execution: execution(workflow_id),
        ..HistoryQuery::default()
    };
    node.history(namespace(node), query)
        .await
        .expect("reads")
        .history
        .events
        .len()
}

/// Waits until something is so.
pub(crate) async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    // Not through `eventually`: the compiler cannot prove its future `Send`, which simulated tests need.
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < WAIT, "{what}");
        Rt::sleep(Duration::from_millis(20)).await;
    }
}

/// Repeats an attempt until it succeeds. Panics with its last error.
pub(crate) async fn eventually<T, E: std::fmt::Debug>(
    within: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> T {
    let begun = Instant::now();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(begun.elapsed() < within, "{error:#?}"),
        }
        Rt::sleep(Duration::from_millis(20)).await;
    }
}
