//! Poller scaling decisions for workers: one poll fewer after a long wait, one more while tasks wait or arrive faster than they are dispatched.

use mainstay_base::{Duration, Knob, Timestamp};

use crate::limiter::{Limiter, Ready};

/// If a poll waited this long for its task, the worker is told to poll less.
const IDLE: Knob<Duration> = Knob::new(
    "matching scaling: idle",
    Duration::from_nanos(1_000_000_000),
    &[Duration::from_millis(100)],
);
/// If the oldest task waits for longer than this, the worker is told to poll more.
const BACKLOG_AGE: Knob<Duration> = Knob::new(
    "matching scaling: backlog age",
    Duration::from_nanos(200_000_000),
    &[Duration::from_millis(20)],
);
/// If tasks arrive faster than they are dispatched by more than this factor, the worker is told to poll more.
const ADD_FACTOR: f64 = 1.2;
/// A queue advises workers to poll more at most this many times a second.
const PER_SECOND: f64 = 10.0;

/// A queue's load at the moment when one of its polls is answered.
pub struct Pressure {
    pub backlog_age: Duration,
    pub add_rate: f64,
    pub dispatch_rate: f64,
}

/// Makes the scaling decisions of one queue.
pub struct Advisor {
    /// Limits how often workers are told to poll more.
    limiter: Limiter,
}

impl Advisor {
    pub fn new(now: Timestamp) -> Self {
        let mut limiter = Limiter::new();
        limiter.set(Some(PER_SECOND), now);
        Self { limiter }
    }

    /// By how much a worker should change its number of concurrent polls, after one was answered that `waited` this long: −1, 0 or 1.
    pub fn advise(&mut self, waited: Duration, pressure: &Pressure, now: Timestamp) -> i32 {
        if waited >= IDLE.get() {
            return -1;
        }

        let is_backlog_old = pressure.backlog_age > BACKLOG_AGE.get();
        let is_backlog_growing =
            pressure.dispatch_rate > 0.0 && pressure.add_rate > ADD_FACTOR * pressure.dispatch_rate;
        let needs_more_polls = is_backlog_old || is_backlog_growing;
        if !needs_more_polls || self.limiter.ready(now) != Ready::Now {
            return 0;
        }

        self.limiter.spend(now);
        1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pressure(age_ms: i64, add_rate: f64, dispatch_rate: f64) -> Pressure {
        Pressure {
            backlog_age: Duration::from_nanos(age_ms * 1_000_000),
            add_rate,
            dispatch_rate,
        }
    }

    #[test]
    fn idle_polls_are_spared_and_backlogs_want_more() {
        let now = Timestamp::from_nanos(0);
        let mut advisor = Advisor::new(now);
        let brief = Duration::from_nanos(1);
        assert_eq!(
            advisor.advise(IDLE.get(), &pressure(999, 9.0, 1.0), now),
            -1
        );
        assert_eq!(advisor.advise(brief, &pressure(200, 1.0, 1.0), now), 0);
        assert_eq!(advisor.advise(brief, &pressure(201, 1.0, 1.0), now), 1);
        assert_eq!(advisor.advise(brief, &pressure(0, 1.3, 1.0), now), 1);
    }

    #[test]
    fn more_polls_are_wanted_at_most_ten_times_a_second() {
        let now = Timestamp::from_nanos(0);
        let mut advisor = Advisor::new(now);
        let given: i32 = (0..50)
            .map(|_| advisor.advise(Duration::ZERO, &pressure(500, 0.0, 0.0), now))
            .sum();
        assert_eq!(given, 10);
    }
}
