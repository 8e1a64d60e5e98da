//! Deduplicates repeated denials: a worker with an expired key retries many times a second. The first is written at
//! once, the rest as one line a minute with their count.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::{Duration, Instant};

use super::entry::{Details, Entry};

const WHILE: Duration = Duration::from_secs(60);
/// How many different ones are told apart. Beyond it each has a line of its own.
const KINDS_MAX: usize = 1_000;
/// A denial with more bytes of text is not remembered either, which bounds the memory.
const ENTRY_BYTES_MAX: usize = 4 << 10;

/// The denials of the last minute.
#[derive(Default)]
pub struct Repeats(BTreeMap<(Option<IpAddr>, Details), Repeat>);

struct Repeat {
    since: Instant,
    count: u64,
    last: Entry,
}

impl Repeats {
    /// Returns what is to be written now.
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

    /// Lines for those whose minute is over.
    pub fn due(&mut self, now: Instant) -> Vec<Entry> {
        let mut due = Vec::new();
        self.0.retain(|_, repeat| {
            if now.saturating_duration_since(repeat.since) < WHILE {
                return true;
            }
            let is_going_on = repeat.count > 0;
            if is_going_on {
                due.push(Entry {
                    repeated: repeat.count,
                    ..repeat.last.clone()
                });
                (repeat.since, repeat.count) = (now, 0);
            }
            is_going_on
        });
        due
    }

    /// Lines for all that was counted.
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
