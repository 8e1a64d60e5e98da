//! A worker announces its shutdown: its polls end, and get no more tasks.

use std::time::{Duration, Instant};

use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_node::{Node, Service};
use mainstay_runtime::AsyncRuntime;

use super::cluster::{Cluster, WAIT, alone, namespace, queue, start_workflow};
use super::host::{JoinHandle, Rt, simulate};

/// Polls for both kinds of tasks. Returns how many tasks it got.
fn poll(node: &Node<Rt>, worker: &str) -> JoinHandle<usize> {
    let (node, worker) = (node.clone(), worker.to_owned());
    Rt::spawn(async move {
        let workflow = api::PollWorkflowTaskQueueRequest {
            task_queue: queue(),
            worker_instance_key: worker.clone(),
            ..Default::default()
        };
        let activity = api::PollActivityTaskQueueRequest {
            task_queue: queue(),
            worker_instance_key: worker,
            ..Default::default()
        };
        let (workflow, activity) = futures_util::future::join(
            node.poll_workflow_task(namespace(&node), workflow, WAIT),
            node.poll_activity_task(namespace(&node), activity, Default::default(), WAIT),
        )
        .await;
        usize::from(workflow.expect("polls").is_some())
            + usize::from(activity.expect("polls").is_some())
    })
}

async fn go(node: &Node<Rt>, worker: &str) {
    let request = api::ShutdownWorkerRequest {
        worker_instance_key: worker.into(),
        ..Default::default()
    };
    node.shutdown_worker(namespace(node), request)
        .await
        .expect("is heard");
}

async fn polls_end(told: &Node<Rt>, polled: &[&Node<Rt>]) {
    let polls: Vec<_> = polled.iter().map(|node| poll(node, "going")).collect();
    let stays = poll(polled[0], "staying");
    Rt::sleep(Duration::from_millis(500)).await;
    let begun = Instant::now();
    go(told, "going").await;
    for poll in polls {
        assert_eq!(poll.await.expect("does not panic"), 0);
    }
    assert_eq!(
        poll(polled[0], "going").await.expect("does not panic"),
        0,
        "one that was on its way"
    );
    assert!(
        begun.elapsed() < Duration::from_secs(2),
        "{:?}",
        begun.elapsed()
    );
    assert!(!stays.is_finished());
    start_workflow(told, "w").await;
    let task = Rt::timeout(Duration::from_secs(5), async {
        while told
            .describe_task_queue(namespace(told), described())
            .await
            .expect("describes")
            .stats
            .is_some_and(|stats| stats.approximate_backlog_count > 0)
        {
            Rt::sleep(Duration::from_millis(20)).await;
        }
    });
    task.await.expect("the worker that stays takes the task");
    stays.abort();
}

fn described() -> api::DescribeTaskQueueRequest {
    api::DescribeTaskQueueRequest {
        task_queue: queue(),
        report_stats: true,
        ..Default::default()
    }
}

#[test]
fn the_polls_of_a_worker_that_goes_end() {
    simulate(async {
        let node = alone().await;
        polls_end(&node, &[&node]).await;
        node.stop().await;
    });
}

#[test]
fn the_polls_of_a_worker_that_goes_end_at_every_node() {
    simulate(async {
        let cluster = Cluster::new(3).await;
        polls_end(
            cluster.node(0),
            &[cluster.node(0), cluster.node(1), cluster.node(2)],
        )
        .await;
        cluster.stop().await;
    });
}
