//! The directory that keeps a node's data: whose it is, and that only one process uses it.
//!
//! ```text
//! identity   text: format version, feature level, cluster id, node id, shards, of a cluster's node also replicas,
//!            its name and the founders, and a checksum; written atomically, and once more when a cluster is founded
//! release    which release ran here last, and for how long: see `release_record`
//! lock       held while a server runs
//! stores     which log and state belong here, and how far the log was synced: see `mainstay_storage_rocksdb::Pair`
//! given-up   there if the cluster was recovered without this node: then no server starts here
//! admin.sock where operators on this machine are answered while a server runs: see `serve::admin_socket`
//! alarms     what an operator has yet to clear: see `evidence`
//! checkpoints/  the state as it was before a replica was rebuilt: see `evidence`
//! log/       the log store
//! state/     the state store
//! ```
//!
//! A directory that is not ours, or not ours to use, is left as it was found.

pub mod clock_file;
pub mod create;
mod error;
mod evidence;
pub mod memory_budget;
pub mod offline;
mod release_record;
pub mod resources;
mod salvage;
pub mod stores;

use std::ffi::OsStr;
use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io::{self, Read, Write};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime};

use mainstay_base::{RunId, features, sync};
use mainstay_node::REPLICAS;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use xxhash_rust::xxh3::xxh3_64;

pub use error::{DataDirError, cannot};
use release_record::ReleaseFile;

/// Format of a single-node server's directory, and of a cluster node's, at the first feature level.
const FORMAT_SINGLE_NODE: u32 = 1;
const FORMAT_CLUSTER_NODE: u32 = 2;
/// From the second feature level on. Release 0.1.0 does not open it.
const FORMAT: u32 = 3;
const RELEASE: &str = env!("CARGO_PKG_VERSION");
const TITLE: &str = "mainstay data directory";
pub const IDENTITY: &str = "identity";
const CHECKSUM: &str = "checksum = ";
const NEW: &str = ".new";
pub const LOCK: &str = "lock";
/// Beside stores that a restore has not completed yet: see [`crate::data_dir::create`].
pub const MARK: &str = "restoring";
/// The folder of a standby that is not promoted yet.
pub const STANDBY: &str = "standby";
/// Says that the node is not to run in its cluster any more: see [`give_up`].
const GIVEN_UP: &str = "given-up";
const TEMPORARY_PREFIX: &str = "mainstay-dev-";
/// Younger temporary directories may belong to a server that is just starting.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// Whose data a directory holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The feature level that older releases are locked out for; 0 is taken for the first.
    pub level: u32,
    /// Empty while a cluster is not founded yet.
    pub cluster_id: String,
    pub node_id: u64,
    pub shards: u32,
    /// Of each shard.
    pub replicas: u32,
    /// Empty for a single-node server.
    pub name: String,
    /// Who founded the cluster, by name.
    pub founders: Vec<Founder>,
}

/// A node id that no other node has: random, and small enough for JSON.
pub fn new_node_id() -> u64 {
    (TokioRuntime::random() as u64 >> 11).max(1)
}

/// A v4 UUID.
pub fn new_cluster_id() -> String {
    RunId::from_random(TokioRuntime::random()).to_string()
}

/// One of the nodes that founded a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    pub node_id: u64,
    pub name: String,
    /// Where the others reached it then.
    pub peer_address: String,
}

/// A directory that this process has to itself.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    identity: Identity,
    file: Arc<IdentityFile>,
    record: Arc<ReleaseFile>,
    temporary: bool,
    _lock: File,
}

impl DataDirectory {
    /// Opens a directory, or makes one of a path where nothing or an empty directory is.
    pub fn open(path: &Path, new: &Identity) -> Result<Self, DataDirError> {
        examine(path)?;
        if !path.exists() {
            fs::create_dir_all(path).map_err(|error| cannot("create", path, error))?;
            sync_directory(path.parent().unwrap_or(path));
        }
        let (lock, taken) = lock(path)?;
        let identity = match read_identity(path)? {
            Some(identity) => identity,
            None => write_identity(path, new)
                .map(|()| new.clone())
                .map_err(|error| cannot("write to", path, error))?,
        };
        may_run(path, &identity, new)?;
        for part in ["log", "state"] {
            let part = path.join(part);
            fs::create_dir_all(&part).map_err(|error| cannot("create", &part, error))?;
        }
        sync_directory(path);
        let file = Arc::new(IdentityFile {
            directory: path.to_path_buf(),
            now: Mutex::new(identity.clone()),
        });
        let record = Arc::new(ReleaseFile::open(path, Arc::clone(&file), taken));
        Ok(Self {
            path: path.to_path_buf(),
            identity,
            file,
            record,
            temporary: false,
            _lock: lock,
        })
    }

    /// Makes a directory that is removed when the server stops. Those of servers that were killed are removed too.
    pub fn temporary(name: &str, new: &Identity) -> Result<Self, DataDirError> {
        let parent = std::env::temp_dir();
        remove_abandoned(&parent);
        let path = parent.join(format!("{TEMPORARY_PREFIX}{name}"));
        // Other users of the machine can look into its directory for such things.
        let made = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        made.map_err(|error| cannot("create", &path, error))?;
        Ok(Self {
            temporary: true,
            ..Self::open(&path, new)?
        })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The directory itself.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Where the log store keeps its files.
    pub fn log(&self) -> PathBuf {
        self.path.join("log")
    }

    /// Where the state store keeps its files.
    pub fn state(&self) -> PathBuf {
        self.path.join("state")
    }

    /// A function that writes another identity into this directory, durably.
    pub fn identity_writer(
        &self,
    ) -> impl Fn(&Identity) -> Result<(), DataDirError> + Send + Sync + 'static {
        let file = Arc::clone(&self.file);
        // A level that is locked stays so.
        move |identity| {
            file.change(|now| {
                *now = Identity {
                    level: now.level.max(identity.level),
                    ..identity.clone()
                }
            })
        }
    }

    /// What it remembers about releases.
    pub fn record(&self) -> Arc<ReleaseFile> {
        Arc::clone(&self.record)
    }

    pub fn is_temporary(&self) -> bool {
        self.temporary
    }

    /// Ends the use of the directory. All stores in it must be closed.
    pub fn close(self) {
        if self.temporary {
            // The next start tries again.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// The file `identity`, which changes when a cluster is founded and when its feature level rises.
#[derive(Debug)]
pub struct IdentityFile {
    directory: PathBuf,
    now: Mutex<Identity>,
}

impl IdentityFile {
    /// Changes it, durably.
    pub fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), DataDirError> {
        let mut now = sync::lock(&self.now);
        let mut new = now.clone();
        change(&mut new);
        write_identity(&self.directory, &new)
            .map_err(|error| cannot("write to", &self.directory, error))?;
        *now = new;
        Ok(())
    }
}

/// Whether a path is ours or free, without touching it.
pub fn examine(path: &Path) -> Result<(), DataDirError> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(cannot("use", path, error)),
        Ok(found) if !found.is_dir() => {
            return Err(DataDirError::NotADirectory { path: path.into() });
        }
        Ok(_) => {}
    }
    if path.join(IDENTITY).exists() {
        return Ok(());
    }
    if path.join(STANDBY).exists() {
        return Err(DataDirError::HoldsStandby { path: path.into() });
    }
    if path.join(MARK).exists() {
        return Err(DataDirError::UnfinishedRestore { path: path.into() });
    }
    for entry in fs::read_dir(path).map_err(|error| cannot("read", path, error))? {
        let name = entry
            .map_err(|error| cannot("read", path, error))?
            .file_name();
        if name != LOCK && name.to_str() != Some("identity.new") && !is_of_file_system(&name) {
            return Err(DataDirError::ForeignFiles {
                path: path.into(),
                example: name,
            });
        }
    }
    Ok(())
}

/// Whether an entry of a directory is there on an empty volume, too. Nothing here reads or removes it.
pub fn is_of_file_system(name: &OsStr) -> bool {
    name.to_str().is_some_and(mainstay_backup::is_system_entry)
}

/// Refuses a directory in which this node must not run.
pub fn may_run(path: &Path, found: &Identity, wanted: &Identity) -> Result<(), DataDirError> {
    belongs(path, found, wanted)?;
    if let Ok(backup) = fs::read_to_string(path.join(GIVEN_UP)) {
        return Err(DataDirError::GivenUp {
            path: path.into(),
            backup: backup.trim().to_owned(),
        });
    }
    Ok(())
}

/// Refuses a directory that is another node's.
fn belongs(path: &Path, found: &Identity, wanted: &Identity) -> Result<(), DataDirError> {
    let path = path.to_path_buf();
    match (found.name.as_str(), wanted.name.as_str()) {
        (owner, wanted) if owner == wanted => Ok(()),
        ("", wanted) => Err(DataDirError::OwnedBySingleNode {
            path,
            wanted: wanted.into(),
        }),
        (owner, "") => Err(DataDirError::OwnedByClusterNode {
            path,
            owner: owner.into(),
        }),
        (owner, wanted) => Err(DataDirError::OwnedByOtherNode {
            path,
            owner: owner.into(),
            wanted: wanted.into(),
        }),
    }
}

/// Takes the lock. Returns also when it was taken before, and now, in nanoseconds.
pub fn lock(path: &Path) -> Result<(File, (u128, u128)), DataDirError> {
    let mut options = OpenOptions::new();
    let file = options
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path.join(LOCK));
    let mut file = file.map_err(|error| cannot("write to", path, error))?;
    match file.try_lock() {
        Ok(()) => {}
        Err(TryLockError::WouldBlock) => {
            let mut holder = String::new();
            let _ = file.read_to_string(&mut holder);
            return Err(DataDirError::InUse {
                path: path.into(),
                holder: holder.trim().to_owned(),
            });
        }
        Err(TryLockError::Error(error)) => return Err(cannot("lock", path, error)),
    }
    let before = written_at(&file);
    // Only for the message above, so it may fail.
    let _ = file
        .set_len(0)
        .and_then(|()| writeln!(file, "{}", std::process::id()));
    let now = written_at(&file);
    Ok((file, (before, now)))
}

/// Keeps servers away from a directory as long as the file is open, and changes nothing; `alone` keeps others away that
/// only look, too. None if no server was ever there.
pub fn lock_directory(path: &Path, alone: bool) -> Result<Option<File>, DataDirError> {
    let file = match File::open(path.join(LOCK)) {
        Ok(file) => file,
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
            ) =>
        {
            return Ok(None);
        }
        Err(error) => return Err(cannot("read", &path.join(LOCK), error)),
    };
    match if alone {
        file.try_lock()
    } else {
        file.try_lock_shared()
    } {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(DataDirError::NotOffline {
            path: path.into(),
            holder: holder(path),
        }),
        Err(TryLockError::Error(error)) => Err(cannot("lock", path, error)),
    }
}

/// The process that took the lock last. It may be gone.
pub fn holder(path: &Path) -> Option<u32> {
    fs::read_to_string(path.join(LOCK))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Notes, durably, that no server is to start here any more: its cluster goes on in another, which is made of this
/// backup.
pub fn give_up(path: &Path, backup: &Path) -> Result<(), DataDirError> {
    let text = format!("{}\n", backup.display());
    write_whole(path, GIVEN_UP, &text).map_err(|error| cannot("write to", path, error))
}

/// Lets servers start again. Returns whether they were kept from it.
pub fn take_back(path: &Path) -> Result<bool, DataDirError> {
    match fs::remove_file(path.join(GIVEN_UP)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        removed => removed
            .map(|()| true)
            .map_err(|error| cannot("write to", path, error)),
    }
}

/// Whose a directory is, without touching it; none if it is new.
pub fn look(path: &Path) -> Result<Option<Identity>, DataDirError> {
    examine(path)?;
    read_identity(path)
}

fn written_at(file: &File) -> u128 {
    let written = file.metadata().and_then(|metadata| metadata.modified());
    written
        .ok()
        .and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok())
        .map_or(0, |since| since.as_nanos())
}

/// The value of a line `name = value`.
pub fn value_of<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(" = "));
    pairs
        .find(|(known, _)| *known == name)
        .map(|(_, value)| value.trim())
}

fn read_identity(path: &Path) -> Result<Option<Identity>, DataDirError> {
    let file = path.join(IDENTITY);
    let text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(cannot("read", &file, error)),
    };
    // Earlier releases write no checksum.
    let (text, written) = text
        .rsplit_once(CHECKSUM)
        .map_or((text.as_str(), None), |(text, sum)| (text, Some(sum)));
    let value = |wanted: &str| value_of(text, wanted);
    let damaged = || DataDirError::DamagedIdentity {
        file: file.clone(),
        is_cluster_node: value("name").is_some(),
    };
    let format: u32 = value("format")
        .and_then(|value| value.parse().ok())
        .ok_or_else(damaged)?;
    if format > FORMAT {
        return Err(DataDirError::NewerFormat {
            path: path.into(),
            format,
        });
    }
    let level = match value("level") {
        Some(level) => level.parse().map_err(|_| damaged())?,
        None => features::FIRST,
    };
    if level > features::NEWEST {
        return Err(DataDirError::NewerLevel {
            path: path.into(),
            level,
            release: value("release").map(str::to_owned),
        });
    }
    if written.is_some_and(|written| written.trim() != checksum(text)) {
        return Err(damaged());
    }
    let identity = || {
        let name = value("name").unwrap_or_default().to_owned();
        Some(Identity {
            level,
            cluster_id: value("cluster")
                .filter(|id| !id.is_empty() || !name.is_empty())?
                .to_owned(),
            founders: founders(text)?,
            name,
            node_id: value("node")?.parse().ok()?,
            shards: value("shards")?.parse().ok().filter(|shards| *shards > 0)?,
            replicas: match value("replicas") {
                Some(replicas) => replicas.parse().ok().filter(|replicas| *replicas > 0)?,
                None => REPLICAS,
            },
        })
    };
    identity().map(Some).ok_or_else(damaged)
}

/// One line each: id, address, name.
fn founders(text: &str) -> Option<Vec<Founder>> {
    let lines = text
        .lines()
        .filter_map(|line| line.strip_prefix("founder = "));
    lines
        .map(|line| {
            let mut parts = line.splitn(3, ' ');
            let node_id = parts.next()?.parse().ok()?;
            Some(Founder {
                node_id,
                peer_address: parts.next()?.to_owned(),
                name: parts.next()?.trim().to_owned(),
            })
        })
        .collect()
}

pub fn write_identity(path: &Path, identity: &Identity) -> io::Result<()> {
    let Identity {
        level,
        cluster_id,
        node_id,
        shards,
        replicas,
        name,
        founders,
    } = identity;
    let format = match *level {
        level if level > features::FIRST => FORMAT,
        _ if name.is_empty() => FORMAT_SINGLE_NODE,
        _ => FORMAT_CLUSTER_NODE,
    };
    let mut text = format!("# {TITLE}\nformat = {format}\n");
    if format == FORMAT {
        // An older binary that refuses the directory tells the operator to start this release.
        let release = features::first_release_with(*level).unwrap_or(RELEASE);
        text += &format!("level = {level}\nrelease = {release}\n");
    }
    text += &format!("cluster = {cluster_id}\nnode = {node_id}\nshards = {shards}\n");
    if !name.is_empty() {
        text += &format!("replicas = {replicas}\nname = {name}\n");
    }
    for Founder {
        node_id,
        name,
        peer_address,
    } in founders
    {
        text += &format!("founder = {node_id} {peer_address} {name}\n");
    }
    write_whole(
        path,
        IDENTITY,
        &format!("{text}{CHECKSUM}{}\n", checksum(&text)),
    )
}

/// Of the lines of `identity` before its last, whatever an editor has made of their ends.
fn checksum(text: &str) -> String {
    let lines: Vec<&str> = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim_end)
        .collect();
    format!("{:016x}", xxh3_64(lines.join("\n").as_bytes()))
}

/// Writes a file of a data directory whole or not at all, durably.
pub fn write_whole(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let new = directory.join(format!("{name}{NEW}"));
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    fs::rename(new, directory.join(name))?;
    File::open(directory)?.sync_all()
}

/// Syncs a directory, so that files created in it survive a crash. Not every file system can.
pub fn sync_directory(path: &Path) {
    let _ = File::open(path).and_then(|directory| directory.sync_all());
}

fn remove_abandoned(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else {
        return;
    };
    for entry in entries.flatten() {
        let ours = entry
            .file_name()
            .to_string_lossy()
            .starts_with(TEMPORARY_PREFIX);
        if ours && is_abandoned(&entry.path()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Whether no server uses a temporary directory any more. It may be half removed.
fn is_abandoned(path: &Path) -> bool {
    let made = fs::metadata(path).and_then(|metadata| metadata.modified());
    let old = made.is_ok_and(|made| {
        SystemTime::now()
            .duration_since(made)
            .is_ok_and(|age| age > ABANDONED_AFTER)
    });
    old && match File::open(path.join(LOCK)) {
        Ok(file) => file.try_lock().is_ok(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests;
