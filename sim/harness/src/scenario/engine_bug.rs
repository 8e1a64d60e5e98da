//! Scenario `engine-bug`: the engine panics for one workflow id, amid other faults. `world/engine_bug.rs` injects it.

use std::time::Duration;

use mainstay_base::Prng;

use crate::fault::{Fault, Kind};
use crate::shape::Shape;

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let (nodes, span) = (
        [1, 3, 3, 5][prng.below(4) as usize],
        Duration::from_secs(15),
    );
    let mut shape = Shape::of(prng, seed, span).on(prng, nodes);
    let count = prng.below(5);
    shape.faults = Fault::draw(prng, count, nodes, span);
    add(&mut shape, prng, span);
    if nodes > 1 && prng.below(4) == 0 {
        shape.split(prng, nodes, span);
    }
    if prng.below(2) == 0 {
        shape.purge(prng);
    }
    shape.archives = prng.below(4) == 0;
    shape
}

/// The bug strikes a workflow that some operation concerns.
pub(super) fn add(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let workflow = shape.operations[prng.below(shape.operations.len() as u64) as usize].workflow;
    let (at, lasts) = (
        prng.below(span.as_micros() as u64 * 4 / 5),
        Duration::from_millis(500 + prng.below(20_000)),
    );
    shape.faults.push(Fault {
        at: Duration::from_micros(at),
        lasts,
        node: 0,
        kind: Kind::EngineBug(workflow),
    });
    shape.faults.sort_by_key(|fault| fault.at);
}
