//! The errors of `mainstay backup`.

use std::io;
use std::path::PathBuf;
use std::time::Duration;

use bytesize::ByteSize;
use mainstay_backup::Problem;
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_storage::StorageError;

use crate::client::ClientError;
use crate::data_dir::DataDirError;
use crate::output::UnknownFormat;
use crate::times::TimeError;

/// Why a `backup` command failed.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Format(#[from] UnknownFormat),
    #[error(transparent)]
    Path(#[from] PathError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// A backup, an archive or a key cannot be read or written.
    #[error(transparent)]
    Backup(#[from] Problem),

    #[error("the server sent no backup; try again")]
    EmptyStream,
    #[error("the backup was interrupted, and what there was of it is removed")]
    CreateInterrupted,

    /// The node that writes the archive reports a problem.
    #[error("{reason}")]
    Archiver { reason: String },
    #[error("the server's release does not know --lease; upgrade it first")]
    LeaseUnsupported,
    #[error("{address} was not opened within {} s", .timeout.as_secs())]
    OpenTimedOut { address: String, timeout: Duration },
    #[error("continuous backup is off")]
    ContinuousBackupOff,
    #[error("{place} has no full copy yet, so nothing was removed")]
    NothingToExpire { place: String },

    #[error("{directory} is not an archive, so it has no log to replay: leave out --replay")]
    NoLogToReplay { directory: PathBuf },
    #[error("it was interrupted, and did not compare all full copies")]
    ReplayInterrupted,

    #[error(
        "{directory} is not an archive, so it has only one restore point: leave out --at and --cluster"
    )]
    SingleRestorePoint { directory: PathBuf },
    #[error("--at {text} is not a time: {source}")]
    InvalidTime { text: String, source: TimeError },
    #[error(
        "--at {} is in the future: it is now {}. A time without a time zone is in UTC; add the offset of a local time, as \
         in 2026-12-18T12:59+01:00, or leave out --at for the newest restore point",
        rfc3339(*.at),
        rfc3339(*.now)
    )]
    TimeInFuture { at: Timestamp, now: Timestamp },
    #[error(
        "{path} needs more than {needed}, and only {free} are free there; choose another disk, or make room"
    )]
    NotEnoughSpace {
        path: PathBuf,
        needed: ByteSize,
        free: ByteSize,
    },
}

/// Why a path cannot be turned into the absolute text that a server or a standby stores.
#[derive(Debug, thiserror::Error)]
pub enum PathError {
    #[error("{path}: {source}")]
    NotAbsolute { path: PathBuf, source: io::Error },
    #[error("{path} is no text")]
    NotUnicode { path: PathBuf },
}
