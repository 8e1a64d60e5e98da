//! Recovery windows: the time spans that point-in-time recovery can reach.

use super::{Archive, Copy, End};
use crate::Problem;

/// A recovery window: a restore can target any time in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// The first one, in nanoseconds since 1970.
    pub from_ns: i64,
    /// The last one.
    pub to_ns: i64,
}

impl Archive {
    /// The recovery windows, oldest first. `copies`: as [`Archive::copies`] says.
    ///
    /// # Errors
    /// If something cannot be read.
    pub async fn spans(&self, copies: &[Copy], end: Option<&End>) -> Result<Vec<Span>, Problem> {
        let mut spans: Vec<Span> = Vec::new();
        for (place, copy) in copies.iter().enumerate() {
            let mut later = copies.iter().skip(place + 1);
            let next = later
                .clone()
                .next()
                .filter(|next| next.unbroken_since == copy.unbroken_since);
            let is_broken = end.is_some_and(|end| end.unbroken_since != copy.unbroken_since);
            let to_ns = match next {
                Some(next) if !is_broken => next.taken_ns,
                // A log may break before it has come up to its last copy.
                _ => {
                    self.last_restore_point(
                        copy,
                        later.find(|later| later.unbroken_since != copy.unbroken_since),
                        end,
                    )
                    .await?
                }
            };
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

    /// The last restore point that is reached from a copy, whose unbroken log ends before that of `next` begins, or
    /// goes on to the end.
    async fn last_restore_point(
        &self,
        copy: &Copy,
        next: Option<&Copy>,
        end: Option<&End>,
    ) -> Result<i64, Problem> {
        let mut last = match (next, end) {
            (Some(next), _) => next.unbroken_since.saturating_sub(1),
            (None, Some(end)) => end.number,
            (None, None) => copy.after,
        };
        while last > copy.after {
            let part = self.part(last).await?.content;
            if part.unbroken_since != copy.unbroken_since {
                // Nothing was copied when that log began.
                last = part.unbroken_since.saturating_sub(1).min(last - 1);
            } else if !copy.is_reached_by(&part) {
                break;
            } else if part.is_complete {
                return Ok(part.taken_ns.max(copy.taken_ns));
            } else {
                last -= 1;
            }
        }
        Ok(copy.taken_ns)
    }
}
