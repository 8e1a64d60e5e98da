//! `backup create`: receives a backup as a stream from a node, and writes it into files.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clap::Args;
use mainstay_api::admin::admin_service_client::AdminServiceClient;
use mainstay_api::admin::{CreateBackupRequest, ReportBackupRequest};
use mainstay_api::record::BackupRecord;
use mainstay_backup::{Key, Manifest, Problem, Writer, series};
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use tokio::signal::unix::{SignalKind, signal};

use super::{BackupError, describe, describe_throughput, read_key};
use crate::client::{ClientError, ClientFlags, Target};
use crate::durations;
use crate::output::{say, tell};

/// The largest message that is accepted. A part of a backup is about a megabyte, unless a single row is larger.
const PART_MAX_BYTES: usize = 256 << 20;

/// Flags of `backup create`.
#[derive(Debug, Args)]
pub struct Create {
    /// A new or empty directory for the backup, on this machine.
    #[arg(required_unless_present = "into")]
    pub directory: Option<PathBuf>,
    /// Creates the backup in a new subdirectory of this folder, named by its time.
    #[arg(long, value_name = "FOLDER", conflicts_with = "directory")]
    pub into: Option<PathBuf>,
    /// Keeps this many backups of the cluster in the folder, such as 14, or those of this long, such as 14d. Older ones
    /// are deleted after the new one is verified.
    #[arg(long, value_name = "COUNT", requires = "into", value_parser = Retention::parse)]
    pub keep: Option<Retention>,
    /// Encrypts the backup with the key in this file: 32 or more random characters. It cannot be restored without the
    /// key.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Which backups of a folder are kept.
#[derive(Clone, Copy, Debug)]
pub enum Retention {
    Count(u32),
    Seconds(u64),
}

impl Retention {
    /// Parses `--keep`: a number is a count, and anything else must be a duration.
    fn parse(text: &str) -> Result<Self, String> {
        match text.parse::<i128>().map(u32::try_from) {
            Ok(Ok(count @ 1..)) => Ok(Self::Count(count)),
            Ok(_) => Err(format!(
                "the number of backups must be from 1 to {}",
                u32::MAX
            )),
            Err(_) => durations::some_seconds(text)
                .map(Self::Seconds)
                .map_err(|reason| {
                    format!("it is neither a number of backups nor a valid duration: {reason}")
                }),
        }
    }

    /// Removes the cluster's backups in `folder` that are not to be kept, and returns their paths. A duration counts back
    /// from the newest backup, so this machine's clock does not matter.
    fn apply(self, folder: &Path, newest: &Manifest) -> Result<Vec<PathBuf>, Problem> {
        match self {
            Self::Count(count) => series::keep_newest(folder, &newest.cluster, count as usize),
            Self::Seconds(seconds) => {
                let span_ns =
                    i64::try_from(Duration::from_secs(seconds).as_nanos()).unwrap_or(i64::MAX);
                series::keep_since(
                    folder,
                    &newest.cluster,
                    newest.taken_ns.saturating_sub(span_ns),
                )
            }
        }
    }
}

/// A backup that has been written completely.
struct WrittenBackup {
    directory: PathBuf,
    manifest: Manifest,
    elapsed: Duration,
}

/// Writes the backup, and then applies the retention. An incomplete backup is removed.
pub fn run(flags: &Create) -> Result<(), BackupError> {
    let key = read_key(flags.key_file.as_deref())?;

    // The destination is checked first, so that the cluster does not raise a write barrier in vain.
    match (&flags.directory, &flags.into) {
        (Some(directory), _) => Writer::examine(directory)?,
        (None, folder) => series::examine(folder.as_deref().unwrap_or(Path::new(".")))?,
    }

    let target = Target::new(&flags.client.connect, None)?;
    let mut runtime = TokioRuntime::new(1);
    let WrittenBackup {
        directory,
        manifest,
        elapsed,
    } = runtime.block_on(async {
        tokio::select! {
            written = download(flags, &target, key.as_ref()) => written,
            () = interrupted() => Err(BackupError::CreateInterrupted),
        }
    })?;
    say(format_args!(
        "{} has {}",
        directory.display(),
        describe(&manifest)
    ));
    say(format_args!(
        "written {}; new work waited {} ms for it",
        describe_throughput(manifest.unpacked(), elapsed),
        manifest.stood_still_ms
    ));

    // Older backups are removed only in favor of one that is known to be intact.
    if flags.keep.is_some() {
        mainstay_backup::verify(&directory, key.as_ref())?;
    }
    if let Err(error) = runtime.block_on(report(&target, &manifest)) {
        tell(format_args!(
            "the backup is complete, but metrics and `doctor` do not count it: {error}"
        ));
    }

    if let (Some(folder), Some(keep)) = (&flags.into, flags.keep) {
        let removed = keep.apply(folder, &manifest)?;
        say("the new backup was verified");
        for path in removed {
            say(format_args!("removed {}", path.display()));
        }
    }
    Ok(())
}

/// Requests a backup from the server, and writes its parts as they arrive.
async fn download(
    flags: &Create,
    target: &Target,
    key: Option<&Key>,
) -> Result<WrittenBackup, BackupError> {
    let call_error = |status| target.call_error(&status);

    // The call has no timeout, since its duration depends on the amount of data.
    let mut admin = AdminServiceClient::new(target.connect(None).await?)
        .max_decoding_message_size(PART_MAX_BYTES);
    let response = admin
        .create_backup(CreateBackupRequest {})
        .await
        .map_err(call_error)?;
    let mut parts = response.into_inner();

    // The first part describes the backup, whose time may become the name of its directory.
    let first = parts.message().await.map_err(call_error)?;
    let point = first
        .and_then(|part| part.point)
        .ok_or(BackupError::EmptyStream)?;
    let directory = match (&flags.directory, &flags.into) {
        (Some(directory), _) => directory.clone(),
        (None, folder) => folder
            .clone()
            .unwrap_or_default()
            .join(series::name(point.taken_ns)),
    };

    let begun = Instant::now();
    let mut writer = Writer::new(&directory, &point, key)?;
    while let Some(part) = parts.message().await.map_err(call_error)? {
        writer.take(part)?;
    }
    let manifest = writer.finish()?;
    Ok(WrittenBackup {
        directory,
        manifest,
        elapsed: begun.elapsed(),
    })
}

/// Returns on SIGINT or SIGTERM.
pub(super) async fn interrupted() {
    let wait = async |kind| match signal(kind) {
        Ok(mut signal) => drop(signal.recv().await),
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = wait(SignalKind::interrupt()) => {}
        () = wait(SignalKind::terminate()) => {}
    }
}

/// Tells the cluster of the finished backup, for its metrics and for `doctor`.
async fn report(target: &Target, manifest: &Manifest) -> Result<(), ClientError> {
    let backup = Some(BackupRecord {
        taken_ns: manifest.taken_ns,
        bytes: manifest.bytes(),
    });
    let response = target
        .admin()
        .await?
        .report_backup(ReportBackupRequest { backup })
        .await;
    response
        .map(drop)
        .map_err(|status| target.call_error(&status))
}
