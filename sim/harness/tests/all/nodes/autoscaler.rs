//! Which loads and changes of members split or move a shard, and which do not.

use std::ops::Range;
use std::time::{Duration, Instant};

use mainstay_api::log::command::Op;
use mainstay_base::Slot;
use mainstay_node::{Node, Scaling, Service};
use mainstay_runtime::AsyncRuntime;

use super::cluster::{Cluster, execute, namespace, start_workflow};
use super::host::{Rt, simulate};

const DELAY: Duration = Duration::from_secs(6);
/// The first of the four shards.
const HALVES: [Range<u16>; 2] = [0..2_048, 2_048..4_096];

/// Ten entries a second keep a shard busy.
async fn cluster(nodes: u64, cores: u32) -> Cluster {
    let cluster = Cluster::new(nodes).await;
    cluster.scaling.set(Scaling {
        delay: DELAY,
        entry_cost: Duration::from_millis(90),
        cores,
        ..Scaling::default()
    });
    // The first sample is taken by the default settings.
    Rt::sleep(Duration::from_secs(30)).await;
    cluster
}

async fn start_in(node: &Node<Rt>, slots: Range<u16>) -> String {
    let is_there = |id: &String| slots.contains(&Slot::of(&namespace(node).id, id).get());
    let id = (0..u32::MAX)
        .map(|number| format!("w{number}"))
        .find(is_there)
        .expect("one is hashed there");
    start_workflow(node, &id).await;
    id
}

/// Ten signals a second, to each in turn.
async fn signal(node: &Node<Rt>, ids: &[&String], span: Duration) {
    let begun = Instant::now();
    for (number, id) in (1..=span.as_millis() as u64 / 100).zip(ids.iter().cycle()) {
        execute(node, id, Op::SignalWorkflow(Default::default())).await;
        Rt::sleep(Duration::from_millis(100 * number).saturating_sub(begun.elapsed())).await;
    }
}

async fn splits(node: &Node<Rt>) -> Vec<(u32, String)> {
    node.cluster_status()
        .await
        .splits
        .into_iter()
        .map(|split| (split.source, split.reason))
        .collect()
}

#[test]
fn busy_shard_is_split_once_and_not_for_a_hot_workflow_or_a_spike() {
    simulate(async {
        let cluster = cluster(1, 16).await;
        let (node, [lower, upper]) = (cluster.node(0), HALVES);
        let (hot, other) = (start_in(node, lower).await, start_in(node, upper).await);
        signal(node, &[&hot, &hot, &hot, &hot, &other], 2 * DELAY).await;
        assert_eq!(splits(node).await, [], "a hot workflow");
        for _ in 0..3 {
            Rt::sleep(DELAY / 3).await;
            signal(node, &[&hot, &other], DELAY / 3).await;
        }
        assert_eq!(splits(node).await, [], "spikes");
        signal(node, &[&hot, &other], 6 * DELAY).await;
        let splits = splits(node).await;
        assert!(
            matches!(&splits[..], [(1, reason)] if reason.contains("busy")),
            "{splits:?}"
        );
        cluster.stop().await;
    });
}

#[test]
fn flapping_node_causes_no_split_until_it_stays() {
    simulate(async {
        let mut cluster = cluster(3, 2).await;
        cluster.join(3, 4).await;
        for _ in 0..3 {
            Rt::sleep(DELAY / 2).await;
            cluster.kill(3).await;
            Rt::sleep(DELAY / 2).await;
            cluster.restart(3).await;
        }
        assert_eq!(splits(cluster.node(0)).await, []);
        Rt::sleep(4 * DELAY).await;
        assert_eq!(
            splits(cluster.node(0)).await.first(),
            Some(&(1, "4 nodes need 8 shards, and had 4".into()))
        );
        cluster.stop().await;
    });
}

#[test]
fn load_moves_end_also_under_another_metadata_leader() {
    simulate(async {
        let mut cluster = cluster(3, 4).await;
        // By weight, one node leads the first and the last shard.
        let (first, last) = (
            start_in(cluster.node(2), 0..4_096).await,
            start_in(cluster.node(2), 12_288..16_384).await,
        );
        let mut seen = Vec::new();
        for _ in 0..2 {
            signal(cluster.node(2), &[&first, &last], 3 * DELAY).await;
            let status = cluster.node(2).cluster_status().await;
            let leader = |shard| {
                status
                    .nodes
                    .iter()
                    .position(|it| it.groups.iter().any(|it| it.group == shard && it.leads))
            };
            assert_ne!(leader(1), leader(4), "{:?}", status.replicas);
            seen.push(status.replicas.clone());
            let metadata_leader = leader(0).expect("one leads");
            cluster.kill(metadata_leader).await;
            Rt::sleep(DELAY / 2).await;
            cluster.restart(metadata_leader).await;
        }
        assert!(
            matches!(&seen[0][..], [moved] if moved.reason.contains("took the leadership")),
            "{seen:?}"
        );
        assert_eq!(seen[0], seen[1]);
        cluster.stop().await;
    });
}

#[test]
fn split_beyond_the_most_shards_is_reported_instead() {
    simulate(async {
        let mut cluster = cluster(3, 2).await;
        cluster.scaling.set(Scaling {
            shards_max: 4,
            ..cluster.scaling.get()
        });
        cluster.join(3, 4).await;
        Rt::sleep(4 * DELAY).await;
        let status = cluster.node(0).cluster_status().await;
        let remarks = Vec::from_iter(status.nodes.into_iter().flat_map(|node| node.remarks));
        assert_eq!(status.splits, []);
        assert_eq!(
            remarks,
            [
                "shard 1 should be split (4 nodes need 8 shards, and had 4), but automatic splits stop at 4 shards"
            ]
        );
        cluster.stop().await;
    });
}
