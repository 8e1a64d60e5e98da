//! Scenario `commit-floor`. A node starts from an old copy of its directory while another one is behind.

use std::time::Duration;

use mainstay_base::Prng;

use crate::fault::{Fault, Kind};
use crate::shape::{Focus, Shape};

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    draw_small_cluster(prng, seed, Focus::CommitFloor)
}

/// Three or five nodes with one shard, a drawn network and drawn knobs. The focus draws the rest as it plays.
pub(super) fn draw_small_cluster(prng: &mut Prng, seed: u64, focus: Focus) -> Shape {
    let nodes = if prng.below(4) == 0 { 5 } else { 3 };
    let slowest_millis = if prng.below(4) == 0 { 25 } else { 4 };

    Shape {
        seed,
        sole_focus: Some(focus),
        shards: 1,
        replicas: nodes,
        latency: Duration::from_millis(1 + prng.below(slowest_millis)),
        loss: if prng.below(5) == 0 { 5 } else { 0 },
        knobs: (prng.next_u64(), 30 * prng.below(3)),
        ..Shape::default().on(prng, nodes as usize)
    }
}

/// `swarm` has old copies among its faults. The contract watches each run that has one.
pub(super) fn join_swarm(shape: &mut Shape, _prng: &mut Prng, _span: Duration) {
    let is_old_copy = |fault: &Fault| {
        matches!(
            fault.kind,
            Kind::OldCopy | Kind::OldCopyBesideLaggard | Kind::OldCopyDuringRestarts
        )
    };

    if shape.faults.iter().any(is_old_copy) {
        shape.focuses.push(Focus::CommitFloor);
    }
}
