//! The two databases of a data directory, which belong together.
//!
//! A small file beside them, the pair file, records their ids and how far the log was synced. With it, a start detects
//! that a file of the log is missing or truncated, or that a database belongs to another node.
//!
//! ```text
//! synced = 00000000000000012345 in 000000000017.log, sum 5e1f09ab
//! log = 5d1c7e0e-…        the ids that RocksDB gives its databases
//! state = 0b1f2f7a-…
//! ```
//!
//! The first line is overwritten in place after each sync of the log, without a sync of its own. That adds no
//! measurable cost to a commit, and survives a crash of the process. After a power loss the line may be half a minute
//! old, but it is never ahead of the log.
//!
//! Directories of earlier releases get the file at the end of their first start. A file with a wrong checksum counts as
//! missing: it only guards the data, and holds none.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use mainstay_storage::{LogStore, StorageError};

use crate::tail::{self, Tail};
use crate::{RocksLog, RocksState, has_data, io_error_at};

/// The file in which a RocksDB database keeps its id.
const IDENTITY: &str = "IDENTITY";
/// After how many changes the newest file of the log is looked up again. RocksDB begins a new one every 16 MiB.
const LOOKUP_INTERVAL: u64 = 4096;

/// The paths of a data directory's stores.
#[derive(Clone, Debug)]
pub struct Place {
    /// The directory of the log.
    pub log: PathBuf,
    /// The directory of the state.
    pub state: PathBuf,
    /// The pair file.
    pub pair: PathBuf,
}

/// The open stores of a data directory.
pub struct Pair {
    /// The log.
    pub log: Arc<RocksLog>,
    /// The state.
    pub state: Arc<RocksState>,
    place: Place,
}

impl Pair {
    /// Opens both stores, or creates them if there are none.
    ///
    /// # Errors
    /// [`StorageError::Lost`] if the log lacks something that was synced, or a store belongs to another directory. No
    /// file has been changed then. Otherwise as [`RocksLog::open`].
    pub fn open(place: Place) -> Result<Self, StorageError> {
        let tail = place.examine()?;
        let log = RocksLog::open_with_tail(&place.log, &tail)?;
        let pair = Self {
            log: Arc::new(log),
            state: Arc::new(RocksState::open(&place.state)?),
            place,
        };

        // Without a pair file, recording begins in `started`.
        if pair.place.pair.exists() {
            pair.record_syncs()?;
        }
        Ok(pair)
    }

    /// Writes the pair file, unless it is current, and records every later sync in it. That file has the ids of the log
    /// and the state, and how far the log was synced. Call this when a node has started on these stores, which proves
    /// that they belong together.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn started(&self) -> Result<(), StorageError> {
        let Place { log, state, pair } = &self.place;
        let note = Note::read(pair)?;
        let id = |directory| id_of(directory).map_err(|error| io_error_at(pair, &error));
        let ids = Ids {
            log: id(log)?.unwrap_or_default(),
            state: id(state)?.unwrap_or_default(),
        };
        if note.is_some_and(|note| note.ids == ids) {
            return Ok(());
        }

        // `synced` is the sequence number of the last synced change, and `file` the number of a write-ahead log.
        let note = Note {
            synced: 0,
            file: tail::newest(log).unwrap_or_default(),
            ids,
        };
        note.write(pair)
            .map_err(|error| io_error_at(pair, &error))?;
        self.record_syncs()
    }

    /// Makes the log record every sync in the pair file, which must exist.
    fn record_syncs(&self) -> Result<(), StorageError> {
        let Place { log, pair, .. } = &self.place;
        let file = OpenOptions::new()
            .write(true)
            .open(pair)
            .map_err(|error| io_error_at(pair, &error))?;
        let ids = Note::read(pair)?.map(|note| note.ids).unwrap_or_default();

        self.log.record_syncs_with(SyncRecorder {
            file,
            log: log.clone(),
            ids,
            newest: 0,
            next_lookup: 0,
        });

        // Record what the log has now, since it may not be written for a long time.
        self.log.sync()
    }
}

impl Place {
    /// Checks that the stores belong together and that nothing synced is lost. It changes nothing.
    ///
    /// # Errors
    /// [`StorageError::Lost`] with what is missing. Another error if the log is damaged or cannot be read.
    pub fn check(&self) -> Result<(), StorageError> {
        self.examine().map(drop)
    }

    /// Whether the pair file exists but is damaged, so that the stores cannot be checked against it.
    #[must_use]
    pub fn has_damaged_note(&self) -> bool {
        self.pair.exists() && matches!(Note::read(&self.pair), Ok(None))
    }

    /// When the log was last synced, going by the pair file's modification time.
    #[must_use]
    pub fn last_synced(&self) -> Option<SystemTime> {
        fs::metadata(&self.pair)
            .and_then(|metadata| metadata.modified())
            .ok()
    }

    /// [`Self::check`], which also returns the log's tail for opening the log.
    fn examine(&self) -> Result<Tail, StorageError> {
        let note = Note::read(&self.pair)?;
        self.check_stores_exist(note.is_some())?;

        let Some(note) = note else {
            return tail::read(&self.log);
        };
        check_id(&self.log, &note.ids.log)?;
        check_id(&self.state, &note.ids.state)?;

        // Changes that the write-ahead logs lack may have been flushed to tables. Only RocksDB can tell.
        let tail = tail::read(&self.log)?;
        if tail.last.is_none_or(|last| last < note.synced) {
            let last = RocksLog::last_change(&self.log)?;
            if last < note.synced {
                return Err(StorageError::Lost(note.describe_loss(&self.log, last)));
            }
        }
        Ok(tail)
    }

    /// Fails if a store is missing that must have existed. `has_note` says whether there is a pair file. The log is
    /// created before the state, and both before the pair file.
    fn check_stores_exist(&self, has_note: bool) -> Result<(), StorageError> {
        let exists = |directory: &Path| {
            let has_data = has_data(directory).map_err(|error| io_error_at(directory, &error))?;
            Ok(has_data || directory.join("CURRENT").exists())
        };
        let has_log = exists(&self.log)?;
        let has_state = exists(&self.state)?;

        if !has_log && (has_note || has_state) {
            return Err(StorageError::Lost(format!(
                "{} is missing or empty, and with it what was acknowledged last; is the log lost or an old copy?",
                self.log.display()
            )));
        }
        if !has_state && has_note {
            return Err(StorageError::Lost(format!(
                "{} is missing or empty",
                self.state.display()
            )));
        }
        Ok(())
    }
}

/// Fails if the database in `directory` has another id than the `expected` one.
fn check_id(directory: &Path, expected: &str) -> Result<(), StorageError> {
    let id = id_of(directory).map_err(|error| io_error_at(directory, &error))?;
    if id.is_some_and(|id| id != expected) {
        return Err(StorageError::Lost(format!(
            "the files in {} are of another node or another time, and do not belong to the others in this directory",
            directory.display()
        )));
    }
    Ok(())
}

/// The id of the database in `directory`, if it has one.
fn id_of(directory: &Path) -> io::Result<Option<String>> {
    match fs::read_to_string(directory.join(IDENTITY)) {
        Ok(id) => Ok(Some(id.trim().to_owned())),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// The ids of the databases that belong together.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Ids {
    log: String,
    state: String,
}

/// The contents of the pair file.
#[derive(Debug, Default, PartialEq, Eq)]
struct Note {
    /// The sequence number of the last change that was synced.
    synced: u64,
    /// The number of the write-ahead log that held this change, or of one shortly before it.
    file: u64,
    ids: Ids,
}

/// The first line of the pair file. Its length is fixed, so that it can be overwritten in place. Its checksum also
/// covers the ids.
fn synced_line(synced: u64, file: u64, ids: &Ids) -> String {
    let text = format!("synced = {synced:020} in {file:012}.log");
    let sum = tail::crc32c(format!("{text}\n{}\n{}", ids.log, ids.state).as_bytes());
    format!("{text}, sum {sum:08x}\n")
}

impl Note {
    /// Reads the pair file. Returns `None` if it is missing or damaged.
    fn read(path: &Path) -> Result<Option<Self>, StorageError> {
        match fs::read(path) {
            Ok(text) => Ok(Self::parse(&String::from_utf8_lossy(&text))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(io_error_at(path, &error)),
        }
    }

    /// Parses the pair file. `None` if a field is missing or malformed, or the checksum is wrong.
    fn parse(text: &str) -> Option<Self> {
        let value = |name: &str| {
            text.lines()
                .find_map(|line| line.strip_prefix(name)?.strip_prefix(" = "))
        };

        let (synced, file) = value("synced")?.split_once(" in ")?;
        let (file, _) = file.split_once(".log")?;
        let ids = Ids {
            log: value("log")?.to_owned(),
            state: value("state")?.to_owned(),
        };
        let note = Self {
            synced: synced.parse().ok()?,
            file: file.parse().ok()?,
            ids,
        };

        // Formatting the line again verifies its checksum.
        let is_intact = text.starts_with(&synced_line(note.synced, note.file, &note.ids));
        is_intact.then_some(note)
    }

    /// Replaces the pair file atomically and durably.
    fn write(&self, path: &Path) -> io::Result<()> {
        let new = path.with_extension("new");
        let mut file = File::create(&new)?;

        let Self {
            synced,
            file: newest,
            ids,
        } = self;
        write!(
            file,
            "{}log = {}\nstate = {}\n",
            synced_line(*synced, *newest, ids),
            ids.log,
            ids.state
        )?;

        file.sync_all()?;
        fs::rename(new, path)?;
        path.parent()
            .map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }

    /// Describes the missing data, given the last sequence number found.
    fn describe_loss(&self, log: &Path, last: u64) -> String {
        let file = log.join(format!("{:06}.log", self.file));
        let newest = tail::newest(log);
        let what = match fs::metadata(&file) {
            Err(_) => format!("{} is missing", file.display()),
            Ok(metadata) if metadata.len() == 0 => format!("{} is empty", file.display()),
            Ok(_) if newest > Some(self.file) => {
                format!("{} or a file after it ends too early", file.display())
            }
            Ok(_) => format!(
                "{} ends too early, or a file after it is missing",
                file.display()
            ),
        };

        format!(
            "{what}: the last {} changes that were acknowledged are lost",
            self.synced - last
        )
    }
}

/// Records in the pair file how far the log is synced.
pub(crate) struct SyncRecorder {
    file: File,
    /// The directory of the log.
    log: PathBuf,
    ids: Ids,
    /// The number of the newest write-ahead log, as of the last lookup.
    newest: u64,
    /// The sequence number from which `newest` is looked up again.
    next_lookup: u64,
}

impl SyncRecorder {
    /// Records that the log is synced up to the sequence number `last`.
    pub fn record(&mut self, last: u64) {
        if last >= self.next_lookup {
            self.next_lookup = last + LOOKUP_INTERVAL;
            self.newest = tail::newest(&self.log).unwrap_or(self.newest);
        }

        // If the write fails, the old line remains, and is still true.
        let line = synced_line(last, self.newest, &self.ids);
        let _ = self.file.write_all_at(line.as_bytes(), 0);
    }
}
