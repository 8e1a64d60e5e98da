//! Scenario `clock-check`. Nodes whose clocks disagree.

use std::collections::BTreeSet;
use std::time::Duration;

use mainstay_base::Prng;

use crate::fault::Kind;
use crate::shape::{Focus, Shape};

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let nodes = [1, 1, 1, 3, 3, 3, 3, 3, 3, 3, 3, 5][prng.below(12) as usize];

    // No clock drifts, since days pass in a run.
    let clocks = (0..nodes).map(|_| (Shape::clock(prng).0, 0)).collect();
    Shape {
        seed,
        sole_focus: Some(Focus::ClockCheck),
        clocks,
        replicas: nodes.max(3),
        shards: [1, 1, 1, 2, 2, 6][prng.below(6) as usize],
        latency: Duration::from_millis([2, 5, 30][prng.below(3) as usize]),
        knobs: (prng.next_u64(), [0, 0, 20][prng.below(3) as usize]),
        ..Shape::default()
    }
}

/// The clocks are watched in each run in which those of all nodes but one are right. With more wrong ones, or fewer than
/// three nodes, there may be no majority to outvote them.
pub(super) fn join_swarm(shape: &mut Shape, _prng: &mut Prng, _span: Duration) {
    let jumps = shape
        .faults
        .iter()
        .filter(|fault| matches!(fault.kind, Kind::ClockJump(_)));
    let wrong_nodes: BTreeSet<usize> = jumps.map(|fault| fault.node).collect();

    if wrong_nodes.len() == 1 && shape.clocks.len() - shape.joiners >= 3 {
        shape.focuses.push(Focus::ClockCheck);
    }
}
