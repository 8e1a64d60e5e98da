//! Makes a failing shape smaller: fewer faults, operations and delays, the same invariant violated.
//!
//! Parts are taken away by halves, then quarters, then one by one. Less work also changes how tasks interleave, so a
//! part may be needed only for the way it shifts the rest; what is left still fails.

use std::time::Duration;

use mainstay_sim_runtime::delays::{Places, Plan};

use crate::play::play;
use crate::shape::Shape;
use crate::violation::kind;

/// Features and conditions that a failure may not need.
const SIMPLER: [fn(&mut Shape); 13] = [
    |shape| shape.delays = None,
    |shape| change_delays(shape, |plan| plan.any_task = None),
    |shape| change_delays(shape, |plan| plan.slow_task = None),
    |shape| change_delays(shape, |plan| plan.row_time = Duration::ZERO),
    |shape| shape.knobs = (0, 0),
    |shape| (shape.loss, shape.short_io) = (0, 0),
    |shape| shape.upgrades = false,
    |shape| shape.access = false,
    |shape| shape.habits.versioned = false,
    |shape| shape.backups = None,
    |shape| shape.archives = false,
    |shape| shape.purges = None,
    |shape| shape.probes = false,
];

fn change_delays(shape: &mut Shape, change: impl FnOnce(&mut Plan)) {
    if let Some(plan) = &mut shape.delays {
        change(plan);
    }
}

/// Replaces a drawn sample of slow places by the names of those that spawned a task. That is the same run, but places can
/// be taken away from it one by one, and those that are left say which tasks race.
fn name_slow_places(shape: &mut Shape) {
    if shape.delays.is_none() {
        return;
    }

    let places = play(shape, false).delays;
    change_delays(shape, |plan| {
        let slow = places
            .into_iter()
            .filter(|place| place.is_slow && plan.slow_task.is_some());
        plan.slow_places = Places::Named(slow.map(|place| place.place).collect());
    });
}

fn count_slow_places(shape: &Shape) -> usize {
    match shape.delays.as_ref().map(|plan| &plan.slow_places) {
        Some(Places::Named(names)) => names.len(),
        _ => 0,
    }
}

fn remove_slow_places(shape: &mut Shape, range: std::ops::Range<usize>) {
    change_delays(shape, |plan| {
        if let Places::Named(names) = &mut plan.slow_places {
            names.drain(range);
        }
    });
}

/// How a shape fails, if it does.
#[must_use]
pub fn failure(shape: &Shape) -> Option<String> {
    play(shape, false)
        .result
        .err()
        .map(|reason| kind(&reason).to_string())
}

/// The smallest shape found that fails in the same way; `told` hears of each step.
pub fn minimize(shape: &Shape, told: &mut dyn FnMut(&Shape)) -> Option<Shape> {
    let wanted = failure(shape)?;
    let mut best = shape.clone();
    for simplify in SIMPLER {
        let mut simpler = best.clone();
        simplify(&mut simpler);
        if format!("{simpler:?}") != format!("{best:?}")
            && failure(&simpler).as_ref() == Some(&wanted)
        {
            best = simpler;
        }
    }
    name_slow_places(&mut best);
    loop {
        let before = (best.faults.len(), best.operations.len());
        shrink(
            &mut best,
            &wanted,
            |shape| shape.faults.len(),
            |shape, range| drop(shape.faults.drain(range)),
            told,
        );
        shrink(
            &mut best,
            &wanted,
            |shape| shape.tenants.len(),
            |shape, range| drop(shape.tenants.drain(range)),
            told,
        );
        shrink(
            &mut best,
            &wanted,
            |it| it.operations.len(),
            |it, range| drop(it.operations.drain(range)),
            told,
        );
        shrink(
            &mut best,
            &wanted,
            count_slow_places,
            remove_slow_places,
            told,
        );
        if (best.faults.len(), best.operations.len()) == before {
            return Some(best);
        }
    }
}

fn shrink(
    best: &mut Shape,
    wanted: &str,
    len: impl Fn(&Shape) -> usize,
    remove: impl Fn(&mut Shape, std::ops::Range<usize>),
    told: &mut dyn FnMut(&Shape),
) {
    let mut size = len(best).div_ceil(2).max(1);
    loop {
        let mut from = 0;
        while from < len(best) {
            let mut smaller = best.clone();
            remove(&mut smaller, from..(from + size).min(len(best)));
            if failure(&smaller).as_deref() == Some(wanted) {
                *best = smaller;
                told(best);
            } else {
                from += size;
            }
        }
        if size == 1 {
            return;
        }
        size = size.div_ceil(2);
    }
}
