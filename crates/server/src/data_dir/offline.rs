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

/// A data directory that is locked against servers while this exists.
pub struct OfflineDirectory {
    pub path: PathBuf,
    pub identity: Identity,
    _lock: Option<File>,
}

/// The rows of a node as they will be when it has applied its log.
pub struct Rows {
    pub state: Arc<dyn StateStore>,
    pub placement: Placement,
    pub behind: Behind,
}

/// Groups whose log could not be applied to its end, and why.
type Behind = Vec<(u32, StorageError)>;

impl OfflineDirectory {
    /// Takes a directory, without a change to it.
    ///
    /// # Errors
    /// If a server runs on it, or it is no data directory.
    pub fn take(path: &Path, alone: bool) -> Result<Self, DataDirError> {
        if !path.exists() {
            return Err(DataDirError::Missing { path: path.into() });
        }
        data_dir::resources::size_stores();
        let lock = data_dir::lock_directory(path, alone)?;
        match data_dir::look(path)? {
            Some(identity) => Ok(Self {
                path: path.to_path_buf(),
                identity,
                _lock: lock,
            }),
            None => Err(DataDirError::Empty { path: path.into() }),
        }
    }

    pub fn is_single(&self) -> bool {
        self.identity.name.is_empty()
    }

    /// The node and its cluster, for people.
    pub fn title(&self) -> String {
        let Identity {
            name,
            cluster_id,
            level,
            ..
        } = &self.identity;
        let whose = match (name.as_str(), cluster_id.as_str()) {
            ("", _) => format!("a single node, {cluster_id}"),
            (name, "") => format!("node {name}, which has no cluster yet"),
            (name, id) => format!("node {name} of cluster {id}"),
        };
        let stopped = self
            .last_synced()
            .map(|at| format!(", last written at {at}"))
            .unwrap_or_default();
        format!("{whose}, feature level {}{stopped}", (*level).max(1))
    }

    /// When the log was written last, if that is known.
    pub fn last_synced(&self) -> Option<String> {
        let at: SystemTime = stores::place(&self.path).last_synced()?;
        let mut at = prost_types::Timestamp::from(at);
        at.nanos = 0;
        Some(at.to_string())
    }

    /// What to say of something in it that cannot be read.
    pub fn unreadable(&self, error: impl Into<Cause>) -> DataDirError {
        DataDirError::Unreadable {
            path: self.path.clone(),
            source: error.into(),
        }
    }

    pub fn log(&self) -> Result<RocksLog, StorageError> {
        RocksLog::open_for_reading(&stores::place(&self.path).log)
    }

    /// Whether log and state belong together, and the log has its end.
    pub fn check_pair(&self) -> Result<(), StorageError> {
        stores::place(&self.path).check()
    }

    /// The state. What is written to it stays in memory.
    pub fn scratch(&self) -> Result<Arc<dyn StateStore>, StorageError> {
        Ok(Arc::new(Scratch::over(open_for_reading(
            &stores::place(&self.path).state,
        )?)))
    }

    /// Reads the state, and applies in memory what the log has beyond it.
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

/// Applies to a state what the log has beyond it. Returns the shards, and which groups could not follow their log.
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
    // It knows the other groups.
    follow(METADATA_GROUP);
    let placement = placement(state, shards)?;
    (1..=placement.shards()).for_each(follow);
    Ok((placement, behind))
}

fn placement(state: &Arc<dyn StateStore>, shards: u32) -> Result<Placement, StorageError> {
    Ok(Placement::of(
        shards,
        &shard(state, METADATA_GROUP).splits()?,
    ))
}

impl Rows {
    pub fn shard(&self, group: u32) -> Shard {
        shard(&self.state, group)
    }

    /// The metadata group and all shards.
    pub fn groups(&self) -> RangeInclusive<u32> {
        METADATA_GROUP..=self.placement.shards()
    }

    /// The name of a namespace; its id if that cannot be read.
    pub fn name_of(&self, namespace_id: &str) -> String {
        let mut found = None;
        let read = self.shard(METADATA_GROUP).namespaces(&mut |record| {
            found = (record.id == namespace_id).then_some(record.name);
            found.is_none()
        });
        found
            .filter(|_| read.is_ok())
            .unwrap_or_else(|| namespace_id.to_owned())
    }

    /// The settings that a repair would lose, in words.
    pub fn damaged_settings(&self) -> Option<String> {
        // Without the namespaces no repair succeeds.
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

    /// The namespace of this name.
    pub fn namespace(&self, name: &str) -> Result<NamespaceRecord, DataDirError> {
        let (mut found, mut names) = (None, Vec::new());
        let read = self.shard(METADATA_GROUP).namespaces(&mut |record| {
            if record.name == name {
                found = Some(record);
            } else {
                names.push(record.name);
            }
            found.is_none()
        });
        read.map_err(DataDirError::NamespacesUnreadable)?;
        found.ok_or_else(|| DataDirError::UnknownNamespace {
            name: name.to_owned(),
            known: names,
        })
    }
}

fn shard(state: &Arc<dyn StateStore>, group: u32) -> Shard {
    Shard::new(group, Arc::clone(state))
}
