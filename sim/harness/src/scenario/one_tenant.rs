//! Scenario `one-tenant`: one tenant in an otherwise idle cluster, without faults. Such a run is short, and the
//! tenant's oracles excuse nothing in it.
//!
//! The last two digits of the seed choose the tenant, and the hundreds the number of nodes: one if they are even, else
//! three. So the seeds 5, 205, 405 and so on play the same tenant on a single node, each with other parameters.

use std::time::Duration;

use mainstay_base::Prng;

use crate::shape::Shape;
use crate::workload::tenants::{Kind, Tenant};

/// The boot counts as a fault for ten seconds.
const CALM_FROM: Duration = Duration::from_secs(12);

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let (hundreds, last_digits) = (seed / 100, seed % 100);
    let nodes = if hundreds.is_multiple_of(2) { 1 } else { 3 };
    let shards = 1 + prng.below(3) as u32;

    let mut tenants = Tenant::draw_each_kind(prng, CALM_FROM, shards);
    let tenant = tenants.swap_remove(last_digits as usize % tenants.len());

    let shape = Shape {
        seed,
        shards,
        access: matches!(tenant.kind, Kind::Teams(_)),
        tenants: vec![tenant],
        ..Shape::default()
    };
    shape.on(prng, nodes)
}
