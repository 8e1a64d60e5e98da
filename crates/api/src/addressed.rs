//! What a request is about, for the metrics and traces of calls of any kind.

/// A request of WorkflowService, OperatorService or AdminService. What it does not say is empty.
pub trait NamespaceRequest {
    /// The namespace's name.
    fn namespace(&self) -> &str {
        ""
    }

    /// The namespace's id, if the request can name it so.
    fn namespace_id(&self) -> &str {
        ""
    }

    /// The token of the task that the request answers.
    fn task_token(&self) -> &[u8] {
        &[]
    }

    /// The workflow's id.
    fn workflow_id(&self) -> &str {
        ""
    }

    /// The run's id.
    fn run_id(&self) -> &str {
        ""
    }
}

include!(concat!(env!("OUT_DIR"), "/addressed.rs"));
