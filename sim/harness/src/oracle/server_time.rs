//! Translates the times in histories into true time, by what the servers' clocks have shown. So oracles of time hold after a clock jump.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_sim_runtime::trace;

/// A clock that shows less has not been set since its node started.
const SET_FROM_NS: i64 = 1 << 58;

thread_local! {
    /// For each node, true times and what its clock showed.
    static READINGS: RefCell<BTreeMap<usize, Vec<(Duration, i64)>>> = RefCell::default();
}

pub(super) fn note(node: usize, ns: i64) {
    if ns >= SET_FROM_NS {
        READINGS.with_borrow_mut(|all| all.entry(node).or_default().push((trace::now(), ns)));
    }
}

/// No clock showed this time before then.
#[must_use]
pub fn earliest(ns: i64) -> Duration {
    READINGS.with_borrow(|all| {
        let of_node = |readings: &Vec<(Duration, i64)>| {
            let first = readings.iter().position(|(_, shown)| *shown >= ns)?;
            let (at, shown) = readings[first];
            Some(
                at.saturating_sub(longest(shown - ns)).max(
                    first
                        .checked_sub(1)
                        .map_or(Duration::ZERO, |before| readings[before].0),
                ),
            )
        };
        all.values().filter_map(of_node).min().unwrap_or_default()
    })
}

/// From then on, no clock showed an earlier time.
#[must_use]
pub fn latest(ns: i64) -> Duration {
    READINGS.with_borrow(|all| {
        let of_node = |readings: &Vec<(Duration, i64)>| {
            let last = readings.iter().rposition(|(_, shown)| *shown < ns)?;
            let (at, shown) = readings[last];
            Some(
                (at + longest(ns - shown))
                    .min(readings.get(last + 1).map_or(Duration::MAX, |next| next.0)),
            )
        };
        all.values().filter_map(of_node).max().unwrap_or_default()
    })
}

/// A server's clock runs at most a tenth slower.
fn longest(ns: i64) -> Duration {
    Duration::from_nanos(ns.unsigned_abs()) * 9 / 8
}
