//! Why a command was refused. The frontend maps each kind to a gRPC status and error detail. `error_codec` has the form in which a refusal is
//! stored and sent between nodes.

use mainstay_base::Reason;

/// A refusal that a client sees. Texts follow Temporal's, since SDKs match some of them.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum Error {
    /// The workflow, run, task or activity does not exist, or is closed.
    #[error("{0}")]
    NotFound(String),
    /// The request is invalid, whatever the state is.
    #[error("{0}")]
    InvalidArgument(String),
    /// The request does not fit the current state.
    #[error("{0}")]
    FailedPrecondition(String),
    /// The workflow cannot take a query or an update until a workflow task has succeeded.
    #[error("{0}")]
    WorkflowNotReady(String),
    /// A start was refused because of an existing run with the same id.
    #[error("{message}")]
    AlreadyStarted {
        /// The error message.
        message: String,
        /// Request id that started the existing run.
        start_request_id: String,
        /// The existing run.
        run_id: String,
        /// First run of its chain.
        first_execution_run_id: String,
    },
    /// The namespace with this name or id does not exist.
    #[error("Namespace {0} is not found.")]
    NamespaceNotFound(String),
    /// A namespace with the requested name already exists.
    #[error("{0}")]
    NamespaceAlreadyExists(String),
    /// Something of this name exists already, other than a namespace or a workflow.
    #[error("{0}")]
    AlreadyExists(String),
    /// A limit was reached.
    #[error("{message}")]
    ResourceExhausted {
        /// Which kind of limit it was.
        cause: mainstay_api::temporal::enums::v1::ResourceExhaustedCause,
        /// The error message.
        message: String,
    },
    /// The worker answered a query with a failure.
    #[error("{message}")]
    QueryFailed {
        /// Text of the failure.
        message: String,
        /// The failure itself.
        failure: Box<mainstay_api::temporal::failure::v1::Failure>,
    },
    /// A concurrent change interfered; the client should retry.
    #[error("{0}")]
    Aborted(String),
    /// The caller's deadline has passed.
    #[error("{0}")]
    DeadlineExceeded(String),
    /// The request cannot be served now; the client should retry.
    #[error("{0}")]
    Unavailable(String),
    /// This replica is not the shard's leader. The node's router then tries another replica, so no client sees this.
    #[error("the shard moved to another node; try again")]
    Moved,
    /// The command failed in apply. It has no details: the reply is stored in a row, and replicas may word them differently.
    #[error("{}", Reason::Discarded.text())]
    Discarded,
    /// The replicas have yet to confirm an earlier discard for this entity; the client should try again.
    #[error("{}", Reason::DiscardPending.text())]
    DiscardPending,
    /// A workflow task's completion was refused before any of its commands was applied, so it does not fail the task.
    #[error("{0}")]
    BadCommandSequence(String),
    /// The worker must send all pages of its completion again.
    #[error("{}", Reason::CompletionPagesLost.text())]
    CompletionPagesLost,
    /// The request needs a feature that this server, or its feature level, does not have.
    #[error("{0}")]
    Unimplemented(String),
    /// A fault of the server itself.
    #[error("{0}")]
    Internal(String),
}

impl Error {
    /// A `NotFound`.
    pub fn not_found(text: impl Into<String>) -> Self {
        Self::NotFound(text.into())
    }

    /// An `InvalidArgument`.
    pub fn invalid(text: impl Into<String>) -> Self {
        Self::InvalidArgument(text.into())
    }
}
