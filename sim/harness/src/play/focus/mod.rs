//! The steps and checks of each [`Focus`]. `scenario/focus` draws the shapes that have one.

mod byte_limits;
mod caller;
mod clock_check;
mod commit_floor;
mod discards;
mod divergence;
mod driving;
mod due_decisions;
mod due_times;
mod fence;
mod guards;
mod low_water_marks;
mod quarantine;
mod reconcile;
mod splits;
mod stale_caches;

use futures_util::FutureExt;
use futures_util::future::ready;

use super::Report;
use crate::shape::{Focus, Shape};
use crate::world::World;

/// Plays a whole run, from the boot to the last check. Without the usual work and its oracles a run is short, so that a
/// mutant meets many of them.
pub(super) async fn alone(focus: Focus, shape: &Shape) -> Report {
    let playing = match focus {
        Focus::CommitFloor => commit_floor::alone(shape).boxed_local(),
        Focus::Divergence => divergence::alone(shape).boxed_local(),
        Focus::Quarantine => quarantine::alone(shape).boxed_local(),
        Focus::Discards => discards::alone(shape).boxed_local(),
        Focus::LowWaterMarks => low_water_marks::alone(shape).boxed_local(),
        Focus::Splits => splits::alone(shape).boxed_local(),
        Focus::Reconcile => reconcile::alone(shape).boxed_local(),
        Focus::LostRelatives => reconcile::lost_relatives::alone(shape).boxed_local(),
        Focus::ExpiredRelatives => reconcile::lost_relatives::expiry::alone(shape).boxed_local(),
        Focus::Fence => fence::alone(shape).boxed_local(),
        Focus::ClockCheck => clock_check::alone(shape).boxed_local(),
        Focus::DueTimes => due_times::alone(shape).boxed_local(),
        Focus::Guards => guards::alone(shape).boxed_local(),
        Focus::StaleCaches => stale_caches::alone(shape).boxed_local(),
        Focus::DueDecisions => due_decisions::alone(shape).boxed_local(),
        Focus::ByteLimits => byte_limits::alone(shape).boxed_local(),
    };
    playing.await
}

/// Has the contracts of a shape's focuses watch the usual work. They must see the cluster from its boot: one that began
/// later would take a step that it has missed for one that was never taken.
pub(super) fn watch_from_boot(shape: &Shape, world: &World) {
    for focus in &shape.focuses {
        match focus {
            Focus::CommitFloor => commit_floor::watch_run(world),
            Focus::Discards => discards::watch_run(world),
            Focus::LowWaterMarks => low_water_marks::watch_run(world),
            Focus::Splits => splits::watch_run(world),
            Focus::ClockCheck => clock_check::watch_run(shape),
            Focus::Divergence
            | Focus::Quarantine
            | Focus::Reconcile
            | Focus::LostRelatives
            | Focus::ExpiredRelatives
            | Focus::Fence
            | Focus::DueTimes
            | Focus::Guards
            | Focus::StaleCaches
            | Focus::DueDecisions
            | Focus::ByteLimits => {}
        }
    }
}

/// Plays the focuses in the recovered cluster, one after the other. The histories of the usual work must stay as they are.
pub(super) async fn after_recovery(shape: &Shape, world: &World) {
    for focus in &shape.focuses {
        let playing = match focus {
            Focus::Divergence => divergence::after_recovery(shape, world).boxed_local(),
            Focus::Quarantine => quarantine::after_recovery(shape, world).boxed_local(),
            Focus::Discards => discards::after_recovery(shape, world).boxed_local(),
            Focus::Splits => splits::after_recovery(shape, world).boxed_local(),
            Focus::ClockCheck => clock_check::after_recovery(shape, world).boxed_local(),
            Focus::StaleCaches => stale_caches::after_recovery(shape, world).boxed_local(),
            Focus::DueDecisions => due_decisions::after_recovery(shape, world).boxed_local(),
            Focus::ByteLimits => byte_limits::after_recovery(shape, world).boxed_local(),
            Focus::CommitFloor
            | Focus::LowWaterMarks
            | Focus::Reconcile
            | Focus::LostRelatives
            | Focus::ExpiredRelatives
            | Focus::Fence
            | Focus::DueTimes
            | Focus::Guards => ready(()).boxed_local(),
        };
        playing.await;
    }
}
