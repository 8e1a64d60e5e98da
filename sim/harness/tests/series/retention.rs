//! Retention under wrong clocks, over simulated days: no history is deleted early, and each is deleted in the end.

use std::time::Duration;

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::workflowservice::v1::{
    DescribeWorkflowExecutionRequest, StartWorkflowExecutionRequest,
    TerminateWorkflowExecutionRequest,
};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim::client::{CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, call, task_queue};
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Attach, Crash, Handle, NodeHandle, Settings, SimRuntime, run};
use tonic::Code;

const WORKFLOWS: usize = 12;
const RETENTION: Duration = Duration::from_hours(1);
const HOUR_MS: i64 = 3_600_000;
/// Longer than a start, an election and the longest sleep of the timer task.
const SETTLE: Duration = Duration::from_secs(30);

/// Nodes with closed workflows whose retention has just begun.
struct World {
    nodes: Vec<SimNode>,
    clients: NodeHandle,
    client: Client,
}

impl World {
    async fn new(size: u8) -> Self {
        let cluster_id = "00000000-0000-4000-8000-000000000001".into();
        let retention_ns = RETENTION.as_nanos() as i64;
        let cluster = Cluster::new(
            size,
            Config {
                cluster_id,
                shards: 2,
                retention_ns,
                ..Config::default()
            },
        );
        let nodes: Vec<SimNode> = (1..=size)
            .map(|number| SimNode::boot(number, &cluster, (0, 0)))
            .collect();
        let clients = Handle::current()
            .create_node()
            .name("clients")
            .build_at([10, 0, 1, 1].into());
        let client = Client::new(&[nodes[0].address], 0, "client");
        SimRuntime::sleep(SETTLE).await;
        for number in 0..WORKFLOWS {
            clients
                .spawn(start_and_close(client.clone(), number))
                .await
                .expect("the client lives");
        }
        Self {
            nodes,
            clients,
            client,
        }
    }

    /// Restarts every node, with its wall clock moved by so many hours.
    async fn restart(&self, hours: i64) {
        for node in &self.nodes {
            node.crash(Crash::Power);
            node.jump(hours * HOUR_MS);
        }
        for node in &self.nodes {
            node.restart().await;
        }
        SimRuntime::sleep(SETTLE).await;
    }

    /// Writes the nodes' time into the log of every shard.
    async fn work(&self) {
        for number in WORKFLOWS..2 * WORKFLOWS {
            self.clients
                .spawn(start_and_close(self.client.clone(), number))
                .await
                .expect("the client lives");
        }
    }

    async fn histories_after(&self, wait: Duration) -> usize {
        SimRuntime::sleep(wait).await;
        let mut found = 0;
        for number in 0..WORKFLOWS {
            let asked = self.clients.spawn(exists(self.client.clone(), number));
            found += usize::from(asked.await.expect("the client lives"));
        }
        found
    }
}

fn execution(number: usize) -> Option<WorkflowExecution> {
    Some(WorkflowExecution {
        workflow_id: format!("w{number}"),
        run_id: String::new(),
    })
}

async fn start_and_close(client: Client, number: usize) {
    // The first call after a restart finds the old connection.
    exists(client.clone(), number).await;
    let start = StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: format!("w{number}"),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        ..Default::default()
    };
    let mut stub = client.stub.clone();
    call(CALL_TIMEOUT, start, |it| async move {
        stub.start_workflow_execution(it).await
    })
    .await
    .expect("starts");
    let end = TerminateWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_execution: execution(number),
        ..Default::default()
    };
    let mut stub = client.stub.clone();
    call(CALL_TIMEOUT, end, |it| async move {
        stub.terminate_workflow_execution(it).await
    })
    .await
    .expect("ends");
}

async fn exists(client: Client, number: usize) -> bool {
    for _ in 0..5 {
        let request = DescribeWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            execution: execution(number),
        };
        let mut stub = client.stub.clone();
        match call(CALL_TIMEOUT, request, |it| async move {
            stub.describe_workflow_execution(it).await
        })
        .await
        {
            Ok(_) => return true,
            Err(status) if status.code() == Code::NotFound => return false,
            Err(_) => SimRuntime::sleep(Duration::from_secs(1)).await,
        }
    }
    panic!("the node does not respond")
}

fn play<F: Future<Output = ()> + 'static>(story: fn() -> F) {
    let settings = Settings {
        limit: Duration::from_hours(30),
        ..Settings::new(1)
    };
    run(&settings, story)
        .result
        .unwrap_or_else(|reason| panic!("{reason}"));
}

#[test]
fn a_restart_with_a_right_clock_does_not_delay_retention() {
    play(|| async {
        let world = World::new(1).await;
        SimRuntime::sleep(RETENTION - 10 * SETTLE).await;
        world.restart(0).await;
        assert_eq!(world.histories_after(Duration::ZERO).await, WORKFLOWS);
        assert_eq!(world.histories_after(10 * SETTLE).await, 0);
    });
}

#[test]
fn a_single_node_with_a_wrong_clock_deletes_by_the_corrected_one() {
    play(|| async {
        let world = World::new(1).await;
        world.restart(48).await;
        world.work().await;
        assert_eq!(
            world.histories_after(SETTLE).await,
            WORKFLOWS,
            "after the start"
        );
        world.restart(0).await;
        assert_eq!(
            world.histories_after(SETTLE).await,
            WORKFLOWS,
            "after a second start, whose log has the wrong time"
        );
        world.nodes[0].jump(-48 * HOUR_MS);
        assert_eq!(
            world.histories_after(RETENTION - 10 * SETTLE).await,
            WORKFLOWS,
            "after the correction"
        );
        assert_eq!(
            world.histories_after(10 * SETTLE).await,
            0,
            "when retention is really over"
        );
    });
}

#[test]
fn after_a_weekend_off_a_single_node_serves_at_once_and_deletes_a_day_later() {
    play(|| async {
        let world = World::new(1).await;
        world.restart(60).await;
        world.work().await;
        assert_eq!(
            world.histories_after(Duration::from_hours(12)).await,
            WORKFLOWS
        );
        world.restart(0).await;
        assert_eq!(
            world
                .histories_after(Duration::from_mins(11 * 60 + 50))
                .await,
            WORKFLOWS
        );
        assert_eq!(world.histories_after(Duration::from_mins(20)).await, 0);
    });
}

#[test]
fn a_cluster_whose_log_is_ahead_deletes_by_its_clocks() {
    play(|| async {
        let world = World::new(3).await;
        // Not far enough to end the retention, but the log keeps the lead.
        world
            .nodes
            .iter()
            .for_each(|node| node.jump(HOUR_MS * 9 / 10));
        world.restart(0).await;
        world.work().await;
        world
            .nodes
            .iter()
            .for_each(|node| node.jump(-HOUR_MS * 9 / 10));
        assert_eq!(
            world.histories_after(RETENTION - 10 * SETTLE).await,
            WORKFLOWS
        );
        assert_eq!(world.histories_after(10 * SETTLE).await, 0);
    });
}
