//! What a restore tells while it works, and how it ends.

use mainstay_api::record::NexusOperationRecord;
use tonic::Status;

use crate::Error;

/// Something that the operator is told at once. `kind` says what an `id` is of, such as "workflow".
#[derive(Clone, Copy, Debug)]
pub enum Notice<'a> {
    /// So many of a kind were taken up.
    Progress {
        kind: &'static str,
        done: usize,
        total: usize,
    },
    /// A dry run has found that the cluster lacks it.
    Missing { kind: &'static str, id: &'a str },
    /// The namespace or one of its settings was created again.
    Created { kind: &'static str, id: &'a str },
    /// The cluster does not accept it. That stops nothing else.
    Refused {
        kind: &'static str,
        id: &'a str,
        reason: &'a str,
    },
    /// A standalone activity is left out: an operator had stopped it, and a start would run it.
    StoppedActivity { id: &'a str },
    /// A standalone Nexus operation is left out, as all of them are.
    StandaloneOperation { id: &'a str },
    /// An imported workflow may never get the result of a started Nexus operation. A handler calls back only once, and
    /// to the namespace id that the workflow had.
    AwaitedOperation {
        workflow_id: &'a str,
        operation: &'a NexusOperationRecord,
    },
}

/// What became of all workflows, schedules or activities.
#[derive(Clone, Copy, Debug, Default)]
pub struct Counts {
    /// Those that the cluster lacked. Unless this is a dry run, they were imported.
    pub missing: usize,
    /// Those that the cluster had already.
    pub present: usize,
    /// Those that the cluster did not accept.
    pub refused: usize,
}

/// What a restore has done.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// The open workflows.
    pub workflows: Counts,
    /// The schedules.
    pub schedules: Counts,
    /// The standalone activities. `None` if the backup has none to start.
    pub activities: Option<Counts>,
}

/// Why a restore has stopped. It can be repeated.
#[derive(Debug)]
pub enum RestoreError<E> {
    /// The backup cannot be read.
    Backup(E),
    /// A call about the namespace or its settings has failed.
    Settings(Status),
    /// A call has failed in a way that would also hit the remaining items.
    Interrupted {
        /// What the id is of.
        kind: &'static str,
        /// The item at which the restore has stopped.
        id: String,
        /// The last response.
        status: Status,
    },
}

/// The response with which a call has failed.
pub(super) fn status_of(error: Error) -> Status {
    match error {
        Error::Call { status, .. } => status,
        other => Status::failed_precondition(other.to_string()),
    }
}
