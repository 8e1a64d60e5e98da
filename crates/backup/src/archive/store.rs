//! The object store of an archive: named objects that are created once and never changed.

use std::path::PathBuf;

use bytes::Bytes;
use futures_util::future::BoxFuture;

use crate::Problem;

/// Why a request to the object store failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// There is an object of this name, which stays as it is.
    #[error("there is an object of this name already")]
    Exists,
    /// The credentials are invalid, or do not allow the request. A message as in `Failed`.
    #[error("{0}")]
    Denied(String),
    /// The object exists, in a tier from which it must be restored before it can be read.
    #[error("it is in a cold storage tier")]
    Cold,
    /// The store's response as a message for users, without secrets.
    #[error("{0}")]
    Failed(String),
}

impl StoreError {
    /// Converts this error into a problem with the object at `path`.
    pub(crate) fn at(&self, path: PathBuf) -> Problem {
        let reason = self.to_string();
        match self {
            Self::Denied(_) => Problem::Denied { path, reason },
            Self::Cold => Problem::Cold(path),
            Self::Exists | Self::Failed(_) => Problem::Unreachable { path, reason },
        }
    }
}

/// An object or folder in a listing.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListEntry {
    /// Its whole name.
    pub name: String,
    /// Its size. None: it is a folder.
    pub bytes: Option<u64>,
}

/// An object store, or a prefix in one. Every request ends: one that makes no progress times out.
pub trait Store: Send + Sync {
    /// Its address in messages: a path, or `s3://bucket/prefix`.
    fn address(&self) -> &str;

    /// Creates an object, atomically and durably, unless it exists.
    fn create<'a>(&'a self, name: &'a str, content: Bytes)
    -> BoxFuture<'a, Result<(), StoreError>>;

    /// The content of an object. None: it does not exist.
    fn read<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Bytes>, StoreError>>;

    /// The size of an object. None: it does not exist.
    fn size<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<u64>, StoreError>>;

    /// What tells an object from a copy of it in another store, such as the name of its bucket or the inode of its file. Every client of
    /// one store gets the same text. None: the object does not exist, or the store has nothing of the kind.
    fn identity<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, Result<Option<String>, StoreError>> {
        Box::pin(async { Ok(None) })
    }

    /// What is directly in a folder, in order of the names. An empty name is the whole store.
    fn list<'a>(&'a self, folder: &'a str) -> BoxFuture<'a, Result<Vec<ListEntry>, StoreError>>;

    /// Removes an object, if it is there.
    fn delete<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), StoreError>>;
}
