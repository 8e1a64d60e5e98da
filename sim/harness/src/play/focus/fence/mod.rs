//! A primary that is fenced, or loses its lease, while its standby is promoted.
//!
//! Each run tells one story, while callers write through every node. `docs/internals/mechanisms/fence.md` has the promises.

mod failover;
mod lease;
mod primary;
mod second_primary;
mod switchover;
mod traffic;

use std::sync::Arc;

use futures_util::future::{join, join_all};
use mainstay_sim_runtime::{draw, trace};

use crate::fault::recent;
use crate::ledger::Ledger;
use crate::play::{self, Report};
use crate::shape::Shape;
use crate::world::World;
use primary::Primary;

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = play::boot(shape);
    let world = &booted.world;
    let _fence = recent::begin("fence");
    let primary = Primary::new(shape, world);

    let story = async {
        primary.await_work("at its start").await;
        let (site, promotion) = match draw(0..5) {
            0 | 1 => switchover::play(&primary).await,
            2 => failover::play(&primary).await,
            _ => lease::play(&primary).await,
        };
        trace::event(format!("promoted: {promotion:?}"));

        primary.check_is_superseded(&site, &promotion).await;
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

pub(super) async fn during_faults(_shape: &Shape, _world: &World, _ledger: &Arc<Ledger>) {}

pub(super) async fn after_recovery(_shape: &Shape, _world: &World) {}
