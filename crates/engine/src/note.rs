//! Notes: what happened in a transition that no row shows. They are for metrics and hints, and no state may depend on them.
//!
//! An attempt that timed out and is retried leaves no event, and a schedule's missed action only a counter in its record. The leader, which
//! carries out effects, counts such things by the notes that come with an outcome.

use bytes::Bytes;
use mainstay_api::temporal::enums::v1::TimeoutType;

/// An occurrence that the leader counts or passes on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// An attempt of an activity timed out, whether or not another follows.
    ActivityTimedOut {
        /// The namespace in which it happened.
        namespace_id: String,
        /// Which of its timeouts passed.
        kind: TimeoutType,
    },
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
