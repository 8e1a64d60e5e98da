//! Tells the time by the source's clock.
//!
//! The time of the cutover is compared with the times of the source's events, to tell a run that the cutover has missed from
//! one that a forgotten client has started, and an abort backfills schedules up to the present. The machine that runs the
//! command may have another time than the source. No API answers the source's time, but the start of a marker (see `list_lag`)
//! shows it.

use std::ops::RangeInclusive;
use std::sync::atomic::Ordering;

use futures_util::FutureExt;
use mainstay_api::time::time_ns;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_base::time::NANOS_PER_SECOND;

use crate::{Migration, Result};

/// Clocks that differ by no more than this count as equal, as those of the source's own servers must.
const CLOCK_TOLERANCE_NS: i64 = NANOS_PER_SECOND;

/// By how much a clock is behind the source's, at least. It has shown `during_ns` while a call was under way in which the
/// source's clock has shown `source_ns`. The result is negative if it is ahead, and 0 within the tolerance.
fn proven_difference_ns(during_ns: &RangeInclusive<i64>, source_ns: i64) -> i64 {
    let nearest_ns = source_ns.max(*during_ns.start()).min(*during_ns.end());
    let difference_ns = source_ns.saturating_sub(nearest_ns);

    let is_tolerated = difference_ns.saturating_abs() <= CLOCK_TOLERANCE_NS;
    if is_tolerated { 0 } else { difference_ns }
}

impl Migration {
    /// The time by the source's clock. Until a marker has shown that clock, this is the time of the command's machine.
    pub(crate) fn now_ns(&self) -> i64 {
        let own_ns = self.host.now().as_nanos();
        own_ns.saturating_add(self.clock_correction_ns())
    }

    /// What [`Self::now_ns`] adds to the clock of the command's machine.
    pub(crate) fn clock_correction_ns(&self) -> i64 {
        self.clock_correction_ns.load(Ordering::Relaxed)
    }

    /// Corrects [`Self::now_ns`], which has shown `during_ns` while the source gave a marker the start time `source_ns`.
    pub(crate) fn follow_source_clock(&self, during_ns: &RangeInclusive<i64>, source_ns: i64) {
        let difference_ns = proven_difference_ns(during_ns, source_ns);
        let has_start_time = source_ns > 0;
        if difference_ns == 0 || !has_start_time {
            return;
        }

        let correction_ns = self.clock_correction_ns().saturating_add(difference_ns);
        self.clock_correction_ns
            .store(correction_ns, Ordering::Relaxed);
        self.warn_of_wrong_clock(correction_ns);
    }

    /// Sets [`Self::now_ns`] back as far as needed, so that it is never ahead of the source's clock, not even within the
    /// tolerance. Returns false if the source does not show its clock.
    ///
    /// It waits for no list, since late lists are a reason to abort. It never sets the time forward, since the marker's
    /// server may be the one whose clock is wrong.
    pub(crate) async fn stay_behind_source_clock(&self) -> bool {
        let called_ns = self.now_ns();
        let Some(Some(marker)) = self.briefly(self.start_marker().boxed()).await else {
            return false;
        };
        let answered_ns = self.now_ns();

        let described = self.briefly(self.source.describe(&marker).boxed()).await;
        self.delete_marker(marker).await;
        let Some(started) = described.flatten().and_then(|run| run.info.start_time) else {
            return false;
        };
        let source_ns = time_ns(Some(&started));

        let difference_ns = proven_difference_ns(&(called_ns..=answered_ns), source_ns);
        if difference_ns != 0 {
            self.warn_of_wrong_clock(difference_ns);
        }

        // When the answer came, the source's clock had reached the marker's start, at least.
        let ahead_ns = answered_ns.saturating_sub(source_ns).max(0);
        self.clock_correction_ns
            .fetch_sub(ahead_ns, Ordering::Relaxed);
        true
    }

    /// `behind_ns` is negative if this machine's clock is ahead.
    fn warn_of_wrong_clock(&self, behind_ns: i64) {
        let direction = if behind_ns > 0 { "behind" } else { "ahead of" };
        let seconds = behind_ns.unsigned_abs() / NANOS_PER_SECOND.unsigned_abs();
        self.warn(
            "namespace",
            &self.options.source,
            &format!("the clock of this machine is {seconds} s {direction} the source's"),
            "set the clocks of both right",
        );
    }

    /// Moves the stored time of the cutover by what the clock's correction has changed since it was `earlier_correction_ns`.
    /// Returns whether it has changed.
    pub(crate) async fn redate_cutover(&self, earlier_correction_ns: i64) -> Result<bool> {
        let change_ns = self
            .clock_correction_ns()
            .saturating_sub(earlier_correction_ns);
        if change_ns == 0 {
            return Ok(false);
        }

        sometimes!("migration: the cutover is dated anew by the source's clock");
        let stopped_ns = lock(&self.record).stopped_ns.saturating_add(change_ns);
        self.update(&|record| record.stopped_ns = stopped_ns)
            .await?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = NANOS_PER_SECOND;

    #[test]
    fn a_slow_call_proves_no_difference() {
        let during_ns = 100 * SECOND..=160 * SECOND;
        for source_s in [99, 100, 130, 160, 161] {
            assert_eq!(proven_difference_ns(&during_ns, source_s * SECOND), 0);
        }
    }

    #[test]
    fn the_difference_counts_from_the_nearer_end_of_the_call() {
        let during_ns = 100 * SECOND..=160 * SECOND;
        assert_eq!(proven_difference_ns(&during_ns, 200 * SECOND), 40 * SECOND);
        assert_eq!(proven_difference_ns(&during_ns, 70 * SECOND), -30 * SECOND);
    }
}
