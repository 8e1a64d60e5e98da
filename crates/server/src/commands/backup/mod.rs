//! `mainstay backup …`: copies a running cluster into a directory, or has it archive itself; checks what there is, and makes new clusters of it.

pub mod archive;
mod create;
mod restore;
mod verify;

use std::path::Path;
use std::time::Duration;

use bytesize::ByteSize;
use clap::Subcommand;
use mainstay_backup::{Key, Manifest};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

use crate::Failure;
use crate::client::Asked;
use crate::global_flags::Global;

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Copies everything that a running cluster holds into a directory, as of one moment.
    Create(Box<create::Create>),
    /// Has a cluster archive itself from now on, so that one can restore it to any moment.
    Start(archive::Start),
    /// Says to which moments one can restore, how old the last one is, and what is wrong with the archive.
    Status(Asked),
    /// Ends the archiving of a cluster. The archive stays as it is.
    Stop(Asked),
    /// Removes from an archive what is older than it has to be kept.
    Expire(archive::Expire),
    /// Reads a backup and says whether it is as it was written. No server is asked.
    Verify(verify::Verify),
    /// Makes the data directory of a new cluster out of a backup, or of a moment in an archive. It does nothing until `cluster release`.
    Restore(restore::Restore),
}

/// Does what one of the commands says.
pub fn run(global: &Global, command: &BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Create(flags) => create::run(flags),
        BackupCommand::Start(flags) => archive::start(flags),
        BackupCommand::Status(asked) => archive::status(global, asked),
        BackupCommand::Stop(asked) => archive::stop(asked),
        BackupCommand::Expire(flags) => archive::expire(flags),
        BackupCommand::Verify(flags) => verify::run(flags),
        BackupCommand::Restore(flags) => restore::run(flags),
    }
}

/// Reads a key, if there is one.
pub fn key_of(path: Option<&Path>) -> Result<Option<Key>, Failure> {
    path.map(Key::read).transpose().map_err(|problem| problem.to_string())
}

/// How long something took with so many bytes of rows, and how fast that was.
fn pace(bytes: u64, took: Duration) -> String {
    let (seconds, bytes) = (took.as_secs_f64(), bytes as f64);
    format!("in {seconds:.1} s, {:.1} MiB/s", bytes / f64::from(1 << 20) / seconds.max(1e-3))
}

/// What a backup is of, in a line.
pub fn describe(manifest: &Manifest) -> String {
    let rows: u64 = manifest.groups.iter().map(|group| group.rows).sum();
    let key = manifest.sealed.as_ref().map(|sealed| format!(", encrypted with the key {}", sealed.key));
    format!(
        "cluster {} as of {}, {rows} rows, {} in {} of files{}",
        manifest.cluster,
        rfc3339(Timestamp::from_nanos(manifest.taken_ns)),
        ByteSize(manifest.unpacked()),
        ByteSize(manifest.bytes()),
        key.unwrap_or_default()
    )
}
