//! Scenario `swarm`: swarm testing.

use std::time::Duration;

use mainstay_base::Prng;

use crate::shape::Shape;
use crate::workload::tenants::Tenant;

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let shape = match prng.below(3) {
        0 => super::single_node::faults(prng, seed),
        _ => super::cluster::cluster(prng, seed),
    };
    Shape { tenants: Tenant::draw(prng, Duration::from_secs(15)), ..shape }
}
