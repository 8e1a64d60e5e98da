//! Guards from both sides: every boolean of a request, and refusals with their accepted twins.

mod activities;
mod cluster;
mod completeness;
mod deployments;
mod identifiers;
mod migration;
mod reads;
mod schedules;
mod settings;
mod workflow_tasks;
mod workflows;

use super::activity::Home::{Standalone, Workflow};
use super::{Case, Scope, case};
use activities::Operation::{Reset, Unpause, Update};
use activities::Route::{Batch, ByIds, BySelection};
pub(crate) use completeness::check_every_boolean_has_a_case;
use deployments::Role::{Current, Ramping};
use identifiers::Entity;

/// Each is named after its field, as `run --api` names it, and its variant is the value of the field. The state is one in which
/// that value decides the outcome.
#[rustfmt::skip]
pub(super) const BOOLEANS: &[Case] = &[
    case!(Entities, "workflowservice.StartWorkflowExecutionRequest.request_eager_execution", workflows::start_eagerly),
    case!(Entities, "workflow.OnConflictOptions.attach_request_id", workflows::attach),
    case!(Entities, "workflow.OnConflictOptions.attach_completion_callbacks", workflows::attach),
    case!(Entities, "workflow.OnConflictOptions.attach_links", workflows::attach),
    case!(Entities, "workflow.VersioningOverride.auto_upgrade", workflows::override_version),
    case!(Entities, "common.TimeSkippingConfig.enabled", workflows::skip_time),
    case!(Entities, "common.TimeSkippingConfig.disable_propagation", workflows::keep_skipping_from_child),
    case!(Entities, "failure.ApplicationFailureInfo.non_retryable", workflows::fail_for_good, "application_failure_info"),
    case!(Entities, "failure.ServerFailureInfo.non_retryable", workflows::fail_for_good, "server_failure_info"),
    case!(Entities, "mainstay.log.Fork.is_paused", workflows::fork),
    case!(Namespace, "common.ResetOptions.current_run_only", workflows::reset_to_build),

    case!(Entities, "workflowservice.RespondWorkflowTaskCompletedRequest.return_new_workflow_task", workflow_tasks::return_next),
    case!(Entities, "workflowservice.RespondWorkflowTaskCompletedRequest.force_create_new_workflow_task", workflow_tasks::force_next),
    case!(Entities, "workflowservice.RespondWorkflowTaskCompletedRequest.intermediate_page", workflow_tasks::send_page),
    case!(Entities, "workflowservice.RespondWorkflowTaskCompletedRequest.Capabilities.discard_speculative_workflow_task_with_events", workflow_tasks::discard_speculative),
    case!(Entities, "command.ScheduleActivityTaskCommandAttributes.request_eager_execution", workflow_tasks::schedule_eagerly),
    case!(Entities, "command.ScheduleActivityTaskCommandAttributes.use_workflow_build_id", workflow_tasks::record_build_choice),
    case!(Entities, "command.SignalExternalWorkflowExecutionCommandAttributes.child_workflow_only", workflow_tasks::signal_only_child),
    case!(Entities, "command.RequestCancelExternalWorkflowExecutionCommandAttributes.child_workflow_only", workflow_tasks::cancel_only_child),
    case!(Entities, "common.WorkerVersionCapabilities.use_versioning", workflow_tasks::poll_without_build),
    case!(Entities, "common.WorkerVersionStamp.use_versioning", workflow_tasks::complete_without_build),

    case!(Entities, "workflowservice.ResetActivityRequest.match_all", activities::operate, Reset, BySelection),
    case!(Entities, "workflowservice.ResetActivityRequest.reset_heartbeat", activities::operate, Reset, BySelection),
    case!(Entities, "workflowservice.ResetActivityRequest.keep_paused", activities::operate, Reset, BySelection),
    case!(Entities, "workflowservice.ResetActivityRequest.restore_original_options", activities::operate, Reset, BySelection),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.reset_heartbeat", activities::operate, Reset, ByIds(Workflow)),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.reset_heartbeat", activities::operate, Reset, ByIds(Standalone)),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.keep_paused", activities::operate, Reset, ByIds(Workflow)),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.keep_paused", activities::operate, Reset, ByIds(Standalone)),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.restore_original_options", activities::operate, Reset, ByIds(Workflow)),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.restore_original_options", activities::operate, Reset, ByIds(Standalone)),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.reset_heartbeat", activities::reset_running),
    case!(Entities, "workflowservice.ResetActivityExecutionRequest.restore_original_options", activities::reset_running),
    case!(Entities, "workflowservice.UnpauseActivityRequest.unpause_all", activities::operate, Unpause, BySelection),
    case!(Entities, "workflowservice.UnpauseActivityRequest.reset_attempts", activities::operate, Unpause, BySelection),
    case!(Entities, "workflowservice.UnpauseActivityRequest.reset_heartbeat", activities::operate, Unpause, BySelection),
    case!(Entities, "workflowservice.UpdateActivityOptionsRequest.match_all", activities::operate, Update, BySelection),
    case!(Entities, "workflowservice.UpdateActivityOptionsRequest.restore_original", activities::operate, Update, BySelection),
    case!(Entities, "workflowservice.UpdateActivityExecutionOptionsRequest.restore_original", activities::operate, Update, ByIds(Workflow)),
    case!(Entities, "workflowservice.UpdateActivityExecutionOptionsRequest.restore_original", activities::operate, Update, ByIds(Standalone)),
    case!(Namespace, "batch.BatchOperationResetActivities.match_all", activities::operate, Reset, Batch),
    case!(Namespace, "batch.BatchOperationResetActivities.reset_heartbeat", activities::operate, Reset, Batch),
    case!(Namespace, "batch.BatchOperationResetActivities.keep_paused", activities::operate, Reset, Batch),
    case!(Namespace, "batch.BatchOperationResetActivities.restore_original_options", activities::operate, Reset, Batch),
    case!(Namespace, "batch.BatchOperationUnpauseActivities.match_all", activities::operate, Unpause, Batch),
    case!(Namespace, "batch.BatchOperationUnpauseActivities.reset_attempts", activities::operate, Unpause, Batch),
    case!(Namespace, "batch.BatchOperationUnpauseActivities.reset_heartbeat", activities::operate, Unpause, Batch),
    case!(Namespace, "batch.BatchOperationUpdateActivityOptions.match_all", activities::operate, Update, Batch),
    case!(Namespace, "batch.BatchOperationUpdateActivityOptions.restore_original", activities::operate, Update, Batch),
    case!(Entities, "common.OnConflictOptions.attach_request_id", activities::attach),
    case!(Entities, "common.OnConflictOptions.attach_completion_callbacks", activities::attach),
    case!(Entities, "common.OnConflictOptions.attach_links", activities::attach),

    case!(Entities, "schedule.ScheduleState.paused", schedules::hold_back),
    case!(Entities, "schedule.ScheduleState.limited_actions", schedules::hold_back),
    case!(Entities, "schedule.SchedulePolicies.pause_on_failure", schedules::pause_on_failure),

    case!(Entities, "workflowservice.SetWorkerDeploymentCurrentVersionRequest.ignore_missing_task_queues", deployments::ignore_missing_queues, Current),
    case!(Entities, "workflowservice.SetWorkerDeploymentRampingVersionRequest.ignore_missing_task_queues", deployments::ignore_missing_queues, Ramping),
    case!(Entities, "workflowservice.SetWorkerDeploymentCurrentVersionRequest.allow_no_pollers", deployments::allow_no_pollers, Current),
    case!(Entities, "workflowservice.SetWorkerDeploymentRampingVersionRequest.allow_no_pollers", deployments::allow_no_pollers, Ramping),
    case!(Entities, "workflowservice.SetWorkerDeploymentManagerRequest.self", deployments::become_manager),
    case!(Entities, "workflowservice.DeleteWorkerDeploymentVersionRequest.skip_drainage", deployments::skip_drainage),
    case!(Entities, "workflowservice.DescribeWorkerDeploymentVersionRequest.report_task_queue_stats", deployments::report_stats),

    case!(Entities, "workflowservice.GetWorkflowExecutionHistoryRequest.wait_new_event", reads::await_close),
    case!(Entities, "workflowservice.DescribeActivityExecutionRequest.include_input", reads::describe_activity),
    case!(Entities, "workflowservice.DescribeActivityExecutionRequest.include_outcome", reads::describe_activity),
    case!(Entities, "workflowservice.DescribeActivityExecutionRequest.include_heartbeat_details", reads::describe_activity),
    case!(Entities, "workflowservice.DescribeActivityExecutionRequest.include_last_failure", reads::describe_activity),
    case!(Namespace, "workflowservice.DescribeNexusOperationExecutionRequest.include_input", reads::describe_operation),
    case!(Namespace, "workflowservice.DescribeNexusOperationExecutionRequest.include_outcome", reads::describe_operation),
    case!(Entities, "workflowservice.DescribeTaskQueueRequest.report_stats", reads::describe_queue),
    case!(Entities, "workflowservice.DescribeTaskQueueRequest.report_config", reads::describe_queue),
    case!(Entities, "workflowservice.DescribeTaskQueueRequest.include_task_queue_status", reads::describe_queue),
    case!(Entities, "workflowservice.DescribeTaskQueueRequest.report_stats", reads::describe_queue_by_version),
    case!(Entities, "workflowservice.DescribeTaskQueueRequest.report_pollers", reads::describe_queue_by_version),
    case!(Entities, "workflowservice.DescribeTaskQueueRequest.report_task_reachability", reads::describe_queue_by_version),
    case!(Entities, "taskqueue.TaskQueueVersionSelection.unversioned", reads::select_versions),
    case!(Entities, "taskqueue.TaskQueueVersionSelection.all_active", reads::select_versions),
    case!(Entities, "workflowservice.ListWorkersRequest.include_system_workers", reads::list_system_workers),
    case!(Entities, "workflowservice.CountWorkersRequest.include_system_workers", reads::count_system_workers),
    case!(Entities, "worker.WorkerPollerInfo.is_autoscaling", reads::describe_worker),

    case!(Entities, "mainstay.admin.SetTaskQueueLimitsRequest.allow_unknown", settings::limit_unknown_queue),
    case!(Entities, "mainstay.admin.SetTaskQueueLimitsRequest.clear", settings::clear_limits),
    case!(Entities, "mainstay.admin.SetTaskQueueLimitsRequest.paused", settings::pause_queue),
    case!(Namespace, "mainstay.admin.SetNexusCallersRequest.all", settings::allow_all_callers),
    case!(Namespace, "workflowservice.UpdateNamespaceRequest.promote_namespace", settings::promote_namespace),

    case!(Cluster, "workflowservice.RegisterNamespaceRequest.is_global_namespace", cluster::register_global),
    case!(Cluster, "namespace.NamespaceFilter.include_deleted", cluster::list_deleted),
    case!(Cluster, "workflowservice.GetWorkflowExecutionHistoryRequest.skip_archival", cluster::skip_archival),
    case!(Cluster, "mainstay.log.RunCopy.is_current", migration::copy_as_current),
    case!(Cluster, "mainstay.admin.GetMigrationRequest.limits_only", migration::ask_for_limits),
    case!(Cluster, "mainstay.admin.GetMigrationRequest.find_message", migration::look_for_message),
    case!(Cluster, "mainstay.admin.EnforceAccessRequest.enforce", cluster::enforce_access),
    case!(Cluster, "mainstay.admin.EnforceAccessRequest.dry_run", cluster::enforce_access),
    case!(Cluster, "mainstay.admin.ReleaseClusterRequest.dry_run", cluster::release_as_dry_run),
    case!(Cluster, "mainstay.admin.ReleaseClusterRequest.force", cluster::release_at_once),
    case!(Cluster, "mainstay.admin.ReleaseClusterRequest.without_archive", cluster::release_at_once),
    case!(Last, "mainstay.admin.ChangeMemberRequest.force_quorum_loss", cluster::remove_by_force),
];

/// The variant says whether the request must be accepted. The refused twin differs from it in one thing.
///
/// These are the refusals that depend on a state or on a name. The bounds of single fields are tried from both sides by the
/// scenario `invalid-fields`, and those of commands by the model `commands`. To move a replica and to promote or replace a
/// member need a spare node: the tenant `invalid-operations` has their refusals, and the faults of `swarm` their accepted twins.
#[rustfmt::skip]
pub(super) const REFUSALS: &[Case] = &[
    case!(Entities, "the id of an open workflow", identifiers::start_beside_open, Entity::Workflow),
    case!(Entities, "the id of a closed workflow", identifiers::reuse, Entity::Workflow),
    case!(Entities, "the id of a workflow, only after a failure", identifiers::reuse_after_failure, Entity::Workflow),
    case!(Entities, "the id of an open activity", identifiers::start_beside_open, Entity::Activity),
    case!(Entities, "the id of a closed activity", identifiers::reuse, Entity::Activity),
    case!(Entities, "the id of an activity, only after a failure", identifiers::reuse_after_failure, Entity::Activity),
    case!(Namespace, "the id of an open Nexus operation", identifiers::start_beside_open, Entity::Operation),
    case!(Namespace, "the id of a closed Nexus operation", identifiers::reuse, Entity::Operation),
    case!(Namespace, "the id of a Nexus operation, only after a failure", identifiers::reuse_after_failure, Entity::Operation),
    case!(Entities, "the id of a schedule", schedules::create_twice),
    case!(Entities, "the conflict token of a schedule", schedules::update_with_token),

    case!(Entities, "a call to a closed workflow", workflows::call_closed),
    case!(Entities, "a call to another chain", workflows::call_chain),
    case!(Entities, "a second pause of a workflow", workflows::pause_twice),
    case!(Entities, "to unpause a workflow", workflows::unpause),
    case!(Entities, "the point of a reset", workflows::reset_at),
    case!(Entities, "a query with a condition", workflows::query_with_condition),
    case!(Entities, "the token of a workflow task", workflow_tasks::complete_with_token),
    case!(Entities, "to close with unseen events", workflow_tasks::close_with_unseen_signal),
    case!(Namespace, "a bad binary", workflow_tasks::complete_with_binary),

    case!(Entities, "the token of an activity", activities::complete_with_token, Workflow),
    case!(Entities, "the token of a standalone activity", activities::complete_with_token, Standalone),
    case!(Entities, "a cancellation of an activity", activities::report_cancellation, Workflow),
    case!(Entities, "a cancellation of a standalone activity", activities::report_cancellation, Standalone),
    case!(Entities, "a second pause of an activity", activities::pause_twice, Workflow),
    case!(Entities, "a second pause of a standalone activity", activities::pause_twice, Standalone),
    case!(Entities, "to operate a standalone activity that is being canceled", activities::operate_canceled),
    case!(Entities, "to end a standalone activity twice", activities::stop_twice),
    case!(Entities, "the start delay of a standalone activity", activities::change_start_delay),

    case!(Entities, "a current version without an idle queue", deployments::leave_queue_behind, Current),
    case!(Entities, "a ramping version without an idle queue", deployments::leave_queue_behind, Ramping),
    case!(Entities, "the manager of a deployment", deployments::change_as_manager),
    case!(Entities, "the conflict token of a deployment", deployments::change_with_token),
    case!(Entities, "a ramp to the current version", deployments::ramp_to_current),
    case!(Entities, "to delete a version in use", deployments::delete_version),
    case!(Entities, "to delete a deployment with versions", deployments::delete_deployment),
    case!(Entities, "to create a version twice", deployments::create_version_twice),
    case!(Entities, "to pin to a version of another queue", deployments::pin),

    case!(Entities, "to limit a queue that is not in use", settings::limit_used_queue),
    case!(Entities, "the rate of a workflow queue", settings::limit_rate),
    case!(Namespace, "the id of a workflow rule", settings::create_rule_twice),
    case!(Namespace, "the name of a search attribute", settings::add_and_remove_attribute),
    case!(Namespace, "the version of a Nexus endpoint", settings::update_endpoint),
    case!(Namespace, "a second batch job", settings::start_second_job),

    case!(Cluster, "to register a namespace twice", cluster::register_twice),
    case!(Cluster, "the shortest retention", cluster::register_with_retention),
    case!(Cluster, "a start in a deprecated namespace", cluster::start_in_deprecated),
    case!(Cluster, "to delete a namespace", cluster::delete_namespace),
    case!(Cluster, "to revoke a key", cluster::revoke_key),
    case!(Cluster, "to rotate a revoked key", cluster::rotate_key),
    case!(Cluster, "an upgrade without an action", cluster::upgrade),
    case!(Last, "to drain a node", cluster::drain),
    case!(Last, "to split a shard", cluster::split),
];
