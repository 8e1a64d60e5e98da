//! Scenario `low-water-marks`: leaders are deposed between the steps of a delivery, so that messages are repeated and come late.

use std::time::Duration;

use mainstay_base::{Prng, features};
use mainstay_sim_runtime::delays::{Places, Plan, Rule};

use crate::fault::outbox_mistakes::{Fate, OutboxMistakes};
use crate::fault::{Blow, Fault, Kind, delays};
use crate::shape::{Focus, Shape};
use crate::worker::Habits;

/// Faults begin within this time after the workflows have started.
const SPAN: Duration = Duration::from_secs(5);
/// The tasks whose races decide what a mark is computed from.
const LOADER: &str = "mainstay_node::leader::loader::run";
const DELIVERY_TASKS: [&str; 2] = [
    "mainstay_node::leader::outbox::drain",
    "mainstay_node::leader::outbox::run",
];
const PAGE_KNOB: &str = "leader cache: page of a scan";
/// With their small values a few messages make several batches, and several pages of a leader's load.
const SIZE_KNOBS: [&str; 4] = [
    "outbox: messages of a batch",
    "outbox: low-water marks of a batch",
    "outbox: bytes of a batch",
    PAGE_KNOB,
];

fn pick<T: Copy>(prng: &mut Prng, values: &[T]) -> T {
    values[prng.below(values.len() as u64) as usize]
}

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let nodes = pick(prng, &[1, 3, 3]);
    let mut shape = Shape {
        seed,
        shards: pick(prng, &[1, 2, 2]),
        latency: Duration::from_millis(pick(prng, &[1, 3, 15])),
        habits: Habits::default(),
        sole_focus: Some(Focus::LowWaterMarks),
        ..Shape::default()
    }
    .on(prng, nodes);

    // Before work was paced, only the outbox bounded the entries of a backfill. Such a run has no other work and no faults.
    if seed % 100 == 99 {
        shape.level = features::PACED_WORK - 1;
        return shape;
    }

    for knob in SIZE_KNOBS {
        // One beyond the last alternative is production's value.
        shape
            .chosen_knobs
            .insert(knob.into(), pick(prng, &[0, 1, 2, 2]));
    }
    shape
        .chosen_knobs
        .insert("apply: bytes of paced work of an entry".into(), 0);
    shape.faults = (0..1 + prng.below(2))
        .map(|_| draw_fault(prng, nodes))
        .collect();
    match prng.below(5) {
        0 | 1 => {}
        2 => shape.delays = Some(delays::draw(prng, 2 * SPAN)),
        3 => {
            let task = pick(prng, &DELIVERY_TASKS);
            shape.delays = Some(draw_late_task(prng, task));
        }
        _ => {
            // With one shard, the split of the run is of the senders' shard.
            shape.shards = 1;
            shape.delays = Some(draw_late_task(prng, LOADER));
            shape.chosen_knobs.insert(PAGE_KNOB.into(), 0);
        }
    }

    if prng.below(4) == 0 {
        shape.outbox_mistakes = Some(OutboxMistakes {
            from: Duration::ZERO,
            fate: Fate::Forgotten,
        });
        // With production's interval no check of the cache would find the message within the run.
        shape
            .chosen_knobs
            .insert("leader cache: interval of checks".into(), 0);
    }
    shape
}

fn draw_fault(prng: &mut Prng, nodes: usize) -> Fault {
    let crash = Fault::crash(prng, SPAN);
    let before_acknowledgement = Kind::aimed(prng, Kind::AT_ACKNOWLEDGEMENT);
    if nodes == 1 {
        let kind = pick(prng, &[crash.kind, before_acknowledgement, Kind::FullDisk]);
        return Fault { kind, ..crash };
    }

    // A leader that stands still comes back with a batch that its successor has delivered, and often passed with a mark.
    let stale_batch = Kind::Aimed(Kind::AT_DELIVERY, Blow::Stall);
    let node = prng.below(nodes as u64) as usize;
    let kinds = [
        stale_batch,
        stale_batch,
        before_acknowledgement,
        before_acknowledgement,
        Kind::LostAnswers(40),
        Kind::cutting_off(node),
        Kind::PlannedStop,
    ];
    let kind = pick(prng, &kinds);
    let longest_millis = if kind == stale_batch { 14_000 } else { 3_000 };
    Fault {
        kind,
        node,
        lasts: Duration::from_millis(1_000 + prng.below(longest_millis)),
        ..crash
    }
}

/// The tasks of one place are late whenever they are woken.
fn draw_late_task(prng: &mut Prng, place: &str) -> Plan {
    let longest = Duration::from_millis(pick(prng, &[100, 300]));
    Plan {
        until: 2 * SPAN,
        slow_places: Places::Named(vec![place.into()]),
        slow_task: Some(Rule {
            one_in: 1,
            shortest: longest / 10,
            longest,
        }),
        time_share: 1,
        burst: SPAN,
        ..Plan::default()
    }
}

/// The contract needs no work of its own. It joins half of the runs, since it reads an outbox after every batch of entries.
pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    if prng.below(2) == 0 {
        shape.focuses.push(Focus::LowWaterMarks);
    }
}
