//! Disks that take a second for each operation: leaders are found, reads are answered, and one slow replica harms
//! nobody else.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use mainstay_consensus::{Config, LogLimits};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_consensus::ledger::Ledger;
use mainstay_sim_consensus::{Client, Cluster, play, sleep};
use mainstay_sim_runtime::SimRuntime;

const SECOND: Duration = Duration::from_secs(1);
const SLOW: Range<Duration> = Duration::from_millis(950)..SECOND;
const FAST: Range<Duration> = Duration::from_micros(200)..Duration::from_millis(2);

fn slow_all(cluster: &Cluster) {
    cluster
        .running
        .keys()
        .for_each(|id| cluster.slow(*id, SLOW));
}

#[test]
fn a_leader_is_found_while_each_sync_takes_a_second() {
    play(1..=8, || async {
        let mut cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        for _ in 0..2 {
            let old = cluster.leader().await;
            slow_all(&cluster);
            cluster.kill(old).await;
            cluster.propose(&format!("after {old}")).await;
            let group = cluster.group(cluster.leader().await);
            let term = group.leadership().term;
            // Nobody stands against it because it is slow.
            sleep(10 * SECOND).await;
            assert_eq!(group.leadership().term, term);
            cluster.start(old).await;
        }
        assert_eq!(cluster.agree().await.len(), 3);
    });
}

#[test]
fn reads_are_answered_while_the_disks_are_busy() {
    play(1..=8, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        let leader = cluster.leader().await;
        cluster.propose("before").await;
        slow_all(&cluster);
        let writing: Vec<_> = (0..20)
            .map(|number: u32| {
                let group = cluster.group(leader).clone();
                SimRuntime::spawn(async move {
                    sleep(Duration::from_millis(200) * number).await;
                    group.propose(Bytes::from(number.to_string())).await
                })
            })
            .collect();
        for _ in 0..10 {
            sleep(Duration::from_millis(300)).await;
            cluster
                .group(leader)
                .read_index()
                .await
                .expect("a majority follows");
        }
        for written in writing {
            written.await.expect("does not panic").expect("is written");
        }
        assert_eq!(cluster.leader().await, leader);
    });
}

#[test]
fn leadership_is_handed_over_on_slow_disks() {
    play(1..=40, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        let leader = cluster.leader().await;
        slow_all(&cluster);
        cluster.propose("before").await;
        let next = leader % 3 + 1;
        cluster
            .group(leader)
            .transfer_leader(next)
            .await
            .expect("hands over");
        assert_eq!(cluster.leader_but(leader).await, next);
        cluster.propose("after").await;
    });
}

#[test]
fn a_follower_that_is_always_slower_does_not_keep_the_log() {
    play(1..=2, || async {
        let config = Config {
            keep_entries: 5,
            hold_entries: 100,
            ..Config::default()
        };
        let cluster = Cluster::of(3, 3, config).await;
        let ledger = Ledger::default();
        let leader = cluster.leader().await;
        let slow = leader % 3 + 1;
        cluster.slow(slow, SLOW);
        let groups = vec![cluster.group(leader).clone()];
        let clients: Vec<_> = (0..8)
            .map(|name| Client::start(name, groups.clone(), ledger.clone()))
            .collect();
        let mut most = 0;
        for _ in 0..40 {
            sleep(Duration::from_millis(200)).await;
            // The slow node takes its time for that, and the leader does not wait for it.
            let group = cluster.group(leader);
            group.machine().store.flush().expect("flushes");
            group
                .compact(LogLimits {
                    for_recovery: 8 << 10,
                    ..LogLimits::NONE
                })
                .await
                .expect("compacts");
            let metrics = group.metrics();
            most = most.max(metrics.last.unwrap_or_default() - metrics.purged.unwrap_or_default());
        }
        for client in clients {
            client.stop().await;
        }
        // What is written between two compactions and while a state is sent. Without a limit it would be nearly
        // everything.
        let all = cluster.group(leader).metrics().last.unwrap_or_default();
        assert!(most < all / 2, "{most} of {all} entries were kept");
        cluster.slow(slow, FAST);
        ledger.check(&cluster.agree().await);
    });
}
