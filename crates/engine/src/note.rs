//! What happened in a transition and no row shows: for metrics and hints, never for the state.
//!
//! An attempt that timed out and is retried leaves no event, and a schedule's missed time only a number in its record; whoever
//! carries out effects can count such things by the notes that come with an outcome.

use bytes::Bytes;
use mainstay_api::temporal::enums::v1::TimeoutType;

/// Something worth counting or passing on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Note {
    /// An attempt of an activity timed out, whether or not another follows.
    ActivityTimedOut {
        /// Of the workflow.
        namespace_id: String,
        /// Which of its time-outs.
        kind: TimeoutType,
    },
    /// A running attempt was cancelled, or its workflow has closed. If this is lost, the worker learns it from its next heartbeat.
    AttemptUnwanted {
        /// Of the workflow.
        namespace_id: String,
        /// Where the worker polls for commands.
        control_queue: String,
        /// The encoded token that it has.
        token: Bytes,
        /// When it started, in the shard's time.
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
        /// Of the workflow.
        namespace_id: String,
        /// Which of its time-outs.
        kind: TimeoutType,
    },
    /// A schedule did something, or did not.
    Schedule {
        /// Of the schedule.
        namespace_id: String,
        /// What.
        what: ScheduleNote,
    },
}

/// What a schedule did.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScheduleNote {
    /// Asked for a start, so long after its time, in nanoseconds.
    Acted {
        /// Nanoseconds.
        delay_ns: i64,
    },
    /// A start was refused.
    ActionFailed,
    /// A time passed that was longer ago than the catch-up window.
    MissedCatchupWindow,
    /// An action did not fit the buffer.
    BufferOverrun,
}
