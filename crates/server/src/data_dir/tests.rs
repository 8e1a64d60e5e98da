use std::os::unix::fs::PermissionsExt;

use super::*;
use mainstay_node::ReleaseRecord;

fn new() -> Identity {
    Identity {
        level: 1,
        cluster_id: "c-1".into(),
        node_id: 1,
        shards: 4,
        replicas: REPLICAS,
        ..Identity::default()
    }
}

fn named(name: &str) -> Identity {
    Identity {
        level: 1,
        node_id: 77,
        shards: 16,
        replicas: 5,
        name: name.into(),
        ..Identity::default()
    }
}

#[test]
fn an_identity_is_kept() {
    let parent = tempfile::tempdir().expect("a directory");
    let path = parent.path().join("a/b");
    DataDirectory::open(&path, &new()).expect("opens").close();
    let mode = fs::metadata(&path).expect("exists").permissions().mode();
    assert_eq!(mode & 0o777, 0o700);
    let other = Identity {
        cluster_id: "c-2".into(),
        node_id: 2,
        shards: 16,
        ..new()
    };
    assert_eq!(
        *DataDirectory::open(&path, &other)
            .expect("opens")
            .identity(),
        new()
    );
}

#[test]
fn a_cluster_is_kept_when_it_is_founded() {
    let parent = tempfile::tempdir().expect("a directory");
    let directory = DataDirectory::open(parent.path(), &named("a")).expect("opens");
    let founder = |node_id, name: &str| Founder {
        node_id,
        name: name.into(),
        peer_address: "h:1".into(),
    };
    let founded = Identity {
        cluster_id: "c".into(),
        founders: vec![founder(1, "a"), founder(2, "b")],
        ..named("a")
    };
    directory.identity_writer()(&founded).expect("keeps");
    directory.close();
    assert_eq!(
        *DataDirectory::open(parent.path(), &named("a"))
            .expect("opens")
            .identity(),
        founded
    );
}

#[test]
fn another_nodes_directory_is_refused() {
    let parent = tempfile::tempdir().expect("a directory");
    let (cluster, single) = (parent.path().join("cluster"), parent.path().join("single"));
    DataDirectory::open(&cluster, &named("a"))
        .expect("opens")
        .close();
    DataDirectory::open(&single, &new()).expect("opens").close();
    let refused = |path: &Path, new: &Identity| {
        DataDirectory::open(path, new)
            .expect_err("is refused")
            .to_string()
    };
    assert!(refused(&cluster, &named("b")).contains("data of a, not of b"));
    assert!(refused(&cluster, &new()).contains("--node-name a"));
    assert!(refused(&single, &named("a")).contains("single-node server"));
    assert!(
        refused(&single, &named("a"))
            .contains("restore again into an empty directory with --node-name a")
    );
}

#[test]
fn what_is_not_ours_is_refused_and_left_alone() {
    let parent = tempfile::tempdir().expect("a directory");
    let file = parent.path().join("temporal.db");
    fs::write(&file, "sqlite").expect("writes");
    let sentence = DataDirectory::open(&file, &new())
        .expect_err("a file")
        .to_string();
    assert!(sentence.contains("is a file"), "{sentence}");
    let sentence = DataDirectory::open(parent.path(), &new())
        .expect_err("foreign")
        .to_string();
    assert!(sentence.contains("temporal.db"), "{sentence}");
    assert_eq!(fs::read_dir(parent.path()).expect("lists").count(), 1);
}

#[test]
fn a_second_server_is_refused_and_told_of_the_first() {
    let parent = tempfile::tempdir().expect("a directory");
    let first = DataDirectory::open(parent.path(), &new()).expect("opens");
    let sentence = DataDirectory::open(parent.path(), &new())
        .expect_err("locked")
        .to_string();
    assert!(
        sentence.contains(&format!("process {}", std::process::id())),
        "{sentence}"
    );
    first.close();
    DataDirectory::open(parent.path(), &new()).expect("opens");
}

#[test]
fn newer_and_damaged_directories_are_refused() {
    let parent = tempfile::tempdir().expect("a directory");
    DataDirectory::open(parent.path(), &new())
        .expect("opens")
        .close();
    let identity = parent.path().join(IDENTITY);
    fs::write(&identity, "format = 4\nsomething = else\n").expect("writes");
    let sentence = DataDirectory::open(parent.path(), &new())
        .expect_err("newer")
        .to_string();
    assert!(sentence.contains("newer version"), "{sentence}");
    fs::write(&identity, "format = 1\n").expect("writes");
    let sentence = DataDirectory::open(parent.path(), &new())
        .expect_err("damaged")
        .to_string();
    assert!(sentence.contains("damaged"), "{sentence}");
}

#[test]
fn no_flipped_bit_gives_another_identity() {
    let parent = tempfile::tempdir().expect("a directory");
    DataDirectory::open(parent.path(), &named("a"))
        .expect("opens")
        .close();
    let (file, sound) = (
        parent.path().join(IDENTITY),
        look(parent.path()).expect("reads"),
    );
    let bytes = fs::read(&file).expect("reads");
    for bit in 0..8 * bytes.len() {
        let mut damaged = bytes.clone();
        damaged[bit / 8] ^= 1 << (bit % 8);
        fs::write(&file, &damaged).expect("writes");
        let found = look(parent.path()).map_err(|error| error.to_string());
        assert!(
            found.is_err() || found == Ok(sound.clone()),
            "{}",
            String::from_utf8_lossy(&damaged)
        );
    }
    fs::write(
        &file,
        String::from_utf8_lossy(&bytes).replace("shards = ", "shards = 1"),
    )
    .expect("writes");
    assert!(
        look(parent.path()).is_err_and(|text| text.to_string().contains("with an empty directory"))
    );
}

#[test]
fn a_level_locks_out_older_releases_for_good() {
    let parent = tempfile::tempdir().expect("a directory");
    let text = || fs::read_to_string(parent.path().join(IDENTITY)).expect("reads");
    let directory = DataDirectory::open(parent.path(), &named("a")).expect("opens");
    assert!(
        text().contains("format = 2\n"),
        "release 0.1.0 opens it: {}",
        text()
    );
    directory.record().lock(2).expect("locks");
    assert!(
        text().contains("format = 3\nlevel = 2\nrelease = 0.1.1\n"),
        "{}",
        text()
    );
    // What is written later about the cluster does not lower it.
    directory.identity_writer()(&named("a")).expect("writes");
    directory.close();
    assert_eq!(
        DataDirectory::open(parent.path(), &named("a"))
            .expect("opens")
            .identity()
            .level,
        2
    );
    let newer = text()
        .replace("level = 2", "level = 7")
        .replace("0.1.1", "0.1.9");
    fs::write(parent.path().join(IDENTITY), newer).expect("writes");
    let sentence = DataDirectory::open(parent.path(), &named("a"))
        .expect_err("unknown level")
        .to_string();
    assert!(
        sentence.contains("feature level 7") && sentence.contains("start release 0.1.9"),
        "{sentence}"
    );
}

#[test]
fn another_release_in_between_ends_the_count_of_days() {
    let parent = tempfile::tempdir().expect("a directory");
    let note = parent.path().join("release");
    let open = || DataDirectory::open(parent.path(), &new()).expect("opens");
    open().record().postpone_upgrade(true).expect("holds");
    let day_ago = fs::read_to_string(&note)
        .expect("reads")
        .replace("ran = 0", "ran = 86400");
    fs::write(&note, &day_ago).expect("writes");
    let directory = open();
    assert!(
        directory.record().ran() >= Duration::from_hours(24)
            && directory.record().is_upgrade_postponed()
    );
    directory.close();
    // A release that does not know the file takes the lock.
    fs::write(parent.path().join(LOCK), "1\n").expect("writes");
    assert!(open().record().ran() < Duration::from_secs(60));
}

#[test]
fn same_version_with_a_new_level_begins_its_own_count_of_days() {
    let parent = tempfile::tempdir().expect("a directory");
    let note = parent.path().join("release");
    let open = || DataDirectory::open(parent.path(), &new()).expect("opens");
    open().close();

    // This is what a release leaves that notes only its version, and has run for a day.
    let of_release = fs::read_to_string(&note)
        .expect("reads")
        .replace(&format!("+{}\n", features::NEWEST), "\n")
        .replace("ran = 0", "ran = 86400");
    fs::write(&note, of_release).expect("writes");

    assert!(open().record().ran() < Duration::from_secs(60));
}

#[test]
fn what_killed_servers_left_is_removed_and_what_is_in_use_or_young_is_not() {
    let parent = tempfile::tempdir().expect("a directory");
    let make = |name: &str, age: u64| {
        let path = parent.path().join(format!("{TEMPORARY_PREFIX}{name}"));
        let directory = DataDirectory::open(&path, &new()).expect("opens");
        let at = SystemTime::now() - Duration::from_secs(age);
        File::open(path)
            .and_then(|file| file.set_modified(at))
            .expect("dates back");
        directory
    };
    let _used = make("used", 100);
    drop((make("young", 1), make("left", 100), make("half", 100)));
    let half = parent.path().join("mainstay-dev-half");
    let made = fs::metadata(&half)
        .and_then(|metadata| metadata.modified())
        .expect("tells");
    ["identity", "lock"]
        .iter()
        .for_each(|name| fs::remove_file(half.join(name)).expect("removes"));
    File::open(half)
        .and_then(|file| file.set_modified(made))
        .expect("dates back");
    remove_abandoned(parent.path());
    let mut names: Vec<_> = fs::read_dir(parent.path())
        .expect("lists")
        .flatten()
        .map(|e| e.file_name())
        .collect();
    names.sort();
    assert_eq!(names, ["mainstay-dev-used", "mainstay-dev-young"]);
}

#[test]
fn a_start_that_was_cut_short_is_repeated() {
    let parent = tempfile::tempdir().expect("a directory");
    fs::write(parent.path().join(LOCK), "").expect("writes");
    fs::write(parent.path().join("identity.new"), "form").expect("writes");
    DataDirectory::open(parent.path(), &new()).expect("opens");
}

#[test]
fn a_cluster_id_is_a_uuid() {
    let id = new_cluster_id();
    let parts: Vec<_> = id.split('-').map(str::len).collect();
    assert_eq!(parts, [8, 4, 4, 4, 12]);
    assert_eq!(&id[14..15], "4");
    assert!(["8", "9", "a", "b"].contains(&&id[19..20]));
    assert_ne!(id, new_cluster_id());
}
