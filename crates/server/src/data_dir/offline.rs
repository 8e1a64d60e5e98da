//! Offline access: the data directory of a stopped node, locked and open for reading.

use std::fs::File;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use mainstay_api::record::NamespaceRecord;
use mainstay_node::follow_log;
use mainstay_shard::{METADATA_GROUP, Placement, Shard};
use mainstay_storage::{LogStore, Scratch, StateStore, StorageError};
use mainstay_storage_rocksdb::{RocksLog, open_for_reading};

use super::error::{Cause, DataDirError};
use crate::data_dir::stores;
use crate::data_dir::{self, Identity};

/// A stopped node's data directory. No server can start on it while this exists.
pub struct OfflineDirectory {
    pub path: PathBuf,
    pub identity: Identity,
    _lock: Option<File>,
}

/// The rows of a node as they will be when it has applied its log.
pub struct Rows {
    pub state: Arc<dyn StateStore>,
    pub placement: Placement,
    /// The groups whose rows are incomplete, because their log could not be applied.
    pub behind: Behind,
}

/// Groups whose log could not be applied to its end, and why.
type Behind = Vec<(u32, StorageError)>;

impl OfflineDirectory {
    /// Locks a directory without changing it. An `exclusive` lock also keeps other offline commands out.
    ///
    /// # Errors
    /// If a server runs on it, or it is no data directory.
    pub fn take(path: &Path, exclusive: bool) -> Result<Self, DataDirError> {
        if !path.exists() {
            return Err(DataDirError::Missing { path: path.into() });
        }

        data_dir::resources::size_stores();
        let lock = data_dir::lock_directory(path, exclusive)?;
        match data_dir::look(path)? {
            Some(identity) => Ok(Self {
                path: path.to_path_buf(),
                identity,
                _lock: lock,
            }),
            None => Err(DataDirError::Empty { path: path.into() }),
        }
    }

    /// Whether the directory belongs to a single-node server.
    pub fn is_single(&self) -> bool {
        self.identity.name.is_empty()
    }

    /// Describes the node and its cluster in one line.
    pub fn title(&self) -> String {
        let Identity {
            name,
            cluster_id,
            level,
            ..
        } = &self.identity;

        let owner = match (name.as_str(), cluster_id.as_str()) {
            ("", _) => format!("a single node, {cluster_id}"),
            (name, "") => format!("node {name}, which has no cluster yet"),
            (name, id) => format!("node {name} of cluster {id}"),
        };
        let last_written = self
            .last_synced()
            .map(|at| format!(", last written at {at}"))
            .unwrap_or_default();

        format!("{owner}, feature level {}{last_written}", (*level).max(1))
    }

    /// When the log was last synced, in RFC 3339 and whole seconds, if that is known.
    pub fn last_synced(&self) -> Option<String> {
        let at: SystemTime = stores::place(&self.path).last_synced()?;
        let mut at = prost_types::Timestamp::from(at);
        at.nanos = 0;
        Some(at.to_string())
    }

    /// The error for a part of this directory that cannot be read. It refers the operator to `data check`.
    pub fn unreadable(&self, error: impl Into<Cause>) -> DataDirError {
        DataDirError::Unreadable {
            path: self.path.clone(),
            source: error.into(),
        }
    }

    /// Opens the log for reading.
    pub fn log(&self) -> Result<RocksLog, StorageError> {
        RocksLog::open_for_reading(&stores::place(&self.path).log)
    }

    /// Checks that log and state belong together, and that the log has not lost its end.
    pub fn check_pair(&self) -> Result<(), StorageError> {
        stores::place(&self.path).check()
    }

    /// Opens the state. Writes to it stay in memory.
    pub fn scratch(&self) -> Result<Arc<dyn StateStore>, StorageError> {
        Ok(Arc::new(Scratch::over(open_for_reading(
            &stores::place(&self.path).state,
        )?)))
    }

    /// Opens the state, and applies in memory the entries of `log` that it does not have yet.
    pub fn rows(&self, log: Option<&dyn LogStore>) -> Result<Rows, StorageError> {
        let state = self.scratch()?;
        let (placement, behind) = match log {
            Some(log) => catch_up(&state, log, self.identity.shards)?,
            None => (placement(&state, self.identity.shards)?, Vec::new()),
        };
        Ok(Rows {
            state,
            placement,
            behind,
        })
    }
}

/// Applies to `state` the entries of `log` that it does not have yet. `shards` is the number of shards with which the
/// cluster was founded. Returns the placement, which says which shard has which workflows, and the Raft groups whose
/// log could not be applied.
pub fn catch_up(
    state: &Arc<dyn StateStore>,
    log: &dyn LogStore,
    shards: u32,
) -> Result<(Placement, Behind), StorageError> {
    let mut behind = Vec::new();
    let mut follow = |group| {
        if let Err(error) = follow_log(log, &shard(state, group), group) {
            behind.push((group, error));
        }
    };

    // The metadata group goes first, since its splits determine which shards exist.
    follow(METADATA_GROUP);
    let placement = placement(state, shards)?;
    for group in 1..=placement.shards() {
        follow(group);
    }

    Ok((placement, behind))
}

/// The placement of a cluster that was founded with `shards` shards, after the splits that `state` records.
fn placement(state: &Arc<dyn StateStore>, shards: u32) -> Result<Placement, StorageError> {
    Ok(Placement::of(
        shards,
        &shard(state, METADATA_GROUP).splits()?,
    ))
}

impl Rows {
    /// The rows of one group.
    pub fn shard(&self, group: u32) -> Shard {
        shard(&self.state, group)
    }

    /// The metadata group and all shards.
    pub fn groups(&self) -> RangeInclusive<u32> {
        METADATA_GROUP..=self.placement.shards()
    }

    /// The name of a namespace, or its id if the name cannot be read.
    pub fn name_of(&self, namespace_id: &str) -> String {
        let mut name = None;
        let scanned = self.shard(METADATA_GROUP).namespaces(&mut |record| {
            if record.id == namespace_id {
                name = Some(record.name);
            }
            name.is_none()
        });

        match (scanned, name) {
            (Ok(_), Some(name)) => name,
            _ => namespace_id.to_owned(),
        }
    }

    /// Describes the damaged settings that a repair would drop. Returns `None` if there are none.
    pub fn damaged_settings(&self) -> Option<String> {
        // An error needs no mention here: if the namespaces cannot be read, the repair fails anyway.
        let ids = self
            .shard(METADATA_GROUP)
            .damaged_queue_settings()
            .ok()
            .filter(|ids| !ids.is_empty())?;

        let names: Vec<String> = ids.iter().map(|id| self.name_of(id)).collect();
        Some(format!(
            "rate limits and fairness weights of task queues in the namespaces {names:?}"
        ))
    }

    /// Finds a namespace by its name. The error for an unknown name lists those that exist.
    pub fn namespace(&self, name: &str) -> Result<NamespaceRecord, DataDirError> {
        let mut namespace = None;
        let mut other_names = Vec::new();
        let scanned = self.shard(METADATA_GROUP).namespaces(&mut |record| {
            if record.name == name {
                namespace = Some(record);
            } else {
                other_names.push(record.name);
            }
            namespace.is_none()
        });
        scanned.map_err(DataDirError::NamespacesUnreadable)?;

        namespace.ok_or_else(|| DataDirError::UnknownNamespace {
            name: name.to_owned(),
            known: other_names,
        })
    }
}

fn shard(state: &Arc<dyn StateStore>, group: u32) -> Shard {
    Shard::new(group, Arc::clone(state))
}
