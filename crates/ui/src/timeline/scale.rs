//! Where a moment lies on the timeline. Long times in which no worker did anything are folded.

use std::ops::Range;

/// Shorter pauses are never folded.
const IDLE_MIN_NS: i64 = 5_000_000_000;
/// A fold is at most this fraction of the rest.
const FOLDS_PER_REST: i64 = 8;

#[derive(Debug)]
pub struct Scale {
    pub whole: Range<i64>,
    /// Ascending.
    pub folds: Vec<Range<i64>>,
    /// How many nanoseconds each fold is drawn as.
    fold_width: i64,
}

impl Scale {
    /// `busy` has the work on workers, and each other moment as an empty range.
    pub fn of(whole: Range<i64>, mut busy: Vec<Range<i64>>) -> Self {
        busy.sort_by_key(|range| range.start);
        let (mut folds, mut reached) = (Vec::new(), whole.start);
        for range in busy
            .into_iter()
            .chain(std::iter::once(whole.end..whole.end))
        {
            folds.extend(
                Some(reached..range.start.min(whole.end)).filter(|gap| length(gap) >= IDLE_MIN_NS),
            );
            reached = reached.max(range.end);
        }
        let rest = |folds: &[Range<i64>]| length(&whole) - folds.iter().map(length).sum::<i64>();
        let active = rest(&folds);
        folds.retain(|gap| length(gap) > active);
        let fold_width = (rest(&folds) / FOLDS_PER_REST.max(folds.len() as i64)).max(1);
        Self {
            whole,
            folds,
            fold_width,
        }
    }

    fn offset(&self, at: i64) -> f64 {
        let begun = self.folds.iter().take_while(|fold| fold.start < at);
        (at - self.whole.start
            - begun
                .map(|fold| length(fold) - self.fold_width)
                .sum::<i64>()) as f64
    }

    /// In percent. No moment lies inside a fold.
    pub fn share(&self, at: i64) -> f64 {
        (self.offset(at) * 100.0 / self.offset(self.whole.end).max(1.0)).clamp(0.0, 100.0)
    }

    /// The time since the beginning at a share. Inside a fold it is that of its end.
    pub fn elapsed(&self, share: f64) -> i64 {
        let offset = self.offset(self.whole.end) * share / 100.0;
        let before = self
            .folds
            .iter()
            .rfind(|fold| self.offset(fold.start) < offset)
            .map_or(self.whole.start, |it| it.end);
        (before - self.whole.start).saturating_add((offset - self.offset(before)).max(0.0) as i64)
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
