//! Features that dynamic configuration switches, for the server or for a namespace.

/// The defaults are those of Temporal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Switches {
    /// Clients may start activities without a workflow.
    pub standalone_activities: bool,
    /// Those may have completion callbacks.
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
    };
}

impl Default for Switches {
    fn default() -> Self {
        Self { standalone_activities: true, ..Self::NONE }
    }
}
