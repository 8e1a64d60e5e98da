//! Groups in which nothing happens are quiesced, and wake when something does.

use std::time::Duration;

use bytes::Bytes;
use mainstay_consensus::{Config, Group, Log};
use mainstay_sim_consensus::ledger::Ledger;
use mainstay_sim_consensus::rows::Rows;
use mainstay_sim_consensus::{Cluster, now, play, sleep, until};
use mainstay_sim_runtime::{Disk, SimRuntime};

fn soon() -> Config {
    Config {
        quiesce_after: Some(Duration::from_millis(500)),
        ..Config::default()
    }
}

async fn all_quiesced(cluster: &Cluster) {
    until("the group is not quiesced", || {
        cluster.running.values().all(|group| group.is_quiesced())
    })
    .await;
}

#[test]
fn a_single_node_takes_proposals_after_a_pause() {
    play(1..=1, || async {
        let (log, state) = Disk::new().open();
        let machine = Rows::new(7, state).into();
        let group = Group::start(
            7,
            1,
            Log::<SimRuntime>::start(log),
            machine,
            Config::default(),
            None,
        )
        .await;
        let group = group.expect("starts");
        // Longer than any of openraft's leases.
        sleep(Duration::from_secs(60)).await;
        group
            .propose(Bytes::from_static(b"1"))
            .await
            .expect("it still leads");
        assert!(group.is_leader());
    });
}

#[test]
fn an_idle_group_is_quiesced_and_keeps_its_leader() {
    play(1..=8, || async {
        let cluster = Cluster::of(3, 3, soon()).await;
        let ledger = Ledger::default();
        let leader = cluster.leader().await;
        let term = cluster.group(leader).leadership().term;
        for round in 0..3 {
            all_quiesced(&cluster).await;
            // Longer than any lease or election.
            sleep(Duration::from_secs(20)).await;
            assert!(cluster.group(leader).is_quiesced());
            cluster
                .group(leader)
                .read_index()
                .await
                .expect("a quiesced leader can read");
            assert!(
                cluster.group(leader).is_quiesced(),
                "a read does not wake it"
            );
            let data = Bytes::from(round.to_string());
            let index = cluster
                .group(leader)
                .propose(data.clone())
                .await
                .expect("a proposal wakes it");
            ledger.acknowledged(index, data);
            assert!(!cluster.group(leader).is_quiesced());
            assert_eq!(
                cluster.group(leader).leadership().term,
                term,
                "nobody else stood for election"
            );
        }
        ledger.check(&cluster.agree().await);
    });
}

#[test]
fn a_quiesced_leader_that_dies_is_replaced() {
    play(1..=8, || async {
        let mut cluster = Cluster::of(3, 3, soon()).await;
        for round in 0..3 {
            cluster.propose(&round.to_string()).await;
            all_quiesced(&cluster).await;
            let leader = cluster.leader().await;
            let killed = now();
            cluster.kill(leader).await;
            cluster.leader_but(leader).await;
            let gap = now() - killed;
            assert!(gap < Duration::from_secs(4), "a new leader after {gap:?}");
            cluster.propose(&format!("after {round}")).await;
            cluster.start(leader).await;
        }
        assert_eq!(cluster.agree().await.len(), 6);
    });
}

#[test]
fn a_member_that_is_cut_off_keeps_the_others_awake_and_does_them_no_harm() {
    play(1..=8, || async {
        let mut cluster = Cluster::of(3, 3, soon()).await;
        cluster.propose("first").await;
        all_quiesced(&cluster).await;
        let leader = cluster.leader().await;
        let term = cluster.group(leader).leadership().term;
        let other = leader % 3 + 1;
        cluster.isolate(other, true);
        until("the leader sleeps on", || {
            !cluster.group(leader).is_quiesced()
        })
        .await;
        cluster.propose("second").await;
        sleep(Duration::from_secs(3)).await;
        cluster.isolate(other, false);
        cluster.propose("third").await;
        assert_eq!(cluster.agree().await.len(), 3);
        all_quiesced(&cluster).await;
        assert_eq!(
            cluster.group(leader).leadership().term,
            term,
            "who was cut off did not disturb the leader"
        );
    });
}

/// openraft lets a leader serve nothing any more once it has begun to hand over. If it still quiesced its group, nobody would replace it.
#[test]
fn a_hand_over_that_gets_lost_ends_in_an_election() {
    play(1..=8, || async {
        let mut cluster = Cluster::of(3, 3, soon()).await;
        cluster.propose("before").await;
        cluster.agree().await;
        let leader = cluster.leader().await;
        let next = leader % 3 + 1;
        cluster.isolate(next, true);
        // The next leader hears of nothing. If the third node is elected soon enough, that counts as handed over.
        let _handed = cluster.group(leader).transfer_leader(next).await;
        let begun = now();
        cluster.propose("after").await;
        let took = now() - begun;
        assert!(
            took < Duration::from_secs(10),
            "the group had no leader for {took:?}"
        );
        cluster.isolate(next, false);
        assert_eq!(cluster.agree().await.len(), 2);
    });
}
