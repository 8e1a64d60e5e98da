//! Scenario `splits`. A shard that is split amid writes.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::fault::delays;
use crate::shape::{Focus, Purges, Shape, WrongRow};
use crate::workload::operation::Action;

/// The knobs of splits, each with the number of its alternatives. A small shard needs them to have second pages.
const KNOBS: [(&str, u64); 11] = [
    ("split: rows compared at once", 2),
    ("split: bytes copied at once", 2),
    ("split: rows scanned by a drop", 2),
    ("split: rows dropped by an entry", 2),
    ("split: rows left when slots are frozen", 2),
    ("split: bytes of changed keys", 1),
    ("split: rows of a scan between checks", 1),
    ("split: timeout of the freeze", 1),
    ("split: backoff of requests for a digest", 1),
    (
        "split: timeout of the comparison of the source's replicas",
        1,
    ),
    ("outbox: bytes of a batch", 2),
];
/// Tasks are delayed during the first split, and mostly during the beginning of the second one.
const DELAYS_END: Duration = Duration::from_secs(30);

fn pick<T: Copy>(prng: &mut Prng, values: &[T]) -> T {
    values[prng.below(values.len() as u64) as usize]
}

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    // With two nodes, half of the voters are no majority. With four, one has no replica of a shard.
    let nodes = pick(prng, &[1, 1, 2, 3, 3, 3, 3, 3, 3, 3, 3, 3, 4]);
    let mut shape = Shape {
        seed,
        shards: pick(prng, &[1, 1, 1, 2, 3]),
        latency: Duration::from_millis(pick(prng, &[1, 1, 3, 10])),
        sole_focus: Some(Focus::Splits),
        ..Shape::default()
    }
    .on(prng, nodes);

    // Without an abort, a split that cannot go on stays frozen for good.
    if prng.below(4) == 0 {
        shape.level = features::ABORTABLE_SPLITS - 1;
    }
    for (knob, alternatives) in KNOBS {
        if prng.below(2) == 0 {
            let alternative = prng.below(alternatives) as usize;
            shape.chosen_knobs.insert(knob.into(), alternative);
        }
    }
    if prng.below(5) == 0 {
        shape.delays = Some(delays::draw(prng, DELAYS_END));
    }

    // A snapshot could give a wrong row to a majority, so a run has either.
    if nodes == 2 && shape.level >= features::VERIFIED_SPLITS {
        shape.wrong_row = Some(WrongRow::InLeader);
    } else if nodes == 3 && prng.below(3) == 0 {
        shape.wrong_row = Some(draw_wrong_row(prng, shape.level));
    } else if nodes > 1 && prng.below(3) == 0 {
        shape.purges = Some(Purges {
            every: Duration::from_millis(200 + prng.below(800)),
            keep: 0,
            hold: 0,
        });
    }
    shape
}

fn draw_wrong_row(prng: &mut Prng, level: u32) -> WrongRow {
    if level < features::VERIFIED_SPLITS {
        // The copy is compared with the leader's replica alone.
        return WrongRow::Untracked;
    }

    let wrong_rows = [
        WrongRow::InLeader,
        WrongRow::InLeader,
        WrongRow::InFollower,
        WrongRow::InFollower,
        WrongRow::InFollowerOfLostLeader,
        WrongRow::InCopyOfLostLeader,
        WrongRow::Untracked,
    ];
    pick(prng, &wrong_rows)
}

/// Each run in which an operator or the autoscaler may split a shard has the contract. It costs little.
pub(super) fn join_swarm(shape: &mut Shape, _prng: &mut Prng, _span: Duration) {
    let mut actions = shape.operations.iter().map(|operation| &operation.action);
    let may_split = actions.any(|action| matches!(action, Action::Split { .. }))
        || shape.tenants.iter().any(|tenant| tenant.sends_messages())
        || shape.autoscaling.is_some()
        || shape.wrong_row.is_some();

    // The contract takes what a replica has applied for lasting, which it is not if more is damaged than the server bears.
    if may_split && !shape.beyond {
        shape.focuses.push(Focus::Splits);
    }
}
