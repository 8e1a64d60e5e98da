//! Nodes start with clocks that disagree.

use std::time::Duration;

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim::client::{Client, NAMESPACE, WORKFLOW_TYPE, task_queue};
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Attach, Handle, Settings, SimRuntime, run};

const DAY_MS: i64 = 86_400_000;

async fn start(mut client: Client, id: &str, timeout_s: u64) {
    let start = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: id.into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        workflow_run_timeout: Duration::from_secs(timeout_s).try_into().ok(),
        ..Default::default()
    };
    client
        .stub
        .start_workflow_execution(start)
        .await
        .expect("starts");
}

async fn describe(mut client: Client, id: &str) -> WorkflowExecutionInfo {
    let execution = Some(WorkflowExecution {
        workflow_id: id.into(),
        run_id: String::new(),
    });
    let describe = api::DescribeWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        execution,
    };
    let response = client
        .stub
        .describe_workflow_execution(describe)
        .await
        .expect("exists")
        .into_inner();
    response.workflow_execution_info.unwrap_or_default()
}

#[test]
fn timers_do_not_fire_early_after_two_nodes_restart_with_one_wrong_clock() {
    for (wrong, error_ms) in [(0, -DAY_MS), (1, -DAY_MS), (0, DAY_MS)] {
        let outcome = run(&Settings::new(1), move || async move {
            let cluster_id = "00000000-0000-4000-8000-000000000001".into();
            let cluster = Cluster::new(
                3,
                Config {
                    cluster_id,
                    shards: 1,
                    ..Config::default()
                },
            );
            let nodes = [1, 2, 3].map(|number| SimNode::boot(number, &cluster, (0, 0)));
            let machine = Handle::current()
                .create_node()
                .name("client")
                .build_at([10, 0, 1, 1].into());
            let client = || Client::new(&[nodes[0].address], 0, "client");
            let sleep = |seconds| SimRuntime::sleep(Duration::from_secs(seconds));
            sleep(10).await;
            machine
                .spawn(start(client(), "before", 3_600))
                .await
                .expect("the client lives");
            for node in &nodes {
                node.stop().await;
            }
            sleep(90).await;
            nodes[wrong].jump(error_ms);
            nodes[0].restart().await;
            nodes[1].restart().await;
            sleep(15).await;
            machine
                .spawn(start(client(), "after", 60))
                .await
                .expect("the client lives");
            nodes[2].restart().await;
            sleep(30).await;
            for id in ["before", "after"] {
                let status = machine
                    .spawn(describe(client(), id))
                    .await
                    .expect("the client lives")
                    .status();
                assert_eq!(
                    status,
                    Status::Running,
                    "{id}, with clock {wrong} wrong by {error_ms} ms"
                );
            }
        });
        outcome.result.expect("the run ends");
    }
}

/// With many shards, the new node is likely to learn the voters of one before those of the metadata group.
#[test]
fn joining_node_with_a_clock_that_is_behind_takes_the_time_of_the_cluster() {
    for seed in 1..=4 {
        let outcome = run(&Settings::new(seed), move || async move {
            let cluster_id = "00000000-0000-4000-8000-000000000001".into();
            let cluster = Cluster::new(
                3,
                Config {
                    cluster_id,
                    shards: 6,
                    ..Config::default()
                },
            );
            let nodes = [1, 2, 3].map(|number| SimNode::boot(number, &cluster, (0, 0)));
            let machine = Handle::current()
                .create_node()
                .name("client")
                .build_at([10, 0, 1, 1].into());
            SimRuntime::sleep(Duration::from_secs(10)).await;
            nodes[2].lose_disk();
            nodes[2].jump(-DAY_MS);
            nodes[2].restart().await;
            SimRuntime::sleep(Duration::from_secs(120)).await;
            let address = nodes[0].address;
            let check = async move {
                for id in (0..20).map(|number| format!("workflow-{number}")) {
                    start(Client::new(&[address], 0, "client"), &id, 60).await;
                    let started = describe(Client::new(&[address], 0, "client"), &id)
                        .await
                        .start_time
                        .expect("a time");
                    let lag_s =
                        SimRuntime::wall_clock().as_nanos() / 1_000_000_000 - started.seconds;
                    assert!(
                        lag_s.abs() <= 2,
                        "seed {seed}: {id} is dated {lag_s} s too early"
                    );
                }
            };
            machine.spawn(check).await.expect("the client lives");
        });
        outcome.result.expect("the run ends");
    }
}
