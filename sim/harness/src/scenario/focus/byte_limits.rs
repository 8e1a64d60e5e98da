//! Scenario `byte-limits`. Work that reaches limits in bytes.

use std::time::Duration;

use mainstay_base::Prng;

use crate::shape::{Focus, Shape};
use crate::workload::tenants::Kind;

/// An index that is beyond the alternatives of any knob.
const PRODUCTION_VALUE: usize = 100;

/// The alternatives of these knobs fit payloads of kilobytes. With megabytes, calls would miss their deadlines or be shed.
const THROTTLES: [&str; 5] = [
    "admission: bytes of commands in flight",
    "frontend: bytes of the window of a connection",
    "frontend: bytes of the window of a stream",
    "proposals: bytes under way",
    "snapshot: bytes per second",
];

pub(in crate::scenario) fn draw_shape(_prng: &mut Prng, seed: u64) -> Shape {
    Shape {
        seed,
        sole_focus: Some(Focus::ByteLimits),
        ..Shape::default()
    }
}

pub(super) fn join_swarm(shape: &mut Shape, _prng: &mut Prng, _span: Duration) {
    let has_large_payloads = shape.tenants.iter().any(|tenant| {
        tenant.writes_megabytes() || matches!(tenant.kind, Kind::LargeInputs(_) | Kind::Limits(_))
    });
    if has_large_payloads {
        for knob in THROTTLES {
            shape.chosen_knobs.insert(knob.into(), PRODUCTION_VALUE);
        }
    }
}
