//! A queue's rate limit: a token bucket in integer nanoseconds, holding at most one second's worth of tokens.
//!
//! The bucket is one time, `spent_until`. Each task moves it forward by one interval, which is a second divided by the rate. A task may go if
//! that leaves it at most a second ahead of now, or one interval where that is longer. So the bucket refills as time passes, without a timer.

use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use mainstay_base::{Duration, Timestamp};

/// How far the caller's times may be out of order. Threads read the clock before they take the lock, so a little disorder is normal.
const SKEW_MAX_NS: i64 = 10 * SECOND;

/// A rate limit in the form that the bucket computes with.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Rate {
    Unlimited,
    Paused,
    Every {
        /// The nanoseconds that one token takes to refill.
        interval: i64,
        /// A task may go while `spent_until` is at most this many nanoseconds ahead of now. This allows a burst.
        ahead: i64,
    },
}

/// When the next task may go. An earlier time compares as less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Ready {
    Now,
    At(Timestamp),
    /// Not until the rate changes.
    Never,
}

/// A token that was spent for a reservation. [`Limiter::refund`] takes it back if the task never comes.
#[derive(Debug)]
pub struct Token {
    rate: Rate,
    taken: Timestamp,
}

/// A token bucket. It is unlimited until [`Self::set`] gives it a rate.
pub struct Limiter {
    per_second: Option<f64>,
    rate: Rate,
    /// The time at which the bucket is full again.
    spent_until: Timestamp,
}

impl Limiter {
    pub fn new() -> Self {
        Self {
            per_second: None,
            rate: Rate::Unlimited,
            spent_until: Timestamp::from_nanos(i64::MIN),
        }
    }

    /// The rate in force, in tasks per second.
    pub fn per_second(&self) -> Option<f64> {
        self.per_second
    }

    /// Sets the rate in tasks per second. Zero pauses, and NaN or a negative rate counts as no limit.
    pub fn set(&mut self, per_second: Option<f64>, now: Timestamp) {
        let per_second = per_second.filter(|rate| *rate >= 0.0);
        if per_second == self.per_second {
            return;
        }

        self.per_second = per_second;
        self.rate = match per_second {
            None => Rate::Unlimited,
            Some(0.0) => Rate::Paused,
            Some(rate) => {
                let interval = ((SECOND as f64 / rate) as i64).max(1);
                Rate::Every {
                    interval,
                    ahead: (SECOND - interval).max(0),
                }
            }
        };
        self.cap_debt(now);
    }

    /// When the next token is available.
    pub fn ready(&self, now: Timestamp) -> Ready {
        match self.rate {
            Rate::Unlimited => Ready::Now,
            Rate::Paused => Ready::Never,
            Rate::Every { interval, ahead } => {
                // Each task moves `spent_until` forward by `interval`. A task may go while that time is at most `ahead`
                // nanoseconds in the future, which allows a burst.
                let next_token = self.spent_until + Duration::from_nanos(-ahead);

                // Spending never causes a wait of more than one interval. A longer one means that the clock went back, or that a step of it
                // was counted twice. So the wait is capped, and a debt far beyond the cap is ignored.
                let latest = now + Duration::from_nanos(interval);
                let is_debt_void = (next_token - latest).as_nanos() > SKEW_MAX_NS;
                let next_token = next_token.min(latest);

                if next_token <= now || is_debt_void {
                    Ready::Now
                } else {
                    Ready::At(next_token)
                }
            }
        }
    }

    /// Whether all spent tokens have been refilled.
    pub fn is_full(&self, now: Timestamp) -> bool {
        self.spent_until <= now
    }

    /// Spends one token, without checking that one is available.
    pub fn spend(&mut self, now: Timestamp) {
        if let Rate::Every { interval, .. } = self.rate {
            self.spent_until = self.spent_until.max(now) + Duration::from_nanos(interval);
            self.cap_debt(now);
        }
    }

    /// Spends one token, if a task may go now.
    pub fn take(&mut self, now: Timestamp) -> Option<Token> {
        if self.ready(now) != Ready::Now {
            return None;
        }
        self.spend(now);
        Some(Token {
            rate: self.rate,
            taken: now,
        })
    }

    /// Refunds a token, less what has been refilled since it was taken: the bucket might have had no room for both.
    ///
    /// A token that was taken at another rate is not refunded.
    pub fn refund(&mut self, token: &Token, now: Timestamp) {
        if let Rate::Every { interval, .. } = self.rate
            && self.rate == token.rate
        {
            let refilled = (now - token.taken).as_nanos().clamp(0, interval);
            self.spent_until = self.spent_until + Duration::from_nanos(refilled - interval);
        }
    }

    /// Accounts for a forward step of the clock. No time has passed, so the bucket does not refill.
    pub fn clock_stepped(&mut self, by: Duration) {
        self.spent_until = self.spent_until + by;
    }

    /// Caps the debt at an empty bucket, so that tokens spent at a slow rate do not delay tasks after a change to a fast one.
    fn cap_debt(&mut self, now: Timestamp) {
        if let Rate::Every { interval, ahead } = self.rate {
            let capacity = Duration::from_nanos(ahead.saturating_add(interval));
            self.spent_until = self.spent_until.min(now + capacity);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: i64) -> Timestamp {
        Timestamp::from_nanos(millis * 1_000_000)
    }

    /// Tasks let through from `from` to `to` in steps of one millisecond.
    fn passed(limiter: &mut Limiter, from: i64, to: i64) -> usize {
        let mut count = 0;
        for millis in from..to {
            while limiter.ready(at(millis)) == Ready::Now && count < 100_000 {
                limiter.spend(at(millis));
                count += 1;
            }
        }
        count
    }

    #[test]
    fn a_step_of_the_clock_refills_nothing() {
        let mut limiter = Limiter::new();
        limiter.set(Some(10.0), at(0));
        assert_eq!(passed(&mut limiter, 0, 1), 10);
        limiter.clock_stepped(Duration::from_secs(5));
        assert_eq!(limiter.ready(at(5_001)), Ready::At(at(5_100)));
    }

    #[test]
    fn token_spent_between_a_step_and_its_notice_does_not_stop_the_queue() {
        let (mut limiter, day) = (Limiter::new(), 86_400_000);
        limiter.set(Some(1.0), at(0));
        limiter.spend(at(day));
        limiter.clock_stepped(Duration::from_millis(day));
        assert_eq!(passed(&mut limiter, day, day + 3_000), 3);
    }

    #[test]
    fn a_second_of_burst_and_then_the_rate() {
        let mut limiter = Limiter::new();
        limiter.set(Some(10.0), at(0));
        assert_eq!(passed(&mut limiter, 0, 1), 10);
        assert_eq!(limiter.ready(at(1)), Ready::At(at(100)));
        assert_eq!(passed(&mut limiter, 1, 10_000), 99);
    }

    #[test]
    fn slow_rates_have_no_burst() {
        let mut limiter = Limiter::new();
        limiter.set(Some(0.5), at(0));
        assert_eq!(passed(&mut limiter, 0, 10_000), 5);
    }

    #[test]
    fn zero_pauses_and_none_lifts() {
        let mut limiter = Limiter::new();
        limiter.set(Some(0.0), at(0));
        assert_eq!(limiter.ready(at(1_000_000)), Ready::Never);
        limiter.set(None, at(1));
        assert_eq!(limiter.ready(at(1)), Ready::Now);
        limiter.set(Some(f64::NAN), at(1));
        assert_eq!(limiter.ready(at(1)), Ready::Now);
    }

    #[test]
    fn a_faster_rate_is_felt_at_once_and_a_clock_may_go_back() {
        let mut limiter = Limiter::new();
        limiter.set(Some(0.000_001), at(0));
        limiter.spend(at(0));
        assert_eq!(limiter.ready(at(0)), Ready::At(at(1_000_000_000)));
        limiter.set(Some(100.0), at(1));
        assert_eq!(limiter.ready(at(1)), Ready::At(at(11)));
        assert_eq!(limiter.ready(at(-5_000)), Ready::At(at(-4_990)));
    }
}
