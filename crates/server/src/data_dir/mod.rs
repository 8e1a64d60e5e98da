//! A node's data directory: which node it belongs to, and the lock that keeps a second process out.
//!
//! ```text
//! identity      text: format version, feature level, cluster id, node id, shards and a checksum; for a node of a cluster
//!               also replicas, its name and the founders. It is replaced atomically.
//! release       which release ran here last, and for how long: see `release_record`
//! clock         the history of the wall clock: see `clock_file`
//! lock          locked while a server runs; it holds the server's process id
//! stores        which log and state belong here, and how far the log was synced: see `mainstay_storage_rocksdb::Pair`
//! given-up      exists if `cluster recover` has retired this node; then no server starts here
//! admin.sock    the admin socket of the running server: see `serve::admin_socket`
//! alarms        the alarms that an operator has yet to clear: see `evidence`
//! checkpoints/  the state as it was before a replica was rebuilt: see `evidence`
//! log/          the log store
//! state/        the state store
//! ```
//!
//! A directory that holds other files, or that this node must not use, keeps its data unchanged.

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

/// The format of a single-node server's directory at the first feature level.
const FORMAT_SINGLE_NODE: u32 = 1;
/// The format of a cluster node's directory at the first feature level.
const FORMAT_CLUSTER_NODE: u32 = 2;
/// The format from the second feature level on. Release 0.1.0 does not open it.
const FORMAT: u32 = 3;
const RELEASE: &str = env!("CARGO_PKG_VERSION");

/// The comment in the first line of the identity file.
const TITLE: &str = "mainstay data directory";
/// Begins the last line of the identity file.
const CHECKSUM: &str = "checksum = ";
/// The suffix of a file while [`write_whole`] writes it.
const NEW_SUFFIX: &str = ".new";

/// The file that holds the [`Identity`].
pub const IDENTITY: &str = "identity";
/// The file that a server locks.
pub const LOCK: &str = "lock";
/// The file that marks an unfinished restore: see [`crate::data_dir::create`].
pub const MARK: &str = "restoring";
/// The folder of a standby that is not promoted yet.
pub const STANDBY: &str = "standby";
/// The file that forbids this node to start again: see [`give_up`].
const GIVEN_UP: &str = "given-up";

/// Begins the names of temporary data directories.
const TEMPORARY_PREFIX: &str = "mainstay-dev-";
/// Younger temporary directories may belong to a server that is just starting.
const ABANDONED_AFTER: Duration = Duration::from_secs(60);

/// The node and the cluster that a directory's data belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// The persisted feature level. Releases that do not know it refuse the directory. 0 means the first level.
    pub level: u32,
    /// Empty while a cluster is not founded yet.
    pub cluster_id: String,
    pub node_id: u64,
    pub shards: u32,
    /// The number of replicas of each shard.
    pub replicas: u32,
    /// The node's name in its cluster. It is empty for a single-node server.
    pub name: String,
    /// The nodes that founded the cluster.
    pub founders: Vec<Founder>,
}

/// Draws a random node id. It is never 0, and has 53 bits, so a JSON number holds it exactly.
pub fn new_node_id() -> u64 {
    (TokioRuntime::random() as u64 >> 11).max(1)
}

/// Draws a random cluster id: a version 4 UUID.
pub fn new_cluster_id() -> String {
    RunId::from_random(TokioRuntime::random()).to_string()
}

/// One of the nodes that founded a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Founder {
    pub node_id: u64,
    pub name: String,
    /// Its peer address when the cluster was founded.
    pub peer_address: String,
}

/// A data directory that this process has locked. The lock is released when this is dropped.
#[derive(Debug)]
pub struct DataDirectory {
    path: PathBuf,
    /// The identity as it was when the directory was opened.
    identity: Identity,
    file: Arc<IdentityFile>,
    record: Arc<ReleaseFile>,
    temporary: bool,
    _lock: File,
}

impl DataDirectory {
    /// Opens and locks a directory. If it is missing or empty, it is initialized with the identity `new`.
    pub fn open(path: &Path, new: &Identity) -> Result<Self, DataDirError> {
        examine(path)?;
        if !path.exists() {
            create_private(path)?;
            sync_directory(path.parent().unwrap_or(path));
        }

        let (lock, lock_times) = lock(path)?;
        let identity = match read_identity(path)? {
            Some(identity) => identity,
            None => {
                write_identity(path, new).map_err(|error| cannot("write to", path, error))?;
                new.clone()
            }
        };
        // This refuses a directory that belongs to another node, or has a file that forbids its node to start again.
        may_run(path, &identity, new)?;

        for store in ["log", "state"] {
            let store = path.join(store);
            fs::create_dir_all(&store).map_err(|error| cannot("create", &store, error))?;
        }
        sync_directory(path);

        let file = Arc::new(IdentityFile {
            directory: path.to_path_buf(),
            current: Mutex::new(identity.clone()),
        });
        let record = Arc::new(ReleaseFile::open(path, Arc::clone(&file), lock_times));
        Ok(Self {
            path: path.to_path_buf(),
            identity,
            file,
            record,
            temporary: false,
            _lock: lock,
        })
    }

    /// Creates a directory that [`Self::close`] removes. It also removes the temporary directories of killed servers.
    pub fn temporary(name: &str, new: &Identity) -> Result<Self, DataDirError> {
        let parent = std::env::temp_dir();
        remove_abandoned(&parent);

        let path = parent.join(format!("{TEMPORARY_PREFIX}{name}"));
        create_private(&path)?;

        Ok(Self {
            temporary: true,
            ..Self::open(&path, new)?
        })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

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

    /// Returns a function that persists a new identity in this directory. It never lowers the feature level.
    pub fn identity_writer(
        &self,
    ) -> impl Fn(&Identity) -> Result<(), DataDirError> + Send + Sync + 'static {
        let file = Arc::clone(&self.file);
        move |identity| {
            file.change(|current| {
                *current = Identity {
                    level: current.level.max(identity.level),
                    ..identity.clone()
                }
            })
        }
    }

    /// The record of the releases that have run here.
    pub fn record(&self) -> Arc<ReleaseFile> {
        Arc::clone(&self.record)
    }

    pub fn is_temporary(&self) -> bool {
        self.temporary
    }

    /// Releases the directory, and removes it if it is temporary. All stores in it must be closed.
    pub fn close(self) {
        if self.temporary {
            // If this fails, a later start removes the directory as abandoned.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}

/// The file `identity`, which changes when a cluster is founded and when its feature level rises.
#[derive(Debug)]
pub struct IdentityFile {
    directory: PathBuf,
    current: Mutex<Identity>,
}

impl IdentityFile {
    /// Applies `change` to the identity and persists it. If the write fails, the identity in memory is unchanged.
    pub fn change(&self, change: impl FnOnce(&mut Identity)) -> Result<(), DataDirError> {
        let mut current = sync::lock(&self.current);
        let mut new = current.clone();
        change(&mut new);

        write_identity(&self.directory, &new)
            .map_err(|error| cannot("write to", &self.directory, error))?;
        *current = new;
        Ok(())
    }
}

/// Checks that `path` is a data directory, an empty directory, or missing. It changes nothing.
pub fn examine(path: &Path) -> Result<(), DataDirError> {
    match fs::metadata(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(error) => return Err(cannot("use", path, error)),
        Ok(metadata) if !metadata.is_dir() => {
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

    // A first start that was interrupted may have left the lock and a half-written identity.
    for entry in fs::read_dir(path).map_err(|error| cannot("read", path, error))? {
        let name = entry
            .map_err(|error| cannot("read", path, error))?
            .file_name();
        let is_expected = name == LOCK || name == "identity.new" || is_of_file_system(&name);
        if !is_expected {
            return Err(DataDirError::ForeignFiles {
                path: path.into(),
                example: name,
            });
        }
    }
    Ok(())
}

/// Whether a directory entry exists on an empty volume too, as `lost+found` does. Such entries are never read or
/// removed.
pub fn is_of_file_system(name: &OsStr) -> bool {
    name.to_str().is_some_and(mainstay_backup::is_system_entry)
}

/// Checks that the node `wanted` may start on a directory whose identity is `stored`.
pub fn may_run(path: &Path, stored: &Identity, wanted: &Identity) -> Result<(), DataDirError> {
    check_owner(path, stored, wanted)?;

    if let Ok(backup) = fs::read_to_string(path.join(GIVEN_UP)) {
        return Err(DataDirError::GivenUp {
            path: path.into(),
            backup: backup.trim().to_owned(),
        });
    }
    Ok(())
}

/// Refuses a directory that belongs to another node.
fn check_owner(path: &Path, stored: &Identity, wanted: &Identity) -> Result<(), DataDirError> {
    let path = path.to_path_buf();
    match (stored.name.as_str(), wanted.name.as_str()) {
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

/// The modification times of the lock file, in nanoseconds since 1970. Every release writes the file when it takes the
/// lock, so they show whether another process has used the directory: see `release_record`.
#[derive(Clone, Copy, Debug)]
pub struct LockTimes {
    /// The time that the previous holder left.
    previous: u128,
    /// The time after this process has written its id.
    current: u128,
}

/// Locks a directory exclusively for as long as the returned file is open, and writes this process's id into that file.
///
/// Also returns the file's modification times before and after that write. By them the release record notices that
/// another process has used the directory.
pub fn lock(path: &Path) -> Result<(File, LockTimes), DataDirError> {
    let mut file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .open(path.join(LOCK))
        .map_err(|error| cannot("write to", path, error))?;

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

    let previous = modified_at(&file);
    // The id only helps to name this process in messages, so the write may fail.
    let _ = file
        .set_len(0)
        .and_then(|()| writeln!(file, "{}", std::process::id()));
    let current = modified_at(&file);

    Ok((file, LockTimes { previous, current }))
}

/// Locks a directory for an offline command without writing to it. No server starts while the returned file is open,
/// and an `exclusive` lock also keeps other offline commands out. Returns `None` if there is no lock file.
pub fn lock_directory(path: &Path, exclusive: bool) -> Result<Option<File>, DataDirError> {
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

    let locked = if exclusive {
        file.try_lock()
    } else {
        file.try_lock_shared()
    };
    match locked {
        Ok(()) => Ok(Some(file)),
        Err(TryLockError::WouldBlock) => Err(DataDirError::NotOffline {
            path: path.into(),
            holder: holder(path),
        }),
        Err(TryLockError::Error(error)) => Err(cannot("lock", path, error)),
    }
}

/// The id of the process that last took the lock. That process may have ended.
pub fn holder(path: &Path) -> Option<u32> {
    fs::read_to_string(path.join(LOCK))
        .ok()?
        .trim()
        .parse()
        .ok()
}

/// Persists that no server may start here again, because a new cluster is restored from `backup` in its place.
pub fn give_up(path: &Path, backup: &Path) -> Result<(), DataDirError> {
    let text = format!("{}\n", backup.display());
    write_whole(path, GIVEN_UP, &text).map_err(|error| cannot("write to", path, error))
}

/// Undoes [`give_up`]. Returns whether the directory had been given up.
pub fn take_back(path: &Path) -> Result<bool, DataDirError> {
    match fs::remove_file(path.join(GIVEN_UP)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        Err(error) => Err(cannot("write to", path, error)),
        Ok(()) => Ok(true),
    }
}

/// Reads a directory's identity without locking or changing it. Returns `None` for a missing or empty directory.
pub fn look(path: &Path) -> Result<Option<Identity>, DataDirError> {
    examine(path)?;
    read_identity(path)
}

/// A file's modification time in nanoseconds since 1970, or 0 if it is unknown.
fn modified_at(file: &File) -> u128 {
    let modified = file.metadata().and_then(|metadata| metadata.modified());
    modified
        .ok()
        .and_then(|at| at.duration_since(SystemTime::UNIX_EPOCH).ok())
        .map_or(0, |since| since.as_nanos())
}

/// The value of the first line `name = value` in `text`.
pub fn value_of<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = text.lines().filter_map(|line| line.split_once(" = "));
    pairs
        .find(|(known, _)| *known == name)
        .map(|(_, value)| value.trim())
}

/// Reads and validates the identity file. Returns `None` if there is none.
fn read_identity(path: &Path) -> Result<Option<Identity>, DataDirError> {
    let file = path.join(IDENTITY);
    let text = match fs::read_to_string(&file) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(cannot("read", &file, error)),
    };

    // Earlier releases write no checksum.
    let (text, stored_checksum) = text
        .rsplit_once(CHECKSUM)
        .map_or((text.as_str(), None), |(text, sum)| (text, Some(sum)));
    let value = |wanted: &str| value_of(text, wanted);
    let damaged = || DataDirError::DamagedIdentity {
        file: file.clone(),
        is_cluster_node: value("name").is_some(),
    };

    // Format and level are checked before the checksum, so that a newer release's file is not reported as damaged.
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

    if stored_checksum.is_some_and(|stored_checksum| stored_checksum.trim() != checksum(text)) {
        return Err(damaged());
    }

    parse_identity(text, level).map(Some).ok_or_else(damaged)
}

/// Parses the remaining fields of an identity file. Returns `None` if one is missing or invalid.
fn parse_identity(text: &str, level: u32) -> Option<Identity> {
    let value = |name: &str| value_of(text, name);
    let positive = |number: &str| number.parse::<u32>().ok().filter(|number| *number > 0);

    // Only a node that waits for its cluster to be founded has no cluster id.
    let name = value("name").unwrap_or_default();
    let cluster_id = value("cluster")?;
    if cluster_id.is_empty() && name.is_empty() {
        return None;
    }

    Some(Identity {
        level,
        cluster_id: cluster_id.to_owned(),
        founders: parse_founders(text)?,
        name: name.to_owned(),
        node_id: value("node")?.parse().ok()?,
        shards: positive(value("shards")?)?,
        replicas: match value("replicas") {
            Some(replicas) => positive(replicas)?,
            None => REPLICAS,
        },
    })
}

/// Parses the lines `founder = ID ADDRESS NAME`.
fn parse_founders(text: &str) -> Option<Vec<Founder>> {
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

/// Persists the identity file of the directory `path`.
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

    // The oldest format that can hold the identity is used, so that a downgrade stays possible. A single-node server
    // has no name.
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

/// The checksum of the identity file's lines before its last. It ignores what an editor may change: a byte order mark,
/// line endings and trailing blanks.
fn checksum(text: &str) -> String {
    let lines: Vec<&str> = text
        .trim_start_matches('\u{feff}')
        .lines()
        .map(str::trim_end)
        .collect();
    format!("{:016x}", xxh3_64(lines.join("\n").as_bytes()))
}

/// Replaces the file `name` in `directory` atomically and durably.
pub fn write_whole(directory: &Path, name: &str, text: &str) -> io::Result<()> {
    let new = directory.join(format!("{name}{NEW_SUFFIX}"));
    let mut file = File::create(&new)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;

    fs::rename(new, directory.join(name))?;
    File::open(directory)?.sync_all()
}

/// Creates a data directory that only this user can enter, since it holds the payloads of workflows unencrypted. Missing
/// parents get the usual permissions, and a directory that exists keeps its own.
pub fn create_private(path: &Path) -> Result<(), DataDirError> {
    let failed = |error| cannot("create", path, error);
    if let Some(parent) = path.parent() {
        fs::create_dir_all(parent).map_err(failed)?;
    }

    // `recursive` makes it accept a directory that exists.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)
        .map_err(failed)
}

/// Syncs a directory, so that files created in it survive a crash. Errors are ignored: not every file system can do it.
pub fn sync_directory(path: &Path) {
    let _ = File::open(path).and_then(|directory| directory.sync_all());
}

/// Removes the temporary data directories in `parent` that no server uses any more.
fn remove_abandoned(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else {
        return;
    };

    for entry in entries.flatten() {
        let is_data_directory = entry
            .file_name()
            .to_string_lossy()
            .starts_with(TEMPORARY_PREFIX);
        if is_data_directory && is_abandoned(&entry.path()) {
            let _ = fs::remove_dir_all(entry.path());
        }
    }
}

/// Whether no server uses a temporary directory any more. It may be half removed.
fn is_abandoned(path: &Path) -> bool {
    let modified = fs::metadata(path).and_then(|metadata| metadata.modified());
    let is_old = modified.is_ok_and(|modified| {
        SystemTime::now()
            .duration_since(modified)
            .is_ok_and(|age| age > ABANDONED_AFTER)
    });
    if !is_old {
        return false;
    }

    match File::open(path.join(LOCK)) {
        Ok(file) => file.try_lock().is_ok(),
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

#[cfg(test)]
mod tests;
