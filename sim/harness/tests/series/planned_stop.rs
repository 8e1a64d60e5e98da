//! A planned stop of a node: it hands over what it leads, so that nobody waits for an election.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::admin::{GetClusterStatusRequest, GetClusterStatusResponse};
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_runtime::{AsyncRuntime, Instant};
use mainstay_sim::client::{CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, call, task_queue};
use mainstay_sim_node::{Cluster, Config, SimNode, USUAL_DISK};
use mainstay_sim_runtime::{
    Attach, Crash, Handle, NodeHandle, Settings, SimInstant, SimRuntime, net, run,
};

const NODES: u8 = 3;
const SHARDS: u32 = 4;
/// Starts begin so far apart, whether the earlier ones are answered or not.
const START_EVERY: Duration = Duration::from_millis(20);
/// How long they go on after the node was told to stop.
const AFTER: Duration = Duration::from_secs(4);
/// Followers keep to a leader whose node is gone for 700 ms after they last heard of it, and only then elect another.
/// Who waited for less than this did not wait for an election.
const ELECTION: Duration = Duration::from_millis(550);

async fn start(client: Client, workflow_id: String) -> Duration {
    let request = StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        request_id: workflow_id.clone(),
        workflow_id: workflow_id.clone(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        ..Default::default()
    };
    let begun = SimInstant::now();
    let mut stub = client.stub.clone();
    let answer = call(CALL_TIMEOUT, request, |it| async move {
        stub.start_workflow_execution(it).await
    })
    .await;
    answer.unwrap_or_else(|status| panic!("{workflow_id} was refused: {status:?}"));
    SimInstant::now() - begun
}

async fn status(client: &Client) -> Option<GetClusterStatusResponse> {
    let mut stub = client.admin.clone();
    call(CALL_TIMEOUT, GetClusterStatusRequest {}, |it| async move {
        stub.get_cluster_status(it).await
    })
    .await
    .ok()
}

/// The place of the node that leads most groups, once all nodes serve and all groups have a leader.
async fn busiest(clients: &[Client]) -> usize {
    loop {
        SimRuntime::sleep(Duration::from_millis(20)).await;
        let mut leads = Vec::new();
        for (place, client) in clients.iter().enumerate() {
            let Some(status) = status(client).await else {
                break;
            };
            let own = status.nodes.iter().find(|it| {
                it.member
                    .as_ref()
                    .is_some_and(|it| it.node_id == place as u64 + 1)
            });
            leads.push(own.map_or(0, |own| {
                own.groups.iter().filter(|group| group.leads).count()
            }));
        }
        if leads.len() == clients.len() && leads.iter().sum::<usize>() == SHARDS as usize + 1 {
            return (0..leads.len())
                .max_by_key(|place| leads[*place])
                .expect("there are nodes");
        }
    }
}

/// What a run varies.
#[derive(Clone, Debug)]
struct Conditions {
    /// For messages of this test.
    #[allow(dead_code)]
    name: &'static str,
    disks: Range<Duration>,
    latency: Duration,
    loss: u64,
    /// Starts go on for so long before the node stops.
    busy: Duration,
    /// Then nothing happens for so long; groups are quiesced after two seconds.
    idle: Duration,
}

fn conditions() -> [Conditions; 6] {
    let second = Duration::from_secs(1);
    let usual = Conditions {
        name: "usual",
        disks: USUAL_DISK,
        latency: Duration::from_millis(3),
        loss: 0,
        busy: second,
        idle: Duration::ZERO,
    };
    [
        usual.clone(),
        Conditions {
            name: "just started",
            busy: Duration::from_millis(60),
            ..usual.clone()
        },
        Conditions {
            name: "quiesced",
            idle: 5 * second,
            ..usual.clone()
        },
        Conditions {
            name: "far apart",
            latency: Duration::from_millis(20),
            ..usual.clone()
        },
        Conditions {
            name: "lossy",
            loss: 10,
            ..usual.clone()
        },
        Conditions {
            name: "slow disks",
            disks: Duration::from_millis(5)..Duration::from_millis(40),
            ..usual
        },
    ]
}

/// Begins starts of workflows for some time, at these clients by turns. The longest that one took.
async fn starts(clients: Arc<[Client]>, prefix: &'static str, span: Duration) -> Duration {
    let mut begun = Vec::new();
    for number in 0..(span.as_millis() / START_EVERY.as_millis()) as usize {
        let client = clients[number % clients.len()].clone();
        begun.push(SimRuntime::spawn(start(
            client,
            format!("{prefix}-{number}"),
        )));
        SimRuntime::sleep(START_EVERY).await;
    }
    let mut slowest = Duration::ZERO;
    for start in begun {
        slowest = slowest.max(start.await.expect("is answered"));
    }
    slowest
}

/// Ends the node that leads most, in order or not, under a stream of starts at the others. The longest that one of
/// these took.
async fn slowest_start(conditions: Conditions, in_order: bool) -> Duration {
    let cluster_id = "00000000-0000-4000-8000-000000000001".into();
    let cluster = Cluster::new(
        NODES,
        Config {
            cluster_id,
            shards: SHARDS,
            ..Config::default()
        },
    );
    let nodes: Vec<SimNode> = (1..=NODES)
        .map(|number| SimNode::boot(number, &cluster, (0, 0)))
        .collect();
    nodes
        .iter()
        .for_each(|node| node.slow(conditions.disks.clone()));
    let machine: NodeHandle = Handle::current()
        .create_node()
        .name("clients")
        .build_at([10, 0, 1, 1].into());
    let all: Vec<Client> = nodes
        .iter()
        .map(|node| Client::new(&[node.address], 0, "client"))
        .collect();
    let asked = all.clone();
    let ends = machine
        .spawn(async move { busiest(&asked).await })
        .await
        .expect("the operator lives");
    let stay: Arc<[Client]> = all
        .into_iter()
        .enumerate()
        .filter(|(place, _)| *place != ends)
        .map(|it| it.1)
        .collect();
    machine
        .spawn(starts(stay.clone(), "before", conditions.busy))
        .await
        .expect("the clients live");
    SimRuntime::sleep(conditions.idle).await;
    let after = machine.spawn(starts(stay, "after", AFTER));
    if in_order {
        nodes[ends].stop().await;
    } else {
        nodes[ends].crash(Crash::Process);
    }
    after.await.expect("the clients live")
}

fn play(seed: u64, conditions: &Conditions, in_order: bool) -> Duration {
    let latency = Duration::from_micros(200)..conditions.latency;
    let network = net::Conditions {
        latency,
        loss: conditions.loss,
        ..net::Conditions::default()
    };
    let settings = Settings {
        network,
        ..Settings::new(seed)
    };
    let own = conditions.clone();
    let outcome = run(&settings, move || slowest_start(own, in_order));
    outcome
        .result
        .unwrap_or_else(|reason| panic!("seed {seed}, {conditions:?}: {reason}"))
}

#[test]
fn after_a_planned_stop_nobody_waits_for_an_election() {
    for seed in crate::sample::of(1..=12) {
        for conditions in conditions() {
            let took = play(seed, &conditions, true);
            assert!(
                took < ELECTION,
                "seed {seed}, {conditions:?}: a start took {took:?}"
            );
        }
    }
}

/// Else the test above would show nothing.
#[test]
fn after_a_crash_somebody_does() {
    for conditions in conditions() {
        let took = play(1, &conditions, false);
        assert!(
            took >= ELECTION,
            "{conditions:?}: no start took longer than {took:?}"
        );
    }
}
