//! `backup verify`: checks the integrity of a backup or an archive. With `--replay` it also checks that the log after
//! each full copy produces the next copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytesize::ByteSize;
use clap::Args;
use mainstay_backup::archive::{Archive, ArchiveSummary, CopyPair, MARK, ReplayStats};
use mainstay_backup::{Key, Manifest};
use mainstay_base::{RunId, Timestamp};
use mainstay_calendar::rfc3339;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage_rocksdb::RocksState;

use super::restore::{check_free_space, recognize_full_disk};
use super::{BackupError, archive, create, describe, read_key};
use crate::data_dir::{DataDirectory, Identity};
use crate::output::{Progress, say, tell};

/// Flags of `backup verify`.
#[derive(Debug, Args)]
pub struct Verify {
    /// The backup, or an archive: a directory, or s3://bucket/prefix, gs://bucket/prefix or az://container/prefix.
    pub directory: PathBuf,
    /// The file with the encryption key, if it is encrypted. Without it, only checksums are verified.
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// The cluster id, if the location holds archives of several clusters.
    #[arg(long, value_name = "ID")]
    pub cluster: Option<String>,
    /// Also replays an archive's log on each full copy, and compares the result with the next copy. Needs space for one
    /// copy in TMPDIR.
    #[arg(long)]
    pub replay: bool,
}

/// Verifies a backup or an archive.
pub fn run(flags: &Verify) -> Result<(), BackupError> {
    let key = read_key(flags.key_file.as_deref())?;
    if archive::is_archive(&flags.directory) {
        verify_archive(flags, key)
    } else {
        verify_backup(flags, key.as_ref())
    }
}

/// Verifies a single backup, and prints what it holds. `--replay` is refused, since only an archive has a log.
fn verify_backup(flags: &Verify, key: Option<&Key>) -> Result<(), BackupError> {
    let directory = &flags.directory;
    if flags.replay {
        // A directory that is no backup either gets the error that says so.
        Manifest::read(directory)?;
        return Err(BackupError::NoLogToReplay {
            directory: directory.clone(),
        });
    }

    let manifest = mainstay_backup::verify(directory, key)?;
    say(format_args!(
        "{} is intact: {}",
        directory.display(),
        describe(&manifest)
    ));
    // A sealed backup is encrypted.
    if manifest.sealed.is_some() && key.is_none() {
        say("only its checksums were verified; with --key-file it is decrypted as well");
    }
    Ok(())
}

/// Verifies the archive of a continuous backup, and prints a summary. With `--replay` it also checks that the log after
/// each full copy leads to the next copy.
fn verify_archive(flags: &Verify, key: Option<Key>) -> Result<(), BackupError> {
    let address = flags.directory.to_string_lossy();
    let mut runtime = TokioRuntime::new(1);
    let (archive, pairs, summary) = runtime.block_on(async {
        let archive = archive::find(&address, flags.cluster.as_deref(), key).await?;

        // This comes before the long verification, since it fails if a needed key is missing.
        let pairs = if flags.replay {
            archive.copy_pairs().await?
        } else {
            Vec::new()
        };

        let summary = archive.verify().await?;
        if !archive.is_marked().await? {
            tell(format_args!(
                "the object {MARK} is missing; if a lifecycle rule deleted it, remove the rule, since it also deletes what a restore needs"
            ));
        }
        Ok::<_, BackupError>((archive, pairs, summary))
    })?;

    print_summary(&address, &summary);
    if !flags.replay {
        return Ok(());
    }

    if pairs.is_empty() {
        say(
            "there is nothing to compare yet: that takes two full copies, and an unbroken log from one to the other",
        );
        return Ok(());
    }

    let ReplayStats {
        copies,
        commands,
        rows,
    } = replay(&mut runtime, &archive, &pairs)?;
    say(format_args!(
        "its log leads from each full copy to the next: copies compared: {copies}, commands applied: {commands}, rows compared: {rows}"
    ));
    if copies + 1 < summary.copies {
        say("not compared: copies behind a gap, and one that the log has not reached yet");
    }
    Ok(())
}

fn print_summary(address: &str, summary: &ArchiveSummary) {
    let ArchiveSummary { copies, parts, .. } = summary;
    let bytes = ByteSize(summary.bytes);
    say(format_args!(
        "{address} is intact: full copies: {copies}, parts of the log: {parts}, together {bytes}"
    ));

    let time = |nanos| rfc3339(Timestamp::from_nanos(nanos));
    for span in &summary.spans {
        say(format_args!(
            "  you can restore to any time from {} to {}",
            time(span.from_ns),
            time(span.to_ns)
        ));
    }

    if !summary.is_opened {
        say("only its checksums were verified; with --key-file it is decrypted as well");
    }
}

/// Replays the log between each pair of full copies, and compares the result with the later copy.
///
/// The rows are kept in a temporary directory that only this user can read, and that is removed at the end. If the process
/// is killed, the next one removes it.
fn replay(
    runtime: &mut TokioRuntime,
    archive: &Archive,
    pairs: &[CopyPair],
) -> Result<ReplayStats, BackupError> {
    let name = RunId::from_random(TokioRuntime::random()).to_string();
    let scratch = DataDirectory::temporary(
        &name,
        &Identity {
            shards: 1,
            ..Identity::default()
        },
    )?;

    let place = scratch.path().display();
    let bytes = pairs
        .iter()
        .map(|pair| pair.from.bytes.max(pair.to.bytes))
        .max()
        .unwrap_or_default();
    let compared = check_free_space(bytes, scratch.path()).and_then(|()| {
        runtime.block_on(async {
            tokio::select! {
                // Polled first, which installs the signal handlers: from then on the directory is always removed.
                biased;
                () = create::interrupted() => Err(BackupError::ReplayInterrupted),
                compared = async {
                    tell(format_args!("applying the log takes {} or more in {place} until this ends", ByteSize(bytes)));
                    compare(archive, pairs, &scratch.state()).await
                } => compared,
            }
        })
    });
    scratch.close();
    compared
}

/// Runs the comparison with a new store in the directory `state`, and prints its progress.
async fn compare(
    archive: &Archive,
    pairs: &[CopyPair],
    state: &Path,
) -> Result<ReplayStats, BackupError> {
    let store = mainstay_node::Replay::cached(Arc::new(RocksState::open(state)?));

    let mut progress = Progress::new();
    let compared = archive.compare(pairs, store, async |done: ReplayStats| {
        let ReplayStats { copies, commands, rows } = done;
        progress.tell(|| {
            format!(
                "copies compared: {copies} of {}, commands applied: {commands}, rows compared: {rows}",
                pairs.len()
            )
        });
        // The comparison may never wait otherwise, and the caller must get to see a signal.
        tokio::task::yield_now().await;
    });
    compared
        .await
        .map_err(|problem| recognize_full_disk(problem, state).into())
}
