//! Nodes that join, die, lose their disk or are cut off while calls are under way.

use std::time::{Duration, Instant};

use mainstay_api::temporal::enums::v1::QueryResultType;
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_node::{Node, Service};
use mainstay_runtime::AsyncRuntime;

use super::cluster::{
    Cluster, WAIT, close, closed, complete, do_activity, events, execution, namespace, queue,
    schedule_activity, start_workflow, workflow_task,
};
use super::host::{JoinHandle, Rt, simulate};

fn ask(node: &Node<Rt>) -> JoinHandle<Result<api::QueryWorkflowResponse, mainstay_engine::Error>> {
    let node = node.clone();
    Rt::spawn(async move {
        let query = Some(WorkflowQuery {
            query_type: "q".into(),
            ..WorkflowQuery::default()
        });
        let request = api::QueryWorkflowRequest {
            execution: Some(execution("w")),
            query,
            ..Default::default()
        };
        node.query(namespace(&node), request, WAIT).await
    })
}

fn answered() -> api::RespondQueryTaskCompletedRequest {
    api::RespondQueryTaskCompletedRequest {
        completed_type: QueryResultType::Answered as i32,
        ..Default::default()
    }
}

#[test]
fn a_query_finds_its_worker_at_any_node() {
    simulate(async {
        let cluster = Cluster::new(3).await;
        start_workflow(cluster.node(0), "w").await;
        let task = workflow_task(cluster.node(1)).await;
        complete(cluster.node(1), task, Vec::new()).await;
        for number in 0..3 {
            let (asker, worker) = (
                cluster.node(number).clone(),
                cluster.node((number + 1) % 3).clone(),
            );
            let asked = ask(&asker);
            let task = workflow_task(&worker).await;
            assert_eq!(
                task.response
                    .query
                    .as_ref()
                    .map(|query| query.query_type.as_str()),
                Some("q")
            );
            worker
                .answer_query(namespace(&worker), task.token, answered())
                .await
                .expect("is heard");
            asked.await.expect("does not panic").expect("is answered");
        }
        cluster.stop().await;
    });
}

#[test]
fn a_query_that_a_worker_has_is_not_given_to_another() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        start_workflow(cluster.node(0), "w").await;
        let task = workflow_task(cluster.node(1)).await;
        complete(cluster.node(1), task, Vec::new()).await;
        let asked = ask(cluster.node(0));
        let task = workflow_task(cluster.node(1)).await;
        // It takes over some of the task queues.
        cluster.join(3, 4).await;
        let request = api::PollWorkflowTaskQueueRequest {
            task_queue: queue(),
            ..Default::default()
        };
        // The poll ends before the members have settled. Then the new node gets leaderships, and a new leader asks anew.
        let other = cluster
            .node(0)
            .poll_workflow_task(namespace(cluster.node(0)), request, Duration::from_secs(2))
            .await;
        assert!(
            other.expect("is polled").is_none(),
            "a second worker has the query"
        );
        cluster
            .node(1)
            .answer_query(namespace(cluster.node(1)), task.token, answered())
            .await
            .expect("is heard");
        asked.await.expect("does not panic").expect("is answered");
        cluster.stop().await;
    });
}

#[test]
fn any_one_node_may_die() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        for round in 0..3 {
            let before = format!("before {round}");
            start_workflow(cluster.node(0), &before).await;
            let task = workflow_task(cluster.node(1)).await;
            complete(cluster.node(1), task, schedule_activity()).await;
            let dies = cluster.busiest().await;
            let (one, other) = ((dies + 1) % 3, (dies + 2) % 3);
            // The next leader answers the calls that are under way when the node dies.
            let waits = Rt::spawn(closed(
                cluster.node(one).clone(),
                Box::leak(before.clone().into_boxed_str()),
            ));
            let polls = cluster.node(one).clone();
            let polled = Rt::spawn(async move { do_activity(&polls).await });
            cluster.kill(dies).await;
            let died = Instant::now();
            let during = format!("during {round}");
            start_workflow(cluster.node(other), &during).await;
            let took = died.elapsed();
            assert!(
                took < Duration::from_secs(5),
                "a start took {took:?} after the leader died"
            );
            polled.await.expect("the activity is done");
            let mut left = vec![before.clone(), during.clone()];
            while !left.is_empty() {
                let task = workflow_task(cluster.node(other)).await;
                left.retain(|id| *id != task.token.workflow_id);
                complete(cluster.node(one), task, close()).await;
            }
            assert_eq!(waits.await.expect("does not panic"), 1);
            assert_eq!(events(cluster.node(one), &before).await, 11);
            cluster.restart(dies).await;
            assert_eq!(events(cluster.node(dies), &during).await, 5);
        }
        cluster.stop().await;
    });
}

#[test]
fn who_waits_at_a_node_that_stops_waits_on_at_the_next() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        let dies = cluster.busiest().await;
        let asked = cluster.node((dies + 1) % 3).clone();
        let mut waits = Vec::new();
        for number in 0..40 {
            let id: &str = Box::leak(format!("w{number}").into_boxed_str());
            start_workflow(&asked, id).await;
            waits.push(Rt::spawn(closed(asked.clone(), id)));
        }
        Rt::sleep(Duration::from_millis(200)).await;
        cluster.kill(dies).await;
        Rt::sleep(Duration::from_secs(1)).await;
        let ended = waits.iter().filter(|wait| wait.is_finished()).count();
        assert_eq!(ended, 0, "no workflow has closed and no time is up");
        waits.iter().for_each(JoinHandle::abort);
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_lost_its_disk_comes_back_as_another() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        start_workflow(cluster.node(0), "w").await;
        cluster.kill(1).await;
        cluster.join(1, 12).await;
        cluster.voters(0, &[1, 3, 12]).await;
        // Without this node there would be no majority now.
        cluster.kill(2).await;
        start_workflow(cluster.node(1), "v").await;
        for id in ["w", "v"] {
            assert_eq!(events(cluster.node(1), id).await, 2);
        }
        cluster.stop().await;
    });
}

#[test]
fn a_node_joins_later_and_serves() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        start_workflow(cluster.node(0), "w").await;
        cluster.join(3, 4).await;
        let task = workflow_task(cluster.node(3)).await;
        complete(cluster.node(3), task, close()).await;
        assert_eq!(events(cluster.node(3), "w").await, 5);
        let page = cluster
            .node(3)
            .list(namespace(cluster.node(3)), String::new(), 10, Vec::new())
            .await
            .expect("lists");
        assert_eq!(page.executions.len(), 1);
        cluster.stop().await;
    });
}

#[test]
fn a_node_that_is_cut_off_says_so_soon() {
    simulate(async {
        let mut cluster = Cluster::new(3).await;
        start_workflow(cluster.node(0), "w").await;
        cluster.kill(1).await;
        cluster.kill(2).await;
        let node = cluster.node(0);
        let begun = Instant::now();
        let described = node.describe(namespace(node), execution("w")).await;
        let took = begun.elapsed();
        assert!(
            matches!(&described, Err(mainstay_engine::Error::Unavailable(said)) if said.contains("majority")),
            "{described:?}"
        );
        assert!(took < Duration::from_secs(6), "it took {took:?}");
        cluster.restart(1).await;
        assert_eq!(events(cluster.node(0), "w").await, 2);
        cluster.stop().await;
    });
}
