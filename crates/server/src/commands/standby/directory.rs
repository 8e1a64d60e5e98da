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

use crate::Failure;
use crate::commands::backup::key_of;
use crate::data_dir::{self, STANDBY};
use crate::output::to_json;

pub const SOURCE: &str = "source.json";
const SPOOL: &str = "spool";

/// What a standby follows.
#[derive(Serialize, Deserialize)]
pub struct Source {
    pub address: String,
    pub cluster: String,
    pub key_file: Option<String>,
}

/// Fails unless there is a standby.
pub fn examine(path: &Path) -> Result<(), Failure> {
    if path.join(data_dir::IDENTITY).exists() {
        Err(format!(
            "{} holds the data of a server: it was promoted, or never was a standby",
            path.display()
        ))
    } else if !path.join(STANDBY).exists() {
        Err(format!(
            "{} holds no standby; start one: mainstay standby follow",
            path.display()
        ))
    } else {
        Ok(())
    }
}

/// Makes a new or empty directory that of a standby.
pub fn create(path: &Path) -> Result<(), Failure> {
    if !path.join(STANDBY).exists() {
        data_dir::create::examine(path).and_then(|()| data_dir::examine(path))?;
    }
    fs::create_dir_all(path.join(STANDBY).join(SPOOL))
        .map_err(|error| data_dir::cannot("create", path, error))?;
    data_dir::sync_directory(path);
    Ok(())
}

/// A file of a standby. None if it was not written yet.
pub fn read<T: DeserializeOwned>(path: &Path, name: &str) -> Result<Option<T>, Failure> {
    let file = path.join(STANDBY).join(name);
    match fs::read_to_string(&file) {
        Ok(text) => serde_json::from_str(text.trim_start_matches('\u{feff}')).map_err(|error| {
            format!(
                "{} is damaged ({error}); delete it, and mainstay standby follow writes it again",
                file.display()
            )
        }),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(data_dir::cannot("read", &file, error).into()),
    }
}

/// A standby's directory, which no other process uses meanwhile.
pub struct StandbyDirectory {
    path: PathBuf,
    _lock: File,
}

impl StandbyDirectory {
    pub fn lock(path: &Path) -> Result<Self, Failure> {
        examine(path)?;
        let (lock, _) = data_dir::lock(path).map_err(|failure| match data_dir::holder(path) {
            Some(id) if matches!(failure, data_dir::DataDirError::InUse { .. }) => {
                format!(
                    "{} is in use by process {id}; stop mainstay standby follow first",
                    path.display()
                )
            }
            _ => failure.to_string(),
        })?;
        // A promotion may have ended meanwhile.
        examine(path).map(|()| Self {
            path: path.to_owned(),
            _lock: lock,
        })
    }

    pub fn write(&self, name: &str, value: &impl Serialize) -> Result<(), Failure> {
        data_dir::write_whole(&self.path.join(STANDBY), name, &to_json(value))
            .map_err(|error| data_dir::cannot("write to", &self.path, error))
            .map_err(|error| error.to_string())
    }

    pub async fn open(&self, source: &Source, store: Arc<dyn Store>) -> Result<Standby, Failure> {
        let archive = Archive::of(
            store,
            &source.cluster,
            key_of(source.key_file.as_deref().map(Path::new))?,
        );
        let spool = mainstay_backup_store::open(
            &self.path.join(STANDBY).join(SPOOL).to_string_lossy(),
            &|_| None,
        );
        data_dir::resources::size_stores();
        let state =
            RocksState::open(&self.path.join("state")).map_err(|error| error.to_string())?;
        let rows = Replay {
            state: Replay::cached(Arc::new(state)),
            failpoint: crate::serve::failpoint(),
        };
        Standby::open(archive, spool.map_err(|problem| problem.to_string())?, rows)
            .await
            .map_err(|error| error.to_string())
    }
}
