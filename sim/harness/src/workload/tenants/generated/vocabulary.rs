//! What descriptors do not say: which fields are required, and which values are valid. There are few names, so that calls meet.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use mainstay_sim_runtime::draw;
use prost_reflect::FieldDescriptor;

use super::NAMESPACE;
use crate::client::namespace::{RETENTION, pick};

/// Each is `field`, or `Message.field`.
type Fields = LazyLock<BTreeSet<&'static str>>;

pub(super) static REQUIRED: Fields = LazyLock::new(|| {
    "action activity_id activity_options activity_type build_id catchup_window commands completed_type deployment_name \
    deployment_version endpoint execution job_id marker_name meta name namespace operation operation_id operations patch paths \
    payloads query_type reason request request_id rule_id schedule schedule_id service signal signal_name spec start_to_close_timeout \
    start_to_fire_timeout target task_queue task_queue_type task_token timer_id update_id update_mask update_ref url visibility_query \
    wait_policy lifecycle_stage workflow_execution workflow_execution_options workflow_id workflow_task_finish_event_id workflow_type identity \
    interval response failure scheduled_event_id indexed_fields fields upserted_memo worker_versioning_mode workflow_task_timeout \
    Request.input QueryWorkflowRequest.query UpdateNexusEndpointRequest.version DeleteNexusEndpointRequest.version \
    UpsertWorkflowSearchAttributesCommandAttributes.search_attributes RecordWorkerHeartbeatRequest.worker_heartbeat \
    worker_instance_key ListScheduleMatchingTimesRequest.start_time ListScheduleMatchingTimesRequest.end_time \
    BackfillRequest.start_time BackfillRequest.end_time BatchOperationReset.options PinnedOverride.version PinnedOverride.behavior \
    WorkflowRuleSpec.id GetNexusEndpointRequest.id UpdateNexusEndpointRequest.id DeleteNexusEndpointRequest.id FastForwardConfig.id \
    AddSearchAttributesRequest.search_attributes fast_forward_id backup upsert_entries duration"
        .split_whitespace()
        .collect()
});

/// With the first the namespace would end. The second follows from the attributes.
pub(super) static NEVER: Fields =
    LazyLock::new(|| ["UpdateNamespaceInfo.state", "command_type"].into());

/// Mostly set where values are varied.
pub(super) static VARIED: Fields = LazyLock::new(|| {
    "query predicate StartWorkflowExecutionRequest.search_attributes cron_string page_size"
        .split(' ')
        .collect()
});

/// They mostly make a request invalid.
static RARE: Fields = LazyLock::new(|| {
    "first_execution_run_id links versioning_override on_conflict_options eager_worker_deployment_options \
    worker_version_capabilities worker_version_stamp messages deployment versioning_behavior page_number intermediate_page \
    sticky_attributes kind normal_name version executions target_executions deployment_options event_group_markers \
    timezone_data structured_calendar exclude_structured_calendar compute_config cron_schedule restore_original \
    session_options time_skipping_state_propagation enable_fast_forward_propagation SchedulePatch.time_skipping_config"
        .split_whitespace()
        .collect()
});

pub(super) fn has(fields: &Fields, field: &FieldDescriptor) -> bool {
    let full = field.full_name();
    fields.contains(field.name())
        || fields.contains(
            &full[full.len() - field.name().len() - 1 - field.parent_message().name().len()..],
        )
}

/// So many times rarer than other optional fields.
pub(super) fn rarity(field: &FieldDescriptor) -> u64 {
    if has(&RARE, field) { 5 } else { 1 }
}

/// Among the alternatives of a oneof.
pub(super) fn weight(method: &str, field: &FieldDescriptor) -> usize {
    match field.name().trim_end_matches("_command_attributes") {
        "nexus_handler_failure_info" if method.contains("Nexus") => 50,
        "schedule_activity_task" | "application_failure_info" => 20,
        "worker" | "nexus" => 8,
        "start_timer" | "start_child_workflow_execution" | "schedule_nexus_operation" => 5,
        _ => 1,
    }
}

pub(super) fn text(
    method: &str,
    field: &FieldDescriptor,
    pick: impl Fn(&[&'static str]) -> &'static str,
) -> String {
    let choices: &[&str] = match (field.parent_message().name(), field.name()) {
        (_, "request_id") => return format!("request-{}", draw(0..200)),
        (_, "job_id") => return draw(0..20).to_string(),
        (_, "workflow_id") if method == "ExecuteMultiOperation" => &["a"],
        (_, "namespace" | "endpoint") | ("EndpointSpec", "name") => &[NAMESPACE],
        ("StickyExecutionAttributes" | "TaskQueue", _)
        | (_, "task_queue" | "deployment_name" | "identity") => &["a"],
        (_, "workflow_id" | "activity_id" | "timer_id" | "update_id") => &["a", "a", "b", "c", "d"],
        (_, "query") if method.contains("Worker") => &["TaskQueue = 'a'", "BuildId != 'a'"],
        (_, "query") if method.starts_with("Count") => &["a = 'a'", "GROUP BY ExecutionStatus"],
        (_, "query" | "visibility_query") => &[
            "ExecutionStatus = 'Running'",
            "a IS NULL",
            "a IN ('a', 'b') OR b = 'a'",
        ],
        (_, "predicate") => &["ActivityType = 'a'", "ActivityId != 'a'"],
        (_, "cron_schedule" | "cron_string") => &["@every 3s", "* * * * *"],
        ("CalendarSpec", "second") => &["*/5"],
        ("CalendarSpec", _) => &["*"],
        (_, "timezone_name") => &["UTC", "Europe/Berlin"],
        (_, "version" | "pinned_version") => &["a.a", "a.b"],
        // No simulated machine has the address 10.0.9.9.
        (_, "url") if field.parent_message().name() == "Nexus" => {
            &["temporal://system", "http://10.0.9.9:1/a"]
        }
        (_, "url") => &["http://10.0.9.9:1/a", "temporal://system"],
        (_, "paths") if method.contains("Workflow") => &[
            "versioning_override",
            "priority",
            "priority.priority_key",
            "time_skipping_config",
        ],
        (_, "paths") => &[
            "task_queue.name",
            "schedule_to_close_timeout",
            "schedule_to_start_timeout",
            "start_to_close_timeout",
            "heartbeat_timeout",
            "retry_policy",
            "retry_policy.maximum_attempts",
            "retry_policy.initial_interval",
            "priority",
            "start_delay",
        ],
        _ => &["a", "b"],
    };
    pick(choices).into()
}

pub(super) fn number(field: &FieldDescriptor) -> u64 {
    if field.name().ends_with("_id") {
        pick(&[3, 4, 4, 5, 5, 6, 9, 10])
    } else {
        draw(1..4)
    }
}

pub(super) fn seconds(field: &FieldDescriptor) -> i64 {
    match field.name() {
        name if name.contains("retention") => RETENTION.as_secs() as i64,
        // A clock that jumps by an hour must not start thousands of workflows.
        "catchup_window" => 10,
        "interval" | "maximum_interval" => pick(&[3, 5, 60]),
        "initial_interval" | "phase" | "workflow_task_timeout" => pick(&[1, 2]),
        _ => pick(&[1, 2, 5, 10, 3_600]),
    }
}

pub(super) fn seconds_from_now(field: &FieldDescriptor) -> i64 {
    if ["start_time", "earliest_time"].contains(&field.name()) {
        pick(&[-10, -3, 2])
    } else {
        pick(&[2, 5, 10])
    }
}
