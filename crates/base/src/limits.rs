//! Every limit that a client can meet, with Temporal's default values and their relations checked at compile time.

use std::collections::BTreeMap;
use std::sync::{Arc, PoisonError, RwLock};

use crate::{Knob, features};

/// The limits that an operator can change. They are carried as one value, so that a further one is added here, where it is read from the
/// configuration, and where log entries hold it (`mainstay_api::log::Entry::limits`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest payload, failure or other blob, in bytes.
    pub blob_size: u64,
    /// Bytes of events that one completion of a workflow task may write; 0 if that follows from the blob size.
    pub transaction_size: u64,
    /// Bytes of history of one run before the server terminates it.
    pub history_size: i64,
    /// Events from which a worker is told to continue as new.
    pub history_count_suggest: i64,
    /// Bytes of history from which a worker is told to continue as new.
    pub history_size_suggest: i64,
    /// Priorities of tasks.
    pub priority_levels: i32,
    /// Search attributes of a request.
    pub attribute_count: u32,
    /// Bytes of one of them.
    pub attribute_size: u32,
    /// Bytes of all of them.
    pub attributes_size: u32,
    /// Bytes of the summary of a standalone activity or operation.
    pub summary_size: u32,
    /// Bytes of its details.
    pub details_size: u32,
    /// Batch jobs that run at once.
    pub batch_jobs: u32,
    /// Bytes of the request ids of signals in the description of a run.
    pub signal_backlinks_size: u32,
    /// The timeout of workflow tasks where a start has none, in nanoseconds. 0 for the default, as in the next two.
    pub task_timeout_ns: i64,
    /// The longest schedule-to-close timeout of a Nexus operation.
    pub operation_timeout_ns: i64,
    /// Skips of a session of time skipping that names no number.
    pub session_skips: i32,
    /// What one run may hold.
    pub run: RunLimits,
}

/// The limits of one workflow run that an operator can set, by Temporal's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunLimits {
    /// Bytes of a memo.
    pub memo_size: u32,
    /// Bytes of an id or a name.
    pub id_length: u32,
    /// Events of a run before the server terminates it.
    pub history_count: u32,
    /// Activities that are scheduled and not closed.
    pub pending_activities: u32,
    /// Child workflows that are initiated and not closed.
    pub pending_children: u32,
    /// Signals to other workflows that are not yet delivered.
    pub pending_signals: u32,
    /// Requests to cancel other workflows that are not yet delivered.
    pub pending_cancels: u32,
    /// Signals that a run accepts in its life.
    pub signals: u32,
    /// Updates that are admitted and not completed.
    pub updates_in_flight: u32,
    /// Updates that a run accepts in its life.
    pub updates: u32,
}

impl Default for RunLimits {
    fn default() -> Self {
        Self {
            memo_size: MEMO_SIZE_MAX as u32,
            id_length: ID_LENGTH_MAX as u32,
            history_count: HISTORY_COUNT_MAX as u32,
            pending_activities: PENDING_MAX as u32,
            pending_children: PENDING_MAX as u32,
            pending_signals: PENDING_MAX as u32,
            pending_cancels: PENDING_MAX as u32,
            signals: SIGNALS_MAX as u32,
            updates_in_flight: UPDATES_IN_FLIGHT_MAX as u32,
            updates: UPDATES_MAX as u32,
        }
    }
}

impl RunLimits {
    /// The highest values that an operator can set. `benches/run_limits.py` measures the server at each.
    pub const CEILINGS: Self = Self {
        memo_size: MEMO_SIZE_CEILING,
        id_length: ID_LENGTH_CEILING,
        history_count: HISTORY_COUNT_CEILING,
        pending_activities: PENDING_CEILING,
        pending_children: PENDING_CEILING,
        pending_signals: PENDING_CEILING,
        pending_cancels: PENDING_CEILING,
        signals: SIGNALS_CEILING,
        updates_in_flight: UPDATES_IN_FLIGHT_CEILING,
        updates: UPDATES_CEILING,
    };

    /// The number of updates from which a worker is told to continue as new.
    #[must_use]
    pub fn updates_suggest(&self) -> u64 {
        (u64::from(self.updates) * UPDATES_SUGGEST_PERCENT).div_ceil(100)
    }

    /// The longest name of a new thing that outlives a run: a task queue, a schedule, a batch job, or a standalone activity or
    /// operation. It can be lowered but not raised, so that calls still reach all of them after a raised limit is taken back.
    #[must_use]
    pub fn lasting_id_length(&self) -> usize {
        ID_LENGTH_MAX.min(self.id_length as usize)
    }

    /// Whether any of these limits is above its default.
    #[must_use]
    pub fn is_any_raised(&self) -> bool {
        let default = Self::default();
        self.memo_size > default.memo_size
            || self.id_length > default.id_length
            || self.history_count > default.history_count
            || self.pending_activities > default.pending_activities
            || self.pending_children > default.pending_children
            || self.pending_signals > default.pending_signals
            || self.pending_cancels > default.pending_cancels
            || self.signals > default.signals
            || self.updates_in_flight > default.updates_in_flight
            || self.updates > default.updates
    }
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            blob_size: BLOB_SIZE_MAX as u64,
            transaction_size: 0,
            history_size: HISTORY_SIZE_MAX,
            history_count_suggest: HISTORY_COUNT_SUGGEST,
            history_size_suggest: HISTORY_SIZE_SUGGEST,
            priority_levels: PRIORITY_LEVELS,
            attribute_count: ATTRIBUTE_COUNT_MAX,
            attribute_size: ATTRIBUTE_SIZE_MAX,
            attributes_size: ATTRIBUTES_SIZE_MAX,
            summary_size: SUMMARY_SIZE_MAX,
            details_size: DETAILS_SIZE_MAX,
            batch_jobs: BATCH_JOBS_MAX,
            signal_backlinks_size: 0,
            task_timeout_ns: 0,
            operation_timeout_ns: 0,
            session_skips: 0,
            run: RunLimits::default(),
        }
    }
}

impl Limits {
    /// The limits in force at a feature level: those that the level cannot configure yet are reset.
    #[must_use]
    pub fn at_level(mut self, level: u32) -> Self {
        if level < features::CONFIGURED_RUN_LIMITS {
            self.run = RunLimits::default();
        }

        // 0 selects the built-in default.
        if level < features::CONFIGURED_DEFAULTS {
            self.task_timeout_ns = 0;
            self.operation_timeout_ns = 0;
            self.session_skips = 0;
        }
        if level >= features::LARGE_PAYLOADS {
            return self;
        }

        // Before that level, the blob size can only be lowered, and the other two sizes are fixed.
        let Self {
            blob_size,
            transaction_size,
            history_size,
            ..
        } = Self::default();
        Self {
            blob_size: self.blob_size.min(blob_size),
            transaction_size,
            history_size,
            ..self
        }
    }

    /// These limits with the sizes of the other ones where those are larger.
    #[must_use]
    pub fn or_larger(self, other: &Self) -> Self {
        Self {
            blob_size: self.blob_size.max(other.blob_size),
            transaction_size: self.transaction_size.max(other.transaction_size),
            history_size: self.history_size.max(other.history_size),
            ..self
        }
    }

    /// By how many bytes a blob may exceed the default.
    fn raised_by(&self) -> usize {
        self.blob_size
            .clamp(BLOB_SIZE_MAX as u64, BLOB_SIZE_CEILING as u64) as usize
            - BLOB_SIZE_MAX
    }

    /// Largest request that carries a payload. It has as much room beside the payload as by default.
    #[must_use]
    pub fn request_size_max(&self) -> usize {
        GRPC_MESSAGE_SIZE_MAX + self.raised_by()
    }

    /// Largest response of a worker that carries two payloads, as the request and the result of an update.
    #[must_use]
    pub fn worker_response_size_max(&self) -> usize {
        self.two_blobs().max(self.transaction_size_max())
    }

    /// Bytes of events that one completion of a workflow task may write.
    #[must_use]
    pub fn transaction_size_max(&self) -> usize {
        match self.transaction_size {
            0 => self.two_blobs(),
            set => set.min(TRANSACTION_SIZE_CEILING as u64) as usize,
        }
    }

    /// The size of a message with two blobs of the largest size. While the blob size is not raised, it is the default transaction size.
    fn two_blobs(&self) -> usize {
        match self.raised_by() {
            0 => TRANSACTION_SIZE_MAX,
            more => self.request_size_max() + BLOB_SIZE_MAX + more,
        }
    }

    /// Bytes of events buffered behind a started workflow task.
    #[must_use]
    pub fn buffered_bytes_max(&self) -> usize {
        BUFFERED_BYTES_MAX + self.raised_by()
    }
}

/// The namespaces that have limits of their own, by name. Clones share them.
#[derive(Clone, Debug, Default)]
pub struct NamespaceLimits(Arc<RwLock<ByName>>);

#[derive(Debug, Default)]
struct ByName {
    limits: BTreeMap<String, Limits>,
    largest: Option<Limits>,
}

impl NamespaceLimits {
    /// None for a namespace that has the server's limits.
    #[must_use]
    pub fn get(&self, namespace: &str) -> Option<Limits> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .limits
            .get(namespace)
            .copied()
    }

    /// The largest sizes that any of them has. None if no namespace has limits of its own.
    #[must_use]
    pub fn largest(&self) -> Option<Limits> {
        self.0
            .read()
            .unwrap_or_else(PoisonError::into_inner)
            .largest
    }

    /// Replaces all of them.
    pub fn set(&self, limits: BTreeMap<String, Limits>) {
        let largest = limits
            .values()
            .copied()
            .reduce(|one, other| one.or_larger(&other));
        *self.0.write().unwrap_or_else(PoisonError::into_inner) = ByName { limits, largest };
    }
}

/// Largest gRPC message accepted from a client, in bytes.
pub const GRPC_MESSAGE_SIZE_MAX: usize = 4 << 20;
/// Largest gRPC message of a method that needs no credentials, in bytes.
pub const ANONYMOUS_MESSAGE_SIZE_MAX: usize = 64 << 10;
/// Failures in one chain of causes. Protobuf libraries stop at 100 nested messages, and responses and SDKs add their own levels.
pub const FAILURE_DEPTH_MAX: usize = 64;
/// Messages inside each other in a request, not counting the causes of a failure.
pub const NESTING_MAX: usize = 32;
/// Elements of one repeated field or map in a request. An empty element takes two bytes on the wire and up to a kilobyte decoded.
pub const REPEATED_MAX: usize = 10_000;
/// The same for the commands of a workflow task, and the executions of a batch job.
pub const LONG_REPEATED_MAX: usize = 51_200;
/// Elements of all repeated fields and maps in a request together.
pub const REQUEST_ELEMENTS_MAX: usize = 200_000;
/// The same for JSON, whose elements take more memory on their way to protobuf.
pub const JSON_ELEMENTS_MAX: usize = 60_000;
/// Longest string field of a request that has no limit of its own, such as a filter or a reason, in bytes.
pub const STRING_SIZE_MAX: usize = 256 << 10;
/// `AND` and `OR` operators in a filter.
pub const FILTER_OPERATORS_MAX: usize = 5_000;
/// Largest namespace with its description, data, bad binaries and search attributes, in bytes.
pub const NAMESPACE_SIZE_MAX: usize = 256 << 10;
/// Cron lines, calendars and intervals of one schedule together, and backfills of one request.
pub const SCHEDULE_RULES_MAX: usize = 1_000;
/// Longest note with which a schedule is paused or unpaused, in bytes.
pub const PAUSE_NOTE_LENGTH_MAX: usize = 1_000;
/// Largest heartbeat of a worker, in bytes.
pub const WORKER_HEARTBEAT_SIZE_MAX: usize = 64 << 10;
/// Bytes after which a page of a list ends early, so that a client with gRPC's default limit can read it.
pub const LIST_PAGE_SIZE_MAX: Knob<usize> = Knob::new("lists: bytes of a page", 3 << 20, &[2_048]);
/// Largest row, in bytes. Splits, snapshots and backups must be able to carry each row in one piece.
pub const ROW_SIZE_MAX: usize = 58 << 20;
/// Largest payload, failure or other blob, in bytes.
pub const BLOB_SIZE_MAX: usize = 2 << 20;
/// The most that an operator can allow instead.
pub const BLOB_SIZE_CEILING: usize = 16 << 20;
/// Largest command of a workflow task, in bytes.
pub const COMMAND_SIZE_MAX: usize = 18 << 20;
/// Bytes of heartbeat details in the description of a run, beyond which those over [`BLOB_SIZE_MAX`] are left out.
pub const DESCRIBED_DETAILS_SIZE_MAX: usize = 32 << 20;
/// Largest memo, in bytes.
pub const MEMO_SIZE_MAX: usize = 2 << 20;
/// The most that an operator can allow instead.
pub const MEMO_SIZE_CEILING: u32 = 3 << 20;
/// Longest id or name, in bytes.
pub const ID_LENGTH_MAX: usize = 1_000;
/// The most that an operator can allow instead.
pub const ID_LENGTH_CEILING: u32 = 2_048;
/// Events of one run before the server terminates it.
pub const HISTORY_COUNT_MAX: i64 = 51_200;
/// The most that an operator can allow instead.
pub const HISTORY_COUNT_CEILING: u32 = 200_000;
/// Bytes of history of one run before the server terminates it.
pub const HISTORY_SIZE_MAX: i64 = 50 << 20;
/// The most that an operator can allow instead.
pub const HISTORY_SIZE_CEILING: i64 = 256 << 20;
/// Bytes of a history of the past that a workflow can go on from: it comes in one request, and is one entry of a log.
pub const IMPORT_SIZE_MAX: usize = 24 << 20;
/// The state of a migration, which is mostly names of task queues, in bytes.
pub const MIGRATION_SIZE_MAX: usize = 96 << 10;
/// Bytes of the JSON file of such a history.
pub const IMPORT_FILE_SIZE_MAX: usize = 128 << 20;
/// Bytes of events that one completion of a workflow task may write.
pub const TRANSACTION_SIZE_MAX: usize = 4 << 20;
/// The most that an operator can allow instead.
pub const TRANSACTION_SIZE_CEILING: usize = 34 << 20;
/// Events from which a worker is told to continue as new.
pub const HISTORY_COUNT_SUGGEST: i64 = 4_096;
/// Bytes of history from which a worker is told to continue as new.
pub const HISTORY_SIZE_SUGGEST: i64 = 4 << 20;
/// Events (rounded up to whole batches) in one page of history.
pub const HISTORY_PAGE_MAX: usize = 256;
/// Pending activities, children, external signals or external cancels of one run, each.
pub const PENDING_MAX: usize = 2_000;
/// The most that an operator can allow instead.
pub const PENDING_CEILING: u32 = 10_000;
/// A started task is not timed out sooner, however short its start-to-close or heartbeat timeout, in nanoseconds.
pub const ATTEMPT_TIME_MIN_NS: i64 = 1_000_000_000;
/// Priorities of tasks.
pub const PRIORITY_LEVELS: i32 = 5;
/// The most that an operator can set instead.
pub const PRIORITY_LEVELS_CEILING: i32 = 60;
const ATTRIBUTE_COUNT_MAX: u32 = 100;
const ATTRIBUTE_SIZE_MAX: u32 = 2 << 10;
const ATTRIBUTES_SIZE_MAX: u32 = 40 << 10;
const SUMMARY_SIZE_MAX: u32 = 400;
const DETAILS_SIZE_MAX: u32 = 20_000;
const BATCH_JOBS_MAX: u32 = 1;
/// Signals that one run accepts.
pub const SIGNALS_MAX: i64 = 10_000;
/// The most that an operator can allow instead.
pub const SIGNALS_CEILING: u32 = 50_000;
/// Events buffered behind a started workflow task.
pub const BUFFERED_EVENTS_MAX: usize = 100;
/// Bytes of events buffered behind a started workflow task.
pub const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// Updates of one run that are admitted and not completed.
pub const UPDATES_IN_FLIGHT_MAX: usize = 10;
/// The most that an operator can allow instead.
pub const UPDATES_IN_FLIGHT_CEILING: u32 = 1_000;
/// Bytes of the requests of a run's updates in flight.
pub const UPDATES_IN_FLIGHT_BYTES_MAX: usize = 20 << 20;
/// Updates that one run accepts in its life.
pub const UPDATES_MAX: usize = 2_000;
/// The most that an operator can allow instead.
pub const UPDATES_CEILING: u32 = 20_000;
/// The share of those from which a worker is told to continue as new, in percent.
pub const UPDATES_SUGGEST_PERCENT: u64 = 90;
/// Events that a worker may have seen with a speculative workflow task that is dropped, if it says that it can go back.
pub const SPECULATIVE_EVENTS_MAX: i64 = 10;

/// Pending Nexus operations of one run.
pub const NEXUS_OPERATIONS_MAX: u32 = 30;
/// The most that an operator can allow instead.
pub const NEXUS_OPERATIONS_CEILING: u32 = 2_000;
/// Nexus endpoints of a cluster. Every node has all of them in memory.
pub const NEXUS_ENDPOINTS_MAX: usize = 5_000;
/// Bytes of the keys and values of an operation's or a callback's header.
pub const NEXUS_HEADER_SIZE_MAX: usize = 8_192;
/// Longest token that a handler may give its operation, in bytes.
pub const NEXUS_TOKEN_SIZE_MAX: usize = 4_096;
/// Completion callbacks of one run.
pub const CALLBACKS_MAX: usize = 2_000;
/// Bytes of them together: the first event of the next run repeats all.
pub const CALLBACK_BYTES_MAX: usize = 2 << 20;
/// Completion callbacks of one standalone activity, and starts that attach something to it, each. They are part of its one row.
pub const ACTIVITY_CALLBACKS_MAX: usize = 100;
/// Links of one standalone activity.
pub const ACTIVITY_LINKS_MAX: usize = 200;
/// Task queues of a namespace that are limited or paused. Every shard has them in its copy of the namespace.
pub const LIMITED_QUEUES_MAX: usize = 500;
/// Attempts that run at once in a limited task queue, also if it only limits each key. A shard lists its own in one message.
pub const PERMITS_MAX: u32 = 50_000;
/// Workflow rules of a namespace.
pub const WORKFLOW_RULES_MAX: usize = 10;
/// Largest workflow rule, in bytes.
pub const WORKFLOW_RULE_SIZE_MAX: usize = 16 << 10;
/// Links of one event.
pub const LINKS_MAX: usize = 10;
/// Largest link, in bytes.
pub const LINK_SIZE_MAX: usize = 4_000;

// A memo fits into a request, and into a response that a client with gRPC's default limit can read.
const _: () = assert!((MEMO_SIZE_CEILING as usize) < GRPC_MESSAGE_SIZE_MAX);
// A link names a namespace and a workflow.
const _: () = assert!(ID_LENGTH_MAX + (ID_LENGTH_CEILING as usize) < LINK_SIZE_MAX);
// The longest history can be imported.
const _: () = assert!(HISTORY_COUNT_CEILING as usize <= REQUEST_ELEMENTS_MAX);
const _: () = assert!(BLOB_SIZE_MAX < GRPC_MESSAGE_SIZE_MAX);
const _: () = assert!(HISTORY_COUNT_SUGGEST < HISTORY_COUNT_MAX);
const _: () = assert!(HISTORY_SIZE_SUGGEST < HISTORY_SIZE_MAX);
const _: () = assert!(LIST_PAGE_SIZE_MAX.production() < GRPC_MESSAGE_SIZE_MAX);
// The first event of a run has what started it, and the last result and failure of the runs before it.
const _: () = assert!(
    IMPORT_SIZE_MAX + 2 * BLOB_SIZE_CEILING < ROW_SIZE_MAX && COMMAND_SIZE_MAX < IMPORT_SIZE_MAX
);
const _: () =
    assert!(COMMAND_SIZE_MAX == GRPC_MESSAGE_SIZE_MAX - BLOB_SIZE_MAX + BLOB_SIZE_CEILING);
const _: () = assert!(TRANSACTION_SIZE_CEILING == COMMAND_SIZE_MAX + BLOB_SIZE_CEILING);
const _: () = assert!(
    TRANSACTION_SIZE_MAX == GRPC_MESSAGE_SIZE_MAX && COMMAND_SIZE_MAX < UPDATES_IN_FLIGHT_BYTES_MAX
);
const _: () = assert!(LONG_REPEATED_MAX < JSON_ELEMENTS_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    /// In MiB.
    fn sizes(limits: Limits) -> [usize; 4] {
        let sizes = [
            limits.request_size_max(),
            limits.worker_response_size_max(),
            limits.transaction_size_max(),
            limits.buffered_bytes_max(),
        ];
        sizes.map(|size| size >> 20)
    }

    #[test]
    fn sizes_grow_with_the_blob_size_from_their_feature_level_on() {
        let default = Limits::default();
        let large = Limits {
            blob_size: 16 << 20,
            ..default
        };
        assert_eq!(
            [
                sizes(default),
                sizes(Limits {
                    blob_size: 1,
                    ..default
                })
            ],
            [[4, 4, 4, 2]; 2]
        );
        assert_eq!(
            sizes(large.at_level(features::LARGE_PAYLOADS)),
            [18, 34, 34, 16]
        );
        assert_eq!(
            sizes(Limits {
                transaction_size: 8 << 20,
                ..default
            }),
            [4, 8, 8, 2]
        );
        assert_eq!(
            sizes(Limits {
                transaction_size: 8 << 20,
                ..large
            }),
            [18, 34, 8, 16]
        );
        assert_eq!(
            Limits {
                transaction_size: 1,
                history_size: 1,
                ..large
            }
            .at_level(2),
            default
        );
    }
}
