//! Continuous backup for point-in-time recovery. An archive is a set of objects in an object store: full copies of a
//! cluster, and everything that was logged between them. A restore can stop at any restore point in that log.
//! It is unrelated to [`crate::archival`], Temporal's feature that keeps histories beyond their retention.
//!
//! ```text
//! mainstay-archive                           says what this is; the same in every archive
//! CLUSTER/log/000012/000012345               a part of the log: what all groups logged up to a restore point, or as
//!                                            much of it as fits
//! CLUSTER/copies/2026-12-18T02-30-07Z-5c1e…/ a full copy
//!     000000001 …                            its rows
//!     complete                               written last; without it the copy does not count
//! CLUSTER/closed                             a copy of the last part of the log, if a promoted standby has written that
//! CLUSTER/released/000001                    the id of a cluster that was restored from this archive, and released
//! ```
//!
//! Objects are created and never replaced, and numbers of the log have no gaps. So a conditional write lets only one of
//! two concurrent writers create the next part, and the other re-reads the archive. How restore points are taken, which
//! node writes, and how the object store is reached is not known here.

mod closing;
mod compare;
mod copies;
mod expire;
mod log;
mod marker;
pub(crate) mod object;
mod progress;
mod replica_detection;
pub(crate) mod restore;
mod split_brain;
mod store;
mod times;
mod verify;

use std::fmt::Write;
use std::path::PathBuf;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_base::{Knob, sometimes};
use serde::de::DeserializeOwned;

pub use compare::{CopyPair, ReplayStats};
pub use copies::{Copy, CopyWriter};
pub use expire::ExpiryStats;
pub use log::{End, Group, Next, checksum_of};
pub use marker::{MARK, is_in_directory};
pub use object::Block;
pub use progress::Progress;
pub use restore::{RestorePoint, replay};
pub use split_brain::{ConflictingCluster, SplitBrainCheck};
pub use store::{ListEntry, Store, StoreError};
pub use times::Span;
pub use verify::ArchiveSummary;

use crate::{Key, Problem};
use marker::MARK_TEXT;
use object::Object;

/// Objects are about this large.
const PART_BYTES: Knob<usize> = Knob::new(
    "archive: bytes of an object",
    16 << 20,
    &[4 << 10, 32 << 10],
);
/// Objects that are read concurrently.
const READ_AHEAD: Knob<usize> = Knob::new("archive: objects that are read ahead", 4, &[1, 2]);

/// An encoded object, ready to be uploaded.
#[derive(Clone, Debug)]
pub struct Upload {
    pub(crate) name: String,
    pub(crate) content: Bytes,
}

impl Upload {
    /// Its size.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.content.len() as u64
    }
}

/// The archive of one cluster.
#[derive(Clone)]
pub struct Archive {
    pub(crate) store: Arc<dyn Store>,
    cluster: String,
    key: Option<Arc<Key>>,
}

impl Archive {
    /// The archive of a cluster, without a request to the store.
    #[must_use]
    pub fn of(store: Arc<dyn Store>, cluster: &str, key: Option<Key>) -> Self {
        Self {
            store,
            cluster: cluster.to_owned(),
            key: key.map(Arc::new),
        }
    }

    /// Opens the archive of a cluster for writing, and creates it if `is_new`. Also returns its
    /// complete copies, and the end of its log.
    ///
    /// # Errors
    /// If there is something else, or another key is needed; if the store is unreachable, or ignores conditional
    /// writes.
    pub async fn open(
        store: Arc<dyn Store>,
        cluster: &str,
        key: Option<Key>,
        is_new: bool,
    ) -> Result<(Self, Vec<Copy>, Option<End>), Problem> {
        let archive = Self::of(store, cluster, key);
        let failed = |error: StoreError| archive.failed("", &error);

        // The marker is the object that identifies a location as an archive. If an archive that is not new has lost it,
        // it is created again only if the cluster can still be restored from there.
        let exists = archive.read_marker().await?;
        if !exists {
            if is_new {
                archive.mark_new().await?;
            } else {
                archive.mark_again().await?;
            }
        }

        // Check that the store honours conditional writes, the only guard against a second writer.
        // The text never changes, so a store that overwrites it loses nothing.
        match archive.store.create(MARK, MARK_TEXT.into()).await {
            Err(StoreError::Exists) => {}
            Err(error) => return Err(failed(error)),
            // The store has overwritten the marker, and is refused. A marker that this call has made is removed again.
            Ok(()) => {
                if !exists {
                    archive.store.delete(MARK).await.map_err(failed)?;
                }
                return Err(Problem::Replaces(archive.path("")));
            }
        }

        let copies = archive.copies().await?;
        let end = archive.end().await?;
        let last_key = end.as_ref().and_then(|end| end.key_name.as_ref());
        let key_name = last_key.or(copies.last().and_then(|copy| copy.key_name.as_ref()));
        if let (Some(key), None) = (key_name, archive.key()) {
            return Err(Problem::NeedsKey {
                path: archive.path(""),
                key: key.clone(),
            });
        }

        // Nodes may have saved the same key with other line ends or another encoding. Use the variant that the archive
        // was written with.
        let key = key_name
            .and_then(|name| archive.key()?.named(name))
            .map(Arc::new)
            .or_else(|| archive.key.clone());
        Ok((Self { key, ..archive }, copies, end))
    }

    /// Opens an archive for reading. `cluster` is needed only if the location has several.
    ///
    /// # Errors
    /// If there is no archive, or `cluster` does not identify exactly one of its clusters.
    pub async fn find(
        store: Arc<dyn Store>,
        cluster: Option<&str>,
        key: Option<Key>,
    ) -> Result<Self, Problem> {
        let archive = Self::of(store, "", key);
        let clusters = archive.clusters().await?;
        let cluster = match (cluster, clusters.as_slice()) {
            (Some(wanted), all) => all.iter().find(|cluster| *cluster == wanted),
            (None, [only]) => Some(only),
            (None, _) => None,
        };

        match cluster {
            Some(cluster) => Ok(Self {
                cluster: cluster.clone(),
                ..archive.clone()
            }),
            None if clusters.is_empty() => Err(Problem::NoCopy(archive.path(""))),
            None => Err(Problem::WhichCluster {
                path: archive.path(""),
                clusters: clusters.join(", "),
            }),
        }
    }

    /// The id of the archived cluster.
    #[must_use]
    pub fn cluster(&self) -> &str {
        &self.cluster
    }

    pub(crate) fn key(&self) -> Option<&Key> {
        self.key.as_deref()
    }

    /// The address of an object, for messages.
    pub(crate) fn path(&self, name: &str) -> PathBuf {
        PathBuf::from(self.store.address()).join(name)
    }

    /// The full name in the store of an object or folder of this cluster.
    pub(crate) fn name(&self, rest: &str) -> String {
        let mut name = self.cluster.clone();
        let _infallible = write!(name, "/{rest}");
        name
    }

    fn failed(&self, name: &str, error: &StoreError) -> Problem {
        error.at(self.path(name))
    }

    /// Lists a folder of this cluster.
    async fn list(&self, folder: &str) -> Result<Vec<ListEntry>, Problem> {
        let folder = self.name(folder);
        self.store
            .list(&folder)
            .await
            .map_err(|error| self.failed(&folder, &error))
    }

    /// Reads an object of this cluster. None: it does not exist.
    pub(crate) async fn read<T: DeserializeOwned>(
        &self,
        name: &str,
    ) -> Result<Option<Object<T>>, Problem> {
        let Some(content) = self.download(name).await? else {
            return Ok(None);
        };
        object::read(&self.path(&self.name(name)), &content, self.key()).map(Some)
    }

    /// Returns the raw bytes of an object of this cluster, or `None` if it does not exist.
    async fn download(&self, name: &str) -> Result<Option<Bytes>, Problem> {
        let name = self.name(name);
        self.store
            .read(&name)
            .await
            .map_err(|error| self.failed(&name, &error))
    }

    /// Creates an object. Returns false if there is another one of that name. If it fails, it may be there anyway; the
    /// same object can be created again.
    ///
    /// # Errors
    /// If the request to the object store fails.
    pub async fn create(&self, upload: &Upload) -> Result<bool, Problem> {
        self.check_mounted().await?;
        let is_ours = self.put(upload).await?;
        self.check_mounted().await?;
        Ok(is_ours)
    }

    /// Creates an object. Returns false if another one with that name exists. Unlike [`Archive::create`], it does not
    /// check that the archive's marker is still there.
    pub(crate) async fn put(&self, Upload { name, content }: &Upload) -> Result<bool, Problem> {
        let name = self.name(name);
        let failed = |error: StoreError| self.failed(&name, &error);
        match self.store.create(&name, content.clone()).await {
            // After a lost response the retry finds our own object.
            Err(StoreError::Exists) => {
                let is_ours =
                    self.store.read(&name).await.map_err(failed)?.as_ref() == Some(content);
                sometimes!(is_ours, "archive: a retried upload found its own object");
                return Ok(is_ours);
            }
            created => created.map_err(failed)?,
        }

        // Read back the size: some stores acknowledge a write and lose it.
        match self.store.size(&name).await.map_err(failed)? {
            Some(bytes) if bytes == content.len() as u64 => Ok(true),
            _ => {
                sometimes!("archive: the store lost an acknowledged object");
                Err(Problem::Lost(self.path(&name)))
            }
        }
    }

    /// Deletes an object by its full name, which includes the cluster.
    async fn delete(&self, name: &str) -> Result<(), Problem> {
        self.store
            .delete(name)
            .await
            .map_err(|error| self.failed(name, &error))
    }
}
