//! Scenario `guards`. Refusals with their accepted twins, and booleans of requests sent both ways.

use std::time::Duration;

use mainstay_base::Prng;

use super::due_times::{add_cases, idle_cluster};
use crate::models::cases::Topic;
use crate::shape::{Focus, Shape};

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    Shape {
        // Only a cluster with an archive can be fenced and released.
        archives: true,
        // The last case of a run may remove a node.
        stops_for: vec!["was removed from the cluster".into()],
        ..idle_cluster(prng, seed, Focus::Guards)
    }
}

pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    // With versioned workers, nodes drain versions and forget pollers within seconds, while a case still counts on them.
    if !shape.habits.versioned {
        add_cases(shape, prng, span, Topic::Guards);
    }
}
