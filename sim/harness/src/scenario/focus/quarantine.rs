//! Scenario `quarantine`. Replicas that are quarantined and rebuilt.

use std::time::Duration;

use mainstay_base::Prng;

use super::commit_floor::draw_small_cluster;
use super::divergence::may_plant_rows;
use crate::shape::{Focus, Shape};

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = draw_small_cluster(prng, seed, Focus::Quarantine);

    // A node without peers stops when it meets damage. The focus checks that no other does.
    shape.stops_for.push("checksum".into());

    // A transfer has several parts, so that faults can strike in its middle.
    shape
        .chosen_knobs
        .insert("snapshot: bytes of a part".into(), 0);

    shape
}

pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    if shape.clocks.len() > 1 && may_plant_rows(shape) && prng.below(10) == 0 {
        // The focus has a store answer writes with this damage.
        shape
            .stops_for
            .push("a block that a compaction has read".into());
        shape.focuses.push(Focus::Quarantine);
    }
}
