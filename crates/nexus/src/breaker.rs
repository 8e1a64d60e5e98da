//! The circuit breaker of one destination: after many failures in a row it is left alone for a while, and then tried with a single call.

use std::time::Duration;

/// One more failure in a row than this opens the breaker.
const FAILURES_MAX: u32 = 5;
/// How long it stays open: at first, so that a restart of the destination costs little, and at most. Each failed trial doubles it.
const OPEN_FIRST: Duration = Duration::from_secs(5);
const OPEN_MAX: Duration = Duration::from_secs(60);

/// The circuit breaker of one destination. All times are readings of one monotonic clock.
#[derive(Clone, Debug, Default)]
pub struct Breaker {
    /// Failures in a row.
    failures: u32,
    open_until: Option<Duration>,
    /// How long it was last opened for.
    open_for: Duration,
}

impl Breaker {
    /// How many calls may be in flight now: `usual` while the breaker is closed, none while it is open, and
    /// one trial call once its time is over.
    #[must_use]
    pub fn calls_max(&self, usual: usize, now: Duration) -> usize {
        match self.open_until {
            None => usual,
            Some(until) => usize::from(now >= until),
        }
    }

    /// When it lets one call through, if it is open.
    #[must_use]
    pub fn open_until(&self) -> Option<Duration> {
        self.open_until
    }

    /// Whether no call has failed since the last success, so that the breaker can be dropped.
    #[must_use]
    pub fn is_clear(&self) -> bool {
        self.failures == 0
    }

    /// Closes the breaker, because the destination has given a final response, good or bad.
    pub fn succeeded(&mut self) {
        *self = Self::default();
    }

    /// Records a call that has failed and will be retried. Returns whether that has opened the breaker.
    pub fn failed(&mut self, now: Duration) -> bool {
        self.failures = self.failures.saturating_add(1);

        // Calls that were under way when it opened do not keep it open for longer.
        let opens =
            self.failures > FAILURES_MAX && self.open_until.is_none_or(|until| now >= until);
        if opens {
            self.open_for = (self.open_for * 2).clamp(OPEN_FIRST, OPEN_MAX);
            self.open_until = Some(now + self.open_for);
        }
        opens
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn six_failures_in_a_row_open_it_until_a_trial_call_succeeds() {
        let (mut breaker, at) = (Breaker::default(), Duration::from_secs);
        assert!((0..5).all(|_| !breaker.failed(at(0))));
        breaker.succeeded();
        assert!((0..5).all(|_| !breaker.failed(at(0))) && breaker.failed(at(1)));
        assert!(!breaker.failed(at(3)), "a call from before");
        for until in [6, 16, 36, 76, 136, 196] {
            assert_eq!(
                [
                    breaker.calls_max(8, at(until - 1)),
                    breaker.calls_max(8, at(until))
                ],
                [0, 1]
            );
            assert!(breaker.failed(at(until)));
        }
        breaker.succeeded();
        assert_eq!(breaker.calls_max(8, at(197)), 8);
    }
}
