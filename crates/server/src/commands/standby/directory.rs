//! The data directory of a standby. It has no `identity` until it is promoted, so no server starts there.
//!
//! ```text
//! state/                  the rows
//! standby/source.json     which archive it follows
//! standby/status.json     what the follower last reported
//! standby/spool/          parts of the log that the durable rows lack
//! ```

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mainstay_backup::archive::{Archive, Store};
use mainstay_backup::standby::Standby;
use mainstay_node::Replay;
use mainstay_storage_rocksdb::RocksState;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::StandbyCommandError;
use crate::commands::backup::read_key;
use crate::data_dir::{self, DataDirError, STANDBY};
use crate::output::to_json;

pub const SOURCE: &str = "source.json";
const SPOOL: &str = "spool";

/// The archive that a standby follows, as `source.json` stores it.
#[derive(Serialize, Deserialize)]
pub struct Source {
    pub address: String,
    pub cluster: String,
    pub key_file: Option<String>,
}

/// Checks that a directory holds a standby that has not been promoted.
pub fn examine(path: &Path) -> Result<(), StandbyCommandError> {
    if path.join(data_dir::IDENTITY).exists() {
        Err(StandbyCommandError::HoldsServer {
            path: path.to_owned(),
        })
    } else if !path.join(STANDBY).exists() {
        Err(StandbyCommandError::NoStandby {
            path: path.to_owned(),
        })
    } else {
        Ok(())
    }
}

/// Turns a new or empty directory into that of a standby. One that holds a standby already is accepted too.
pub fn create(path: &Path) -> Result<(), DataDirError> {
    if !path.join(STANDBY).exists() {
        data_dir::create::examine(path)?;
        data_dir::examine(path)?;
    }

    data_dir::create_private(path)?;
    fs::create_dir_all(path.join(STANDBY).join(SPOOL))
        .map_err(|error| data_dir::cannot("create", path, error))?;
    data_dir::sync_directory(path);
    Ok(())
}

/// Reads a JSON file of the standby in `path`, ignoring a byte order mark. `None` if it has not been written yet.
pub fn read<T: DeserializeOwned>(
    path: &Path,
    name: &str,
) -> Result<Option<T>, StandbyCommandError> {
    let file = path.join(STANDBY).join(name);
    match fs::read_to_string(&file) {
        Ok(text) => serde_json::from_str(text.trim_start_matches('\u{feff}'))
            .map_err(|source| StandbyCommandError::DamagedFile { file, source }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(data_dir::cannot("read", &file, error).into()),
    }
}

/// A standby's directory, locked against other processes for as long as this value lives.
pub struct StandbyDirectory {
    path: PathBuf,
    _lock: File,
}

impl StandbyDirectory {
    /// Locks the directory. Fails if it holds no standby, or another process has the lock.
    pub fn lock(path: &Path) -> Result<Self, StandbyCommandError> {
        examine(path)?;

        // The general error speaks of a server, but the process that holds a standby's lock is its follower.
        let (lock, _) =
            data_dir::lock(path).map_err(|error| match (error, data_dir::holder(path)) {
                (DataDirError::InUse { path, .. }, Some(process_id)) => {
                    StandbyCommandError::InUse { path, process_id }
                }
                (error, _) => error.into(),
            })?;

        // A promotion may have ended between the first check and the lock.
        examine(path)?;
        Ok(Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    /// Replaces a JSON file of the standby atomically.
    pub fn write(&self, name: &str, value: &impl Serialize) -> Result<(), DataDirError> {
        data_dir::write_whole(&self.path.join(STANDBY), name, &to_json(value))
            .map_err(|error| data_dir::cannot("write to", &self.path, error))
    }

    /// Opens the rows and the spool, as a standby of the archive `source` in `store`.
    pub async fn open(
        &self,
        source: &Source,
        store: Arc<dyn Store>,
    ) -> Result<Standby, StandbyCommandError> {
        let key = read_key(source.key_file.as_deref().map(Path::new))?;
        let archive = Archive::of(store, &source.cluster, key);

        let spool_path = self.path.join(STANDBY).join(SPOOL);
        let spool = mainstay_backup_store::open(&spool_path.to_string_lossy(), &|_| None);

        data_dir::resources::size_stores();
        let state = RocksState::open(&self.path.join("state"))?;
        let rows = Replay {
            state: Replay::cached(Arc::new(state)),
            failpoint: crate::serve::failpoint(),
        };

        Ok(Standby::open(archive, spool?, rows).await?)
    }
}
