//! Backup rotation: periodic backups are directories below one folder, named by their time. The newest are kept.

use std::fs::{self, File, OpenOptions};
use std::io;
use std::path::{Path, PathBuf};

use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

use crate::manifest::NEW_MANIFEST;
use crate::read::check_size;
use crate::{MANIFEST, Manifest, Problem};

/// The positions of the separators in a name such as `2026-12-18T02-30-07Z`. It has no colons,
/// because some file systems do not allow them.
const SEPARATORS: [(usize, char); 6] = [
    (4, '-'),
    (7, '-'),
    (10, 'T'),
    (13, '-'),
    (16, '-'),
    (19, 'Z'),
];
const NAME_LENGTH: usize = 20;

/// The name of a backup taken at this time. Names sort chronologically.
#[must_use]
pub fn name(taken_ns: i64) -> String {
    rfc3339(Timestamp::from_nanos(taken_ns)).replace(':', "-")
}

/// Whether a name has the form that [`name`] gives it.
fn is_name(name: &str) -> bool {
    let fits = |(position, character): (usize, char)| match SEPARATORS
        .iter()
        .find(|(at, _)| *at == position)
    {
        Some((_, separator)) => character == *separator,
        None => character.is_ascii_digit(),
    };
    name.len() == NAME_LENGTH && name.char_indices().all(fits)
}

/// Checks that the folder for a series of backups exists. Changes nothing.
///
/// # Errors
/// If it does not exist, is not a directory, or cannot be examined.
pub fn examine(folder: &Path) -> Result<(), Problem> {
    match fs::metadata(folder) {
        Ok(metadata) if metadata.is_dir() => Ok(()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Problem::at(folder)(error)),
        _ => Err(Problem::NoFolder(folder.to_path_buf())),
    }
}

/// Keeps the newest `count` backups of a cluster, and at least one. Returns the backups that it
/// removed, oldest first.
///
/// Only complete backups whose files have the right sizes are counted and removed, so a truncated
/// backup never displaces a good one. The remains of a backup or a removal whose process was killed are
/// removed as well. Everything else in the folder stays.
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

/// Removes the oldest backups of a cluster, but never the newest one, and returns their paths. `surplus` gets the
/// times of all complete backups, oldest first, and returns how many of them to remove.
fn remove_oldest(
    folder: &Path,
    cluster: &str,
    surplus: impl FnOnce(&[i64]) -> usize,
) -> Result<Vec<PathBuf>, Problem> {
    let mut complete = Vec::new();
    for entry in fs::read_dir(folder).map_err(Problem::at(folder))? {
        let entry = entry.map_err(Problem::at(folder))?;
        if !entry.file_name().to_str().is_some_and(is_name) {
            continue;
        }

        let path = entry.path();
        match Manifest::read(&path) {
            Ok(manifest) if manifest.cluster == cluster => {
                let has_all_files = manifest
                    .groups
                    .iter()
                    .all(|group| check_size(&path, group).is_ok());
                if has_all_files {
                    complete.push((manifest.taken_ns, path, manifest));
                }
            }
            // A backup without a manifest was never finished, or its removal was interrupted.
            Err(Problem::CutShort(_)) if is_abandoned(&path) => remove_incomplete(&path)?,
            // Leave the backups of other clusters alone, and those that cannot be read or may still be in progress.
            Ok(_) | Err(_) => {}
        }
    }

    complete.sort_by_key(|(taken_ns, ..)| *taken_ns);
    let times: Vec<i64> = complete.iter().map(|(taken_ns, ..)| *taken_ns).collect();
    let all_but_newest = times.len().saturating_sub(1);
    let surplus = surplus(&times).min(all_but_newest);

    let mut removed = Vec::new();
    for (_, path, manifest) in complete.into_iter().take(surplus) {
        remove(&path, &manifest)?;
        removed.push(path);
    }
    Ok(removed)
}

/// Removes the files of a backup, and leaves any other files in its directory.
fn remove(path: &Path, manifest: &Manifest) -> Result<(), Problem> {
    // The backup first becomes an unfinished one. What an interrupted removal leaves then does not count as a backup,
    // and the next rotation removes it. The sync keeps that order if the machine loses power.
    let manifest_path = path.join(MANIFEST);
    fs::rename(&manifest_path, path.join(NEW_MANIFEST)).map_err(Problem::at(&manifest_path))?;
    File::open(path)
        .and_then(|directory| directory.sync_all())
        .map_err(Problem::at(path))?;

    for group in &manifest.groups {
        remove_file(&path.join(group.name()))?;
    }
    remove_file(&path.join(NEW_MANIFEST))?;
    remove_if_empty(path)
}

/// Removes a file, unless another rotation has just done so.
fn remove_file(file: &Path) -> Result<(), Problem> {
    match fs::remove_file(file) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(Problem::at(file)(error)),
        _ => Ok(()),
    }
}

fn remove_if_empty(path: &Path) -> Result<(), Problem> {
    match fs::remove_dir(path) {
        Ok(()) => Ok(()),
        Err(error) => match error.kind() {
            io::ErrorKind::DirectoryNotEmpty | io::ErrorKind::NotFound => Ok(()),
            _ => Err(Problem::at(path)(error)),
        },
    }
}

/// Whether the process that began a backup has ended. While it runs, it holds a lock on the
/// unfinished manifest.
fn is_abandoned(path: &Path) -> bool {
    OpenOptions::new()
        .write(true)
        .open(path.join(NEW_MANIFEST))
        .is_ok_and(|claim| claim.try_lock().is_ok())
}

/// Whether a name is that of a group's file, such as `group-7`.
fn is_group_file(name: &str) -> bool {
    name.strip_prefix("group-")
        .is_some_and(|number| number.parse::<u32>().is_ok())
}

/// Removes the files of a backup that was never finished, and leaves any other files in its directory.
fn remove_incomplete(path: &Path) -> Result<(), Problem> {
    // The numbers of the groups need not begin at 0, since an earlier removal may have been interrupted.
    for entry in fs::read_dir(path).map_err(Problem::at(path))? {
        let entry = entry.map_err(Problem::at(path))?;
        if entry.file_name().to_str().is_some_and(is_group_file) {
            remove_file(&entry.path())?;
        }
    }

    remove_file(&path.join(NEW_MANIFEST))?;
    remove_if_empty(path)
}

#[cfg(test)]
mod tests {
    use mainstay_api::admin::{BackupGroup, BackupPoint};

    use super::*;

    #[test]
    fn the_next_rotation_finishes_a_removal_that_was_interrupted() {
        let groups = (0..3).map(|group| BackupGroup { group, applied: 1 });
        let manifest = Manifest::of(&BackupPoint {
            groups: groups.collect(),
            ..BackupPoint::default()
        });

        for obstacle in &manifest.groups {
            let folder = tempfile::tempdir().expect("a directory");
            let backup = folder.path().join(name(0));
            fs::create_dir(&backup).expect("makes");
            for file in [MANIFEST, "group-0", "group-1", "group-2"] {
                fs::write(backup.join(file), "x").expect("writes");
            }

            // A directory in the place of a file stops the removal there.
            let obstacle = backup.join(obstacle.name());
            fs::remove_file(&obstacle).expect("removes");
            fs::create_dir(&obstacle).expect("makes");
            remove(&backup, &manifest).expect_err("stops");
            assert!(matches!(Manifest::read(&backup), Err(Problem::CutShort(_))));

            fs::remove_dir(&obstacle).expect("removes");
            keep_newest(folder.path(), "any", 1).expect("rotates");
            assert!(!backup.exists(), "{obstacle:?}");
        }
    }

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
