//! The marker object, which tells an archive from an empty directory or a wrong address.
//!
//! It is the oldest object, so a lifecycle rule of a bucket deletes it first. Then the archive is recognized by its
//! content: readers do without the marker, and a writer creates it again.

use std::fs;
use std::path::Path;

use super::{Archive, ListEntry, StoreError};
use crate::Problem;

/// The name of the object that says that there is an archive.
pub const MARK: &str = "mainstay-archive";
/// What it holds, for people who find it.
pub(super) const MARK_TEXT: &str = "This is an archive of Mainstay clusters: `mainstay backup verify` says what it has. Change nothing here by hand.\n";
/// The subfolders by which the archive of a cluster is recognized.
const FOLDERS: [&str; 2] = ["copies", "log"];
/// So many folders are searched for a cluster's archive. A wrong address may have thousands.
const SEARCHED_MAX: usize = 100;

/// Whether a directory holds an archive.
#[must_use]
pub fn is_in_directory(directory: &Path) -> bool {
    let is_cluster = |entry: fs::DirEntry| {
        FOLDERS
            .iter()
            .all(|folder| entry.path().join(folder).is_dir())
    };
    directory.join(MARK).exists()
        || fs::read_dir(directory).is_ok_and(|entries| entries.flatten().any(is_cluster))
}

/// The names of the folders in a listing.
fn folders(entries: Vec<ListEntry>) -> Vec<String> {
    entries
        .into_iter()
        .filter(|entry| entry.bytes.is_none())
        .map(|entry| entry.name)
        .collect()
}

impl Archive {
    /// Whether the marker is there.
    ///
    /// # Errors
    /// If the request to the object store fails.
    pub async fn is_marked(&self) -> Result<bool, Problem> {
        Ok(self
            .store
            .size(MARK)
            .await
            .map_err(|error| self.failed(MARK, &error))?
            .is_some())
    }

    /// As [`Archive::is_marked`], for the first request to a store. It reads the marker, because only
    /// the response to a read says why a request failed.
    pub(super) async fn read_marker(&self) -> Result<bool, Problem> {
        match self.store.read(MARK).await {
            Ok(content) => Ok(content.is_some()),
            // As the oldest object it is the first that a lifecycle rule moves, and its content does not matter.
            Err(StoreError::Cold) => Ok(true),
            Err(error) => Err(self.failed("", &error)),
        }
    }

    /// Checks that the marker is still there, and creates it again if the archive is otherwise intact.
    ///
    /// An unmounted network share leaves an empty directory, which would accept every object and hide it once the share
    /// is mounted again.
    pub(super) async fn check_mounted(&self) -> Result<(), Problem> {
        if self.is_marked().await? {
            Ok(())
        } else {
            self.mark_again().await
        }
    }

    /// The clusters that have an archive at this location.
    pub(super) async fn clusters(&self) -> Result<Vec<String>, Problem> {
        let is_marked = self.read_marker().await?;
        let candidates = folders(self.entries("").await?);
        if is_marked {
            return Ok(candidates);
        }

        let clusters = self.clusters_among(candidates).await?;
        if clusters.is_empty() {
            Err(Problem::NoArchive(self.path("")))
        } else {
            Ok(clusters)
        }
    }

    /// Those of the first [`SEARCHED_MAX`] folders that have the layout of a cluster's archive.
    async fn clusters_among(&self, candidates: Vec<String>) -> Result<Vec<String>, Problem> {
        let mut clusters = Vec::new();
        for candidate in candidates.into_iter().take(SEARCHED_MAX) {
            let inside = folders(self.entries(&candidate).await?);
            let is_cluster = FOLDERS
                .iter()
                .all(|folder| inside.contains(&format!("{candidate}/{folder}")));
            if is_cluster {
                clusters.push(candidate);
            }
        }
        Ok(clusters)
    }

    /// Marks a location that is empty, or has archives that lost their marker.
    pub(super) async fn mark_new(&self) -> Result<(), Problem> {
        let entries = self.entries("").await?;
        if !entries.is_empty() && self.clusters_among(folders(entries)).await?.is_empty() {
            return Err(Problem::OtherFiles(self.path("")));
        }
        self.mark().await
    }

    /// Creates the marker again if this cluster can still be restored. That takes a full copy and the log part before
    /// it, which uploads that were in flight when a share was unmounted cannot both have left.
    pub(super) async fn mark_again(&self) -> Result<(), Problem> {
        let copy = self
            .copies()
            .await?
            .pop()
            .ok_or_else(|| Problem::NoArchive(self.path("")))?;
        if !self.parts_from(copy.after).await?.contains_key(&copy.after) {
            return Err(Problem::NoArchive(self.path("")));
        }

        self.mark().await?;
        tracing::warn!(
            component = "archive",
            "{} was deleted, and is written again; if a lifecycle rule deleted it, remove the rule, since it also deletes what a restore needs",
            self.path(MARK).display()
        );
        Ok(())
    }

    /// Creates the marker, unless it exists.
    async fn mark(&self) -> Result<(), Problem> {
        match self.store.create(MARK, MARK_TEXT.into()).await {
            Ok(()) | Err(StoreError::Exists) => Ok(()),
            Err(error) => Err(self.failed("", &error)),
        }
    }

    /// Lists a folder by its full name. An empty name is the root of the store.
    async fn entries(&self, folder: &str) -> Result<Vec<ListEntry>, Problem> {
        self.store
            .list(folder)
            .await
            .map_err(|error| self.failed(folder, &error))
    }
}
