//! Scenario `due-decisions`. Calm runs in which a policy must make a decision.
//!
//! Each run has the settings for one family of policies, and `play/focus/due_decisions` plays those that its shape allows.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::fault::Kind;
use crate::shape::{Autoscaling, Focus, Purges, Shape};

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let nodes = [1, 3][prng.below(2) as usize];
    let calm = Shape {
        seed,
        shards: 3,
        latency: Duration::from_millis(1 + prng.below(4)),
        sole_focus: Some(Focus::DueDecisions),
        ..Shape::default()
    };
    let no_trigger = Autoscaling {
        delay: Duration::from_secs(2 + prng.below(4)),
        shard_bytes_max: u64::MAX,
        shards_max: calm.shards + 1,
        entry_cost: Duration::ZERO,
    };
    let entry_cost = Duration::from_millis(40 + prng.below(40));
    let purges = Purges {
        every: Duration::from_millis(500 + prng.below(4_000)),
        keep: prng.below(10),
        hold: prng.below(60),
    };

    // By the seed, so that any nine consecutive seeds have all policies.
    let mut shape = calm.on(prng, nodes);
    match seed % 9 {
        0 => {
            shape.autoscaling = Some(Autoscaling {
                shard_bytes_max: (20 + prng.below(60)) << 10,
                ..no_trigger
            });
        }
        1 => {
            shape.autoscaling = Some(Autoscaling {
                entry_cost,
                ..no_trigger
            });
        }
        2 => {
            // Each node leads two shards, and none can be split.
            shape = shape.on(prng, 3);
            shape.shards = 6;
            shape.autoscaling = Some(Autoscaling {
                entry_cost,
                shards_max: shape.shards,
                ..no_trigger
            });
        }
        3 => shape.archives = true,
        4 => {
            // Of five nodes, none has replicas of all shards.
            let nodes = [3, 5][prng.below(2) as usize];
            shape = shape.on(prng, nodes);
            shape.backups = Some(Duration::ZERO);
        }
        5 => shape.purges = Some(purges),
        6 => {
            let knob = "flush: applied bytes that cause one";
            shape.chosen_knobs.insert(knob.into(), 0);
            shape.purges = Some(Purges {
                every: Duration::from_secs(600),
                ..purges
            });
        }
        7 => {
            shape = shape.on(prng, 3);
            let knob = "matching: tasks a second for a lease";
            shape.chosen_knobs.insert(knob.into(), 0);
        }
        _ => {}
    }
    shape
}

pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    // Chaos delays tasks on purpose, and earlier levels dispatch in other ways.
    let dispatches_as_usual = shape.level == features::NEWEST && !shape.has_chaos;
    // These faults never end, so the cluster is not calm after its recovery.
    let is_clock_wrong = shape
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, Kind::ClockJump(_)));
    let becomes_calm = shape.loss == 0 && !is_clock_wrong;

    if dispatches_as_usual && becomes_calm && prng.below(6) == 0 {
        shape.focuses.push(Focus::DueDecisions);
    }
}
