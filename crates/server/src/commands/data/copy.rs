//! Copies both stores before a repair. RocksDB's tables are immutable, so they are hard-linked and take no space.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use super::error::RepairError;
use crate::data_dir::{cannot, is_of_file_system};

/// The two stores, and the file that says which belong together.
const COPIED_PARTS: [&str; 3] = ["log", "state", "stores"];

/// Copies the stores of a data directory into a new folder in it, and returns that folder.
pub fn make(data: &Path) -> Result<PathBuf, RepairError> {
    let now = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .map_or(0, |since| since.as_secs());

    // Two repairs may run within one second, so take the first free number.
    let mut folders = (now..).map(|number| data.join(format!("before-repair-{number}")));
    let folder = folders
        .find(|folder| !folder.exists())
        .ok_or(RepairError::NoNameForCopy)?;

    copy_parts(data, &folder).map_err(|error| cannot("copy the data to", &folder, error))?;
    Ok(folder)
}

fn copy_parts(data: &Path, folder: &Path) -> io::Result<()> {
    fs::create_dir(folder)?;
    for part in COPIED_PARTS {
        copy(&data.join(part), &folder.join(part))?;
    }
    fs::File::open(folder)?.sync_all()
}

/// Copies a file or a directory tree, and syncs the copied files. A missing `from` is no error.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = match fs::metadata(from) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        metadata => metadata?,
    };

    if metadata.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            if !is_of_file_system(&name) {
                copy(&from.join(&name), &to.join(&name))?;
            }
        }
        return Ok(());
    }

    let is_table = from
        .extension()
        .is_some_and(|ending| ending == "sst" || ending == "blob");
    if is_table && fs::hard_link(from, to).is_ok() {
        return Ok(());
    }

    // Other files may be changed in place, and a table on another file system cannot be linked.
    fs::copy(from, to)?;
    fs::File::open(to)?.sync_all()
}
