//! Replicas that are quarantined and rebuilt.
//!
//! `docs/internals/mechanisms/quarantine.md` has the invariant, and what each kind of run shows of it.

mod sole_member;
mod stalled_log;
mod turmoil;
mod whole_nodes;
mod wrong_leader;

use mainstay_sim_node::bare_replica::BareGroup;
use mainstay_sim_runtime::{draw, trace};

use crate::play::Report;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::World;
use crate::world::bare_group::{Doubt, one_in};

pub(super) async fn alone(shape: &Shape) -> Report {
    match draw(0..26) {
        0 => sole_member::play().await,
        1..4 => whole_nodes::play(shape).await,
        4..11 => wrong_leader::play().await,
        11..20 => turmoil::play(shape.clocks.len() as u64).await,
        _ => stalled_log::play().await,
    }

    Report::default()
}

/// Quarantines a replica of a bare group for the wrong row that it has.
fn convict(node: u64, group: &BareGroup, doubt: &Doubt) {
    trace::event(format!("node {node} is quarantined"));
    let will_be_rebuilt = group.quarantine("it has a row that no entry wrote");
    doubt.convict();

    ensure(will_be_rebuilt, Invariant::QuarantineHolds, || {
        format!("node {node} would stop, though its group has other members")
    });
}

pub(super) async fn after_recovery(_shape: &Shape, world: &World) {
    let group = draw(0..world.groups().into()) as u32;
    whole_nodes::restart_in_quarantine(world, group).await;

    if one_in(2) {
        whole_nodes::meet_damage_in_write(world).await;
    }
}
