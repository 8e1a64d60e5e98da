//! Replicas that are too far behind get the whole state from another, whatever happens meanwhile.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_consensus::Config;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_consensus::ledger::Ledger;
use mainstay_sim_consensus::{Client, Cluster, play, sleep, until};
use mainstay_sim_runtime::{SimRuntime, draw};

/// A log that is purged at once.
fn short_log() -> Config {
    Config {
        keep_entries: 5,
        hold_entries: 0,
        ..Config::default()
    }
}

async fn write(cluster: &Cluster, ledger: &Ledger, name: u64, count: u64) {
    for number in 0..count {
        let data = format!("{name}.{number}");
        let index = cluster.propose(&data).await;
        ledger.acknowledged(index, data.into());
    }
}

/// Purges the logs, and waits until a leader's is purged beyond an index. Entries that are being sent to a dead node
/// stay until that has failed.
async fn compact(cluster: &Cluster, leader: u64, beyond: u64) {
    cluster.compact().await;
    until("the log is not purged", || {
        cluster.group(leader).metrics().purged > Some(beyond)
    })
    .await;
}

#[test]
fn a_replica_that_missed_the_log_is_rebuilt_under_load() {
    play(1..=4, || async {
        let mut cluster = Cluster::of(4, 3, short_log()).await;
        let ledger = Ledger::default();
        write(&cluster, &ledger, 100, 20).await;
        cluster.agree().await;
        let leader = cluster.leader().await;
        let behind = leader % 3 + 1;
        cluster.kill(behind).await;
        write(&cluster, &ledger, 101, 300).await;
        compact(&cluster, leader, 200).await;

        let client = Client::start(
            102,
            cluster.running.values().cloned().collect(),
            ledger.clone(),
        );
        cluster.start(behind).await;
        // A new replica needs the state, too.
        cluster.start(4).await;
        cluster
            .group(leader)
            .add_learner(4, "10.0.0.4:7234".into())
            .await
            .expect("adds");
        sleep(Duration::from_millis(1500)).await;
        client.stop().await;
        let rows = cluster.agree().await;
        ledger.check(&rows);
        assert_eq!(
            cluster.group(4).metrics().snapshot,
            cluster.group(4).durable().expect("reads")
        );

        // What was installed is durable, and goes on from the log.
        cluster.kill(behind).await;
        cluster.kill(4).await;
        cluster.start(behind).await;
        cluster.start(4).await;
        assert_eq!(cluster.agree().await, rows);
    });
}

#[test]
fn a_lost_disk_is_replaced_by_a_new_replica() {
    play(1..=4, || async {
        let mut cluster = Cluster::of(4, 3, short_log()).await;
        let ledger = Ledger::default();
        write(&cluster, &ledger, 1, 100).await;
        let leader = cluster.leader().await;
        compact(&cluster, leader, 50).await;
        let lost = leader % 3 + 1;
        cluster.kill(lost).await;
        cluster.wipe(lost);
        write(&cluster, &ledger, 2, 50).await;
        // It may not come back under its old name: another node takes its place.
        cluster.start(4).await;
        cluster
            .group(leader)
            .add_learner(4, "10.0.0.4:7234".into())
            .await
            .expect("adds");
        let voters: BTreeSet<u64> = [1, 2, 3, 4].into_iter().filter(|id| *id != lost).collect();
        cluster
            .group(leader)
            .change_voters(voters.clone())
            .await
            .expect("changes");
        write(&cluster, &ledger, 3, 10).await;
        ledger.check(&cluster.agree().await);
        assert_eq!(cluster.group(4).members().voters, voters);
    });
}

#[test]
fn a_node_that_forgot_what_it_acknowledged_is_sent_it_again() {
    play(1..=4, || async {
        let mut cluster = Cluster::of(3, 3, Config::default()).await;
        let ledger = Ledger::default();
        write(&cluster, &ledger, 1, 50).await;
        cluster.agree().await;
        let leader = cluster.leader().await;
        let lost = leader % 3 + 1;
        cluster.kill(lost).await;
        cluster.wipe(lost);
        // It comes back under its old name, as from a very old copy of its directory.
        cluster.start(lost).await;
        write(&cluster, &ledger, 2, 50).await;
        sleep(Duration::from_secs(10)).await;
        write(&cluster, &ledger, 3, 10).await;
        assert!(cluster.group(leader).is_leader(), "the leader goes on");
        ledger.check(&cluster.agree().await);
    });
}

#[test]
fn crashes_during_an_install_do_no_harm() {
    play(1..=4, || async {
        let mut cluster = Cluster::of(3, 3, short_log()).await;
        let ledger = Ledger::default();
        write(&cluster, &ledger, 0, 20).await;
        for round in 1..12 {
            let leader = cluster.leader().await;
            let behind = leader % 3 + 1;
            cluster.kill(behind).await;
            write(&cluster, &ledger, round, 60).await;
            let written = cluster.group(leader).metrics().last.expect("was written");
            compact(&cluster, leader, written - 30).await;
            cluster.start(behind).await;
            // At some moment of the install, or before, or after.
            sleep(Duration::from_micros(draw(0..500_000))).await;
            cluster.kill(behind).await;
            cluster.start(behind).await;
            ledger.check(&cluster.agree().await);
        }
    });
}

#[test]
fn full_follower_makes_room_although_its_last_entry_is_of_a_later_term_than_the_probe() {
    play(1..=4, || async {
        let mut cluster = Cluster::of(3, 3, short_log()).await;
        let ledger = Ledger::default();
        write(&cluster, &ledger, 1, 20).await;
        cluster.agree().await;
        let leader = cluster.leader().await;
        let mut others = [leader % 3 + 1, (leader + 1) % 3 + 1];
        // Full nodes vote and store no entries, so each of two leaders ends with entries that only it has.
        others.iter().for_each(|id| cluster.set_room(*id, 0));
        for number in 0..40 {
            let group = cluster.group(leader).clone();
            drop(SimRuntime::spawn(async move {
                drop(group.propose(format!("2.{number}").into()).await)
            }));
        }
        sleep(Duration::from_millis(200)).await;
        cluster.kill(leader).await;
        until("nobody is elected", || {
            others.iter().any(|id| cluster.group(*id).is_leader())
        })
        .await;
        others.sort_by_key(|id| cluster.group(*id).is_leader());
        let [third, full] = others;
        sleep(Duration::from_millis(200)).await;
        cluster.kill(full).await;
        sleep(Duration::from_millis(200)).await;
        cluster.set_room(third, u64::MAX);
        cluster.start(leader).await;
        write(&cluster, &ledger, 3, 1).await;
        compact(&cluster, leader, 40).await;

        cluster.start(full).await;
        cluster.set_room(full, 0);
        until("the stale rows are not deleted", || {
            cluster
                .group(full)
                .quarantined()
                .is_some_and(|reason| reason.contains("waits for those of the leader"))
        })
        .await;
        assert!(
            cluster.group(full).machine().all().is_empty() && cluster.group(full).fault().is_none()
        );
        cluster.set_room(full, u64::MAX);
        ledger.check(&cluster.agree().await);
    });
}
