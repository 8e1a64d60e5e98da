//! Features that dynamic configuration switches, for the server or for a namespace.

use crate::status::{CallResult, Refusal, invalid};

/// Features that are on at every feature level, unless an operator has switched them off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Disabled {
    /// All calls about schedules. Those that exist go on.
    pub schedules: bool,
    /// All calls about batch jobs.
    pub batch_jobs: bool,
    /// QueryWorkflow.
    pub queries: bool,
    /// Sending updates, and waiting for them.
    pub updates: bool,
    /// The first workflow task in the response to a start.
    pub eager_starts: bool,
    /// Activity tasks in the response to a completion.
    pub eager_activities: bool,
}

impl Disabled {
    const NOTHING: Self = Self {
        schedules: false,
        batch_jobs: false,
        queries: false,
        updates: false,
        eager_starts: false,
        eager_activities: false,
    };

    /// Refuses a method if its feature is switched off, with Temporal's error. A field of `self` is true if its feature
    /// is off.
    pub(crate) fn check(self, method: &str) -> CallResult<()> {
        let denied = |what: &str| {
            Err(Refusal::PermissionDenied(format!(
                "{what} disabled on this namespace."
            )))
        };

        match method {
            _ if self.schedules && method.contains("Schedule") => denied("Schedules are"),
            _ if self.batch_jobs && method.contains("BatchOperation") => {
                denied("Batch operation feature are")
            }
            "QueryWorkflow" if self.queries => Err(invalid(
                "Namespace is not allowed to query, since system.disallowQuery is set.",
            )),
            "UpdateWorkflowExecution" | "PollWorkflowExecutionUpdate" | "ExecuteMultiOperation"
                if self.updates =>
            {
                denied("UpdateWorkflowExecution operation is")
            }
            _ => Ok(()),
        }
    }
}

/// The features that can be switched on or off. The defaults are those of Temporal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Switches {
    /// Clients may start activities without a workflow.
    pub standalone_activities: bool,
    /// Standalone activities may have completion callbacks.
    pub activity_callbacks: bool,
    /// Updates may have completion callbacks.
    pub update_callbacks: bool,
    /// Workflow rules can be created and read.
    pub workflow_rules: bool,
    /// Workers are told of cancellations on their control queue.
    pub worker_commands: bool,
    /// The completion of a workflow task may come in pages.
    pub completion_pages: bool,
    /// A workflow may skip time.
    pub time_skipping: bool,
    /// What is switched off.
    pub disabled: Disabled,
}

impl Switches {
    /// Everything is on.
    pub const ALL: Self = Self {
        standalone_activities: true,
        activity_callbacks: true,
        update_callbacks: true,
        workflow_rules: true,
        worker_commands: true,
        completion_pages: true,
        time_skipping: true,
        disabled: Disabled::NOTHING,
    };

    /// Everything is off, as it is until all nodes of a cluster know these features.
    pub(crate) const NONE: Self = Self {
        standalone_activities: false,
        activity_callbacks: false,
        update_callbacks: false,
        workflow_rules: false,
        worker_commands: false,
        completion_pages: false,
        time_skipping: false,
        disabled: Disabled::NOTHING,
    };
}

impl Default for Switches {
    fn default() -> Self {
        Self {
            standalone_activities: true,
            ..Self::NONE
        }
    }
}
