//! The retention clock: the time by which data may be deleted. It is the log's time, unless there is reason to doubt that.
//!
//! The log's time cannot go back, so it stays ahead after a wrong clock is corrected. Deleting follows the corrected clock instead.

use std::sync::Mutex;

use mainstay_base::sometimes;
use mainstay_runtime::{Instant, Runtime};
use tokio::sync::Notify;

use super::AHEAD_MAX_NS;
use super::jumps::{ClockHistory, ClockStep, RETENTION_GRACE};
use crate::lock;

/// The retention clock of a node.
pub(crate) struct RetentionClock<R: Runtime> {
    /// The history of the clock, and the instant of its last reading.
    history: Mutex<(ClockHistory, R::Instant)>,
    /// Notified when the clock has jumped, which the next start must know.
    pub(crate) must_save: Notify,
}

impl<R: Runtime> RetentionClock<R> {
    pub(crate) fn new(history: ClockHistory) -> Self {
        Self {
            history: Mutex::new((history, R::Instant::now())),
            must_save: Notify::new(),
        }
    }

    /// Records a reading, and returns the time by which data may be deleted.
    ///
    /// `log_ns` is the log's time, and `clock_ns` that of the wall clock or the cluster. For `is_unverified`, see
    /// [`ClockHistory::observe`].
    pub(crate) fn time(
        &self,
        log_ns: i64,
        clock_ns: i64,
        is_unverified: impl FnOnce() -> bool,
    ) -> i64 {
        let (history, last) = &mut *lock(&self.history);
        let now = R::Instant::now();
        let elapsed = now.saturating_duration_since(std::mem::replace(last, now));
        let step = history.observe(clock_ns, elapsed, is_unverified);

        if let ClockStep::Forward(ns) = step {
            sometimes!("clock: forward jump pauses retention");
            tracing::warn!(
                component = "clock",
                "the clock is {} minutes past its last reading: the node was off, or the clock is wrong. Timers that are due fire, and \
                 retention is paused for {} hours of uptime",
                ns / 60_000_000_000,
                RETENTION_GRACE.as_secs() / 3_600
            );
        }
        if step != ClockStep::Normal {
            self.must_save.notify_one();
        }

        // The log's time counts, unless it is too far ahead of the time that is known to have passed. That is the
        // reading before the earliest jump that is still in its grace period, or else `clock_ns`.
        let trusted_ns = history.trusted_ns();
        if log_ns.saturating_sub(trusted_ns) > AHEAD_MAX_NS {
            trusted_ns
        } else {
            log_ns
        }
    }

    /// A copy of the history, for saving it.
    pub(crate) fn history(&self) -> ClockHistory {
        lock(&self.history).0.clone()
    }
}
