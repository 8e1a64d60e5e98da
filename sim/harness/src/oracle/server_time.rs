//! Translates the times in histories into true time, by what the servers' clocks have shown. So oracles of time hold
//! after a clock jump.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use mainstay_sim_runtime::trace;

/// A clock that shows an earlier time has not been set since its node started.
const SET_FROM_NS: i64 = 1 << 58;

thread_local! {
    /// For each node, true times and what its clock showed.
    static READINGS: RefCell<BTreeMap<usize, Vec<(Duration, i64)>>> = RefCell::default();
}

/// Records what a node's clock shows now.
pub(super) fn note(node: usize, ns: i64) {
    if ns >= SET_FROM_NS {
        READINGS
            .with_borrow_mut(|by_node| by_node.entry(node).or_default().push((trace::now(), ns)));
    }
}

/// Returns the earliest true time at which any node's clock may have shown `ns`.
#[must_use]
pub fn earliest(ns: i64) -> Duration {
    READINGS.with_borrow(|by_node| {
        let of_node = |readings: &Vec<(Duration, i64)>| {
            let first = readings.iter().position(|(_, shown)| *shown >= ns)?;
            let (at, shown) = readings[first];
            let previous_reading = first
                .checked_sub(1)
                .map_or(Duration::ZERO, |before| readings[before].0);
            Some(at.saturating_sub(longest(shown - ns)).max(previous_reading))
        };
        by_node
            .values()
            .filter_map(of_node)
            .min()
            .unwrap_or_default()
    })
}

/// Returns the true time from which no node's clock has shown an earlier time than `ns`.
#[must_use]
pub fn latest(ns: i64) -> Duration {
    READINGS.with_borrow(|by_node| {
        let of_node = |readings: &Vec<(Duration, i64)>| {
            let last = readings.iter().rposition(|(_, shown)| *shown < ns)?;
            let (at, shown) = readings[last];
            let next_reading = readings.get(last + 1).map_or(Duration::MAX, |next| next.0);
            Some((at + longest(ns - shown)).min(next_reading))
        };
        by_node
            .values()
            .filter_map(of_node)
            .max()
            .unwrap_or_default()
    })
}

/// Returns the most true time that passes while a server's clock advances by `ns`. It runs at most a tenth slower.
fn longest(ns: i64) -> Duration {
    Duration::from_nanos(ns.unsigned_abs()) * 9 / 8
}
