//! Why a standby does not go on, or is not promoted.

use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_storage::StorageError;

use crate::Problem;

/// An error of a standby. The message says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StandbyError {
    /// The archive, the spool or the rows fail.
    #[error(transparent)]
    Archive(#[from] Problem),
    /// The log does not continue.
    #[error(
        "the archive's log does not continue after part {0}: it has expired, or the primary could not archive it. This \
         standby stays at its restore point and can be promoted; start a new one in another directory before you delete it"
    )]
    Gap(u64),
    /// An entry has another outcome here than at the primary.
    #[error(
        "shard {0} cannot be replayed as the primary applied it: {1}. This standby keeps downloading and can be promoted; \
         run the primary's release here, or start a new standby in another directory"
    )]
    Stalled(u32, String),
    /// A standby was promoted.
    #[error(
        "the archive was closed by the promotion of cluster {0}; to follow that one, start a new standby in another directory"
    )]
    Closed(String),
    /// Closing this archive would not reach the primary.
    #[error(
        "{0} is a replica of the archive, and not the bucket or directory that the primary writes to, so a promotion would not fence the \
         primary. Follow the same bucket, never a replica"
    )]
    Replica(String),
    /// The rows can no longer take the primary's log.
    #[error("a promotion of this standby has begun; finish it: mainstay standby promote")]
    PromotionBegun,
    /// The rows are not of this archive.
    #[error(
        "this standby has the data of cluster {0}; add --cluster {0}, or choose a new directory"
    )]
    OtherCluster(String),
    /// It has no restore point.
    #[error(
        "this standby has not loaded its full copy yet; run mainstay standby follow until it has"
    )]
    NotLoaded,
    /// A planned promotion finds no fence.
    #[error(
        "the primary was not fenced at the last restore point, {}, so what it has acknowledged since would be lost; run \
         mainstay cluster fence there first, or add --accept-loss",
        rfc3339(Timestamp::from_nanos(*.0))
    )]
    NotFenced(i64),
}

impl From<StorageError> for StandbyError {
    fn from(error: StorageError) -> Self {
        Self::Archive(error.into())
    }
}

impl StandbyError {
    /// Whether a retry in this process cannot help: a failed state store must be opened again, and a
    /// missing or wrong key needs another command line.
    pub(super) fn is_fatal(&self) -> bool {
        matches!(
            self,
            Self::Archive(
                Problem::Store(_)
                    | Problem::NeedsKey { .. }
                    | Problem::OtherKey { .. }
                    | Problem::NotSealed(_)
            )
        )
    }
}
