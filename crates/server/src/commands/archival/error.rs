//! The errors of `mainstay archival`.

use std::io;

use mainstay_backup::Problem;

use crate::client::ClientError;
use crate::commands::backup::PathError;
use crate::output::{HistoryPrintError, UnknownFormat};

/// Why an `archival` command failed.
#[derive(Debug, thiserror::Error)]
pub enum ArchivalError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    Format(#[from] UnknownFormat),
    #[error(transparent)]
    Path(#[from] PathError),
    /// The object store or the key cannot be used.
    #[error(transparent)]
    Store(#[from] Problem),

    #[error("{place} has no archived workflows of namespace {namespace:?}")]
    NamespaceNotFound { place: String, namespace: String },
    #[error("{place} has no such run of workflow {workflow_id:?}")]
    RunNotFound { place: String, workflow_id: String },
    #[error("--run-id must be a UUID, got {run_id:?}")]
    InvalidRunId { run_id: String },
    /// `mainstay_visibility` rejects the list filter.
    #[error("{reason}")]
    InvalidFilter { reason: String },
    #[error(transparent)]
    Print(#[from] HistoryPrintError),
    #[error("the output cannot be written: {0}")]
    Output(#[source] io::Error),
}
