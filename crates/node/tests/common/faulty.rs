//! A store in which some rows are damaged until they are overwritten, or hidden from scans, or that is slow, or
//! that holds up a reader.

use std::sync::{Arc, Mutex};
use std::thread::{self, ThreadId};
use std::time::Duration;

use bytes::Bytes;
use mainstay_base::sync::lock;
use mainstay_storage::{
    MemoryState, StateBatch, StateOp, StateStore, StateView, StorageError, Usage, Visit,
};

/// Rows with this prefix of their key are damaged.
#[derive(Clone, Default)]
pub struct Damage(Arc<Mutex<Option<Vec<u8>>>>);

impl Damage {
    pub fn begin(&self, prefix: Vec<u8>) {
        *lock(&self.0) = Some(prefix);
    }

    pub fn is_there(&self) -> bool {
        lock(&self.0).is_some()
    }

    fn check(&self, meets: impl Fn(&[u8]) -> bool) -> Result<(), StorageError> {
        match &*lock(&self.0) {
            Some(prefix) if meets(prefix) => Err(StorageError::Corrupt("a test says so".into())),
            _ => Ok(()),
        }
    }

    fn check_range(&self, from: &[u8], to: &[u8]) -> Result<(), StorageError> {
        self.check(|prefix| (from <= prefix || from.starts_with(prefix)) && prefix < to)
    }

    fn repair(&self, batch: &StateBatch) {
        let mut damaged = lock(&self.0);
        let covers = |op: &StateOp| matches!((op, &*damaged), (StateOp::DeleteRange(from, to), Some(prefix)) if from <= prefix && prefix < to);
        if batch.ops().iter().any(covers) {
            *damaged = None;
        }
    }
}

/// Scans pass over the rows with this prefix of their key, so that a leader's cache comes to lack them.
#[derive(Clone, Default)]
pub struct Hidden(Arc<Mutex<Option<Vec<u8>>>>);

impl Hidden {
    pub fn set(&self, prefix: Option<Vec<u8>>) {
        *lock(&self.0) = prefix;
    }

    fn hides(&self, key: &[u8]) -> bool {
        lock(&self.0)
            .as_ref()
            .is_some_and(|prefix| key.starts_with(prefix))
    }
}

/// Holds up a thread just after it has read a row, as the loss of its core would.
#[derive(Clone, Default)]
pub struct HoldUp(Arc<Mutex<Option<AwaitedRead>>>);

struct AwaitedRead {
    reader: ThreadId,
    key_end: Vec<u8>,
    meanwhile: Box<dyn FnOnce() + Send>,
}

impl HoldUp {
    /// When the calling thread next reads a key that ends so, `meanwhile` runs before it gets the value.
    pub fn after_read(&self, key_end: &[u8], meanwhile: impl FnOnce() + Send + 'static) {
        *lock(&self.0) = Some(AwaitedRead {
            reader: thread::current().id(),
            key_end: key_end.to_vec(),
            meanwhile: Box::new(meanwhile),
        });
    }

    fn note_read(&self, key: &[u8]) {
        let awaited = lock(&self.0).take_if(|awaited| {
            awaited.reader == thread::current().id() && key.ends_with(&awaited.key_end)
        });
        if let Some(awaited) = awaited {
            (awaited.meanwhile)();
        }
    }
}

/// The store with the rows.
pub struct Faulty {
    pub disk: Arc<MemoryState>,
    pub damage: Damage,
    pub hidden: Hidden,
    pub hold_up: HoldUp,
    /// How long writing a row takes. With that a node is slow on every machine.
    pub row_takes: Duration,
}

struct FaultyView<'a>(Box<dyn StateView + 'a>, Damage, Hidden);

impl StateView for FaultyView<'_> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.1.check(|prefix| key.starts_with(prefix))?;
        self.0.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.1.check_range(from, to)?;
        self.0.scan(from, to, &mut |key, value| {
            self.2.hides(key) || visit(key, value)
        })
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.1.check_range(from, to)?;
        self.0.scan_reverse(from, to, visit)
    }
}

impl StateView for Faulty {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        let value = self.view().get(key);
        self.hold_up.note_read(key);
        value
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.view().scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.view().scan_reverse(from, to, visit)
    }
}

impl StateStore for Faulty {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        thread::sleep(self.row_takes * u32::try_from(batch.ops().len()).unwrap_or(u32::MAX));
        self.damage.repair(&batch);
        self.disk.write(batch)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.disk.flush()
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.disk.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(FaultyView(
            self.disk.view(),
            self.damage.clone(),
            self.hidden.clone(),
        ))
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        Ok(Box::new(FaultyView(
            self.disk.export()?,
            self.damage.clone(),
            self.hidden.clone(),
        )))
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.disk.usage()
    }
}
