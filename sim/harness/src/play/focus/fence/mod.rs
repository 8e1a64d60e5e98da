//! A primary that is fenced, or loses its lease, while its standby is promoted.
//!
//! Each run tells one story, while callers write through every node. `docs/internals/mechanisms/fence.md` has the promises.

mod failover;
mod lease;
mod losses;
mod overtaken;
mod primary;
mod second_primary;
mod switchover;
mod traffic;

use futures_util::future::{join, join_all};
use mainstay_backup::standby::Promotion;
use mainstay_sim_runtime::{draw, trace};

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

    let story = async {
        primary.await_work("at its start").await;
        let (site, promotion) = match draw(0..7) {
            0 | 1 => switchover::play(&primary).await,
            2 | 3 => failover::play(&primary).await,
            _ => lease::play(&primary).await,
        };
        trace::event(format!("promoted: {promotion:?}"));

        primary.check_is_superseded(&site, &promotion).await;
        check_successor(&primary, shape, &site, &promotion).await;
        second_primary::check(&primary, &site, &promotion).await;
        if draw(0..3) == 0 {
            primary.release_beside_successor().await;
        }
    };
    let faults = join_all(shape.faults.iter().map(|fault| fault.strike(world)));
    play::patiently(shape, join(story, faults)).await;
    primary.check_contract();

    Report {
        faults: shape.faults.len(),
        tries: primary.traffic.writes().len(),
        ..Report::default()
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
