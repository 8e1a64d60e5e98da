//! Compares each reading of a node's clock with the true time.
//!
//! That clock dates the entries of the groups that the node leads. It is watched on followers too, since any of them may
//! be elected at any moment.

use std::cell::RefCell;

use mainstay_base::mark::Fact;
use mainstay_runtime::Runtime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::oracle::contracts;
use crate::violation::{Invariant, violated};

/// How far the clocks of a shape are from the true time when they count as right, with a little to spare.
pub(super) const TOLERANCE_MS: i64 = 300;

/// How far ahead of the true time the servers may be, in milliseconds. Behind is negative.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub(super) least_ms: i64,
    pub(super) most_ms: i64,
}

impl Window {
    pub(super) const RIGHT: Self = Self::between(0, 0);

    pub(super) const fn between(least_ms: i64, most_ms: i64) -> Self {
        Self {
            least_ms: least_ms - TOLERANCE_MS,
            most_ms: most_ms + TOLERANCE_MS,
        }
    }

    /// A node that has just started goes on from the time in its logs, however long ago that was.
    pub(super) const fn up_to(most_ms: i64) -> Self {
        Self {
            least_ms: i64::MIN,
            most_ms,
        }
    }
}

struct Watch {
    /// The true time at the beginning of the run, in milliseconds since 1970.
    epoch_ms: i64,
    allowed: Window,
    /// Kept for [`check`], since a node would take a panic in apply for a bug of the engine.
    breach: Option<String>,
}

thread_local! {
    static WATCH: RefCell<Watch> = const {
        RefCell::new(Watch { epoch_ms: 0, allowed: Window::up_to(i64::MAX), breach: None })
    };
}

/// Must be called on a machine whose clock is right.
pub(super) fn begin() {
    let epoch_ms =
        SimRuntime::wall_clock().as_nanos() / 1_000_000 - trace::now().as_millis() as i64;
    WATCH.with_borrow_mut(|watch| watch.epoch_ms = epoch_ms);

    contracts::listen(|node, fact| {
        let Fact::Clock { ns } = fact else {
            return;
        };
        let ahead_ms = ns / 1_000_000 - true_time_ms();

        WATCH.with_borrow_mut(|watch| {
            let allowed = watch.allowed;
            if !(allowed.least_ms..=allowed.most_ms).contains(&ahead_ms) {
                watch.breach.get_or_insert_with(|| {
                    let at = trace::now();
                    format!("at {at:?} the time of node {node} is {ahead_ms} ms ahead, outside of {allowed:?}")
                });
            }
        });
    });
}

/// In milliseconds since 1970.
pub(super) fn true_time_ms() -> i64 {
    WATCH.with_borrow(|watch| watch.epoch_ms) + trace::now().as_millis() as i64
}

/// From now on, the time of every node must be in this window.
pub(super) fn allow(window: Window) {
    WATCH.with_borrow_mut(|watch| watch.allowed = window);
}

/// # Panics
/// If a node's time has left its window.
pub(super) fn check() {
    if let Some(breach) = WATCH.with_borrow_mut(|watch| watch.breach.take()) {
        violated(Invariant::WrongClocksAreOutvoted, breach);
    }
}
