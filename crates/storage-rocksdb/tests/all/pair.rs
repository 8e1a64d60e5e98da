//! A start that lacks something acknowledged is refused, and one that lacks nothing never is.

use std::fs::{self, OpenOptions};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use mainstay_storage::suite::{LogSubject, Step, log_script};
use mainstay_storage::{LogOp, LogStore, StateBatch, StateStore, StorageError};
use mainstay_storage_rocksdb::{Pair, Place};
use proptest::prelude::*;
use tempfile::TempDir;

use crate::stores::{copy, newest_log};

fn place(directory: &Path) -> Place {
    Place {
        log: directory.join("log"),
        state: directory.join("state"),
        pair: directory.join("stores"),
    }
}

fn open(directory: &Path) -> Result<Pair, StorageError> {
    let place = place(directory);
    [&place.log, &place.state]
        .into_iter()
        .for_each(|part| fs::create_dir_all(part).expect("creates"));
    Pair::open(place)
}

/// The files of an open pair, as a killed process leaves them.
fn killed(directory: &Path) -> TempDir {
    let left = tempfile::tempdir().expect("a directory");
    for part in ["log", "state"] {
        fs::rename(copy(&directory.join(part)).keep(), left.path().join(part)).expect("moves");
    }
    fs::copy(directory.join("stores"), left.path().join("stores")).expect("copies");
    left
}

fn append(pair: &Pair, first: u64) {
    let entries = vec![Bytes::from(vec![b'e'; 1000])];
    pair.log
        .write(&[LogOp::Append {
            group: 1,
            first,
            entries,
        }])
        .expect("writes");
    pair.log.sync().expect("syncs");
}

/// What a killed server leaves that has acknowledged five entries, two of them since its last start.
fn acknowledged() -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    let pair = open(directory.path()).expect("opens");
    pair.started().expect("notes");
    (1..=3).for_each(|first| append(&pair, first));
    let mut batch = StateBatch::new();
    batch.put("row", "value");
    pair.state.write(batch).expect("writes");
    pair.state.flush().expect("flushes");
    drop(pair);
    let pair = open(directory.path()).expect("opens again");
    (4..=5).for_each(|first| append(&pair, first));
    killed(directory.path())
}

fn last(directory: &Path) -> Result<Option<u64>, StorageError> {
    open(directory)?.log.bounds(1).map(|bounds| bounds.last)
}

fn cut(path: &Path, to: u64) {
    OpenOptions::new()
        .write(true)
        .open(path)
        .and_then(|file| file.set_len(to))
        .expect("cuts");
}

/// Everything below a directory, byte for byte.
fn content(directory: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).expect("lists") {
        let path = entry.expect("lists").path();
        if path.is_dir() {
            found.extend(content(&path))
        } else {
            found.push((path.clone(), fs::read(path).expect("reads")))
        }
    }
    found.sort();
    found
}

#[test]
fn a_log_that_lacks_what_was_acknowledged_is_refused_and_left_alone() {
    let other = acknowledged();
    type Damage<'a> = (&'a str, &'a dyn Fn(&Path));
    let damages: [Damage<'_>; 8] = [
        ("is missing: the last 2 changes", &|log| {
            fs::remove_file(newest_log(log).0).expect("removes")
        }),
        ("is empty: the last 2 changes", &|log| {
            cut(&newest_log(log).0, 0)
        }),
        (
            "ends too early, or a file after it is missing: the last 1 changes",
            &|log| {
                let (path, size) = newest_log(log);
                cut(&path, size / 2);
            },
        ),
        ("the last 1 changes", &|log| {
            let (path, size) = newest_log(log);
            let mut bytes = fs::read(&path).expect("reads");
            bytes[usize::try_from(size).expect("small") - 5] ^= 1;
            fs::write(path, bytes).expect("writes");
        }),
        ("log is missing or empty", &|log| {
            fs::remove_dir_all(log).expect("removes")
        }),
        ("state is missing or empty", &|log| {
            fs::remove_dir_all(log.with_file_name("state")).expect("removes")
        }),
        ("log are of another node", &|log| {
            fs::remove_dir_all(log).expect("removes");
            fs::rename(copy(&other.path().join("log")).keep(), log).expect("moves");
        }),
        ("state are of another node", &|log| {
            let state = log.with_file_name("state");
            fs::remove_dir_all(&state).expect("removes");
            fs::rename(copy(&other.path().join("state")).keep(), state).expect("moves");
        }),
    ];
    for (sentence, damage) in damages {
        let left = acknowledged();
        damage(&left.path().join("log"));
        for part in ["log", "state"] {
            fs::create_dir_all(left.path().join(part)).expect("creates");
        }
        let before = content(left.path());
        for _ in 0..2 {
            let refused = last(left.path()).expect_err(sentence);
            assert!(
                matches!(&refused, StorageError::Lost(text) if text.contains(sentence)),
                "{sentence}: {refused}"
            );
        }
        assert!(
            content(left.path()) == before,
            "{sentence}: the start changed something"
        );
    }
}

#[test]
fn an_old_copy_of_the_log_is_refused() {
    let directory = tempfile::tempdir().expect("a directory");
    let pair = open(directory.path()).expect("opens");
    pair.started().expect("notes");
    append(&pair, 1);
    let old = copy(&directory.path().join("log"));
    append(&pair, 2);
    let left = killed(directory.path());
    fs::remove_dir_all(left.path().join("log")).expect("removes");
    fs::rename(old.keep(), left.path().join("log")).expect("moves");
    let refused = last(left.path()).expect_err("an old copy");
    assert!(
        refused
            .to_string()
            .contains("the last 1 changes that were acknowledged are lost"),
        "{refused}"
    );
}

#[test]
fn what_a_power_loss_may_leave_is_no_loss() {
    let left = acknowledged();
    // A file that was begun, and another whose first record was never synced.
    let (newest, _) = newest_log(&left.path().join("log"));
    fs::write(newest.with_file_name("999990.log"), "").expect("writes");
    fs::write(newest.with_file_name("999991.log"), [7; 30]).expect("writes");
    assert_eq!(last(left.path()), Ok(Some(5)));
    assert_eq!(last(left.path()), Ok(Some(5)), "and again");
}

#[test]
fn a_directory_of_an_earlier_release_opens_and_is_guarded_once_a_node_has_started() {
    let left = acknowledged();
    fs::remove_file(left.path().join("stores")).expect("removes");
    let pair = open(left.path()).expect("opens");
    assert!(
        !left.path().join("stores").exists(),
        "nobody knows yet whether they belong together"
    );
    append(&pair, 6);
    pair.started().expect("notes");
    let left = killed(left.path());
    fs::remove_file(newest_log(&left.path().join("log")).0).expect("removes");
    assert!(matches!(last(left.path()), Err(StorageError::Lost(_))));
}

#[test]
fn a_damaged_note_keeps_nobody_from_starting() {
    let left = acknowledged();
    let note = left.path().join("stores");
    let mut content = fs::read(&note).expect("reads");
    assert!(!place(left.path()).has_damaged_note());
    content[15] = b'9';
    fs::write(&note, content).expect("writes");
    assert!(place(left.path()).has_damaged_note());
    let pair = open(left.path()).expect("opens");
    pair.started().expect("notes");
    append(&pair, 6);
    assert!(!place(left.path()).has_damaged_note(), "it is written anew");
}

/// A log whose end is noted, and which loses power.
struct Noted {
    pair: Pair,
    directory: TempDir,
    synced: u64,
}

impl Noted {
    fn open(directory: TempDir) -> Self {
        let pair = open(directory.path()).expect("nothing is lost");
        pair.started().expect("notes");
        let synced = newest_log(&directory.path().join("log")).1;
        Self {
            pair,
            directory,
            synced,
        }
    }
}

impl LogSubject for Noted {
    fn store(&self) -> &dyn LogStore {
        &*self.pair.log
    }

    fn sync(&mut self) {
        self.pair.log.sync().expect("syncs");
        self.synced = newest_log(&self.directory.path().join("log")).1;
    }

    fn crash(&mut self, luck: u8) {
        let left = killed(self.directory.path());
        let (path, size) = newest_log(&left.path().join("log"));
        cut(
            &path,
            self.synced + (size - self.synced) * u64::from(luck) / u64::from(u8::MAX),
        );
        *self = Self::open(left);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 16, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn no_crash_looks_like_a_loss(script in prop::collection::vec(any::<Step>(), 0..60)) {
        log_script(&mut Noted::open(tempfile::tempdir().expect("a directory")), &script);
    }
}
