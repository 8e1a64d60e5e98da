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
use mainstay_sim_runtime::{marks, trace};

use super::recent;

/// The name under which [`recent`](super::recent) reports a change of leader that came after delays.
pub const LATE_LEADER: &str = "late-leader";

/// The shortest election timeout. With less delay than this, no follower gives up on its leader.
const COSTS_LEADERSHIP_FROM: Duration = Duration::from_millis(400);
/// An election, or a transfer of leadership that fails, takes no longer.
const ELECTION_TAKES: Duration = Duration::from_secs(3);

/// With this share of its time, a busy task is hardly slowed down once its burst is used up.
const SMALL_SHARE: u32 = 200;

thread_local! {
    /// The last entry that each node has applied in each group.
    static APPLIED: RefCell<BTreeMap<(usize, u32), u64>> = RefCell::default();
}

fn pick<T: Copy>(prng: &mut Prng, values: &[T]) -> T {
    values[prng.below(values.len() as u64) as usize]
}

/// Draws delays that end at this time.
///
/// A race needs contrast: one task is late while the others go on at full speed. If many busy tasks are slow, the whole
/// cluster is, and little changes its order. So two of the three kinds of plans give busy tasks hardly any delay.
pub(crate) fn draw(prng: &mut Prng, until: Duration) -> Plan {
    let draw_kind = pick(prng, &[draw_outliers, draw_late_background, draw_mixture]);
    Plan {
        until,
        row_time: Duration::from_micros(pick(prng, &[0, 2, 20, 200])),
        ..draw_kind(prng)
    }
}

/// Now and then any task loses its core for as long as several calls take. That mostly hits the tasks of requests,
/// since each of them has a token bucket of its own.
fn draw_outliers(prng: &mut Prng) -> Plan {
    let longest = pick(prng, &[DELAY_MAX / 3, DELAY_MAX / 3, DELAY_MAX]);
    Plan {
        any_task: Some(Rule {
            one_in: pick(prng, &[8, 16, 40]),
            shortest: longest / 16,
            longest,
        }),
        time_share: SMALL_SHARE,
        burst: longest,
        ..Plan::default()
    }
}

/// Half of the long-lived tasks are late whenever they are woken. Busy ones soon use up their bursts, which leaves
/// those that wait for rare events.
fn draw_late_background(prng: &mut Prng) -> Plan {
    let longest = pick(prng, &[DELAY_MAX / 10, DELAY_MAX / 5]);
    Plan {
        slow_places: Places::Drawn {
            seed: prng.next_u64(),
            one_in: 2,
        },
        slow_task: Some(Rule {
            one_in: 1,
            shortest: longest / 4,
            longest,
        }),
        slow_from_age: Duration::from_secs(1),
        time_share: SMALL_SHARE,
        burst: longest * 10,
        ..Plan::default()
    }
}

/// A few places are slow, however busy they are, and any task may have delays from a microsecond on.
fn draw_mixture(prng: &mut Prng) -> Plan {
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
    let longest = pick(prng, &[DELAY_MAX / 10, DELAY_MAX / 3, DELAY_MAX]);

    Plan {
        any_task: any_task.map(|(one_in, longest)| Rule {
            one_in,
            shortest: Duration::from_micros(1),
            longest,
        }),
        slow_places: Places::Drawn {
            seed: prng.next_u64(),
            one_in: pick(prng, &[6, 12]),
        },
        slow_task: Some(Rule {
            one_in: pick(prng, &[1, 1, 4]),
            shortest: longest / pick(prng, &[4, 8, 1_000]),
            longest,
        }),
        time_share: pick(prng, &[2, 5, 20]),
        burst: (longest * 10).min(3 * DELAY_MAX),
        ..Plan::default()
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

/// Notes each change of leader that delays can explain as a fault, since it drops calls and reorders tasks as a crash
/// does. Delays that depose no leader excuse nothing but their own time.
pub(crate) fn watch_elections() {
    marks::break_at("election: became leader", |_| {
        let before = trace::now().saturating_sub(ELECTION_TAKES)..trace::now();
        if delays::injected(before) >= COSTS_LEADERSHIP_FROM {
            drop(recent::begin(LATE_LEADER));
        }
        false
    });
}
