//! Scenario `due-times`. Changes that move a due time, whose effect is then awaited.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::fault::{Fault, Kind};
use crate::models::Model;
use crate::models::cases::{CALM_AFTER, Topic};
use crate::shape::{Focus, PRODUCTION_VALUE, Shape};
use crate::worker::Habits;
use crate::workload::tenants::{self, Tenant};

/// One in so many runs of `swarm` has the cases of a topic, unless they are kept apart from one of its features.
const RUNS_OF_SWARM: u64 = 8;

/// With their small values a node refuses the calls of some dozen cases at once, and those would be given up.
const LOAD_SHEDDING_KNOBS: [&str; 3] = [
    "memory: budget of a node",
    "admission: initial window",
    "admission: bytes of queued calls",
];

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = idle_cluster(prng, seed, Focus::DueTimes);

    // A new leader must find the moved time in the rows. But it would also make up for one that missed the change, so this is rare.
    if prng.below(4) == 0 {
        let fault = Fault::on_the_way(prng, shape.clocks.len());
        let at = CALM_AFTER + Duration::from_millis(1_000 + prng.below(4_000));
        shape.faults.push(Fault { at, ..fault });
    }
    shape
}

/// A small cluster without the usual workers. Its store for histories lets namespaces have a retention of seconds.
pub(super) fn idle_cluster(prng: &mut Prng, seed: u64, focus: Focus) -> Shape {
    let nodes = if prng.below(3) == 0 { 3 } else { 1 };
    let shape = Shape {
        seed,
        shards: 1 + prng.below(3) as u32,
        latency: Duration::from_millis(1 + prng.below(10)),
        knobs: (prng.next_u64(), 50 * prng.below(2)),
        chosen_knobs: LOAD_SHEDDING_KNOBS
            .map(|knob| (knob.into(), PRODUCTION_VALUE))
            .into(),
        habits: Habits::default(),
        has_archival: true,
        sole_focus: Some(focus),
        ..Shape::default()
    };
    shape.on(prng, nodes)
}

pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    // By a clock that jumps, anything may be early or late.
    let has_jump = shape
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, Kind::ClockJump(_)));
    if !has_jump {
        add_cases(shape, prng, span, Topic::DueTimes);
    }
}

/// Adds the tenant of a topic to some runs.
pub(super) fn add_cases(shape: &mut Shape, prng: &mut Prng, span: Duration, topic: Topic) {
    // Like the models, cases know the newest behaviour, and count attempts.
    if shape.level != features::NEWEST || shape.has_chaos || prng.below(RUNS_OF_SWARM) != 0 {
        return;
    }

    // Amid faults a case demands little, so most wait for the calm after them. By then another cluster may have taken over.
    let is_replaced = shape.loses_majority || shape.promotes;
    let at = if is_replaced || prng.below(3) == 0 {
        Duration::from_micros(prng.below(span.as_micros() as u64))
    } else {
        shape.healed_at().max(span) + CALM_AFTER
    };
    // A case has only seconds for the calls before its wait, which delays of tasks could use up in a calm cluster.
    let delays_end = shape
        .delays
        .as_ref()
        .map(|plan| plan.until + Duration::from_secs(1));

    shape.tenants.push(Tenant {
        at: at.max(delays_end.unwrap_or_default()),
        kind: tenants::Kind::Model(Model::Cases(topic)),
    });
}
