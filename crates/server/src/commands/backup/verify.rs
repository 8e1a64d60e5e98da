//! `backup verify`: checks the integrity of a backup or an archive. With `--replay` it also checks that the log after
//! each full copy produces the next copy.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytesize::ByteSize;
use clap::Args;
use mainstay_backup::archive::{Archive, ArchiveSummary, CopyPair, MARK, ReplayStats};
use mainstay_backup::{Key, Manifest, Problem};
use mainstay_base::{RunId, Timestamp};
use mainstay_calendar::rfc3339;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_runtime_tokio::TokioRuntime;
use mainstay_storage_rocksdb::RocksState;

use super::restore::{check_room, explain};
use super::{archive, create, describe, key_of};
use crate::Failure;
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
pub fn run(flags: &Verify) -> Result<(), Failure> {
    let key = key_of(flags.key_file.as_deref())?;
    if archive::is_archive(&flags.directory) {
        of_archive(flags, key)
    } else {
        of_backup(flags, key.as_ref())
    }
}

fn of_backup(flags: &Verify, key: Option<&Key>) -> Result<(), Failure> {
    let directory = &flags.directory;
    if flags.replay {
        Manifest::read(directory).map_err(sentence)?;
        return Err(format!(
            "{} is not an archive, so it has no log to replay: leave out --replay",
            directory.display()
        ));
    }
    let manifest = mainstay_backup::verify(directory, key).map_err(sentence)?;
    say(format_args!(
        "{} is intact: {}",
        directory.display(),
        describe(&manifest)
    ));
    if manifest.sealed.is_some() && key.is_none() {
        say("only its checksums were verified; with --key-file it is decrypted as well");
    }
    Ok(())
}

fn of_archive(flags: &Verify, key: Option<Key>) -> Result<(), Failure> {
    let address = flags.directory.to_string_lossy();
    let mut runtime = TokioRuntime::new(1);
    let (archive, stretches, found) = runtime.block_on(async {
        let archive = archive::find(&address, flags.cluster.as_deref(), key).await?;
        // Before much is read: it may need a key.
        let stretches = if flags.replay { archive.copy_pairs().await.map_err(sentence)? } else { Vec::new() };
        let found = archive.verify().await.map_err(sentence)?;
        if !archive.is_marked().await.map_err(sentence)? {
            tell(format_args!(
                "the object {MARK} is missing; if a lifecycle rule deleted it, remove the rule, since it also deletes what a restore needs"
            ));
        }
        Ok::<_, Failure>((archive, stretches, found))
    })?;
    tell_whole(&address, &found);
    if !flags.replay {
        return Ok(());
    }
    if stretches.is_empty() {
        say(
            "there is nothing to compare yet: that takes two full copies, and an unbroken log from one to the other",
        );
        return Ok(());
    }
    let ReplayStats {
        copies,
        commands,
        rows,
    } = replay(&mut runtime, &archive, &stretches)?;
    say(format_args!(
        "its log leads from each full copy to the next: copies compared: {copies}, commands applied: {commands}, rows compared: {rows}"
    ));
    if copies + 1 < found.copies {
        say("not compared: copies behind a gap, and one that the log has not reached yet");
    }
    Ok(())
}

fn tell_whole(address: &str, found: &ArchiveSummary) {
    let (copies, parts, bytes) = (found.copies, found.parts, ByteSize(found.bytes));
    say(format_args!(
        "{address} is intact: full copies: {copies}, parts of the log: {parts}, together {bytes}"
    ));
    let time = |nanos| rfc3339(Timestamp::from_nanos(nanos));
    for span in &found.spans {
        say(format_args!(
            "  you can restore to any time from {} to {}",
            time(span.from_ns),
            time(span.to_ns)
        ));
    }
    if !found.is_opened {
        say("only its checksums were verified; with --key-file it is decrypted as well");
    }
}

/// Compares full copies in a directory that nobody else can read, and that is removed at the end. What a killed process
/// left, the next one removes.
fn replay(
    runtime: &mut TokioRuntime,
    archive: &Archive,
    stretches: &[CopyPair],
) -> Result<ReplayStats, Failure> {
    let name = RunId::from_random(TokioRuntime::random()).to_string();
    let scratch = DataDirectory::temporary(
        &name,
        &Identity {
            shards: 1,
            ..Identity::default()
        },
    )?;
    let place = scratch.path().display();
    let bytes = stretches
        .iter()
        .map(|stretch| stretch.from.bytes.max(stretch.to.bytes))
        .max()
        .unwrap_or_default();
    let compared = check_room(bytes, scratch.path()).and_then(|()| {
        runtime.block_on(async {
            tokio::select! {
                // First, so that from here on nothing ends the process before the directory is removed.
                biased;
                () = create::stopped() => Err("it was interrupted, and did not compare all full copies".into()),
                compared = async {
                    tell(format_args!("applying the log takes {} or more in {place} until this ends", ByteSize(bytes)));
                    compare(archive, stretches, &scratch.state()).await
                } => compared,
            }
        })
    });
    scratch.close();
    compared
}

async fn compare(
    archive: &Archive,
    stretches: &[CopyPair],
    state: &Path,
) -> Result<ReplayStats, Failure> {
    let store = mainstay_node::Replay::cached(Arc::new(
        RocksState::open(state).map_err(|error| error.to_string())?,
    ));
    let mut progress = Progress::new();
    let compared = archive.compare(stretches, store, async |done: ReplayStats| {
        let ReplayStats { copies, commands, rows } = done;
        progress.tell(|| {
            format!(
                "copies compared: {copies} of {}, commands applied: {commands}, rows compared: {rows}",
                stretches.len()
            )
        });
        // So that an interrupt is heard.
        tokio::task::yield_now().await;
    });
    compared.await.map_err(|problem| explain(problem, state))
}

fn sentence(problem: Problem) -> Failure {
    problem.to_string()
}
