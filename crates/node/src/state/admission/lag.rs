//! CPU saturation, detected by scheduling lag: how late a sleeping task wakes up
//! ([`crate::upkeep::scheduling_lag`]).
//!
//! The latency of a node's own commands does not show it. That includes the disk, and in a cluster it leaves out the
//! node's work as a follower: there even a lone command is slow, and the node would take that for its unloaded latency.

use mainstay_base::{Duration, Knob};
use mainstay_consensus::CpuLoad;

/// The lag from which a wake-up is late. Timers count in milliseconds, so on an idle machine a task lags by up to two.
const LATE_FROM: Knob<Duration> = Knob::new(
    "state admission lag: late from",
    Duration::from_millis(3),
    &[Duration::from_millis(4)],
);
/// The CPU is saturated from this fraction of late wake-ups. How late they are does not count: one stall is not saturation.
const SATURATED_FROM: f64 = 0.25;
/// About how many wake-ups the moving average of that fraction covers.
const LAST_WAKE_UPS: f64 = 32.0;
/// The lag from which a wake-up is delayed: it has waited for a CPU at all. Batching goes by the fraction of those, over a longer
/// time, and so begins long before load is shed.
const DELAYED_FROM: Knob<Duration> = Knob::new(
    "state admission lag: delayed from",
    Duration::from_millis(2),
    &[Duration::from_millis(3)],
);
/// The fractions of delayed wake-ups from which the CPU is busy, and contended. With a lone client it is below 0.02.
const BUSY_FROM: f64 = 0.06;
const CONTENDED_FROM: f64 = 0.18;

/// The moving averages of the fractions of late and of delayed wake-ups.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Lag {
    late_fraction: f64,
    delayed_fraction: f64,
}

impl Lag {
    /// Records that a task ran this long after it was due.
    pub(crate) fn record(&mut self, after: Duration) {
        let is_late = after >= LATE_FROM.get();
        self.late_fraction += (f64::from(is_late) - self.late_fraction) / LAST_WAKE_UPS;

        let is_delayed = after >= DELAYED_FROM.get();
        self.delayed_fraction +=
            (f64::from(is_delayed) - self.delayed_fraction) / (3.0 * LAST_WAKE_UPS);
    }

    pub(crate) fn cpu_load(self) -> CpuLoad {
        match self.delayed_fraction {
            CONTENDED_FROM.. => CpuLoad::Contended,
            BUSY_FROM.. => CpuLoad::Busy,
            _ => CpuLoad::Light,
        }
    }

    pub(crate) fn is_cpu_saturated(self) -> bool {
        self.late_fraction >= SATURATED_FROM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_load_rises_before_saturation() {
        let mut lag = Lag::default();
        let loads = [100, 10, 3, 100].map(|one_in| {
            (0..600).for_each(|number| {
                lag.record(Duration::from_millis(if number % one_in == 0 {
                    2
                } else {
                    1
                }))
            });
            assert!(!lag.is_cpu_saturated());
            lag.cpu_load()
        });
        assert_eq!(
            loads,
            [
                CpuLoad::Light,
                CpuLoad::Busy,
                CpuLoad::Contended,
                CpuLoad::Light
            ]
        );
    }

    #[test]
    fn the_cpu_is_saturated_while_many_wake_ups_are_late() {
        let mut lag = Lag::default();
        let mut after = |times: usize, late_ms: &[i64]| {
            late_ms
                .repeat(times)
                .into_iter()
                .for_each(|ms| lag.record(Duration::from_millis(ms)));
            lag.is_cpu_saturated()
        };
        assert!(!after(100, &[1, 2]));
        assert!(!after(3, &[2_000]), "the machine has stalled");
        assert!(after(20, &[1, 4]));
        assert!(!after(30, &[1]));
    }
}
