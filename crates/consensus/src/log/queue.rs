//! The queue of log operations: all groups of a node put theirs in, and the one writer takes them out. It is bounded in
//! operations and in bytes.

use std::sync::Arc;

use mainstay_base::Knob;
use mainstay_storage::{LogOp, StorageError};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};

use crate::log::group_log::GroupLog;

/// Operations that may wait.
const OPERATIONS: usize = 1024;
/// Bytes of entries that may wait, in units of [`UNIT`].
const UNITS: Knob<u32> = Knob::new("log: KiB in the queue of the writer", 64 << 10, &[4, 64]);
const UNIT: usize = 1 << 10;

/// Who waits for an operation to be durable.
pub(crate) enum SyncWaiter {
    /// Whoever gave this function, which is then called.
    Call(Box<dyn FnOnce() + Send>),
    /// A task.
    Signal(oneshot::Sender<()>),
    /// Nobody, but the operation is written at once.
    Nobody,
    /// Nobody, and the operation may wait until another one is written.
    Lazy,
}

impl SyncWaiter {
    pub fn tell(self) {
        match self {
            Self::Call(call) => call(),
            // Whoever waited may be gone.
            Self::Signal(tell) => drop(tell.send(())),
            Self::Nobody | Self::Lazy => {}
        }
    }
}

/// What waits in the queue: an operation, or a request to be told when all before it is durable.
pub(crate) struct Item {
    pub op: Option<LogOp>,
    /// The log that it changes, and its number there.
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

/// The sending end.
#[derive(Clone)]
pub(crate) struct Queue {
    sender: mpsc::Sender<QueuedItem>,
    room: Arc<Semaphore>,
}

/// A place in the queue.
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
        (
            Self {
                sender,
                room: Arc::new(Semaphore::new(UNITS.get() as usize)),
            },
            receiver,
        )
    }

    /// Waits for room.
    pub async fn slot(&self, bytes: usize) -> Result<Slot<'_>, StorageError> {
        // What is larger than the whole queue takes all of it.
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
        let (tell, told) = oneshot::channel();
        self.slot(0).await?.send(Item {
            op: None,
            group: None,
            done: SyncWaiter::Signal(tell),
        });
        told.await.map_err(|_| Self::closed())
    }

    pub fn closed() -> StorageError {
        StorageError::Io("the log's writer has ended".into())
    }
}
