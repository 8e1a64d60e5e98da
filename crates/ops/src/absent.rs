//! The metrics of Temporal's server that do not exist here, and what to use instead.
//!
//! The tests compare them and the registry with `temporal-metrics.txt`, the names that published alerts and dashboards use.

/// Metrics that are absent for one reason.
pub(crate) struct Absent {
    /// Their names, separated by spaces. A `*` stands for any text.
    pub(crate) names: &'static str,
    pub(crate) reason: &'static str,
    pub(crate) instead: &'static str,
}

const fn absent(names: &'static str, reason: &'static str, instead: &'static str) -> Absent {
    Absent {
        names,
        reason,
        instead,
    }
}

/// All absent metrics, in the order of the documentation.
pub(crate) const ABSENT: &[Absent] = &[
    absent(
        "cache_requests cache_miss cache_errors cache_latency stale_mutable_state condition_failed_errors",
        "There is no cache of mutable state, and no conditional write.",
        "`mainstay_rocksdb_block_cache_bytes`, `mainstay_leader_cache_mismatches_total`",
    ),
    absent(
        "lock_latency lock_requests acquire_lock_failed semaphore_latency task_errors_workflow_busy",
        "Workflows and shards are not locked: a shard applies its log entries sequentially.",
        "`mainstay_raft_proposal_latency_seconds`, `mainstay_admission_waiting`",
    ),
    absent(
        "service_latency_nouserlatency service_latency_userlatency",
        "Without workflow locks they would equal `service_latency` and 0.",
        "`service_latency`",
    ),
    absent(
        "acquire_shards_count acquire_shards_latency sharditem_acquisition_latency",
        "Shard leaders are elected.",
        "`mainstay_raft_elections_total`, `mainstay_raft_has_leader`",
    ),
    absent(
        "dd_current_suspected_deadlocks dd_suspected_deadlocks",
        "A node that hangs gives up its shards, and is not [ready](#health-probes).",
        "`mainstay_raft_has_leader`, `mainstay_raft_lag_entries`",
    ),
    absent(
        "service_panics",
        "A panic discards a log entry, fails one request, or ends the process. The server's log has each.",
        "`mainstay_apply_failures_total`, `process_start_time_seconds`",
    ),
    absent(
        "persistence_sql_* persistence_session_refresh_*",
        "There is no database server.",
        "`mainstay_log_sync_latency_seconds`, `mainstay_rocksdb_write_stopped`",
    ),
    absent(
        "elasticsearch_* add_search_attributes_*",
        "The rows that lists read are written with their workflow, and a new search attribute changes no schema.",
        "`visibility_persistence_latency`, `persistence_errors`",
    ),
    absent(
        "visibility_persistence_condition_failed visibility_persistence_internal visibility_persistence_invalid_argument \
         visibility_persistence_not_found visibility_persistence_resource_exhausted visibility_persistence_timeout \
         visibility_persistence_unavailable",
        "The errors of lists are told apart at the API.",
        "`service_error_with_type` of `ListWorkflowExecutions`",
    ),
    absent(
        "task_latency_load task_latency_schedule queue_latency_schedule shardinfo_immediate_queue_lag",
        "Background tasks pass no queues and no scheduler.",
        "`task_latency_queue` for timers, `task_latency` and `task_errors` for messages",
    ),
    absent(
        "task_errors_discarded task_errors_limit_exceeded_counter task_errors_throttled schedule_rate_limited",
        "Background tasks and the actions of schedules are never dropped for a rate limit.",
        "`task_errors`, `schedule_action_delay`, `mainstay_workflows_set_aside`",
    ),
    absent(
        "lease_requests lease_failures forwarded local_to_*_matches remote_to_*_matches task_write_throttle_count",
        "A task queue has one owner and no partitions, and writes nothing.",
        "`poll_success`, `poll_success_sync`",
    ),
    absent(
        "sync_throttle_count buffer_throttle_count",
        "A task that a rate limit holds back waits in the backlog. `DescribeTaskQueue` says whether a queue is limited.",
        "`approximate_backlog_count`, `approximate_backlog_age_seconds`",
    ),
    absent(
        "tasks_expired",
        "A task leaves its queue when its timeout is recorded.",
        "`schedule_to_start_timeout`",
    ),
    absent(
        "*_command empty_completion_commands multiple_completion_commands",
        "Temporal has replaced the counters of single commands by `command`. A bad sequence of commands is refused.",
        "`command` by `commandType`, `service_errors_invalid_argument`",
    ),
    absent(
        "event_blob_size memo_size search_attributes_size mutable_state_size persisted_mutable_state_size blob_size_error",
        "Single payloads are checked against their [limits](limits.md), and not measured.",
        "`history_size`, `mainstay_log_batch_bytes`; for refusals `service_errors_invalid_argument` and `failed_workflow_tasks`",
    ),
    absent(
        "service_authorization_latency service_errors_authorize_failed",
        "Authorization is a look-up in memory, and not a plugin that can be slow or fail.",
        "`service_errors_unauthorized`",
    ),
    absent(
        "host_rps_limit namespace_host_rps_limit",
        "Rate limits are settings, and not exported.",
        "`service_errors_resource_exhausted`, `mainstay_admission_window`",
    ),
    absent(
        "service_grpc_conn_*",
        "Connections of clients are not counted apart.",
        "`process_open_fds`, `service_pending_requests`",
    ),
    absent(
        "worker_registry_*",
        "The heartbeats of workers are not counted. `ListWorkers` shows them.",
        "`service_requests` of `RecordWorkerHeartbeat`, `mainstay_matching_pollers`",
    ),
    absent(
        "nexus_request_preprocess_errors nexus_completion_* nexus_operation_*",
        "Within a cluster, an operation is completed without an HTTP request.",
        "`service_requests`, `service_latency` and `service_error_with_type` of `DispatchNexusTask` and `CompleteNexusOperation`",
    ),
    absent(
        "dynamic_worker_pool_scheduler_* rate_limited_task_runnable_wait_time circuit_breaker_executable_blocked",
        "Outbound calls pass no worker pool. A call that a [circuit breaker](nexus.md#retries-timeouts-and-the-circuit-breaker) blocks is not attempted.",
        "`nexus_outbound_requests` by `outcome`, `mainstay_outbound_connections`",
    ),
    absent(
        "scavenger_* executor_* executions_outstanding task_processed task_deleted taskqueue_processed taskqueue_deleted \
         taskqueue_outstanding started stopped",
        "There are no scavengers: rows are deleted with what they belong to.",
        "`mainstay_retention_delay_seconds`, `mainstay_disk_used_bytes`",
    ),
    absent(
        "parent_close_policy_processor_*",
        "A parent closes any number of children by messages, without a system workflow.",
        "`task_requests` of `TransferActiveTaskCloseExecution`",
    ),
    absent(
        "replication_* replicator_* namespace_replication_* duplicate_replication_events catchup_* handover_* client_redirection_*",
        "There is no replication between clusters. A [standby](disaster-recovery.md) follows an archive.",
        "`mainstay_standby_lag_seconds`, `mainstay_archive_timestamp_seconds`",
    ),
    absent(
        "archiver_*",
        "Archival has a metric of its own.",
        "`mainstay_archival_lag_seconds`",
    ),
    absent(
        "memory_num_gc memory_gc_pause_ms",
        "There is no garbage collector.",
        "`mainstay_memory_used_bytes`",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;
    use crate::registry::{METRICS, Metric};

    const PUBLISHED: &str = include_str!("../temporal-metrics.txt");

    fn exported(name: &str) -> Option<&'static Metric> {
        METRICS.iter().find(|metric| metric.name == name)
    }

    fn is_listed_as_absent(name: &str) -> bool {
        let mut patterns = ABSENT.iter().flat_map(|row| row.names.split(' '));
        patterns.any(|pattern| match pattern.split_once('*') {
            Some((start, end)) => name.starts_with(start) && name.ends_with(end),
            None => name == pattern,
        })
    }

    #[test]
    fn each_published_metric_is_exported_with_its_labels_or_listed_as_absent() {
        let mut gaps = Vec::new();
        for line in PUBLISHED.lines().filter(|line| !line.starts_with('#')) {
            let (name, labels) = line.split_once(' ').unwrap_or((line, ""));
            match exported(name) {
                Some(metric) => gaps.extend(
                    labels
                        .split_whitespace()
                        .filter(|label| !metric.labels.contains(label))
                        .map(|label| format!("{name}{{{label}}}")),
                ),
                None if is_listed_as_absent(name) => {}
                None => gaps.push(name.to_owned()),
            }
        }
        assert!(gaps.is_empty(), "neither exported nor listed: {gaps:?}");
    }

    #[test]
    fn no_exported_metric_is_listed_as_absent() {
        for metric in METRICS {
            assert!(!is_listed_as_absent(metric.name), "{}", metric.name);
        }
    }

    #[test]
    fn what_to_use_instead_is_exported() {
        for row in ABSENT {
            // Every second part is in backticks. Of those, only the names of metrics have an underscore, apart from one.
            let quoted = row.instead.split('`').skip(1).step_by(2);
            let names: Vec<_> = quoted
                .filter(|name| name.contains('_') || *name == "command")
                .collect();

            assert!(!names.is_empty(), "{}", row.names);
            for name in names {
                assert!(exported(name).is_some(), "{name}");
            }
        }
    }
}
