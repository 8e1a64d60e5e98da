//! `backup restore`: creates the data directory of a new cluster from a backup or an archive.
//!
//! The new cluster has one node at first, even if the old one had more. Other nodes join it with empty directories, and
//! copy everything from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytesize::ByteSize;
use clap::Args;
use mainstay_backup::archive::{Archive, Progress, replay};
use mainstay_backup::{Key, Problem};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339_nanos;
use mainstay_node::{FirstNode, Replay};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage::{StateStore, StorageError};
use mainstay_storage_rocksdb::{RocksLog, RocksState, open_for_reading};

use super::{BackupError, describe, describe_throughput, read_key};
use crate::data_dir::MARK;
use crate::data_dir::create::{self, ClusterShape, FillError};
use crate::output::{print, say};
use crate::times;

/// Flags of `backup restore`.
#[derive(Debug, Args)]
pub struct Restore {
    /// The backup, or an archive: a directory, or s3://bucket/prefix, gs://bucket/prefix or az://container/prefix.
    pub directory: PathBuf,
    /// A new or empty directory for the new cluster's data.
    #[arg(long, value_name = "DIRECTORY")]
    pub data_dir: PathBuf,
    /// The name of the first node, if the new cluster is to have more than one.
    #[arg(long, value_name = "NAME")]
    pub node_name: Option<String>,
    /// The file with the encryption key, if the backup is encrypted.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The point in time to restore an archive to, such as 2026-12-18T11:59 (in UTC), 2026-12-18T12:59+01:00 or '1h ago'.
    /// The last restore point at or before it is used. Default: the latest.
    #[arg(long, value_name = "TIME")]
    pub at: Option<String>,
    /// The cluster id, if the location holds archives of several clusters.
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
}

impl Restore {
    /// The name of the new cluster's first node. Empty for a single-node server.
    fn first_node_name(&self) -> String {
        self.node_name.clone().unwrap_or_default()
    }
}

/// Restores a backup, or a restore point of an archive.
pub fn run(flags: &Restore) -> Result<(), BackupError> {
    let key = read_key(flags.key_file.as_deref())?;
    create::examine(&flags.data_dir)?;

    if super::archive::is_archive(&flags.directory) {
        restore_archive(flags, key)
    } else {
        restore_backup(flags, key.as_ref())
    }
}

/// Restores a single backup. All of it is verified before anything is written.
fn restore_backup(flags: &Restore, key: Option<&Key>) -> Result<(), BackupError> {
    let directory = &flags.directory;
    if flags.at.is_some() || flags.cluster.is_some() {
        return Err(BackupError::SingleRestorePoint {
            directory: directory.clone(),
        });
    }

    let manifest = mainstay_backup::verify(directory, key)?;
    // A sealed backup is encrypted. Its checksums can be verified without the key, but it cannot be restored.
    if let (Some(sealed), None) = (&manifest.sealed, &key) {
        return Err(Problem::NeedsKey {
            path: directory.clone(),
            key: sealed.key.clone(),
        }
        .into());
    }

    check_free_space(manifest.bytes(), &flags.data_dir)?;

    let begun = Instant::now();
    let shape = ClusterShape {
        name: flags.first_node_name(),
        level: manifest.level,
        shards: manifest.shards,
        replicas: manifest.replicas,
    };
    // Only the restore of an archive can be resumed. An unfinished one of a single backup starts over.
    let can_resume = |_: &Path| false;
    create_data_dir(&flags.data_dir, shape, can_resume, |first| {
        mainstay_backup::restore(directory, key, first)
    })?;

    say(format_args!(
        "{} has {}",
        flags.data_dir.display(),
        describe(&manifest)
    ));
    say(format_args!(
        "restored {}",
        describe_throughput(manifest.unpacked(), begun.elapsed())
    ));
    print_next_steps(flags);
    Ok(())
}

/// Restores a restore point of an archive, and verifies each object as it is read. If one is damaged, the new directory is
/// removed again. If the object store fails, the directory keeps what it has, and the next restore resumes.
fn restore_archive(flags: &Restore, key: Option<Key>) -> Result<(), BackupError> {
    let now = TokioRuntime::wall_clock();
    let at = flags.at.as_deref().map(|text| {
        times::parse(text, now).map_err(|source| BackupError::InvalidTime {
            text: text.to_owned(),
            source,
        })
    });
    let at = at.transpose()?;

    let mut runtime = TokioRuntime::new(2);
    let (archive, point) = runtime.block_on(async {
        let address = super::archive::absolute_address(&flags.directory.to_string_lossy())?;
        let archive = super::archive::find(&address, flags.cluster.as_deref(), key).await?;
        if let Some(at) = at {
            check_not_future(&archive, at, now).await?;
        }
        let point = archive
            .restore_point(at.map(|time| time.as_nanos()))
            .await?;
        Ok::<_, BackupError>((archive, point))
    })?;

    let copy = &point.copy;
    let can_resume = |state: &Path| {
        open_for_reading(state).is_ok_and(|state| Progress::toward(&point, &*state).is_some())
    };
    if create::is_resumable(&flags.data_dir, can_resume) {
        say(format_args!(
            "resuming the unfinished restore in {}",
            flags.data_dir.display()
        ));
    } else {
        check_free_space(copy.bytes, &flags.data_dir)?;
        // This file marks an unfinished restore.
        if flags.data_dir.join(MARK).exists() {
            say(
                "the unfinished restore in the data directory cannot be resumed to this restore point; starting over",
            );
        }
    }

    let begun = Instant::now();
    let mut commands = 0;
    let shape = ClusterShape {
        name: flags.first_node_name(),
        level: point.level,
        shards: copy.shards,
        replicas: copy.replicas,
    };
    create_data_dir(&flags.data_dir, shape, can_resume, |first| {
        let state = Replay::cached(first.state);
        commands = runtime.block_on(replay(&archive, &point, FirstNode { state, ..first }))?;
        Ok(())
    })?;

    let time = rfc3339_nanos(Timestamp::from_nanos(point.taken_ns));
    say(format_args!(
        "{} has cluster {} as of {time}",
        flags.data_dir.display(),
        copy.cluster
    ));
    if at.is_some() && point.last == point.newest {
        say(
            "that is the archive's newest restore point; if you meant an earlier one, check the time zone of --at",
        );
    }
    say(format_args!(
        "restored in {:.1} s, from a full copy of {} and {commands} commands that were logged after it",
        begun.elapsed().as_secs_f64(),
        ByteSize(copy.unpacked)
    ));
    print_next_steps(flags);
    Ok(())
}

/// Refuses an `--at` in the future. That is most likely a local time that was taken for UTC, and it would restore the
/// newest state, including the accident that the restore is meant to undo.
async fn check_not_future(
    archive: &Archive,
    at: Timestamp,
    now: Timestamp,
) -> Result<(), BackupError> {
    if at <= now {
        return Ok(());
    }

    // This machine's clock may be behind the cluster's.
    let end = archive.end().await?;
    if end.is_some_and(|end| end.taken_ns >= at.as_nanos()) {
        return Ok(());
    }
    Err(BackupError::TimeInFuture { at, now })
}

/// Creates the data directory, opens its stores, and has `fill` write the restored data into them. `can_resume` says
/// whether the state that an unfinished restore has left can be used; see [`create::make`].
fn create_data_dir(
    path: &Path,
    shape: ClusterShape,
    can_resume: impl Fn(&Path) -> bool,
    fill: impl FnOnce(FirstNode<'_>) -> Result<(), Problem>,
) -> Result<(), BackupError> {
    create::make(path, shape, can_resume, |node, log, state| {
        let not_opened = |error: StorageError| FillError::Failed(BackupError::from(error));
        let log = RocksLog::open(log).map_err(not_opened)?;
        let state: Arc<dyn StateStore> = Arc::new(RocksState::open(state).map_err(not_opened)?);

        fill(FirstNode {
            node,
            log: &log,
            state,
        })
        .map_err(|problem| {
            // The next restore may be able to resume after an interruption. What a failure leaves is useless.
            if problem.is_interruption() {
                FillError::Interrupted(problem.into())
            } else {
                FillError::Failed(recognize_full_disk(problem, path).into())
            }
        })
    })
}

fn print_next_steps(flags: &Restore) {
    let path = flags.data_dir.display();
    let name_flag = flags
        .node_name
        .as_ref()
        .map(|name| format!(" --node-name {name} …"))
        .unwrap_or_default();
    print(format_args!(
        "It is a new cluster. Until you release it, it can only be read, and no workflow runs:\n\
         \x20 mainstay server start --data-dir {path}{name_flag}\n\
         \x20 mainstay cluster release --dry-run      tells what will happen\n\
         \x20 mainstay cluster release                after the old cluster has stopped: two would do everything twice\n"
    ));
}

/// Fails if the disk of `data_dir` has less than `bytes` free, the size of the backup's files. The stores take at least as
/// much, since they are compressed in the same way. Passes if the free space is unknown.
pub(super) fn check_free_space(bytes: u64, data_dir: &Path) -> Result<(), BackupError> {
    // The directory itself may not exist yet.
    let place = data_dir
        .ancestors()
        .find(|path| path.is_dir())
        .unwrap_or(Path::new("."));
    let Ok(disk) = rustix::fs::statvfs(place) else {
        return Ok(());
    };

    let free = disk.f_bavail.saturating_mul(disk.f_frsize);
    if free >= bytes {
        return Ok(());
    }
    Err(BackupError::NotEnoughSpace {
        path: data_dir.to_owned(),
        needed: ByteSize(bytes),
        free: ByteSize(free),
    })
}

/// Turns a store's I/O error into [`Problem::Full`] if it means that the disk of `data_dir` is full.
pub(super) fn recognize_full_disk(problem: Problem, data_dir: &Path) -> Problem {
    match problem {
        // RocksDB passes the operating system's error on only as a part of its own text.
        Problem::Store(StorageError::Io(reason)) if reason.contains("No space left on device") => {
            Problem::Full(data_dir.to_path_buf())
        }
        problem => problem,
    }
}
