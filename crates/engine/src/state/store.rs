//! The interface between the engine and the shard: the engine reads rows through [`Store`] and
//! returns a list of [`Change`]s.
//!
//! The engine names a row by table, run and id, and never sees a storage key. The shard maps rows
//! to keys and never learns what an activity is. Index rows (tasks, timers, visibility) have their
//! own kinds of change, because the shard orders them across entities.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{Command, TaskToken};
use mainstay_api::record::{
    EntityMessage, MessageOutcome, NamespaceRecord, TaskRow, TimerRow, VisibilityRecord,
};
use mainstay_base::{EntityKind, RunId};

/// The key of an entity, such as a workflow. All its runs are stored under it, in one shard.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct EntityKey {
    /// The namespace's id, not its name.
    pub namespace_id: String,
    /// The workflow id, or for another kind of entity the result of [`EntityKind::entity_id`].
    pub workflow_id: String,
}

impl EntityKey {
    /// The key of the entity of `kind` that users know as `id`.
    #[must_use]
    pub fn new(kind: EntityKind, namespace_id: &str, id: &str) -> Self {
        Self {
            namespace_id: namespace_id.to_owned(),
            workflow_id: kind.entity_id(id),
        }
    }

    /// The entity that a command is for.
    #[must_use]
    pub fn of(command: &Command) -> Self {
        Self {
            namespace_id: command.namespace_id.clone(),
            workflow_id: command.workflow_id.clone(),
        }
    }

    /// The entity whose workflow task or activity a task token stands for.
    #[must_use]
    pub fn of_token(token: &TaskToken) -> Self {
        Self {
            namespace_id: token.namespace_id.clone(),
            workflow_id: token.workflow_id.clone(),
        }
    }
}

/// Declares the tables, and [`Table::ALL`] with them, so that the list cannot miss one.
macro_rules! tables {
    ($($(#[$doc:meta])* $name:ident = $number:literal,)*) => {
        /// What a row of an entity holds. The number is part of the stored key and never changes.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(u8)]
        pub enum Table {
            $($(#[$doc])* $name = $number,)*
        }

        impl Table {
            /// All of them.
            pub const ALL: &[Self] = &[$(Self::$name,)*];
        }
    };
}

tables! {
    /// `ExecutionRecord`; no run, empty id.
    Execution = 1,
    /// `RunRecord`; empty id.
    Run = 2,
    /// `RunDetails`; empty id.
    RunDetails = 26,
    /// `RawHistory` of one batch; id = first event id, 8 bytes big-endian.
    History = 3,
    /// `ActivityRecord`; id = scheduled event id, 8 bytes big-endian.
    Activity = 4,
    /// Scheduled event id (8 bytes big-endian) of the pending activity with this id.
    ActivityId = 5,
    /// `UserTimerRecord`; id = timer id.
    UserTimer = 6,
    /// Timer id of the user timer with this started event id (8 bytes big-endian).
    UserTimerEvent = 7,
    /// `RequestIdRecord`; id = a request id that started the run or was attached to it.
    RequestId = 8,
    /// An encoded `HistoryEvent` without an id, waiting for the started workflow task to close; id = 8 bytes big-endian.
    Buffered = 9,
    /// `ChildRecord`; id = initiated event id, 8 bytes big-endian.
    Child = 10,
    /// `ExternalRecord`; id = initiated event id, 8 bytes big-endian.
    External = 11,
    /// `UpdateRecord`; id = update id.
    Update = 14,
    /// `RequestIdRecord`; id = the request id of a signal that this run has accepted.
    SignalRequest = 18,
    /// Id (16 bytes) of the run that carried out a client's request; no run, id by `state::requests`.
    Request = 27,
    /// `TaskQueueConfig` of the namespace whose entity has no workflow id; no run, id by [`crate::task_queue_config::row_id`].
    TaskQueueConfig = 17,
    /// `ScheduleRecord`; no run, empty id. The row with the id `requests` belongs to `schedule::requests`.
    Schedule = 20,
    /// `ScheduleDefinition`; no run, empty id.
    ScheduleDefinition = 21,
    /// `BatchRecord`; no run, empty id.
    Batch = 22,
    /// The `StartBatchOperationRequest` of a job; no run, empty id.
    BatchRequest = 23,
    /// `NexusOperationRecord`; id = scheduled event id, 8 bytes big-endian.
    NexusOperation = 28,
    /// `CallbackRecord`; id = its number, 8 bytes big-endian.
    Callback = 29,
    /// `StandaloneOperationRecord`; no run, id = its run id (16 bytes).
    StandaloneOperation = 30,
    /// Id (16 bytes) of a standalone operation's run; no run, id = the request id that started it, or empty for the current one.
    StandaloneOperationRun = 31,
    /// `StandaloneActivityRecord`; no run, id = its run id (16 bytes).
    StandaloneActivity = 32,
    /// As `StandaloneOperationRun`, for standalone activities. Requests have rows from feature level 4 on.
    StandaloneActivityRun = 33,
    /// The large input (`Payloads`) of the `Activity` with the same id.
    ActivityInput = 34,
    /// The large input of the `StandaloneActivity` with the same id; no run.
    StandaloneActivityInput = 35,
}

impl Table {
    /// Whether the table's rows belong to one run of a workflow, and are erased with that run.
    #[must_use]
    pub fn is_of_run(self) -> bool {
        match self {
            Self::Run | Self::RunDetails | Self::History | Self::Buffered => true,
            Self::Activity
            | Self::ActivityId
            | Self::ActivityInput
            | Self::UserTimer
            | Self::UserTimerEvent => true,
            Self::Child | Self::External | Self::Update | Self::NexusOperation | Self::Callback => {
                true
            }
            Self::StandaloneOperation | Self::StandaloneOperationRun => false,
            Self::StandaloneActivity
            | Self::StandaloneActivityRun
            | Self::StandaloneActivityInput => false,
            Self::RequestId | Self::SignalRequest => true,
            Self::Execution | Self::Request | Self::TaskQueueConfig => false,
            Self::Schedule | Self::ScheduleDefinition | Self::Batch | Self::BatchRequest => false,
        }
    }
}

/// The address of one row of an entity.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Row {
    /// The table, which determines the type of the value.
    pub table: Table,
    /// The run that the row belongs to. `None` for rows of the entity itself.
    pub run: Option<RunId>,
    /// Identifies the row within its table and run. Ids are ordered bytewise.
    pub id: Vec<u8>,
}

impl Row {
    /// Whether the row holds a `ScheduleRecord`. The table alone does not tell, since it also
    /// holds a schedule's request ids.
    #[must_use]
    pub fn is_schedule(&self) -> bool {
        self.table == Table::Schedule && self.id.is_empty()
    }
}

/// The id of a message between entities.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct MessageId {
    /// The hash slot of the sending entity.
    pub source_slot: u16,
    /// Increases with each message from that slot.
    pub sequence: u64,
}

/// A failure below the engine: an I/O error, or stored bytes that do not decode. After a fault,
/// none of the command's changes may be written.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Fault(pub String);

/// Read access to the shard's rows, as they were before the current command.
pub trait Store {
    /// The value of a row, if it exists.
    fn get(&self, entity: &EntityKey, row: &Row) -> Result<Option<Bytes>, Fault>;

    /// Visits the rows of one table and run in order of id, beginning at the id `from`. Stops when
    /// `visit` returns false.
    fn scan(
        &self,
        entity: &EntityKey,
        table: Table,
        run: Option<RunId>,
        from: &[u8],
        visit: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), Fault>;

    /// The shard's copy of a namespace's record.
    fn namespace(&self, id: &str) -> Result<Option<Arc<NamespaceRecord>>, Fault>;

    /// Whether this row is in the timer index.
    fn has_timer(&self, row: &TimerRow) -> Result<bool, Fault>;

    /// A message of this shard's outbox.
    fn message(&self, id: MessageId) -> Result<Option<EntityMessage>, Fault>;

    /// The stored outcome of a message that this shard has received.
    fn outcome(&self, id: MessageId) -> Result<Option<MessageOutcome>, Fault>;

    /// The sequence below which messages from `source_slot` are settled, and are never executed
    /// again. Initially 0.
    fn low_water_mark(&self, source_slot: u16) -> Result<u64, Fault>;

    /// The workflow id for which a test wants the engine to panic: see [`mainstay_base::Failpoint`].
    fn failpoint(&self) -> Option<&str> {
        None
    }
}

/// A store without rows, for validations that run outside a shard.
pub(crate) struct EmptyStore;

impl Store for EmptyStore {
    fn get(&self, _: &EntityKey, _: &Row) -> Result<Option<Bytes>, Fault> {
        Ok(None)
    }

    fn scan(
        &self,
        _: &EntityKey,
        _: Table,
        _: Option<RunId>,
        _: &[u8],
        _: &mut dyn FnMut(&[u8], Bytes) -> bool,
    ) -> Result<(), Fault> {
        Ok(())
    }

    fn namespace(&self, _: &str) -> Result<Option<Arc<NamespaceRecord>>, Fault> {
        Ok(None)
    }

    fn has_timer(&self, _: &TimerRow) -> Result<bool, Fault> {
        Ok(false)
    }

    fn message(&self, _: MessageId) -> Result<Option<EntityMessage>, Fault> {
        Ok(None)
    }

    fn outcome(&self, _: MessageId) -> Result<Option<MessageOutcome>, Fault> {
        Ok(None)
    }

    fn low_water_mark(&self, _: u16) -> Result<u64, Fault> {
        Ok(0)
    }
}

/// What apply writes. All changes of one entry become one atomic batch.
#[derive(Clone, Debug, PartialEq)]
pub enum Change {
    /// Sets a row.
    Put {
        entity: Arc<EntityKey>,
        row: Row,
        value: Bytes,
    },
    /// Removes a row, if it exists.
    Delete { entity: Arc<EntityKey>, row: Row },
    /// Makes a task dispatchable.
    AddTask(TaskRow),
    /// Removes a task row: by kind, namespace id, queue and sequence.
    RemoveTask(TaskRow),
    /// Adds to the timer index.
    AddTimer(TimerRow),
    /// Removes from the timer index, if there.
    RemoveTimer(TimerRow),
    /// Inserts or replaces the visibility record of a run, which lists show.
    PutVisibility(Box<VisibilityRecord>),
    /// Removes a run from lists: by namespace id and run id.
    RemoveVisibility(Box<VisibilityRecord>),
    /// Sets the shard's copy of a namespace.
    PutNamespace(NamespaceRecord),
    /// Removes the shard's copy of the namespace with this id.
    RemoveNamespace(String),
    /// Adds a message to the outbox, or replaces the one with its id.
    PutMessage(Box<EntityMessage>),
    /// Removes a message from the outbox.
    RemoveMessage(MessageId),
    /// Stores the outcome of a received message, so that a duplicate gets the same reply.
    PutOutcome(MessageId, MessageOutcome),
    /// Sets the low-water mark of a source slot and forgets the outcomes below it.
    RaiseLowWaterMark(MessageId),
}
