//! Scenario `stale-caches`. Metadata that is deleted and made again while a node is away.

use std::time::Duration;

use mainstay_base::Prng;

use crate::shape::{Focus, Shape};

pub(in crate::scenario) fn draw_shape(_prng: &mut Prng, seed: u64) -> Shape {
    Shape {
        seed,
        sole_focus: Some(Focus::StaleCaches),
        ..Shape::default()
    }
}

pub(super) fn join_swarm(_shape: &mut Shape, _prng: &mut Prng, _span: Duration) {}
