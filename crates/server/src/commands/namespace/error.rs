//! The errors of `mainstay namespace import`.

use std::path::PathBuf;

use crate::client::ClientError;
use crate::data_dir::DataDirError;
use crate::output::printable;

/// Why an import is not complete.
#[derive(Debug, thiserror::Error)]
pub enum NamespaceError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    DataDir(#[from] DataDirError),
    #[error(
        "{path} is the data of one node of several; name a directory that mainstay backup restore has made"
    )]
    PartOfCluster { path: PathBuf },
    /// A call has failed in a way that would also hit the remaining items.
    #[error("at {kind} {}: {source}; run this again to go on", printable(.id))]
    Interrupted {
        kind: &'static str,
        id: String,
        source: Box<ClientError>,
    },
    #[error(
        "{count} did not come back, for the reasons above; run this again when these are fixed"
    )]
    Refused { count: usize },
}

/// The visibility index of the restored directory names a workflow that has no current run.
#[derive(Debug, thiserror::Error)]
#[error("workflow {} is listed and missing", printable(.workflow_id))]
pub struct MissingWorkflow {
    pub workflow_id: String,
}
