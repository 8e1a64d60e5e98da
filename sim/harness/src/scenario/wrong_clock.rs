//! Scenario `wrong-clock`: one node of a cluster restarts with its clock a day ahead or behind.

use std::time::Duration;

use mainstay_base::Prng;

use crate::fault::{Fault, Kind};
use crate::shape::Shape;

pub(super) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let (nodes, span) = (
        if prng.below(4) == 0 { 5 } else { 3 },
        Duration::from_secs(15),
    );
    let mut shape = Shape::of(prng, seed, span).on(prng, nodes);
    let count = prng.below(5);
    shape.faults = Fault::draw(prng, count, nodes, span);
    add(&mut shape, prng, span);
    shape
}

/// The clock of a single node jumps so far ahead that it pauses retention.
pub(super) fn add_jump_ahead(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let minutes = 16 + prng.below(45) as i64;
    shape.faults.push(Fault {
        kind: Kind::ClockJump(minutes * 60_000),
        ..Fault::crash(prng, span)
    });
}

/// One founder's clock is wrong at a start, and no other clock jumps.
pub(super) fn add(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let nodes = shape.clocks.len() - shape.joiners;
    shape
        .faults
        .retain(|fault| !matches!(fault.kind, Kind::ClockJump(_)));
    let crash = Fault {
        node: prng.below(nodes as u64) as usize,
        ..Fault::crash(prng, span / 2)
    };
    let day = if prng.below(4) == 0 {
        -86_400_000
    } else {
        86_400_000
    };
    shape.faults.extend([
        crash,
        Fault {
            kind: Kind::ClockJump(day),
            ..crash
        },
    ]);
    if prng.below(2) == 0 {
        let at = crash.at + crash.lasts + Duration::from_millis(prng.below(10_000));
        shape.faults.push(Fault {
            at,
            kind: Kind::ClockJump(-day),
            ..crash
        });
    }
    shape.faults.sort_by_key(|fault| fault.at);
}
