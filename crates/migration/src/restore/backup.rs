//! What a restore reads.

use mainstay_api::RawHistory;
use mainstay_api::record::{NamespaceRecord, NexusOperationRecord, StandaloneActivityRecord};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::TaskQueueConfig;
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse;
use mainstay_base::EntityKind;

/// The rate limits and fairness weights of one task queue.
#[derive(Clone, Debug)]
pub struct QueueSetting {
    /// The name of the queue.
    pub name: String,
    /// Which of its tasks the setting is for.
    pub kind: TaskQueueType,
    /// What an operator has set.
    pub config: TaskQueueConfig,
}

/// A namespace as it was at the time of a backup. Each method fails only if the backup cannot be read.
pub trait Backup {
    /// Why the backup cannot be read.
    type Error;

    /// The namespace itself, with its search attributes, workflow rules and concurrency limits.
    fn namespace(&self) -> &NamespaceRecord;
    /// The settings of all task queues that have any.
    fn queue_settings(&self) -> Result<Vec<QueueSetting>, Self::Error>;
    /// The ids of all that is open of one kind. Child workflows come first, since the import of a parent looks for them.
    fn open_ids(&self, kind: EntityKind) -> Result<Vec<String>, Self::Error>;
    /// The history of a workflow's current run, followed by the events that were buffered for a worker's answer.
    fn history(&self, workflow_id: &str) -> Result<RawHistory, Self::Error>;
    /// The pending Nexus operations of a workflow's current run.
    fn operations(&self, workflow_id: &str) -> Result<Vec<NexusOperationRecord>, Self::Error>;
    /// Describes a schedule.
    fn schedule(&self, id: &str) -> Result<DescribeScheduleResponse, Self::Error>;
    /// The current run of a standalone activity, with its input.
    fn activity(&self, id: &str) -> Result<StandaloneActivityRecord, Self::Error>;
}
