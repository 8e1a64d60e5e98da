//! What a backup does to other work.

use std::time::{Duration, Instant};

use futures_util::FutureExt;
use mainstay_runtime::AsyncRuntime;

use super::cluster::{Cluster, start_workflow};
use super::host::{Rt, simulate};

#[test]
fn restore_point_that_is_given_up_holds_no_writes() {
    simulate(async {
        let cluster = Cluster::new(3).await;
        start_workflow(cluster.node(0), "before").await;
        assert!(
            cluster
                .node(0)
                .archive_restore_point()
                .now_or_never()
                .is_none()
        );
        Rt::sleep(Duration::from_millis(200)).await;
        let began = Instant::now();
        start_workflow(cluster.node(0), "after").await;
        assert!(
            began.elapsed() < Duration::from_secs(1),
            "{:?}",
            began.elapsed()
        );
        cluster.stop().await;
    });
}
