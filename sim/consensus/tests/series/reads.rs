//! Linearizable reads at a leader that has been replaced.

use std::time::Duration;

use mainstay_consensus::Config;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_consensus::{Cluster, play, sleep};
use mainstay_sim_runtime::{SimRuntime, draw};

/// With a full pipeline, the leader's notice of the last commit is sent only when an old answer has made room for it.
#[test]
fn read_is_not_confirmed_by_answers_from_before_an_election() {
    play(1..=60, || async {
        let cluster = Cluster::of(3, 3, Config::default()).await;
        cluster.propose("before").await;
        cluster.agree().await;
        let old = cluster.leader().await;
        cluster.delay(old % 3 + 1, old, Duration::from_millis(400));
        for _ in 0..draw(4..11) {
            cluster.propose("in flight").await;
        }
        cluster.pause(old, true);
        let new = cluster.leader_but(old).await;
        cluster
            .group(new)
            .propose("unknown to the old leader".into())
            .await
            .expect("commits");
        let group = cluster.group(old).clone();
        let read = SimRuntime::spawn(async move { group.read_index().await });
        sleep(Duration::from_millis(1)).await;
        cluster.pause(old, false);
        assert!(read.await.expect("ends").is_err());
    });
}
