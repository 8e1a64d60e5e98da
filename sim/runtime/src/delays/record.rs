//! The delays that a run has really had: their times, for oracles, and their places, for reports.

use std::ops::Range;
use std::time::Duration;

/// The delays of the tasks of one place.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Summary {
    /// The name of the place.
    pub place: String,
    /// Whether it is one of the plan's slow places.
    pub is_slow: bool,
    /// How many polls were delayed.
    pub count: u64,
    /// The sum of their delays.
    pub total: Duration,
    /// The longest of them.
    pub longest: Duration,
}

impl Summary {
    pub(super) fn add(&mut self, delay: Duration) {
        self.count += 1;
        self.total += delay;
        self.longest = self.longest.max(delay);
    }
}

/// The union of intervals of time, with prefix sums, so that any span is measured by two binary searches.
#[derive(Default)]
pub(super) struct Intervals {
    /// They are disjoint, and in order.
    merged: Vec<Interval>,
}

struct Interval {
    span: Range<Duration>,
    /// The length of all earlier intervals.
    sum_before: Duration,
}

impl Intervals {
    /// Adds an interval. It must not begin before any that was added earlier.
    pub(super) fn add(&mut self, span: Range<Duration>) {
        if let Some(last) = self.merged.last_mut()
            && span.start <= last.span.end
        {
            last.span.end = last.span.end.max(span.end);
            return;
        }

        let sum_before = self.before(span.start);
        self.merged.push(Interval { span, sum_before });
    }

    /// Returns how much of a span the intervals cover.
    pub(super) fn within(&self, span: &Range<Duration>) -> Duration {
        self.before(span.end)
            .saturating_sub(self.before(span.start))
    }

    /// Returns the total length of the intervals up to `time`.
    fn before(&self, time: Duration) -> Duration {
        let begun = self
            .merged
            .partition_point(|interval| interval.span.start < time);
        self.merged[..begun].last().map_or(Duration::ZERO, |last| {
            last.sum_before + (last.span.end.min(time) - last.span.start)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_delays_count_once_and_only_within_the_span() {
        let seconds = |from, to| Duration::from_secs(from)..Duration::from_secs(to);
        let mut intervals = Intervals::default();
        for span in [seconds(1, 4), seconds(2, 3), seconds(3, 5), seconds(8, 10)] {
            intervals.add(span);
        }

        let covered = |from, to| intervals.within(&seconds(from, to)).as_secs();
        assert_eq!(covered(0, 20), 6);
        assert_eq!(covered(2, 9), 4);
        assert_eq!(covered(5, 8), 0);
        assert_eq!(covered(9, 2), 0);
    }
}
