//! Worker backlog detection, by how long tasks have waited when they leave their queues.
//!
//! A leader sees this for its own tasks, whichever node owns their queue. A queue without pollers does not count, nor
//! one that is a small part of the work.
//!
//! A removed row does not say when it was created. But a shard numbers its tasks in order, so it is enough to know how
//! far it had got a while ago.

use std::collections::BTreeMap;

use mainstay_base::{Duration, Knob, Timestamp};

/// A task is late if it has waited for so long. Up to twice of that may go unnoticed.
const LATE_FROM: Knob<Duration> = Knob::new(
    "state matching late tasks: late from",
    Duration::from_millis(500),
    &[Duration::from_millis(100)],
);
/// Workers are behind from this share of late tasks. It is low because often only the first task of a workflow waits.
const BEHIND_FROM: f64 = 1.0 / 16.0;
/// About how many tasks the moving average of that share covers.
const LAST_TASKS: f64 = 64.0;
/// How long workers count as behind after a late task.
const BEHIND_FOR: Knob<Duration> = Knob::new(
    "state matching late tasks: behind for",
    Duration::from_millis(1_000),
    &[Duration::from_millis(200)],
);

/// Detects from the last tasks whether workers are behind.
#[derive(Debug, Default)]
pub(super) struct LateTasks {
    groups: BTreeMap<u32, Sequences>,
    /// The share of tasks that were late, as an exponential moving average.
    late_share: f64,
    behind_until: Timestamp,
}

/// The highest sequence number of a group's tasks: now (`newest`), at the last mark (`marked`), and at the mark before that
/// (`late`). Marks are at least [`LATE_FROM`] apart, so every task up to `late` is at least that old.
#[derive(Debug, Default)]
struct Sequences {
    newest: u64,
    marked: u64,
    marked_at: Timestamp,
    late: u64,
}

impl LateTasks {
    /// Notes that a task has entered its queue.
    pub(super) fn came(&mut self, group: u32, sequence: u64, now: Timestamp) {
        let sequences = self.sequences(group, now);
        sequences.newest = sequences.newest.max(sequence);
    }

    /// Notes that a task has left its queue.
    pub(super) fn left(&mut self, group: u32, sequence: u64, now: Timestamp) {
        let is_late = sequence <= self.sequences(group, now).late;
        self.late_share += (f64::from(is_late) - self.late_share) / LAST_TASKS;
        if is_late && self.late_share >= BEHIND_FROM {
            self.behind_until = now + BEHIND_FOR.get();
        }
    }

    pub(super) fn are_workers_behind(&self, now: Timestamp) -> bool {
        now < self.behind_until
    }

    /// A group's sequence numbers, after setting a new mark if one is due.
    fn sequences(&mut self, group: u32, now: Timestamp) -> &mut Sequences {
        let sequences = self.groups.entry(group).or_default();
        if now - sequences.marked_at >= LATE_FROM.get() {
            sequences.late = sequences.marked;
            sequences.marked = sequences.newest;
            sequences.marked_at = now;
        }
        sequences
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_late_tasks_do_not_signal_a_backlog() {
        let at = |ms: u64| Timestamp::from_nanos(ms.cast_signed() * 1_000_000);
        for (one_of, are_behind) in [(1, true), (4, true), (10, true), (30, false)] {
            let mut late = LateTasks::default();
            // A task comes each millisecond.
            for ms in 5_000..9_000 {
                late.came(1, ms, at(ms));
                late.left(1, ms - if ms % one_of == 0 { 1_100 } else { 400 }, at(ms));
            }
            assert_eq!(
                late.are_workers_behind(at(9_000)),
                are_behind,
                "one of {one_of}"
            );
            assert!(!late.are_workers_behind(at(10_000)));
        }
    }
}
