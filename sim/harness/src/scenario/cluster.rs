//! The general scenarios on three or five nodes. [`Scenario`](super::Scenario) describes each.

use std::time::Duration;

use mainstay_base::Prng;

use crate::fault::{Fault, Kind};
use crate::shape::Shape;

pub(super) fn calm_cluster(prng: &mut Prng, seed: u64) -> Shape {
    Shape::of(prng, seed, Duration::from_secs(12)).on(prng, 3)
}

pub(super) fn cluster(prng: &mut Prng, seed: u64) -> Shape {
    let nodes = if prng.below(4) == 0 { 5 } else { 3 };
    let mut shape = Shape::of(prng, seed, Duration::from_secs(15)).on(prng, nodes);
    let count = 1 + prng.below(8);
    shape.faults = Fault::draw(prng, count, nodes, Duration::from_secs(15));
    change_members(&mut shape, prng, nodes, Duration::from_secs(12));
    if prng.below(2) == 0 {
        shape.purge(prng);
    }
    if prng.below(2) == 0 {
        shape.split(prng, nodes, Duration::from_secs(12));
    }
    shape
}

pub(super) fn long_cluster(prng: &mut Prng, seed: u64) -> Shape {
    let span = Duration::from_secs(60);
    let mut shape = Shape::of(prng, seed, span).on(prng, 3);
    let count = 1 + prng.below(12);
    shape.faults = Fault::draw(prng, count, 3, span);
    change_members(&mut shape, prng, 3, span);
    shape.purge(prng);
    if prng.below(2) == 0 {
        shape.split(prng, 3, span);
    }
    shape
}

pub(super) fn idle(prng: &mut Prng, seed: u64) -> Shape {
    let shape = Shape::of(prng, seed, Duration::from_secs(1)).on(prng, 3);
    Shape {
        operations: Vec::new(),
        rest: Duration::from_secs(600),
        ..shape
    }
}

pub(super) fn slow_disks(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = Shape::of(prng, seed, Duration::from_secs(40)).on(prng, 3);
    shape.disks = Some(Duration::from_millis(300 + prng.below(500))..Duration::from_secs(1));
    // Each step of a workflow takes seconds.
    shape.operations.truncate(20);
    // One node after the other: all lead something.
    let mut at = Duration::from_secs(10);
    for _ in 0..1 + prng.below(3) {
        let lasts = Duration::from_secs(5 + prng.below(20));
        let node = prng.below(3) as usize;
        shape.faults.push(Fault {
            at,
            lasts,
            node,
            ..Fault::crash(prng, lasts)
        });
        at += lasts + Duration::from_secs(10);
    }
    shape
}

pub(super) fn rolling_restart(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = Shape::of(prng, seed, Duration::from_secs(20)).on(prng, 3);
    let mut at = Duration::from_millis(500 + prng.below(3000));
    for node in 0..3 {
        let lasts = Duration::from_millis(50 + prng.below(2000));
        shape.faults.push(Fault {
            at,
            lasts,
            node,
            kind: Kind::PlannedStop,
        });
        // Often the next one is stopped soon after this one serves again.
        at += lasts + Duration::from_millis(1500 + prng.below(4000));
    }
    shape
}

/// A disk is lost in some runs, a node joins in others, and both in a few.
fn change_members(shape: &mut Shape, prng: &mut Prng, nodes: usize, span: Duration) {
    let at = |prng: &mut Prng| Duration::from_micros(prng.below(span.as_micros() as u64));
    if prng.below(4) == 0 {
        let lasts = Duration::from_millis(100 + prng.below(4000));
        let node = prng.below(nodes as u64) as usize;
        shape.faults.push(Fault {
            at: at(prng),
            lasts,
            node,
            kind: Kind::LostDisk,
        });
    }
    if prng.below(5) == 0 {
        shape.clocks.push(Shape::clock(prng));
        shape.joiners = 1;
        shape.faults.push(Fault {
            at: at(prng),
            lasts: Duration::from_secs(1),
            node: nodes,
            kind: Kind::Join,
        });
    }
    shape.faults.sort_by_key(|fault| fault.at);
}
