//! Remembers that a server was slow. Holding new work back ends the slowness, and that must not at once be taken for room.
//!
//! The longer slowness keeps coming back, the longer it is remembered: a disk that stops once is soon forgotten, and a flood is let in for a trial
//! only now and then.

use mainstay_base::{Duration, Timestamp};

/// For how long slowness is remembered, at least and at most.
const SHORTEST: Duration = Duration::from_millis(1_000);
const LONGEST: Duration = Duration::from_millis(15_000);
/// Slowness that comes back within this time after that is the same.
const TRIAL: Duration = Duration::from_millis(5_000);
/// A server that answers less than this part of the commands that it answered while it was slow has room.
const ROOM_BELOW: f64 = 0.5;

/// What earlier looks have shown.
#[derive(Debug, Default)]
pub(super) struct Strain {
    /// Commands that are answered in a second: the average of the last looks.
    rate: f64,
    slow: Option<Slow>,
}

/// A time in which the server was slow again and again.
#[derive(Clone, Copy, Debug)]
struct Slow {
    first: Timestamp,
    last: Timestamp,
    /// The rate at its last look.
    rate: f64,
}

impl Slow {
    fn remembered_until(&self) -> Timestamp {
        self.last + (self.last - self.first).clamp(SHORTEST, LONGEST)
    }
}

impl Strain {
    /// The server has answered at this rate since the last look. Is it under strain?
    pub(super) fn look(&mut self, now: Timestamp, rate: f64, is_slow: bool) -> bool {
        self.rate += (rate - self.rate) / 8.0;
        let known = self.slow.filter(|slow| (slow.last..slow.remembered_until() + TRIAL).contains(&now));
        self.slow = match is_slow {
            true => Some(Slow { first: known.map_or(now, |slow| slow.first), last: now, rate: self.rate }),
            false => known.filter(|slow| rate >= ROOM_BELOW * slow.rate),
        };
        self.slow.is_some_and(|slow| now < slow.remembered_until())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// For how many looks after the last slow one a server is under strain, with five looks a second.
    fn remembered(slow_looks: &[i64], rate_afterwards: f64) -> usize {
        let (mut strain, last) = (Strain::default(), *slow_looks.last().expect("there is one"));
        let mut look = |number: i64, rate| {
            strain.look(Timestamp::from_nanos(number * 200_000_000), rate, slow_looks.contains(&number))
        };
        let strained = (0..=last).filter(|number| look(*number, 1_000.0)).count();
        assert!(strained >= slow_looks.len());
        (last + 1..last + 200).filter(|number| look(*number, rate_afterwards)).count()
    }

    #[test]
    fn slowness_is_remembered_for_as_long_as_it_kept_coming_back() {
        assert_eq!(remembered(&[50], 900.0), 4);
        assert_eq!(remembered(&[50, 60, 80], 900.0), 29);
        assert_eq!(remembered(&[50, 70, 100, 150, 230], 900.0), 74, "but not for ever");
        assert_eq!(remembered(&[50, 100], 900.0), 4, "these have nothing to do with each other");
    }

    #[test]
    fn a_server_that_does_much_less_has_room() {
        assert_eq!(remembered(&[50, 60, 80], 400.0), 0);
    }
}
