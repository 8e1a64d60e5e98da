//! Adds to the description of a run what older releases of Temporal leave out, and the import needs. It follows from the
//! history.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_api::temporal::enums::v1::{EventType, PendingActivityState};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::workflow::v1::{PendingActivityInfo, WorkflowExecutionExtendedInfo};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_api::time::{nanos, time, time_ns};

use crate::Migration;
use crate::runs::{Run, decoded};

/// The description to import with a run's `events`.
pub(crate) fn completed(run: &Run, events: &[Bytes]) -> DescribeWorkflowExecutionResponse {
    let mut description = run.description.clone();

    // Temporal 1.27 is the first to have it.
    if description.workflow_extended_info.is_none() {
        description.workflow_extended_info = extended_info(run, events);
    }

    let scheduled = scheduled_events(run, events);
    for activity in &mut description.pending_activities {
        if let Some(event) = scheduled.get(activity.activity_id.as_str()) {
            complete_times(activity, event.time_ns);
        }
    }
    description
}

impl Migration {
    /// Does for the activities whose description has no options what [`Self::note_short_timeouts`] does for the others.
    pub(crate) fn note_undescribed_timeouts(&self, run: &Run, events: &[Bytes]) {
        for event in scheduled_events(run, events).values() {
            if run.is_open() && event.has_one_attempt {
                self.note_only_attempt(run, event.timeouts_ns);
            }
        }
    }
}

/// What the Scheduled event of an activity says.
struct Scheduled {
    time_ns: i64,
    has_one_attempt: bool,
    timeouts_ns: [i64; 4],
}

/// The events of the pending activities that are described without their options, as before Temporal 1.28, by their ids.
fn scheduled_events<'a>(run: &'a Run, events: &[Bytes]) -> BTreeMap<&'a str, Scheduled> {
    let pending = run.description.pending_activities.iter();
    let ids: BTreeSet<&str> = pending
        .filter(|activity| activity.activity_options.is_none())
        .map(|activity| activity.activity_id.as_str())
        .collect();
    let mut by_id = BTreeMap::new();
    if ids.is_empty() {
        return by_id;
    }

    // An id can be used again, so the last event with it counts.
    for event in decoded(events) {
        if let Some(Attributes::ActivityTaskScheduledEventAttributes(a)) = event.attributes
            && let Some(id) = ids.get(a.activity_id.as_str())
        {
            let timeouts = [
                a.schedule_to_close_timeout,
                a.schedule_to_start_timeout,
                a.start_to_close_timeout,
                a.heartbeat_timeout,
            ];
            let scheduled = Scheduled {
                time_ns: time_ns(event.event_time.as_ref()),
                has_one_attempt: a.retry_policy.unwrap_or_default().maximum_attempts == 1,
                timeouts_ns: timeouts.map(|timeout| nanos(timeout.as_ref())),
            };
            by_id.insert(*id, scheduled);
        }
    }
    by_id
}

/// Temporal 1.25 shows one time of an activity: when its attempt has started, or else when it is due. `event_ns` is the time
/// of its Scheduled event.
fn complete_times(activity: &mut PendingActivityInfo, event_ns: i64) {
    let is_retry = activity.attempt > 1;

    if activity.scheduled_time.is_none() {
        let started_ns = time_ns(activity.last_started_time.as_ref());
        let is_started_retry = is_retry && started_ns > 0;
        activity.scheduled_time = time(if is_started_retry {
            started_ns
        } else {
            event_ns
        });
        return;
    }

    // Without this the target would end the backoff at once. Later releases show when the last attempt has ended.
    let lacks_backoff = activity.last_attempt_complete_time.is_none()
        && activity.next_attempt_schedule_time.is_none();
    if is_retry && lacks_backoff && activity.state() == PendingActivityState::Scheduled {
        activity.next_attempt_schedule_time = activity.scheduled_time;
    }
}

/// A run's deadlines, and whether it was reset or asked to cancel. `None` if its history has no start.
fn extended_info(run: &Run, events: &[Bytes]) -> Option<WorkflowExecutionExtendedInfo> {
    let first = decoded(events).next()?;
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = first.attributes
    else {
        return None;
    };

    let mut reset_ns = 0;
    let mut cancel_requested = false;
    for event in decoded(events) {
        cancel_requested |= event.event_type() == EventType::WorkflowExecutionCancelRequested;
        if is_reset_into(&event, &run.id.run_id) {
            reset_ns = time_ns(event.event_time.as_ref());
        }
    }

    // A timeout of 0 is none, and gives the deadline 0.
    let deadline_ns = |from_ns: i64, timeout_ns: i64| match timeout_ns {
        0 => 0,
        _ => from_ns.saturating_add(timeout_ns),
    };
    let execution_timeout_ns = nanos(started.workflow_execution_timeout.as_ref());
    let run_timeout_ns = nanos(started.workflow_run_timeout.as_ref());

    // A reset begins both timeouts anew. The import caps the run's deadline by the workflow's.
    let was_reset = reset_ns > 0;
    let execution_deadline_ns = if was_reset {
        deadline_ns(reset_ns, execution_timeout_ns)
    } else {
        time_ns(started.workflow_execution_expiration_time.as_ref()).max(0)
    };
    let run_deadline_ns = if was_reset {
        deadline_ns(reset_ns, run_timeout_ns)
    } else {
        deadline_ns(time_ns(run.info.execution_time.as_ref()), run_timeout_ns)
    };

    Some(WorkflowExecutionExtendedInfo {
        execution_expiration_time: time(execution_deadline_ns),
        run_expiration_time: time(run_deadline_ns),
        cancel_requested,
        last_reset_time: time(reset_ns),
        original_start_time: first.event_time,
        ..WorkflowExecutionExtendedInfo::default()
    })
}

/// Whether an event records the reset that has created this run.
fn is_reset_into(event: &HistoryEvent, run_id: &str) -> bool {
    matches!(&event.attributes, Some(Attributes::WorkflowTaskFailedEventAttributes(failed))
        if failed.new_run_id == run_id)
}
