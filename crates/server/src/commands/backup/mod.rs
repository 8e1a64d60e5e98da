//! `mainstay backup …`: single backups, continuous backup to an archive, verification and restore.

pub mod archive;
mod create;
mod error;
mod restore;
mod verify;

use std::path::Path;
use std::time::Duration;

use bytesize::ByteSize;
use clap::Subcommand;
use mainstay_backup::{Key, Manifest, Problem};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;

pub use self::error::{BackupError, PathError};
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

/// Runs a `backup` command.
pub fn run(global: &Global, command: &BackupCommand) -> Result<(), BackupError> {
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

/// Reads the encryption key of `--key-file`, if that flag is given.
pub fn read_key(path: Option<&Path>) -> Result<Option<Key>, Problem> {
    path.map(Key::read).transpose()
}

/// Describes the duration and the throughput of copying `bytes` of rows.
fn describe_throughput(bytes: u64, elapsed: Duration) -> String {
    let seconds = elapsed.as_secs_f64();
    let mebibytes = bytes as f64 / f64::from(1 << 20);
    format!(
        "in {seconds:.1} s, {:.1} MiB/s",
        mebibytes / seconds.max(1e-3)
    )
}

/// Describes a backup in one line: its cluster, its time, its size and its key.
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
