//! A backup of the simulated cluster goes through real files: it comes back whole, any damage is noticed, and a series keeps the newest.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use mainstay_api::admin::{BackupPart, BackupPoint, CreateBackupRequest};
use mainstay_backup::{Key, MANIFEST, Problem, Writer, restore, series, verify};
use mainstay_base::time::NANOS_PER_SECOND;
use mainstay_consensus::rows;
use mainstay_node::FirstNode;
use mainstay_shard::{METADATA_GROUP, Shard};
use mainstay_storage::{MemoryLog, MemoryState, StateView};

use crate::client::Client;
use crate::oracle::repairs::state_with;
use crate::violation::{Invariant, ensure, violated};

const SECRET: &str = "0123456789abcdef0123456789ABCDEF\n0123456789abcdef";
/// How often a cluster may change a deployment after its last backup.
const CHANGES_MAX: u64 = 100_000;

struct Drill {
    /// Removed when this is dropped.
    folder: PathBuf,
    point: BackupPoint,
    parts: Vec<BackupPart>,
}

impl Drop for Drill {
    fn drop(&mut self) {
        let _absent = fs::remove_dir_all(&self.folder);
    }
}

fn right<T, E: std::fmt::Display>(result: Result<T, E>) -> T {
    result.unwrap_or_else(|problem| {
        violated(
            Invariant::ArchiveCanBeRestored,
            format!("with files: {problem}"),
        )
    })
}

fn demand(holds: bool, what: &str) {
    ensure(holds, Invariant::ArchiveCanBeRestored, || {
        format!("with files: expected that {what}")
    });
}

fn refused<T>(what: &str, result: Result<T, Problem>) {
    demand(result.is_err(), &format!("{what} is refused"));
}

pub(super) async fn check(client: &Client) {
    let mut stream = right(
        client
            .admin
            .clone()
            .create_backup(CreateBackupRequest {})
            .await,
    )
    .into_inner();
    let mut parts = Vec::new();
    while let Some(part) = right(stream.message().await) {
        parts.push(part);
    }
    let point = parts.remove(0).point.unwrap_or_default();
    let drill = Drill {
        folder: std::env::temp_dir().join(format!("mainstay-sim-{}", std::process::id())),
        point,
        parts,
    };
    right(fs::create_dir(&drill.folder));
    let key = right(drill.key(SECRET.as_bytes()));
    for (name, key) in [("plain", None), ("encrypted", Some(&key))] {
        let directory = drill.folder.join(name);
        right(drill.write(&directory, 0, key));
        drill.check_rows(&directory, key);
        refused("a second backup", drill.write(&directory, 0, key));
        drill.check_damage(&directory, key);
    }
    drill.check_keys(&drill.folder.join("encrypted"));
    drill.check_unfinished();
    drill.check_series();
}

impl Drill {
    fn key(&self, content: &[u8]) -> Result<Key, Problem> {
        right(fs::write(self.folder.join("key"), content));
        Key::read(&self.folder.join("key"))
    }

    fn begin(&self, directory: &Path, later_ns: i64, key: Option<&Key>) -> Result<Writer, Problem> {
        Writer::new(
            directory,
            &BackupPoint {
                taken_ns: self.point.taken_ns + later_ns,
                ..self.point.clone()
            },
            key,
        )
    }

    fn write(&self, directory: &Path, later_ns: i64, key: Option<&Key>) -> Result<(), Problem> {
        let mut writer = self.begin(directory, later_ns, key)?;
        self.parts
            .iter()
            .try_for_each(|part| writer.take(part.clone()))?;
        let (manifest, unpacked) = (
            writer.finish()?,
            self.parts
                .iter()
                .map(|part| part.rows.len() as u64)
                .sum::<u64>(),
        );
        let count: usize = self
            .parts
            .iter()
            .map(|part| right(rows(part.rows.clone())).len())
            .sum();
        demand(
            manifest.unpacked() == unpacked && manifest.bytes() > 0,
            "the manifest has the sizes",
        );
        demand(
            manifest.groups.iter().map(|group| group.rows).sum::<u64>() == count as u64,
            "it counts the rows",
        );
        Ok(())
    }

    fn restore(directory: &Path, key: Option<&Key>) -> Result<Arc<MemoryState>, Problem> {
        let state = Arc::<MemoryState>::default();
        restore(
            directory,
            key,
            FirstNode {
                node: 1,
                log: &MemoryLog::default(),
                state: state.clone(),
            },
        )
        .map(|()| state)
    }

    fn check_rows(&self, directory: &Path, key: Option<&Key>) {
        demand(
            right(verify(directory, key)).taken_ns == right(verify(directory, None)).taken_ns,
            "no key is needed to verify",
        );
        let state = right(Self::restore(directory, key));
        // The new cluster has its own members and positions.
        let shards = self
            .parts
            .iter()
            .filter(|part| part.group > 0)
            .flat_map(|part| right(rows(part.rows.clone())));
        let (same, other): (Vec<_>, Vec<_>) =
            shards.partition(|(key, value)| right(state.get(key)).as_ref() == Some(value));
        demand(
            other.len() < self.point.groups.len() && same.len() > 10,
            "the shards have their rows",
        );
        demand(state.unflushed() == 0, "the rows are durable");
        self.check_tokens(state);
    }

    /// The old cluster has gone on after the backup, and no conflict token that it gave out may be valid in the new one.
    fn check_tokens(&self, restored: Arc<MemoryState>) {
        let original = right(state_with(
            self.parts
                .iter()
                .flat_map(|part| right(rows(part.rows.clone()))),
        ));
        let [old, new] = [original, restored]
            .map(|state| right(Shard::new(METADATA_GROUP, state).deployments()));
        let are_ahead = old.len() == new.len()
            && old
                .iter()
                .zip(&new)
                .all(|(old, new)| new.token > old.token + CHANGES_MAX);
        demand(
            are_ahead,
            "the conflict tokens of deployments are far ahead",
        );
    }

    fn check_damage(&self, directory: &Path, key: Option<&Key>) {
        for name in [MANIFEST, "group-0", "group-2"] {
            let (path, sound) = (directory.join(name), right(fs::read(directory.join(name))));
            let flipped = |at: usize| {
                Vec::from_iter(
                    sound
                        .iter()
                        .enumerate()
                        .map(|(own, it)| it ^ u8::from(own == at)),
                )
            };
            let (half, longer) = (sound.len() / 2, [&sound[..], b"x"].concat());
            for damaged in [
                flipped(0),
                flipped(3),
                flipped(half),
                sound[..half].to_vec(),
                longer,
                Vec::new(),
            ] {
                right(fs::write(&path, damaged));
                refused("a damaged file", verify(directory, key));
                refused("a damaged file without a key", verify(directory, None));
                refused("its restore", Self::restore(directory, key));
            }
            right(fs::remove_file(&path));
            refused("a missing file", verify(directory, key));
            right(fs::write(&path, sound));
        }
    }

    fn check_keys(&self, directory: &Path) {
        let utf16 = |text: &str, bytes: fn(u16) -> [u8; 2]| {
            Vec::from_iter(text.encode_utf16().flat_map(bytes))
        };
        let (marked, windows) = (
            format!("\u{feff}{SECRET}\n"),
            format!(" {}\u{200b}\r\n\r\n", SECRET.replace('\n', "\t\r\n")),
        );
        let spellings = [
            utf16(&marked, u16::to_le_bytes),
            utf16(SECRET, u16::to_le_bytes),
            utf16(SECRET, u16::to_be_bytes),
            marked.into(),
            windows.into(),
        ];
        spellings
            .iter()
            .for_each(|spelling| drop(right(verify(directory, Some(&right(self.key(spelling)))))));
        refused(
            "another key",
            verify(directory, Some(&right(self.key(&[b'a'; 32])))),
        );
        refused("a short key", self.key(&[b'a'; 31]));
        refused("no key", Self::restore(directory, None));
        // In hexadecimal digits the case means nothing, and a backup may have been written with any spelling.
        let (lower, other) = (
            format!("\u{feff}{}\r\n", SECRET.to_lowercase()),
            self.folder.join("other"),
        );
        right(self.write(
            &other,
            0,
            Some(&right(self.key(&utf16(&lower, u16::to_le_bytes)))),
        ));
        right(verify(&other, Some(&right(self.key(SECRET.as_bytes())))));
    }

    fn check_unfinished(&self) {
        let directory = self.folder.join("unfinished");
        let mut writer = right(self.begin(&directory, 0, None));
        refused("a second writer", self.begin(&directory, 0, None));
        right(writer.take(self.parts[self.parts.len() - 2].clone()));
        refused("a part out of order", writer.take(self.parts[0].clone()));
        refused("a backup in progress", verify(&directory, None));
        refused("an early end", writer.finish());
        refused("a missing backup", verify(&directory, None));
        demand(
            !directory.exists(),
            "nothing is left of an unfinished backup",
        );
        right(fs::create_dir_all(directory.join("lost+found")));
        refused("an empty directory", verify(&directory, None));
        drop(right(self.begin(&directory, 0, None)));
        demand(
            right(fs::read_dir(&directory)).count() == 1,
            "a directory that was there stays",
        );
        refused("a missing parent", Writer::examine(&directory.join("a/b")));
        refused(
            "a file as the folder",
            series::examine(&self.folder.join("key")),
        );
    }

    fn check_series(&self) {
        let (folder, cluster) = (self.folder.join("series"), &self.point.cluster_id);
        let paths = Vec::from_iter(
            (0..8).map(|it| folder.join(series::name(self.point.taken_ns + it * NANOS_PER_SECOND))),
        );
        right(fs::create_dir(&folder));
        (0..7).for_each(|it| right(self.write(&paths[it], it as i64 * NANOS_PER_SECOND, None)));
        right(self.write(
            &folder.join("2027-01-01T00-00-0xZ"),
            -NANOS_PER_SECOND,
            None,
        ));
        // One has a stranger's file, one is damaged, one was left by a killed process, and one is being written.
        right(fs::write(paths[0].join("notes"), "").and(fs::write(paths[5].join("group-1"), "")));
        let _writer = right(self.begin(&paths[7], 0, None));
        let claim = right(fs::read_dir(&paths[7]))
            .flatten()
            .next()
            .map(|it| it.file_name())
            .unwrap_or_default();
        right(fs::rename(paths[6].join(MANIFEST), paths[6].join(claim)));
        demand(
            right(series::keep_newest(&folder, "another", 1)).is_empty(),
            "other clusters' backups stay",
        );
        demand(
            right(series::keep_newest(&folder, cluster, 4)) == paths[..1],
            "the oldest goes",
        );
        let since = |seconds: i64| {
            right(series::keep_since(
                &folder,
                cluster,
                self.point.taken_ns + seconds * NANOS_PER_SECOND,
            ))
        };
        demand(
            since(2) == paths[1..2] && since(99) == paths[2..4],
            "the newest whole one stays",
        );
        let left = Vec::from_iter(paths.iter().map(|path| path.exists()));
        demand(
            left == [true, false, false, false, true, true, false, true],
            "only whole and abandoned backups go",
        );
    }
}
