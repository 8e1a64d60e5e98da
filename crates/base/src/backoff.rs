//! Exponential backoff. It only computes delays, so each caller sleeps on its own clock.

use std::time::Duration;

/// Delays that double up to a maximum.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// Begins with the delay `first`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// The current delay.
    #[must_use]
    pub fn delay(&self) -> Duration {
        self.next
    }

    /// Returns the current delay, and doubles it for the next attempt.
    pub fn advance(&mut self) -> Duration {
        let doubled = self.next.saturating_mul(2).min(self.max);
        std::mem::replace(&mut self.next, doubled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_up_to_its_maximum_without_overflow() {
        let mut backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(5));
        assert_eq!(
            [(); 5].map(|()| backoff.advance().as_secs()),
            [1, 2, 4, 5, 5]
        );
        let mut unbounded = Backoff::new(Duration::MAX, Duration::MAX);
        assert_eq!(
            (unbounded.advance(), unbounded.delay()),
            (Duration::MAX, Duration::MAX)
        );
    }
}
