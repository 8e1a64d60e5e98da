//! Copies both stores before a repair. RocksDB's tables are immutable, so they are hard-linked and take no space.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::Failure;
use crate::data_dir::{cannot, is_of_file_system};

/// What is copied.
const PARTS: [&str; 3] = ["log", "state", "stores"];

/// Copies the stores of a data directory into a new folder in it.
pub fn make(data: &Path) -> Result<PathBuf, Failure> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs());
    // Two repairs may follow each other quickly.
    let folders = (now..).map(|number| data.join(format!("before-repair-{number}")));
    let Some(folder) = folders.into_iter().find(|folder| !folder.exists()) else {
        return Err("there is no name for a copy".into());
    };
    let copied = fs::create_dir(&folder).and_then(|()| {
        PARTS
            .iter()
            .try_for_each(|part| copy(&data.join(part), &folder.join(part)))?;
        fs::File::open(&folder)?.sync_all()
    });
    copied.map_err(|error| cannot("copy the data to", &folder, error))?;
    Ok(folder)
}

fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = match fs::metadata(from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };
    if metadata.is_dir() {
        fs::create_dir(to)?;
        return fs::read_dir(from)?.try_for_each(|entry| {
            let name = entry?.file_name();
            if is_of_file_system(&name) {
                Ok(())
            } else {
                copy(&from.join(&name), &to.join(&name))
            }
        });
    }
    let is_table = from
        .extension()
        .is_some_and(|ending| ending == "sst" || ending == "blob");
    if is_table && fs::hard_link(from, to).is_ok() {
        return Ok(());
    }
    fs::copy(from, to)?;
    fs::File::open(to)?.sync_all()
}
