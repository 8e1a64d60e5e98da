//! Every limit that a client can meet, with Temporal's default values and their relations checked at compile time.

/// The limits that an operator can change. They are carried as one value, so that a further one is added here, where it is read from the
/// configuration, and where log entries hold it (`mainstay_api::log::Entry::limits`).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// Largest payload, failure or other blob, in bytes.
    pub blob_size: u64,
    /// Events from which a worker is told to continue as new.
    pub history_count_suggest: i64,
    /// Bytes of history from which a worker is told to continue as new.
    pub history_size_suggest: i64,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            blob_size: BLOB_SIZE_MAX as u64,
            history_count_suggest: HISTORY_COUNT_SUGGEST,
            history_size_suggest: HISTORY_SIZE_SUGGEST,
        }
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
/// The same for the commands of a workflow task, the executions of a batch job, and the events of an import.
pub const LONG_REPEATED_MAX: usize = HISTORY_COUNT_MAX as usize;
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
/// Largest heartbeat of a worker, in bytes.
pub const WORKER_HEARTBEAT_SIZE_MAX: usize = 64 << 10;
/// Bytes after which a page of a list ends early, so that a client with gRPC's default limit can read it.
pub const LIST_PAGE_SIZE_MAX: usize = 3 << 20;
/// Largest row, in bytes. Splits, snapshots and backups must be able to carry each row in one piece.
pub const ROW_SIZE_MAX: usize = 28 << 20;
/// Largest payload, failure or other blob, in bytes.
pub const BLOB_SIZE_MAX: usize = 2 << 20;
/// Largest memo, in bytes.
pub const MEMO_SIZE_MAX: usize = 2 << 20;
/// Longest id or name, in characters.
pub const ID_LENGTH_MAX: usize = 1_000;
/// Events of one run before the server terminates it.
pub const HISTORY_COUNT_MAX: i64 = 51_200;
/// Bytes of history of one run before the server terminates it.
pub const HISTORY_SIZE_MAX: i64 = 50 << 20;
/// Bytes of a history of the past that a workflow can go on from: it comes in one request, and is one entry of a log.
pub const IMPORT_SIZE_MAX: usize = 24 << 20;
/// Bytes of the JSON file of such a history.
pub const IMPORT_FILE_SIZE_MAX: usize = 128 << 20;
/// Bytes of events that one completion of a workflow task may write.
pub const TRANSACTION_SIZE_MAX: usize = 4 << 20;
/// Events from which a worker is told to continue as new.
pub const HISTORY_COUNT_SUGGEST: i64 = 4_096;
/// Bytes of history from which a worker is told to continue as new.
pub const HISTORY_SIZE_SUGGEST: i64 = 4 << 20;
/// Events (rounded up to whole batches) in one page of history.
pub const HISTORY_PAGE_MAX: usize = 256;
/// Pending activities, children, external signals or external cancels of one run, each.
pub const PENDING_MAX: usize = 2_000;
/// Signals that one run accepts.
pub const SIGNALS_MAX: i64 = 10_000;
/// Events buffered behind a started workflow task.
pub const BUFFERED_EVENTS_MAX: usize = 100;
/// Bytes of events buffered behind a started workflow task.
pub const BUFFERED_BYTES_MAX: usize = 2 << 20;
/// Updates of one run that are admitted and not completed.
pub const UPDATES_IN_FLIGHT_MAX: usize = 10;
/// Bytes of the requests of a run's updates in flight.
pub const UPDATES_IN_FLIGHT_BYTES_MAX: usize = 20 << 20;
/// Updates that one run accepts in its life.
pub const UPDATES_MAX: usize = 2_000;
/// Updates from which a worker is told to continue as new.
pub const UPDATES_SUGGEST: usize = 1_800;
/// Events that a worker may have seen with a speculative workflow task that is dropped, if it says that it can go back.
pub const SPECULATIVE_EVENTS_MAX: i64 = 10;

const _: () = assert!(UPDATES_SUGGEST < UPDATES_MAX);
const _: () = assert!(BLOB_SIZE_MAX < GRPC_MESSAGE_SIZE_MAX);
const _: () = assert!(HISTORY_COUNT_SUGGEST < HISTORY_COUNT_MAX);
const _: () = assert!(HISTORY_SIZE_SUGGEST < HISTORY_SIZE_MAX);
const _: () = assert!(LIST_PAGE_SIZE_MAX < GRPC_MESSAGE_SIZE_MAX);
const _: () = assert!(IMPORT_SIZE_MAX < ROW_SIZE_MAX);
const _: () = assert!(LONG_REPEATED_MAX < JSON_ELEMENTS_MAX);
