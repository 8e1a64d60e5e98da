//! Reacts to damaged rows: a replica that has one serves nothing more, since it is unknown which other rows are wrong.
//!
//! The store recognises damage by checksums. The first read of a damaged row quarantines the replica of the row's
//! group, and the group's leader rebuilds it. Other groups go on. The process ends if there is no other replica, if the
//! row belongs to no group, or if the store cannot be written. If damage is found while the node starts, it does not
//! start. A member then copies what is whole into a new store at its next start (`salvage`); a single node must be repaired
//! or restored from a backup.

use std::ops::Deref;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use mainstay_runtime::Runtime;
use mainstay_storage::{
    StateBatch, StateStore, StateView, StorageError, StoreFigures, Usage, Visit,
};

/// Quarantines the replica of a group, with a reason. Returns whether that is possible.
type Quarantine = Box<dyn Fn(u32, &str) -> bool + Send + Sync>;

/// Watches the errors of the state store, and quarantines a replica or ends the process when one reports damage.
#[derive(Clone)]
pub(crate) struct Guard {
    /// Empty until the node serves.
    quarantine: Arc<OnceLock<Quarantine>>,
    /// Ends the process.
    fatal: fn(&str) -> !,
}

/// The group of the row with this key, which begins with the group's number.
fn group_of(key: &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*key.first_chunk()?))
}

impl Guard {
    pub(crate) fn new<R: Runtime>() -> Self {
        Self {
            quarantine: Arc::default(),
            fatal: R::fatal,
        }
    }

    /// Arms the guard: from now on damage quarantines a replica, or stops the node. Before that, it only fails the start.
    pub(crate) fn serves(&self, quarantine: Quarantine) {
        // This is called once.
        let _set = self.quarantine.set(quarantine);
    }

    /// Wraps a store, so that this guard sees its errors.
    pub(crate) fn watch(&self, store: Arc<dyn StateStore>) -> Arc<dyn StateStore> {
        Arc::new(GuardedStore {
            store,
            guard: self.clone(),
        })
    }

    /// Passes on the result of reading this key, or the rows from it on. Damage quarantines the replica of the key's
    /// group, and ends the process if that is not possible.
    fn read<T>(&self, key: &[u8], read: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(error @ StorageError::Corrupt(_)) = &read
            && let Some(quarantine) = self.quarantine.get()
            && !group_of(key).is_some_and(|group| quarantine(group, &error.to_string()))
        {
            (self.fatal)(&format!("the stored state is damaged: {error}"));
        }
        read
    }

    /// Passes on the result of an operation on the whole store. Damage ends the process, since it has no known group.
    fn checked<T>(&self, result: Result<T, StorageError>) -> Result<T, StorageError> {
        if let Err(error @ StorageError::Corrupt(_)) = &result
            && self.quarantine.get().is_some()
        {
            (self.fatal)(&format!("the stored state is damaged: {error}"));
        }
        result
    }
}

/// A store, or a view of one, whose errors pass through a [`Guard`].
struct GuardedStore<S> {
    store: S,
    guard: Guard,
}

impl<S: Deref<Target: StateView> + Send + Sync> StateView for GuardedStore<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.guard.read(key, self.store.get(key))
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.guard.read(from, self.store.scan(from, to, visit))
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.guard
            .read(from, self.store.scan_reverse(from, to, visit))
    }
}

impl StateStore for GuardedStore<Arc<dyn StateStore>> {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        self.guard.checked(self.store.write(batch))
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.guard.checked(self.store.flush())
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.guard.read(key, self.store.get_persisted(key))
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        Box::new(GuardedStore {
            store: self.store.view(),
            guard: self.guard.clone(),
        })
    }

    fn reclaim(&self) -> Result<(), StorageError> {
        self.guard.checked(self.store.reclaim())
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        let view = self.guard.checked(self.store.export())?;
        Ok(Box::new(GuardedStore {
            store: view,
            guard: self.guard.clone(),
        }))
    }

    fn estimate_bytes(&self, from: &[u8], to: &[u8]) -> u64 {
        self.store.estimate_bytes(from, to)
    }

    fn live_blob_bytes(&self) -> u64 {
        self.store.live_blob_bytes()
    }

    fn figures(&self) -> StoreFigures {
        self.store.figures()
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.store.usage()
    }
}
