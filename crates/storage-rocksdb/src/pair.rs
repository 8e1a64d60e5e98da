//! The two databases of a data directory, which belong together. A small file beside them says which ones they are, and how far the log
//! was synced: so a start notices that a file of the log is missing or ends too early, or that a database is another node's.
//!
//! ```text
//! synced = 00000000000000012345 in 000000000017.log, sum 5e1f09ab
//! log = 5d1c7e0e-…        the ids that RocksDB gives its databases
//! state = 0b1f2f7a-…
//! ```
//!
//! The first line is written after each sync of the log, over the old one and without a sync of its own. That costs a commit nothing that
//! can be measured, and survives the process. After a power loss the line may be half a minute old. It is never ahead of the log.
//!
//! Directories of earlier releases have no such file, and get it at the end of their first start. One that is damaged, as its sum tells,
//! counts as none: it guards the data, and is none of them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use mainstay_storage::{LogStore, StorageError};

use crate::tail::{self, Tail};
use crate::{RocksLog, RocksState, has_data};

/// The file of a RocksDB database that has its id.
const IDENTITY: &str = "IDENTITY";
/// After so many changes the newest file of the log may be another one. RocksDB begins one every 16 MiB.
const LOOK_AFTER: u64 = 4096;

/// Where the stores of a data directory are.
#[derive(Clone, Debug)]
pub struct Place {
    /// The directory of the log.
    pub log: PathBuf,
    /// The directory of the state.
    pub state: PathBuf,
    /// The file that says that they belong together.
    pub pair: PathBuf,
}

/// The stores of a data directory.
pub struct Pair {
    /// The log.
    pub log: Arc<RocksLog>,
    /// The state.
    pub state: Arc<RocksState>,
    place: Place,
}

impl Pair {
    /// Opens both stores, or makes them where there are none.
    ///
    /// # Errors
    /// [`StorageError::Lost`] if the log lacks something that was synced, or a store is another directory's. Then no file was changed.
    /// Otherwise as [`RocksLog::open`].
    pub fn open(place: Place) -> Result<Self, StorageError> {
        let tail = place.examine()?;
        let log = RocksLog::open_behind(&place.log, &tail)?;
        let pair = Self {
            log: Arc::new(log),
            state: Arc::new(RocksState::open(&place.state)?),
            place,
        };
        if pair.place.pair.exists() {
            pair.note_syncs()?;
        }
        Ok(pair)
    }

    /// To be called when a node has started on these stores, and so has found that they belong together: from now on that is remembered,
    /// and each sync is noted.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn started(&self) -> Result<(), StorageError> {
        let Place { log, state, pair } = &self.place;
        let known = Note::read(pair)?;
        let id = |directory| id_of(directory).map_err(|error| told(pair, &error));
        let ids = Ids {
            log: id(log)?.unwrap_or_default(),
            state: id(state)?.unwrap_or_default(),
        };
        if known.is_some_and(|known| known.ids == ids) {
            return Ok(());
        }
        let note = Note {
            synced: 0,
            file: tail::newest(log).unwrap_or_default(),
            ids,
        };
        note.write(pair).map_err(|error| told(pair, &error))?;
        self.note_syncs()
    }

    fn note_syncs(&self) -> Result<(), StorageError> {
        let Place { log, pair, .. } = &self.place;
        let file = OpenOptions::new()
            .write(true)
            .open(pair)
            .map_err(|error| told(pair, &error))?;
        let ids = Note::read(pair)?.map(|note| note.ids).unwrap_or_default();
        self.log.note_in(Mark {
            file,
            log: log.clone(),
            ids,
            newest: 0,
            look_at: 0,
        });
        // What is there already is noted now: nothing more may be written for long.
        self.log.sync()
    }
}

fn told(path: &Path, error: &io::Error) -> StorageError {
    StorageError::Io(format!("{}: {error}", path.display()))
}

impl Place {
    /// Looks for what was lost, and changes nothing.
    ///
    /// # Errors
    /// [`StorageError::Lost`] with what is missing; or if the log is damaged or cannot be read.
    pub fn check(&self) -> Result<(), StorageError> {
        self.examine().map(drop)
    }

    /// Whether there is a note of what belongs here that cannot be understood, so that nothing was compared with it.
    #[must_use]
    pub fn has_damaged_note(&self) -> bool {
        self.pair.exists() && matches!(Note::read(&self.pair), Ok(None))
    }

    /// When the log was synced last, as far as that is known.
    #[must_use]
    pub fn last_synced(&self) -> Option<SystemTime> {
        fs::metadata(&self.pair)
            .and_then(|metadata| metadata.modified())
            .ok()
    }

    fn examine(&self) -> Result<Tail, StorageError> {
        let Self { log, state, pair } = self;
        let known = Note::read(pair)?;
        let exists = |directory: &Path| {
            let has_data = has_data(directory).map_err(|error| told(directory, &error))?;
            Ok(has_data || directory.join("CURRENT").exists())
        };
        let (has_log, has_state) = (exists(log)?, exists(state)?);
        if !has_log && (known.is_some() || has_state) {
            return Err(StorageError::Lost(format!(
                "{} is missing or empty, and with it what was acknowledged last; is the log lost or an old copy?",
                log.display()
            )));
        }
        if !has_state && known.is_some() {
            return Err(StorageError::Lost(format!(
                "{} is missing or empty",
                state.display()
            )));
        }
        let Some(known) = known else {
            return tail::read(log);
        };
        for (directory, id) in [(log, &known.ids.log), (state, &known.ids.state)] {
            if id_of(directory)
                .map_err(|error| told(directory, &error))?
                .is_some_and(|found| found != *id)
            {
                return Err(StorageError::Lost(format!(
                    "the files in {} are of another node or another time, and do not belong to the others in this directory",
                    directory.display()
                )));
            }
        }
        let tail = tail::read(log)?;
        if tail.last.is_none_or(|last| last < known.synced) {
            // The rest may be in tables already.
            let last = RocksLog::last_change(log)?;
            if last < known.synced {
                return Err(StorageError::Lost(known.loss(log, last)));
            }
        }
        Ok(tail)
    }
}

/// The id that a database has, if there is one.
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

/// What the file says.
#[derive(Debug, Default, PartialEq, Eq)]
struct Note {
    /// The number of the last change that was synced.
    synced: u64,
    /// The file of the log that had it, or one shortly before.
    file: u64,
    ids: Ids,
}

/// The line that changes. Its length does not.
fn line(synced: u64, file: u64, ids: &Ids) -> String {
    let said = format!("synced = {synced:020} in {file:012}.log");
    let sum = tail::crc32c(format!("{said}\n{}\n{}", ids.log, ids.state).as_bytes());
    format!("{said}, sum {sum:08x}\n")
}

impl Note {
    /// None if there is no file, or one that is damaged.
    fn read(path: &Path) -> Result<Option<Self>, StorageError> {
        match fs::read(path) {
            Ok(text) => Ok(Self::parse(&String::from_utf8_lossy(&text))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(told(path, &error)),
        }
    }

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
        text.starts_with(&line(note.synced, note.file, &note.ids))
            .then_some(note)
    }

    /// Writes the file whole or not at all, durably.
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
            line(*synced, *newest, ids),
            ids.log,
            ids.state
        )?;
        file.sync_all()?;
        fs::rename(new, path)?;
        path.parent()
            .map_or(Ok(()), |parent| File::open(parent)?.sync_all())
    }

    /// Describes the missing data, given the last sequence number found.
    fn loss(&self, log: &Path, last: u64) -> String {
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

/// Notes how far the log is synced.
pub(crate) struct Mark {
    file: File,
    log: PathBuf,
    ids: Ids,
    /// The newest file of the log when it was looked up last.
    newest: u64,
    /// When this change is synced, it is looked up again.
    look_at: u64,
}

impl Mark {
    /// The log is synced up to this change.
    pub fn synced(&mut self, last: u64) {
        if last >= self.look_at {
            self.look_at = last + LOOK_AFTER;
            self.newest = tail::newest(&self.log).unwrap_or(self.newest);
        }
        // If this fails, the line is older than it could be, and still true.
        let _noted = self
            .file
            .write_all_at(line(last, self.newest, &self.ids).as_bytes(), 0);
    }
}
