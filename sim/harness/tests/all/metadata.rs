//! A client reads its own write of metadata at any node, also at one that lags.

use std::time::Duration;

use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::RateLimit;
use mainstay_api::temporal::workflowservice::v1::{
    self as api, update_task_queue_config_request::RateLimitUpdate,
};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim::client::{Client, NAMESPACE, TASK_QUEUE, task_queue};
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Attach, Handle, Settings, SimRuntime, run};

async fn write_and_read(mut clients: [Client; 3]) {
    let task_queue_type = TaskQueueType::Activity as i32;
    for round in 1..=9 {
        let rate_limit = Some(RateLimit {
            requests_per_second: round as f32,
        });
        let write = api::UpdateTaskQueueConfigRequest {
            namespace: NAMESPACE.into(),
            task_queue: TASK_QUEUE.into(),
            task_queue_type,
            update_queue_rate_limit: Some(RateLimitUpdate {
                rate_limit,
                ..Default::default()
            }),
            ..Default::default()
        };
        clients[round % 3]
            .stub
            .update_task_queue_config(write)
            .await
            .expect("is written");
        let read = api::DescribeTaskQueueRequest {
            namespace: NAMESPACE.into(),
            task_queue: task_queue(),
            task_queue_type,
            report_config: true,
            ..Default::default()
        };
        let config = clients[round / 3 % 3]
            .stub
            .describe_task_queue(read)
            .await
            .expect("is read")
            .into_inner()
            .config;
        assert_eq!(
            config.and_then(|config| config.queue_rate_limit?.rate_limit),
            rate_limit
        );
    }
}

#[test]
fn task_queue_configuration_is_read_after_its_write() {
    for slow in 0..3 {
        let outcome = run(&Settings::new(slow as u64), move || async move {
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
            SimRuntime::sleep(Duration::from_secs(10)).await;
            nodes[slow].slow(Duration::from_millis(100)..Duration::from_millis(150));
            let clients = nodes
                .each_ref()
                .map(|node| Client::new(&[node.address], 0, "client"));
            machine
                .spawn(write_and_read(clients))
                .await
                .expect("the client lives");
        });
        outcome.result.expect("the run ends");
    }
}
