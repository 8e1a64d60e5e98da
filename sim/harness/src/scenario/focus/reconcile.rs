//! Scenarios `reconcile`, `lost-relatives` and `expired-relatives`. Shards that a quorum loss has left at different points.
//!
//! `swarm` checks the same contract in each run that loses its majority (`scenario::lost_majority`).

use std::time::Duration;

use mainstay_base::Prng;
use mainstay_sim_runtime::Crash;

use crate::fault::{Fault, Kind};
use crate::shape::{Focus, PRODUCTION_VALUE, Purges, Shape};
use crate::worker::Habits;
use crate::workload::operation::{Action, Manner, Operation};
use crate::workload::tenants::Tenant;

/// Faults and tenants begin within this time from the first workflows on.
const SPAN: Duration = Duration::from_secs(2);

/// The survivors are cut out of logs of which nothing is purged. No flush comes by time, since a node that seems idle then
/// keeps only 256 KiB of each log.
const WHOLE_LOGS: Purges = Purges {
    every: Duration::from_hours(24),
    keep: 1 << 30,
    hold: 0,
};
/// Its small alternative would purge the logs all the same.
const KEPT_LOG_BYTES: &str = "log: bytes that are always kept";

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    // A single node writes the same logs as a cluster, at a third of the cost. Only a deposed leader needs others.
    let nodes = if prng.below(4) == 0 { 3 } else { 1 };
    let mut shape = Shape {
        seed,
        sole_focus: Some(Focus::Reconcile),
        shards: 2 + prng.below(2) as u32,
        // Clients are fast and disks are slow, so that a call can overtake a message between shards.
        latency: Duration::from_millis(2),
        disks: Some(Duration::from_millis(2)..Duration::from_millis(4 + prng.below(12))),
        knobs: (prng.next_u64(), [0, 0, 0, 20][prng.below(4) as usize]),
        habits: Habits {
            pollers: 2,
            ..Habits::default()
        },
        purges: Some(WHOLE_LOGS),
        ..Shape::default()
    }
    .on(prng, nodes);

    shape
        .chosen_knobs
        .insert(KEPT_LOG_BYTES.into(), PRODUCTION_VALUE);

    // A log may end amid the deletion of moved rows only if that takes several entries.
    shape.chosen_knobs.extend([
        (
            "split: rows dropped by an entry".into(),
            prng.below(3) as usize,
        ),
        (
            "split: time before moved rows are dropped".into(),
            PRODUCTION_VALUE,
        ),
    ]);

    // A leader that is cut off or dies leaves a log whose end was never committed.
    if nodes > 1 {
        let node = prng.below(nodes as u64) as usize;
        let kind = match prng.below(6) {
            0 => Kind::Crash(Crash::Process),
            _ => Kind::cutting_off(node),
        };
        shape.faults.push(Fault {
            node,
            kind,
            lasts: Duration::from_secs(3),
            ..Fault::crash(prng, SPAN)
        });
    }

    // Another cluster would be no part of the recovery.
    let nexus = Tenant::draw_nexus(prng, SPAN, false);
    if prng.below(5) == 0 && !nexus.has_partner() {
        shape.tenants.push(nexus);
    }
    shape
}

/// One calm node with two shards. The stories keep parents and schedules in one, and what they start in the other.
pub(in crate::scenario) fn draw_lost_relatives(prng: &mut Prng, seed: u64) -> Shape {
    let mut shape = Shape {
        seed,
        sole_focus: Some(Focus::LostRelatives),
        shards: 2,
        // A reset must be able to overtake the answer to the start of a child.
        latency: Duration::from_millis(1),
        disks: Some(Duration::from_millis(3)..Duration::from_millis(6 + prng.below(6))),
        purges: Some(WHOLE_LOGS),
        ..Shape::default()
    }
    .on(prng, 1);

    // The source of a split still has the moved rows when the stories end.
    shape.chosen_knobs.insert(
        "split: time before moved rows are dropped".into(),
        PRODUCTION_VALUE,
    );
    shape
}

/// The same cluster, for the stories with retention rules.
pub(in crate::scenario) fn draw_expired_relatives(prng: &mut Prng, seed: u64) -> Shape {
    Shape {
        sole_focus: Some(Focus::ExpiredRelatives),
        ..draw_lost_relatives(prng, seed)
    }
}

/// Schedules are at work when a run of `swarm` loses its majority, beside the parents and children that it has anyway.
pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    if !shape.loses_majority {
        return;
    }

    for number in 0..prng.below(3) {
        shape.operations.push(Operation {
            label: format!("late-{number}"),
            client: prng.below(shape.clients as u64) as usize,
            at: shape.healed_at() + Duration::from_millis(prng.below(3_000)),
            workflow: 0,
            action: Action::Schedule {
                interval: 1,
                count: 2 + prng.below(6),
                pause: None,
            },
            manner: Manner::Insist,
        });
    }
    shape.operations.sort_by_key(|operation| operation.at);
}
