//! The harness's side of [scheduling delays](mainstay_sim_runtime::delays): how they are drawn, what an apply costs, and
//! what oracles of time allow for them.
//!
//! A delay is no fault of the [timeline](super::timeline), so it suspends no bound. An oracle measures with
//! [`undelayed`] instead, which leaves out exactly the time in which a task was being delayed.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;

use mainstay_base::Prng;
use mainstay_base::mark::Fact;
use mainstay_sim_runtime::delays::{self, DELAY_MAX, Places, Plan, Rule};

/// The name under which [`recent`](super::recent) reports delays.
pub const NAME: &str = "delays";

/// A heartbeat interval. With less delay than this, no follower misses its leader.
const DISTURBING_FROM: Duration = Duration::from_millis(200);

thread_local! {
    /// The last entry that each node has applied in each group.
    static APPLIED: RefCell<BTreeMap<(usize, u32), u64>> = RefCell::default();
}

fn pick<T: Copy>(prng: &mut Prng, values: &[T]) -> T {
    values[prng.below(values.len() as u64) as usize]
}

/// Draws delays that end at this time. Each of the three kinds is absent in some plans.
pub(crate) fn draw(prng: &mut Prng, until: Duration) -> Plan {
    // The longer the delays of any task are, the rarer they must be, or the cluster would do nothing but elect leaders.
    let any_task = pick(
        prng,
        &[
            None,
            Some((3, Duration::from_millis(1))),
            Some((30, Duration::from_millis(30))),
            Some((300, DELAY_MAX)),
        ],
    );
    let any_task = any_task.map(|(one_in, longest)| Rule {
        one_in,
        shortest: Duration::from_micros(1),
        longest,
    });

    let slow_places = Places::Drawn {
        seed: prng.next_u64(),
        one_in: pick(prng, &[2, 3, 10]),
    };
    let longest = pick(
        prng,
        &[DELAY_MAX / 10, DELAY_MAX / 10, DELAY_MAX / 3, DELAY_MAX],
    );
    let slow_task = Rule {
        one_in: pick(prng, &[1, 1, 1, 4]),
        shortest: longest / pick(prng, &[4, 4, 8, 1_000]),
        longest,
    };
    let has_slow_places = any_task.is_none() || prng.below(4) != 0;

    Plan {
        until,
        any_task,
        slow_places,
        slow_task: has_slow_places.then_some(slow_task),
        time_share: pick(prng, &[2, 5, 5]),
        burst: (longest * 10).min(3 * DELAY_MAX),
        row_time: Duration::from_micros(pick(prng, &[0, 2, 20, 200])),
    }
}

/// Charges the task that applies entries for each of them, and for each message in them. The simulated disk cannot do
/// that, since the rows of an apply mostly stay in the node's caches.
pub(crate) fn charge_apply(node: usize, fact: &Fact<'_>) {
    match *fact {
        Fact::Applied { group, index } => {
            let before = APPLIED.with_borrow_mut(|applied| applied.insert((node, group), index));
            let entries = before.map_or(1, |before| index.saturating_sub(before));
            delays::charge_rows(entries.max(1));
        }
        Fact::Delivered { .. } | Fact::Acknowledged { .. } => delays::charge_rows(1),
        _ => {}
    }
}

/// Returns the length of a span, less the time in which any task was being delayed.
#[must_use]
pub fn undelayed(span: Range<Duration>) -> Duration {
    let length = span.end.saturating_sub(span.start);
    length.saturating_sub(delays::injected(span))
}

/// Whether tasks were delayed so much since then that a leader may have changed, with all that follows from it.
pub(super) fn may_have_disturbed_since(time: Duration) -> bool {
    delays::injected(time..Duration::MAX) >= DISTURBING_FROM
}
