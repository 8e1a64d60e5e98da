//! Two of three nodes restart, and their clocks disagree.

use std::time::Duration;

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim::client::{Client, NAMESPACE, WORKFLOW_TYPE, task_queue};
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Attach, Handle, Settings, SimRuntime, run};

const DAY_MS: i64 = 86_400_000;

async fn start(mut client: Client, id: &str, timeout_s: u64) {
    let start = api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: id.into(),
        workflow_type: Some(WorkflowType { name: WORKFLOW_TYPE.into() }),
        task_queue: task_queue(),
        workflow_run_timeout: Duration::from_secs(timeout_s).try_into().ok(),
        ..Default::default()
    };
    client.stub.start_workflow_execution(start).await.expect("starts");
}

async fn status(mut client: Client, id: &str) -> Status {
    let execution = Some(WorkflowExecution { workflow_id: id.into(), run_id: String::new() });
    let describe = api::DescribeWorkflowExecutionRequest { namespace: NAMESPACE.into(), execution };
    let response = client.stub.describe_workflow_execution(describe).await.expect("exists").into_inner();
    response.workflow_execution_info.unwrap_or_default().status()
}

#[test]
fn timers_do_not_fire_early_after_two_nodes_restart_with_one_wrong_clock() {
    for (wrong, error_ms) in [(0, -DAY_MS), (1, -DAY_MS), (0, DAY_MS)] {
        let outcome = run(&Settings::new(1), move || async move {
            let cluster_id = "00000000-0000-4000-8000-000000000001".into();
            let cluster = Cluster::new(3, Config { cluster_id, shards: 1, ..Config::default() });
            let nodes = [1, 2, 3].map(|number| SimNode::boot(number, &cluster, (0, 0)));
            let machine = Handle::current().create_node().name("client").build_at([10, 0, 1, 1].into());
            let client = || Client::new(&[nodes[0].address], 0, "client");
            let sleep = |seconds| SimRuntime::sleep(Duration::from_secs(seconds));
            sleep(10).await;
            machine.spawn(start(client(), "before", 3_600)).await.expect("the client lives");
            for node in &nodes {
                node.stop().await;
            }
            sleep(90).await;
            nodes[wrong].jump(error_ms);
            nodes[0].restart().await;
            nodes[1].restart().await;
            sleep(15).await;
            machine.spawn(start(client(), "after", 60)).await.expect("the client lives");
            nodes[2].restart().await;
            sleep(30).await;
            for id in ["before", "after"] {
                let status = machine.spawn(status(client(), id)).await.expect("the client lives");
                assert_eq!(status, Status::Running, "{id}, with clock {wrong} wrong by {error_ms} ms");
            }
        });
        outcome.result.expect("the run ends");
    }
}
