//! The metrics of Temporal's server that do not exist here, and what to use instead.
//!
//! The tests compare them and the registry with `temporal-metrics.txt`, the names that Temporal defines or its dashboards use.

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
        "cache_* history_workflow_execution_cache_* workflow_context_cleared stale_mutable_state \
         mutable_state_checksum_* mutable_state_dirty condition_failed_errors concurrency_update_failure",
        "There is no cache of mutable state, and no conditional write.",
        "`mainstay_rocksdb_block_cache_bytes`, `mainstay_leader_cache_mismatches_total`",
    ),
    absent(
        "lock_latency lock_requests acquire_lock_failed semaphore_* task_errors_workflow_busy",
        "Workflows and shards are not locked: a shard applies its log entries sequentially.",
        "`mainstay_raft_proposal_latency_seconds`, `mainstay_admission_waiting`",
    ),
    absent(
        "service_latency_nouserlatency service_latency_userlatency",
        "Without workflow locks they would equal `service_latency` and 0.",
        "`service_latency`",
    ),
    absent(
        "acquire_shards_count acquire_shards_latency sharditem_acquisition_latency *_engine_for_shard_latency \
         get_engine_for_shard_errors shard_info_size shard_linger_* *_shardinfo_update finalizer_* host_health",
        "Shard leaders are elected.",
        "`mainstay_raft_elections_total`, `mainstay_raft_has_leader`",
    ),
    absent(
        "dd_*",
        "A node that hangs gives up its shards, and is not [ready](#health-probes).",
        "`mainstay_raft_has_leader`, `mainstay_raft_lag_entries`",
    ),
    absent(
        "service_panics",
        "A panic discards a log entry, fails one request, or ends the process. The server's log has each.",
        "`mainstay_apply_failures_total`, `process_start_time_seconds`",
    ),
    absent(
        "persistence_sql_* persistence_session_refresh_* persistence_shard_rps persistence_errors_resource_exhausted \
         cassandra_* dynamic_rate_limit_multiplier",
        "There is no database server.",
        "`mainstay_log_sync_latency_seconds`, `mainstay_rocksdb_write_stopped`",
    ),
    absent(
        "elasticsearch_* add_search_attributes_*",
        "The rows that lists read are written with their workflow, and a new search attribute changes no schema.",
        "`visibility_persistence_latency`, `persistence_errors`",
    ),
    absent(
        "visibility_persistence_condition_failed visibility_persistence_internal \
         visibility_persistence_invalid_argument visibility_persistence_not_found \
         visibility_persistence_resource_exhausted visibility_persistence_timeout visibility_persistence_unavailable \
         visibility_persistence_error_with_type visibility_list_workflows_query_length visibility_accepted_* \
         visibility_field_* visibility_invalid_*",
        "The errors of lists are told apart at the API.",
        "`service_error_with_type` of `ListWorkflowExecutions`",
    ),
    absent(
        "task_latency_load task_latency_schedule task_persistence_latency task_processing_* task_count \
         task_batch_complete_counter task_completed_dropped task_rescheduler_* task_scheduler_* task_skipped \
         task_dependency_* pending_tasks queue_* execution_queue_* batchable_task_* ack_level_* \
         new_timer_notifications shardinfo_immediate_* state_machine_timer_*",
        "Background tasks pass no queues and no scheduler.",
        "`task_latency_queue` for timers, `task_latency` and `task_errors` for messages",
    ),
    absent(
        "task_errors_discarded task_errors_limit_exceeded_counter task_errors_throttled schedule_rate_limited \
         task_throttle_*",
        "Background tasks and the actions of schedules are never dropped for a rate limit.",
        "`task_errors`, `schedule_action_delay`, `mainstay_workflows_set_aside`",
    ),
    absent(
        "lease_* forwarded forwarded_per_tl forward_task_errors priority_backlog_forwarded local_to_*_matches \
         remote_to_*_matches partition_* force_loaded_* loaded_physical_* loaded_task_queue_family_count \
         loaded_task_queue_partition_count physical_approximate_* task_write_* task_rewrites task_lag_per_tl \
         task_queue_started task_queue_stopped task_retry_transient tasks_added tasks_dropped non_retryable_tasks \
         fair_reader_* invalid_task_queue_*",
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
        "event_blob_size memo_size search_attributes_size mutable_state_size persisted_mutable_state_size \
         blob_size_error header_size activity_payload_size activity_failure_total_size schedule_payload_size \
         external_payload_upload_size history_principal_size*",
        "Single payloads are checked against their [limits](limits.md), and not measured.",
        "`history_size`, `mainstay_log_batch_bytes`; for refusals `service_errors_invalid_argument` and `failed_workflow_tasks`",
    ),
    absent(
        "service_authorization_latency service_errors_authorize_failed",
        "Authorization is a look-up in memory, and not a plugin that can be slow or fail.",
        "`service_errors_unauthorized`",
    ),
    absent(
        "host_rps_limit namespace_host_rps_limit namespace_rate_limit_* business_id_reuse_rate_limited \
         resource_exhausted_retry_delay_floor",
        "Rate limits are settings, and not exported.",
        "`service_errors_resource_exhausted`, `mainstay_admission_window`",
    ),
    absent(
        "service_grpc_conn_* service_dial_* http_service_requests",
        "Connections of clients are not counted apart.",
        "`process_open_fds`, `service_pending_requests`",
    ),
    absent(
        "worker_registry_* worker_heartbeat_count worker_plugin_name worker_storage_driver_type worker_commands_sent",
        "The heartbeats of workers are not counted. `ListWorkers` shows them.",
        "`service_requests` of `RecordWorkerHeartbeat`, `mainstay_matching_pollers`",
    ),
    absent(
        "nexus_request_preprocess_errors nexus_completion_* nexus_operation_* nexus_request_errors \
         nexus_task_requests nexus_activity_* nexus_workflow_* nexus_header_prefix_usage respond_nexus_failed",
        "Within a cluster, an operation is completed without an HTTP request.",
        "`service_requests`, `service_latency` and `service_error_with_type` of `DispatchNexusTask` and `CompleteNexusOperation`",
    ),
    absent(
        "dynamic_worker_pool_scheduler_* rate_limited_task_runnable_wait_time circuit_breaker_executable_blocked",
        "Outbound calls pass no worker pool. A call that a [circuit breaker](nexus.md#retries-timeouts-and-the-circuit-breaker) blocks is not attempted.",
        "`nexus_outbound_requests` by `outcome`, `mainstay_outbound_connections`",
    ),
    absent(
        "scavenger_* executor_* executions_outstanding task_processed task_deleted taskqueue_processed \
         taskqueue_deleted taskqueue_outstanding started stopped encounter_* workflow_cleanup_delete \
         delete_executions_* reclaim_resources_*",
        "There are no scavengers: rows are deleted with what they belong to.",
        "`mainstay_retention_delay_seconds`, `mainstay_disk_used_bytes`",
    ),
    absent(
        "parent_close_policy_processor_*",
        "A parent closes any number of children by messages, without a system workflow.",
        "`task_requests` of `TransferActiveTaskCloseExecution`",
    ),
    absent(
        "replication_* replicator_* namespace_replication_* duplicate_replication_events catchup_* handover_* \
         client_redirection_* namespace_dlq_* syncshard_* generate_replication_* verify_* \
         task_queue_user_data_replication_* history_passive_* client_duplicated_redirects \
         service_errors_namespace_not_active service_errors_retry_task task_errors_namespace_handover \
         task_errors_not_active_counter task_errors_standby_retry_counter task_errors_version_mismatch \
         event_reapply_skipped_count child_workflow_resend_* parent_workflow_resend_* workflow_resend_*",
        "There is no replication between clusters. A [standby](disaster-recovery.md) follows an archive.",
        "`mainstay_standby_lag_seconds`, `mainstay_archive_timestamp_seconds`",
    ),
    absent(
        "archiver_* history_archiver_* visibility_archiver_* archival_task_invalid_uri",
        "Archival has a metric of its own.",
        "`mainstay_archival_lag_seconds`",
    ),
    absent(
        "memory_num_gc* memory_gc_pause_ms memory_pause_* memory_mallocs memory_frees memory_heap_objects \
         memory_heapidle memory_heapreleased gomaxprocs",
        "There is no Go runtime, and no garbage collector.",
        "`mainstay_memory_used_bytes`",
    ),
    absent(
        "activity_info_* child_info_* timer_info_* signal_info_* request_cancel_info_* signal_request_id_* \
         execution_info_size execution_state_size buffered_events_* total_*_count chasm_*",
        "The parts of a workflow are not measured one by one. `DescribeWorkflowExecution` shows what is pending.",
        "`history_count`, `history_size`, `command`",
    ),
    absent(
        "workflow_update_* *_workflow_update_message speculative_workflow_task_*",
        "The steps of an update are not counted.",
        "`service_requests`, `service_latency` and `service_error_with_type` of `UpdateWorkflowExecution`",
    ),
    absent(
        "workflow_query_* workflow_task_query_latency direct_query_* consistent_query_timeout query_* \
         respond_query_failed",
        "The steps of a query are not counted.",
        "the same three of `QueryWorkflow`, such as `service_latency`",
    ),
    absent(
        "activity_pause activity_unpause activity_reset activity_update_options activity_heartbeat_count \
         paused_activities workflow_reset_count start_workflow_request_deduped signal_with_start_* \
         describe_workflow_* pagination_token_* operation poll_latency pending_polls",
        "Calls are counted in one family, by their operation.",
        "`service_requests`, `service_latency`, `service_pending_requests`",
    ),
    absent(
        "service_errors_nondeterministic service_errors_incomplete_history service_errors_shard_ownership_lost \
         task_errors_corruption task_errors_internal task_alertable_attempt \
         signal_external_workflow_execution_failures batcher_operation_errors",
        "These kinds of errors have no counters of their own.",
        "`failed_workflow_tasks` by `failure`, `service_error_with_type`, `task_errors`, `batcher_processor_errors`",
    ),
    absent(
        "dlq_* task_dlq_* task_terminal_failures data_loss_errors auto_reset_point_corruption \
         execution_force_terminations",
        "There is no dead-letter queue. A workflow whose entry cannot be applied is set aside.",
        "`mainstay_workflows_set_aside`, `mainstay_alarms`, `workflow_terminate`",
    ),
    absent(
        "*_backoff_timer *_timeout_overrides workflow_continue_as_new_count workflow_suggest_* workflow_eager_* \
         activity_eager_execution eager_dispatch_* workflow_heartbeat_* workflow_task_heartbeat_* \
         workflow_task_completion_* auto_reset_points_* closed_workflow_buffer_* out_of_order_* \
         child_execution_not_found child_workflow_completion_* orphaned_child_* execution_time_skipping_* \
         history_event_notification_*",
        "These inner steps of workflows are not counted.",
        "`command`, `workflow_continued_as_new`, `task_requests`",
    ),
    absent(
        "worker_deployment_* deployment_version_* start_deployment_* workflow_target_version_* slow_versioning_* \
         versioning_data_* deprecated_worker_* reachability_* unknown_build_* poller_* fairness_key_*",
        "Worker versions, fairness keys and the scaling of pollers are not measured. `DescribeTaskQueue` and `DescribeWorkerDeployment` show their state.",
        "`approximate_backlog_count`, `task_dispatch_latency`, `mainstay_matching_pollers`",
    ),
    absent(
        "schedule_action_attempt schedule_action_dropped schedule_action_e2e_delay schedule_backfiller_* \
         schedule_buffered_* schedule_callback_* schedule_*_workflow_errors schedule_compute_* schedule_generat* \
         schedule_idle_task schedule_invariants_* schedule_invoker_* schedule_migration_* schedule_overlap_skipped \
         scheduler_*",
        "Only the results of a schedule are counted. `DescribeSchedule` shows the skipped actions.",
        "`schedule_action_success`, `schedule_action_errors`, `schedule_action_delay`",
    ),
    absent(
        "callback_internal_* callback_invocation_* callback_nexushandler_*",
        "Callbacks are counted in one family.",
        "`callback_outbound_requests`",
    ),
    absent(
        "namespace_registry_* read_namespace_errors total_namespaces dynamic_config_update_failure",
        "Every node has a replica of the namespaces. The server's log says if a settings file is refused.",
        "`mainstay_namespaces`, `mainstay_raft_lag_entries`",
    ),
    absent(
        "temporal_*",
        "These are the metrics of an SDK, which Temporal's system workflows use. There are no such workflows here.",
        "`task_requests`, `batcher_processor_requests`",
    ),
    absent(
        "build_age version_check_* tally_internal_* prometheus_metric_*",
        "The server does not ask for new versions, and has another exporter.",
        "`build_information`",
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

    /// Each name, with its labels.
    fn published() -> impl Iterator<Item = (&'static str, &'static str)> {
        let lines = PUBLISHED.lines().filter(|line| !line.starts_with('#'));
        lines.map(|line| line.split_once(' ').unwrap_or((line, "")))
    }

    fn absent_patterns() -> impl Iterator<Item = &'static str> {
        ABSENT.iter().flat_map(|row| row.names.split(' '))
    }

    fn covers(pattern: &str, name: &str) -> bool {
        match pattern.split_once('*') {
            Some((start, end)) => name.starts_with(start) && name.ends_with(end),
            None => name == pattern,
        }
    }

    fn is_listed_as_absent(name: &str) -> bool {
        absent_patterns().any(|pattern| covers(pattern, name))
    }

    #[test]
    fn each_published_metric_is_exported_with_its_labels_or_listed_as_absent() {
        let mut gaps = Vec::new();
        for (name, labels) in published() {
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
    fn each_absent_name_is_one_of_temporals() {
        let names = Vec::from_iter(published().map(|(name, _)| name));
        let unknown = Vec::from_iter(
            absent_patterns().filter(|pattern| !names.iter().any(|name| covers(pattern, name))),
        );
        assert!(unknown.is_empty(), "{unknown:?}");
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
