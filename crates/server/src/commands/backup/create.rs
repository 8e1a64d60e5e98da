//! `backup create`: takes what a node sends, and writes it into files.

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

use super::{describe, key_of, pace};
use crate::Failure;
use crate::client::{ClientFlags, Target};
use crate::durations;
use crate::output::{say, tell};

/// A part is about a megabyte, unless a single row is larger.
const PART_MAX: usize = 256 << 20;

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

    /// Removes the others. A duration counts back from the newest backup, so this machine's clock does not matter.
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

/// Writes the backup, and removes what it wrote if something goes wrong.
pub fn run(flags: &Create) -> Result<(), Failure> {
    let sentence = |problem: Problem| problem.to_string();
    let key = key_of(flags.key_file.as_deref())?;
    // Before the cluster raises a write barrier for it.
    match (&flags.directory, &flags.into) {
        (Some(directory), _) => Writer::examine(directory),
        (None, folder) => series::examine(folder.as_deref().unwrap_or(Path::new("."))),
    }
    .map_err(sentence)?;
    let target = Target::new(&flags.client.connect, None)?;
    let mut runtime = TokioRuntime::new(1);
    let (directory, manifest, took) = runtime.block_on(async {
        tokio::select! {
            made = copy(flags, &target, key.as_ref()) => made,
            () = stopped() => Err("the backup was interrupted, and what there was of it is removed".into()),
        }
    })?;
    say(format_args!(
        "{} has {}",
        directory.display(),
        describe(&manifest)
    ));
    say(format_args!(
        "written {}; new work waited {} ms for it",
        pace(manifest.unpacked(), took),
        manifest.stood_still_ms
    ));
    if flags.keep.is_some() {
        mainstay_backup::verify(&directory, key.as_ref()).map_err(sentence)?;
    }
    if let Err(reason) = runtime.block_on(report(&target, &manifest)) {
        tell(format_args!(
            "the backup is complete, but metrics and `doctor` do not count it: {reason}"
        ));
    }
    if let (Some(folder), Some(keep)) = (&flags.into, flags.keep) {
        let removed = keep.apply(folder, &manifest).map_err(sentence)?;
        say("the new backup was verified");
        removed
            .iter()
            .for_each(|old| say(format_args!("removed {}", old.display())));
    }
    Ok(())
}

/// Returns where the backup is, what it is of, and how long it took to write.
async fn copy(
    flags: &Create,
    target: &Target,
    key: Option<&Key>,
) -> Result<(PathBuf, Manifest, Duration), Failure> {
    // Without a time limit: the whole takes as long as it takes.
    let mut admin =
        AdminServiceClient::new(target.connect(None).await?).max_decoding_message_size(PART_MAX);
    let answer = admin
        .create_backup(CreateBackupRequest {})
        .await
        .map_err(|refusal| target.explain(&refusal))?;
    let mut parts = answer.into_inner();
    let first = parts
        .message()
        .await
        .map_err(|refusal| target.explain(&refusal))?;
    let point = first
        .and_then(|part| part.point)
        .ok_or("the server sent no backup; try again")?;
    let directory = match (&flags.directory, &flags.into) {
        (Some(directory), _) => directory.clone(),
        (None, folder) => folder
            .clone()
            .unwrap_or_default()
            .join(series::name(point.taken_ns)),
    };
    let begun = Instant::now();
    let mut writer = Writer::new(&directory, &point, key).map_err(|problem| problem.to_string())?;
    while let Some(part) = parts
        .message()
        .await
        .map_err(|refusal| target.explain(&refusal))?
    {
        writer.take(part).map_err(|problem| problem.to_string())?;
    }
    let manifest = writer.finish().map_err(|problem| problem.to_string())?;
    Ok((directory, manifest, begun.elapsed()))
}

/// Returns on SIGINT or SIGTERM.
pub(super) async fn stopped() {
    let wait = async |kind| match signal(kind) {
        Ok(mut signal) => drop(signal.recv().await),
        Err(_) => std::future::pending().await,
    };
    tokio::select! {
        () = wait(SignalKind::interrupt()) => {}
        () = wait(SignalKind::terminate()) => {}
    }
}

/// Tells the cluster that it has a backup.
async fn report(target: &Target, manifest: &Manifest) -> Result<(), Failure> {
    let backup = Some(BackupRecord {
        taken_ns: manifest.taken_ns,
        bytes: manifest.bytes(),
    });
    let answer = target
        .admin()
        .await?
        .report_backup(ReportBackupRequest { backup })
        .await;
    answer
        .map(|_| ())
        .map_err(|refusal| target.explain(&refusal))
}
