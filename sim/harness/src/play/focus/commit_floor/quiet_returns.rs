//! An old copy comes back without an election timeout or a write that would set things in motion.

use mainstay_sim_runtime::draw;

use super::old_copy::{CopyAge, Roles, commit_durably};
use crate::violation::Invariant;
use crate::world::bare_group::{BareCluster, draw_config, shuffled_nodes, sleep_millis};

/// An empty copy takes its group for new, and stands for election at once. The laggards would elect it: they have nothing
/// either, and ask no node, since all have answered them before the first commit.
pub async fn empty_copy_stands_first(voters: u64) {
    let roles = Roles::draw(voters, CopyAge::Empty);
    let (nodes, informed) = (roles.voters(), roles.informed_majority());
    let cluster = BareCluster::new(voters, &nodes, &draw_config(), Invariant::CommitFloorHolds);
    cluster.set_first_candidate(roles.copy);

    let scenario = async {
        let image = cluster.disk(roles.copy).image();
        let mut muted = cluster.mute(&informed);
        cluster.start(&informed).await;

        // The laggards' questions are answered within this time, and their election timeout is longer.
        sleep_millis(2_500..3_000).await;
        cluster.start(&roles.laggards).await;
        sleep_millis(800..950).await;
        let mut cut = cluster.isolate(&roles.laggards);
        muted.heal();

        commit_durably(&cluster, &informed).await;
        sleep_millis(4_200..4_500).await;
        cluster.kill(&[roles.copy]);
        cluster.disk(roles.copy).restore(&image);

        // Only the copy hears of the commits.
        let mut muted = cluster.mute(&roles.witnesses);
        let mut no_detour = cluster.cut(&roles.witnesses, &roles.laggards);
        cut.heal();
        cluster.start(&[roles.copy]).await;
        cluster.set_writing(true);
        sleep_millis(3_000..5_000).await;
        cluster.set_writing(false);

        muted.heal();
        no_detour.heal();
        cluster
            .check_nothing_is_lost(&nodes, &cluster.record.acknowledged())
            .await;
    };
    cluster.judge(scenario).await;
}

/// The leader believes that the copy has all entries, and sends it only heartbeats. The copy must get the lost entries all
/// the same: until then it counts as a replica that has them, and a read at its node waits.
pub async fn copy_returns_to_idle_leader(voters: u64) {
    let nodes = shuffled_nodes(voters);
    let (copy, leader) = (nodes[0], nodes[1]);
    let cluster = BareCluster::new(voters, &nodes, &draw_config(), Invariant::CommitFloorHolds);

    let scenario = async {
        cluster.start(&nodes).await;
        cluster.make_leader(leader, &nodes).await;
        let mut last = cluster.commit_everywhere(&nodes).await;
        let image = cluster.disk(copy).image();
        for _ in 0..draw(1..5) {
            last = cluster.commit_everywhere(&nodes).await;
        }

        // The group may be quiesced by then.
        sleep_millis(0..4_000).await;
        cluster.kill(&[copy]);
        cluster.disk(copy).restore(&image);
        cluster.start(&[copy]).await;

        let has_caught_up = || cluster.rows(copy).applied() >= Some(last);
        cluster
            .until("the copy has the entries that it lost", has_caught_up)
            .await;
    };
    cluster.judge(scenario).await;
}
