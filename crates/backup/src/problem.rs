//! Errors of backups and archives.

use std::io;
use std::path::{Path, PathBuf};

use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339_nanos;
use mainstay_storage::StorageError;

/// Why a backup cannot be written or used. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum Problem {
    /// The directory for a new backup is not empty.
    #[error("{0} is not empty; choose a new or empty directory for the backup")]
    NotEmpty(PathBuf),
    /// Another process writes a backup there.
    #[error("another backup is being written to {0}; choose another directory")]
    InUse(PathBuf),
    /// The folder in which the backup is to be made does not exist.
    #[error("{0} does not exist; create that directory first, or mount its disk")]
    NoFolder(PathBuf),
    /// The directory of the backup does not exist.
    #[error("there is no backup at {0}: it does not exist")]
    Missing(PathBuf),
    /// The directory holds something else.
    #[error("{0} is not a backup: it has no manifest.toml")]
    NoBackup(PathBuf),
    /// The backup was begun and never finished.
    #[error(
        "the backup at {0} is incomplete and cannot be used: it has no manifest.toml, which is written last; use another one"
    )]
    CutShort(PathBuf),
    /// A later release made it.
    #[error(
        "{path} was made by release {release}, and this one cannot read it; use that release or a newer one"
    )]
    TooNew {
        /// The backup.
        path: PathBuf,
        /// The release that made it.
        release: String,
    },
    /// A file is not as it was written.
    #[error("{path} is damaged: {reason}; use another copy of the backup, or an older backup")]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong.
        reason: String,
    },
    /// A key file with a short secret.
    #[error(
        "{0} is not a valid encryption key: it needs at least 32 random characters; generate one with `openssl rand -hex 32`"
    )]
    ShortKey(PathBuf),
    /// The backup is encrypted.
    #[error("{path} is encrypted; pass the file with the key {key} as --key-file")]
    NeedsKey {
        /// The backup.
        path: PathBuf,
        /// The name of its key.
        key: String,
    },
    /// Another key than that of the backup.
    #[error(
        "{path} is encrypted with the key {key}, and this is the key {given}; pass the right file as --key-file"
    )]
    OtherKey {
        /// The backup.
        path: PathBuf,
        /// The name of its key.
        key: String,
        /// The name of the one that was given.
        given: String,
    },
    /// A key was given for an unencrypted backup. An attacker may have replaced an encrypted one with it.
    #[error("{0} is not encrypted, though a key was given; omit --key-file if you trust it anyway")]
    NotSealed(PathBuf),
    /// The random number generator or a cryptographic operation failed.
    #[error("the backup cannot be encrypted: the system's random number generator failed")]
    Encryption,
    /// The data that a server sent is incomplete or malformed.
    #[error("the server sent a backup that is not complete: {0}; try again")]
    Incomplete(&'static str),
    /// The object store rejects a request, or is unreachable.
    #[error("{path}: {reason}")]
    Unreachable {
        /// What was asked for.
        path: PathBuf,
        /// What the store says.
        reason: String,
    },
    /// The object store rejects the credentials, or they do not allow a request.
    #[error("{path}: {reason}")]
    Denied {
        /// What was asked for.
        path: PathBuf,
        /// What the store says.
        reason: String,
    },
    /// A lifecycle rule has moved an object to a tier that cannot be read, such as Glacier or Azure's Archive.
    #[error(
        "{0} is in a cold storage tier and cannot be read; restore (rehydrate) it with the store's own tools, and let lifecycle rules \
         move objects only to tiers that can be read at once"
    )]
    Cold(PathBuf),
    /// The object store acknowledged a write and lost it.
    #[error(
        "{0} is missing after the object store acknowledged the upload; use another object store"
    )]
    Lost(PathBuf),
    /// The object store ignores conditional writes, so it cannot exclude a second writer.
    #[error(
        "{0} replaces what it has when somebody creates it again, so it cannot hold an archive; choose another store"
    )]
    Replaces(PathBuf),
    /// There is no archive.
    #[error("there is no archive at {0}: the file mainstay-archive is missing")]
    NoArchive(PathBuf),
    /// The cluster has no location for histories.
    #[error(
        "this cluster has no location for archived histories; set one: mainstay archival start"
    )]
    ArchivalOff,
    /// A directory is not mounted, or is the wrong one.
    #[error(
        "{0} has no archived histories: the file mainstay-archival is missing; check the path, and that it is mounted"
    )]
    NoArchival(PathBuf),
    /// A new archive would be mixed with something else.
    #[error("{0} has other files; choose a new or empty location for the archive")]
    OtherFiles(PathBuf),
    /// An archive has several clusters, or not the one that was named.
    #[error("choose a cluster with --cluster; the archive at {path} has: {clusters}")]
    WhichCluster {
        /// The archive.
        path: PathBuf,
        /// Their ids.
        clusters: String,
    },
    /// Nothing can be restored yet.
    #[error("{0} has no full copy yet, so nothing can be restored from it")]
    NoCopy(PathBuf),
    /// The requested time is before the archive's first restore point.
    #[error("the archive begins at {}; choose that time or a later one", rfc3339_nanos(Timestamp::from_nanos(*first_ns)))]
    TooEarly {
        /// The first restore point.
        first_ns: i64,
    },
    /// The requested time is in a period that was not archived.
    #[error("the archive has a gap there; choose a time up to {}{}", rfc3339_nanos(Timestamp::from_nanos(*from_ns)), or_from(*to_ns))]
    Gap {
        /// The last restore point before.
        from_ns: i64,
        /// The first one after, if there is one.
        to_ns: Option<i64>,
    },
    /// The log does not lead from one full copy to the next.
    #[error(
        "{path} is damaged: what was logged after the full copy of {} does not lead to that of {}: {what}; do not restore to a time between \
         them, and start a new archive",
        rfc3339_nanos(Timestamp::from_nanos(*from_ns)), rfc3339_nanos(Timestamp::from_nanos(*to_ns))
    )]
    Differs {
        /// The archive.
        path: PathBuf,
        /// The time of the earlier copy.
        from_ns: i64,
        /// The time of the later one.
        to_ns: i64,
        /// The first difference, without what rows hold.
        what: String,
    },
    /// The disk is full.
    #[error("there is no space for {0}: the disk is full")]
    Full(PathBuf),
    /// A file operation failed.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// What the system says.
        error: io::Error,
    },
    /// The new stores cannot be written.
    #[error("the restored data cannot be written: {0}")]
    Store(#[from] StorageError),
}

/// The end of the message of [`Problem::Gap`], which names the first restore point after the gap.
fn or_from(time_ns: Option<i64>) -> String {
    time_ns
        .map(|time| {
            format!(
                ", or from {} on",
                rfc3339_nanos(Timestamp::from_nanos(time))
            )
        })
        .unwrap_or_default()
}

impl Problem {
    /// Whether the object store did not serve a request. Nothing is known to be wrong with the archive.
    #[must_use]
    pub fn is_interruption(&self) -> bool {
        matches!(
            self,
            Self::Unreachable { .. } | Self::Denied { .. } | Self::Cold(_)
        )
    }

    /// Returns a function for `map_err` that converts an I/O error about the file at `path`.
    pub(crate) fn at(path: &Path) -> impl FnOnce(io::Error) -> Self + use<'_> {
        move |error| match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => {
                Self::Full(path.to_path_buf())
            }
            _ => Self::Io {
                path: path.to_path_buf(),
                error,
            },
        }
    }

    pub(crate) fn damaged(path: &Path, reason: impl Into<String>) -> Self {
        Self::Damaged {
            path: path.to_path_buf(),
            reason: reason.into(),
        }
    }
}
