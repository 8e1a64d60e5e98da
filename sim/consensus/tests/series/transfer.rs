//! Leadership transfers that fail, and proposals that outlast one.

use std::time::Duration;

use mainstay_consensus::{Config, Error};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_consensus::{Cluster, play, sleep, until};
use mainstay_sim_runtime::SimRuntime;

#[test]
fn a_leader_goes_on_if_its_successor_can_vote_but_not_stand() {
    play(1..=5, || async {
        let mut cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        let leader = cluster.leader().await;
        let (successor, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        cluster.agree().await;
        cluster.kill(third).await;
        let _muted = cluster.mute(successor);
        let _failed = cluster.group(leader).transfer_leader(successor).await;
        let committed = SimRuntime::timeout(Duration::from_secs(15), async {
            while cluster.group(leader).propose("after".into()).await.is_err() {
                sleep(Duration::from_millis(50)).await;
            }
        });
        assert!(committed.await.is_ok(), "the group has no leader");
    });
}

#[test]
fn transfer_to_a_replica_without_its_state_does_not_stop_the_group() {
    play(1..=3, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        cluster.agree().await;
        let leader = cluster.leader().await;
        let (successor, group) = (leader % 3 + 1, cluster.group(leader));
        cluster
            .group(successor)
            .make_dormant()
            .await
            .expect("gives up its state");
        let before = group.leadership();
        group
            .transfer_leader(successor)
            .await
            .expect_err("it cannot lead");
        assert_eq!(group.leadership(), before);
        group.propose("after".into()).await.expect("it still leads");
    });
}

#[test]
fn proposal_for_a_term_is_refused_after_the_leadership_went_away_and_came_back() {
    play(1..=3, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        let first = cluster.leader().await;
        let (group, second) = (cluster.group(first), first % 3 + 1);
        let term = Some(group.leadership().term);
        group
            .propose_in(term, "in time".into())
            .await
            .expect("it leads in that term");
        for (from, to) in [(first, second), (second, first)] {
            cluster.agree().await;
            cluster
                .group(from)
                .transfer_leader(to)
                .await
                .expect("hands over");
            until("the successor leads", || {
                cluster.group(to).leadership().leading
            })
            .await;
        }
        let before = cluster.agree().await;

        let refused = group.propose_in(term, "late".into()).await;

        assert!(
            matches!(refused, Err(Error::NotLeader { .. })),
            "{refused:?}"
        );
        assert_eq!(cluster.agree().await, before);
    });
}
