//! The errors of `mainstay replay`. Code that does not replay is no error, but the command's verdict.

use std::io;
use std::path::PathBuf;
use std::process::ExitStatus;

use crate::child::SpawnError;
use crate::client::ClientError;
use crate::commands::supervised::NoVerdict;
use crate::commands::workflow::import::ReadError;
use crate::serve::ServeError;

/// Why `replay` has no verdict.
#[derive(Debug, thiserror::Error)]
pub enum ReplayError {
    #[error(transparent)]
    Source(#[from] SourceError),
    #[error(transparent)]
    Server(#[from] ServeError),
    #[error(transparent)]
    Spawn(#[from] SpawnError),
    #[error("{path}: {source}")]
    WorkerOutputFile { path: PathBuf, source: io::Error },
    #[error("--junit {path}: {source}")]
    WriteJunit { path: PathBuf, source: io::Error },

    #[error("--input {json} is not JSON: {source}")]
    InvalidInput {
        json: String,
        source: serde_json::Error,
    },
    #[error("--ask is about one workflow: name it with --workflow-id, or give one file")]
    NotOneWorkflow,
    #[error("there is no event {event}: the history has events 1 to {length}")]
    NoSuchEvent { event: usize, length: usize },
    #[error("no workflow task had completed by event {event}, so the workflow had no state yet")]
    NoStateYet { event: usize },

    #[error(
        "the worker polled no task queue within {seconds} s. It must connect to TEMPORAL_ADDRESS, without TLS, or to the port \
         of --port; otherwise it may have reached another server"
    )]
    NoPoll { seconds: u64 },
    #[error(transparent)]
    UnpolledQueue(#[from] UnpolledQueue),
    #[error("the worker gave no answer about workflow {workflow_id} within {seconds} s")]
    WorkerTimedOut { workflow_id: String, seconds: u64 },
    #[error("the worker ended ({status}) before the check did")]
    WorkerEnded { status: ExitStatus },
    /// An error that the end of the worker's output may explain.
    #[error("{source}{tail}")]
    WithWorkerOutput { source: Box<Self>, tail: String },

    #[error("no worker of the source answered the query {name} within {seconds} s")]
    SourceQueryTimedOut { name: String, seconds: u64 },
    #[error("no run was checked")]
    NothingChecked,
    #[error("no answer was compared")]
    NothingCompared,
}

impl NoVerdict for ReplayError {
    fn is_timeout(&self) -> bool {
        match self {
            Self::WorkerTimedOut { .. } => true,
            Self::WithWorkerOutput { source, .. } => source.is_timeout(),
            _ => false,
        }
    }
}

/// A run cannot be given to the worker, since that does not poll its task queue.
#[derive(Debug, thiserror::Error)]
#[error("the worker does not poll task queue {task_queue}, only {}", .polled.join(", "))]
pub struct UnpolledQueue {
    pub task_queue: String,
    pub polled: Vec<String>,
}

/// Why runs cannot be listed, read or queried at their source.
#[derive(Debug, thiserror::Error)]
pub enum SourceError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("workflow {workflow_id}: {source}")]
    ReadHistory {
        workflow_id: String,
        source: Box<ClientError>,
    },
    /// The descriptors with which events are read from JSON cannot be loaded.
    #[error("{reason}")]
    Descriptors { reason: String },
    #[error("{path}: {source}")]
    ListDirectory { path: PathBuf, source: io::Error },
    #[error("{path}: {source}")]
    File {
        path: PathBuf,
        source: HistoryFileError,
    },
    #[error("files have no workers")]
    NoWorkers,
    /// The answer to a query may belong to a later state than the history that was read.
    #[error("the run went on meanwhile")]
    RunWentOn,
}

/// Why a file holds no history.
#[derive(Debug, thiserror::Error)]
pub enum HistoryFileError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{reason}")]
    Malformed { reason: String },
    #[error("event {position} must have an eventId, since a later one has")]
    MissingEventId { position: usize },
}
