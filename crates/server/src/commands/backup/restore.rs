//! `backup restore`: makes the data directory of a new cluster.
//!
//! The cluster has one node at first, also if the old one had more: others join it with empty directories, and get
//! everything from it.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Instant;

use bytesize::ByteSize;
use clap::Args;
use mainstay_backup::archive::{Archive, Progress, replay};
use mainstay_backup::{Key, Problem};
use mainstay_base::Timestamp;
use mainstay_calendar::{rfc3339, rfc3339_nanos};
use mainstay_node::{FirstNode, Replay};
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage::{StateStore, StorageError};
use mainstay_storage_rocksdb::{RocksLog, RocksState, open_for_reading};

use super::{describe, key_of, pace};
use crate::Failure;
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

/// Restores a backup, or a restore point of an archive.
pub fn run(flags: &Restore) -> Result<(), Failure> {
    let key = key_of(flags.key_file.as_deref())?;
    create::examine(&flags.data_dir)?;
    if super::archive::is_archive(&flags.directory) {
        of_archive(flags, key)
    } else {
        of_backup(flags, key.as_ref())
    }
}

/// Checks the whole backup before anything is written.
fn of_backup(flags: &Restore, key: Option<&Key>) -> Result<(), Failure> {
    let directory = &flags.directory;
    if flags.at.is_some() || flags.cluster.is_some() {
        return Err(format!(
            "{} is not an archive, so it has only one restore point: leave out --at and --cluster",
            directory.display()
        ));
    }
    let manifest =
        mainstay_backup::verify(directory, key).map_err(|problem| problem.to_string())?;
    if let (Some(sealed), None) = (&manifest.sealed, &key) {
        return Err(Problem::NeedsKey {
            path: directory.clone(),
            key: sealed.key.clone(),
        }
        .to_string());
    }
    check_room(manifest.bytes(), &flags.data_dir)?;
    let begun = Instant::now();
    let (level, shards, replicas) = (manifest.level, manifest.shards, manifest.replicas);
    make(
        flags,
        level,
        shards,
        replicas,
        |_| false,
        |first| mainstay_backup::restore(directory, key, first),
    )?;
    say(format_args!(
        "{} has {}",
        flags.data_dir.display(),
        describe(&manifest)
    ));
    say(format_args!(
        "restored {}",
        pace(manifest.unpacked(), begun.elapsed())
    ));
    tell_next_steps(flags);
    Ok(())
}

/// Checks each object of the archive as it is read. If one is damaged, the new directory is removed again. If the
/// object store fails, the directory keeps what it has, and the next restore resumes.
fn of_archive(flags: &Restore, key: Option<Key>) -> Result<(), Failure> {
    let now = TokioRuntime::wall_clock();
    let at = flags.at.as_deref().map(|text| {
        times::parse(text, now).map_err(|reason| format!("--at {text} is not a time: {reason}"))
    });
    let at = at.transpose()?;
    let mut runtime = TokioRuntime::new(2);
    let (archive, point) = runtime.block_on(async {
        let address = super::archive::whole_address(&flags.directory.to_string_lossy())?;
        let archive = super::archive::find(&address, flags.cluster.as_deref(), key).await?;
        if let Some(at) = at {
            check_not_future(&archive, at, now).await?;
        }
        let point = archive
            .restore_point(at.map(|time| time.as_nanos()))
            .await
            .map_err(|problem| problem.to_string())?;
        Ok::<_, Failure>((archive, point))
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
        check_room(copy.bytes, &flags.data_dir)?;
        if flags.data_dir.join(MARK).exists() {
            say(
                "the unfinished restore in the data directory cannot be resumed to this restore point; starting over",
            );
        }
    }
    let begun = Instant::now();
    let mut commands = 0;
    make(
        flags,
        point.level,
        copy.shards,
        copy.replicas,
        can_resume,
        |first| {
            let state = Replay::cached(first.state);
            commands = runtime.block_on(replay(&archive, &point, FirstNode { state, ..first }))?;
            Ok(())
        },
    )?;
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
    tell_next_steps(flags);
    Ok(())
}

/// A time in the future is most likely a local time that was taken for UTC. It would restore the newest state, with the
/// accident that the restore is to undo.
async fn check_not_future(archive: &Archive, at: Timestamp, now: Timestamp) -> Result<(), Failure> {
    if at <= now {
        return Ok(());
    }
    // This machine's clock may be behind the cluster's.
    let end = archive.end().await.map_err(|problem| problem.to_string())?;
    if end.is_some_and(|end| end.taken_ns >= at.as_nanos()) {
        return Ok(());
    }
    Err(format!(
        "--at {} is in the future: it is now {}. A time without a time zone is in UTC; add the offset of a local time, as \
         in 2026-12-18T12:59+01:00, or leave out --at for the newest restore point",
        rfc3339(at),
        rfc3339(now)
    ))
}

/// Makes the data directory, with stores that `fill` fills.
fn make(
    flags: &Restore,
    level: u32,
    shards: u32,
    replicas: u32,
    can_resume: impl Fn(&Path) -> bool,
    fill: impl FnOnce(FirstNode<'_>) -> Result<(), Problem>,
) -> Result<(), Failure> {
    let beginning = ClusterShape {
        name: flags.node_name.clone().unwrap_or_default(),
        level,
        shards,
        replicas,
    };
    create::make(
        &flags.data_dir,
        beginning,
        can_resume,
        |node, log, state| {
            let unopened = |error: StorageError| FillError::Failed(error.to_string());
            let log = RocksLog::open(log).map_err(unopened)?;
            let state: Arc<dyn StateStore> = Arc::new(RocksState::open(state).map_err(unopened)?);
            fill(FirstNode {
                node,
                log: &log,
                state,
            })
            .map_err(|problem| match problem.is_interruption() {
                true => FillError::Interrupted(problem.to_string()),
                false => FillError::Failed(explain(problem, &flags.data_dir)),
            })
        },
    )
}

fn tell_next_steps(flags: &Restore) {
    let path = flags.data_dir.display();
    let cluster = flags
        .node_name
        .as_ref()
        .map(|name| format!(" --node-name {name} …"))
        .unwrap_or_default();
    print(format_args!(
        "It is a new cluster. Until you release it, it can only be read, and no workflow runs:\n\
         \x20 mainstay server start --data-dir {path}{cluster}\n\
         \x20 mainstay cluster release --dry-run      tells what will happen\n\
         \x20 mainstay cluster release                after the old cluster has stopped: two would do everything twice\n"
    ));
}

/// The stores take at least as much room as the files, since they are compressed in the same way.
pub(super) fn check_room(bytes: u64, data_dir: &Path) -> Result<(), Failure> {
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
    Err(format!(
        "{} needs more than {}, and only {} are free there; choose another disk, or make room",
        data_dir.display(),
        ByteSize(bytes),
        ByteSize(free)
    ))
}

pub(super) fn explain(problem: Problem, data_dir: &Path) -> Failure {
    match problem {
        // What the system says of a full disk; the store adds which file it was.
        Problem::Store(StorageError::Io(reason)) if reason.contains("No space left on device") => {
            Problem::Full(data_dir.to_path_buf()).to_string()
        }
        problem => problem.to_string(),
    }
}
