//! What keeps a run from moving, for a moment or for good.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::close_rules::is_notice;
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::enums::v1::{
    CallbackState, ParentClosePolicy, PendingWorkflowTaskState, WorkflowTaskFailedCause,
};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::time::time_ns;
use mainstay_base::Knob;
use mainstay_base::limits::IMPORT_SIZE_MAX;
use mainstay_base::sync::lock;

use crate::runs::{Run, decoded, execution};
use crate::{Migration, Result};

pub(crate) const SKIP_OR_END: &str =
    "let it continue as new or end, or leave it behind with --skip";
/// The identity of what a server does by itself.
pub(crate) const SERVER: &str = "history-service";
/// A parent close policy that is not carried out after so long never will be, as after a reset.
const PARENT_CLOSE_POLICY_TIMEOUT: Knob<Duration> = Knob::near(
    "migration: parent close policy within",
    Duration::from_secs(60),
);

/// Why a run cannot be copied. The text is shown to the operator.
pub(crate) enum Obstacle {
    /// The source's state is not all visible just now.
    Busy(&'static str),
    /// Waiting does not help; the operator must act.
    Lasting(String),
    /// It is above a limit that the target's operator can raise. The text names the setting.
    AboveLimit(String),
    /// As `Lasting`, for a problem that continuing as new does not end.
    Inherited(String),
}

/// Finds in a run's description a reason why it cannot be copied, and which the operator must resolve. `namespace_id`
/// is that of the source.
#[allow(deprecated)]
pub(crate) fn of_description(run: &Run, namespace_id: &str) -> Option<Obstacle> {
    let Run {
        info, description, ..
    } = run;
    let is_undelivered = |state| match state {
        CallbackState::Succeeded | CallbackState::Failed => false,
        // Those of a closed run have passed to its successor.
        CallbackState::Standby => run.is_open(),
        _ => true,
    };
    let uses_build_ids = !info.assigned_build_id.is_empty()
        || info
            .most_recent_worker_version_stamp
            .as_ref()
            .is_some_and(|stamp| stamp.use_versioning);
    // Temporal 1.26 and 1.27 had deployments without versions, which workers named by a series.
    let uses_deployment_series = info.versioning_info.as_ref().is_some_and(|versioning| {
        versioning.deployment.is_some()
            && versioning.version.is_empty()
            && versioning.deployment_version.is_none()
    });
    // The source goes on delivering a close notice, and `--finish` waits for that.
    let has_undelivered_callback = description
        .callbacks
        .iter()
        .filter(|callback| !is_notice(callback.callback.as_ref()))
        .any(|callback| is_undelivered(callback.state()));

    let obstacle = if has_undelivered_callback {
        Obstacle::Inherited("it has a callback that is not delivered yet".into())
    } else if !run.is_open() {
        return None;
    } else if info.parent_execution.is_some() && info.parent_namespace_id != namespace_id {
        Obstacle::Inherited("its parent is in another namespace".into())
    } else if uses_build_ids && info.versioning_info.is_none() {
        Obstacle::Inherited("it uses the legacy versioning by build ids".into())
    } else if uses_deployment_series {
        Obstacle::Inherited("it uses the legacy versioning by deployment series".into())
    } else if let Some(operation) = description.pending_nexus_operations.first() {
        Obstacle::Lasting(format!(
            "it waits for Nexus operation {:?} of endpoint {:?}",
            operation.operation, operation.endpoint
        ))
    } else if info.history_size_bytes > IMPORT_SIZE_MAX as i64 {
        Obstacle::Lasting(format!(
            "its history must have at most {IMPORT_SIZE_MAX} bytes, and has {}",
            info.history_size_bytes
        ))
    } else {
        return None;
    };
    Some(obstacle)
}

/// A run is busy while a worker has its workflow task: signals that arrive meanwhile are acknowledged,
/// but not in the history yet.
pub(crate) fn of_workflow_task(run: &Run) -> Option<Obstacle> {
    let is_started = run
        .description
        .pending_workflow_task
        .is_some_and(|task| task.state() == PendingWorkflowTaskState::Started);
    if is_started && run.is_open() {
        return Some(Obstacle::Busy("a worker has its workflow task"));
    }
    None
}

/// The identity of the worker or client that has caused an event. `None` if the server, another
/// workflow or the migration itself has.
pub(crate) fn author(event: &HistoryEvent) -> Option<&str> {
    let identity = match event.attributes.as_ref()? {
        A::WorkflowExecutionStartedEventAttributes(a)
            if a.parent_workflow_execution.is_none() && a.continued_execution_run_id.is_empty() =>
        {
            &a.identity
        }
        A::WorkflowExecutionSignaledEventAttributes(a)
            if a.external_workflow_execution.is_none() =>
        {
            &a.identity
        }
        A::WorkflowExecutionCancelRequestedEventAttributes(a)
            if a.external_workflow_execution.is_none() =>
        {
            &a.identity
        }
        A::WorkflowExecutionTerminatedEventAttributes(a) => &a.identity,
        A::WorkflowExecutionOptionsUpdatedEventAttributes(a) => &a.identity,
        A::WorkflowExecutionPausedEventAttributes(a) => &a.identity,
        A::WorkflowExecutionUnpausedEventAttributes(a) => &a.identity,
        A::WorkflowTaskCompletedEventAttributes(a) => &a.identity,
        A::WorkflowTaskFailedEventAttributes(a)
            if a.cause() == WorkflowTaskFailedCause::ResetWorkflow =>
        {
            mainstay_engine::RESETTER
        }
        A::ActivityTaskCompletedEventAttributes(a) => &a.identity,
        A::ActivityTaskFailedEventAttributes(a) => &a.identity,
        A::ActivityTaskCanceledEventAttributes(a) => &a.identity,
        _ => return None,
    };

    // Temporal closes many children by a workflow of its own.
    let is_internal = [
        SERVER,
        IDENTITY,
        "temporal-sys-parent-close-policy-workflow",
    ]
    .contains(&identity);
    if is_internal { None } else { Some(identity) }
}

impl Migration {
    /// Finds in the history of an open run an obstacle to copying it: a `Busy` one may pass, and for a `Lasting` one
    /// the operator must act. Also records the task queues that the run has used, copies its worker deployment,
    /// and checks its Nexus endpoints.
    pub(crate) async fn check_history(
        &self,
        run: &Run,
        events: &[Bytes],
    ) -> Result<Option<Obstacle>> {
        let mut queues = BTreeSet::from([run.info.task_queue.clone()]);
        let mut endpoints = BTreeSet::new();
        // Signals and cancel requests to other workflows whose outcome is not recorded yet.
        let mut unanswered = 0;
        let children = &run.description.pending_children;

        for event in decoded(events) {
            match event.attributes {
                Some(A::ActivityTaskScheduledEventAttributes(a)) => {
                    queues.extend(a.task_queue.map(|queue| queue.name))
                }
                Some(A::NexusOperationScheduledEventAttributes(a)) => {
                    endpoints.insert(a.endpoint);
                }
                Some(A::StartChildWorkflowExecutionInitiatedEventAttributes(a))
                    if !["", &self.options.source].contains(&a.namespace.as_str())
                        && children
                            .iter()
                            .any(|child| child.initiated_id == event.event_id) =>
                {
                    return Ok(Some(Obstacle::Lasting(format!(
                        "its child {:?} is in namespace {}",
                        a.workflow_id, a.namespace
                    ))));
                }
                Some(
                    A::SignalExternalWorkflowExecutionInitiatedEventAttributes(_)
                    | A::RequestCancelExternalWorkflowExecutionInitiatedEventAttributes(_),
                ) => unanswered += 1,
                Some(
                    A::ExternalWorkflowExecutionSignaledEventAttributes(_)
                    | A::SignalExternalWorkflowExecutionFailedEventAttributes(_)
                    | A::ExternalWorkflowExecutionCancelRequestedEventAttributes(_)
                    | A::RequestCancelExternalWorkflowExecutionFailedEventAttributes(_),
                ) => unanswered -= 1,
                _ => {}
            }
        }

        // An activity may have been moved to another task queue since it was scheduled.
        for activity in &run.description.pending_activities {
            queues.extend(
                activity
                    .activity_options
                    .clone()
                    .and_then(|options| options.task_queue)
                    .map(|queue| queue.name),
            );
        }
        self.note_queues(queues).await?;

        if let Some(obstacle) = self.copy_deployment_of(run).await? {
            return Ok(Some(obstacle));
        }
        for name in endpoints {
            if !self.check_endpoint(&name).await? {
                return Ok(Some(Obstacle::Busy(
                    "it calls a Nexus endpoint that the target lacks",
                )));
            }
        }

        // A run is busy while a worker has its workflow task, since new signals are not in the history yet.
        if let Some(obstacle) = of_workflow_task(run) {
            return Ok(Some(obstacle));
        }
        let is_starting_child = children.iter().any(|child| child.run_id.is_empty());
        if unanswered > 0 || is_starting_child {
            return Ok(Some(Obstacle::Busy(
                "its request to another workflow is not answered",
            )));
        }
        Ok(None)
    }

    /// Finds an obstacle to copying a run in the source's messages between it and its children: a child's result, or
    /// the parent close policy. One that is still under way would be lost in the copy. A `Busy` obstacle may pass.
    pub(crate) async fn check_relations(&self, run: &Run) -> Result<Option<Obstacle>> {
        // A run is busy while a worker has its workflow task, since new signals are not in the history yet.
        if let Some(obstacle) = of_workflow_task(run) {
            return Ok(Some(obstacle));
        }

        let closed_for_ns = self
            .now_ns()
            .saturating_sub(time_ns(run.info.close_time.as_ref()));
        let is_policy_overdue = closed_for_ns > PARENT_CLOSE_POLICY_TIMEOUT.get().as_nanos() as i64;
        let was_reset = !run.extended.reset_run_id.is_empty();
        if !run.is_open() && (is_policy_overdue || was_reset) {
            return Ok(None);
        }

        for pending in &run.description.pending_children {
            if !run.is_open() && pending.parent_close_policy() == ParentClosePolicy::Abandon {
                continue;
            }

            let child = self
                .source
                .describe(&execution(&pending.workflow_id, ""))
                .await?;
            let running_child = child.filter(|child| {
                child.is_open()
                    && [&child.info.first_run_id, &child.id.run_id].contains(&&pending.run_id)
            });

            let problem = match (running_child, pending.parent_close_policy()) {
                (None, _) if run.is_open() => "it waits for a child that does not run",
                (Some(child), policy)
                    if !run.is_open() && child.info.parent_execution.as_ref() == Some(&run.id) =>
                {
                    match policy {
                        ParentClosePolicy::RequestCancel if child.extended.cancel_requested => {
                            continue;
                        }
                        _ => "its parent close policy is not carried out yet",
                    }
                }
                _ => continue,
            };
            return Ok(Some(Obstacle::Busy(problem)));
        }
        Ok(None)
    }

    /// Reports a blocker if a client or worker has used this run after the source was to be stopped. It may have
    /// changed other runs too since they were read. `copy` is the target's copy of the run, if it has one.
    pub(crate) fn check_late_use(&self, run: &Run, copy: Option<&Run>, events: &[Bytes]) {
        // Only events that the copy lacks count, so that a clock that is ahead blocks once at most.
        let new_events = events
            .get(copy.map_or(0, |copy| copy.info.history_length as usize)..)
            .unwrap_or_default();
        let stopped_ns = lock(&self.record).stopped_ns;
        let late =
            decoded(new_events).filter(|event| time_ns(event.event_time.as_ref()) > stopped_ns);

        // Schedules act until they are paused.
        let mut authors = late.filter_map(|event| {
            author(&event)
                .filter(|identity| !identity.starts_with("temporal-scheduler-"))
                .map(str::to_owned)
        });
        let mut activities = run.description.pending_activities.iter();
        let heartbeating =
            activities.find(|activity| time_ns(activity.last_heartbeat_time.as_ref()) > stopped_ns);

        if let Some(identity) = authors
            .next()
            .or(heartbeating.map(|activity| activity.last_worker_identity.clone()))
        {
            self.block(
                "client or worker",
                &identity,
                "it still uses the source",
                "stop it, and repeat the command",
            );
        }
    }
}
