//! A node never answers, so each process of a voter must skip terms before it first leads.
//!
//! That must not keep a voter from being elected when no other one can be: not if it has only one node to ask for a vote,
//! and not if the others have skipped far beyond all that it was told at its start.

use mainstay_sim_runtime::draw;

use crate::violation::Invariant;
use crate::world::bare_group::{BareCluster, draw_config, pick, shuffled_nodes};

pub async fn play() {
    let voters = shuffled_nodes(pick(&[2, 3]));
    let (last_candidate, others) = (voters[0], &voters[1..]);

    // The last machine is never switched on.
    let machines = voters.len() as u64 + 1;
    let cluster = BareCluster::new(
        machines,
        &voters,
        &draw_config(),
        Invariant::CommitFloorHolds,
    );

    let scenario = async {
        let mut muted = cluster.mute(&[last_candidate]);
        cluster.start(&voters).await;
        cluster.commit_everywhere(&voters).await;

        if others.len() > 1 {
            for _ in 0..draw(3..8) {
                restart_follower_and_hand_over(&cluster, others).await;
            }
        }
        cluster.commit_everywhere(&voters).await;

        // From now on the others only answer.
        muted.heal();
        cluster.kill(others);
        let mut muted = cluster.mute(others);
        cluster.start(others).await;
        cluster.commit(&[last_candidate]).await;

        muted.heal();
        cluster
            .check_nothing_is_lost(&voters, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

/// Raises the group's term by one skip.
async fn restart_follower_and_hand_over(cluster: &BareCluster, nodes: &[u64]) {
    let leader = cluster.leader_among(nodes);
    let mut followers = nodes.to_vec();
    followers.retain(|node| Some(*node) != leader);
    let follower = pick(&followers);

    cluster.kill(&[follower]);
    cluster.start(&[follower]).await;
    cluster.commit_everywhere(nodes).await;
    cluster.make_leader(follower, nodes).await;
}
