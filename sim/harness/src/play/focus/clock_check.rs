//! Nodes whose clocks disagree.
//!
//! The simulator knows the true time. Each story sets some clocks wrong and restarts some nodes, and says how far from
//! the true time the manual lets the servers be then. The `stage` checks that on the dates of new workflows, on timers
//! and on retention, and the `watch` on every reading of a node's clock.

mod cluster;
mod single_node;
mod stage;
mod stories;
mod watch;

use crate::fault::recent;
use crate::oracle::never_early;
use crate::play::{Report, boot};
use crate::shape::Shape;
use crate::world::World;
use stage::Stage;
use watch::Window;

pub(super) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let _jumps = recent::begin("clock-jump");
    booted.world.kill_workers();

    let stage = Stage::new(&booted.world);
    if shape.clocks.len() == 1 {
        single_node::play(stage).await;
    } else {
        cluster::play(stage).await;
    }

    watch::check();
    Report::default()
}

/// Amid any faults, one wrong clock takes no node's time ahead by more than clocks that agree may differ.
pub(super) fn watch_run(shape: &Shape) {
    let ahead = never_early::TOLERANCE + shape.trusted_jump();
    watch::begin();
    watch::allow(Window::up_to(ahead.as_millis() as i64));
}

pub(super) async fn after_recovery(_shape: &Shape, _world: &World) {
    watch::check();
}
