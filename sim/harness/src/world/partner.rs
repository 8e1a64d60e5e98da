//! A second cluster of one node, which calls the first one over Nexus and is called by it.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_node::{Cluster, Config, SimNode};
use mainstay_sim_runtime::{Crash, SimRuntime, draw};

use crate::conventions::PARTNER;
use crate::fault::recent;
use crate::oracle::{slots, state_follows_history};

const SHARDS: u32 = 2;

/// Boots it, and kills it up to three times after `from`.
pub async fn run(from: Duration) -> SimNode {
    let cluster_id = "00000000-0000-4000-8000-000000000003".into();
    let node = SimNode::boot(
        PARTNER,
        &Cluster::new(
            1,
            Config {
                cluster_id,
                shards: SHARDS,
                ..Config::default()
            },
        ),
        (0, 0),
    );
    SimRuntime::sleep(from).await;
    for _ in 0..draw(0..4) {
        SimRuntime::sleep(Duration::from_millis(draw(100..5_000))).await;
        let _crash = recent::begin("crash");
        node.crash(if draw(0..2) == 0 {
            Crash::Power
        } else {
            Crash::Process
        });
        state_follows_history::check_dead(&node.disk, &slots::table(&node.disk, SHARDS));
        SimRuntime::sleep(Duration::from_millis(draw(1..3_000))).await;
        node.restart().await;
    }
    node
}
