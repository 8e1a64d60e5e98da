//! The errors of `mainstay workflow`.

use std::path::PathBuf;

use super::import::ReadError;
use crate::client::ClientError;
use crate::commands::confirmation::ConfirmationError;
use crate::commands::data::repair_file::RepairFileError;
use crate::output::printable;

/// Why a `workflow` command has failed.
#[derive(Debug, thiserror::Error)]
pub enum WorkflowError {
    #[error(transparent)]
    Fork(#[from] ForkError),
    #[error(transparent)]
    Import(#[from] ImportError),
    #[error(transparent)]
    Keep(ClientError),
    #[error(transparent)]
    Repair(#[from] RepairError),
    #[error(transparent)]
    Resume(#[from] ResumeError),
}

/// Why `workflow fork` has failed.
#[derive(Debug, thiserror::Error)]
pub enum ForkError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(
        "in the workflow's own namespace its workers would run the fork's activities once more. Choose another place \
         with --to or --to-namespace, or add --as NEW_ID --repeat-effects"
    )]
    WouldRepeatEffects,
    /// The source has not given the history.
    #[error("{}", printable(&.0.to_string()))]
    SourceRefused(#[source] ClientError),
    /// `forked_children` are the ids of the children that the target had accepted before.
    #[error("{}", printable(&format!(
        "{target} does not take workflow {workflow_id}: {source}{}",
        note_on_forked(forked_children)
    )))]
    TargetRefused {
        target: String,
        workflow_id: String,
        forked_children: Vec<String>,
        source: Box<ClientError>,
    },
}

fn note_on_forked(children: &[String]) -> String {
    if children.is_empty() {
        return String::new();
    }
    format!("; these children were forked: {}", children.join(", "))
}

/// Why `workflow import` has failed.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    #[error(transparent)]
    Client(#[from] ClientError),
    /// The descriptors with which events are read from JSON cannot be loaded.
    #[error("{reason}")]
    Descriptors { reason: String },
    #[error("{}", printable(&format!("{}: {source}", path.display())))]
    File {
        path: PathBuf,
        source: ImportFileError,
    },
    #[error("{}", printable(&.0.to_string()))]
    Refused(#[source] ClientError),
}

/// Why a file holds no history that can be imported.
#[derive(Debug, thiserror::Error)]
pub enum ImportFileError {
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error("{reason}")]
    Malformed { reason: String },
    #[error("this is no history that begins with a workflow's start")]
    NoStart,
    #[error("the history does not name its workflow: add --workflow-id")]
    NoWorkflowId,
    /// The engine could not continue a workflow from these events.
    #[error(transparent)]
    Unusable(#[from] mainstay_engine::Error),
}

/// Why `workflow repair` has not repaired all that it should.
#[derive(Debug, thiserror::Error)]
pub enum RepairError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error(transparent)]
    File(#[from] RepairFileError),
    #[error(transparent)]
    Confirmation(#[from] ConfirmationError),
    #[error("{source}. {repaired} were repaired before that; it is safe to run this command again")]
    Interrupted {
        repaired: usize,
        source: ClientError,
    },
    #[error(
        "{count} were not found: is this the server whose data was checked? If so, run `mainstay data check` again"
    )]
    NotFound { count: usize },
}

/// Why `workflow resume` has failed.
#[derive(Debug, thiserror::Error)]
pub enum ResumeError {
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{count} were not resumed; the first: {first}")]
    Incomplete {
        count: usize,
        #[source]
        first: ClientError,
    },
}
