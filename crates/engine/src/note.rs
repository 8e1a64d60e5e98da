//! Notes: what happened in a transition that no row shows. They are for metrics and hints, and no state may depend on them.
//!
//! An attempt that timed out and is retried leaves no event, and a schedule's missed action only a counter in its record. The leader, which
//! carries out effects, counts such things by the notes that come with an outcome.

use bytes::Bytes;
use mainstay_api::temporal::enums::v1::{TimeoutType, WorkflowTaskFailedCause};
use mainstay_base::RunId;

/// An occurrence that the leader counts or passes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// A run has come to its end in this entry. The visibility record of a closed run is also written at other times: when a
    /// migration copies it, or when it gets another parent.
    RunEnded(RunId),
    /// A poll has started a workflow task, or an attempt of an activity.
    TaskStarted(Box<TaskStarted>),
    /// An activity has ended, or an attempt of it.
    ActivityEnded(Box<ActivityEnded>),
    /// A worker has completed or failed a workflow task.
    WorkflowTaskEnded(WorkflowTaskEnded),
    /// A running attempt was cancelled, or its workflow has closed. If this is lost, the worker learns it from its next heartbeat.
    AttemptUnwanted {
        /// The namespace in which it happened.
        namespace_id: String,
        /// Where the worker polls for commands.
        control_queue: String,
        /// The attempt's encoded task token.
        token: Bytes,
        /// When the attempt started, in the shard's time.
        started_ns: i64,
    },
    /// A low-water mark had passed a message that its sender still held. It is sent again under a new id.
    MessageBelowMark {
        /// The id of the entity that sent it.
        sender: String,
        /// The id of the entity that it is for.
        receiver: String,
    },
    /// The notice of a run's close will never reach its target.
    NoticeGivenUp {
        /// The run's namespace.
        namespace_id: String,
    },
    /// A workflow task timed out.
    WorkflowTaskTimedOut {
        /// The namespace in which it happened.
        namespace_id: String,
        /// Which of its timeouts passed.
        kind: TimeoutType,
    },
    /// A schedule took an action, or failed to.
    Schedule {
        /// The schedule's namespace.
        namespace_id: String,
        /// What became of the action.
        what: ScheduleNote,
    },
}

impl Note {
    /// Whether the note says why its command is refused, so that it holds although nothing is written.
    pub(crate) fn is_about_refusal(&self) -> bool {
        matches!(self, Self::WorkflowTaskEnded(ended) if matches!(ended.end, WorkflowTaskEnd::BadCommand(_)))
    }
}

/// The time between two readings of the shard's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Span {
    /// When it began.
    pub from_ns: i64,
    /// When it ended.
    pub to_ns: i64,
}

/// The names by which metrics tell workflows and activities apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subject {
    /// The namespace.
    pub namespace_id: String,
    /// The type of the workflow, or of the one that the activity belongs to.
    pub workflow_type: String,
    /// The type of the activity. It is empty for a workflow.
    pub activity_type: String,
    /// The task queue of the workflow or the activity.
    pub task_queue: String,
}

/// The start of a task by a poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStarted {
    /// The namespace in which it happened.
    pub namespace_id: String,
    /// The task's queue; the normal one, if it was taken from a sticky queue.
    pub task_queue: String,
    /// What was started.
    pub kind: TaskKind,
    /// The number of the attempt, from 1.
    pub attempt: i32,
    /// The time since the attempt was due, if it is known.
    pub waited: Option<Span>,
}

/// What a poll starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TaskKind {
    /// A workflow task from a normal queue.
    Workflow,
    /// A workflow task from a sticky queue.
    StickyWorkflow,
    /// An attempt of an activity.
    Activity,
}

/// The end of an activity or of one attempt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActivityEnded {
    /// Which activity it is.
    pub subject: Subject,
    /// How it has ended.
    pub end: ActivityEnd,
    /// The time since the attempt started, if one was running and it is known.
    pub since_started: Option<Span>,
    /// The time since the first attempt was scheduled, if it is known.
    pub since_scheduled: Option<Span>,
}

/// How an activity or an attempt ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActivityEnd {
    /// It has a result.
    Completed,
    /// It was cancelled. In a workflow, this is noted only if its worker confirms it.
    Canceled,
    /// A standalone activity was terminated.
    Terminated,
    /// Its worker has reported a failure.
    Failed {
        /// Whether no retry follows.
        is_final: bool,
    },
    /// It timed out.
    TimedOut {
        /// Which of its timeouts passed.
        kind: TimeoutType,
        /// Whether no retry follows.
        is_final: bool,
    },
}

/// The end of a workflow task by its worker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WorkflowTaskEnded {
    /// The namespace in which it happened.
    pub namespace_id: String,
    /// How it has ended.
    pub end: WorkflowTaskEnd,
    /// Whether it is no retry of a task that failed or timed out.
    pub is_first_attempt: bool,
}

/// How a worker ends a workflow task.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum WorkflowTaskEnd {
    /// Its completion was accepted.
    Completed {
        /// Whether the worker wants the next task on its sticky queue.
        is_sticky: bool,
    },
    /// Its completion was refused because of a command.
    BadCommand(WorkflowTaskFailedCause),
    /// The worker has reported a failure.
    Failed(WorkflowTaskFailedCause),
}

/// What became of one action of a schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleNote {
    /// The start of its workflow was sent.
    Acted {
        /// How long after the action's due time that was.
        delay_ns: i64,
    },
    /// The start of its workflow was refused.
    ActionFailed,
    /// It was not taken, because it was overdue by more than the catch-up window.
    MissedCatchupWindow,
    /// It was dropped, because the buffer was full.
    BufferOverrun,
}
