//! The time axis of a timeline. Long periods in which no worker did anything are folded: drawn narrower than they were.

use std::ops::Range;

/// Shorter pauses are never folded.
const IDLE_MIN_NS: i64 = 5_000_000_000;
/// A fold is drawn at most one eighth as wide as the unfolded time.
const FOLD_WIDTH_DIVISOR: i64 = 8;

/// Maps times to horizontal positions.
#[derive(Debug)]
pub struct Scale {
    /// The time that the axis covers.
    pub whole: Range<i64>,
    /// The folded periods, in ascending order.
    pub folds: Vec<Range<i64>>,
    /// How many nanoseconds each fold is drawn as.
    fold_width: i64,
}

impl Scale {
    /// Folds the long gaps between the `busy` ranges. A single moment that must not be folded is an empty range.
    pub fn of(whole: Range<i64>, mut busy: Vec<Range<i64>>) -> Self {
        busy.sort_by_key(|range| range.start);
        let mut folds = Vec::new();
        let mut busy_until = whole.start;
        for range in busy
            .into_iter()
            .chain(std::iter::once(whole.end..whole.end))
        {
            let gap = busy_until..range.start.min(whole.end);
            if length(&gap) >= IDLE_MIN_NS {
                folds.push(gap);
            }
            busy_until = busy_until.max(range.end);
        }

        // A gap is worth folding only if it is longer than all the activity together. Without any, such as in a
        // run that no worker has taken, there is nothing to make room for.
        let unfolded_length =
            |folds: &[Range<i64>]| length(&whole) - folds.iter().map(length).sum::<i64>();
        let active = unfolded_length(&folds);
        folds.retain(|gap| active > 0 && length(gap) > active);

        // However many folds there are, together they take about half of the axis at most.
        let fold_width =
            (unfolded_length(&folds) / FOLD_WIDTH_DIVISOR.max(folds.len() as i64)).max(1);
        Self {
            whole,
            folds,
            fold_width,
        }
    }

    /// The distance of a time from the start of the axis, in nanoseconds as they are drawn.
    fn offset(&self, at: i64) -> f64 {
        let earlier_folds = self.folds.iter().take_while(|fold| fold.start < at);
        let hidden: i64 = earlier_folds
            .map(|fold| length(fold) - self.fold_width)
            .sum();
        (at - self.whole.start - hidden) as f64
    }

    /// The position of a time on the axis, in percent. The time must not lie inside a fold.
    pub fn share(&self, at: i64) -> f64 {
        (self.offset(at) * 100.0 / self.offset(self.whole.end).max(1.0)).clamp(0.0, 100.0)
    }

    /// The inverse of [`Self::share`]: the nanoseconds since the start at a position. A position inside a fold counts
    /// as the fold's end.
    pub fn elapsed(&self, share: f64) -> i64 {
        let offset = self.offset(self.whole.end) * share / 100.0;
        let unfolded_since = self
            .folds
            .iter()
            .rfind(|fold| self.offset(fold.start) < offset)
            .map_or(self.whole.start, |fold| fold.end);
        (unfolded_since - self.whole.start)
            .saturating_add((offset - self.offset(unfolded_since)).max(0.0) as i64)
    }
}

fn length(range: &Range<i64>) -> i64 {
    range.end - range.start
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    #[test]
    fn a_run_that_has_only_waited_is_drawn_to_scale() {
        let scale = Scale::of(0..100 * SECOND, Vec::new());
        assert_eq!(scale.elapsed(25.0), 25 * SECOND);
    }

    #[test]
    fn scale_folds_waits_but_not_work() {
        let end = 1_000 * SECOND;
        let scale = Scale::of(0..end, vec![0..4 * SECOND, 996 * SECOND..end]);
        assert_eq!(
            [4, 996].map(|at| scale.share(at * SECOND).round()),
            [44.0, 56.0]
        );
        assert_eq!(
            [0.0, 50.0, 100.0].map(|share| scale.elapsed(share) / SECOND),
            [0, 996, 1_000]
        );
        assert!(
            Scale::of(0..end, vec![0..900 * SECOND, 996 * SECOND..end])
                .folds
                .is_empty()
        );
    }
}
