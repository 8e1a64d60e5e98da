//! The scale-out benchmark: the same load for each node, on clusters of any size and without faults. It counts
//! messages, bytes and entries. Simulated CPUs are infinitely fast, so it says nothing about time.

mod counts;
mod load;

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::admin::{GetClusterStatusRequest, GetClusterStatusResponse};
use mainstay_node::REPLICAS;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Attach, Handle, NodeHandle, Settings, SimRuntime, draw_span, run};

use crate::client::{CALL_TIMEOUT, Client, insist};
use crate::oracle::voters;
pub use counts::{Counts, Work};
use load::Application;
pub use load::Load;

/// The mean time between two starts at one node.
pub const START_EVERY: Duration = Duration::from_millis(50);
/// For how long the traffic of an idle cluster is counted.
pub const IDLE_FOR: Duration = Duration::from_secs(20);
/// Replicas and leaders must stay where they are for so many seconds. Idle groups are quiescent by then.
const STABLE_SECONDS: u32 = 10;
/// Workflows of each node that open its connections and register the namespace in the shards.
const WARM_UP: u64 = 5;

/// What is measured.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// Nodes of the cluster.
    pub nodes: u8,
    /// Its shards.
    pub shards: u32,
    /// Workflows that are started at each node, for each load.
    pub workflows_per_node: u64,
    /// Of the simulation.
    pub seed: u64,
}

impl Setup {
    /// Workflows of one load.
    #[must_use]
    pub fn workflows(&self) -> u64 {
        self.workflows_per_node * u64::from(self.nodes)
    }
}

/// What was counted.
#[derive(Clone, Debug)]
pub struct Measurement {
    /// During [`IDLE_FOR`] without clients and workers.
    pub idle: Counts,
    /// During each load.
    pub loads: Vec<(Load, Counts)>,
}

/// Boots a cluster, waits until it is balanced, and runs each load.
///
/// # Errors
/// The panic that ended the run, or that the cluster never became stable.
pub fn measure(setup: Setup) -> Result<Measurement, String> {
    let settings = Settings {
        patience: Duration::from_secs(3600),
        ..Settings::new(setup.seed)
    };
    run(&settings, move || async move {
        let cluster_id = "00000000-0000-4000-8000-000000000001".into();
        let cluster = Cluster::new(
            setup.nodes,
            Config {
                cluster_id,
                shards: setup.shards,
                ..Config::default()
            },
        );
        let nodes: Vec<SimNode> = (1..=setup.nodes)
            .map(|number| SimNode::boot(number, &cluster, (0, 0)))
            .collect();
        let operator = Client::new(&[nodes[0].address], 0, "operator");
        let machine = machine(0);
        machine
            .spawn(until_stable(operator, setup))
            .await
            .expect("the operator lives");
        Handle::current().kill(machine.id());
        let before = Counts::read(&nodes, setup.shards + 1);
        SimRuntime::sleep(IDLE_FOR).await;
        let idle = Counts::read(&nodes, setup.shards + 1).since(&before);
        let mut loads = Vec::new();
        for (number, load) in (1..).zip(Load::ALL) {
            loads.push((
                load,
                count(&nodes, &self::machine(number), load, setup).await,
            ));
        }
        Measurement { idle, loads }
    })
    .result
}

/// A machine for clients.
fn machine(number: u8) -> NodeHandle {
    Handle::current()
        .create_node()
        .name(format!("clients{number}"))
        .build_at([10, 0, 1, 1 + number].into())
}

async fn until_stable(operator: Client, setup: Setup) {
    let (mut last, mut seconds) = (None, 0);
    while seconds < STABLE_SECONDS {
        SimRuntime::sleep(Duration::from_secs(1)).await;
        let status = insist!(
            operator.admin,
            CALL_TIMEOUT,
            get_cluster_status,
            GetClusterStatusRequest::default()
        );
        let leaders = balanced_leaders(&status.expect("an operator may ask"), setup);
        seconds = if leaders.is_some() && leaders == last {
            seconds + 1
        } else {
            0
        };
        last = leaders;
    }
}

/// The leader of each group. None while a node is missing or a replica moves.
fn balanced_leaders(status: &GetClusterStatusResponse, setup: Setup) -> Option<Vec<u64>> {
    let planned = if u32::from(setup.nodes) > REPLICAS {
        setup.shards as usize
    } else {
        0
    };
    let is_balanced = status.nodes.iter().filter(|node| node.answers).count()
        == usize::from(setup.nodes)
        && status.replicas.iter().filter(|shard| shard.placed).count() == planned
        && status.next_move.is_empty();
    let leaders = voters::leaders(status).ok().filter(|_| is_balanced)?;
    Some(leaders.iter().map(|group| group.leader).collect())
}

/// Runs one load from a machine, and kills that.
async fn count(nodes: &[SimNode], machine: &NodeHandle, load: Load, setup: Setup) -> Counts {
    let beside =
        |node: &SimNode| Application::new(Client::new(&[node.address], 0, &node.name), load);
    let applications: Vec<Application> = nodes.iter().map(beside).collect();
    let workers = applications.clone();
    machine
        .spawn(async move { workers.iter().for_each(Application::start_worker) })
        .await
        .expect("the workers live");
    let execute = |numbers: std::ops::Range<u64>| {
        let starts = applications
            .iter()
            .map(|application| start_at_random(application.clone(), numbers.clone()));
        machine.spawn(join_all(starts))
    };
    execute(0..WARM_UP).await.expect("the clients live");
    let before = Counts::read(nodes, setup.shards + 1);
    execute(WARM_UP..WARM_UP + setup.workflows_per_node)
        .await
        .expect("the clients live");
    let counts = Counts::read(nodes, setup.shards + 1).since(&before);
    Handle::current().kill(machine.id());
    counts
}

/// An open loop: the next start does not wait for a result, so the rate is the same on every cluster.
async fn start_at_random(application: Application, numbers: std::ops::Range<u64>) {
    let mut running = Vec::new();
    for number in numbers {
        SimRuntime::sleep(draw_span(&(Duration::ZERO..2 * START_EVERY))).await;
        running.push(SimRuntime::spawn(application.clone().execute(number)));
    }
    join_all(running)
        .await
        .into_iter()
        .for_each(|ended| ended.expect("the client lives"));
}
