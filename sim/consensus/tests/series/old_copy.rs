//! Node 1 starts from an old copy of its disk while node 2 is behind, and only node 3 has all that was committed.

use std::time::Duration;

use mainstay_consensus::Config;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_consensus::{Cluster, now, play, play_with_stops, sleep, until};
use mainstay_sim_runtime::SimRuntime;
use mainstay_sim_runtime::net::{self, RuleId};

/// Up to the moment at which 1 is dead with its old disk, and 2 is still cut off. Node 3 has led `terms` more terms.
async fn forgotten(first_leader: u64, terms: usize) -> Cluster {
    forgotten_with(Config::default(), first_leader, terms).await
}

async fn forgotten_with(config: Config, first_leader: u64, terms: usize) -> Cluster {
    let mut cluster = Cluster::of(3, 3, config).await;
    while cluster.leader().await != first_leader {
        let _retried = cluster
            .group(cluster.leader().await)
            .transfer_leader(first_leader)
            .await;
    }
    cluster.propose("before").await;
    cluster.agree().await;
    sleep(Duration::from_millis(500)).await;
    let copy = cluster.disk(1).image();
    cluster.isolate(2, true);
    // Until its connections are given up: what they hold would be retransmitted.
    sleep(Duration::from_secs(5)).await;
    for to in [1, 3].repeat(terms) {
        while cluster.leader_but(2).await != to {
            let _retried = cluster
                .group(cluster.leader_but(2).await)
                .transfer_leader(to)
                .await;
        }
    }
    commit_without(&cluster, 2, "forgotten").await;
    until("3 does not apply it", || has(&cluster, 3, "forgotten")).await;
    cluster.kill(1).await;
    cluster.disk(1).restore(&copy);
    cluster
}

/// Node `without` is cut off, and may believe that it leads.
async fn commit_without(cluster: &Cluster, without: u64, command: &'static str) {
    while cluster
        .group(cluster.leader_but(without).await)
        .propose(command.into())
        .await
        .is_err()
    {
        sleep(Duration::from_millis(50)).await;
    }
}

fn has(cluster: &Cluster, id: u64, command: &str) -> bool {
    cluster
        .group(id)
        .machine()
        .all()
        .iter()
        .any(|(_, data)| data == command)
}

/// Nodes 1 and 2 commit nothing while node 3 is muted, and get its entries afterwards.
async fn assert_nothing_is_lost(cluster: &Cluster, muted: RuleId) {
    sleep(Duration::from_secs(5)).await;
    for id in [1, 2] {
        let proposed = SimRuntime::timeout(
            Duration::from_secs(5),
            cluster.group(id).propose("instead".into()),
        );
        assert!(!matches!(proposed.await, Ok(Ok(_))), "node {id} commits");
    }
    net::remove_rule(muted);
    until("they do not catch up", || {
        (1..=3).all(|id| has(cluster, id, "forgotten"))
    })
    .await;
}

/// Node 3 stops with its commit position on disk, and is muted from now on.
async fn stop_third(cluster: &mut Cluster) -> RuleId {
    cluster.group(3).machine().store.flush().expect("flushes");
    cluster.group(3).stop().await;
    cluster.kill(3).await;
    cluster.mute(3)
}

/// If node 2 led when it was cut off, it needs no election.
#[test]
fn nobody_who_lacks_a_commit_leads_while_a_node_can_tell() {
    for first_leader in [1, 2] {
        play(1..=10, move || async move {
            let mut cluster = forgotten(first_leader, 1).await;
            let muted = cluster.mute(3);
            cluster.start(1).await;
            cluster.isolate(2, false);
            assert_nothing_is_lost(&cluster, muted).await;
        });
    }
}

#[test]
fn an_old_copy_waits_for_a_node_that_is_starting() {
    for first_leader in [1, 2] {
        play(1..=5, move || async move {
            let mut cluster = forgotten(first_leader, 1).await;
            let muted = stop_third(&mut cluster).await;
            cluster.begin_start(3);
            cluster.isolate(2, false);
            sleep(Duration::from_secs(3)).await;
            cluster.start(1).await;
            // Time enough for an election.
            sleep(Duration::from_millis(2_500)).await;
            cluster.finish_start(3).await;
            assert_nothing_is_lost(&cluster, muted).await;
        });
    }
}

#[test]
fn an_old_copy_asks_a_node_that_was_down_at_its_start() {
    for first_leader in [1, 2] {
        play(1..=5, move || async move {
            let mut cluster = forgotten(first_leader, 1).await;
            let muted = stop_third(&mut cluster).await;
            cluster.start(1).await;
            sleep(Duration::from_secs(10)).await;
            cluster.start(3).await;
            sleep(Duration::from_secs(3)).await;
            cluster.isolate(2, false);
            assert_nothing_is_lost(&cluster, muted).await;
        });
    }
}

#[test]
fn an_old_copy_that_started_without_a_network_asks_again() {
    for first_leader in [1, 2] {
        play(1..=5, move || async move {
            let mut cluster = forgotten(first_leader, 1).await;
            let muted = cluster.mute(3);
            cluster.isolate(1, true);
            cluster.start(1).await;
            cluster.isolate(2, false);
            sleep(Duration::from_secs(10)).await;
            cluster.isolate(1, false);
            assert_nothing_is_lost(&cluster, muted).await;
        });
    }
}

#[test]
fn an_old_copy_does_not_take_over_from_a_deposed_leader() {
    play(1..=5, || async {
        // A quiesced leader would ask a majority before it hands over.
        let mut cluster = forgotten_with(
            Config {
                quiesce_after: None,
                ..Config::default()
            },
            2,
            1,
        )
        .await;
        let muted = cluster.mute(3);
        cluster.start(1).await;
        sleep(Duration::from_secs(2)).await;
        // Node 1 knows what it lacks. Node 2 must not hear of the later term.
        cluster.isolate(3, true);
        cluster.isolate(2, false);
        sleep(Duration::from_secs(8)).await;
        assert!(cluster.group(2).is_leader());
        assert!(
            cluster.group(2).transfer_leader(1).await.is_err(),
            "node 1 takes over"
        );
        cluster.isolate(3, false);
        assert_nothing_is_lost(&cluster, muted).await;
    });
}

#[test]
fn an_old_copy_of_the_only_member_does_not_lead_a_group_that_has_grown() {
    play(1..=5, || async {
        let mut cluster = Cluster::of(3, 1, Config::default()).await;
        cluster.propose("before").await;
        let copy = cluster.disk(1).image();
        for id in [2, 3] {
            cluster.start(id).await;
            cluster
                .group(1)
                .add_learner(id, String::new())
                .await
                .expect("adds");
        }
        cluster.agree().await;
        cluster
            .group(1)
            .change_voters([1, 2, 3].into())
            .await
            .expect("changes");
        cluster.propose("forgotten").await;
        cluster.agree().await;
        cluster.kill(1).await;
        cluster.disk(1).restore(&copy);
        cluster.start(1).await;
        assert!(!cluster.group(1).is_leader(), "node 1 leads alone");
        until("it does not catch up", || has(&cluster, 1, "forgotten")).await;
    });
}

#[test]
fn an_old_copy_of_the_only_member_leads_if_the_group_has_not_grown() {
    play(1..=2, || async {
        let mut cluster = Cluster::of(2, 1, Config::default()).await;
        let copy = cluster.disk(1).image();
        cluster.propose("forgotten").await;
        // It is no member, and hears of the commit when it asks.
        cluster.start(2).await;
        sleep(Duration::from_secs(2)).await;
        cluster.kill(1).await;
        cluster.disk(1).restore(&copy);
        cluster.start(1).await;
        sleep(Duration::from_secs(10)).await;
        assert!(!cluster.group(1).is_leader());
        cluster.propose("instead").await;
    });
}

#[test]
fn a_node_that_hangs_in_its_start_delays_an_election_only_for_seconds() {
    play(1..=5, || async {
        let mut cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        for id in 1..=3 {
            cluster.kill(id).await;
        }
        cluster.begin_start(3);
        cluster.start(1).await;
        cluster.start(2).await;
        let begun = now();
        commit_without(&cluster, 3, "afterwards").await;
        assert!(
            now() - begun < Duration::from_secs(7),
            "it took {:?}",
            now() - begun
        );
    });
}

/// Whichever side has the later term.
#[test]
fn where_nobody_could_tell_the_minority_stops_and_keeps_what_was_lost() {
    for terms in [0, 3] {
        play_with_stops(
            1..=10,
            Some("acknowledged writes were lost"),
            move || async move {
                let mut cluster = forgotten(1, terms).await;
                cluster.isolate(3, true);
                cluster.start(1).await;
                cluster.isolate(2, false);
                commit_without(&cluster, 3, "instead").await;
                until("they do not apply it", || {
                    [1, 2].iter().all(|id| has(&cluster, *id, "instead"))
                })
                .await;
                assert!(!has(&cluster, 2, "forgotten"));
                cluster.isolate(3, false);
                until("node 3 does not stop", || cluster.has_stopped(3)).await;
                sleep(Duration::from_secs(30)).await;
                assert!(!cluster.has_stopped(1) && !cluster.has_stopped(2));
                commit_without(&cluster, 3, "afterwards").await;
                cluster.kill(3).await;
                cluster.isolate(3, true);
                cluster.start(3).await;
                assert!(has(&cluster, 3, "forgotten") && !has(&cluster, 3, "instead"));
            },
        );
    }
}
