//! The errors of `mainstay data`.

use std::io;

use mainstay_storage::StorageError;

use super::repair_file::RepairFileError;
use crate::commands::confirmation::ConfirmationError;
use crate::data_dir::DataDirError;
use crate::output::{HistoryPrintError, UnknownFormat, printable};

/// Why a `data` command has failed. Damage that `data check` finds is no error, but its result.
#[derive(Debug, thiserror::Error)]
pub enum DataError {
    #[error(transparent)]
    OutputFormat(#[from] UnknownFormat),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    RepairFile(#[from] RepairFileError),
    #[error(transparent)]
    History(#[from] HistoryError),
    #[error(transparent)]
    Repair(#[from] RepairError),
}

/// Why `data history` has not printed a whole history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error("namespace {} has no workflow {} in this directory", printable(.namespace), printable(.workflow_id))]
    NoWorkflow {
        namespace: String,
        workflow_id: String,
    },
    #[error("--run-id {run_id} is not a run id")]
    InvalidRunId { run_id: String },
    #[error("workflow {} has no run {run_id} in this directory", printable(.workflow_id))]
    NoRun { workflow_id: String, run_id: String },
    #[error(transparent)]
    Print(#[from] HistoryPrintError),
}

/// Why `data repair` has not repaired a directory.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(transparent)]
    Confirmation(#[from] ConfirmationError),
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error("this repair is not possible: {0}")]
    Storage(#[from] StorageError),
    #[error("say what is to be repaired; see --help")]
    NoRepairChosen,
    #[error("there is no name for a copy")]
    NoNameForCopy,
    #[error(
        "this is the data of {name}, a node of a cluster, whose other nodes have them too, and would differ from it for ever: \
         use --rebuild-shard, or let another node take its place: mainstay cluster replace {name} --by NEW"
    )]
    NeedsSingleNode { name: String },
    #[error(
        "this is the data of a single node, and nobody else has its shards: restore a backup (`mainstay backup restore`) or a copy of the directory"
    )]
    NeedsCluster,
    #[error("there is no shard {group}; the last one is {last}")]
    NoShard { group: u32, last: u32 },
    #[error("namespace {namespace} has no workflow {workflow_id} in this directory")]
    NoWorkflow {
        namespace: String,
        workflow_id: String,
    },
    #[error("the log lacks nothing that is known to have been in it; there is nothing to accept")]
    NothingLost,
    #[error(
        "the rows of group {group} are older than the beginning of its log, so what is between them is nowhere: \
         put the right directory `state` back, or restore a backup (`mainstay backup restore`) or a copy of the whole directory"
    )]
    StateOlderThanLog { group: u32 },
    #[error(
        "nothing was changed, since more is damaged ({0}). All workflows that `mainstay data check` names must go together; \
         if that does not help, only a backup helps (`mainstay backup restore`), or a copy of the directory"
    )]
    Salvage(#[from] SalvageError),
}

/// Why the readable rows of a damaged state do not make a sound new one.
#[derive(Debug, thiserror::Error)]
pub enum SalvageError {
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The rows of a dropped workflow could not be removed from the new state.
    #[error("this repair is not possible: {0}")]
    Drop(#[source] StorageError),
    /// The first problem that the audit of the new state has found.
    #[error("{reason}")]
    Audit { reason: String },
}
