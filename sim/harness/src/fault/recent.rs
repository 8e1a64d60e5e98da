//! When each kind of fault was last active, for the checks that clients make of every error.
//!
//! Unlike the [timeline](super::timeline), it also has faults that must not cost availability, and the harness's own crashes.

use std::cell::RefCell;
use std::time::Duration;

use mainstay_sim_runtime::trace;

thread_local! {
    /// The name and the end of each. Empty in tests that inject their own faults.
    static FAULTS: RefCell<Vec<(&'static str, Duration)>> = const { RefCell::new(Vec::new()) };
}

/// An active fault. It ends when this is dropped.
#[must_use]
pub struct Disturbance(usize);

impl Drop for Disturbance {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            FAULTS.with_borrow_mut(|faults| faults[self.0].1 = trace::now());
        }
    }
}

/// All faults of this run will be noted here.
pub fn watch() {
    drop(begin("boot"));
}

/// A fault begins.
pub fn begin(name: &'static str) -> Disturbance {
    FAULTS.with_borrow_mut(|faults| {
        faults.push((name, Duration::MAX));
        Disturbance(faults.len() - 1)
    })
}

/// Whether a fault that counts may have been active at or after this time.
pub fn any_since(time: Duration, counts: impl Fn(&str) -> bool) -> bool {
    FAULTS.with_borrow(|faults| {
        faults.is_empty()
            || faults
                .iter()
                .any(|(name, end)| *end >= time && counts(name))
    })
}

/// How many faults that count were active at or after this time.
pub fn count_since(time: Duration, counts: impl Fn(&str) -> bool) -> usize {
    FAULTS.with_borrow(|faults| {
        faults
            .iter()
            .filter(|(name, end)| *end >= time && counts(name))
            .count()
    })
}
