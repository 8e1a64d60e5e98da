//! Backup rotation: periodic backups are directories below one folder, named by their time. The newest are kept.

use std::fs::{self, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

use crate::manifest::NEW_MANIFEST;
use crate::read::check_size;
use crate::{MANIFEST, Manifest, Problem};

/// What is between the parts of a time: some systems want no colon in a name.
const MARKS: [(usize, char); 6] = [
    (4, '-'),
    (7, '-'),
    (10, 'T'),
    (13, '-'),
    (16, '-'),
    (19, 'Z'),
];
const LENGTH: usize = 20;

/// The name of a backup taken at this time. Names sort chronologically.
#[must_use]
pub fn name(taken_ns: i64) -> String {
    rfc3339(Timestamp::from_nanos(taken_ns)).replace(':', "-")
}

fn is_name(name: &str) -> bool {
    name.len() == LENGTH
        && name.char_indices().all(|(at, found)| {
            match MARKS.iter().find(|(place, _)| *place == at) {
                Some((_, mark)) => found == *mark,
                None => found.is_ascii_digit(),
            }
        })
}

/// Whether there is such a folder; changes nothing.
///
/// # Errors
/// If there is none.
pub fn examine(folder: &Path) -> Result<(), Problem> {
    match fs::metadata(folder) {
        Ok(found) if found.is_dir() => Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Problem::at(folder)(error)),
        _ => Err(Problem::NoFolder(folder.to_path_buf())),
    }
}

/// Keeps so many of a cluster's backups, the newest ones. Returns those that it removed, oldest first.
///
/// Only whole backups count, and only those are removed, so damage never takes the place of a good one. What a process
/// left that was killed goes as well. Everything else in the folder stays.
///
/// # Errors
/// If something cannot be read or removed.
pub fn keep_newest(folder: &Path, cluster: &str, count: usize) -> Result<Vec<PathBuf>, Problem> {
    remove_oldest(folder, cluster, |times| times.len().saturating_sub(count))
}

/// As [`keep_newest`], but keeps the backups of this time and later ones. The newest one always stays.
///
/// # Errors
/// If something cannot be read or removed.
pub fn keep_since(folder: &Path, cluster: &str, from_ns: i64) -> Result<Vec<PathBuf>, Problem> {
    remove_oldest(folder, cluster, |times| {
        times.partition_point(|taken_ns| *taken_ns < from_ns)
    })
}

/// `surplus` says how many to remove, given the times of all in order.
fn remove_oldest(
    folder: &Path,
    cluster: &str,
    surplus: impl FnOnce(&[i64]) -> usize,
) -> Result<Vec<PathBuf>, Problem> {
    let mut whole = Vec::new();
    for entry in fs::read_dir(folder).map_err(Problem::at(folder))? {
        let entry = entry.map_err(Problem::at(folder))?;
        if !entry.file_name().to_str().is_some_and(is_name) {
            continue;
        }
        let path = entry.path();
        match Manifest::read(&path) {
            Ok(manifest) if manifest.cluster == cluster => {
                if manifest
                    .groups
                    .iter()
                    .all(|group| check_size(&path, group).is_ok())
                {
                    whole.push((manifest.taken_ns, path, manifest));
                }
            }
            Err(Problem::CutShort(_)) if was_left(&path) => remove_rest(&path)?,
            Ok(_) | Err(_) => {}
        }
    }
    whole.sort_by_key(|(taken_ns, ..)| *taken_ns);
    let times: Vec<i64> = whole.iter().map(|(taken_ns, ..)| *taken_ns).collect();
    let surplus = surplus(&times).min(times.len().saturating_sub(1));
    let mut removed = Vec::new();
    for (_, path, manifest) in whole.into_iter().take(surplus) {
        remove(&path, &manifest)?;
        removed.push(path);
    }
    Ok(removed)
}

/// Removes a backup, and nothing that somebody else put there. Without its manifest, which goes first, the rest is no
/// backup.
fn remove(path: &Path, manifest: &Manifest) -> Result<(), Problem> {
    let files = manifest.groups.iter().map(|group| path.join(group.name()));
    for file in [path.join(MANIFEST)].into_iter().chain(files) {
        fs::remove_file(&file).map_err(Problem::at(&file))?;
    }
    remove_empty(path)
}

fn remove_empty(path: &Path) -> Result<(), Problem> {
    match fs::remove_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::DirectoryNotEmpty => {
            Err(Problem::at(path)(error))
        }
        _ => Ok(()),
    }
}

/// Whether nobody works any more on a backup that was begun.
fn was_left(path: &Path) -> bool {
    OpenOptions::new()
        .write(true)
        .open(path.join(NEW_MANIFEST))
        .is_ok_and(|claim| claim.try_lock().is_ok())
}

/// Removes what is there of a backup that was cut short.
fn remove_rest(path: &Path) -> Result<(), Problem> {
    for group in 0.. {
        match fs::remove_file(path.join(format!("group-{group}"))) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => break,
            removed => removed.map_err(Problem::at(path))?,
        }
    }
    fs::remove_file(path.join(NEW_MANIFEST)).map_err(Problem::at(path))?;
    remove_empty(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_tells_the_time_and_others_are_left_alone() {
        let name = name(1_766_000_000_000_000_000);
        assert_eq!(name, "2025-12-17T19-33-20Z");
        assert!(is_name(&name));
        for other in [
            "",
            "monday",
            "2025-12-17T19-33-20",
            "2025-12-17T19:33:20Z",
            "2025-12-17T19-33-2xZ",
        ] {
            assert!(!is_name(other), "{other}");
        }
    }
}
