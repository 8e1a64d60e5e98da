//! A queue's rate limit: a token bucket in integer nanoseconds, holding at most one second's worth of tokens.
//!
//! The bucket is one time, `spent_until`. Each task moves it forward by one interval, which is a second divided by the rate. A task may go if
//! that leaves it at most a second ahead of now, or one interval where that is longer. So the bucket refills as time passes, without a timer.

use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use mainstay_base::{Duration, Timestamp};

/// Threads read the clock before they take their turn, so their times are a little out of order.
const SKEW_MAX_NS: i64 = 10 * SECOND;

/// What the last poller asked for.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Rate {
    Unlimited,
    Paused,
    /// Nanoseconds for one task, and how far ahead of now tokens may be spent.
    Every {
        interval: i64,
        ahead: i64,
    },
}

/// When a task may go. Sooner is less.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Ready {
    Now,
    At(Timestamp),
    /// Not until the rate changes.
    Never,
}

/// A token that was taken for a task which may not come.
#[derive(Debug)]
pub struct Token {
    rate: Rate,
    taken: Timestamp,
}

pub struct Limiter {
    asked: Option<f64>,
    rate: Rate,
    spent_until: Timestamp,
}

impl Limiter {
    pub fn new() -> Self {
        Self {
            asked: None,
            rate: Rate::Unlimited,
            spent_until: Timestamp::from_nanos(i64::MIN),
        }
    }

    /// The rate in force, as it was asked for.
    pub fn asked(&self) -> Option<f64> {
        self.asked
    }

    /// Sets the rate. A rate that is no number, or negative, counts as none.
    pub fn set(&mut self, per_second: Option<f64>, now: Timestamp) {
        let per_second = per_second.filter(|rate| *rate >= 0.0);
        if per_second == self.asked {
            return;
        }
        self.asked = per_second;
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
        self.clip(now);
    }

    pub fn ready(&self, now: Timestamp) -> Ready {
        match self.rate {
            Rate::Unlimited => Ready::Now,
            Rate::Paused => Ready::Never,
            Rate::Every { interval, ahead } => {
                let at = self.spent_until + Duration::from_nanos(-ahead);
                // No task can leave a debt beyond one interval, so the clock went back or a step of it was counted twice.
                let latest = now + Duration::from_nanos(interval);
                let is_void = (at - latest).as_nanos() > SKEW_MAX_NS;
                let at = at.min(latest);
                if at <= now || is_void {
                    Ready::Now
                } else {
                    Ready::At(at)
                }
            }
        }
    }

    pub fn is_full(&self, now: Timestamp) -> bool {
        self.spent_until <= now
    }

    /// Spends one token.
    pub fn spend(&mut self, now: Timestamp) {
        if let Rate::Every { interval, .. } = self.rate {
            self.spent_until = self.spent_until.max(now) + Duration::from_nanos(interval);
            self.clip(now);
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

    /// Returns a token, less what has been refilled since it was taken: the bucket might have had no room for both.
    pub fn give_back(&mut self, token: &Token, now: Timestamp) {
        if let Rate::Every { interval, .. } = self.rate
            && self.rate == token.rate
        {
            let refilled = (now - token.taken).as_nanos().clamp(0, interval);
            self.spent_until = self.spent_until + Duration::from_nanos(refilled - interval);
        }
    }

    /// The clock was stepped forward. No time has passed, so the bucket does not refill.
    pub fn clock_stepped(&mut self, by: Duration) {
        self.spent_until = self.spent_until + by;
    }

    /// Never owes more than one interval beyond the bucket: a slow rate from before must not delay a fast one.
    fn clip(&mut self, now: Timestamp) {
        if let Rate::Every { interval, ahead } = self.rate {
            self.spent_until = self
                .spent_until
                .min(now + Duration::from_nanos(ahead.saturating_add(interval)));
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
