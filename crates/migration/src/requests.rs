//! The requests that create again what a cluster or a backup shows. A migration and a restore both send them.
//!
//! They name no namespace. Where the original does not tell an identity or a request id, that is the caller's too.

use mainstay_api::admin::{SetTaskQueueLimitsRequest, TaskQueueLimits};
use mainstay_api::temporal::activity::v1::ActivityExecutionInfo;
use mainstay_api::temporal::common::v1::{Callback, WorkflowExecution};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::rules::v1::WorkflowRule;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{duration, nanos, time_ns};

/// Starts a workflow as the first event of a run says, due at the same time as that run. `None` if the event is no start.
pub(crate) fn start_workflow(
    first: HistoryEvent,
    now_ns: i64,
) -> Option<api::StartWorkflowExecutionRequest> {
    let Attributes::WorkflowExecutionStartedEventAttributes(started) = first.attributes? else {
        return None;
    };

    // The backoff of a cron workflow follows from its schedule, and a request must not have both.
    let backoff_ns = nanos(started.first_workflow_task_backoff.as_ref());
    let delay_ns = remaining_ns(time_ns(first.event_time.as_ref()), backoff_ns, now_ns);
    let is_delayed = delay_ns > 0 && started.cron_schedule.is_empty();

    Some(api::StartWorkflowExecutionRequest {
        workflow_id: started.workflow_id,
        workflow_type: started.workflow_type,
        task_queue: started.task_queue,
        input: started.input,
        workflow_execution_timeout: started.workflow_execution_timeout,
        workflow_run_timeout: started.workflow_run_timeout,
        workflow_task_timeout: started.workflow_task_timeout,
        workflow_start_delay: duration(delay_ns).filter(|_| is_delayed),
        identity: started.identity,
        retry_policy: started.retry_policy,
        cron_schedule: started.cron_schedule,
        memo: started.memo,
        search_attributes: started.search_attributes,
        header: started.header,
        continued_failure: started.continued_failure,
        last_completion_result: started.last_completion_result,
        completion_callbacks: started.completion_callbacks,
        priority: started.priority,
        versioning_override: started.versioning_override,
        time_skipping_config: started.time_skipping_config,
        user_metadata: first.user_metadata,
        links: first.links,
        ..Default::default()
    })
}

/// Sends the signal of an event to a workflow's current run. `None` if the event is no signal.
///
/// It has the signal's own request id, so that a client which repeats it is recognised, or else `fallback_request_id`.
pub(crate) fn signal(
    workflow_id: &str,
    event: &HistoryEvent,
    fallback_request_id: &str,
) -> Option<api::SignalWorkflowExecutionRequest> {
    let Attributes::WorkflowExecutionSignaledEventAttributes(signal) = event.attributes.as_ref()?
    else {
        return None;
    };
    let signal = signal.clone();

    Some(api::SignalWorkflowExecutionRequest {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: workflow_id.into(),
            run_id: String::new(),
        }),
        request_id: if signal.request_id.is_empty() {
            fallback_request_id.into()
        } else {
            signal.request_id
        },
        signal_name: signal.signal_name,
        input: signal.input,
        identity: signal.identity,
        header: signal.header,
        links: event.links.clone(),
        ..Default::default()
    })
}

/// Starts a standalone activity again, with what is left of its start delay. Its attempts and timeouts start over.
///
/// `description` is the rest of the description from which `info` was taken.
pub(crate) fn start_activity(
    info: ActivityExecutionInfo,
    description: api::DescribeActivityExecutionResponse,
    now_ns: i64,
) -> api::StartActivityExecutionRequest {
    let scheduled_ns = time_ns(info.schedule_time.as_ref());
    let delay_ns = remaining_ns(scheduled_ns, nanos(info.start_delay.as_ref()), now_ns);

    api::StartActivityExecutionRequest {
        activity_id: info.activity_id,
        activity_type: info.activity_type,
        task_queue: Some(TaskQueue {
            name: info.task_queue,
            ..TaskQueue::default()
        }),
        schedule_to_close_timeout: info.schedule_to_close_timeout,
        schedule_to_start_timeout: info.schedule_to_start_timeout,
        start_to_close_timeout: info.start_to_close_timeout,
        heartbeat_timeout: info.heartbeat_timeout,
        start_delay: duration(delay_ns).filter(|_| delay_ns > 0),
        retry_policy: info.retry_policy,
        completion_callbacks: callbacks(&description).cloned().collect(),
        input: description.input,
        search_attributes: info.search_attributes,
        header: info.header,
        user_metadata: info.user_metadata,
        priority: info.priority,
        links: info.links,
        ..Default::default()
    }
}

/// The completion callbacks of a standalone activity.
pub(crate) fn callbacks(
    description: &api::DescribeActivityExecutionResponse,
) -> impl Iterator<Item = &Callback> {
    description
        .callbacks
        .iter()
        .filter_map(|shown| shown.info.as_ref()?.callback.as_ref())
}

/// Creates a workflow rule in the name of its author.
pub(crate) fn create_rule(rule: WorkflowRule) -> api::CreateWorkflowRuleRequest {
    api::CreateWorkflowRuleRequest {
        spec: rule.spec,
        identity: rule.created_by_identity,
        description: rule.description,
        ..Default::default()
    }
}

/// Gives a task queue exactly these concurrency limits, and pauses or resumes it.
pub(crate) fn set_queue_limits(limits: TaskQueueLimits) -> SetTaskQueueLimitsRequest {
    SetTaskQueueLimitsRequest {
        namespace: String::new(),
        task_queue: limits.task_queue,
        max_running: limits.max_running,
        max_running_per_key: limits.max_running_per_key,
        paused: Some(limits.paused),
        reason: limits.reason,
        identity: limits.identity,
        // Both limits are removed before the given ones are set.
        clear: true,
        // The queue need not have workers or tasks yet.
        allow_unknown: true,
    }
}

/// What is left of a delay that began at `began_ns`. It is never more than the delay, whatever the clocks say.
fn remaining_ns(began_ns: i64, delay_ns: i64, now_ns: i64) -> i64 {
    let due_ns = began_ns.saturating_add(delay_ns);
    due_ns.saturating_sub(now_ns).min(delay_ns)
}
