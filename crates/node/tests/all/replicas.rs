//! Three nodes over real sockets: any node serves any call, and a replica that is damaged or differs is rebuilt.

use std::time::{Duration, Instant};

use mainstay_node::Service;
use mainstay_storage::{StateBatch, StateStore, StateView};

use crate::cluster::{
    Cluster, WAIT, close, closed, complete, do_activity, events, execution, namespace,
    schedule_activity, start_workflow, until, workflow_task,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_serves_any_call() {
    let cluster = Cluster::new(3).await;
    for number in 0..6 {
        let node = |step: usize| cluster.node((number + step) % 3);
        let id = format!("w{number}");
        start_workflow(node(0), &id).await;
        let waits = tokio::spawn(closed(
            node(2).clone(),
            Box::leak(id.clone().into_boxed_str()),
        ));
        let task = workflow_task(node(1)).await;
        complete(node(2), task, schedule_activity()).await;
        do_activity(node(0)).await;
        let task = workflow_task(node(2)).await;
        complete(node(1), task, close()).await;
        assert_eq!(waits.await.expect("does not panic"), 1);
        for asked in 0..3 {
            assert_eq!(events(node(asked), &id).await, 11);
            let described = node(asked)
                .describe(namespace(node(asked)), execution(&id))
                .await
                .expect("describes");
            assert_eq!(
                described
                    .workflow_execution_info
                    .expect("has facts")
                    .history_length,
                11
            );
        }
    }
    for asked in 0..3 {
        let node = cluster.node(asked);
        let page = node
            .list(namespace(node), String::new(), 100, Vec::new())
            .await
            .expect("lists");
        assert_eq!(page.executions.len(), 6);
        let unknown = node
            .describe(namespace(node), execution("nobody"))
            .await
            .expect_err("is not there");
        assert!(
            matches!(unknown, mainstay_engine::Error::NotFound(_)),
            "{unknown:?}"
        );
    }
    cluster.stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_address_from_a_greeting_outlasts_news_of_other_members() {
    let mut cluster = Cluster::new(3).await;
    let peers = cluster.peers(0).clone();
    let knows = async |id| {
        until(&format!("node {id} is not heard of"), || {
            peers.address(id).is_some()
        })
        .await
    };
    cluster.join(3, 4).await;
    knows(4).await;
    let greeted = format!("localhost:{}", cluster.hosts[1].address.port());
    // What a greeting does, which says that the node is somewhere else than the record has it.
    peers.set_address(2, greeted.clone());
    cluster.join(4, 5).await;
    knows(5).await;
    assert_eq!(peers.address(2), Some(greeted));
    cluster.stop().await;
}

/// Waits until the leaders find that the replicas of every group agree.
async fn agree(cluster: &Cluster) {
    let begun = Instant::now();
    let mut left: Vec<u32> = (0..5).collect();
    while !left.is_empty() {
        let mut still = Vec::new();
        for group in left {
            let mut agreed = false;
            for host in &cluster.hosts {
                let node = host.node.as_ref().expect("runs");
                agreed |= node.compare_replicas(group, Duration::from_secs(5)).await == Some(true);
            }
            if !agreed {
                still.push(group);
            }
        }
        left = still;
        assert!(
            begun.elapsed() < Duration::from_secs(60),
            "the replicas of {left:?} do not agree"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_replica_is_rebuilt_and_nobody_notices() {
    let cluster = Cluster::new(3).await;
    let mut started = 0;
    for round in 0..3 {
        let at = cluster.busiest().await;
        for group in 1..5_u32 {
            // Entities of one shard after the other, at a node that leads some of them.
            let damage = &cluster.hosts[at].damage;
            damage.begin([&group.to_be_bytes()[..], &[1]].concat());
            let begun = Instant::now();
            while damage.is_there() {
                assert!(
                    begun.elapsed() < WAIT,
                    "the replica of shard {group} is not rebuilt"
                );
                started += 1;
                start_workflow(cluster.node(started % 3), &format!("{round} {started}")).await;
            }
        }
    }
    for asked in 0..3 {
        let node = cluster.node(asked);
        let page = node
            .list(namespace(node), String::new(), 1000, Vec::new())
            .await
            .expect("lists");
        assert_eq!(page.executions.len(), started.min(1000));
    }
    agree(&cluster).await;
    cluster.stop().await;
}

/// The rows of all entities in the four shards.
fn all_rows(state: &dyn StateView) -> Vec<(Vec<u8>, Vec<u8>)> {
    let mut rows = Vec::new();
    for group in 1..5 {
        let scanned = state.scan(
            &[0, 0, 0, group, 1],
            &[0, 0, 0, group, 2],
            &mut |key, value| {
                rows.push((key.to_vec(), value.to_vec()));
                true
            },
        );
        scanned.expect("memory is readable");
    }
    rows
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_differs_is_found_and_rebuilt() {
    let cluster = Cluster::new(3).await;
    // So many that each of the four shards has some, wherever the namespace's id puts them: 20 leave one without in one run of 80.
    for number in 0..100 {
        start_workflow(cluster.node(number % 3), &format!("w{number}")).await;
    }
    agree(&cluster).await;
    for at in 0..3 {
        // One byte of a row of each shard changes, on this node only.
        let state = &cluster.hosts[at].state;
        until("the rows are not written back", || {
            all_rows(&**state) == all_rows(&*cluster.state(at))
        })
        .await;
        for group in 1..5_u32 {
            let (mut changed, from) = (None, [&group.to_be_bytes()[..], &[1]].concat());
            let to = [&group.to_be_bytes()[..], &[2]].concat();
            let scanned = state.scan(&from, &to, &mut |key, value| {
                let mut value = value.to_vec();
                value.push(0);
                changed = Some((key.to_vec(), value));
                false
            });
            scanned.expect("memory is readable");
            let (key, value) = changed.expect("there are rows");
            let mut batch = StateBatch::new();
            batch.put(key, value);
            state.write(batch).expect("writes");
        }
        agree(&cluster).await;
    }
    for asked in 0..3 {
        assert_eq!(events(cluster.node(asked), "w7").await, 2);
    }
    cluster.stop().await;
}
