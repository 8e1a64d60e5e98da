//! A deposed leader still reaches its successor, whose own calls do not reach it.
//!
//! The successor has all entries of the deposed leader, and used to confirm its heartbeats at once. If it still did, the
//! two would be a majority for a read that lacks acknowledged writes.

use mainstay_sim_node::bare_replica::BareGroup;
use mainstay_sim_runtime::draw;

use crate::violation::Invariant;
use crate::world::bare_group::{BareCluster, draw_config, shuffled_nodes, sleep_millis};

const READS: usize = 10;

pub async fn play() {
    let nodes = shuffled_nodes(3);
    let (deposed, others) = (nodes[0], &nodes[1..]);
    let cluster = BareCluster::new(3, &nodes, &draw_config(), Invariant::CommitFloorHolds);

    let scenario = async {
        cluster.start(&nodes).await;
        cluster.make_leader(deposed, &nodes).await;
        for _ in 0..draw(1..4) {
            cluster.commit_everywhere(&nodes).await;
        }

        let mut cut = cluster.isolate(&[deposed]);
        let acknowledged = cluster.commit(others).await;

        // The successor's follower would tell the deposed leader of the new term.
        let successor = cluster.leader_among(others);
        let mut followers = others.to_vec();
        followers.retain(|node| Some(*node) != successor);
        cluster.kill(&followers);
        let mut muted = cluster.mute(others);

        // Until the connections are closed, which would otherwise deliver the successor's calls later.
        sleep_millis(4_200..4_500).await;
        cut.heal();

        for _ in 0..READS {
            let reading = |group: BareGroup| async move { group.read_index().await };
            let may_read = matches!(cluster.call(deposed, reading).await, Some(Ok(())));
            let is_stale = cluster.rows(deposed).applied() < Some(acknowledged);
            cluster.ensure(!(may_read && is_stale), || {
                format!(
                    "node {deposed} serves a read without the acknowledged entry {acknowledged}"
                )
            });
            sleep_millis(100..400).await;
        }

        muted.heal();
        cluster.start(&followers).await;
        cluster
            .check_nothing_is_lost(&nodes, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}
