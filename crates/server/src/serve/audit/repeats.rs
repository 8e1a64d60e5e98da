//! Deduplicates repeated denials: a worker with an expired key retries many times a second. The first is written at
//! once, the rest as one line a minute with their count.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::entry::{Details, Entry};

/// How long repeats are counted before their line is written.
const WINDOW: Duration = Duration::from_secs(60);
/// How many different denials are tracked. Beyond that, each further one gets a line of its own.
const KINDS_MAX: usize = 1_000;
/// A denial with more bytes of text is not remembered either, which bounds the memory.
const ENTRY_BYTES_MAX: usize = 4 << 10;

/// The denials of the last minute.
#[derive(Default)]
pub struct Repeats(BTreeMap<(Option<IpAddr>, Details), Repeat>);

/// The repeats of one denial in the current window.
struct Repeat {
    /// When the window began.
    since: Instant,
    /// How many repeats were suppressed in it.
    count: u64,
    /// The latest of them, whose time and address go into the line.
    last: Entry,
}

impl Repeats {
    /// Returns the entry if it is to be written now, or `None` if it was counted as a repeat.
    pub fn take(&mut self, entry: Entry, now: Instant) -> Option<Entry> {
        if !entry.is_refusal() {
            return Some(entry);
        }

        let key = (entry.host(), entry.what.clone());
        if let Some(repeat) = self.0.get_mut(&key) {
            repeat.count += 1;
            repeat.last = entry;
            return None;
        }

        // Memory is bounded. A denial that is not remembered is written each time it occurs.
        if self.0.len() < KINDS_MAX && entry.size() <= ENTRY_BYTES_MAX {
            self.0.insert(
                key,
                Repeat {
                    since: now,
                    count: 0,
                    last: entry.clone(),
                },
            );
        }
        Some(entry)
    }

    /// Returns a summary for each denial whose window is over, and forgets those that were not repeated in it.
    pub fn due(&mut self, now: Instant) -> Vec<Entry> {
        let mut due = Vec::new();
        self.0.retain(|_, repeat| {
            if now.saturating_duration_since(repeat.since) < WINDOW {
                return true;
            }

            let was_repeated = repeat.count > 0;
            if was_repeated {
                due.push(Entry {
                    repeated: repeat.count,
                    ..repeat.last.clone()
                });
                repeat.since = now;
                repeat.count = 0;
            }
            was_repeated
        });

        due
    }

    /// Returns a summary for each denial with repeats, also if its window is not over, and forgets all of them.
    pub fn all(&mut self) -> Vec<Entry> {
        let repeats = std::mem::take(&mut self.0)
            .into_values()
            .filter(|repeat| repeat.count > 0);
        repeats
            .map(|repeat| Entry {
                repeated: repeat.count,
                ..repeat.last
            })
            .collect()
    }
}
