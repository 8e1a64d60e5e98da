//! A replica that enters quarantine again, or becomes dormant, while it is being rebuilt.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use mainstay_consensus::Config;
use mainstay_sim_consensus::{Cluster, play, sleep, until};
use mainstay_sim_runtime::marks::break_at;

#[test]
fn rebuild_has_one_task_however_often_the_quarantine_begins() {
    play(1..=3, || async {
        let mut cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        let (rows, leader) = (cluster.agree().await, cluster.leader().await);
        let (replica, third) = (leader % 3 + 1, (leader + 1) % 3 + 1);
        cluster.kill(leader).await;
        cluster.kill(third).await;
        for _ in 0..5 {
            cluster
                .group(replica)
                .make_dormant()
                .await
                .expect("gives up its state");
            cluster.group(replica).end_dormancy();
            sleep(Duration::from_millis(20)).await;
        }
        let attempts = Rc::new(Cell::new(0));
        let counter = attempts.clone();
        break_at("quarantine: rebuild attempted", move |_| {
            counter.set(counter.get() + 1);
            false
        });
        sleep(Duration::from_secs(10)).await;
        assert!(
            (1..=21).contains(&attempts.get()),
            "expected two attempts a second, got {}",
            attempts.get()
        );
        cluster.start(leader).await;
        cluster.start(third).await;
        until("the replica is rebuilt", || {
            cluster.group(replica).quarantined().is_none()
        })
        .await;
        assert_eq!(cluster.agree().await, rows);
    });
}

#[test]
fn replica_stays_dormant_though_an_install_ends_after_it_became_so() {
    play(1..=1, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        let rows = cluster.agree().await;
        let replica = cluster.leader().await % 3 + 1;
        let group = cluster.group(replica);
        cluster.slow(
            replica,
            Duration::from_millis(50)..Duration::from_millis(60),
        );

        // One of these moments is within the install.
        for moment in (0..30).map(|step| Duration::from_millis(40) * step) {
            assert!(group.quarantine("a test says so"));
            sleep(moment).await;

            group.make_dormant().await.expect("gives up its state");
            assert!(group.is_dormant(), "after {moment:?}");

            group.end_dormancy();
            until("the replica is rebuilt", || group.quarantined().is_none()).await;
        }
        assert_eq!(cluster.agree().await, rows);
    });
}
