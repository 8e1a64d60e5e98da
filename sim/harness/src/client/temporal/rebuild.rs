//! What Temporal rebuilds of a run from its events alone. Activities begin again at attempt 1, and the run timeout anew.

use std::collections::BTreeMap;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    EventType, PendingActivityState, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::temporal::workflow::v1::{
    PendingActivityInfo, PendingChildExecutionInfo, PendingWorkflowTaskInfo,
    WorkflowExecutionExtendedInfo, WorkflowExecutionInfo,
};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse as Description;
use mainstay_api::time::{nanos, time, time_ns};

/// Describes the run that an import of these events makes at the time `now_ns`.
pub(super) fn describe(
    id: &WorkflowExecution,
    events: &[HistoryEvent],
    now_ns: i64,
) -> Description {
    let first = &events[0];
    let last = &events[events.len() - 1];
    let Some(A::WorkflowExecutionStartedEventAttributes(started)) = &first.attributes else {
        panic!("an imported history begins with {first:?}");
    };

    let status = status_after(last.event_type());
    let backoff_ns = nanos(started.first_workflow_task_backoff.as_ref());
    let execution_ns = time_ns(first.event_time.as_ref()) + backoff_ns;
    let run_timeout_ns = nanos(started.workflow_run_timeout.as_ref());
    let info = WorkflowExecutionInfo {
        execution: Some(id.clone()),
        status: status as i32,
        history_length: events.len() as i64,
        start_time: first.event_time,
        execution_time: time(execution_ns),
        close_time: last.event_time.filter(|_| status != Status::Running),
        parent_execution: started.parent_workflow_execution.clone(),
        first_run_id: started.first_execution_run_id.clone(),
        state_transition_count: 1,
        ..WorkflowExecutionInfo::default()
    };
    let extended = WorkflowExecutionExtendedInfo {
        execution_expiration_time: started.workflow_execution_expiration_time,
        run_expiration_time: time(now_ns + backoff_ns + run_timeout_ns)
            .filter(|_| run_timeout_ns > 0),
        ..WorkflowExecutionExtendedInfo::default()
    };

    Description {
        workflow_execution_info: Some(info),
        workflow_extended_info: Some(extended),
        ..pending_work(events)
    }
}

fn status_after(last: EventType) -> Status {
    match last {
        EventType::WorkflowExecutionCompleted => Status::Completed,
        EventType::WorkflowExecutionFailed => Status::Failed,
        EventType::WorkflowExecutionTimedOut => Status::TimedOut,
        EventType::WorkflowExecutionContinuedAsNew => Status::ContinuedAsNew,
        EventType::WorkflowExecutionCanceled => Status::Canceled,
        EventType::WorkflowExecutionTerminated => Status::Terminated,
        _ => Status::Running,
    }
}

/// A description with only the workflow task, the activities and the children that the events leave pending. It knows the
/// outcomes that the tenant's workflows have.
fn pending_work(events: &[HistoryEvent]) -> Description {
    let mut task = None;
    let mut activities = BTreeMap::new();
    let mut children = BTreeMap::new();

    for event in events {
        match &event.attributes {
            Some(A::WorkflowTaskScheduledEventAttributes(_)) => {
                task = Some(PendingWorkflowTaskInfo::default());
            }
            Some(A::WorkflowTaskCompletedEventAttributes(_)) => task = None,
            Some(A::ActivityTaskScheduledEventAttributes(scheduled)) => {
                let activity = PendingActivityInfo {
                    activity_id: scheduled.activity_id.clone(),
                    state: PendingActivityState::Scheduled as i32,
                    attempt: 1,
                    scheduled_time: event.event_time,
                    ..PendingActivityInfo::default()
                };
                activities.insert(event.event_id, activity);
            }
            Some(A::ActivityTaskCompletedEventAttributes(ended)) => {
                activities.remove(&ended.scheduled_event_id);
            }
            Some(A::ChildWorkflowExecutionStartedEventAttributes(started)) => {
                let execution = started.workflow_execution.clone().unwrap_or_default();
                let child = PendingChildExecutionInfo {
                    workflow_id: execution.workflow_id,
                    run_id: execution.run_id,
                    initiated_id: started.initiated_event_id,
                    ..PendingChildExecutionInfo::default()
                };
                children.insert(started.initiated_event_id, child);
            }
            Some(A::ChildWorkflowExecutionCompletedEventAttributes(ended)) => {
                children.remove(&ended.initiated_event_id);
            }
            Some(A::ChildWorkflowExecutionTimedOutEventAttributes(ended)) => {
                children.remove(&ended.initiated_event_id);
            }
            _ => {}
        }
    }

    Description {
        pending_workflow_task: task,
        pending_activities: activities.into_values().collect(),
        pending_children: children.into_values().collect(),
        ..Description::default()
    }
}

/// Whether the run has closed, and another one continues it. It knows the outcomes that the tenant's workflows have.
pub(super) fn names_successor(events: &[HistoryEvent]) -> bool {
    match events.last().and_then(|last| last.attributes.as_ref()) {
        Some(A::WorkflowExecutionContinuedAsNewEventAttributes(_)) => true,
        Some(A::WorkflowExecutionTimedOutEventAttributes(ended)) => {
            !ended.new_execution_run_id.is_empty()
        }
        _ => false,
    }
}

/// The namespace ids by which the events name a parent or a child.
pub(super) fn namespace_ids_of_relatives(events: &[HistoryEvent]) -> impl Iterator<Item = &String> {
    events.iter().filter_map(|event| match &event.attributes {
        Some(A::WorkflowExecutionStartedEventAttributes(started)) => {
            let is_child = started.parent_workflow_execution.is_some();
            is_child.then_some(&started.parent_workflow_namespace_id)
        }
        Some(A::StartChildWorkflowExecutionInitiatedEventAttributes(child)) => {
            Some(&child.namespace_id)
        }
        Some(A::ChildWorkflowExecutionStartedEventAttributes(child)) => Some(&child.namespace_id),
        _ => None,
    })
}
