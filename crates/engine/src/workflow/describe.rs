//! DescribeWorkflowExecution: builds a run's description from its rows, and changes nothing.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstay_api::log::SpeculativeTask;
use mainstay_api::record::{
    ActivityPause, ActivityRecord, ChildRecord, RequestIdRecord, RunVersioning, WorkerBuild,
    WorkflowTaskRecord,
};
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_api::temporal::common::v1::{
    ActivityType, WorkerVersionStamp, WorkflowExecution, WorkflowType,
};
use mainstay_api::temporal::enums::v1::{
    EventType, PendingActivityState, PendingWorkflowTaskState,
};
use mainstay_api::temporal::history::v1::WorkflowExecutionStartedEventAttributes as StartedAttributes;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflow::v1::pending_activity_info::{
    PauseInfo, pause_info::Manual, pause_info::PausedBy, pause_info::Rule,
};
use mainstay_api::temporal::workflow::v1::{
    DeploymentVersionTransition, PendingActivityInfo, PendingChildExecutionInfo,
    PendingWorkflowTaskInfo, RequestIdInfo, WorkflowExecutionConfig, WorkflowExecutionExtendedInfo,
    WorkflowExecutionInfo, WorkflowExecutionPauseInfo, WorkflowExecutionVersioningInfo,
};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_base::{RunId, Timestamp};
use prost_types::Timestamp as ProtoTimestamp;

use crate::nexus::describe::{callback_info, operation_info};
use crate::nexus::{callbacks, in_workflow};
use crate::state::convert::{deadline, duration, time};
use crate::state::run::Run;
use crate::state::store::{EntityKey, Fault, Store, Table};
use crate::state::transaction::{Transaction, decode};
use crate::state::versioning;
use crate::tasks::activities::is_backing_off;
use crate::tasks::activity_operations::without_error_types;
use crate::tasks::workflow_task::normal_queue;
use crate::workflow::{lifecycle, time_skipping};
use crate::{ApplyResult, Context, Error, Stop};

/// The year 1: what Temporal shows for a run that never expires.
const NEVER: ProtoTimestamp = ProtoTimestamp {
    seconds: -62_135_596_800,
    nanos: 0,
};

/// Describes a run; an empty run id means the current one.
///
/// `speculative` has the speculative workflow tasks, which exist only in the leader's memory.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such run.
pub fn describe(
    store: &dyn Store,
    entity: &EntityKey,
    run_id: &str,
    speculative: &[SpeculativeTask],
    now: Timestamp,
) -> Result<Result<DescribeWorkflowExecutionResponse, Error>, Fault> {
    let context = Context {
        now,
        ..Context::of_reader()
    };
    let mut tx = Transaction::new(context, store, Arc::new(entity.clone()));
    tx.speculative = speculative;
    let described = response(&tx, run_id);

    // This reports a failed read of the run's details, which the transaction has only noted so far.
    let changes = tx.into_changes()?;
    debug_assert!(changes.is_empty(), "who looks at a run would change it");

    match described {
        Ok(response) => Ok(Ok(response)),
        Err(Stop::Refused(error)) => Ok(Err(error)),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

/// The deprecated version string of unversioned workers.
const NO_VERSION: &str = "__unversioned__";

/// Builds the description of a run, with all that is pending in it. An empty `run_id` means the current run.
fn response(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<DescribeWorkflowExecutionResponse> {
    let run = Run::load(tx, run_id)?;
    let started = lifecycle::started_attributes(tx, &run)?;

    let mut pending_activities = Vec::new();
    for activity in tx.scan_records::<ActivityRecord>(Table::Activity, run.id)? {
        pending_activities.push(activity_info(&run, &activity));
    }
    let children = tx.scan_records::<ChildRecord>(Table::Child, run.id)?;

    Ok(DescribeWorkflowExecutionResponse {
        execution_config: Some(execution_config(tx, &run, &started)),
        workflow_execution_info: Some(execution_info(tx, &run)),
        pending_activities,
        pending_children: children.into_iter().map(child_info).collect(),
        pending_workflow_task: run.record.workflow_task.as_ref().map(task_info),
        workflow_extended_info: Some(extended_info(tx, &run)?),
        pending_nexus_operations: in_workflow::all(tx, &run)?
            .into_iter()
            .map(operation_info)
            .collect(),
        callbacks: callbacks::all(tx, &run)?
            .into_iter()
            .map(callback_info)
            .collect(),
    })
}

pub(super) fn execution_config(
    tx: &Transaction<'_>,
    run: &Run,
    started: &StartedAttributes,
) -> WorkflowExecutionConfig {
    let record = &run.record;
    WorkflowExecutionConfig {
        task_queue: normal_queue(&record.task_queue),
        workflow_execution_timeout: started.workflow_execution_timeout,
        workflow_run_timeout: started.workflow_run_timeout,
        default_workflow_task_timeout: duration(record.task_timeout_ns),
        user_metadata: run.details(tx).user_metadata.clone(),
    }
}

/// A workflow execution, or `None` for an empty workflow id, such as that of a parent that does not exist.
fn execution(workflow_id: &str, run_id: &str) -> Option<WorkflowExecution> {
    if workflow_id.is_empty() {
        return None;
    }
    Some(WorkflowExecution {
        workflow_id: workflow_id.to_string(),
        run_id: run_id.to_string(),
    })
}

/// The part of a description that sums up the run: its ids, status, times, sizes, relatives and versioning.
#[allow(deprecated)]
pub(super) fn execution_info(tx: &Transaction<'_>, run: &Run) -> WorkflowExecutionInfo {
    let record = &run.record;
    let details = run.details(tx);

    let execution_duration = if record.close_ns == 0 {
        None
    } else {
        duration(record.close_ns - record.execution_ns)
    };
    let versioning_info = match (&record.versioning, &details.versioning_override) {
        (Some(versioning), _) => Some(versioning_info(versioning)),
        // Feature level 1 stores an override only in the details.
        (None, Some(stored)) => Some(WorkflowExecutionVersioningInfo {
            versioning_override: Some(versioning::shown(stored)),
            ..WorkflowExecutionVersioningInfo::default()
        }),
        (None, None) => None,
    };
    let deployment_name = record
        .versioning
        .as_ref()
        .map(|versioning| versioning.deployment_name.clone());

    WorkflowExecutionInfo {
        execution: execution(&tx.entity.workflow_id, &record.run_id),
        r#type: Some(WorkflowType {
            name: record.workflow_type.clone(),
        }),
        start_time: time(record.start_ns),
        close_time: time(record.close_ns),
        status: record.status,
        history_length: record.next_event_id - 1,
        parent_namespace_id: details.parent_namespace_id.clone(),
        parent_execution: execution(&details.parent_workflow_id, &details.parent_run_id),
        execution_time: time(record.execution_ns),
        // These three are set even if they are empty, because clients read them without checking.
        memo: Some(details.memo.clone().unwrap_or_default()),
        search_attributes: Some(details.search_attributes.clone().unwrap_or_default()),
        auto_reset_points: Some(details.reset_points.clone().unwrap_or_default()),
        task_queue: record.task_queue.clone(),
        state_transition_count: record.state_transition_count,
        history_size_bytes: record.history_size_bytes,
        external_payload_count: record.external_payload_count,
        external_payload_size_bytes: record.external_payload_bytes,
        execution_duration,
        root_execution: execution(&details.root_workflow_id, &details.root_run_id),
        first_run_id: details.first_execution_run_id.clone(),
        priority: record.priority.clone(),
        most_recent_worker_version_stamp: record.last_build.as_ref().and_then(version_stamp),
        versioning_info,
        worker_deployment_name: deployment_name.unwrap_or_default(),
        ..WorkflowExecutionInfo::default()
    }
}

/// A run's versioning state, with each version both as a message and in the deprecated string form.
#[allow(deprecated)]
fn versioning_info(state: &RunVersioning) -> WorkflowExecutionVersioningInfo {
    let version_transition =
        state
            .transition
            .as_ref()
            .map(|transition| DeploymentVersionTransition {
                version: match &transition.to {
                    Some(version) => versioning::in_one(version),
                    None => NO_VERSION.to_string(),
                },
                deployment_version: transition.to.clone(),
            });

    WorkflowExecutionVersioningInfo {
        behavior: state.behavior,
        version: state
            .version
            .as_ref()
            .map(versioning::in_one)
            .unwrap_or_default(),
        deployment_version: state.version.clone(),
        versioning_override: state.versioning_override.as_ref().map(versioning::shown),
        version_transition,
        revision_number: state.revision,
        continue_as_new_initial_versioning_behavior: state.initial_behavior,
        ..WorkflowExecutionVersioningInfo::default()
    }
}

/// The version stamp of a worker's build, if it reported a build id. A build of a deployment is shown as a deployment version instead.
fn version_stamp(build: &WorkerBuild) -> Option<WorkerVersionStamp> {
    if build.build_id.is_empty() || build.is_deployed {
        return None;
    }
    Some(WorkerVersionStamp {
        build_id: build.build_id.clone(),
        ..WorkerVersionStamp::default()
    })
}

fn task_info(task: &WorkflowTaskRecord) -> PendingWorkflowTaskInfo {
    let started = task.started_event_id != 0;
    let state = if started {
        PendingWorkflowTaskState::Started
    } else {
        PendingWorkflowTaskState::Scheduled
    };
    PendingWorkflowTaskInfo {
        state: state as i32,
        scheduled_time: time(task.scheduled_ns),
        original_scheduled_time: time(task.original_scheduled_ns),
        started_time: time(task.started_ns),
        attempt: task.attempt,
    }
}

/// What a description shows of a pending activity. During a backoff, its scheduled time is that of the next attempt.
#[allow(deprecated)]
pub(super) fn activity_info(run: &Run, activity: &ActivityRecord) -> PendingActivityInfo {
    let mut info = PendingActivityInfo {
        activity_id: activity.activity_id.clone(),
        activity_type: Some(ActivityType {
            name: activity.activity_type.clone(),
        }),
        state: activity_state(activity) as i32,
        heartbeat_details: activity.heartbeat_details.clone(),
        last_heartbeat_time: time(activity.last_heartbeat_ns),
        last_started_time: time(activity.started_ns),
        attempt: activity.attempt,
        maximum_attempts: activity
            .retry_policy
            .as_ref()
            .map_or(0, |policy| policy.maximum_attempts),
        scheduled_time: time(activity.scheduled_ns),
        expiration_time: time(deadline(
            activity.scheduled_ns,
            activity.schedule_to_close_ns,
        )),
        last_failure: activity.last_failure.clone(),
        last_worker_identity: activity.last_worker_identity.clone(),
        last_worker_deployment_version: activity
            .last_version
            .as_ref()
            .map(versioning::in_one)
            .unwrap_or_default(),
        last_deployment_version: activity.last_version.clone(),
        last_attempt_complete_time: time(activity.last_attempt_complete_ns),
        activity_options: Some(activity_options(activity)),
        priority: activity.priority.clone(),
        paused: activity.pause.is_some(),
        pause_info: activity.pause.as_ref().map(pause_info),
        ..PendingActivityInfo::default()
    };

    // An activity that was scheduled by the workflow task which closed its run was never dispatched. It looks as if it were backing off,
    // but has no later attempt, which the comparison of the times shows.
    let next_attempt_ns = activity.attempt_scheduled_ns;
    let waits_for_retry = is_backing_off(run, activity) && next_attempt_ns > activity.scheduled_ns;
    if waits_for_retry {
        info.scheduled_time = time(next_attempt_ns);
        info.next_attempt_schedule_time = time(next_attempt_ns);
        info.current_retry_interval =
            duration(next_attempt_ns.saturating_sub(activity.last_attempt_complete_ns));
    }
    info
}

fn activity_state(activity: &ActivityRecord) -> PendingActivityState {
    if activity.cancel_requested {
        return PendingActivityState::CancelRequested;
    }

    let is_started = activity.started_ns != 0;
    let is_paused = activity.pause.is_some();
    match (is_started, is_paused) {
        (false, false) => PendingActivityState::Scheduled,
        (true, false) => PendingActivityState::Started,
        (false, true) => PendingActivityState::Paused,
        (true, true) => PendingActivityState::PauseRequested,
    }
}

/// An activity's current options, in the form in which Temporal describes them.
fn activity_options(activity: &ActivityRecord) -> ActivityOptions {
    ActivityOptions {
        task_queue: Some(TaskQueue {
            name: activity.task_queue.clone(),
            normal_name: activity.task_queue.clone(),
            ..TaskQueue::default()
        }),
        schedule_to_close_timeout: duration(activity.schedule_to_close_ns),
        schedule_to_start_timeout: duration(activity.schedule_to_start_ns),
        start_to_close_timeout: duration(activity.start_to_close_ns),
        heartbeat_timeout: duration(activity.heartbeat_ns),
        retry_policy: activity.retry_policy.clone().map(without_error_types),
        priority: activity.priority.clone(),
        ..ActivityOptions::default()
    }
}

fn pause_info(pause: &ActivityPause) -> PauseInfo {
    let identity = pause.identity.clone();
    let reason = pause.reason.clone();
    let paused_by = if pause.rule_id.is_empty() {
        PausedBy::Manual(Manual { identity, reason })
    } else {
        PausedBy::Rule(Rule {
            rule_id: pause.rule_id.clone(),
            identity,
            reason,
        })
    };

    PauseInfo {
        pause_time: time(pause.time_ns),
        paused_by: Some(paused_by),
    }
}

pub(super) fn child_info(child: ChildRecord) -> PendingChildExecutionInfo {
    PendingChildExecutionInfo {
        workflow_id: child.workflow_id,
        run_id: child.run_id,
        workflow_type_name: child.workflow_type,
        initiated_id: child.initiated_event_id,
        parent_close_policy: child.policy,
    }
}

/// The extended part of a description: the run's deadlines, reset, pause and time skipping, and the request ids that
/// are attached to it.
pub(super) fn extended_info(
    tx: &Transaction<'_>,
    run: &Run,
) -> Result<WorkflowExecutionExtendedInfo, Fault> {
    let record = &run.record;
    Ok(WorkflowExecutionExtendedInfo {
        propagated_nexus_serialization_context: run.details(tx).nexus_context.clone(),
        execution_expiration_time: time(record.execution_deadline_ns),
        run_expiration_time: time(record.run_deadline_ns).or(Some(NEVER)),
        cancel_requested: record.cancel_requested,
        last_reset_time: time(record.last_reset_ns),
        original_start_time: time(record.start_ns),
        reset_run_id: run.details(tx).reset_run_id.clone(),
        request_id_infos: update_request_ids(tx, run)?
            .into_iter()
            .chain(request_ids(tx, Table::RequestId, run.id)?)
            .collect(),
        pause_info: record
            .pause
            .as_ref()
            .map(|pause| WorkflowExecutionPauseInfo {
                identity: pause.identity.clone(),
                paused_time: time(pause.time_ns),
                reason: pause.reason.clone(),
            }),
        time_skipping_info: time_skipping::info(tx, run),
    })
}

/// The events of a run's signals, by request id. Links refer to a signal's event by that id.
///
/// # Errors
/// If the store fails.
pub fn signal_request_ids(
    store: &dyn Store,
    entity: &EntityKey,
    run: RunId,
) -> Result<BTreeMap<String, RequestIdInfo>, Fault> {
    request_ids(
        &Transaction::new(Context::of_reader(), store, Arc::new(entity.clone())),
        Table::SignalRequest,
        run,
    )
}

/// The requests that attached callbacks to updates, each with the first event of its update.
fn update_request_ids(
    tx: &Transaction<'_>,
    run: &Run,
) -> Result<BTreeMap<String, RequestIdInfo>, Fault> {
    let mut infos = BTreeMap::new();
    for callback in callbacks::all(tx, run)? {
        if callback.attached_request_id.is_empty() {
            continue;
        }
        let Some(update) = crate::state::updates::find(tx, run, &callback.update_id)? else {
            continue;
        };

        let (event_type, event_id) = if update.admitted_event_id != 0 {
            (
                EventType::WorkflowExecutionUpdateAdmitted,
                update.admitted_event_id,
            )
        } else {
            (
                EventType::WorkflowExecutionUpdateAccepted,
                update.accepted_event_id,
            )
        };
        let info = RequestIdInfo {
            event_type: event_type as i32,
            event_id,
            buffered: false,
        };
        infos.insert(callback.attached_request_id, info);
    }
    Ok(infos)
}

/// The request ids in one of a run's tables, each with the event that it caused. From the table `RequestId`, those of signals are left out.
fn request_ids(
    tx: &Transaction<'_>,
    table: Table,
    run: RunId,
) -> Result<BTreeMap<String, RequestIdInfo>, Fault> {
    let mut infos = BTreeMap::new();
    for (id, value) in tx.scan(table, run)? {
        let seen: RequestIdRecord = decode(table, value)?;
        if table == Table::RequestId && seen.event_type() == EventType::WorkflowExecutionSignaled {
            continue;
        }

        let buffered = seen.event_id == 0;
        let info = RequestIdInfo {
            event_type: seen.event_type,
            event_id: seen.event_id,
            buffered,
        };
        infos.insert(String::from_utf8_lossy(&id).into_owned(), info);
    }
    Ok(infos)
}
