//! A primary that is fenced, or loses its lease, while its standby is promoted.
//!
//! Each run tells one story, while callers write through every node. `docs/internals/mechanisms/fence.md` has the promises.

mod failover;
mod interruptions;
mod lease;
mod long_lease;
mod losses;
mod old_level;
mod overtaken;
mod primary;
mod second_primary;
mod split;
mod switchover;
mod traffic;
mod waiting_task;

use futures_util::future::{join, join_all};
use mainstay_backup::standby::Promotion;
use mainstay_base::features;
use mainstay_sim_runtime::{draw, marks, trace};

use super::driving;
use crate::fault::recent;
use crate::play::{self, Report};
use crate::scenario::standby;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::standby::Site;
use primary::Primary;

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = play::boot(shape);
    let world = &booted.world;
    let _fence = recent::begin("fence");
    let primary = Primary::new(shape, world);

    let has_long_lease = primary.is_calm && primary.knows_leases() && draw(0..12) == 0;
    if has_long_lease {
        let story = long_lease::play(&primary);
        let complaint = "the failover with a long lease has not ended";
        let invariant = Invariant::EverythingCompletes;
        driving::within(long_lease::PATIENCE, invariant, complaint, story).await;
    } else {
        let faults = join_all(shape.faults.iter().map(|fault| fault.strike(world)));
        play::patiently(shape, join(tell_story(&primary, shape), faults)).await;
    }
    primary.check_contract();

    Report {
        faults: shape.faults.len(),
        tries: primary.traffic.writes().len(),
        ..Report::default()
    }
}

async fn tell_story(primary: &Primary<'_>, shape: &Shape) {
    primary.await_work("at its start").await;
    if shape.level < features::STANDBY_FENCE {
        let (site, promotion) = old_level::play(primary).await;
        return check_successor(primary, shape, &site, &promotion).await;
    }
    if shape.has_archival {
        primary.start_archival().await;
    }

    let stories = if primary.knows_leases() { 8 } else { 5 };
    let (site, promotion) = match draw(0..stories) {
        0..3 => switchover::play(primary).await,
        3..5 => failover::play(primary).await,
        _ => lease::play(primary).await,
    };
    trace::event(format!("promoted: {promotion:?}"));

    primary.check_is_superseded(&site, &promotion).await;
    check_successor(primary, shape, &site, &promotion).await;
    second_primary::check(primary, &site, &promotion).await;

    // A node that has started beside the successor has a hold of its own, which the release must end too.
    let was_held_at_start = marks::was_reached("fence: a starting node finds the archive closed");
    if was_held_at_start || draw(0..3) == 0 {
        primary.release_beside_successor().await;
    }
}

/// The new cluster is founded as the old one was, and has the rows of a fresh restore, without the old one's fence.
async fn check_successor(primary: &Primary<'_>, shape: &Shape, site: &Site, promotion: &Promotion) {
    let founding = (promotion.level, promotion.shards, promotion.replicas);
    let expected = (shape.level, shape.shards, shape.replicas);
    ensure(founding == expected, Invariant::StandbyFollows, || {
        format!("its level, shards and replicas are {founding:?}, and not {expected:?}")
    });

    standby::check_equals_restore(&primary.bucket, site, promotion).await;
}
