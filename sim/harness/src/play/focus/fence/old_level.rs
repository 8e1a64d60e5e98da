//! The story of a failover from a primary whose feature level has no fence.

use mainstay_backup::standby::{Promotion, PromotionMode};

use super::primary::Primary;
use crate::violation::{Invariant, ensure};
use crate::world::standby::Site;

/// That primary will never stop by itself. So the operator must not be told that it does, or both clusters would work.
pub(super) async fn play(primary: &Primary<'_>) -> (Site, Promotion) {
    // The interval of restore points cannot be chosen yet.
    let archive = primary.start_backup_every(0, 0).await;
    let site = primary.follow(archive).await;
    primary
        .check_planned_is_refused(&site, "of a primary without a fence")
        .await;

    let promotion = primary.promote(&site, PromotionMode::AcceptLoss).await;
    ensure(
        !promotion.is_closed && !promotion.is_lossless,
        Invariant::OnePrimary,
        || format!("a failover from a primary without a fence reports {promotion:?}"),
    );
    (site, promotion)
}
