//! Tells whether the processors are full, by how late a task runs that has slept ([`crate::background::scheduling_lag`]).
//!
//! The time of a node's own commands does not tell. It has the disk in it, and in a cluster it leaves out what a node does as a follower: there
//! even a command that is alone is slow, and the node would take that for usual.

use mainstay_base::Duration;

/// Timers count in milliseconds, so on an idle machine a task is up to two of them late.
const LATE_FROM: Duration = Duration::from_millis(3);
/// The processors are full if this part of about so many last wake-ups was late. How late does not count: one stall is no lack of room.
const FULL_FROM: f64 = 0.25;
const LAST_WAKE_UPS: f64 = 32.0;

/// What the last wake-ups have shown.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Lag {
    late_part: f64,
}

impl Lag {
    /// A task has run so long after it was due.
    pub(super) fn woke(&mut self, after: Duration) {
        self.late_part += (f64::from(after >= LATE_FROM) - self.late_part) / LAST_WAKE_UPS;
    }

    pub(super) fn are_processors_full(self) -> bool {
        self.late_part >= FULL_FROM
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processors_are_full_while_many_wake_ups_are_late() {
        let mut lag = Lag::default();
        let mut after = |times: usize, late_ms: &[i64]| {
            late_ms.repeat(times).into_iter().for_each(|ms| lag.woke(Duration::from_millis(ms)));
            lag.are_processors_full()
        };
        assert!(!after(100, &[1, 2]));
        assert!(!after(3, &[2_000]), "the machine has stood still");
        assert!(after(20, &[1, 4]));
        assert!(!after(30, &[1]));
    }
}
