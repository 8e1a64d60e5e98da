//! A sliding window that measures events per second over the last thirty seconds, in six buckets of five seconds.

use mainstay_base::Timestamp;

const BUCKET_NANOS: i64 = 5_000_000_000;
const BUCKETS: i64 = 6;
const SECOND: f64 = 1e9;

/// Counts events into buckets of time; old buckets are reused.
pub struct Window {
    created: Timestamp,
    /// The number of the newest bucket that was counted into.
    newest: i64,
    /// A ring of buckets, indexed by [`ring_index`].
    counts: [u64; BUCKETS as usize],
}

impl Window {
    pub fn new(now: Timestamp) -> Self {
        Self {
            created: now,
            newest: bucket_number(now),
            counts: [0; BUCKETS as usize],
        }
    }

    pub fn count(&mut self, now: Timestamp) {
        self.count_many(1, now);
    }

    /// Counts events at `now`. If the clock went back, they go into the newest bucket.
    pub fn count_many(&mut self, events: u32, now: Timestamp) {
        let current = bucket_number(now).max(self.newest);

        // Clear the buckets that are reused. After a long pause, one round of the ring clears them all.
        let last_to_clear = current.min(self.newest + BUCKETS);
        for reused in (self.newest + 1)..=last_to_clear {
            self.counts[ring_index(reused)] = 0;
        }

        self.newest = current;
        self.counts[ring_index(current)] += u64::from(events);
    }

    /// Events per second. A window younger than thirty seconds divides by its age, but by at least one second.
    pub fn rate(&self, now: Timestamp) -> f64 {
        // Buckets after `newest` had no events, and their places in the ring still hold expired counts.
        let current = bucket_number(now).max(self.newest);
        let live_buckets = (current - BUCKETS + 1)..=self.newest;
        let total: u64 = live_buckets
            .map(|bucket| self.counts[ring_index(bucket)])
            .sum();

        let age_seconds = (now - self.created).as_nanos() as f64 / SECOND;
        let window_seconds = (BUCKET_NANOS * BUCKETS) as f64 / SECOND;
        total as f64 / age_seconds.clamp(1.0, window_seconds)
    }
}

/// The number of the bucket that contains a time, counted from the epoch.
fn bucket_number(at: Timestamp) -> i64 {
    at.as_nanos().div_euclid(BUCKET_NANOS)
}

/// A bucket's index in [`Window::counts`].
fn ring_index(bucket: i64) -> usize {
    bucket.rem_euclid(BUCKETS) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: i64) -> Timestamp {
        Timestamp::from_nanos(seconds * 1_000_000_000)
    }

    #[test]
    fn the_rate_follows_the_last_thirty_seconds() {
        let mut window = Window::new(at(1_000));
        assert_eq!(window.rate(at(1_000)), 0.0);
        for second in 1_000..1_060 {
            window.count(at(second));
            window.count(at(second));
        }
        assert!(
            (window.rate(at(1_059)) - 2.0).abs() < 0.01,
            "{}",
            window.rate(at(1_059))
        );
        assert!(window.rate(at(1_074)) < 1.1);
        assert_eq!(window.rate(at(1_100)), 0.0);
        window.count(at(2_000));
        assert_eq!(window.rate(at(2_000)), 1.0 / 30.0);
    }

    #[test]
    fn time_may_go_back() {
        let mut window = Window::new(at(100));
        window.count(at(50));
        assert_eq!(window.rate(at(50)), 1.0);
    }
}
