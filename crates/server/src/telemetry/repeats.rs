//! Limits how often each call site may log. The first line after a gap says how many were dropped.
//!
//! What fails once often fails a thousand times a second. The first lines show what has happened, and the count shows
//! how often.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use mainstay_base::sync::lock;
use tracing::callsite::Identifier;

/// How many lines a call site may write in one [`INTERVAL`].
const BURST: u64 = 10;
const INTERVAL: Duration = Duration::from_secs(10);

/// The rate limiter of the log, with the state of each call site.
#[derive(Default)]
pub struct Repeats(Mutex<HashMap<Identifier, CallSite>>);

struct CallSite {
    /// When the current interval began.
    since: SystemTime,
    /// The lines written in the current interval.
    written: u64,
    /// The lines dropped since the last one that was written.
    dropped: u64,
}

/// Whether a line is written.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// `repeated` is the number of lines of the same call site that were dropped before this one.
    Write {
        repeated: u64,
    },
    Drop,
}

impl Repeats {
    /// Decides whether a line of this call site is written, and counts it.
    pub fn ask(&self, call_site: Identifier, now: SystemTime) -> Verdict {
        let mut call_sites = lock(&self.0);
        let call_site = call_sites.entry(call_site).or_insert(CallSite {
            since: now,
            written: 0,
            dropped: 0,
        });
        call_site.ask(now)
    }
}

impl CallSite {
    fn ask(&mut self, now: SystemTime) -> Verdict {
        // A clock that was set back also begins a new interval.
        let is_over = now
            .duration_since(self.since)
            .map_or(true, |elapsed| elapsed >= INTERVAL);
        if is_over {
            self.since = now;
            self.written = 0;
        }

        if self.written >= BURST {
            self.dropped += 1;
            return Verdict::Drop;
        }
        self.written += 1;
        Verdict::Write {
            repeated: std::mem::take(&mut self.dropped),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_repeats_is_counted() {
        let at = |seconds| SystemTime::UNIX_EPOCH + Duration::from_secs(seconds);
        let mut call_site = CallSite {
            since: at(0),
            written: 0,
            dropped: 0,
        };
        for _ in 0..BURST {
            assert_eq!(call_site.ask(at(1)), Verdict::Write { repeated: 0 });
        }
        for _ in 0..1_000 {
            assert_eq!(call_site.ask(at(9)), Verdict::Drop);
        }
        assert_eq!(call_site.ask(at(10)), Verdict::Write { repeated: 1_000 });
        assert_eq!(call_site.ask(at(11)), Verdict::Write { repeated: 0 });
    }
}
