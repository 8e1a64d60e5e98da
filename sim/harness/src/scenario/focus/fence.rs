//! Scenario `fence`. A primary that is fenced, or loses its lease, while its standby is promoted.
//!
//! The runs of `swarm` in which a standby takes over have its contract and its straggler: see `scenario::standby_lease`.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::fault::{Fault, delays};
use crate::shape::{Focus, Shape};
use crate::worker::Habits;

/// Faults begin within this time, which most runs take.
const SPAN: Duration = Duration::from_secs(25);

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let nodes = if prng.below(3) == 0 { 1 } else { 3 };
    let mut shape = Shape {
        seed,
        shards: 1 + prng.below(3) as u32,
        habits: Habits::default(),
        archives: true,
        knobs: (prng.next_u64(), [0, 0, 30][prng.below(3) as usize]),
        latency: Duration::from_millis(1 + prng.below(10)),
        sole_focus: Some(Focus::Fence),
        ..Shape::default()
    }
    .on(prng, nodes);

    // The other runs are calm, and so can be held to bounds in time.
    if prng.below(3) == 0 {
        for _ in 0..1 + prng.below(4) {
            shape.faults.push(Fault {
                at: Duration::from_millis(prng.below(SPAN.as_millis() as u64)),
                ..Fault::on_the_way(prng, nodes)
            });
        }
        shape.delays = (prng.below(3) == 0).then(|| delays::draw(prng, SPAN));
    }

    // The first level with a fence has no lease yet, and the one before has neither.
    shape.level = match prng.below(16) {
        0 => features::STANDBY_FENCE - 1,
        1 | 2 => features::STANDBY_FENCE,
        _ => features::NEWEST,
    };
    shape.has_archival = shape.level >= features::ARCHIVAL && prng.below(2) == 0;
    shape
}
