//! Recovery windows: the time spans that point-in-time recovery can reach.

use super::{Archive, Copy, End};
use crate::Problem;

/// A recovery window: a restore can target any time in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The earliest time, in nanoseconds since 1970.
    pub from_ns: i64,
    /// The latest time.
    pub to_ns: i64,
}

impl Archive {
    /// The recovery windows, which are the time spans to which a restore is possible, oldest first. `copies` and `end`
    /// are the results of [`Archive::copies`] and [`Archive::end`].
    ///
    /// # Errors
    /// If something cannot be read.
    pub async fn spans(&self, copies: &[Copy], end: Option<&End>) -> Result<Vec<Span>, Problem> {
        let mut spans: Vec<Span> = Vec::new();
        for (index, copy) in copies.iter().enumerate() {
            // `unbroken_since` identifies a stretch of the log without gaps. `is_broken`: there is a gap after this
            // copy.
            let mut later = copies.iter().skip(index + 1);
            let next_in_same_log = later
                .clone()
                .next()
                .filter(|next| next.unbroken_since == copy.unbroken_since);
            let is_broken = end.is_some_and(|end| end.unbroken_since != copy.unbroken_since);
            let to_ns = match next_in_same_log {
                Some(next) if !is_broken => next.taken_ns,
                // The log may have a gap before it reaches the next copy, so search it for its last restore point.
                _ => {
                    let first_after_gap =
                        later.find(|later| later.unbroken_since != copy.unbroken_since);
                    self.last_restore_point(copy, first_after_gap, end).await?
                }
            };

            // Windows that touch or overlap are merged.
            match spans.last_mut().filter(|last| last.to_ns >= copy.taken_ns) {
                Some(last) => last.to_ns = last.to_ns.max(to_ns),
                None => spans.push(Span {
                    from_ns: copy.taken_ns,
                    to_ns,
                }),
            }
        }
        Ok(spans)
    }

    /// The time of the last restore point that can be reached from `copy`. `next` is the first copy
    /// after a gap in the log; without one, the search begins at `end`.
    async fn last_restore_point(
        &self,
        copy: &Copy,
        next: Option<&Copy>,
        end: Option<&End>,
    ) -> Result<i64, Problem> {
        // `unbroken_since` is the number of the first part in a stretch of the log without gaps. The copy itself
        // contains everything up to the part `copy.after`.
        let mut last = match (next, end) {
            (Some(next), _) => next.unbroken_since.saturating_sub(1),
            (None, Some(end)) => end.number,
            (None, None) => copy.after,
        };

        while last > copy.after {
            let part = self.part(last).await?.content;
            if part.unbroken_since != copy.unbroken_since {
                // This part is behind a gap, in a stretch of the log that has no full copy. Skip that whole stretch.
                last = part.unbroken_since.saturating_sub(1).min(last - 1);
            } else if !copy.is_reached_by(&part) {
                // This part ends before the copy's rows, and so do all earlier ones.
                break;
            } else if part.is_complete {
                // This is the last part of a restore point, which may have several.
                return Ok(part.taken_ns.max(copy.taken_ns));
            } else {
                last -= 1;
            }
        }
        Ok(copy.taken_ns)
    }
}
