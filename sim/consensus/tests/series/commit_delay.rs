//! The commit delay of a node whose CPUs are saturated.

use std::time::Duration;

use bytes::Bytes;
use mainstay_consensus::{Config, CpuLoad, Group, Log};
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_consensus::rows::Rows;
use mainstay_sim_consensus::{now, play};
use mainstay_sim_runtime::{Disk, SimRuntime};

/// The syncs and the time that it takes for each of so many groups to commit 100 entries, one after the other.
async fn cost(groups: u8, is_saturated: bool) -> (u64, Duration) {
    let (store, state) = Disk::new().open();
    let log = Log::<SimRuntime>::start(store);
    let mut started = Vec::new();
    for number in 0..groups {
        let machine = Rows::new(number, state.clone()).into();
        started.push(
            Group::start(
                number.into(),
                1,
                log.clone(),
                machine,
                Config::default(),
                None,
            )
            .await
            .expect("starts"),
        );
    }
    log.set_cpu_load(if is_saturated {
        CpuLoad::Contended
    } else {
        CpuLoad::Light
    });
    let (before, begun) = (log.figures().syncs, now());
    let propose = |group: Group<_, _>| async move {
        for _ in 0..100 {
            group
                .propose(Bytes::from_static(b"1"))
                .await
                .expect("committed");
        }
    };
    for client in started
        .into_iter()
        .map(|group| SimRuntime::spawn(propose(group)))
        .collect::<Vec<_>>()
    {
        client.await.expect("ends");
    }
    (log.figures().syncs - before, now() - begun)
}

#[test]
fn concurrent_commits_share_more_syncs_and_a_lone_client_does_not_wait() {
    play(1..=2, || async {
        let (usual, delayed) = (cost(8, false).await, cost(8, true).await);
        assert!(4 * delayed.0 < 3 * usual.0, "{usual:?}, then {delayed:?}");
        let (usual, delayed) = (cost(1, false).await, cost(1, true).await);
        assert!(4 * delayed.1 < 5 * usual.1, "{usual:?}, then {delayed:?}");
    });
}
