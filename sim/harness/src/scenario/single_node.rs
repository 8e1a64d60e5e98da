//! The general scenarios on one node. [`Scenario`](super::Scenario) describes each.

use std::time::Duration;

use mainstay_base::Prng;

use crate::fault::{Fault, Kind};
use crate::shape::Shape;
use crate::workload::operation::{Action, Manner, Operation};
use crate::workload::tenants::Tenant;

pub(super) fn smallest(prng: &mut Prng, seed: u64) -> Shape {
    let plan = "a300f0;t2000!c".parse();
    let action = plan.map(|plan| Action::Start {
        plan,
        conflict: Default::default(),
        reuse: Default::default(),
        signal: false,
        follow: Default::default(),
    });
    let start = |action| Operation {
        label: "op-0".into(),
        client: 0,
        at: Duration::ZERO,
        workflow: 0,
        action,
        manner: Manner::Insist,
    };
    let faults = vec![Fault::crash(prng, Duration::from_millis(2500))];
    Shape {
        seed,
        operations: action.into_iter().map(start).collect(),
        faults,
        ..Shape::default()
    }
}

pub(super) fn calm(prng: &mut Prng, seed: u64) -> Shape {
    Shape::of(prng, seed, Duration::from_secs(12))
}

pub(super) fn crashes(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = Shape::of(prng, seed, Duration::from_secs(12));
    shape.faults = (0..1 + prng.below(5))
        .map(|_| Fault::crash(prng, Duration::from_secs(12)))
        .collect();
    shape.faults.sort_by_key(|fault| fault.at);
    shape
}

pub(super) fn faults(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = Shape::of(prng, seed, Duration::from_secs(15));
    let count = 1 + prng.below(7);
    shape.faults = Fault::draw(prng, count, shape.clocks.len(), Duration::from_secs(15));
    shape
}

pub(super) fn long(prng: &mut Prng, seed: u64) -> Shape {
    let span = Duration::from_secs(150);
    let mut shape = Shape::of(prng, seed, span);
    let count = 1 + prng.below(15);
    shape.faults = Fault::draw(prng, count, shape.clocks.len(), span);
    shape.purge(prng);
    shape
}

pub(super) fn damage(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = Shape::of(prng, seed, Duration::from_secs(15));
    let count = 1 + prng.below(3);
    shape.faults = Fault::draw(prng, count, shape.clocks.len(), Duration::from_secs(10));
    let at = Duration::from_micros(prng.below(12_000_000));
    let kind = if prng.below(2) == 0 {
        Kind::DamagedLog
    } else {
        Kind::DamagedState
    };
    let damage = Fault {
        at,
        lasts: Duration::from_millis(1),
        node: 0,
        kind,
    };
    // A crash behind it: what is damaged is read at a start.
    let after = Fault {
        at: at + Duration::from_millis(prng.below(2000)),
        ..Fault::crash(prng, at.max(Duration::from_secs(1)))
    };
    shape.faults.extend([damage, after]);
    shape.faults.sort_by_key(|fault| fault.at);
    shape.beyond = true;
    shape
}

pub(super) fn invalid_fields(_: &mut Prng, seed: u64) -> Shape {
    Shape {
        seed,
        shards: 1,
        tenants: Tenant::invalid_fields(),
        ..Shape::default()
    }
}
