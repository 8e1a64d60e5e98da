//! The scenarios that are aimed at one [`Focus`](crate::shape::Focus), and how each of them joins `swarm`.
//!
//! These modules draw the shapes. Those of the same names in `play/focus` play them.

pub(super) mod byte_limits;
pub(super) mod clock_check;
pub(super) mod commit_floor;
pub(crate) mod discards;
pub(super) mod divergence;
pub(super) mod due_decisions;
pub(super) mod due_times;
pub(super) mod fence;
pub(super) mod guards;
pub(super) mod low_water_marks;
pub(super) mod quarantine;
pub(super) mod reconcile;
pub(super) mod splits;
pub(super) mod stale_caches;

use std::time::Duration;

use mainstay_base::Prng;

use crate::shape::Shape;

/// The generators of the other features of `swarm` have lower numbers.
const FIRST_GENERATOR: u128 = 100;

/// Lets each focus add itself to a shape of `swarm`, whose other features are drawn.
pub(super) fn join_swarm(shape: &mut Shape, span: Duration) {
    let focuses = [
        commit_floor::join_swarm,
        divergence::join_swarm,
        quarantine::join_swarm,
        discards::join_swarm,
        low_water_marks::join_swarm,
        splits::join_swarm,
        reconcile::join_swarm,
        clock_check::join_swarm,
        due_times::join_swarm,
        guards::join_swarm,
        stale_caches::join_swarm,
        due_decisions::join_swarm,
        byte_limits::join_swarm,
    ];

    // Each has a generator of its own, so that a change in one leaves the draws of the others alone.
    for (number, join) in (FIRST_GENERATOR..).zip(focuses) {
        let prng = &mut Prng::new(u128::from(shape.seed) << 64 | number);
        join(shape, prng, span);
    }
}
