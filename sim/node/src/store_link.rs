//! The way from one machine to the archive's object store, which can be cut while others still reach the store.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_backup::archive::{ListEntry, Store, StoreError};

use crate::archiver::Archivers;

type Response<'a, T> = BoxFuture<'a, Result<T, StoreError>>;

/// The object store as one machine reaches it.
pub(crate) struct StoreLink {
    pub(crate) store: Arc<dyn Store>,
    pub(crate) archivers: Arc<Archivers>,
    /// The number of the machine.
    pub(crate) machine: u8,
}

impl StoreLink {
    /// Passes a request on, or fails it if the machine is cut off. A request does nothing until it is polled, so one
    /// that is dropped here never arrives.
    fn send<'a, T: 'a>(&self, request: Response<'a, T>) -> Response<'a, T> {
        if self.archivers.is_cut_off(self.machine) {
            return Box::pin(async { Err(StoreError::Failed("there is no route to it".into())) });
        }
        request
    }
}

impl Store for StoreLink {
    fn address(&self) -> &str {
        self.store.address()
    }

    fn create<'a>(&'a self, name: &'a str, content: Bytes) -> Response<'a, ()> {
        self.send(self.store.create(name, content))
    }

    fn read<'a>(&'a self, name: &'a str) -> Response<'a, Option<Bytes>> {
        self.send(self.store.read(name))
    }

    fn size<'a>(&'a self, name: &'a str) -> Response<'a, Option<u64>> {
        self.send(self.store.size(name))
    }

    fn identity<'a>(&'a self, name: &'a str) -> Response<'a, Option<String>> {
        self.send(self.store.identity(name))
    }

    fn list<'a>(&'a self, folder: &'a str) -> Response<'a, Vec<ListEntry>> {
        self.send(self.store.list(folder))
    }

    fn delete<'a>(&'a self, name: &'a str) -> Response<'a, ()> {
        self.send(self.store.delete(name))
    }
}
