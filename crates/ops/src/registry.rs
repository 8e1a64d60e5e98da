//! Metric registry: name, type, labels and help text of every metric. `docs/using/metrics.md` is generated from it, the
//! recorder takes buckets and help texts from it, and a test compares it with what a server exports.

/// A metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// As it is shown.
    pub name: &'static str,
    /// What it is, and in which unit.
    pub kind: Kind,
    /// Names of labels.
    pub labels: &'static [&'static str],
    /// When a server shows it.
    pub when: When,
    /// What it means.
    pub help: &'static str,
}

/// What a metric is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Only rises.
    Counter,
    /// As it is now.
    Gauge,
    /// A histogram of times, in seconds.
    Seconds,
    /// A histogram of sizes, in bytes.
    Sizes,
    /// A histogram of numbers of things.
    Counts,
}

/// When a metric is shown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// From the start.
    Always,
    /// From the first time on.
    Once,
    /// If there are other nodes.
    Cluster,
    /// From the first failure on.
    Fault,
    /// If the server has certificates.
    Certificates,
}

/// Whose name it is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Temporal's server has it, too.
    Temporal,
    /// Ours.
    Own,
    /// Of any process.
    Process,
}

const SECONDS: [f64; 19] = [
    0.0001, 0.000_25, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 25.0, 60.0,
    300.0,
];
const SIZES: [f64; 11] = [
    256.0,
    1_024.0,
    4_096.0,
    16_384.0,
    65_536.0,
    262_144.0,
    1_048_576.0,
    4_194_304.0,
    16_777_216.0,
    67_108_864.0,
    268_435_456.0,
];
const COUNTS: [f64; 13] = [1.0, 2.0, 5.0, 10.0, 20.0, 50.0, 100.0, 200.0, 500.0, 1_000.0, 5_000.0, 10_000.0, 50_000.0];

impl Kind {
    /// The upper bounds of a histogram's buckets.
    pub(crate) fn buckets(self) -> Option<&'static [f64]> {
        match self {
            Self::Counter | Self::Gauge => None,
            Self::Seconds => Some(&SECONDS),
            Self::Sizes => Some(&SIZES),
            Self::Counts => Some(&COUNTS),
        }
    }

    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Seconds => "histogram, seconds",
            Self::Sizes => "histogram, bytes",
            Self::Counts => "histogram",
        }
    }
}

impl When {
    pub(crate) fn words(self) -> &'static str {
        match self {
            Self::Always => "always",
            Self::Once => "when it happens",
            Self::Cluster => "in a cluster",
            Self::Fault => "when something fails",
            Self::Certificates => "with TLS",
        }
    }
}

impl Metric {
    /// Whose name it is.
    #[must_use]
    pub fn origin(&self) -> Origin {
        match self.name {
            name if name.starts_with("mainstay_") => Origin::Own,
            name if name.starts_with("process_") => Origin::Process,
            _ => Origin::Temporal,
        }
    }
}

const fn metric(
    name: &'static str,
    kind: Kind,
    labels: &'static [&'static str],
    when: When,
    help: &'static str,
) -> Metric {
    Metric { name, kind, labels, when, help }
}

const SERVICE: &[&str] = &["operation", "service_name", "namespace"];
const STORE: &[&str] = &["operation", "service_name"];
const TASK: &[&str] = &["operation", "service_name"];
const QUEUE: &[&str] = &["operation", "service_name", "namespace", "taskqueue", "task_type", "partition"];
const CLOSED: &[&str] = &["operation", "service_name", "namespace", "workflowType"];
const NAMESPACE: &[&str] = &["service_name", "namespace"];
const CALL: &[&str] = &["service_name", "namespace", "destination", "method", "outcome"];
const NAME: &[&str] = &["service_name"];
const GROUP: &[&str] = &["group"];
const ROCKS: &[&str] = &["store"];

/// All of them.
pub const METRICS: &[Metric] = &[
    metric(
        "service_requests",
        Kind::Counter,
        SERVICE,
        When::Always,
        "Requests: from clients and workers (frontend), commands at a shard leader (history), tasks added to queues (matching).",
    ),
    metric(
        "service_latency",
        Kind::Seconds,
        SERVICE,
        When::Always,
        "Request latency, including the wait of long polls.",
    ),
    metric("service_pending_requests", Kind::Gauge, SERVICE, When::Always, "Requests in flight."),
    metric("service_errors", Kind::Counter, SERVICE, When::Fault, "Requests that failed with a server-side error."),
    metric(
        "service_error_with_type",
        Kind::Counter,
        &["operation", "service_name", "namespace", "error_type"],
        When::Once,
        "Requests that were rejected or failed, by error type.",
    ),
    metric("service_errors_invalid_argument", Kind::Counter, SERVICE, When::Once, "Requests rejected as invalid."),
    metric(
        "service_errors_entity_not_found",
        Kind::Counter,
        SERVICE,
        When::Once,
        "Requests for something that does not exist.",
    ),
    metric(
        "service_errors_execution_already_started",
        Kind::Counter,
        SERVICE,
        When::Once,
        "Starts rejected because the workflow ID is in use.",
    ),
    metric(
        "service_errors_resource_exhausted",
        Kind::Counter,
        &["operation", "service_name", "namespace", "resource_exhausted_cause"],
        When::Fault,
        "Requests rejected by a rate limit, load shedding or another resource limit.",
    ),
    metric(
        "service_errors_context_timeout",
        Kind::Counter,
        SERVICE,
        When::Fault,
        "Requests that exceeded the caller's deadline.",
    ),
    metric("service_errors_context_canceled", Kind::Counter, SERVICE, When::Fault, "Requests cancelled by the caller."),
    metric(
        "service_errors_unauthorized",
        Kind::Counter,
        SERVICE,
        When::Once,
        "Requests rejected with PERMISSION_DENIED because the caller is not authorized or the feature is disabled. Requests that fail authentication are counted with the namespace `_unknown_`.",
    ),
    metric(
        "action",
        Kind::Counter,
        &["action_type", "namespace", "service_name"],
        When::Once,
        "Actions as Temporal counts them: requests that change or query a workflow or schedule, and workflow commands.",
    ),
    metric(
        "command",
        Kind::Counter,
        &["commandType", "operation", "service_name"],
        When::Once,
        "Commands in completed workflow tasks.",
    ),
    metric(
        "client_requests",
        Kind::Counter,
        &["operation", "service_role", "service_name"],
        When::Cluster,
        "Requests to other nodes.",
    ),
    metric(
        "client_errors",
        Kind::Counter,
        &["operation", "service_role", "service_name"],
        When::Cluster,
        "Requests to other nodes that got no response.",
    ),
    metric(
        "client_latency",
        Kind::Seconds,
        &["operation", "service_role", "service_name"],
        When::Cluster,
        "Latency of requests to other nodes.",
    ),
    metric(
        "persistence_requests",
        Kind::Counter,
        STORE,
        When::Always,
        "Durable writes (one Raft log entry each) and reads of workflows and other entities.",
    ),
    metric(
        "persistence_latency",
        Kind::Seconds,
        STORE,
        When::Always,
        "Latency of durable writes and reads. A write counts until it is replicated, synced and applied.",
    ),
    metric("persistence_errors", Kind::Counter, STORE, When::Always, "Durable writes and reads that failed."),
    metric("visibility_persistence_requests", Kind::Counter, STORE, When::Always, "Workflow list and count requests."),
    metric("visibility_persistence_latency", Kind::Seconds, STORE, When::Always, "Latency of list and count requests."),
    metric(
        "visibility_persistence_errors",
        Kind::Counter,
        STORE,
        When::Always,
        "List and count requests that failed or were rejected.",
    ),
    metric("workflow_success", Kind::Counter, CLOSED, When::Once, "Runs that completed."),
    metric("workflow_failed", Kind::Counter, CLOSED, When::Once, "Runs that failed."),
    metric("workflow_timeout", Kind::Counter, CLOSED, When::Once, "Runs that timed out."),
    metric("workflow_terminate", Kind::Counter, CLOSED, When::Once, "Runs that were terminated."),
    metric("workflow_cancel", Kind::Counter, CLOSED, When::Once, "Runs that were cancelled."),
    metric("workflow_continued_as_new", Kind::Counter, CLOSED, When::Once, "Runs that continued as new."),
    metric(
        "workflow_schedule_to_close_latency",
        Kind::Seconds,
        CLOSED,
        When::Once,
        "Time from a run's start to its close.",
    ),
    metric(
        "state_transition_count",
        Kind::Counts,
        NAMESPACE,
        When::Once,
        "State transitions of runs. Each is recorded as 1, so the sum and the count both give their number.",
    ),
    metric("history_count", Kind::Counts, NAMESPACE, When::Once, "History length of a run at its close, in events."),
    metric("history_size", Kind::Sizes, NAMESPACE, When::Once, "History size of a run at its close."),
    metric(
        "schedule_to_start_timeout",
        Kind::Counter,
        &["operation", "namespace", "service_name"],
        When::Once,
        "Activity attempts and workflow tasks that no worker picked up in time.",
    ),
    metric(
        "start_to_close_timeout",
        Kind::Counter,
        &["operation", "namespace", "service_name"],
        When::Once,
        "Activity attempts and workflow tasks that a worker did not finish in time.",
    ),
    metric(
        "schedule_to_close_timeout",
        Kind::Counter,
        &["operation", "namespace", "service_name"],
        When::Once,
        "Activities that did not finish in time, counting all retries.",
    ),
    metric(
        "heartbeat_timeout",
        Kind::Counter,
        &["operation", "namespace", "service_name"],
        When::Once,
        "Activity attempts that missed their heartbeat timeout.",
    ),
    metric(
        "task_requests",
        Kind::Counter,
        TASK,
        When::Once,
        "Background tasks run by shard leaders: timers fired (TimerActiveTask...) and messages delivered (TransferActiveTask...).",
    ),
    metric("task_errors", Kind::Counter, TASK, When::Once, "Failed attempts of background tasks; each is retried."),
    metric("task_attempt", Kind::Counts, TASK, When::Once, "Attempts per background task."),
    metric("task_latency", Kind::Seconds, TASK, When::Once, "Latency of a background task, over all its attempts."),
    metric("task_latency_processing", Kind::Seconds, TASK, When::Once, "Latency of one attempt of a background task."),
    metric(
        "task_latency_queue",
        Kind::Seconds,
        TASK,
        When::Once,
        "Delay from a timer's due time until it was processed.",
    ),
    metric(
        "syncmatch_latency",
        Kind::Seconds,
        QUEUE,
        When::Once,
        "Time from task creation to dispatch, when a poller was already waiting.",
    ),
    metric(
        "asyncmatch_latency",
        Kind::Seconds,
        QUEUE,
        When::Once,
        "Time from task creation to dispatch, when the task had to wait for a poller.",
    ),
    metric(
        "task_dispatch_latency",
        Kind::Seconds,
        QUEUE,
        When::Once,
        "Time from task creation to dispatch, for all tasks.",
    ),
    metric("poll_success", Kind::Counter, QUEUE, When::Once, "Polls that returned a task."),
    metric(
        "poll_success_sync",
        Kind::Counter,
        QUEUE,
        When::Once,
        "Polls that were already waiting when their task was created.",
    ),
    metric("poll_timeouts", Kind::Counter, QUEUE, When::Once, "Polls that ended without a task."),
    metric("no_poller_tasks", Kind::Counter, QUEUE, When::Once, "Tasks added to a task queue with no recent poller."),
    metric(
        "approximate_backlog_count",
        Kind::Gauge,
        QUEUE,
        When::Once,
        "Task queue backlog: tasks waiting for a poller.",
    ),
    metric("approximate_backlog_age_seconds", Kind::Gauge, QUEUE, When::Once, "Age of the oldest task in the backlog."),
    metric("loaded_task_queue_count", Kind::Gauge, NAME, When::Always, "Task queues in memory."),
    metric("nexus_outbound_requests", Kind::Counter, CALL, When::Once, "Attempts to start or cancel Nexus operations."),
    metric("nexus_outbound_latency", Kind::Seconds, CALL, When::Once, "Duration of those attempts."),
    metric("callback_outbound_requests", Kind::Counter, CALL, When::Once, "Attempts to deliver completion callbacks."),
    metric("callback_outbound_latency", Kind::Seconds, CALL, When::Once, "Duration of those attempts."),
    metric("schedule_action_success", Kind::Counter, NAMESPACE, When::Once, "Workflows started by schedules."),
    metric(
        "schedule_action_errors",
        Kind::Counter,
        NAMESPACE,
        When::Once,
        "Scheduled starts rejected because the workflow ID is in use.",
    ),
    metric(
        "schedule_action_delay",
        Kind::Seconds,
        NAMESPACE,
        When::Once,
        "Delay from the scheduled time until the workflow started.",
    ),
    metric(
        "schedule_missed_catchup_window",
        Kind::Counter,
        NAMESPACE,
        When::Once,
        "Scheduled actions skipped because they were older than the catch-up window.",
    ),
    metric(
        "schedule_buffer_overruns",
        Kind::Counter,
        NAMESPACE,
        When::Once,
        "Scheduled actions dropped because the schedule's buffer was full.",
    ),
    metric("numshards_gauge", Kind::Gauge, NAME, When::Always, "Shards that this node leads."),
    metric(
        "sharditem_created_count",
        Kind::Counter,
        NAME,
        When::Always,
        "Times this node became the leader of a shard or the metadata group.",
    ),
    metric(
        "sharditem_removed_count",
        Kind::Counter,
        NAME,
        When::Always,
        "Times this node stopped leading a shard or the metadata group.",
    ),
    metric("membership_changed_count", Kind::Counter, NAME, When::Always, "Cluster membership changes."),
    metric("restarts", Kind::Counter, NAME, When::Always, "Set to 1 when the process starts."),
    metric(
        "build_information",
        Kind::Gauge,
        &["build_version", "server_version"],
        When::Always,
        "Always 1; the labels give the versions.",
    ),
    metric("memory_allocated", Kind::Gauge, &[], When::Always, "Resident memory (RSS), in bytes."),
    metric("memory_heap", Kind::Gauge, &[], When::Always, "Resident anonymous memory, in bytes."),
    metric("memory_heapinuse", Kind::Gauge, &[], When::Always, "The same as `memory_heap`."),
    metric("memory_stack", Kind::Gauge, &[], When::Always, "Size of the main thread's stack, in bytes."),
    metric("num_goroutines", Kind::Gauge, &[], When::Always, "Tasks in the async runtime."),
    metric("mainstay_raft_term", Kind::Gauge, GROUP, When::Always, "The group's current Raft term."),
    metric(
        "mainstay_raft_leader",
        Kind::Gauge,
        GROUP,
        When::Always,
        "1 if this node leads the group and has applied all entries committed before its election.",
    ),
    metric(
        "mainstay_raft_has_leader",
        Kind::Gauge,
        GROUP,
        When::Always,
        "1 if the group can commit and be read through this node, as /readyz judges it.",
    ),
    metric("mainstay_raft_last_log_index", Kind::Gauge, GROUP, When::Always, "Index of the last log entry."),
    metric(
        "mainstay_raft_commit_index",
        Kind::Gauge,
        GROUP,
        When::Always,
        "Index of the last entry known to be committed.",
    ),
    metric("mainstay_raft_applied_index", Kind::Gauge, GROUP, When::Always, "Index of the last applied entry."),
    metric("mainstay_raft_lag_entries", Kind::Gauge, GROUP, When::Always, "Apply lag: log entries not yet applied."),
    metric("mainstay_raft_snapshot_index", Kind::Gauge, GROUP, When::Always, "Applied index of the last snapshot."),
    metric(
        "mainstay_raft_purged_index",
        Kind::Gauge,
        GROUP,
        When::Always,
        "Index of the last entry purged from the log.",
    ),
    metric("mainstay_raft_pending_proposals", Kind::Gauge, GROUP, When::Always, "Proposals in flight."),
    metric(
        "mainstay_admission_waiting",
        Kind::Gauge,
        &[],
        When::Always,
        "Starts, signals, lists and other new work queued by admission control because the server is overloaded.",
    ),
    metric(
        "mainstay_apply_failures_total",
        Kind::Counter,
        &[],
        When::Always,
        "Log entries that failed to apply on this node and were discarded. Each is a bug; the server log has the cause.",
    ),
    metric(
        "mainstay_retention_delay_seconds",
        Kind::Gauge,
        &[],
        When::Always,
        "How far deletion by age lags the time in the log. Above 0 after downtime of a single server, or after a wrong clock.",
    ),
    metric(
        "mainstay_workflows_set_aside",
        Kind::Gauge,
        &[],
        When::Always,
        "Workflows set aside (quarantined) because the server keeps failing to process them, in the shards this node leads.",
    ),
    metric(
        "mainstay_admission_window",
        Kind::Gauge,
        &[],
        When::Always,
        "Adaptive concurrency limit for new work, in commands. A value below 256 means that the server is busy.",
    ),
    metric(
        "mainstay_admission_wait_seconds",
        Kind::Seconds,
        &[],
        When::Fault,
        "Time in the admission queue, for requests that had to wait and were then admitted.",
    ),
    metric(
        "mainstay_admission_refused_total",
        Kind::Counter,
        &["namespace", "reason"],
        When::Fault,
        "Requests rejected by load shedding, because they timed out in the queue (`waited`) or it was full (`full`).",
    ),
    metric("mainstay_raft_proposals_total", Kind::Counter, &[], When::Always, "Raft proposals made by this node."),
    metric("mainstay_raft_proposed_bytes_total", Kind::Counter, &[], When::Always, "Bytes proposed by this node."),
    metric(
        "mainstay_raft_proposal_latency_seconds",
        Kind::Seconds,
        &[],
        When::Always,
        "Time from a proposal until it is replicated, synced and applied.",
    ),
    metric(
        "mainstay_raft_proposal_errors_total",
        Kind::Counter,
        &["reason"],
        When::Fault,
        "Proposals that failed, or whose outcome is unknown.",
    ),
    metric(
        "mainstay_raft_divergences_total",
        Kind::Counter,
        &[],
        When::Always,
        "Appends that a follower refused because it has committed other entries. Above 0, acknowledged writes were lost.",
    ),
    metric(
        "mainstay_raft_elections_total",
        Kind::Counter,
        &[],
        When::Always,
        "Leader changes seen by this node, including failovers.",
    ),
    metric(
        "mainstay_log_fsyncs_total",
        Kind::Counter,
        &[],
        When::Always,
        "Fsyncs of the Raft log, one per batch of operations.",
    ),
    metric(
        "mainstay_log_operations_total",
        Kind::Counter,
        &[],
        When::Always,
        "Raft log operations: appends, votes, truncations and purges.",
    ),
    metric("mainstay_log_written_bytes_total", Kind::Counter, &[], When::Always, "Bytes written to the Raft log."),
    metric("mainstay_log_batch_operations", Kind::Counts, &[], When::Always, "Operations per log batch."),
    metric("mainstay_log_batch_bytes", Kind::Sizes, &[], When::Always, "Size of a log batch."),
    metric(
        "mainstay_log_sync_latency_seconds",
        Kind::Seconds,
        &[],
        When::Always,
        "Disk latency: time to write and fsync a log batch.",
    ),
    metric("mainstay_apply_entries_total", Kind::Counter, &[], When::Always, "Log entries applied."),
    metric("mainstay_apply_batch_entries", Kind::Counts, &[], When::Always, "Entries per apply batch."),
    metric("mainstay_apply_latency_seconds", Kind::Seconds, &[], When::Always, "Time to apply a batch."),
    metric(
        "mainstay_state_row_changes_total",
        Kind::Counter,
        &[],
        When::Always,
        "Puts and deletes written to the state store.",
    ),
    metric(
        "mainstay_peer_sent_frames_total",
        Kind::Counter,
        &[],
        When::Cluster,
        "Frames sent to other nodes: calls, responses and pings.",
    ),
    metric(
        "mainstay_peer_writes_total",
        Kind::Counter,
        &[],
        When::Cluster,
        "Writes to the connections to other nodes. One write holds one or more frames.",
    ),
    metric(
        "mainstay_peer_sent_bytes_total",
        Kind::Counter,
        &[],
        When::Cluster,
        "Bytes sent to other nodes, without the overhead of TLS and TCP.",
    ),
    metric(
        "mainstay_cluster_members_alive",
        Kind::Gauge,
        &[],
        When::Always,
        "Cluster members that the metadata group records as alive.",
    ),
    metric(
        "mainstay_cluster_epoch",
        Kind::Gauge,
        &[],
        When::Always,
        "Membership epoch; it increases with each membership change.",
    ),
    metric(
        "mainstay_last_backup_timestamp_seconds",
        Kind::Gauge,
        &[],
        When::Always,
        "Unix time of the restore point of the cluster's last complete backup; 0 if there is none.",
    ),
    metric(
        "mainstay_archive_timestamp_seconds",
        Kind::Gauge,
        &[],
        When::Always,
        "Unix time up to which the archive (continuous backup) is complete; 0 if there is none or another node writes it.",
    ),
    metric("mainstay_namespaces", Kind::Gauge, &[], When::Always, "Number of namespaces."),
    metric("mainstay_matching_tasks", Kind::Gauge, &[], When::Always, "Tasks waiting in this node's task queues."),
    metric("mainstay_matching_pollers", Kind::Gauge, &[], When::Always, "Polls waiting on this node's task queues."),
    metric(
        "mainstay_task_queue_running",
        Kind::Gauge,
        &["namespace", "taskqueue"],
        When::Once,
        "Activities that run in a task queue with a concurrency limit. The node that owns the queue reports it; other nodes report 0 or nothing.",
    ),
    metric(
        "mainstay_task_queue_running_limit",
        Kind::Gauge,
        &["namespace", "taskqueue"],
        When::Once,
        "How many may run; 0 if only fairness keys are limited.",
    ),
    metric(
        "mainstay_task_queue_full_keys",
        Kind::Gauge,
        &["namespace", "taskqueue"],
        When::Once,
        "Fairness keys of such a queue that are at their limit.",
    ),
    metric(
        "mainstay_task_queue_paused",
        Kind::Gauge,
        &["namespace", "taskqueue"],
        When::Once,
        "1 while a task queue is paused.",
    ),
    metric("mainstay_disk_used_bytes", Kind::Gauge, &[], When::Always, "Disk space used by the log and state stores."),
    metric(
        "mainstay_disk_room_bytes",
        Kind::Gauge,
        &[],
        When::Always,
        "Disk space still available to the stores. At 0 or below, new work is rejected.",
    ),
    metric(
        "mainstay_state_unflushed_bytes",
        Kind::Gauge,
        &[],
        When::Always,
        "Bytes applied since the last flush, which would be replayed after a crash.",
    ),
    metric("mainstay_rocksdb_live_data_bytes", Kind::Gauge, ROCKS, When::Always, "Estimated size of live data."),
    metric("mainstay_rocksdb_sst_bytes", Kind::Gauge, ROCKS, When::Always, "Size of SST files."),
    metric("mainstay_rocksdb_memtable_bytes", Kind::Gauge, ROCKS, When::Always, "Size of memtables."),
    metric("mainstay_rocksdb_block_cache_bytes", Kind::Gauge, ROCKS, When::Always, "Block cache usage."),
    metric(
        "mainstay_rocksdb_block_cache_pinned_bytes",
        Kind::Gauge,
        ROCKS,
        When::Always,
        "Block cache entries that are pinned and cannot be evicted.",
    ),
    metric("mainstay_rocksdb_block_cache_capacity_bytes", Kind::Gauge, ROCKS, When::Always, "Block cache capacity."),
    metric(
        "mainstay_rocksdb_table_readers_bytes",
        Kind::Gauge,
        ROCKS,
        When::Always,
        "Memory used by open SST files, outside the block cache.",
    ),
    metric(
        "mainstay_rocksdb_pending_compaction_bytes",
        Kind::Gauge,
        ROCKS,
        When::Always,
        "Estimated bytes that compaction still has to rewrite.",
    ),
    metric("mainstay_rocksdb_estimated_keys", Kind::Gauge, ROCKS, When::Always, "Estimated number of keys."),
    metric(
        "mainstay_rocksdb_l0_files",
        Kind::Gauge,
        ROCKS,
        When::Always,
        "SST files in level 0. Too many slow down writes.",
    ),
    metric("mainstay_rocksdb_running_compactions", Kind::Gauge, ROCKS, When::Always, "Compactions in progress."),
    metric("mainstay_rocksdb_running_flushes", Kind::Gauge, ROCKS, When::Always, "Flushes in progress."),
    metric(
        "mainstay_rocksdb_write_stopped",
        Kind::Gauge,
        ROCKS,
        When::Always,
        "1 during a write stall, while writes wait for compaction.",
    ),
    metric(
        "mainstay_rocksdb_delayed_write_rate_bytes",
        Kind::Gauge,
        ROCKS,
        When::Always,
        "Bytes per second to which writes are throttled; 0 if they are not.",
    ),
    metric(
        "mainstay_rocksdb_background_errors",
        Kind::Gauge,
        ROCKS,
        When::Always,
        "Errors in RocksDB's background work.",
    ),
    metric("process_start_time_seconds", Kind::Gauge, &[], When::Always, "Unix time at which the process started."),
    metric("process_cpu_seconds_total", Kind::Gauge, &[], When::Always, "CPU time of all threads."),
    metric("process_resident_memory_bytes", Kind::Gauge, &[], When::Always, "Resident memory (RSS)."),
    metric(
        "mainstay_certificate_seconds_left",
        Kind::Gauge,
        &["certificate"],
        When::Certificates,
        "Seconds until a TLS certificate of this server expires: `node`, `client-ca`, `peer` or `peer-ca`.",
    ),
    metric(
        "mainstay_certificate_lifetime_seconds",
        Kind::Gauge,
        &["certificate"],
        When::Certificates,
        "Length of the validity period of that certificate; in a chain, of the one that expires first.",
    ),
    metric("certificates_expiring", Kind::Gauge, &[], When::Certificates, "Certificates that expire within 30 days."),
    metric("certificates_expired", Kind::Gauge, &[], When::Certificates, "Certificates that have expired."),
    metric("process_open_fds", Kind::Gauge, &[], When::Always, "Open file descriptors."),
    metric("process_max_fds", Kind::Gauge, &[], When::Always, "Limit on open file descriptors."),
    metric("process_threads", Kind::Gauge, &[], When::Always, "Number of OS threads."),
];

/// Families of Temporal's server that do not exist here, and why.
pub(crate) const ABSENT: &[(&str, &str)] = &[
    (
        "cache_requests, cache_miss, cache_errors, cache_latency",
        "There is no mutable state cache. Rows are read from the store; see `mainstay_rocksdb_block_cache_bytes`",
    ),
    (
        "lock_latency, lock_requests, acquire_lock_failed",
        "Workflows are not locked: a shard applies its log entries sequentially",
    ),
    (
        "service_latency_nouserlatency, service_latency_userlatency",
        "Without workflow locks they would equal `service_latency` and 0",
    ),
    (
        "shard_closed_count, acquire_shards_count, acquire_shards_latency",
        "Shard leaders are elected; see `sharditem_created_count` and `mainstay_raft_elections_total`",
    ),
    ("memory_num_gc, memory_gc_pause_ms", "There is no garbage collector"),
    (
        "lease_requests, lease_failures, forwarded, local_to_*_matches, remote_to_*_matches",
        "A task queue has one owner and no partitions",
    ),
    (
        "nexus_requests, nexus_latency, nexus_completion_*, nexus_operation_*",
        "See `service_requests` of `DispatchNexusTask` and `CompleteNexusOperation`, and `nexus_outbound_requests`",
    ),
    ("replication_*, archiver_*", "Multi-cluster replication and Archival are unsupported"),
];
