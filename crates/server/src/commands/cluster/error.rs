//! The errors of `mainstay cluster`.

use std::io;
use std::path::PathBuf;

use mainstay_backup::Problem;
use mainstay_backup::archive::ConflictingCluster;
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_node::RecoveryError;
use mainstay_storage::StorageError;

use super::check::count_problems;
use crate::client::ClientError;
use crate::commands::certs::CertsError;
use crate::data_dir::DataDirError;
use crate::output::UnknownFormat;

/// Why a `cluster` command failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Format(#[from] UnknownFormat),
    #[error(transparent)]
    Dev(#[from] DevError),
    #[error(transparent)]
    Fence(#[from] FenceError),
    #[error(transparent)]
    SplitBrain(#[from] SplitBrainError),
    #[error(transparent)]
    Recover(#[from] RecoverError),

    /// `cluster check` has printed this many problems.
    #[error("{}", count_problems(*.count))]
    ProblemsFound { count: usize },
    /// The command stopped waiting for a change. `status_command` shows its further progress.
    #[error("it is not done after {wait_s} s; the cluster goes on with it: {status_command}")]
    WaitTimedOut {
        wait_s: u64,
        status_command: &'static str,
    },
    #[error("the split of shard {shard} was aborted; run this command again for another attempt")]
    SplitAborted { shard: u32 },
}

/// Why `cluster dev` cannot run its cluster.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Certs(#[from] CertsError),

    #[error("signals cannot be handled: {0}")]
    Signals(#[source] io::Error),
    #[error("the binary cannot be found: {0}")]
    FindBinary(#[source] io::Error),
    #[error("{node} cannot be started: {source}")]
    Spawn { node: String, source: io::Error },
    #[error("{node} ended; what it said is above")]
    NodeEnded { node: String },
    #[error("the nodes did not form a cluster in time")]
    NotReady,
    #[error("the cluster's first key cannot be made: {0}")]
    FirstKey(#[source] ClientError),
}

/// Why a cluster was not fenced, or its fence was not lifted.
#[derive(Debug, thiserror::Error)]
pub enum FenceError {
    #[error(transparent)]
    Client(#[from] ClientError),

    /// `reason` is the archive's problem, according to the cluster's status.
    #[error("the cluster was not fenced, since a standby would not get its last changes: {reason}")]
    ArchiveNotReady { reason: String },
    /// `advice` depends on whether the fence was being set or lifted.
    #[error("the cluster is fenced, and cannot complete its archive ({reason}); {advice}")]
    ArchiveIncomplete {
        reason: String,
        advice: &'static str,
    },
    #[error("the fence was lifted meanwhile")]
    LiftedMeanwhile,
    #[error("the cluster was fenced again meanwhile")]
    FencedMeanwhile,
    #[error(
        "the standby was promoted to cluster {successor}, and two clusters do everything twice; if that one is gone for \
         good, add --beside {successor}"
    )]
    Superseded { successor: String },
}

/// Why the split-brain check refuses to release a restored cluster.
#[derive(Debug, thiserror::Error)]
pub enum SplitBrainError {
    #[error(
        "the archive tells whether another cluster serves these workflows, and cannot be used here ({0}); run this where you \
         restored, or make sure yourself and add --without-archive"
    )]
    ArchiveUnusable(#[from] Problem),
    /// These clusters may serve the same workflows, and `--beside` does not name them.
    #[error("{}", describe_conflicts(.conflicts))]
    Conflicts { conflicts: Vec<ConflictingCluster> },
}

fn describe_conflicts(conflicts: &[ConflictingCluster]) -> String {
    let descriptions: Vec<String> = conflicts.iter().map(describe_conflict).collect();
    let flags: Vec<String> = conflicts
        .iter()
        .map(|conflict| format!("--beside {}", conflict.cluster))
        .collect();

    format!(
        "{}, and two clusters do everything twice; see that workers reach only this one, and add {}",
        descriptions.join(", and "),
        flags.join(" ")
    )
}

fn describe_conflict(ConflictingCluster { cluster, worked_ns }: &ConflictingCluster) -> String {
    match worked_ns {
        Some(nanos) => {
            let until = rfc3339(Timestamp::from_nanos(*nanos));
            format!(
                "cluster {cluster} has worked on after this one was restored from it, until {until} at least"
            )
        }
        None => format!("cluster {cluster} was restored from the same archive and released"),
    }
}

/// Why `cluster recover` failed. `survivors` is the list of the surviving nodes' names.
#[derive(Debug, thiserror::Error)]
pub enum RecoverError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Storage(#[from] StorageError),
    #[error(transparent)]
    Replicas(#[from] RecoveryError),
    /// The key cannot be read, or the backup cannot be written.
    #[error(transparent)]
    Backup(#[from] Problem),

    #[error("{path} is named twice; name each node once")]
    DuplicateDirectory { path: PathBuf },
    #[error("{path} is the data of {node} once more; name each node once")]
    DuplicateNode { path: PathBuf, node: String },
    #[error(
        "{path} is the data of a single node, which has no majority to lose; what is wrong with it: mainstay data check {path}"
    )]
    SingleNode { path: PathBuf },
    #[error("{path} is the data of {node}, which has no cluster yet: there is nothing to recover")]
    NoCluster { path: PathBuf, node: String },
    #[error(
        "{path} is of cluster {cluster}, and {first_path} of cluster {first_cluster}: name directories of one cluster"
    )]
    DifferentClusters {
        path: PathBuf,
        cluster: String,
        first_path: PathBuf,
        first_cluster: String,
    },
    #[error(
        "the data in {path} cannot be used as they are: {source}; see mainstay data check {path}"
    )]
    UnusableData { path: PathBuf, source: StorageError },

    #[error("{survivors} are a majority: start them, and the cluster goes on without a loss")]
    MajoritySurvives { survivors: String },
    #[error(
        "{node} is not lost: something is listening at {address}. Start {survivors} again, and the cluster may have its majority; if that is another \
         server, stop it for as long as this command runs. If this node exited with \"acknowledged writes were lost\", use \
         --diverged BACKUP"
    )]
    NodeNotLost {
        node: String,
        address: String,
        survivors: String,
    },
    #[error(
        "the cluster worked {outage_s} seconds ago, and the lost nodes may come back: look after them, and try again in {retry_in_s} seconds"
    )]
    OutageTooShort { outage_s: i64, retry_in_s: i64 },
    #[error(
        "the backup would lack changes that a survivor has, and nothing was changed: add the directory of a node that is \
         further on, or go on without them with --accept-shorter-log"
    )]
    LongerLogLeftOut,
    /// The survivors have been retired from the old cluster already.
    #[error(
        "{0}. There is no backup yet: run this command again, or let the nodes go on as before with --undo"
    )]
    BackupNotWritten(#[source] Box<RecoverError>),
    #[error("{survivors} may run in the old cluster as it is: there is nothing to undo")]
    NothingToUndo { survivors: String },
}
