//! Scenario `discards`. Entries that fail in apply, and the verdicts on them.

use std::time::Duration;

use mainstay_base::Prng;

use crate::shape::{Focus, Shape};

pub(in crate::scenario) fn draw_shape(_prng: &mut Prng, seed: u64) -> Shape {
    Shape {
        seed,
        sole_focus: Some(Focus::Discards),
        ..Shape::default()
    }
}

pub(super) fn join_swarm(_shape: &mut Shape, _prng: &mut Prng, _span: Duration) {}
