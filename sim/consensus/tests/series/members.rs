//! Changes of a group's members and of its leader, as others see them.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_consensus::Config;
use mainstay_runtime::{Select2, select2};
use mainstay_sim_consensus::{Cluster, play, sleep};

/// openraft would take one step where the majorities of both sets overlap.
#[test]
fn every_change_of_voters_has_a_joint_configuration() {
    play(1..=3, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        let leader = cluster.leader().await;
        let group = cluster.group(leader);
        let last = || group.positions().expect("reads").last.expect("has entries");

        for voters in [vec![leader, leader % 3 + 1], vec![leader]] {
            let voters = BTreeSet::from_iter(voters);
            let last_before = last();
            group.change_voters(voters.clone()).await.expect("changes");

            assert_eq!(last(), last_before + 2, "a joint entry, and a final one");
            let members = group.members();
            assert_eq!(members.voters, voters);
            assert!(members.learners.is_empty() && !members.changing);
        }
    });
}

/// Each call that a node has forwarded to a leader waits for such a change.
#[test]
fn appends_and_heartbeats_are_no_change_of_leadership() {
    play(1..=3, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        cluster.agree().await;
        let leader = cluster.leader().await;
        let changed = cluster.group(leader % 3 + 1).leadership_changed();

        cluster.propose("after").await;
        cluster.group(leader).read_index().await.expect("leads");

        let first = select2(changed, sleep(Duration::from_millis(500))).await;
        assert!(matches!(first, Select2::Second(())));
    });
}
