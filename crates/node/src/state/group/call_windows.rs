//! Bounds the memory of the outbound calls that wait: a leader caches only a window of the calls to each destination.
//!
//! The others are *spilled*: they wait only in their rows, and take no memory. The rows of one destination and kind are
//! neighbours in the store, in the order of their sequences, so one number says where the spilled ones begin. The loader
//! reads on from there when the window has room, which is a *refill*.
//!
//! (Design: docs/internals/nexus.md, "Long backlogs of calls".)

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::record::TaskRow;
use mainstay_base::{Knob, sometimes};

use crate::state::nexus::call_queues::{CALL_BYTES, Destination};

/// The full size of a window. Half of it is more than a node sends to one destination at a time, so that calls need not wait
/// for a refill.
const WINDOW: Knob<usize> = Knob::new("nexus: calls of a window", 512, &[1, 4]);
/// The smallest window. It lets a destination go on when the backlogs of others have used up the shard's budget.
const WINDOW_MIN: usize = 16;

/// What the calls of a window have in common. It is the key of their rows without the sequence.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WindowKey {
    kind: i32,
    destination: Destination,
}

impl WindowKey {
    fn of(row: &TaskRow) -> Self {
        Self {
            kind: row.kind,
            destination: Destination::new(&row.namespace_id, &row.task_queue),
        }
    }
}

/// The calls of one kind from one shard to one destination.
#[derive(Default)]
struct Window {
    /// The sequences of the calls in memory, whether they wait, are under way or have ended.
    cached: BTreeSet<u64>,
    /// No spilled call has a lower sequence. `None` if no call is spilled.
    spilled_from: Option<u64>,
    /// The same for the calls that were spilled since the last refill began. Its page may lack them.
    newly_spilled_from: Option<u64>,
}

impl Window {
    fn is_spilled(&self, sequence: u64) -> bool {
        self.spilled_from.is_some_and(|from| from <= sequence) && !self.cached.contains(&sequence)
    }
}

/// The rows that are to be read for a window.
pub(crate) struct Refill {
    /// The key of the first row, which may be gone.
    pub(crate) first: TaskRow,
    /// How many rows the window has room for. It is at least 1.
    pub(crate) room: usize,
}

/// The windows of one shard.
#[derive(Default)]
pub(crate) struct CallWindows {
    windows: BTreeMap<WindowKey, Window>,
    /// The windows that have spilled calls and room for them.
    hungry: BTreeSet<WindowKey>,
    /// The sum of the cached calls of all windows.
    cached_count: usize,
    /// The memory that those calls may take, if it is limited.
    bytes_max: Option<usize>,
}

impl CallWindows {
    pub(super) fn new(bytes_max: Option<usize>) -> Self {
        Self {
            bytes_max,
            ..Self::default()
        }
    }

    /// Adds a call to its window, and returns whether it is cached. If not, a refill reads it later. A call may be added
    /// twice.
    pub(super) fn admit(&mut self, row: &TaskRow) -> bool {
        let size = self.window_size();
        let key = WindowKey::of(row);
        let window = self.windows.entry(key.clone()).or_default();
        if window.cached.contains(&row.sequence) {
            return true;
        }

        // A call must not overtake the spilled ones, or a steady stream of new calls would starve them.
        let has_room = window.cached.len() < size && !window.is_spilled(row.sequence);
        if has_room {
            window.cached.insert(row.sequence);
            self.cached_count += 1;
        } else {
            sometimes!("nexus: call left in its row behind a full window");
            let sequence = Some(row.sequence);
            window.spilled_from = lowest(window.spilled_from, sequence);
            window.newly_spilled_from = lowest(window.newly_spilled_from, sequence);
        }

        self.settle(&key);
        has_room
    }

    /// Frees the place of a call. A spilled call has none.
    pub(super) fn remove(&mut self, row: &TaskRow) {
        let key = WindowKey::of(row);
        if let Some(window) = self.windows.get_mut(&key)
            && window.cached.remove(&row.sequence)
        {
            self.cached_count -= 1;
            self.settle(&key);
        }
    }

    /// Whether a row is of a call that a refill will read. So are all later rows of its window, unless they are cached.
    pub(crate) fn is_spilled(&self, row: &TaskRow) -> bool {
        let window = self.windows.get(&WindowKey::of(row));
        window.is_some_and(|window| window.is_spilled(row.sequence))
    }

    /// The windows that need a refill.
    pub(crate) fn hungry(&self) -> &BTreeSet<WindowKey> {
        &self.hungry
    }

    /// Begins a refill, unless the window no longer needs one. A refill that is never finished loses no call.
    pub(super) fn begin_refill(&mut self, key: &WindowKey) -> Option<Refill> {
        // Windows may have shrunk since this one became hungry.
        self.settle(key);
        if !self.hungry.contains(key) {
            return None;
        }

        let size = self.window_size();
        let window = self.windows.get_mut(key)?;
        window.newly_spilled_from = None;

        let first = TaskRow {
            kind: key.kind,
            namespace_id: key.destination.namespace_id.clone(),
            task_queue: key.destination.name.clone(),
            sequence: window.spilled_from?,
            ..TaskRow::default()
        };
        Some(Refill {
            first,
            room: size - window.cached.len(),
        })
    }

    /// Counts the rows that a refill has read as cached. `unread_from` is the sequence at which its page has stopped, if
    /// further rows follow.
    pub(super) fn finish_refill(
        &mut self,
        key: &WindowKey,
        rows: &[TaskRow],
        unread_from: Option<u64>,
    ) {
        let Some(window) = self.windows.get_mut(key) else {
            return;
        };

        for row in rows {
            let is_new = window.cached.insert(row.sequence);
            self.cached_count += usize::from(is_new);
        }
        window.spilled_from = lowest(unread_from, window.newly_spilled_from);
        self.settle(key);
    }

    /// The current size of each window. It is at most a quarter of what is left of the shard's budget.
    fn window_size(&self) -> usize {
        let calls_max = self.bytes_max.unwrap_or(usize::MAX) / CALL_BYTES;
        let budget_left = calls_max.saturating_sub(self.cached_count);
        (budget_left / 4).max(WINDOW_MIN).min(WINDOW.get())
    }

    /// Notes whether a window that has changed needs a refill, and drops it if it has no calls.
    fn settle(&mut self, key: &WindowKey) {
        let Some(window) = self.windows.get(key) else {
            return;
        };
        let has_spilled = window.spilled_from.is_some();
        let cached_count = window.cached.len();

        // A refill waits until half of the window is free, so that rows are read in batches.
        if has_spilled && cached_count <= self.window_size() / 2 {
            self.hungry.insert(key.clone());
        } else {
            self.hungry.remove(key);
        }

        if !has_spilled && cached_count == 0 {
            self.windows.remove(key);
        }
    }
}

/// The lower of two sequences, or the only one.
fn lowest(one: Option<u64>, other: Option<u64>) -> Option<u64> {
    one.into_iter().chain(other).min()
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;
    use std::ops::Range;

    use super::*;

    fn row(destination: &str, sequence: u64) -> TaskRow {
        TaskRow {
            task_queue: destination.into(),
            sequence,
            ..TaskRow::default()
        }
    }

    /// Adds calls, and returns the sequences of those that are cached.
    fn admitted(windows: &mut CallWindows, destination: &str, sequences: Range<u64>) -> Vec<u64> {
        sequences
            .filter(|sequence| windows.admit(&row(destination, *sequence)))
            .collect()
    }

    /// Refills a window from a store whose rows end before `end`, and returns the sequences that were read.
    fn refilled(windows: &mut CallWindows, destination: &str, end: u64) -> Range<u64> {
        let key = WindowKey::of(&row(destination, 0));
        let Some(refill) = windows.begin_refill(&key) else {
            return 0..0;
        };

        let from = refill.first.sequence;
        let until = end.min(from + refill.room as u64);
        let rows: Vec<_> = (from..until).map(|at| row(destination, at)).collect();
        windows.finish_refill(&key, &rows, (until < end).then_some(until));
        from..until
    }

    #[test]
    fn a_backlog_is_cached_once_and_in_order_while_new_calls_arrive() {
        let mut windows = CallWindows::default();
        let mut waiting = VecDeque::from(admitted(&mut windows, "a", 1..5_000));
        let mut end = 5_000;
        let mut delivered = Vec::new();

        while let Some(sequence) = waiting.pop_front() {
            assert!(windows.cached_count <= 512);
            windows.remove(&row("a", sequence));
            delivered.push(sequence);

            if end < 10_000 {
                waiting.extend(admitted(&mut windows, "a", end..end + 1));
                end += 1;
            }
            waiting.extend(refilled(&mut windows, "a", end));
        }

        assert_eq!(delivered, (1..10_000).collect::<Vec<u64>>());
        assert!(windows.windows.is_empty() && windows.hungry.is_empty());
    }

    #[test]
    fn dead_destinations_share_the_budget_and_leave_room_for_another() {
        let bytes_max = 1_000 * CALL_BYTES;
        let mut windows = CallWindows::new(Some(bytes_max));
        for dead in 0..30 {
            let first = 1 + dead * 1_000;
            admitted(&mut windows, &dead.to_string(), first..first + 1_000);
        }

        assert!(windows.cached_count <= 1_000 + 30 * WINDOW_MIN);
        assert!(windows.hungry.is_empty(), "nothing is read for them");
        let of_another = admitted(&mut windows, "alive", 40_000..40_100);
        assert_eq!(of_another.len(), WINDOW_MIN);
    }

    #[test]
    fn an_older_call_that_finds_its_window_full_is_read_again() {
        let mut windows = CallWindows::default();
        let cached = admitted(&mut windows, "a", 100..1_000);
        assert!(!windows.admit(&row("a", 7)) && windows.is_spilled(&row("a", 7)));

        for sequence in cached {
            windows.remove(&row("a", sequence));
        }
        assert_eq!(refilled(&mut windows, "a", 1_000).start, 7);
    }
}
