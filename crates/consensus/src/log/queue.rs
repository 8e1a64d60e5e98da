//! The queue of log operations: all groups of a node put theirs in, and the one writer takes them out. It is bounded in
//! operations and in bytes.

use std::sync::Arc;

use mainstay_base::Knob;
use mainstay_storage::{LogOp, StorageError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::log::group_log::GroupLog;

/// How many operations the queue holds.
const OPERATIONS: usize = 1024;
/// How many bytes of entries the queue holds, in units of [`UNIT`].
const UNITS: Knob<u32> = Knob::new("log: KiB in the queue of the writer", 64 << 10, &[4, 64]);
const UNIT: usize = 1 << 10;

/// What the writer does once an operation is durable.
pub(crate) enum SyncWaiter {
    /// It calls this function.
    Call(Box<dyn FnOnce() + Send>),
    /// It wakes a task.
    Signal(oneshot::Sender<()>),
    /// Nothing. The operation is written and synced at once all the same.
    Nobody,
    /// Nothing, and the operation is held back until another one needs a sync.
    Lazy,
}

impl SyncWaiter {
    /// Reports that the operation is durable.
    pub fn notify(self) {
        match self {
            Self::Call(call) => call(),
            // The task may have been cancelled.
            Self::Signal(sender) => drop(sender.send(())),
            Self::Nobody | Self::Lazy => {}
        }
    }
}

/// An item of the queue: an operation, or without one a barrier, which only waits until all earlier items are durable.
pub(crate) struct Item {
    pub op: Option<LogOp>,
    /// The group's log that the operation changes, and its sequence number there.
    pub group: Option<(Arc<GroupLog>, u64)>,
    pub done: SyncWaiter,
}

impl Item {
    pub fn is_lazy(&self) -> bool {
        matches!(self.done, SyncWaiter::Lazy)
    }
}

/// An item, with its share of the bytes that the queue may hold.
pub(crate) struct QueuedItem {
    pub item: Item,
    pub room: OwnedSemaphorePermit,
}

impl QueuedItem {
    /// Reports that the item is durable, and frees its bytes in the queue.
    pub fn finish(self) {
        // The tail must know before the waiter, which may ask it at once.
        if let Some((log, number)) = self.item.group {
            log.mark_durable(number);
        }
        self.item.done.notify();
        drop(self.room);
    }
}

/// The sending end of the queue.
#[derive(Clone)]
pub(crate) struct Queue {
    sender: mpsc::Sender<QueuedItem>,
    room: Arc<Semaphore>,
}

/// A reserved place in the queue. Sending into it does not wait, so it can be done under a lock.
pub(crate) struct Slot<'a> {
    permit: mpsc::Permit<'a, QueuedItem>,
    room: OwnedSemaphorePermit,
}

impl Slot<'_> {
    pub fn send(self, item: Item) {
        self.permit.send(QueuedItem {
            item,
            room: self.room,
        });
    }
}

impl Queue {
    pub fn new() -> (Self, mpsc::Receiver<QueuedItem>) {
        let (sender, receiver) = mpsc::channel(OPERATIONS);
        let room = Arc::new(Semaphore::new(UNITS.get() as usize));

        (Self { sender, room }, receiver)
    }

    /// Reserves a place for an operation of so many bytes, and waits while the queue is full.
    pub async fn slot(&self, bytes: usize) -> Result<Slot<'_>, StorageError> {
        // An operation that is larger than the whole queue takes all of it.
        let units = u32::try_from(bytes / UNIT)
            .unwrap_or(u32::MAX)
            .min(UNITS.get());

        let room = self
            .room
            .clone()
            .acquire_many_owned(units)
            .await
            .map_err(|_| Self::closed())?;
        let permit = self.sender.reserve().await.map_err(|_| Self::closed())?;
        Ok(Slot { permit, room })
    }

    /// Returns when everything queued before is durable.
    pub async fn barrier(&self) -> Result<(), StorageError> {
        let (sender, synced) = oneshot::channel();
        self.slot(0).await?.send(Item {
            op: None,
            group: None,
            done: SyncWaiter::Signal(sender),
        });

        synced.await.map_err(|_| Self::closed())
    }

    /// The error of an operation that comes after the writer has ended.
    pub fn closed() -> StorageError {
        StorageError::Io("the log's writer has ended".into())
    }
}
