//! The node's alarms and checkpoints, in its data directory.
//!
//! ```text
//! alarms                             a line for each: id, kind, group, nanoseconds since 1970, and the text
//! checkpoints/group-3-entry-1207/    a data directory with an empty log: `mainstay data history` reads it, no server starts on it
//! ```

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Weak;

use mainstay_api::admin::Alarm;
use mainstay_node::{Checkpoint, EvidenceStore};
use mainstay_storage::StorageError;
use mainstay_storage_rocksdb::{RocksLog, RocksState};

use super::{IDENTITY, stores, sync_directory, write_whole};

const ALARMS: &str = "alarms";
const CHECKPOINTS: &str = "checkpoints";
/// The name of a checkpoint's directory until it is complete.
const UNFINISHED: &str = "unfinished";

/// The alarms and checkpoints of one data directory.
#[derive(Debug)]
pub struct EvidenceFiles {
    directory: PathBuf,
    /// Weak, since the node closes its stores when it stops.
    state: Weak<RocksState>,
}

impl EvidenceFiles {
    pub fn new(directory: &Path, state: Weak<RocksState>) -> Self {
        Self {
            // Operators read the path in an alarm, on another machine or in another working directory.
            directory: std::path::absolute(directory).unwrap_or_else(|_| directory.to_path_buf()),
            state,
        }
    }

    /// Writes a data directory at `path` that holds a checkpoint of the state, an empty log and this node's identity.
    fn write_checkpoint(&self, path: &Path) -> Result<(), StorageError> {
        let stopped = || StorageError::Io("the node has stopped".into());
        let state = self.state.upgrade().ok_or_else(stopped)?;
        let place = stores::place(path);

        fs::create_dir_all(path).map_err(failed_at(path))?;
        state.checkpoint(&place.state)?;
        drop(RocksLog::open(&place.log)?);

        let identity = fs::read_to_string(self.directory.join(IDENTITY));
        identity
            .and_then(|identity| write_whole(path, IDENTITY, &identity))
            .map_err(failed_at(path))
    }
}

impl EvidenceStore for EvidenceFiles {
    fn load_alarms(&self) -> Vec<Alarm> {
        match fs::read(self.directory.join(ALARMS)) {
            Ok(bytes) => parse_alarms(&String::from_utf8_lossy(&bytes)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            Err(error) => vec![unreadable_alarm(&error.to_string())],
        }
    }

    fn save_alarms(&self, alarms: &[Alarm]) -> io::Result<()> {
        let text: String = alarms.iter().map(format_alarm).collect();
        write_whole(&self.directory, ALARMS, &text)
    }

    fn checkpoints(&self) -> Result<Vec<Checkpoint>, StorageError> {
        let parent = self.directory.join(CHECKPOINTS);
        let entries = match fs::read_dir(&parent) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries.map_err(failed_at(&parent))?,
        };

        let mut checkpoints = Vec::new();
        for entry in entries {
            let path = entry.map_err(failed_at(&parent))?.path();
            if path.is_dir() && !path.ends_with(UNFINISHED) {
                checkpoints.push(describe(&path));
            }
        }
        Ok(checkpoints)
    }

    fn make_checkpoint(&self, name: &str) -> Result<Checkpoint, StorageError> {
        let parent = self.directory.join(CHECKPOINTS);
        let unfinished = parent.join(UNFINISHED);
        let path = parent.join(name);

        // An earlier process may have been killed while it wrote one.
        let _absent = fs::remove_dir_all(&unfinished);
        let written = self
            .write_checkpoint(&unfinished)
            .and_then(|()| fs::rename(&unfinished, &path).map_err(failed_at(&path)));
        if let Err(error) = written {
            let _absent = fs::remove_dir_all(&unfinished);
            return Err(error);
        }

        sync_directory(&parent);
        sync_directory(&self.directory);
        Ok(describe(&path))
    }
}

/// Returns a function that turns an I/O error into a storage error that names `path`.
fn failed_at(path: &Path) -> impl Fn(io::Error) -> StorageError {
    move |error| StorageError::Io(format!("{}: {error}", path.display()))
}

/// Describes the checkpoint at `path`. An operator may be deleting it, so files that are gone count as empty.
fn describe(path: &Path) -> Checkpoint {
    let files = fs::read_dir(stores::place(path).state)
        .into_iter()
        .flatten();
    let sizes = files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len()));

    Checkpoint {
        name: path.file_name().unwrap_or_default().display().to_string(),
        path: path.display().to_string(),
        bytes: sizes.sum(),
    }
}

/// Formats an alarm as a line of the alarms file.
fn format_alarm(alarm: &Alarm) -> String {
    let Alarm {
        id,
        kind,
        group,
        raised_ns,
        text,
    } = alarm;
    let text = text.replace(['\n', '\r'], " ");
    format!("{id} {kind} {group} {raised_ns} {text}\n")
}

/// Parses the alarms file. Malformed lines become one alarm, so that damage neither stops the node nor goes unnoticed.
fn parse_alarms(text: &str) -> Vec<Alarm> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    let parsed: Vec<Option<Alarm>> = lines
        .filter(|line| !line.is_empty())
        .map(parse_alarm)
        .collect();

    let is_damaged = parsed.iter().any(Option::is_none);
    let damage = is_damaged.then(|| unreadable_alarm("a line of it is damaged"));
    parsed.into_iter().flatten().chain(damage).collect()
}

fn parse_alarm(line: &str) -> Option<Alarm> {
    let mut fields = line.splitn(5, ' ');
    Some(Alarm {
        id: fields.next()?.to_owned(),
        kind: fields.next()?.parse().ok()?,
        group: fields.next()?.parse().ok()?,
        raised_ns: fields.next()?.parse().ok()?,
        text: fields.next()?.to_owned(),
    })
}

/// The alarm that stands in for those that cannot be read.
fn unreadable_alarm(cause: &str) -> Alarm {
    Alarm {
        id: "unreadable".into(),
        text: format!(
            "the file `{ALARMS}` in its data directory cannot be read ({cause}); the node's log has every alarm that it raised"
        ),
        ..Alarm::default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn alarms_are_read_as_they_were_written_and_damage_is_an_alarm() {
        let alarm = Alarm {
            id: "0badcafe".into(),
            kind: 1,
            group: 3,
            raised_ns: 1_800_000_000_000_000_000,
            text: "its rows differ".into(),
        };
        let line = format_alarm(&alarm);
        let from_windows = format!("\u{feff}{}\r\n", line.replace('\n', "\r\n"));

        assert_eq!(parse_alarms(&line), std::slice::from_ref(&alarm));
        assert_eq!(parse_alarms(&from_windows), std::slice::from_ref(&alarm));

        let beside_damage = parse_alarms(&format!("\0\0\0\n{line}"));
        let ids: Vec<&str> = beside_damage
            .iter()
            .map(|alarm| alarm.id.as_str())
            .collect();
        assert_eq!(ids, ["0badcafe", "unreadable"]);
    }
}
