//! Replicas whose rows or logs differ.
//!
//! `docs/internals/mechanisms/divergence.md` has the invariant, and what each kind of run shows of it.

mod logs;
mod only_voter;
mod rows;
mod whole_nodes;

use mainstay_sim_runtime::draw;

use crate::play::Report;
use crate::shape::Shape;
use crate::world::World;
use crate::world::bare_group::one_in;

pub(super) async fn alone(shape: &Shape) -> Report {
    let voters = shape.clocks.len() as u64;

    // This story has a fixed share of the seeds, since the other draws hardly ever come to it.
    if shape.seed.is_multiple_of(16) {
        logs::play_restart_beside_later_leader().await;
    } else if voters == 3 && one_in(6) {
        whole_nodes::play(shape).await;
    } else if one_in(3) {
        rows::play(voters).await;
    } else if one_in(6) {
        only_voter::play().await;
    } else {
        logs::play(voters).await;
    }

    Report::default()
}

/// The knobs of this focus have made `play::divergence` plant a row in one replica before. Here all replicas get one.
pub(super) async fn after_recovery(_shape: &Shape, world: &World) {
    let group = draw(0..world.groups().into()) as u32;
    whole_nodes::check_alarm_without_majority(world, group, async {}).await;
}
