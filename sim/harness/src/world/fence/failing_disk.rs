//! A standby's disk that fails once: a write of its rows is refused, or an object of its spool is read damaged.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_backup::archive::{ListEntry, Store, StoreError};
use mainstay_storage::{StateBatch, StateStore, StateView, StorageError, Usage, Visit};

type Response<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// Counts the accesses that can fail, of the rows and the spool together. The default never fails.
#[derive(Default)]
pub struct FailingDisk {
    accesses: AtomicU64,
    failing_access: Option<u64>,
}

impl FailingDisk {
    /// The first access has the number 0.
    pub fn at(access: u64) -> Self {
        Self {
            failing_access: Some(access),
            ..Self::default()
        }
    }

    /// How many there were so far.
    pub fn accesses(&self) -> u64 {
        self.accesses.load(Ordering::Relaxed)
    }

    /// Puts a store of rows or of objects on this disk.
    pub fn holding<S: ?Sized>(self: &Arc<Self>, store: Arc<S>) -> Arc<OnFailingDisk<S>> {
        Arc::new(OnFailingDisk {
            store,
            disk: Arc::clone(self),
        })
    }

    fn fails_now(&self) -> bool {
        let access = self.accesses.fetch_add(1, Ordering::Relaxed);
        Some(access) == self.failing_access
    }

    fn admit_write(&self) -> Result<(), StorageError> {
        if self.fails_now() {
            return Err(StorageError::Io("an injected error".into()));
        }
        Ok(())
    }
}

pub struct OnFailingDisk<S: ?Sized> {
    store: Arc<S>,
    disk: Arc<FailingDisk>,
}

impl<S: StateStore> StateView for OnFailingDisk<S> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get(key)
    }

    fn scan(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.store.scan(from, to, visit)
    }

    fn scan_reverse(&self, from: &[u8], to: &[u8], visit: Visit<'_>) -> Result<(), StorageError> {
        self.store.scan_reverse(from, to, visit)
    }
}

impl<S: StateStore> StateStore for OnFailingDisk<S> {
    fn write(&self, batch: StateBatch) -> Result<(), StorageError> {
        self.disk.admit_write()?;
        self.store.write(batch)
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.disk.admit_write()?;
        self.store.flush()
    }

    fn get_persisted(&self, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.store.get_persisted(key)
    }

    fn view(&self) -> Box<dyn StateView + '_> {
        self.store.view()
    }

    fn export(&self) -> Result<Box<dyn StateView>, StorageError> {
        self.store.export()
    }

    fn usage(&self) -> Result<Usage, StorageError> {
        self.store.usage()
    }
}

impl<S: Store> Store for OnFailingDisk<S> {
    fn address(&self) -> &str {
        self.store.address()
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Response<'a, ()> {
        self.store.create(name, content)
    }

    fn read<'a>(&'a self, name: &'a str) -> Response<'a, Option<Bytes>> {
        Box::pin(async move {
            let content = self.store.read(name).await?;
            if content.is_some() && self.disk.fails_now() {
                return Ok(Some(Bytes::from_static(b"damaged")));
            }
            Ok(content)
        })
    }

    fn size<'a>(&'a self, name: &'a str) -> Response<'a, Option<u64>> {
        self.store.size(name)
    }

    fn identity<'a>(&'a self, name: &'a str) -> Response<'a, Option<String>> {
        self.store.identity(name)
    }

    fn list<'a>(&'a self, folder: &'a str) -> Response<'a, Vec<ListEntry>> {
        self.store.list(folder)
    }

    fn delete<'a>(&'a self, name: &'a str) -> Response<'a, ()> {
        self.store.delete(name)
    }
}
