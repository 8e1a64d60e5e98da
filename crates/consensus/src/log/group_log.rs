//! One group's log: its end is in memory, the rest in the store.
//!
//! Whatever changes the log changes the tail in memory and enters the node's queue in one step. So the order in memory
//! is the order on disk. Nothing here writes to the store; the writer behind the queue does. [`Adapter`] offers the log
//! to openraft, in its traits.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::io;
use std::marker::PhantomData;
use std::ops::{Bound, Range, RangeBounds};
use std::sync::{Arc, Mutex, MutexGuard};

use bytes::Bytes;
use futures_util::{Stream, stream};
use mainstay_base::sync::lock;
use mainstay_base::{Knob, measure, sometimes};
use mainstay_runtime::Runtime;
use mainstay_storage::{LogOp, LogStore, StorageError};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::vote::RaftLeaderId;
use openraft::{OptionalSend, RaftLogReader};
use tokio::sync::{Notify, Semaphore, oneshot};

use crate::log::health::Health;
use crate::log::large_entries::placeholder;
use crate::log::queue::{Item, Queue, SyncWaiter};
use crate::log::read_ahead::ReadAhead;
use crate::log::sizes::EntrySizes;
use crate::log::spans;
use crate::log::tail::Tail;
use crate::wire::codec::{self, AppliedPosition};
use crate::wire::types::{
    Address, LeaderId, LogEntry, LogId, Membership, Payload, Types, Vote, size,
};

/// The most entries in one chunk. Apply and replication read the log in chunks.
const CHUNK: Knob<u64> = Knob::new("log: entries read at once", 256, &[3, 16]);
/// A chunk ends with the entry that reaches so many bytes.
const CHUNK_BYTES: Knob<usize> =
    Knob::new("replication: bytes of an append", 1 << 20, &[1_024, 8_192]);

/// The log of one group, shared by the parts of openraft that use it.
pub(crate) struct GroupLog {
    id: u32,
    store: Arc<dyn LogStore>,
    queue: Queue,
    health: Arc<Health>,
    tail: Mutex<Tail>,
    /// Stored with each purge. Once the entries that name the members are purged, only an applied position has them.
    position: Mutex<AppliedPosition>,
    /// Notified whenever more of the log is durable.
    progress: Notify,
    /// The index of the last entry that an earlier process wrote. The sizes of the entries up to it are unknown.
    last_old: Option<u64>,
    /// The node's permits for reading such entries.
    old_reads: Arc<Semaphore>,
    read_ahead: ReadAhead,
}

impl GroupLog {
    /// Reads the log's bounds, vote and commit index from the store. It blocks. All earlier operations of the group
    /// must have been written. `old_reads` has the node's permits for reading entries that an earlier process wrote.
    pub fn open(
        id: u32,
        store: Arc<dyn LogStore>,
        queue: Queue,
        health: Arc<Health>,
        old_reads: Arc<Semaphore>,
    ) -> Result<Arc<Self>, StorageError> {
        let bounds = store.bounds(id)?;
        // The purge mark is the whole log id of the last purged entry, and must agree with the purged index.
        let purged = bounds.purge_mark.map(codec::read_log_id).transpose()?;
        if bounds.purged != purged.map(|purged| purged.index) {
            return Err(StorageError::Corrupt(format!(
                "log of group {id}: purged to {:?}, marked {purged:?}",
                bounds.purged
            )));
        }

        let last = match (bounds.first, bounds.last) {
            (Some(_), Some(last)) => read_stored(&*store, id, last..last + 1, 0)?
                .pop()
                .map(|entry| entry.log_id),
            _ => None,
        };
        let vote = store.vote(id)?.map(codec::read_vote).transpose()?;
        let committed = store.committed(id)?.map(codec::read_log_id).transpose()?;

        Ok(Arc::new(Self {
            id,
            store,
            queue,
            health,
            tail: Mutex::new(Tail::new(purged, last, vote, committed)),
            position: Mutex::default(),
            progress: Notify::new(),
            last_old: last.map(|last| last.index),
            old_reads,
            read_ahead: ReadAhead::default(),
        }))
    }

    pub fn id(&self) -> u32 {
        self.id
    }

    pub fn health(&self) -> &Health {
        &self.health
    }

    pub fn read_ahead(&self) -> &ReadAhead {
        &self.read_ahead
    }

    pub fn tail(&self) -> MutexGuard<'_, Tail> {
        lock(&self.tail)
    }

    /// The writer calls this when all operations up to this sequence number are durable.
    pub fn mark_durable(&self, number: u64) {
        self.tail().done(number);
        self.progress.notify_waiters();
    }

    /// Waits until the entry at `index` is durable in this node's own log.
    pub async fn durable(&self, index: u64) {
        loop {
            // Registered before the check, so that no notification is missed.
            let progress = self.progress.notified();
            if self.tail().is_durable(index) {
                return;
            }
            progress.await;
        }
    }

    /// Reads a chunk: the first entries of a range, few enough to hold in memory, and at least one if the log has any. It may block.
    pub fn read_chunk(
        &self,
        range: Range<u64>,
        wanted_bytes: usize,
    ) -> Result<Vec<LogEntry>, StorageError> {
        self.read(first_chunk(range), CHUNK_BYTES.get().min(wanted_bytes))
    }

    /// Reads a chunk without blocking: entries that are not in the tail are read on a disk thread.
    pub async fn load_chunk<R: Runtime>(
        self: Arc<Self>,
        range: Range<u64>,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let parts = self.tail().read(first_chunk(range.clone()));
        if parts.stored.is_empty() {
            return Ok(within(parts.held, CHUNK_BYTES.get()));
        }
        drop(parts);

        // The sizes of old entries are unknown, so only the number of such reads can be bounded.
        let _permit = if Some(range.start) <= self.last_old {
            self.old_reads.clone().acquire_owned().await.ok()
        } else {
            None
        };
        R::disk(move || self.read_chunk(range, usize::MAX)).await
    }

    /// Reads the first entries of a range for a follower. A large entry comes alone, and as a
    /// [placeholder](super::large_entries), so that it takes no memory until it can be sent.
    async fn load_for_follower<R: Runtime>(
        self: Arc<Self>,
        range: Range<u64>,
    ) -> Result<Vec<LogEntry>, StorageError> {
        let (next_large, removals) = {
            let tail = self.tail();
            (tail.large.next(range.start), tail.removals())
        };
        let end = match next_large {
            Some((id, _)) if id.index == range.start => return Ok(vec![placeholder(id)]),
            Some((id, _)) => id.index.min(range.end),
            None => range.end,
        };
        let mut entries = self.clone().load_chunk::<R>(range.start..end).await?;

        // An entry of an earlier process turns out to be large only now. If entries were removed during the read, it may
        // no longer be in the log, and must not be recorded.
        let has_old_entries = Some(range.start) <= self.last_old;
        if has_old_entries {
            let mut tail = self.tail();
            let is_current = tail.removals() == removals;
            let first_large = entries
                .iter()
                .position(|entry| is_current && tail.large.note(entry));

            match first_large {
                Some(0) => return Ok(vec![placeholder(entries[0].log_id)]),
                Some(offset) => entries.truncate(offset),
                None => {}
            }
        }
        Ok(entries)
    }

    /// Reads the sizes of the entries that an earlier process has left. That is not done at the start, which it would delay.
    pub async fn measure<R: Runtime>(self: Arc<Self>) {
        let range = self.tail().unmeasured();
        if range.is_empty() {
            return;
        }

        R::disk(move || {
            let mut sizes = EntrySizes::default();
            // Entries that cannot be read count as empty, and are purged by their number.
            let _read = self.store.scan(self.id, range, &mut |index, entry| {
                sizes.push(index, entry.len() as u64);
                true
            });
            self.tail().measured(sizes);
        })
        .await;
    }

    /// Reads the entries of a range that the log has, up to the one that reaches `bytes_max`. It may block.
    fn read(&self, range: Range<u64>, bytes_max: usize) -> Result<Vec<LogEntry>, StorageError> {
        loop {
            // `stored` is the range that only the store has, and `held` are the entries after it, which are in memory.
            let parts = self.tail().read(range.clone());
            if parts.stored.is_empty() {
                return Ok(within(parts.held, bytes_max));
            }

            // The store is read without the tail's lock, so a purge or a truncation can get in between.
            sometimes!("log: entries read from the store behind the tail cache");
            let wanted = parts.stored.end - parts.stored.start;
            match read_stored(&*self.store, self.id, parts.stored, bytes_max) {
                Ok(entries) if entries.iter().map(size).sum::<usize>() >= bytes_max => {
                    return Ok(entries);
                }
                Ok(mut entries) if entries.len() as u64 == wanted => {
                    entries.extend(parts.held);
                    debug_assert!(
                        entries.is_sorted_by(|one, next| one.log_id.index + 1 == next.log_id.index),
                        "what is read has no gap between store and memory"
                    );
                    return Ok(within(entries, bytes_max));
                }
                // Entries are missing or wrong because they were removed meanwhile, so look again.
                _ if self.tail().removals() != parts.removals => {}
                Ok(entries) => {
                    let reason = format!(
                        "log of group {}: {} of {wanted} entries in {range:?}",
                        self.id,
                        entries.len()
                    );
                    return Err(StorageError::Corrupt(reason));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Changes the tail, and queues the operation that does the same to the store. `change` returns the operation and its sequence number.
    async fn submit(
        self: Arc<Self>,
        bytes: usize,
        done: SyncWaiter,
        change: impl FnOnce(&mut Tail) -> (u64, LogOp) + Send,
    ) -> Result<(), StorageError> {
        let slot = self.queue.slot(bytes).await?;

        // The tail stays locked until the operation is queued, so that both have the same order.
        let mut tail = self.tail();
        let (number, op) = change(&mut tail);
        slot.send(Item {
            op: Some(op),
            group: Some((self.clone(), number)),
            done,
        });
        Ok(())
    }

    /// Appends entries. They can be read at once, and `done` is notified when they are durable.
    async fn append(
        self: Arc<Self>,
        mut entries: Vec<LogEntry>,
        done: SyncWaiter,
    ) -> Result<(), StorageError> {
        sometimes!(
            entries.iter().any(
                |entry| matches!(&entry.payload, Payload::Membership(members) if members.get_joint_config().len() > 1)
            ),
            "membership: joint configuration entered"
        );
        let Some(first) = entries.first().map(|entry| entry.log_id.index) else {
            done.notify();
            return Ok(());
        };

        let bytes = entries.iter().map(size).sum();
        let encoded = entries.iter_mut().map(encode_and_share).collect();
        let op = LogOp::Append {
            group: self.id,
            first,
            entries: encoded,
        };
        self.submit(bytes, done, |tail| (tail.append(entries), op))
            .await
    }

    /// Whether the log has never had an entry. It may have a vote.
    pub fn is_new(&self) -> bool {
        let tail = self.tail();
        tail.last().is_none() && tail.purged().is_none()
    }

    /// Writes the first entry of a new group, which is the same on all of its founders: so the group has members as
    /// soon as a majority of them runs, whoever is missing. Returns when it is durable.
    pub async fn found(
        self: Arc<Self>,
        founders: &BTreeMap<u64, String>,
    ) -> Result<(), StorageError> {
        let Some(first) = founders.keys().next() else {
            return Ok(());
        };
        assert!(
            self.is_new(),
            "group {} has a log and was to be founded",
            self.id
        );

        let addresses: BTreeMap<_, _> = founders
            .iter()
            .map(|(id, at)| (*id, Address(at.clone())))
            .collect();
        let members = Membership::new(vec![founders.keys().copied().collect()], addresses)
            .map_err(|error| {
                StorageError::Corrupt(format!("founders of group {}: {error}", self.id))
            })?;

        // Term 0 has no election, and each founder must make the very same id.
        let entry = LogEntry {
            log_id: LogId::new(LeaderId::new(0, *first).to_committed(), 0),
            payload: Payload::Membership(members),
        };
        let (sender, synced) = oneshot::channel();
        self.append(vec![entry], SyncWaiter::Signal(sender)).await?;
        synced.await.map_err(|_| Queue::closed())
    }

    /// Persists a vote, and returns when it is durable.
    async fn save_vote(self: Arc<Self>, vote: Vote) -> Result<(), StorageError> {
        let op = LogOp::Vote {
            group: self.id,
            value: codec::vote(&vote),
        };

        let (sender, synced) = oneshot::channel();
        self.submit(0, SyncWaiter::Signal(sender), |tail| {
            (tail.set_vote(vote), op)
        })
        .await?;
        synced.await.map_err(|_| Queue::closed())
    }

    /// Records the commit index. It is written with the next sync, and a crash may lose it.
    async fn save_committed(self: Arc<Self>, committed: LogId) -> Result<(), StorageError> {
        let op = LogOp::Committed {
            group: self.id,
            value: codec::log_id(&committed),
        };

        let slot = self.queue.slot(0).await?;
        let mut tail = self.tail();
        tail.set_committed(committed);

        // The item does not name this log: the writer may hold it for long, and a reference would keep the queue open.
        slot.send(Item {
            op: Some(op),
            group: None,
            done: SyncWaiter::Lazy,
        });
        Ok(())
    }

    /// Removes the entries after `last`, which conflict with the leader's.
    async fn truncate_after(self: Arc<Self>, last: Option<LogId>) -> Result<(), StorageError> {
        sometimes!(
            last < self.tail().last(),
            "log: conflicting entries truncated"
        );

        let op = LogOp::Truncate {
            group: self.id,
            from: last.map_or(0, |last| last.index + 1),
        };
        self.submit(0, SyncWaiter::Nobody, |tail| {
            (tail.truncate_after(last), op)
        })
        .await
    }

    /// Records how far the state has applied the log. The next purge stores this position.
    pub fn note_position(&self, position: &AppliedPosition) {
        let mut known = lock(&self.position);
        // A rebuilt state may be behind the one that it replaced.
        if position.applied > known.applied {
            known.clone_from(position);
        }
    }

    /// Removes the entries up to and including `upto`.
    pub async fn purge(self: Arc<Self>, upto: LogId) -> Result<(), StorageError> {
        let position = codec::position(&lock(&self.position));
        let op = LogOp::Purge {
            group: self.id,
            upto: upto.index,
            mark: codec::log_id(&upto),
            position,
        };
        self.submit(0, SyncWaiter::Nobody, |tail| (tail.purge(upto), op))
            .await
    }
}

fn first_chunk(range: Range<u64>) -> Range<u64> {
    range.start..range.end.min(range.start.saturating_add(CHUNK.get()))
}

/// The stored form of an entry, of which its command becomes a slice. As a slice of the buffer in which it arrived, a cached entry would
/// keep all of that in memory.
fn encode_and_share(entry: &mut LogEntry) -> Bytes {
    let stored = codec::entry(entry);
    if let Payload::Normal(command) = &mut entry.payload {
        command.0 = stored.slice(stored.len() - command.0.len()..);
    }
    stored
}

/// Cuts the entries after the one that reaches `bytes_max`.
fn within(mut entries: Vec<LogEntry>, bytes_max: usize) -> Vec<LogEntry> {
    let mut bytes = 0;
    let reaching_limit = entries.iter().position(|entry| {
        bytes += size(entry);
        bytes >= bytes_max
    });

    if let Some(last) = reaching_limit {
        sometimes!(
            last + 1 < entries.len(),
            "replication: append cut at its byte limit"
        );
        entries.truncate(last + 1);
    }
    entries
}

/// Reads entries from the store, up to the one that reaches `bytes_max`. It fails on a gap, or an entry under another's index.
fn read_stored(
    store: &dyn LogStore,
    group: u32,
    range: Range<u64>,
    bytes_max: usize,
) -> Result<Vec<LogEntry>, StorageError> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    let mut first_error = None;
    let mut expected = range.start;

    store.scan(group, range, &mut |index, stored: Bytes| {
        let entry = codec::read_entry(stored).and_then(|entry| match entry.log_id.index {
            found if found == index && index == expected => Ok(entry),
            found => Err(StorageError::Corrupt(format!(
                "log of group {group}: entry {found} at {index}, not {expected}"
            ))),
        });
        expected += 1;

        bytes += entry.as_ref().map_or(0, size);
        match entry {
            Ok(entry) => entries.push(entry),
            Err(error) => first_error = Some(error),
        }
        first_error.is_none() && bytes < bytes_max
    })?;

    measure!("log read", bytes);
    first_error.map_or(Ok(entries), Err)
}

/// Implements openraft's storage traits for a [`GroupLog`].
pub(crate) struct Adapter<R, P> {
    log: Arc<GroupLog>,
    has_replayed: bool,
    types: PhantomData<fn() -> (R, P)>,
}

impl<R, P> Adapter<R, P> {
    pub fn new(log: Arc<GroupLog>) -> Self {
        Self {
            log,
            has_replayed: false,
            types: PhantomData,
        }
    }

    /// For a log whose committed entries are applied, or are to be skipped in a quarantine. Then openraft reads whole ranges only for their
    /// ids and members, and gets them without their commands. Apply and replication read in chunks.
    pub fn after_replay(log: Arc<GroupLog>) -> Self {
        Self {
            has_replayed: true,
            ..Self::new(log)
        }
    }

    /// Hands an error to the group's [`Health`], which stops the node unless the group is still starting.
    fn checked<T>(&self, result: Result<T, StorageError>) -> Result<T, io::Error> {
        result.map_err(|error| self.log.health().failed(error))
    }
}

/// Turns any kind of range into a half-open one.
fn bounds(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

impl<R: Runtime, P: Send + Sync + 'static> RaftLogReader<Types<R, P>> for Adapter<R, P> {
    /// Reads the entries of a range, in chunks. Once the log has been replayed at the start, commands come as blanks.
    async fn try_get_log_entries<B: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: B,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let mut range = bounds(&range);
        let mut entries = Vec::new();

        loop {
            let chunk = self.checked(self.log.read(range.clone(), CHUNK_BYTES.get()))?;
            let Some(last) = chunk.last() else {
                return Ok(entries);
            };
            range.start = last.log_id.index + 1;

            // After the replay openraft needs only ids and members, and all commands together might not fit into memory.
            entries.extend(chunk.into_iter().map(|entry| match entry.payload {
                Payload::Normal(_) if self.has_replayed => LogEntry {
                    payload: Payload::Blank,
                    ..entry
                },
                _ => entry,
            }));
        }
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.log.tail().vote())
    }

    /// Streams committed entries for apply. openraft collects them all, so their commands are [bounded](super::read_ahead).
    async fn entries_stream<B>(
        &mut self,
        range: B,
    ) -> impl Stream<Item = Result<LogEntry, io::Error>> + OptionalSend
    where
        B: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let log = self.log.clone();
        let start = (bounds(&range), VecDeque::new());

        // The stream's state is the range that is still to be read, and the rest of the current chunk.
        stream::try_unfold(
            start,
            move |(mut range, mut ready): (Range<u64>, VecDeque<LogEntry>)| {
                let log = log.clone();
                async move {
                    if ready.is_empty() && !range.is_empty() {
                        let loaded = log.clone().load_chunk::<R>(range.clone()).await;
                        ready = loaded.map_err(|error| log.health().failed(error))?.into();
                        range.start = ready.back().map_or(range.end, |last| last.log_id.index + 1);
                    }
                    let entry = ready.pop_front().map(|entry| log.read_ahead().admit(entry));
                    Ok(entry.map(|entry| (entry, (range, ready))))
                }
            },
        )
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<LogEntry>, io::Error> {
        let entries = self.checked(self.log.clone().load_for_follower::<R>(start..end).await)?;

        // openraft holds a purge back while a stream may read those entries. If they are gone all the same, later ones must not
        // be sent in their place. It takes an empty result for a heartbeat, and `group::network` ends the stream.
        let is_start_purged = entries
            .first()
            .is_some_and(|first| first.log_id.index != start);
        if is_start_purged {
            return Ok(Vec::new());
        }
        Ok(entries)
    }
}

impl<R: Runtime, P: Send + Sync + 'static> RaftLogStorage<Types<R, P>> for Adapter<R, P> {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types<R, P>>, io::Error> {
        let tail = self.log.tail();
        Ok(LogState {
            last_purged_log_id: tail.purged(),
            last_log_id: tail.last(),
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        Self {
            log: self.log.clone(),
            ..*self
        }
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        self.checked(self.log.clone().save_vote(*vote).await)
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        match committed {
            Some(committed) => self.checked(self.log.clone().save_committed(committed).await),
            None => Ok(()),
        }
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.log.tail().committed())
    }

    /// Queues entries for the log writer. They can be read on return, and `callback` is called when they are durable.
    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<Types<R, P>>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = LogEntry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().collect();

        // The tracing spans end when the entries are durable.
        let spans = spans::syncs(&entries);
        let synced = move || {
            drop(spans);
            callback.io_completed(Ok(()));
        };

        self.checked(
            self.log
                .clone()
                .append(entries, SyncWaiter::Call(Box::new(synced)))
                .await,
        )
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.checked(self.log.clone().truncate_after(last).await)
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        self.checked(self.log.clone().purge(upto).await)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cached_entry_does_not_keep_the_buffer_in_which_it_arrived() {
        let (buffer, store) = (
            Bytes::from(vec![7; 1 << 20]),
            Arc::new(mainstay_storage::MemoryLog::default()),
        );
        let ((queue, _writer), health) = (
            Queue::new(),
            Arc::new(Health::new::<mainstay_runtime_tokio::TokioRuntime>(1)),
        );
        let log =
            GroupLog::open(1, store, queue, health, Arc::new(Semaphore::new(1))).expect("opens");
        let payload = Payload::Normal(crate::wire::types::Command(
            buffer.slice(..9),
            Default::default(),
        ));
        let entry = LogEntry {
            log_id: LogId::new(LeaderId::new(0, 1).to_committed(), 0),
            payload,
        };
        let appended = futures_util::FutureExt::now_or_never(
            log.clone().append(vec![entry], SyncWaiter::Nobody),
        );
        assert!(matches!(appended, Some(Ok(()))) && log.tail().bytes() >= 9);
        assert!(buffer.is_unique());
    }
}
