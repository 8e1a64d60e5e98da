//! The story of a failover with a long lease, in which the margins that grow with a lease outweigh the fixed one.

use std::time::Duration;

use mainstay_backup::standby::PromotionMode;
use mainstay_storage::MemoryLog;

use super::primary::{Primary, sleep_millis};
use crate::world::fence::contract::Promise;

/// A run may last an hour.
const LEASE_S: u64 = 3_000;
/// Covers the wait of the promotion.
pub(super) const PATIENCE: Duration = Duration::from_secs(LEASE_S + 300);

/// The run must be calm. It ends with this story, since the clocks have drifted too far apart for the contract to follow another promise.
pub(super) async fn play(primary: &Primary<'_>) {
    let archive = primary.start_backup(LEASE_S).await;
    let site = primary.follow(archive).await;
    primary.await_work("with a lease").await;

    // Work for so long would be slow to simulate. The monotonic clocks of frozen nodes run on.
    let world = primary.world;
    primary.cut_off_all();
    primary.traffic.set_paused(true);
    world.kill_workers();
    world.nodes.iter().for_each(|node| node.pause());

    let log = MemoryLog::default();
    Primary::expect_promoted(site.promote_once(PromotionMode::AcceptLoss, &log).await);
    primary.contract.expect(Promise::Stopped(
        "after a promotion that has waited for its lease",
    ));

    world.nodes.iter().for_each(|node| node.resume());
    primary.traffic.set_paused(false);
    sleep_millis(5_000).await;
}
