//! Limits how often one place in the code may log. The first line after a pause says how many were left out.
//!
//! What fails once often fails a thousand times a second. The first lines tell all there is; the count tells how bad it
//! is.

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::{Duration, SystemTime};

use mainstay_base::sync::lock;
use tracing::callsite::Identifier;

/// How many lines each place in the code may write in one interval.
const BURST: u64 = 10;
const WHILE: Duration = Duration::from_secs(10);

/// What each place in the code has written.
#[derive(Default)]
pub struct Repeats(Mutex<HashMap<Identifier, Place>>);

struct Place {
    since: SystemTime,
    written: u64,
    dropped: u64,
}

/// Whether a line is written.
#[derive(Debug, PartialEq, Eq)]
pub enum Verdict {
    /// How many lines of the same place were left out before it.
    Write {
        repeated: u64,
    },
    Drop,
}

impl Repeats {
    /// Asks whether a line of this place in the code may be written.
    pub fn ask(&self, place: Identifier, now: SystemTime) -> Verdict {
        let mut places = lock(&self.0);
        let place = places.entry(place).or_insert(Place {
            since: now,
            written: 0,
            dropped: 0,
        });
        place.ask(now)
    }
}

impl Place {
    fn ask(&mut self, now: SystemTime) -> Verdict {
        // A clock that was set back begins a new interval, too.
        if now
            .duration_since(self.since)
            .map_or(true, |passed| passed >= WHILE)
        {
            (self.since, self.written) = (now, 0);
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
        let mut place = Place {
            since: at(0),
            written: 0,
            dropped: 0,
        };
        for _ in 0..BURST {
            assert_eq!(place.ask(at(1)), Verdict::Write { repeated: 0 });
        }
        for _ in 0..1_000 {
            assert_eq!(place.ask(at(9)), Verdict::Drop);
        }
        assert_eq!(place.ask(at(10)), Verdict::Write { repeated: 1_000 });
        assert_eq!(place.ask(at(11)), Verdict::Write { repeated: 0 });
    }
}
