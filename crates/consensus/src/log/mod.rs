//! The write-ahead log of a node, which all its groups share. One writer does group commit: it takes the queued
//! operations, writes them as one batch, syncs once, and notifies their waiters in order.
//!
//! While a batch is on its way to the disk, the next one gathers. Operations are written in the order in which they
//! were queued, so none is ever durable before an earlier one. A group's commit index is only a hint: of
//! several such hints in a batch the last one is written, and a hint alone causes no sync.
//!
//! While the CPUs are saturated, a commit delay makes the batches larger. Commands wait for a CPU far longer then.

mod disk_reserve;
pub(crate) mod group_log;
pub(crate) mod health;
pub(crate) mod large_entries;
mod queue;
pub(crate) mod read_ahead;
mod sizes;
pub(crate) mod spans;
mod tail;

use std::collections::BTreeSet;
use std::future::Future;
use std::marker::PhantomData;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use mainstay_base::sync::lock;
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime, YieldPolicy};
use mainstay_storage::{LogOp, LogStore, StorageError};
use tokio::sync::{Semaphore, mpsc};

use crate::metrics::LogMeter;
use crate::scheduling::let_others_run;
use crate::wire::rpc::VOTE_TIMEOUT;
pub use disk_reserve::DiskReserve;
pub(crate) use disk_reserve::StagedBytes;
use group_log::GroupLog;
use health::Health;
use queue::{Queue, QueuedItem};

/// A batch ends when it reaches this many operations, or this many bytes.
const BATCH_OPERATIONS: Knob<usize> = Knob::new("log: operations of a batch", 1024, &[16, 64]);
const BATCH_BYTES: Knob<u64> = Knob::new("log: bytes of a batch", 16 << 20, &[8 << 10]);
/// How many reads of entries that an earlier process wrote may run at once. Their sizes are unknown, so they cannot be bounded in bytes.
const OLD_READS_MAX: usize = 4;
/// The least time from one sync to the next while the CPUs are contended.
const COMMIT_DELAY: Knob<Duration> =
    Knob::near("consensus log: commit delay", Duration::from_millis(4));
/// The same while they are not. It is zero except in the simulator.
const USUAL_COMMIT_DELAY: Knob<Duration> = Knob::new(
    "log: commit delay",
    Duration::ZERO,
    &[COMMIT_DELAY.production()],
);
/// A lone client's write is brief if it has at most these bytes, and the last syncs took at most that time. A brief write
/// saves the hand-over to a disk thread (`Runtime::brief_disk`).
const BRIEF_BYTES: Knob<u64> = Knob::new("log: bytes of a brief write", 64 << 10, &[256]);
const BRIEF_SYNC: Knob<Duration> =
    Knob::near("consensus log: brief sync", Duration::from_millis(1));
/// A disk that needs longer than this counts as stopped, not as slow: elections do not wait longer for it.
pub(crate) const SYNC_MAX: Knob<Duration> =
    Knob::near("consensus log: sync max", Duration::from_millis(1500));

// A voter may wait for a sync that is under way, for that of another vote, and for its own.
const _: () = assert!(
    3 * SYNC_MAX.production().as_millis() < VOTE_TIMEOUT.production().as_millis(),
    "with slow disks no group would get a leader"
);

/// The log of a node. Clones are handles of the same one; its writer ends with the last of them.
pub struct Log<R: Runtime> {
    store: Arc<dyn LogStore>,
    queue: Queue,
    shared: Arc<WriterShared>,
    syncs: Arc<Syncs<R>>,
    disk_reserve: Arc<DiskReserve>,
    old_reads: Arc<Semaphore>,
    runtime: PhantomData<fn() -> R>,
}

impl<R: Runtime> Clone for Log<R> {
    fn clone(&self) -> Self {
        Self {
            store: self.store.clone(),
            queue: self.queue.clone(),
            shared: self.shared.clone(),
            syncs: self.syncs.clone(),
            disk_reserve: self.disk_reserve.clone(),
            old_reads: self.old_reads.clone(),
            runtime: PhantomData,
        }
    }
}

/// The state that the writer shares with the handles: its counters, and the hints that tune its batching.
#[derive(Default)]
struct WriterShared {
    syncs: AtomicU64,
    operations: AtomicU64,
    bytes: AtomicU64,
    cpu_load: Mutex<CpuLoad>,
    has_peers: AtomicBool,
}

/// How much a node's tasks wait for CPUs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CpuLoad {
    /// Hardly ever.
    #[default]
    Light,
    /// Now and then. What no caller waits for is batched: appends to lazy followers.
    Busy,
    /// Often. Proposals and syncs are batched too.
    Contended,
}

/// The writer's counters since the start of the process.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogFigures {
    /// Batches written, each with one sync.
    pub syncs: u64,
    /// Operations in them.
    pub operations: u64,
    /// Bytes of entries and values in them.
    pub bytes: u64,
}

impl<R: Runtime> Log<R> {
    /// Starts the writer. Nothing else may write to this store.
    pub fn start(store: Arc<dyn LogStore>) -> Self {
        let (queue, receiver) = Queue::new();
        let (shared, syncs) = (Arc::<WriterShared>::default(), Arc::new(Syncs::new()));

        R::spawn_supervised(
            "log writer",
            Writer::new(store.clone(), receiver, shared.clone(), syncs.clone()).run(),
        );
        Self {
            store,
            queue,
            shared,
            syncs,
            disk_reserve: Arc::default(),
            old_reads: Arc::new(Semaphore::new(OLD_READS_MAX)),
            runtime: PhantomData,
        }
    }

    /// Returns when everything queued before is durable.
    ///
    /// # Errors
    /// If the writer has ended.
    // Not an `async fn`: with the log borrowed in it, the compiler does not find the future of a caller to be `Send`.
    pub fn barrier(&self) -> impl Future<Output = Result<(), StorageError>> + Send + use<R> {
        let queue = self.queue.clone();
        async move { queue.barrier().await }
    }

    /// Returns the writer's counters.
    #[must_use]
    pub fn figures(&self) -> LogFigures {
        LogFigures {
            syncs: self.shared.syncs.load(Ordering::Relaxed),
            operations: self.shared.operations.load(Ordering::Relaxed),
            bytes: self.shared.bytes.load(Ordering::Relaxed),
        }
    }

    pub(crate) fn cpu_load(&self) -> CpuLoad {
        *lock(&self.shared.cpu_load)
    }

    /// Decides how much the log and its groups batch.
    pub fn set_cpu_load(&self, load: CpuLoad) {
        *lock(&self.shared.cpu_load) = load;
    }

    /// Records that this node is part of a cluster, where no write counts as brief.
    pub(crate) fn note_peers(&self) {
        self.shared.has_peers.store(true, Ordering::Relaxed);
    }

    /// The budget of disk space for entries and snapshots that leaders on other nodes send.
    #[must_use]
    pub fn disk_reserve(&self) -> &Arc<DiskReserve> {
        &self.disk_reserve
    }

    /// How long the current sync has taken so far. None if no sync is under way.
    #[must_use]
    pub fn sync_under_way(&self) -> Option<Duration> {
        self.syncs
            .with(|recent| recent.begun.map(|begun| begun.elapsed()))
    }

    /// The estimate of the disk's sync latency.
    pub(crate) fn syncs(&self) -> &Arc<Syncs<R>> {
        &self.syncs
    }

    /// Opens a group's log.
    pub(crate) async fn open(
        &self,
        group: u32,
        health: Arc<Health>,
    ) -> Result<Arc<GroupLog>, StorageError> {
        // After a kill the store may hold what was never synced. It is synced before anything is applied from it; and
        // what an earlier run of the group in this process queued is written.
        self.barrier().await?;

        let store = self.store.clone();
        let queue = self.queue.clone();
        let old_reads = self.old_reads.clone();
        R::disk(move || GroupLog::open(group, store, queue, health, old_reads)).await
    }
}

/// Estimates the disk's sync latency, so that elections get more time on slow disks.
pub(crate) struct Syncs<R: Runtime>(Mutex<Recent<R>>);

struct Recent<R: Runtime> {
    /// A decaying maximum of the sync times: each shorter sync takes an eighth off.
    longest: Duration,
    /// When the sync that is under way began.
    begun: Option<R::Instant>,
}

impl<R: Runtime> Syncs<R> {
    fn new() -> Self {
        Self(Mutex::new(Recent {
            longest: Duration::ZERO,
            begun: None,
        }))
    }

    fn with<T>(&self, with: impl FnOnce(&mut Recent<R>) -> T) -> T {
        with(&mut lock(&self.0))
    }

    fn begin(&self, now: R::Instant) {
        self.with(|recent| {
            debug_assert!(recent.begun.is_none(), "one sync is under way at a time");
            recent.begun = Some(now);
        });
    }

    fn end(&self, took: Duration) {
        self.with(|recent| {
            assert!(recent.begun.is_some(), "a sync ended that never began");
            recent.begun = None;

            // A disk that has hung and recovered is not slow. Without a leader no syncs follow that would show it.
            let has_hung = recent.longest > 2 * SYNC_MAX.get();
            recent.longest = if has_hung {
                took
            } else {
                took.max(recent.longest - recent.longest / 8)
            };
        });
    }

    /// How long a sync is expected to take: as long as the last ones, or as the current one has taken already, up to [`SYNC_MAX`].
    pub fn take(&self) -> Duration {
        self.with(|recent| {
            let under_way = recent.begun.map(|begun| R::Instant::now() - begun);
            recent
                .longest
                .max(under_way.unwrap_or_default())
                .min(SYNC_MAX.get())
        })
    }
}

/// The task that writes the queue's operations to the store.
struct Writer<R: Runtime> {
    store: Arc<dyn LogStore>,
    receiver: mpsc::Receiver<QueuedItem>,
    shared: Arc<WriterShared>,
    syncs: Arc<Syncs<R>>,
    meter: LogMeter,
}

impl<R: Runtime> Writer<R> {
    fn new(
        store: Arc<dyn LogStore>,
        receiver: mpsc::Receiver<QueuedItem>,
        shared: Arc<WriterShared>,
        syncs: Arc<Syncs<R>>,
    ) -> Self {
        Self {
            store,
            receiver,
            shared,
            syncs,
            meter: LogMeter::new(),
        }
    }

    /// Writes batches until all senders of the queue are gone.
    async fn run(mut self) {
        let mut batch = Vec::new();
        let mut policy = YieldPolicy::default();

        while let Some(first) = self.receiver.recv().await {
            // Other tasks that are ready to run may be about to queue operations, which can share this sync.
            if !first.item.is_lazy() && policy.should_yield() {
                let_others_run().await;
            }
            batch.push(first);
            self.gather(&mut batch);
            // Of a group's commit indexes in the batch, only the last one is written.
            keep_last_commits(&mut batch);

            // Lazy operations, which only store a commit index, stay in the batch until another one needs a sync.
            let urgent_count = batch.iter().filter(|queued| !queued.item.is_lazy()).count();
            if urgent_count == 0 {
                continue;
            }
            // The policy mostly stops yielding after several writes that no other task has shared.
            policy.record(urgent_count > 1);

            // With a lone client, the write may block this thread. In a cluster it must not, since the appends to
            // followers must leave during the sync.
            let begun = R::Instant::now();
            let is_lone_client =
                !policy.should_yield() && !self.shared.has_peers.load(Ordering::Relaxed);
            self.write(std::mem::take(&mut batch), is_lone_client).await;

            // A delay helps only if the next batch can grow by it. That is assumed if this one had several urgent
            // operations, but fewer than a batch may have.
            let could_grow = (2..BATCH_OPERATIONS.get()).contains(&urgent_count);
            if could_grow {
                self.delay_next_commit(begun).await;
            }
        }
    }

    /// Waits until the commit delay has passed since the last write began.
    async fn delay_next_commit(&self, last: R::Instant) {
        let is_contended = *lock(&self.shared.cpu_load) == CpuLoad::Contended;
        let delay = if is_contended {
            COMMIT_DELAY.get()
        } else {
            USUAL_COMMIT_DELAY.get()
        };

        if last.elapsed() < delay {
            sometimes!("log: commit delayed");
            R::sleep_until(last + delay).await;
        }
    }

    /// Moves the operations that are already queued into the batch, until it is full.
    fn gather(&mut self, batch: &mut Vec<QueuedItem>) {
        let bytes = |queued: &QueuedItem| queued.item.op.as_ref().map_or(0, LogOp::size);
        let mut size: u64 = batch.iter().map(bytes).sum();

        while batch.len() < BATCH_OPERATIONS.get() && size < BATCH_BYTES.get() {
            let Ok(queued) = self.receiver.try_recv() else {
                return;
            };
            size += bytes(&queued);
            batch.push(queued);
        }
    }

    /// Writes and syncs a batch, and then notifies its waiters. If the disk fails, the node stops. `is_lone_client`
    /// says that the node has nothing else to do meanwhile, so that a small write to a fast disk may block this thread.
    async fn write(&self, mut batch: Vec<QueuedItem>, is_lone_client: bool) {
        sometimes!(
            batch.len() >= BATCH_OPERATIONS.get(),
            "log: batch of writes is full"
        );
        assert!(!batch.is_empty(), "an empty batch was to be written");

        let ops: Vec<LogOp> = batch
            .iter_mut()
            .filter_map(|queued| queued.item.op.take())
            .collect();
        let count = ops.len() as u64;
        let bytes = ops.iter().map(LogOp::size).sum();
        self.shared.syncs.fetch_add(1, Ordering::Relaxed);
        self.shared.operations.fetch_add(count, Ordering::Relaxed);
        self.shared.bytes.fetch_add(bytes, Ordering::Relaxed);

        let begun = R::Instant::now();
        self.syncs.begin(begun);

        let store = self.store.clone();
        let write = move || {
            if !ops.is_empty() {
                store.write(&ops)?;
            }
            sometimes!("log: about to sync");
            store.sync()
        };
        // `take` estimates how long the next sync takes.
        let is_brief =
            is_lone_client && bytes <= BRIEF_BYTES.get() && self.syncs.take() <= BRIEF_SYNC.get();
        let written = if is_brief {
            R::brief_disk(write).await
        } else {
            R::disk(write).await
        };
        if let Err(error) = written {
            R::fatal(&format!("the log cannot be written: {error}"));
        }
        sometimes!("log: synced");

        let took = R::Instant::now() - begun;
        self.syncs.end(took);
        self.meter.synced(count, bytes, took);

        for queued in batch {
            queued.finish();
        }
    }
}

/// Drops each group's hints of its commit index from the batch, except for the last one.
fn keep_last_commits(batch: &mut Vec<QueuedItem>) {
    // The batch is read backwards, so the first hint of a group that is met is its last.
    let mut groups_with_hint = BTreeSet::new();
    let mut keep: Vec<bool> = Vec::with_capacity(batch.len());
    for queued in batch.iter().rev() {
        let is_superseded = match &queued.item.op {
            Some(LogOp::Committed { group, .. }) => !groups_with_hint.insert(*group),
            _ => false,
        };
        debug_assert!(
            !is_superseded || queued.item.is_lazy(),
            "somebody waits for it to be durable"
        );
        keep.push(!is_superseded);
    }

    let mut keep = keep.into_iter().rev();
    batch.retain(|_| keep.next().unwrap_or(true));
    debug_assert!(keep.next().is_none(), "each operation was looked at once");
}
