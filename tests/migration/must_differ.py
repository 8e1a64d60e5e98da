"""The fields that differ between a namespace in Temporal and its copy in Mainstay, each with the reason. All others must be equal."""

from likeness import Difference, Reason
from temporalio.api.deployment import v1 as deployment
from temporalio.api.schedule import v1 as schedule
from temporalio.api.workflow import v1 as workflow
from temporalio.api.workflowservice import v1 as api

MINUTE_NS = 60 * 10**9
VERSION_ROW = r"(version row|deployment row\.\w+_version_summary)"


def is_closed(difference: Difference) -> bool:
    return difference.whole.workflow_execution_info.HasField("close_time")


def was_empty(difference: Difference) -> bool:
    return not difference.before


def is_a_moment_apart(difference: Difference) -> bool:
    return abs(difference.after - difference.before) < MINUTE_NS


OF_EACH_SERVER = [
    Reason(r"namespace\.namespace_info\.id", "The target's namespace has an id of its own."),
    Reason(r"workflow\.workflow_execution_info\.parent_namespace_id", "It is that id.", lambda it: it.before and it.after),
    Reason(r"namespace\.namespace_info\.(capabilities|limits)\..*", "They describe the server, not the namespace."),
    Reason(r"namespace\.config\.custom_search_attribute_aliases\.\w+", "Each server chooses the database column of a search attribute."),
    Reason(r"(schedule|deployment)\.conflict_token", "A token must not be valid on another server."),
    Reason(r"workflow(\.workflow_execution_info| row)\.history_size_bytes", "Each server counts the bytes that it stores.",
           lambda it: 0.8 < it.after / max(it.before, 1) < 1.25),
    Reason(r"workflow\.workflow_extended_info\.time_skipping_info\.current_time", "It is a clock.", is_a_moment_apart),
    Reason(r"rule\.create_time|namespace\.config\.bad_binaries\.binaries\.\w+\.create_time",
           "They are created anew by the public calls, which stamp the time. Nothing depends on it."),
]

SHOWN_DIFFERENTLY = [
    Reason(r"workflow\.workflow_extended_info\.original_start_time", "For a reset run Mainstay shows the time of the reset, as its releases did.",
           lambda it: it.id.startswith("reset/") and it.after > it.before),
    Reason(r"workflow row\.(start|execution|close)_time", "Temporal's SQL stores keep microseconds.", lambda it: abs(it.after - it.before) < 1_000),
    Reason(r"workflow row\.state_transition_count", "Temporal's row stays as it was at the close, before callbacks were delivered.",
           lambda it: 0 < it.before < it.after),
    Reason(r"workflow row\.search_attributes\.indexed_fields\.MainstayActivityFailures", "Only Mainstay has it.", was_empty),
    Reason(r"workflow\.pending_workflow_task\.\w+", "Temporal still shows the task of a run that has closed. It never starts.", is_closed),
    Reason(r"workflow\.pending_activities\.scheduled_time",
           "After a retry or a reset Temporal shows the time of the attempt, and Mainstay the one from which `expiration_time` counts.",
           lambda it: it.after < it.before and (it.holder.attempt > 1 or it.whole.workflow_extended_info.HasField("last_reset_time"))),
    Reason(r"version\.worker_deployment_version_info\.create_time", "Temporal has two times of a version's creation. The one in its row moves.",
           is_a_moment_apart),
    Reason(VERSION_ROW + r"\.drainage_info\.last_(changed|checked)_time", "Temporal shows times of a drainage that has no status.",
           lambda it: not it.holder.status),
    Reason(r"deployment row\.\w+_version_summary\.drainage_status", "Temporal's row has it only in `drainage_info`. Mainstay also fills this deprecated field.",
           lambda it: not it.before and it.after == it.holder.drainage_info.status),
    Reason(r".*\.drainage_info\.last_checked_time", "Temporal's row lags behind the version's own description, and the target goes on checking.",
           lambda it: 0 < it.before < it.after),
    Reason(r"deployment\.worker_deployment_info\.routing_config_update_state", "In Mainstay a routing takes effect at once."),
]

NOT_SHOWN = "This version does not show it, and Mainstay has it from the events."
SEARCH_ATTRIBUTE = r"workflow( row|\.workflow_execution_info)\.search_attributes\.indexed_fields\."

OF_OLDER_SERVERS: dict[int, list[Reason]] = {
    28: [
        Reason(r"namespace\.replication_config\.state", NOT_SHOWN, was_empty),
        Reason(r"version\.version_task_queues", "This version shows them only as `task_queue_infos`.", was_empty),
        Reason(SEARCH_ATTRIBUTE + "TemporalUsedWorkerDeploymentVersions", NOT_SHOWN, was_empty),
        Reason(r"workflow\.pending_activities\.activity_options\.priority\.\w+", NOT_SHOWN, was_empty),
        Reason(r"deployment( row|\.worker_deployment_info)\.routing_config\.revision_number", "This version counts no revisions, so the copy has the first.",
               lambda it: (it.before, it.after) == (0, 1)),
        Reason(r"workflow( row|\.workflow_execution_info)\.memo\.fields\.\w+", "This version keeps a field that was set to null. Later ones remove it.",
               lambda it: it.after is None and it.before.data == b"null"),
        Reason(r"workflow\.pending_activities\.current_retry_interval", "This version computes it also for an activity that is not backing off.",
               lambda it: not it.holder.HasField("next_attempt_schedule_time")),
    ],
    27: [
        Reason(r"workflow\.pending_activities\.activity_options\..*", NOT_SHOWN, was_empty),
        Reason(r".*deployment_version\.(build_id|deployment_name)|.*\.versioning_override\.(override|pinned\..*)",
               "This version has only the deprecated field, which is equal.", was_empty),
        Reason(r"deployment row\.\w+_version_summary\..*|version row\.(\w+_since_time|routing_update_time|drainage_info\.status)|version.*\.status",
               "This version shows it only in the description of a worker version, or leaves it to the reader.", was_empty),
        Reason(SEARCH_ATTRIBUTE + r"TemporalWorkerDeploymentVersion\.data", "Later versions separate the two names by a colon, and drainage is counted so.",
               lambda it: it.after == it.before.replace(b".", b":", 1)),
    ],
    25: [
        Reason(r"workflow\.workflow_extended_info\.\w+|workflow\.pending_activities\.(next_attempt_schedule|scheduled)_time", NOT_SHOWN, was_empty),
        Reason(r"workflow\.pending_activities\.scheduled_time", "As above, and this version does not show that a run was reset.",
               lambda it: it.id.startswith("reset/") and it.after < it.before),
        Reason(r"workflow\.workflow_execution_info\.state_transition_count", "This version does not show that a retry is over its backoff. The copy ends it.",
               lambda it: it.id.startswith("due again/") and it.after == it.before + 1),
    ],
}
"""By the last minor version of Temporal, of those that are compared, for which they hold."""


def reasons_for(minor: int) -> list[Reason]:
    """`minor` is 28 for Temporal 1.28."""
    older = [reason for last, reasons in OF_OLDER_SERVERS.items() if minor <= last for reason in reasons]
    return OF_EACH_SERVER + SHOWN_DIFFERENTLY + older


COMPARED = [message.DESCRIPTOR for message in (
    api.DescribeWorkflowExecutionResponse, workflow.WorkflowExecutionConfig, workflow.WorkflowExecutionInfo, workflow.WorkflowExecutionExtendedInfo,
    workflow.WorkflowExecutionVersioningInfo, workflow.PendingActivityInfo, workflow.PendingChildExecutionInfo, workflow.PendingWorkflowTaskInfo,
    workflow.CallbackInfo, workflow.ResetPointInfo, api.DescribeScheduleResponse, schedule.ScheduleInfo, schedule.ScheduleListEntry,
    schedule.ScheduleListInfo, deployment.WorkerDeploymentInfo, deployment.WorkerDeploymentInfo.WorkerDeploymentVersionSummary,
    deployment.WorkerDeploymentVersionInfo, deployment.RoutingConfig)]
"""`states.fill` must set each field of these messages somewhere, but for the following."""

NEVER_SET = {
    "An open run with it is a blocker, or is read again until it has none.": [
        "CallbackInfo.blocked_reason", "CallbackInfo.next_attempt_schedule_time", "DescribeWorkflowExecutionResponse.pending_nexus_operations",
        "PendingWorkflowTaskInfo.started_time"],
    "It belongs to the legacy versioning by build ids or deployment series, which is a blocker.": [
        "PendingActivityInfo.last_deployment", "PendingActivityInfo.last_independently_assigned_build_id", "PendingActivityInfo.last_worker_version_stamp",
        "PendingActivityInfo.use_workflow_build_id", "WorkflowExecutionInfo.assigned_build_id", "WorkflowExecutionInfo.inherited_build_id",
        "WorkflowExecutionVersioningInfo.deployment", "WorkflowExecutionVersioningInfo.deployment_transition"],
    "Mainstay does not start workers, and the command warns of such a version.": [
        "WorkerDeploymentVersionInfo.compute_config", "WorkerDeploymentVersionSummary.compute_config", "WorkerDeploymentVersionSummary.compute_status"],
    "Temporal 1.32 leaves it empty with these settings.": [
        "CallbackInfo.request_id", "ScheduleInfo.invalid_schedule_error", "ScheduleInfo.state_size_bytes", "ScheduleInfo.time_skipping_info",
        "ScheduleListInfo.state_size_bytes", "WorkerDeploymentVersionInfo.deployment_name", "WorkerDeploymentVersionInfo.first_activation_time",
        "WorkerDeploymentVersionInfo.last_current_time", "WorkerDeploymentVersionInfo.last_deactivation_time",
        "WorkflowExecutionExtendedInfo.propagated_nexus_serialization_context"],
    "It needs a schedule that is behind, which does not hold still. The simulator's scripts of migrations have such schedules.": [
        "ScheduleInfo.buffer_dropped", "ScheduleInfo.buffer_size", "ScheduleInfo.missed_catchup_window"],
    "Its items are compared one by one, as rows.": ["WorkerDeploymentInfo.version_summaries"],
}
