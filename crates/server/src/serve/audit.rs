//! The audit log: who did what, as one line of JSON for each deed, and never what was in it.
//!
//! A thread of its own writes the lines, so no call waits for the disk. If the disk is full, lines wait in memory, and changes of what
//! belongs to administrators are refused until they are written; workflows go on.

mod entry;
mod output;
mod repeats;

use std::path::Path;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use clap::ValueEnum;
use mainstay_base::Timestamp;
use mainstay_base::sync::lock;
use mainstay_frontend::callers::{Audit, Deed, DeedKind};

use crate::Failure;
use entry::Entry;
#[cfg(test)]
pub use entry::example;
use output::Output;
use repeats::Repeats;

/// Deeds on their way to the file.
const QUEUE: usize = 10_000;
/// How often what waits is looked at: counted refusals, a file that was moved, a disk that was full.
const TICK: Duration = Duration::from_secs(1);
/// How long the last lines may take when the server stops.
const LAST_LINES: Duration = Duration::from_secs(1);

/// What is worth a line.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum AuditLevel {
    /// Terminations, deletions, resets, batches, logins, changes to namespaces, keys and the cluster, and every denied
    /// call.
    #[default]
    Changes,
    /// Also starts, signals and all other writes to workflows.
    Writes,
    /// Every call, those of workers included.
    All,
}

impl AuditLevel {
    fn takes(self, deed: &Deed<'_>) -> bool {
        deed.refusal.is_some()
            || match self {
                Self::Changes => deed.kind == DeedKind::Change,
                Self::Writes => matches!(deed.kind, DeedKind::Change | DeedKind::Write),
                Self::All => true,
            }
    }
}

/// Takes deeds, and has them written.
pub struct AuditLog {
    level: AuditLevel,
    /// None when the log is being closed.
    queue: Option<SyncSender<Entry>>,
    shared: Arc<Shared>,
    /// Hears when the last line is written.
    closed: Mutex<Receiver<()>>,
}

/// What those who tell and the one who writes know of each other.
#[derive(Default)]
struct Shared {
    waiting: AtomicUsize,
    /// Deeds that had no place in the queue.
    lost: AtomicU64,
    /// Why the file cannot be written, if so.
    trouble: Mutex<Option<String>>,
}

impl AuditLog {
    /// Opens the file. `node` is the name of this node, or empty.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn open(path: &Path, level: AuditLevel, node: &str) -> Result<Self, Failure> {
        let output = Output::open(path)?;
        let (queue, entries) = sync_channel(QUEUE);
        let (close, closed) = sync_channel(1);
        let shared = Arc::new(Shared::default());
        let writer =
            Writer { entries, output, node: node.to_owned(), repeats: Repeats::default(), shared: shared.clone() };
        let thread = thread::Builder::new().name("audit log".into()).spawn(move || {
            writer.run();
            let _ = close.send(());
        });
        thread.map_err(|error| format!("the audit log has no thread: {error}"))?;
        Ok(Self { level, queue: Some(queue), shared, closed: Mutex::new(closed) })
    }
}

impl Audit for AuditLog {
    fn record(&self, deed: &Deed<'_>) {
        if !self.level.takes(deed) {
            return;
        }
        let Some(queue) = &self.queue else { return };
        // Half of the places are for what was done: nobody hides a deed behind many refusals.
        let is_crowded = deed.refusal.is_some() && self.shared.waiting.load(Ordering::Relaxed) > QUEUE / 2;
        self.shared.waiting.fetch_add(1, Ordering::Relaxed);
        if is_crowded || queue.try_send(Entry::of(deed)).is_err() {
            self.shared.waiting.fetch_sub(1, Ordering::Relaxed);
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn trouble(&self) -> Option<String> {
        lock(&self.shared.trouble).clone()
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        self.queue = None;
        let closed = self.closed.get_mut().unwrap_or_else(PoisonError::into_inner);
        if closed.recv_timeout(LAST_LINES).is_err() {
            tracing::warn!("the last lines of the audit log could not be written");
        }
    }
}

/// The thread that writes.
struct Writer {
    entries: Receiver<Entry>,
    output: Output,
    node: String,
    repeats: Repeats,
    shared: Arc<Shared>,
}

impl Writer {
    fn run(mut self) {
        loop {
            let is_open = if self.output.is_full() {
                // Deeds wait in the queue now. Whether anybody is left to tell of some is seen when there is room again.
                thread::sleep(TICK);
                Arc::strong_count(&self.shared) > 1
            } else {
                self.receive()
            };
            let due = if is_open { self.repeats.due(Instant::now()) } else { self.repeats.all() };
            due.into_iter().for_each(|entry| self.add(&entry));
            self.write();
            if !is_open {
                return;
            }
        }
    }

    /// Takes what is there, and waits a while if nothing is. Answers whether more may come.
    fn receive(&mut self) -> bool {
        let mut next = match self.entries.recv_timeout(TICK) {
            Ok(entry) => Some(entry),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return false,
        };
        while let Some(entry) = next {
            self.shared.waiting.fetch_sub(1, Ordering::Relaxed);
            if let Some(entry) = self.repeats.take(entry, Instant::now()) {
                self.add(&entry);
            }
            next = if self.output.is_full() { None } else { self.entries.try_recv().ok() };
        }
        true
    }

    fn add(&mut self, entry: &Entry) {
        self.output.add(&entry.line(&self.node));
    }

    fn write(&mut self) {
        let lost = match self.output.is_full() {
            true => 0,
            false => self.shared.lost.swap(0, Ordering::Relaxed),
        };
        if lost > 0 {
            let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
            let now = Timestamp::from_nanos(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX));
            self.add(&Entry::lost(lost, now));
        }
        let trouble = self.output.write().err();
        let mut known = lock(&self.shared.trouble);
        match (&*known, &trouble) {
            (None, Some(new)) => {
                tracing::error!("{new}; changes by administrators are refused until it can be written")
            }
            (Some(_), None) => tracing::info!("the audit log is written again"),
            _ => {}
        }
        *known = trouble;
    }
}

#[cfg(test)]
mod tests;
