//! Node 1 starts from an old copy of its disk while node 2 is behind, and only node 3 has all that was committed.

use std::time::Duration;

use mainstay_consensus::Config;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_consensus::{Cluster, play, play_with_stops, sleep, until};
use mainstay_sim_runtime::{SimRuntime, net};

/// Up to the moment at which 1 is dead with its old disk, and 2 is still cut off. Node 3 has led `terms` more terms.
async fn forgotten(first_leader: u64, terms: usize) -> Cluster {
    let mut cluster = Cluster::of(3, 3, Config::default()).await;
    while cluster.leader().await != first_leader {
        let _retried = cluster.group(cluster.leader().await).transfer_leader(first_leader).await;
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
            let _retried = cluster.group(cluster.leader_but(2).await).transfer_leader(to).await;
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
    while cluster.group(cluster.leader_but(without).await).propose(command.into()).await.is_err() {
        sleep(Duration::from_millis(50)).await;
    }
}

fn has(cluster: &Cluster, id: u64, command: &str) -> bool {
    cluster.group(id).machine().all().iter().any(|(_, data)| data == command)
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
            sleep(Duration::from_secs(5)).await;
            for id in [1, 2] {
                let proposed = SimRuntime::timeout(Duration::from_secs(5), cluster.group(id).propose("instead".into()));
                assert!(!matches!(proposed.await, Ok(Ok(_))), "node {id} commits");
            }
            net::remove_rule(muted);
            until("they do not catch up", || (1..=3).all(|id| has(&cluster, id, "forgotten"))).await;
        });
    }
}

/// Whichever side has the later term.
#[test]
fn where_nobody_could_tell_the_minority_stops_and_keeps_what_was_lost() {
    for terms in [0, 3] {
        play_with_stops(1..=10, Some("acknowledged writes were lost"), move || async move {
            let mut cluster = forgotten(1, terms).await;
            cluster.isolate(3, true);
            cluster.start(1).await;
            cluster.isolate(2, false);
            commit_without(&cluster, 3, "instead").await;
            until("they do not apply it", || [1, 2].iter().all(|id| has(&cluster, *id, "instead"))).await;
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
        });
    }
}
