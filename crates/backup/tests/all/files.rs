//! What a server sends becomes files, and the files the stores of another cluster.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use mainstay_api::admin::{BackupGroup, BackupPart, BackupPoint};
use mainstay_api::record::ClusterRecord;
use mainstay_backup::{Key, MANIFEST, Manifest, Problem, Writer, restore, series, verify};
use mainstay_consensus::{applied_index, read_part};
use mainstay_node::FirstNode;
use mainstay_shard::Shard;
use mainstay_storage::{LogStore, MemoryLog, MemoryState, StateBatch, StateStore};
use prost::Message;

const NODE: u64 = 9;

fn key(group: u32, rest: &[u8]) -> Vec<u8> {
    [&group.to_be_bytes()[..], rest].concat()
}

/// The rows of two groups, as keys have them: the metadata group's members, and tasks of a shard.
fn old() -> MemoryState {
    let (store, mut batch) = (MemoryState::default(), StateBatch::new());
    batch.put(
        key(0, b"\0members"),
        ClusterRecord {
            epoch: 7,
            ..ClusterRecord::default()
        }
        .encode_to_vec(),
    );
    batch.put(key(0, b"\0now"), 5_i64.to_be_bytes().to_vec());
    (0..3_000_u32).for_each(|number| {
        batch.put(
            key(1, &[&[2][..], &number.to_be_bytes()].concat()),
            vec![7; 1_000],
        )
    });
    store.write(batch).expect("writes");
    store
}

fn point() -> BackupPoint {
    let groups = vec![
        BackupGroup {
            group: 0,
            applied: 30,
        },
        BackupGroup {
            group: 1,
            applied: 40,
        },
    ];
    BackupPoint {
        cluster_id: "old".into(),
        level: 2,
        taken_ns: 5,
        shards: 1,
        replicas: 3,
        groups,
        ..BackupPoint::default()
    }
}

/// All parts but the last one.
fn write(directory: &Path, point: &BackupPoint, with: Option<&Key>) -> Writer {
    let (mut writer, store) = (Writer::new(directory, point, with).expect("begins"), old());
    for group in [0, 1] {
        let mut from = key(group, b"");
        while let Some((rows, next)) =
            read_part(&store, &from, &key(group + 1, b"")).expect("reads")
        {
            writer
                .take(BackupPart {
                    point: None,
                    group,
                    rows,
                })
                .expect("writes");
            from = next;
        }
    }
    writer
}

fn whole(directory: &Path, point: &BackupPoint, key: Option<&Key>) -> Manifest {
    let mut writer = write(directory, point, key);
    writer.take(BackupPart::default()).expect("writes");
    writer.finish().expect("is whole")
}

fn key_of(directory: &Path, secret: &str) -> Key {
    let path = directory.join("key");
    fs::write(&path, format!("{secret}\n")).expect("writes");
    Key::read(&path).expect("is a key")
}

#[test]
fn a_new_cluster_has_the_rows_and_goes_on_behind_them() {
    let parent = tempfile::tempdir().expect("a directory");
    let key = key_of(parent.path(), &"k".repeat(32));
    for (name, key) in [("plain", None), ("encrypted", Some(&key))] {
        goes_on(&parent.path().join(name), key);
    }
}

fn goes_on(copy: &Path, with: Option<&Key>) {
    let manifest = whole(copy, &point(), with);
    assert_eq!(verify(copy, with).expect("is whole"), manifest);
    assert_eq!(
        manifest
            .groups
            .iter()
            .map(|group| group.rows)
            .collect::<Vec<_>>(),
        [2, 3_000]
    );
    assert!(
        10 * manifest.bytes() < manifest.unpacked(),
        "what repeats takes little room: {manifest:?}"
    );

    let (log, state) = (MemoryLog::default(), Arc::<MemoryState>::default());
    let store: Arc<dyn StateStore> = state.clone();
    restore(
        copy,
        with,
        FirstNode {
            node: NODE,
            log: &log,
            state: store.clone(),
        },
    )
    .expect("restores");
    log.crash();
    state.crash();
    let (metadata, shard) = (Shard::new(0, store.clone()), Shard::new(1, store.clone()));
    assert_eq!(
        metadata.members().expect("reads"),
        ClusterRecord::default(),
        "the old nodes are not known"
    );
    let record = metadata.restored().expect("reads").expect("it knows");
    assert_eq!(
        (
            record.cluster_id.as_str(),
            record.taken_ns,
            record.released_ns
        ),
        ("old", 5, 0)
    );
    let applied = |shard: &Shard| {
        applied_index(shard.applied().expect("reads").expect("is there")).expect("is one")
    };
    assert_eq!((applied(&metadata), applied(&shard)), (Some(30), Some(40)));
    assert_eq!(log.bounds(1).expect("reads").purged, Some(40));
    let mut count = 0;
    let scanned = store.scan(&key(1, &[2]), &key(1, &[3]), &mut |_, value| {
        count += usize::from(value == [7; 1_000]);
        true
    });
    scanned.expect("reads");
    assert_eq!(count, 3_000);
}

#[test]
fn a_backup_that_ended_early_leaves_nothing() {
    let parent = tempfile::tempdir().expect("a directory");
    let copy = parent.path().join("copy");
    assert!(matches!(
        write(&copy, &point(), None).finish(),
        Err(Problem::Incomplete(_))
    ));
    assert!(!copy.exists());
    fs::create_dir(&copy).expect("makes");
    drop(write(&copy, &point(), None));
    assert!(fs::read_dir(&copy).expect("lists").next().is_none());
}

#[test]
fn a_backup_that_cannot_begin_leaves_the_directory_that_it_was_given() {
    // No file can be created where the path would get too long. Unlike permissions, that also stops root.
    let parent = tempfile::tempdir().expect("a directory");
    let mut copy = parent.path().to_path_buf();
    while fs::create_dir(copy.join("a-level-deeper")).is_ok() {
        copy.push("a-level-deeper");
    }

    Writer::examine(&copy).expect("is empty");
    assert!(Writer::new(&copy, &point(), None).is_err());
    assert!(copy.is_dir());
}

#[test]
fn two_backups_do_not_mix() {
    let parent = tempfile::tempdir().expect("a directory");
    let copy = parent.path().join("copy");
    let mut first = write(&copy, &point(), None);
    assert!(matches!(
        Writer::new(&copy, &point(), None),
        Err(Problem::NotEmpty(_))
    ));
    first.take(BackupPart::default()).expect("goes on");
    first.finish().expect("is whole");
    verify(&copy, None).expect("nobody touched it");
    let nowhere = parent.path().join("not mounted/copy");
    assert!(matches!(
        Writer::new(&nowhere, &point(), None),
        Err(Problem::NoFolder(_))
    ));
    assert!(!parent.path().join("not mounted").exists());
}

#[test]
fn only_the_right_key_opens_a_backup() {
    let parent = tempfile::tempdir().expect("a directory");
    let (copy, plain) = (parent.path().join("copy"), parent.path().join("plain"));
    let key = key_of(parent.path(), "0123456789abcdef0123456789abcdef");
    let other = key_of(parent.path(), "another 6789abcdef0123456789abcdef");
    let sealed = whole(&copy, &point(), Some(&key))
        .sealed
        .expect("it is encrypted");
    assert!(sealed.key == key.name() && key.name() != other.name());
    assert!(matches!(
        verify(&copy, Some(&other)),
        Err(Problem::OtherKey { .. })
    ));
    verify(&copy, None).expect("its checksums can be compared by anybody");
    let (log, state) = (MemoryLog::default(), Arc::<MemoryState>::default());
    let refused = restore(
        &copy,
        None,
        FirstNode {
            node: NODE,
            log: &log,
            state: state.clone(),
        },
    );
    assert!(
        matches!(refused, Err(Problem::NeedsKey { .. })) && state.usage().expect("reads").used == 0
    );
    whole(&plain, &point(), None);
    assert!(
        matches!(verify(&plain, Some(&key)), Err(Problem::NotSealed(_))),
        "somebody may have put it there"
    );
    fs::write(parent.path().join("key"), "short\n").expect("writes");
    assert!(matches!(
        Key::read(&parent.path().join("key")),
        Err(Problem::ShortKey(_))
    ));
}

/// Checksums can be made by anybody, signatures cannot.
#[test]
fn an_encrypted_backup_cannot_be_modified_without_its_key() {
    let parent = tempfile::tempdir().expect("a directory");
    let copy = parent.path().join("copy");
    let key = key_of(parent.path(), "0123456789abcdef0123456789abcdef");
    whole(&copy, &point(), Some(&key));
    let path = copy.join(MANIFEST);
    let text = fs::read_to_string(&path).expect("reads");
    let (_, signed) = text.split_once('\n').expect("has a head");
    let changed = signed.replace("cluster = \"old\"", "cluster = \"new\"");
    let sum = xxhash_rust::xxh3::xxh3_64(changed.as_bytes());
    fs::write(
        &path,
        format!("# mainstay backup, checksum {sum:016x}\n{changed}"),
    )
    .expect("writes");
    assert_eq!(
        verify(&copy, None).expect("its checksum is right").cluster,
        "new"
    );
    let refused = verify(&copy, Some(&key)).expect_err("it is not signed");
    assert!(
        refused.to_string().contains("its signature is invalid"),
        "{refused}"
    );
}

#[test]
fn the_newest_whole_backups_are_kept() {
    let folder = tempfile::tempdir().expect("a directory");
    let at = |hour: i64| BackupPoint {
        taken_ns: hour * 3_600_000_000_000,
        ..point()
    };
    let path = |hour| folder.path().join(series::name(at(hour).taken_ns));
    for hour in 1..=5 {
        whole(&path(hour), &at(hour), None);
    }
    whole(
        &path(0),
        &BackupPoint {
            cluster_id: "another".into(),
            ..at(0)
        },
        None,
    );
    whole(&folder.path().join("by hand"), &at(0), None);
    let damaged = path(4).join("group-1");
    fs::write(&damaged, &fs::read(&damaged).expect("reads")[1..]).expect("writes");
    // One is being written, and one was when its process was killed.
    let writing = write(&path(6), &at(6), None);
    fs::create_dir(path(7)).expect("makes");
    ["manifest.toml.new", "group-0", "group-1"]
        .iter()
        .for_each(|name| fs::write(path(7).join(name), "x").expect("writes"));

    assert_eq!(
        series::keep_newest(folder.path(), "old", 2).expect("removes"),
        [path(1), path(2)]
    );
    let left = [
        path(0),
        path(3),
        path(4),
        path(5),
        path(6),
        folder.path().join("by hand"),
    ];
    let mut found: Vec<_> = fs::read_dir(folder.path())
        .expect("lists")
        .map(|entry| entry.expect("is there").path())
        .collect();
    found.sort();
    assert_eq!(found, left);
    verify(&path(3), None).expect("is whole");
    drop(writing);
    assert_eq!(
        series::keep_newest(folder.path(), "old", 2).expect("looks"),
        [""; 0].map(std::path::PathBuf::from)
    );
}

#[test]
fn an_interrupted_removal_of_an_incomplete_backup_is_finished() {
    let folder = tempfile::tempdir().expect("a directory");
    let copy = folder.path().join(series::name(0));
    fs::create_dir(&copy).expect("makes");
    for name in ["manifest.toml.new", "group-1", "group-12", "group-notes"] {
        fs::write(copy.join(name), "x").expect("writes");
    }

    series::keep_newest(folder.path(), "old", 2).expect("removes");
    let left: Vec<_> = fs::read_dir(&copy)
        .expect("lists")
        .map(|entry| entry.expect("is there").file_name())
        .collect();
    assert_eq!(left, ["group-notes"]);
}

#[test]
fn a_backup_of_a_later_release_is_refused() {
    let parent = tempfile::tempdir().expect("a directory");
    let copy = parent.path().join("copy");
    let newer = BackupPoint {
        level: 99,
        ..point()
    };
    let mut writer = Writer::new(&copy, &newer, None).expect("begins");
    writer.take(BackupPart::default()).expect("writes");
    writer.finish().expect("is whole");
    let refused = verify(&copy, None).expect_err("its rows mean something else");
    assert!(matches!(refused, Problem::TooNew { .. }), "{refused}");
}

#[test]
fn no_changed_byte_goes_unnoticed() {
    let parent = tempfile::tempdir().expect("a directory");
    let copy = parent.path().join("copy");
    whole(&copy, &point(), None);
    for name in [MANIFEST, "group-0", "group-1"] {
        let path = copy.join(name);
        let content = fs::read(&path).expect("reads");
        for at in (0..content.len()).step_by(content.len() / 20 + 1) {
            let mut changed = content.clone();
            changed[at] ^= 1;
            fs::write(&path, changed).expect("writes");
            assert!(
                matches!(verify(&copy, None), Err(Problem::Damaged { .. })),
                "{name}, byte {at}"
            );
        }
        fs::write(&path, content).expect("writes");
    }
    verify(&copy, None).expect("is whole again");
    fs::remove_file(copy.join(MANIFEST)).expect("removes");
    assert!(matches!(verify(&copy, None), Err(Problem::CutShort(_))));
    assert!(matches!(
        verify(parent.path(), None),
        Err(Problem::NoBackup(_))
    ));
    assert!(matches!(
        verify(&parent.path().join("none"), None),
        Err(Problem::Missing(_))
    ));
}
