//! An old copy from the time when its node was the group's only member. It needs no vote to lead.

use std::ops::Range;

use mainstay_sim_runtime::draw;

use super::old_copy::freeze_leader_at_conflict;
use crate::violation::Invariant;
use crate::world::bare_group::{BareCluster, draw_config, one_in, shuffled_nodes, sleep_millis};

/// Longer than a sole member that lacks commits waits for a leader.
const LONGER_THAN_ITS_WAIT_MILLIS: Range<u64> = 34_000..36_000;

pub async fn play() {
    let nodes = shuffled_nodes(3);
    let cluster = BareCluster::new(3, &nodes[..1], &draw_config(), Invariant::CommitFloorHolds);

    if one_in(4) {
        cluster.judge(stays_alone(&cluster, &nodes)).await;
    } else {
        cluster.judge(has_grown(&cluster, &nodes)).await;
    }
}

/// The copy must not lead a group that has got other voters since.
async fn has_grown(cluster: &BareCluster, nodes: &[u64]) {
    let (founder, others) = (nodes[0], &nodes[1..]);
    cluster.start(&[founder]).await;
    cluster.commit(&[founder]).await;
    let image = cluster.disk(founder).image();

    for other in others {
        cluster.add_learner(*other, &[founder]).await;
    }
    cluster.commit_everywhere(nodes).await;
    cluster.change_voters(nodes).await;
    for _ in 0..draw(1..30) {
        cluster.commit_everywhere(nodes).await;
    }

    cluster.kill(&[founder]);
    cluster.disk(founder).restore(&image);
    cluster.commit(others).await;

    // The others answer its question, and their leader does not call yet.
    let mut muted = cluster.mute(others);
    cluster.start(&[founder]).await;
    cluster.set_writing(true);
    sleep_millis(1_000..draw(2_000..15_000)).await;
    cluster.set_writing(false);
    muted.heal();

    if !one_in(3) && freeze_leader_at_conflict().await {
        lose_leader_after_first_call(cluster, others).await;
    }
    cluster
        .check_nothing_is_lost(nodes, &cluster.record.acknowledged())
        .await;
}

/// A leader has called, so the copy knows that it is not alone. It must wait however long the entries take.
async fn lose_leader_after_first_call(cluster: &BareCluster, others: &[u64]) {
    cluster.kill(others);
    cluster.set_writing(true);
    sleep_millis(LONGER_THAN_ITS_WAIT_MILLIS).await;
    cluster.set_writing(false);
    cluster.start(others).await;
}

/// After a plain restart the only member leads at once. For an old copy, another node remembers a commit that it cannot
/// send. That must not keep the only member from leading for ever.
async fn stays_alone(cluster: &BareCluster, nodes: &[u64]) {
    let (founder, bystander) = (nodes[0], nodes[1]);
    cluster.start(&[founder]).await;
    cluster.commit(&[founder]).await;
    let image = cluster.disk(founder).image();
    let kept = cluster.record.acknowledged();

    for _ in 0..draw(1..4) {
        cluster.commit(&[founder]).await;
    }
    cluster.start(&[bystander]).await;
    sleep_millis(1_000..2_000).await;

    cluster.kill(&[founder]);
    cluster.start(&[founder]).await;
    super::check_elected_in_time(cluster, &[founder]).await;

    cluster.kill(&[founder]);
    cluster.disk(founder).restore(&image);
    cluster.record.allow_fork();
    cluster.start(&[founder]).await;
    cluster.check_nothing_is_lost(&[founder], &kept).await;
}
