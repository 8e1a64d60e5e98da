//! The deletion of a namespace in a cluster.

use std::time::{Duration, Instant};

use mainstay_api::log::{PutNamespace, command::Op};
use mainstay_api::record::NamespaceRecord;
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_node::Service;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Shard;

use super::cluster::{Cluster, execute, namespace, start_workflow};
use super::host::{Rt, simulate};

const SHARDS: u32 = 4;
const WITHIN: Duration = Duration::from_secs(120);

#[test]
fn every_shard_forgets_a_deleted_namespace_whoever_leads_it() {
    simulate(async {
        let cluster = Cluster::new(3).await;
        let known = namespace(cluster.node(0));
        let has_record =
            |at: usize, group: u32| cluster.rows_ending_with(at, group, known.id.as_bytes()) > 0;
        let begun = Instant::now();
        let mut number = 0;
        while !(1..=SHARDS).all(|group| has_record(0, group)) {
            assert!(
                begun.elapsed() < WITHIN,
                "a shard is not told of the namespace"
            );
            start_workflow(cluster.node(0), &format!("w-{number}")).await;
            number += 1;
        }
        let deleted = NamespaceRecord {
            state: NamespaceState::Deleted as i32,
            ..NamespaceRecord::clone(&known)
        };
        cluster
            .node(0)
            .put_namespace(deleted)
            .await
            .expect("is stored");
        loop {
            let replicas = (0..3).flat_map(|at| (0..=SHARDS).map(move |group| (at, group)));
            let left: Vec<(usize, u32)> = replicas
                .filter(|(at, group)| has_record(*at, *group))
                .collect();
            if left.is_empty() {
                break;
            }
            assert!(
                begun.elapsed() < WITHIN,
                "these nodes and groups keep the namespace: {left:?}"
            );
            Rt::sleep(Duration::from_millis(200)).await;
        }
        cluster.stop().await;
    });
}

#[test]
fn late_put_of_an_old_revision_leaves_a_shard_the_newer_one() {
    simulate(async {
        let cluster = Cluster::new(1).await;
        let node = cluster.node(0);
        start_workflow(node, "w").await;
        let current = namespace(node);

        let old = NamespaceRecord {
            revision: current.revision - 1,
            ..NamespaceRecord::clone(&current)
        };
        execute(
            node,
            "w",
            Op::PutNamespace(PutNamespace {
                namespace: Some(old),
            }),
        )
        .await;

        let mut revisions = Vec::new();
        for group in 1..=SHARDS {
            let read = Shard::new(group, cluster.state(0)).namespaces(&mut |record| {
                revisions.push(record.revision);
                true
            });
            read.expect("reads");
        }
        assert_eq!(revisions, [current.revision]);
        cluster.stop().await;
    });
}
