//! `mainstay backup …`: single backups, continuous backup to an archive, verification and restore.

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
use crate::client::ClientFlags;
use crate::global_flags::Global;

#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Creates one consistent backup of a running cluster in a directory.
    Create(Box<create::Create>),
    /// Starts continuous backup to an archive in a directory or a bucket, for point-in-time recovery.
    Start(archive::Start),
    /// Shows the times that can be restored, the age of the last restore point, and any problem with the archive.
    Status(ClientFlags),
    /// Stops continuous backup. The archive is kept.
    Stop(ClientFlags),
    /// Deletes the parts of an archive that are older than the retention.
    Expire(archive::Expire),
    /// Verifies the integrity of a backup or an archive, offline.
    Verify(verify::Verify),
    /// Restores a backup, or a restore point of an archive.
    Restore(restore::Restore),
}

/// Does what one of the commands says.
pub fn run(global: &Global, command: &BackupCommand) -> Result<(), Failure> {
    match command {
        BackupCommand::Create(flags) => create::run(flags),
        BackupCommand::Start(flags) => archive::start(flags),
        BackupCommand::Status(client) => archive::status(global, client),
        BackupCommand::Stop(client) => archive::stop(client),
        BackupCommand::Expire(flags) => archive::expire(flags),
        BackupCommand::Verify(flags) => verify::run(flags),
        BackupCommand::Restore(flags) => restore::run(flags),
    }
}

/// Reads a key, if there is one.
pub fn key_of(path: Option<&Path>) -> Result<Option<Key>, Failure> {
    path.map(Key::read)
        .transpose()
        .map_err(|problem| problem.to_string())
}

/// How long something took with so many bytes of rows, and how fast that was.
fn pace(bytes: u64, took: Duration) -> String {
    let (seconds, bytes) = (took.as_secs_f64(), bytes as f64);
    format!(
        "in {seconds:.1} s, {:.1} MiB/s",
        bytes / f64::from(1 << 20) / seconds.max(1e-3)
    )
}

/// What a backup is of, in a line.
pub fn describe(manifest: &Manifest) -> String {
    let rows: u64 = manifest.groups.iter().map(|group| group.rows).sum();
    let key = manifest
        .sealed
        .as_ref()
        .map(|sealed| format!(", encrypted with the key {}", sealed.key));
    format!(
        "cluster {} as of {}, {rows} rows, {} in {} of files{}",
        manifest.cluster,
        rfc3339(Timestamp::from_nanos(manifest.taken_ns)),
        ByteSize(manifest.unpacked()),
        ByteSize(manifest.bytes()),
        key.unwrap_or_default()
    )
}
