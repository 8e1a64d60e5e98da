//! The end of one group's log, in memory: the entries that are not durable yet, and the latest durable ones, so that
//! apply reads no disk.
//!
//! The whole log is this tail and, before it, what the store has. Each operation on the log has a number. When the
//! writer reports that a number is done, the entries up to it may be dropped from memory, since the store has them.
//! There is no I/O here.

use std::collections::VecDeque;
use std::ops::Range;

use mainstay_base::Knob;

use crate::log::large_entries::LargeEntries;
use crate::log::sizes::EntrySizes;
use crate::wire::types::{LogEntry, LogId, Vote, size};

/// How many durable entries stay in memory, and how many bytes of them. They serve apply and followers that are a moment
/// behind; other readers go to the store. A node needs this memory once for each of its groups.
const KEEP_ENTRIES: Knob<usize> = Knob::new("log: entries in the tail cache", 512, &[1, 16]);
const KEEP_BYTES: Knob<usize> = Knob::new("log: bytes in the tail cache", 4 << 20, &[1, 4_096]);

/// The index that follows an entry, or the first index if there is none.
fn index_after(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

struct CachedEntry {
    /// The number of the operation that added the entry.
    number: u64,
    entry: LogEntry,
}

/// A range of entries, divided by where they are.
pub(crate) struct Parts {
    /// The first part, which must be read from the store.
    pub stored: Range<u64>,
    /// The rest, which is in memory.
    pub held: Vec<LogEntry>,
    /// How often entries were removed so far. If the number has changed after the store was read, the store must be
    /// read again.
    pub removals: u64,
}

/// The end of a group's log, and where the log begins and ends.
pub(crate) struct Tail {
    purged: Option<LogId>,
    last: Option<LogId>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    /// The last entries, without gaps.
    held: VecDeque<CachedEntry>,
    bytes: usize,
    /// The sizes of the entries of the whole log, also of those that are not in memory.
    sizes: EntrySizes,
    pub large: LargeEntries,
    /// The sequence number of the last operation that was queued.
    accepted: u64,
    /// The last operation that is durable, and with it all before.
    done: u64,
    /// Counts purges and truncations. See [`Parts::removals`].
    removals: u64,
    keep_entries: usize,
    keep_bytes: usize,
}

impl Tail {
    /// The tail of a log whose entries are all in the store.
    pub fn new(
        purged: Option<LogId>,
        last: Option<LogId>,
        vote: Option<Vote>,
        committed: Option<LogId>,
    ) -> Self {
        Self {
            purged,
            last: last.max(purged),
            vote,
            committed,
            held: VecDeque::new(),
            bytes: 0,
            sizes: EntrySizes::default(),
            large: LargeEntries::default(),
            accepted: 0,
            done: 0,
            removals: 0,
            keep_entries: KEEP_ENTRIES.get(),
            keep_bytes: KEEP_BYTES.get(),
        }
    }

    /// Lowers the bytes of durable entries that stay in memory.
    pub fn limit_bytes(&mut self, bytes: usize) {
        self.keep_bytes = bytes.min(KEEP_BYTES.get());
    }

    /// Keeps so many times the usual number of entries.
    pub fn scale_entries(&mut self, factor: usize) {
        self.keep_entries = factor * KEEP_ENTRIES.get();
    }

    /// The bytes of the entries in memory.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn purged(&self) -> Option<LogId> {
        self.purged
    }

    /// The last entry's id, else the last purged one's.
    pub fn last(&self) -> Option<LogId> {
        self.last
    }

    pub fn vote(&self) -> Option<Vote> {
        self.vote
    }

    pub fn committed(&self) -> Option<LogId> {
        self.committed
    }

    /// Changes the vote. Returns the operation's sequence number.
    pub fn set_vote(&mut self, vote: Vote) -> u64 {
        // A replica that forgot a vote could vote twice in one term.
        assert!(
            self.vote.is_none_or(|held| held <= vote),
            "a vote went back from {:?} to {vote}",
            self.vote
        );

        self.vote = Some(vote);
        self.accept()
    }

    pub fn set_committed(&mut self, committed: LogId) {
        debug_assert!(
            self.committed <= Some(committed),
            "after a restart the end of what is committed could be cut off"
        );
        self.committed = Some(committed);
    }

    /// Adds entries at the end. Returns the operation's sequence number.
    pub fn append(&mut self, entries: impl IntoIterator<Item = LogEntry>) -> u64 {
        let number = self.accept();

        for entry in entries {
            let next = index_after(self.last);
            assert!(
                entry.log_id.index == next,
                "entry {} was appended where {next} is next",
                entry.log_id
            );
            assert!(
                self.last < Some(entry.log_id),
                "entry {} follows {:?}",
                entry.log_id,
                self.last
            );
            debug_assert!(
                self.vote
                    .is_none_or(|vote| entry.log_id.leader_id <= vote.leader_id),
                "entry {} is of a leader that this replica does not follow yet, and could vote against",
                entry.log_id
            );

            self.last = Some(entry.log_id);
            self.bytes += size(&entry);
            self.sizes.push(next, size(&entry) as u64);
            self.large.note(&entry);
            self.held.push_back(CachedEntry { number, entry });
        }

        self.check();
        number
    }

    /// Removes the entries after `last`. Returns the operation's sequence number.
    pub fn truncate_after(&mut self, last: Option<LogId>) -> u64 {
        assert!(
            last <= self.last,
            "the log ends at {:?} and was to be cut after {last:?}",
            self.last
        );
        debug_assert!(
            last >= self.committed.min(self.last),
            "what is committed up to {:?} is never cut off",
            self.committed
        );

        let from = index_after(last);
        while self
            .held
            .back()
            .is_some_and(|held| held.entry.log_id.index >= from)
        {
            self.forget_last();
        }

        self.last = last.max(self.purged);
        self.sizes.truncate(from);
        self.large.retain(0..from);
        self.removals += 1;

        self.check();
        self.accept()
    }

    /// Removes the entries up to and including `upto`, which after a snapshot may be beyond the end. Returns the operation's sequence number.
    pub fn purge(&mut self, upto: LogId) -> u64 {
        while self
            .held
            .front()
            .is_some_and(|held| held.entry.log_id.index <= upto.index)
        {
            self.forget_first();
        }

        self.sizes.purge(upto.index);
        self.large.retain(upto.index + 1..u64::MAX);
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
        self.removals += 1;

        let end = self.held.back().map(|held| held.entry.log_id);
        assert!(
            end.is_none() || end == self.last,
            "after a purge up to {upto} the log ends at {end:?}, not {:?}",
            self.last
        );
        self.check();
        self.accept()
    }

    /// Records that all operations up to this sequence number are durable, and evicts entries beyond the cache's limits.
    pub fn done(&mut self, number: u64) {
        assert!(
            self.done < number && number <= self.accepted,
            "operation {number} is done after {}",
            self.done
        );
        self.done = number;

        // An entry that is not durable must stay, since the store does not have it yet.
        while (self.held.len() > self.keep_entries || self.bytes > self.keep_bytes)
            && self
                .held
                .front()
                .is_some_and(|held| held.number <= self.done)
        {
            self.forget_first();
        }
    }

    /// Asserts the invariants that hold between any two operations.
    fn check(&self) {
        debug_assert!(
            self.purged <= self.last,
            "the log would end before it begins"
        );

        let Some((first, last)) = self.held.front().zip(self.held.back()) else {
            return;
        };
        let from = first.entry.log_id.index;
        let to = last.entry.log_id.index;
        debug_assert_eq!(
            to - from + 1,
            self.held.len() as u64,
            "whoever reads would get an entry under another's index"
        );
        debug_assert!(
            self.purged.is_none_or(|purged| purged.index < from),
            "what is purged would be read again"
        );
        debug_assert_eq!(
            Some(last.entry.log_id),
            self.last,
            "the next entry would not follow the last one"
        );
        debug_assert!(
            last.number <= self.accepted,
            "an entry would count as durable before it is written"
        );
    }

    /// Whether the entry at this index, and so all before it, is durable here.
    pub fn is_durable(&self, index: u64) -> bool {
        // Only durable entries leave memory, so all before the first one in memory are durable.
        let Some(first) = self.held.front().map(|held| held.entry.log_id.index) else {
            return true;
        };
        let Some(offset) = index.checked_sub(first) else {
            return true;
        };

        let held = usize::try_from(offset)
            .ok()
            .and_then(|offset| self.held.get(offset));
        held.is_some_and(|held| held.number <= self.done)
    }

    /// Divides a range into the part that must be read from the store, and the entries in memory. What the log does not have is left out.
    pub fn read(&self, range: Range<u64>) -> Parts {
        let first = index_after(self.purged).max(range.start);
        let end = index_after(self.last).min(range.end).max(first);

        let first_in_memory = self.held.front().map(|held| held.entry.log_id.index);
        let held_from = first_in_memory.unwrap_or(end).clamp(first, end);
        let skipped = first_in_memory.map_or(0, |index| held_from.saturating_sub(index));

        let held: Vec<LogEntry> = self
            .held
            .iter()
            .skip(usize::try_from(skipped).unwrap_or(usize::MAX))
            .take(usize::try_from(end - held_from).unwrap_or(usize::MAX))
            .map(|held| held.entry.clone())
            .collect();
        debug_assert!(
            held.first()
                .is_none_or(|first: &LogEntry| first.log_id.index == held_from),
            "no entry is left out"
        );
        debug_assert!(
            held_from + held.len() as u64 == end,
            "each entry is in the store or in memory"
        );

        Parts {
            stored: first..held_from,
            held,
            removals: self.removals,
        }
    }

    pub fn removals(&self) -> u64 {
        self.removals
    }

    pub fn sizes(&self) -> &EntrySizes {
        &self.sizes
    }

    /// The entries of an earlier process whose sizes are not [`Self::measured`] yet.
    pub fn unmeasured(&self) -> Range<u64> {
        index_after(self.purged)..self.sizes.first().unwrap_or(index_after(self.last))
    }

    /// Takes the sizes of the [`Self::unmeasured`] entries. The log may have been purged or truncated while they were read.
    pub fn measured(&mut self, sizes: EntrySizes) {
        self.sizes.prepend(sizes, self.unmeasured().end);
        if let Some(purged) = self.purged {
            self.sizes.purge(purged.index);
        }
    }

    /// Returns the sequence number for a new operation.
    fn accept(&mut self) -> u64 {
        self.accepted += 1;
        self.accepted
    }

    fn forget_first(&mut self) {
        if let Some(held) = self.held.pop_front() {
            self.bytes -= size(&held.entry);
        }
        debug_assert!(
            !self.held.is_empty() || self.bytes == 0,
            "{} bytes of no entries",
            self.bytes
        );
    }

    fn forget_last(&mut self) {
        if let Some(held) = self.held.pop_back() {
            self.bytes -= size(&held.entry);
        }
        debug_assert!(
            !self.held.is_empty() || self.bytes == 0,
            "{} bytes of no entries",
            self.bytes
        );
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, VecDeque};

    use mainstay_storage::{LogOp, LogStore, MemoryLog};
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::wire::codec;
    use crate::wire::types::{Command, LeaderId, Payload};

    #[derive(Clone, Debug)]
    enum Step {
        Append(u64),
        /// Removes so many from the end.
        Truncate(u64),
        /// Removes so many from the beginning.
        Purge(u64),
        /// The writer writes so many operations.
        Write(usize),
        /// Some entries are read.
        Read(u64, u64),
    }

    fn steps() -> impl Strategy<Value = Step> {
        prop_oneof![
            (1..5_u64).prop_map(Step::Append),
            (1..8_u64).prop_map(Step::Truncate),
            (1..8_u64).prop_map(Step::Purge),
            (1..4_usize).prop_map(Step::Write),
            (0..40_u64, 0..40_u64).prop_map(|(from, count)| Step::Read(from, from + count)),
        ]
    }

    fn id(term: u64, index: u64) -> LogId {
        LogId {
            leader_id: LeaderId { term, node_id: 1 },
            index,
        }
    }

    /// A tail over a store, with a plain map that says what the log must be.
    struct World {
        tail: Tail,
        store: MemoryLog,
        queue: VecDeque<(u64, LogOp)>,
        model: BTreeMap<u64, LogEntry>,
        purged: Option<LogId>,
        term: u64,
    }

    impl World {
        fn last(&self) -> Option<LogId> {
            self.model
                .values()
                .next_back()
                .map(|entry| entry.log_id)
                .max(self.purged)
        }

        fn append(&mut self, count: u64) {
            self.term += 1;
            let first = self.last().map_or(0, |last| last.index + 1);
            let entry = |index| LogEntry {
                log_id: id(self.term, index),
                payload: Payload::Normal(Command(vec![7].into(), Default::default())),
            };
            let entries: Vec<_> = (first..first + count).map(entry).collect();
            self.model.extend(
                entries
                    .iter()
                    .map(|entry| (entry.log_id.index, entry.clone())),
            );
            let encoded = entries.iter().map(codec::entry).collect();
            self.queue.push_back((
                self.tail.append(entries),
                LogOp::Append {
                    group: 1,
                    first,
                    entries: encoded,
                },
            ));
        }

        fn truncate(&mut self, count: u64) {
            let Some((first, last)) = self.model.keys().next().zip(self.model.keys().next_back())
            else {
                return;
            };
            let from = (last + 1).saturating_sub(count).max(*first);
            self.model.split_off(&from);
            let keep = self.last().filter(|_| from > 0);
            self.queue.push_back((
                self.tail.truncate_after(keep),
                LogOp::Truncate { group: 1, from },
            ));
        }

        fn purge(&mut self, count: u64) {
            let Some(upto) = self
                .model
                .values()
                .take(usize::try_from(count).expect("small"))
                .next_back()
            else {
                return;
            };
            let upto = upto.log_id;
            self.model = self.model.split_off(&(upto.index + 1));
            self.purged = Some(upto);
            let op = LogOp::Purge {
                group: 1,
                upto: upto.index,
                mark: codec::log_id(&upto),
                position: bytes::Bytes::new(),
            };
            self.queue.push_back((self.tail.purge(upto), op));
        }

        fn write(&mut self, count: usize) {
            for (number, op) in self.queue.drain(..count.min(self.queue.len())) {
                self.store
                    .write(&[op])
                    .expect("follows from what was written");
                self.tail.done(number);
            }
        }

        fn read(&self, range: Range<u64>) -> Vec<LogEntry> {
            let parts = self.tail.read(range);
            let stored = self
                .store
                .entries(1, parts.stored.clone())
                .expect("memory is readable");
            assert_eq!(
                stored.len() as u64,
                parts.stored.end - parts.stored.start,
                "the store has what the tail has not"
            );
            let stored = stored
                .into_iter()
                .map(|(_, entry)| codec::read_entry(entry).expect("was written"));
            stored.chain(parts.held).collect()
        }

        /// Whether all operations that concern this entry were written.
        fn written(&self, index: u64) -> bool {
            !self.queue.iter().any(|(_, op)| match op {
                LogOp::Append { first, entries, .. } => {
                    (*first..first + entries.len() as u64).contains(&index)
                }
                _ => false,
            })
        }
    }

    proptest! {
        #[test]
        fn a_tail_over_a_store_is_the_log(steps in vec(steps(), 1..60)) {
            let tail = Tail { keep_entries: 3, ..Tail::new(None, None, None, None) };
            let (store, queue, model) = Default::default();
            let mut world = World { tail, store, queue, model, purged: None, term: 0 };
            for step in steps {
                match step {
                    Step::Append(count) => world.append(count),
                    Step::Truncate(count) => world.truncate(count),
                    Step::Purge(count) => world.purge(count),
                    Step::Write(count) => world.write(count),
                    Step::Read(from, to) => {
                        let expected: Vec<_> = world.model.range(from..to).map(|(_, entry)| entry.clone()).collect();
                        prop_assert_eq!(world.read(from..to), expected);
                    }
                }
                let expected: Vec<_> = world.model.values().cloned().collect();
                prop_assert_eq!(world.read(0..u64::MAX), expected);
                prop_assert_eq!(world.tail.last(), world.last());
                prop_assert_eq!(world.tail.purged(), world.purged);
                for index in world.model.keys() {
                    // What was truncated and appended again waits for both.
                    prop_assert!(world.written(*index) || !world.tail.is_durable(*index));
                }
            }
            world.write(usize::MAX);
            prop_assert!(world.model.keys().all(|index| world.tail.is_durable(*index)));
            prop_assert!(world.tail.held.len() <= 3);
        }
    }
}
