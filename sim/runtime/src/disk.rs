//! A disk that outlives the processes that use it, and loses what they did not sync.
//!
//! A process opens the disk and gets the two stores. After a crash these fail, so that a task of the dead process that
//! was not dropped yet cannot write.
//!
//! The seed decides what a crash loses. A killed process loses what was only in its own memory; a power loss also takes
//! what the system had not written back. A batch that was half written is lost as a whole, since a real log finds it by
//! its checksum.
//!
//! A test can also make an operation fail, limit the space, damage stored bits, and crash the process in the middle of
//! an operation.
//!
//! Each row and log entry that a process reads or writes is charged to it, and takes time in a run with [`delays`].

use std::cell::Cell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use bytes::Bytes;
use mainstay_storage::{
    LogBounds, LogOp, LogStore, MemoryLog, MemoryState, StateBatch, StateStore, StateView,
    StorageError, Usage, Visit,
};

use crate::metrics::DISK_OPERATIONS;
use crate::{FATAL, delays, draw, trace};

/// A key that sorts after every key of a state.
const END_OF_KEYS: [u8; 8] = [0xff; 8];

thread_local! {
    /// Whether a disk of this thread's run has failed.
    static HAS_FAILED: Cell<bool> = const { Cell::new(false) };
}

/// Whether a disk of this run has given an I/O error, or been damaged.
#[must_use]
pub fn has_any_disk_failed() -> bool {
    HAS_FAILED.get()
}

/// How a process ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Crash {
    /// The process dies; the system keeps what it was given: the whole log, and what the state flushed by itself.
    Process,
    /// The machine dies: of both stores only what was synced survives, and some of the rest, in order.
    Power,
}

/// What is on the medium.
#[derive(Clone, Debug, Default)]
struct Media {
    log: Arc<MemoryLog>,
    state: Arc<MemoryState>,
    /// The group and index of each damaged log entry.
    damaged_entries: BTreeSet<(u32, u64)>,
    damaged_rows: BTreeSet<Vec<u8>>,
    /// The keys of a damaged block of a table, whether they have rows or not.
    damaged_block: Option<Range<Vec<u8>>>,
}

/// A planned crash in the middle of a disk operation.
#[derive(Debug)]
struct Trap {
    /// Writes and syncs until the one at which the process dies.
    operations_left: u64,
    crash: Crash,
}

/// The contents of a disk, the process that uses it, and its planned faults.
#[derive(Debug, Default)]
struct Inner {
    media: Media,
    /// Grows with each opening and each crash. Only stores of the current generation work.
    generation: u64,
    /// Whether the process that last opened the disk is still alive.
    open: bool,
    /// The state as that process sees it, including rows that it has only in memory.
    live_state: Option<LiveState>,
    /// A deliberate bug: a sync of the log does nothing and reports success.
    skips_log_syncs: bool,
    trap: Option<Trap>,
    /// Writes, syncs and reads until the one that fails.
    failure: Option<u64>,
    /// Whether writes and flushes of the state fail with a corruption error.
    refuses_state_writes: bool,
    /// Bytes that both stores may hold together.
    capacity: Option<u64>,
}

/// A copy of a disk, as a snapshot of a virtual machine takes it.
#[derive(Clone, Debug)]
pub struct DiskImage(Media);

impl Media {
    /// Copies what would survive a crash of the process: the whole log, and the flushed state.
    fn copy(&self) -> Self {
        let log = self.log.after_crash(self.log.unsynced());
        let state = self.state.after_crash(0);
        Self {
            log: Arc::new(log),
            state: Arc::new(state),
            ..self.clone()
        }
    }
}

/// The disk of one node.
#[derive(Debug, Default)]
pub struct Disk(Mutex<Inner>);

/// The state as a process sees it.
#[derive(Clone)]
struct LiveState(Arc<dyn StateStore>);

impl std::fmt::Debug for LiveState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("LiveState")
    }
}

impl Disk {
    /// An empty disk.
    #[must_use]
    pub fn new() -> Arc<Self> {
        Arc::default()
    }

    fn inner(&self) -> MutexGuard<'_, Inner> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// From now on the log's sync does nothing and reports success. Tests use it to show that the simulator notices.
    pub fn lie(&self) {
        self.inner().skips_log_syncs = true;
    }

    /// Plans a crash in the middle of the `operations`-th write or sync from now. `None` cancels the plan.
    ///
    /// Returns whether an earlier trap was still set.
    pub fn set_trap(&self, operations: Option<u64>, crash: Crash) -> bool {
        let trap = operations.map(|operations_left| Trap {
            operations_left,
            crash,
        });
        std::mem::replace(&mut self.inner().trap, trap).is_some()
    }

    /// Plans an I/O error for the `operations`-th operation from now. `None` cancels the plan.
    pub fn set_failure(&self, operations: Option<u64>) {
        self.inner().failure = operations;
    }

    /// Limits the free space to `bytes` beyond what is used now. `None` lifts the limit.
    pub fn set_room(&self, bytes: Option<u64>) {
        let (log, state) = self.used();
        self.inner().capacity = bytes.map(|bytes| log + state + bytes);
    }

    /// Damages a random entry of a random group's log, so that reads of it fail from now on.
    ///
    /// Returns false if that log is empty, or the entry was damaged before.
    pub fn damage_log(&self, groups: u32) -> bool {
        let media = self.inner().media.clone();
        let group = draw(0..u64::from(groups)) as u32;
        let Ok(LogBounds {
            first: Some(first),
            last: Some(last),
            ..
        }) = media.log.bounds(group)
        else {
            return false;
        };

        let index = draw(first..last + 1);
        trace::event(format!("disk: entry {index} of group {group} is damaged"));
        HAS_FAILED.set(true);
        self.inner().media.damaged_entries.insert((group, index))
    }

    /// Damages a random row of the state. Returns false if there is none, or it was damaged before.
    pub fn damage_state(&self) -> bool {
        let mut keys = self.keys();
        if keys.is_empty() {
            return false;
        }

        self.damage_row(keys.swap_remove(draw(0..keys.len() as u64) as usize))
    }

    /// Damages a row, so that reads of it fail from now on. Returns false if it was damaged before.
    pub fn damage_row(&self, key: Vec<u8>) -> bool {
        trace::event(format!("disk: row {key:02x?} is damaged"));
        HAS_FAILED.set(true);
        self.inner().media.damaged_rows.insert(key)
    }

    /// Damages a block of a table: up to 20 rows from this key on, or from a random one, and the keys between them.
    /// The damage stays until the state is replaced.
    pub fn damage_block(&self, from: Option<Vec<u8>>) {
        let keys = self.keys();
        let from = from
            .or_else(|| keys.get(draw(0..keys.len() as u64 + 1) as usize).cloned())
            .unwrap_or_default();
        let to = keys
            .into_iter()
            .filter(|key| *key > from)
            .nth(draw(0..20) as usize)
            .unwrap_or_else(|| END_OF_KEYS.into());

        trace::event(format!(
            "disk: the block from {from:02x?} to {to:02x?} is damaged"
        ));
        HAS_FAILED.set(true);
        self.inner().media.damaged_block = Some(from..to);
    }

    /// Fails every write and flush of the state with a corruption error, until the process ends. RocksDB does that
    /// after a compaction has met damage.
    pub fn damage_writes(&self) {
        trace::event("disk: the state answers writes with damage");
        HAS_FAILED.set(true);
        self.inner().refuses_state_writes = true;
    }

    /// Whether the state has a damaged block.
    #[must_use]
    pub fn has_damaged_block(&self) -> bool {
        self.inner().media.damaged_block.is_some()
    }

    /// A new state takes the place of the damaged one, for the stores that are opened from now on.
    pub fn replace_state(&self, state: Arc<MemoryState>) {
        let mut inner = self.inner();
        inner.media = Media {
            state,
            damaged_rows: BTreeSet::new(),
            damaged_block: None,
            ..inner.media.clone()
        };
    }

    /// Returns all keys of the state, in order.
    fn keys(&self) -> Vec<Vec<u8>> {
        let state = self.inner().media.state.clone();
        let mut keys = Vec::new();
        let _ = state.scan(&[], &END_OF_KEYS, &mut |key, _| {
            keys.push(key.to_vec());
            true
        });
        keys
    }

    /// Erases the disk. The process must be dead.
    pub fn lose(&self) {
        trace::event("disk: lost");
        self.inner().live_state = None;
        self.inner().media = Media::default();
    }

    /// Takes a copy of the disk's current contents.
    #[must_use]
    pub fn image(&self) -> DiskImage {
        DiskImage(self.inner().media.copy())
    }

    /// Replaces the contents by an older copy. The process must be dead.
    pub fn restore(&self, image: &DiskImage) {
        trace::event("disk: back at an old copy");
        self.inner().live_state = None;
        self.inner().media = image.0.copy();
    }

    /// Opens the stores for a new process. They fail from the next crash on.
    #[must_use]
    pub fn open(self: &Arc<Self>) -> (Arc<dyn LogStore>, Arc<dyn StateStore>) {
        if self.inner().open {
            // The last process died by itself.
            self.crash(Crash::Process);
        }

        let mut inner = self.inner();
        inner.generation += 1;
        inner.open = true;
        let access = Access {
            disk: self.clone(),
            generation: inner.generation,
        };
        let log = Owned {
            store: inner.media.log.clone(),
            access: access.clone(),
        };

        let state = Owned {
            store: inner.media.state.clone(),
            access,
        };
        (Arc::new(log), Arc::new(state))
    }

    /// Invalidates the stores of the running process, and discards a random part of what it had not made durable.
    pub fn crash(&self, crash: Crash) {
        let media = {
            let mut inner = self.inner();
            inner.generation += 1;
            inner.open = false;
            inner.refuses_state_writes = false;
            inner.live_state = None;
            inner.media.clone()
        };

        let log = media.log.unsynced();
        let state = media.state.unflushed();
        // The second argument of `draw_kept` is the worst case, which it favours: the shortest log, the newest state.
        let log_kept = match crash {
            Crash::Process => log,
            Crash::Power => draw_kept(log, 0),
        };
        let state_kept = draw_kept(state, state);

        trace::event(format!(
            "disk: {crash:?} crash keeps {log_kept}/{log} log, {state_kept}/{state} state batches"
        ));
        media.log.crash_keeping(log_kept);
        media.state.crash_keeping(state_kept);
    }

    /// Returns the bytes that the log holds, and those of the state.
    #[must_use]
    pub fn used(&self) -> (u64, u64) {
        let media = self.inner().media.clone();
        let used = |usage: Result<Usage, StorageError>| usage.map_or(0, |usage| usage.used);
        (used(media.log.usage()), used(media.state.usage()))
    }

    /// The log as the last process left it.
    #[must_use]
    pub fn log(&self) -> Arc<dyn LogStore> {
        self.inner().media.log.clone()
    }

    /// The state as the running process has it, or as the last one left it, for checks that look from outside.
    #[must_use]
    pub fn state(&self) -> Arc<dyn StateStore> {
        let inner = self.inner();
        inner.live_state.clone().map_or_else(
            || inner.media.state.clone() as Arc<dyn StateStore>,
            |live| live.0,
        )
    }

    /// The stored rows, below the caches of a process and without faults.
    #[must_use]
    pub fn stored_state(&self) -> Arc<dyn StateStore> {
        self.inner().media.state.clone()
    }

    /// Until the next crash, [`Disk::state`] returns the view that `over` builds on the stored rows. A process uses
    /// this to show the newer rows that it has in memory.
    pub fn show_state(&self, over: impl FnOnce(Arc<dyn StateStore>) -> Arc<dyn StateStore>) {
        let mut inner = self.inner();
        inner.live_state = Some(LiveState(over(inner.media.state.clone())));
    }
}

/// One process's access to a disk. Every operation passes through it, and meets the planned faults here.
#[derive(Clone)]
struct Access {
    disk: Arc<Disk>,
    /// The disk's generation when the process opened it.
    generation: u64,
}

impl Access {
    /// Counts an operation, and fails it if the process is dead or an I/O error is due. Call it before every operation.
    fn check(&self) -> Result<(), StorageError> {
        DISK_OPERATIONS.set(DISK_OPERATIONS.get() + 1);
        let mut inner = self.disk.inner();
        if inner.generation != self.generation {
            return Err(StorageError::Io(
                "the process that opened this store is dead".into(),
            ));
        }

        if let Some(left) = inner.failure.as_mut() {
            *left = left.saturating_sub(1);
            if *left == 0 {
                inner.failure = None;
                HAS_FAILED.set(true);
                return Err(StorageError::Io("the medium does not answer".into()));
            }
        }
        Ok(())
    }

    /// Performs a write or a sync. A trap is a crash that is planned for a later operation. If it is due, the process
    /// dies instead: before the operation, or after it and before its caller learns of that.
    fn change<T>(
        &self,
        operation: impl FnOnce() -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        // This fails if the process is dead, or an injected I/O error is due.
        self.check()?;

        let sprung = {
            let mut inner = self.disk.inner();
            match inner.trap.as_mut() {
                Some(trap) if trap.operations_left > 1 => {
                    trap.operations_left -= 1;
                    None
                }
                _ => inner.trap.take(),
            }
        };

        let Some(Trap { crash, .. }) = sprung else {
            return operation();
        };

        if draw(0..2) == 0 {
            let _ = operation();
        }
        trace::event("the process dies in the middle of a disk operation");
        self.disk.crash(crash);
        panic!("{FATAL}: a crash by plan");
    }

    /// As [`Self::change`], for the state, which may also refuse all writes.
    fn change_state(
        &self,
        operation: impl FnOnce() -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        self.change(|| {
            if self.disk.inner().refuses_state_writes {
                let damage = "checksum of a block that a compaction has read";
                return Err(StorageError::Corrupt(damage.into()));
            }
            operation()
        })
    }

    /// Fails with [`StorageError::Full`] if `bytes` more do not fit on the disk.
    fn admit(&self, bytes: u64) -> Result<(), StorageError> {
        // The sizes are summed up only when they matter.
        let Some(capacity) = self.disk.inner().capacity else {
            return Ok(());
        };

        let (log, state) = self.disk.used();
        let used = log + state;
        if used + bytes <= capacity {
            return Ok(());
        }
        Err(StorageError::Full {
            used,
            wanted: bytes,
            room: capacity.saturating_sub(used),
        })
    }

    /// Corrects a store's usage for the disk's capacity, which both stores share.
    fn usage(&self, store_usage: Usage) -> Usage {
        let Some(capacity) = self.disk.inner().capacity else {
            return store_usage;
        };

        let (log, state) = self.disk.used();
        Usage {
            used: store_usage.used,
            available: capacity.saturating_sub(log + state),
            for_compaction: 0,
        }
    }

    /// Fails if a scan of `from..to` would meet damage.
    fn check_range(&self, from: &[u8], to: &[u8]) -> Result<(), StorageError> {
        let inner = self.disk.inner();
        let block = inner.media.damaged_block.as_ref();
        let meets_block =
            block.is_some_and(|block| from < block.end.as_slice() && block.start.as_slice() < to);
        let meets_row = inner
            .media
            .damaged_rows
            .iter()
            .any(|key| from <= key.as_slice() && key.as_slice() < to);

        if meets_block || meets_row {
            return Err(state_checksum_error());
        }
        Ok(())
    }

    /// Fails if a read of this key would meet damage.
    fn check_row(&self, key: &[u8]) -> Result<(), StorageError> {
        let inner = self.disk.inner();
        let block = inner.media.damaged_block.as_ref();
        let is_in_block =
            block.is_some_and(|block| block.start.as_slice() <= key && key < block.end.as_slice());

        if is_in_block || inner.media.damaged_rows.contains(key) {
            return Err(state_checksum_error());
        }
        Ok(())
    }
}

fn state_checksum_error() -> StorageError {
    StorageError::Corrupt("checksum of a block of the state".into())
}

/// Charges for a row that was looked up, whether it exists or not.
fn charge_value(value: &Option<Bytes>) {
    delays::charge_bytes(value.as_ref().map_or(0, Bytes::len) as u64);
}

/// Charges for the seek of a scan, and wraps its visitor so that each row is charged for too.
fn charging(visit: Visit<'_>) -> impl FnMut(&[u8], &[u8]) -> bool {
    delays::charge_rows(1);
    move |key, value| {
        delays::charge_bytes(value.len() as u64);
        visit(key, value)
    }
}

impl StateView for Viewed<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.access.check()?;
        self.access.check_row(key)?;
        self.view.get(key).inspect(charge_value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.access.check()?;
        self.access.check_range(from, to)?;
        self.view.scan(from, to, &mut charging(visit))
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.access.check()?;
        self.access.check_range(from, to)?;
        self.view.scan_reverse(from, to, &mut charging(visit))
    }
}

/// A store as one process has opened it.
struct Owned<S> {
    store: Arc<S>,
    access: Access,
}

/// A snapshot of the state that one process has taken.
struct Viewed<'a> {
    view: Box<dyn StateView + 'a>,
    access: Access,
}

impl LogStore for Owned<MemoryLog> {
    fn write(&self, ops: &[LogOp]) -> Result<(), StorageError> {
        let bytes = ops.iter().map(LogOp::size).sum();
        self.access.admit(bytes)?;
        delays::charge_bytes(bytes);
        self.access.change(|| self.store.write(ops))
    }

    fn sync(&self) -> Result<(), StorageError> {
        let skips_log_syncs = self.access.disk.inner().skips_log_syncs;
        self.access.change(|| {
            if skips_log_syncs {
                Ok(())
            } else {
                self.store.sync()
            }
        })
    }

    /// Scans the log, and charges simulated time for the bytes. It fails at the first entry that a fault has damaged.
    fn scan(
        &self,
        group: u32,
        range: Range<u64>,
        visit: &mut dyn FnMut(u64, Bytes) -> bool,
    ) -> Result<(), StorageError> {
        self.access.check()?;
        let damaged = self.access.disk.inner().media.damaged_entries.clone();
        let mut has_met_damage = false;
        self.store.scan(group, range, &mut |index, entry| {
            delays::charge_bytes(entry.len() as u64);
            has_met_damage = damaged.contains(&(group, index));
            !has_met_damage && visit(index, entry)
        })?;

        if has_met_damage {
            Err(StorageError::Corrupt(
                "checksum of a block of the log".into(),
            ))
        } else {
            Ok(())
        }
    }

    fn bounds(&self, group: u32) -> Result<LogBounds, StorageError> {
        self.access.check()?;
        self.store.bounds(group)
    }

    fn vote(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.access.check()?;
        self.store.vote(group)
    }

    fn committed(&self, group: u32) -> Result<Option<Bytes>, StorageError> {
        self.access.check()?;
        self.store.committed(group)
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.access.check()?;
        Ok(self.access.usage(self.store.usage()?))
    }
}

impl StateView for Owned<MemoryState> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.access.check()?;
        self.access.check_row(key)?;
        self.store.get(key).inspect(charge_value)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.access.check()?;
        self.access.check_range(from, to)?;
        self.store.scan(from, to, &mut charging(visit))
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.access.check()?;
        self.access.check_range(from, to)?;
        self.store.scan_reverse(from, to, &mut charging(visit))
    }
}

impl StateStore for Owned<MemoryState> {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        let bytes = batch.size();
        self.access.admit(bytes)?;
        delays::charge_bytes(bytes);
        self.access.change_state(|| self.store.write(batch))
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.access.change_state(|| self.store.flush())
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.access.check()?;
        self.store.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(Viewed {
            view: self.store.view(),
            access: self.access.clone(),
        })
    }

    fn reclaim(&self) -> Result<(), StorageError> {
        self.access.check()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.access.check()?;
        Ok(Box::new(Viewed {
            view: self.store.export()?,
            access: self.access.clone(),
        }))
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.access.check()?;
        Ok(self.access.usage(self.store.usage()?))
    }
}

/// Draws how many of `batches` survive a crash. In a third of the crashes it is `worst`, which a uniform draw would
/// hardly ever give. The worst case is the shortest log with the newest state.
fn draw_kept(batches: usize, worst: usize) -> usize {
    let drawn = draw(0..3 * (batches as u64 + 1)) as usize;
    if drawn <= batches {
        worst
    } else {
        drawn % (batches + 1)
    }
}
