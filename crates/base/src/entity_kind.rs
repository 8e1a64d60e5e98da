//! The kinds of entity, and how their ids share the space of workflow ids.

/// What a command changes. Take it from the operation or the row, never from the id: a workflow's id may have any prefix.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntityKind {
    /// A workflow with all its runs.
    Workflow,
    /// A schedule.
    Schedule,
    /// A batch job.
    BatchJob,
    /// A Nexus operation that a client started without a workflow.
    NexusOperation,
    /// An activity that a client started without a workflow.
    Activity,
}

impl EntityKind {
    /// What precedes the user's id in keys and rows. It is stored, so it never changes.
    #[must_use]
    pub const fn prefix(self) -> &'static str {
        match self {
            Self::Workflow => "",
            Self::Schedule => "temporal-sys-scheduler:",
            Self::BatchJob => "temporal-sys-batch:",
            Self::NexusOperation => "temporal-sys-nexus-operation:",
            Self::Activity => "temporal-sys-activity:",
        }
    }

    /// The entity id for a user's id.
    #[must_use]
    pub fn entity_id(self, id: &str) -> String {
        [self.prefix(), id].concat()
    }

    /// The user's id in an entity id of this kind.
    #[must_use]
    pub fn id_of(self, entity_id: &str) -> &str {
        entity_id.strip_prefix(self.prefix()).unwrap_or(entity_id)
    }
}
