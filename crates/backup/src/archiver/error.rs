//! Why the archiver, or one of its full copies, must start over. Operators read these in the archive's status.

use crate::Problem;

/// A failure that the archiver does not retry in place.
#[derive(Debug, thiserror::Error)]
pub enum ArchiverError {
    #[error(transparent)]
    Archive(#[from] Problem),
    #[error(transparent)]
    Node(#[from] mainstay_engine::Error),
    #[error("the cluster cannot create a restore point: {0}")]
    NoRestorePoint(mainstay_engine::Error),
    #[error(
        "the archive is ahead of shard {0}: the cluster's data was put back to an earlier time, or this node has not \
         caught up yet. If it stays so, end this archive and begin another one elsewhere: mainstay backup stop"
    )]
    ArchiveAhead(u32),
    #[error(
        "the archive has another history of shard {0}: the cluster's data was put back to an earlier time, or a copy \
         of it runs elsewhere. End this archive and begin another one elsewhere: mainstay backup stop"
    )]
    Diverged(u32),
    #[error(
        "the archive of this cluster was closed by the promotion of cluster {0}; choose another location"
    )]
    Closed(String),
    #[error("the replica of shard {0} here is behind")]
    ReplicaBehind(u32),
    #[error("another node wrote to the archive meanwhile")]
    LogConflict,
    #[error("another node is writing the same full copy")]
    CopyConflict,
    #[error("the node sent no rows")]
    NoRows,
    #[error("the node sent too few rows")]
    TooFewRows,
    #[error("its task ended early")]
    Abandoned,
}
