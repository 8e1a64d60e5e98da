//! Scenario `byte-limits`. Work that reaches limits in bytes.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::shape::{Focus, PRODUCTION_VALUE, Shape};
use crate::workload::tenants::Kind;

/// The alternatives of these knobs fit payloads of kilobytes. With megabytes, calls would miss their deadlines or be shed.
const THROTTLES: [&str; 5] = [
    "admission: bytes of commands in flight",
    "frontend: bytes of the window of a connection",
    "frontend: bytes of the window of a stream",
    "proposals: bytes under way",
    "snapshot: bytes per second",
];

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = Shape {
        seed,
        shards: 1 + prng.below(3) as u32,
        // Each limit is reached alone in some runs, and behind others in the rest.
        knobs: (prng.next_u64(), [30, 60, 90][prng.below(3) as usize]),
        short_io: [0, 5][prng.below(2) as usize],
        sole_focus: Some(Focus::ByteLimits),
        ..Shape::default()
    };
    if prng.below(2) == 0 {
        shape.purge(prng);
    }

    // Of four nodes, one reads each shard from the others.
    let nodes = [1, 3, 3, 4][prng.below(4) as usize];
    shape.on(prng, nodes)
}

pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    let has_large_payloads = shape.tenants.iter().any(|tenant| {
        tenant.writes_megabytes() || matches!(tenant.kind, Kind::LargeInputs(_) | Kind::Limits(_))
    });
    if has_large_payloads {
        for knob in THROTTLES {
            shape.chosen_knobs.insert(knob.into(), PRODUCTION_VALUE);
        }
    }

    // Chaos fails tasks on purpose, and the worker of this focus expects each one once. Earlier levels lack some lists.
    let has_small_limits = shape.knobs.1 >= 50;
    let loses_no_task = !shape.has_chaos && shape.loss == 0;
    if has_small_limits && loses_no_task && shape.level == features::NEWEST && prng.below(5) == 0 {
        shape.focuses.push(Focus::ByteLimits);
    }
}
