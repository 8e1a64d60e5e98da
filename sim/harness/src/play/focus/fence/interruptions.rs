//! A promotion whose disk fails at some access, and whose machine then loses power. When it is repeated, it must end as one that nothing
//! has interrupted. All of that is rehearsed on copies of the standby and of the bucket.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_backup::standby::{Promotion, PromotionMode};
use mainstay_sim_runtime::{draw, trace};

use super::primary::Primary;
use crate::scenario::standby;
use crate::violation::{Invariant, ensure};
use crate::world::fence::failing_disk::FailingDisk;
use crate::world::standby::Site;

/// So many accesses are drawn to fail, each in a rehearsal of its own.
const REHEARSALS: usize = 4;
/// A promotion that discards entries has more steps, and few runs have one.
const REHEARSALS_WITH_DISCARDS: usize = 30;
/// Long enough to download what a calm bucket has.
const FOLLOWS_FOR: Duration = Duration::from_millis(100);

/// The archive must allow a promotion in this mode.
pub(super) async fn check(primary: &Primary<'_>, site: &Site, mode: PromotionMode) {
    // Each rehearsal would wait for the lease, while the primary runs on.
    if primary.has_lease() {
        return;
    }

    let bucket = primary.bucket.copy();
    let origin = site.copy_with_bucket(bucket.copy());
    if mode == PromotionMode::WithoutArchive {
        origin.follow(FOLLOWS_FOR).await;
    }

    let undisturbed = origin.copy_with_bucket(bucket.copy());
    let sound_disk = Arc::<FailingDisk>::default();
    let promoted = undisturbed.promote_on(&sound_disk, mode).await;
    let expected = Outcome::of(Primary::expect_promoted(promoted));
    let expected_rows = standby::rows(&undisturbed.state, true);

    let has_discards = !expected.incomplete_workflows.is_empty();
    let rehearsals = if has_discards {
        REHEARSALS_WITH_DISCARDS
    } else {
        REHEARSALS
    };
    let accesses = (0..rehearsals).map(|_| draw(0..sound_disk.accesses()));

    for access in accesses.collect::<BTreeSet<u64>>() {
        trace::event(format!("a rehearsal of {mode:?} fails at access {access}"));
        let site = origin.copy_with_bucket(bucket.copy());
        let failing_disk = Arc::new(FailingDisk::at(access));

        let promotion = match site.promote_on(&failing_disk, mode).await {
            Ok(promotion) => promotion,
            Err(_) => {
                lose_power(&site);
                if has_discards && mode == PromotionMode::WithoutArchive {
                    check_planned_leaves_archive_open(&site.copy_with_bucket(bucket.copy())).await;
                }
                Primary::expect_promoted(site.promote(mode, 0).await)
            }
        };

        let outcome = Outcome::of(promotion);
        ensure(outcome == expected, Invariant::StandbyFollows, || {
            format!(
                "after an error at access {access} it reports {outcome:?}, and without it {expected:?}"
            )
        });
        ensure(
            standby::rows(&site.state, true) == expected_rows,
            Invariant::StandbyFollows,
            || format!("after an error at access {access}, it has other rows than without it"),
        );
    }
}

/// The two extremes are the most telling, and a uniform draw would rarely give them.
fn lose_power(site: &Site) {
    let unflushed = site.state.unflushed();
    let kept = match draw(0..4) {
        0 => 0,
        1 => draw(0..unflushed as u64 + 1) as usize,
        _ => unflushed,
    };
    site.state.crash_keeping(kept);
}

/// An operator who asks for no loss must not supersede a primary that has the entries which this standby has discarded.
async fn check_planned_leaves_archive_open(site: &Site) {
    let promoted = site.promote(PromotionMode::Planned, 0).await;
    let outcome = promoted.ok().map(Outcome::of);

    let has_closed = outcome.as_ref().is_some_and(|it| it.is_closed);
    ensure(!has_closed, Invariant::FenceHolds, || {
        format!("a planned promotion after an interrupted one that discards gave {outcome:?}")
    });
}

/// What the operator is told, apart from the new cluster's id and the wording of the warnings.
#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    last_part: u64,
    is_lossless: bool,
    is_closed: bool,
    warnings: usize,
    incomplete_workflows: BTreeSet<String>,
}

impl Outcome {
    fn of(promotion: Promotion) -> Self {
        Self {
            last_part: promotion.point.number,
            is_lossless: promotion.is_lossless,
            is_closed: promotion.is_closed,
            warnings: promotion.warnings.len(),
            incomplete_workflows: promotion.incomplete_workflows,
        }
    }
}
