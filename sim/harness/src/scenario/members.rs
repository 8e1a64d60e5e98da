//! Faults that `swarm` ties to what the members of a cluster are doing, since times that are drawn apart rarely meet.

use std::time::Duration;

use mainstay_base::Prng;
use mainstay_sim_runtime::Crash;

use crate::fault::{Fault, Kind};
use crate::shape::{Purges, Shape};

/// Founders need about so many packets, one after the other, to form their cluster.
const FOUNDING_PACKETS: u32 = 8;

/// A crash of any founder within a time.
fn crash(shape: &Shape, prng: &mut Prng, within: Duration) -> Fault {
    let founders = shape.clocks.len() - shape.joiners;
    Fault {
        node: prng.below(founders as u64) as usize,
        ..Fault::crash(prng, within)
    }
}

/// A founder dies while the cluster forms.
pub(super) fn disturb_founding(shape: &mut Shape, prng: &mut Prng) {
    shape
        .faults
        .push(crash(shape, prng, shape.latency * FOUNDING_PACKETS));
}

/// A node is drained, and restarted before it is resumed.
pub(super) fn add_maintenance(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    let crash = crash(shape, prng, span / 2);
    let kind = [Kind::PlannedStop, Kind::NewAddress, crash.kind][prng.below(3) as usize];
    let at = crash.at + Duration::from_millis(prng.below(4_000));
    shape.faults.extend([
        Fault {
            kind: Kind::Drain,
            ..crash
        },
        Fault { at, kind, ..crash },
    ]);
}

/// A node's disk is slower than the writers, while the others purge their logs as soon as they can. It may lose power
/// meanwhile, when it knows of commits that its own log has not synced.
pub(super) fn add_slow_follower(shape: &mut Shape, prng: &mut Prng, span: Duration) {
    shape.purges = Some(Purges {
        every: Duration::from_millis(500),
        keep: 0,
        hold: prng.below(4),
    });
    let stall = Fault {
        kind: Kind::StalledDisk,
        lasts: span / 2,
        ..crash(shape, prng, span / 2)
    };
    let outage = Fault::crash(prng, stall.lasts);
    let outage = Fault {
        at: stall.at + outage.at,
        node: stall.node,
        kind: Kind::Crash(Crash::Power),
        ..outage
    };
    shape.faults.push(stall);
    shape.faults.extend((prng.below(2) == 0).then_some(outage));
}

/// Strikes in the middle of some of the changes of members that the shape has.
pub(super) fn disturb_changes(shape: &mut Shape, prng: &mut Prng) {
    let first = |is_it: fn(Kind) -> bool| {
        shape
            .faults
            .iter()
            .filter(|it| is_it(it.kind))
            .min_by_key(|it| it.at)
            .copied()
    };
    let change = first(|kind| {
        matches!(
            kind,
            Kind::Join | Kind::LostDisk | Kind::FailingDisk(_) | Kind::Remove | Kind::Move(_)
        )
    });
    let damage = first(|kind| matches!(kind, Kind::FailingDisk(_)));
    let kinds = [
        (change, Kind::aimed(prng, Kind::AT_NEW_REPLICAS)),
        (change, Kind::aimed_at_first(prng, Kind::AT_NEW_VOTERS)),
        (damage, Kind::aimed(prng, Kind::AT_QUARANTINE)),
    ];
    for (cause, kind) in kinds {
        if let Some(cause) = cause.filter(|_| prng.below(2) == 0) {
            shape.faults.push(Fault {
                at: cause.at,
                kind,
                ..Fault::crash(prng, cause.lasts)
            });
        }
    }
}
