//! Scenario `stale-caches`. Metadata that is deleted and made again while a node is away.

use std::time::Duration;

use mainstay_base::{Prng, features};

use crate::fault::Kind;
use crate::shape::{Focus, Purges, Shape};

pub(in crate::scenario) fn draw_shape(prng: &mut Prng, seed: u64) -> Shape {
    let joiners = usize::from(prng.below(4) == 0);
    let purges = Purges {
        every: Duration::from_millis(500 + prng.below(2_000)),
        keep: prng.below(5),
        hold: prng.below(5),
    };
    let shape = Shape {
        seed,
        shards: 1 + prng.below(2) as u32,
        joiners,
        knobs: (prng.next_u64(), [0, 20, 50][prng.below(3) as usize]),
        purges: Some(purges),
        // Only a cluster with an archive can be fenced.
        archives: prng.below(4) == 0,
        sole_focus: Some(Focus::StaleCaches),
        ..Shape::default()
    };
    shape.on(prng, 3 + joiners)
}

pub(super) fn join_swarm(shape: &mut Shape, prng: &mut Prng, _span: Duration) {
    // Otherwise the log stays for longer than a run lasts, and no node needs a snapshot.
    let purges_soon = shape.purges.is_some() && !shape.archives;
    // Earlier levels lack some kinds of metadata, and chaos refuses calls at random.
    let has_all_metadata = shape.level == features::NEWEST && !shape.has_chaos;
    // The end of a rotated secret and the age of a poller go by the clocks.
    let is_clock_wrong = shape
        .faults
        .iter()
        .any(|fault| matches!(fault.kind, Kind::ClockJump(_)));

    if purges_soon && has_all_metadata && !is_clock_wrong && prng.below(5) == 0 {
        shape.focuses.push(Focus::StaleCaches);
    }
}
