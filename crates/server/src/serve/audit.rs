//! The audit log: one JSON line for each audit event, without payloads.
//!
//! A dedicated thread writes the lines, so no call waits for the disk. While the disk is full, lines are buffered in
//! memory and administrative changes are rejected; workflows continue.

mod entry;
mod output;
mod repeats;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use clap::ValueEnum;
use mainstay_base::Timestamp;
use mainstay_base::sync::lock;
use mainstay_frontend::auth::{AuditEvent, AuditSink, MethodKind};
use thiserror::Error;

use entry::Entry;
#[cfg(test)]
pub use entry::example;
use output::Output;
use repeats::Repeats;

/// The capacity of the queue to the writer.
const QUEUE_CAPACITY: usize = 10_000;
/// The most bytes of text in that queue.
const QUEUE_BYTES_MAX: usize = 16 << 20;
/// How often the writer checks for counted denials, a rotated file, and space on a full disk.
const TICK: Duration = Duration::from_secs(1);
/// How long a stopping server waits for the last lines to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// Why the audit log cannot be written.
#[derive(Debug, Error)]
pub enum AuditError {
    #[error("the audit log {path} cannot be opened: {source}")]
    Open { path: PathBuf, source: io::Error },
    #[error("the audit log {path} cannot be written: {source}")]
    Write { path: PathBuf, source: io::Error },
    #[error("the audit log has no thread: {0}")]
    Thread(#[source] io::Error),
}

/// Which calls are audited.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum AuditLevel {
    /// Terminations, cancellations, pauses, deletions, resets, batches, logins, changes to namespaces, schedules, task
    /// queues, keys, deployment routing and the cluster, and every denied call.
    #[default]
    Changes,
    /// Also starts, signals and all other writes to workflows.
    Writes,
    /// Every call, those of workers included.
    All,
}

impl AuditLevel {
    /// Whether this level records the event. Denials are recorded at every level.
    fn takes(self, event: &AuditEvent<'_>) -> bool {
        let is_audited_kind = match self {
            Self::Changes => event.kind == MethodKind::Change,
            Self::Writes => matches!(event.kind, MethodKind::Change | MethodKind::Write),
            Self::All => true,
        };
        event.refusal.is_some() || is_audited_kind
    }
}

/// Queues audit events for the writer.
pub struct AuditLog {
    level: AuditLevel,
    /// None when the log is being closed.
    queue: Option<SyncSender<Entry>>,
    shared: Arc<WriterState>,
    /// Signals that the last line is written.
    closed: Mutex<Receiver<()>>,
}

/// State that the producers share with the writer.
#[derive(Default)]
struct WriterState {
    queued: AtomicUsize,
    queued_bytes: AtomicUsize,
    /// Events dropped because the queue was full.
    lost: AtomicU64,
    /// Why the file cannot be written, if so.
    write_error: Mutex<Option<String>>,
}

impl WriterState {
    /// Accounts for an entry of `size` bytes that has left the queue, or found no room in it.
    fn dequeued(&self, size: usize) {
        self.queued.fetch_sub(1, Ordering::Relaxed);
        self.queued_bytes.fetch_sub(size, Ordering::Relaxed);
    }
}

impl AuditLog {
    /// Opens the file. `node` is the name of this node, or empty.
    ///
    /// # Errors
    /// If it cannot be written.
    pub fn open(path: &Path, level: AuditLevel, node: &str) -> Result<Self, AuditError> {
        let output = Output::open(path)?;
        let (queue, entries) = sync_channel(QUEUE_CAPACITY);
        let (close, closed) = sync_channel(1);
        let shared = Arc::new(WriterState::default());

        let writer = Writer {
            entries,
            output,
            node: node.to_owned(),
            repeats: Repeats::default(),
            shared: shared.clone(),
        };
        let thread = mainstay_runtime_tokio::spawn_supervised_thread("audit log", move || {
            writer.run();
            // This signals that the writer has ended, so that closing the log can wait for the last lines.
            let _ = close.send(());
        });
        thread.map_err(AuditError::Thread)?;

        Ok(Self {
            level,
            queue: Some(queue),
            shared,
            closed: Mutex::new(closed),
        })
    }
}

impl AuditSink for AuditLog {
    /// Queues an event for the writer's thread without blocking, unless the audit level leaves it out. If the queue has
    /// no room, the event is counted as lost.
    fn record(&self, event: &AuditEvent<'_>) {
        if !self.level.takes(event) {
            return;
        }
        let Some(queue) = &self.queue else { return };

        let entry = Entry::of(event);
        let size = entry.size();
        let queued = self.shared.queued.fetch_add(1, Ordering::Relaxed);
        let queued_bytes = self.shared.queued_bytes.fetch_add(size, Ordering::Relaxed);

        // Half of the queue is reserved for authorized calls, so that a flood of denials cannot hide one.
        let is_crowded = if entry.is_refusal() {
            queued > QUEUE_CAPACITY / 2 || queued_bytes > QUEUE_BYTES_MAX / 2
        } else {
            queued_bytes > QUEUE_BYTES_MAX
        };
        if is_crowded || queue.try_send(entry).is_err() {
            self.shared.dequeued(size);
            self.shared.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn write_error(&self) -> Option<String> {
        lock(&self.shared.write_error).clone()
    }
}

impl Drop for AuditLog {
    fn drop(&mut self) {
        // Dropping the sender tells the writer to flush and end.
        self.queue = None;

        let closed = self
            .closed
            .get_mut()
            .unwrap_or_else(PoisonError::into_inner);
        if closed.recv_timeout(FLUSH_TIMEOUT).is_err() {
            tracing::warn!("the last lines of the audit log could not be written");
        }
    }
}

/// The state of the thread that writes the file.
struct Writer {
    entries: Receiver<Entry>,
    output: Output,
    node: String,
    repeats: Repeats,
    shared: Arc<WriterState>,
}

impl Writer {
    /// Writes entries until the log is dropped.
    fn run(mut self) {
        loop {
            let is_open = if self.output.is_full() {
                // The queue is not read while the buffer is full, so only the reference count shows that the log was dropped.
                thread::sleep(TICK);
                Arc::strong_count(&self.shared) > 1
            } else {
                self.receive()
            };

            // Repeated denials are written as one summary line for each time window. At the end all summaries are due.
            let due = if is_open {
                self.repeats.due(Instant::now())
            } else {
                self.repeats.all()
            };
            for entry in due {
                self.add(&entry);
            }
            self.flush();

            if !is_open {
                return;
            }
        }
    }

    /// Moves entries from the queue to the output's buffer, until the queue is empty or the buffer is full. It waits
    /// briefly for the first entry. Returns whether the queue is still open.
    fn receive(&mut self) -> bool {
        let mut next = match self.entries.recv_timeout(TICK) {
            Ok(entry) => Some(entry),
            Err(RecvTimeoutError::Timeout) => None,
            Err(RecvTimeoutError::Disconnected) => return false,
        };

        while let Some(entry) = next {
            self.shared.dequeued(entry.size());
            // A repeat of a recent denial is only counted.
            if let Some(entry) = self.repeats.take(entry, Instant::now()) {
                self.add(&entry);
            }

            next = if self.output.is_full() {
                None
            } else {
                self.entries.try_recv().ok()
            };
        }
        true
    }

    fn add(&mut self, entry: &Entry) {
        self.output.add(&entry.line(&self.node));
    }

    /// Writes the buffered lines, with one about dropped events if there were any.
    fn flush(&mut self) {
        // The count goes on until the buffer has room for its line.
        let lost = if self.output.is_full() {
            0
        } else {
            self.shared.lost.swap(0, Ordering::Relaxed)
        };
        if lost > 0 {
            let since = SystemTime::now()
                .duration_since(SystemTime::UNIX_EPOCH)
                .unwrap_or_default();
            let now = Timestamp::from_nanos(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX));
            self.add(&Entry::lost(lost, now));
        }

        let write_error = self.output.write().err().map(|error| error.to_string());
        self.publish(write_error);
    }

    /// Tells the frontend whether the file can be written, and logs when that changes.
    fn publish(&self, write_error: Option<String>) {
        let mut published = lock(&self.shared.write_error);
        match (&*published, &write_error) {
            (None, Some(error)) => {
                tracing::error!(
                    "{error}; changes by administrators are refused until it can be written"
                )
            }
            (Some(_), None) => tracing::info!("the audit log is written again"),
            _ => {}
        }
        *published = write_error;
    }
}

#[cfg(test)]
mod tests;
