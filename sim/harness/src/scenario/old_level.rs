//! Scenario `old-level`: all kinds of work on one node that stays at a released feature level, for the logs that it leaves.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::fault::Fault;
use crate::shape::Shape;
use crate::workload::tenants::Tenant;

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let span = Duration::from_secs(10);
    // Mostly the one before the newest.
    let level = features::FIRST + prng.below(2 * u64::from(features::NEWEST)) as u32;
    let level = level.min(features::NEWEST - 1);
    let mut tenants = vec![Tenant::draw_generated(prng, span)];
    if level >= features::STANDALONE_ACTIVITIES {
        tenants.extend([Tenant::draw(prng, span), Tenant::draw_models(prng, span)].concat());
    }
    tenants.retain(|_| level > features::FIRST);
    Shape {
        level,
        tenants,
        faults: vec![Fault::crash(prng, span)],
        ..Shape::of(prng, seed, span)
    }
}
