//! CPU saturation, detected by scheduling lag: how late a sleeping task wakes up
//! ([`crate::upkeep::scheduling_lag`]).
//!
//! The latency of a node's own commands does not show it. That includes the disk, and in a cluster it leaves out the
//! node's work as a follower: there even a lone command is slow, and the node would take that for its unloaded latency.

use mainstay_base::{Duration, Knob};

/// Timers count in milliseconds, so on an idle machine a task is up to two of them late.
const LATE_FROM: Knob<Duration> =
    Knob::new("state admission lag: late from", Duration::from_millis(3), &[Duration::from_millis(4)]);
/// The CPU is saturated if this fraction of about so many recent wake-ups was late. How late does not count: one stall
/// is not saturation.
const SATURATED_FROM: f64 = 0.25;
const LAST_WAKE_UPS: f64 = 32.0;

/// The moving average of the fraction of late wake-ups.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    late_fraction: f64,
}

impl Lag {
    /// Records that a task ran this long after it was due.
    pub(crate) fn record(&mut self, after: Duration) {
        self.late_fraction += (f64::from(after >= LATE_FROM.get()) - self.late_fraction) / LAST_WAKE_UPS;
    }

    pub(crate) fn is_cpu_saturated(self) -> bool {
        self.late_fraction >= SATURATED_FROM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_cpu_is_saturated_while_many_wake_ups_are_late() {
        let mut lag = Lag::default();
        let mut after = |times: usize, late_ms: &[i64]| {
            late_ms.repeat(times).into_iter().for_each(|ms| lag.record(Duration::from_millis(ms)));
            lag.is_cpu_saturated()
        };
        assert!(!after(100, &[1, 2]));
        assert!(!after(3, &[2_000]), "the machine has stalled");
        assert!(after(20, &[1, 4]));
        assert!(!after(30, &[1]));
    }
}
