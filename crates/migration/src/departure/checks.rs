//! What keeps a run from moving to Temporal, and what it loses on the way. Temporal rebuilds a run from its events alone.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::close_rules::is_notice;
use mainstay_api::temporal::activity::v1::ActivityOptions;
use mainstay_api::temporal::common::v1::RetryPolicy;
use mainstay_api::temporal::enums::v1::{
    CallbackState, EventType, PendingActivityState, PendingWorkflowTaskState,
    WorkflowExecutionStatus,
};
use mainstay_api::temporal::history::v1::{
    ActivityTaskScheduledEventAttributes, HistoryEvent, history_event::Attributes as A,
};
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::time::nanos;
use mainstay_base::Knob;
use mainstay_base::sync::lock;
use prost::Message;

use super::Departure;
use super::deployments::pinned_version;
use super::events::{is_custom_attribute, search_attributes};
use super::hold::Unrest;
use crate::runs::Run;

const LET_IT_END: &str = "let it continue as new or end";
const LEAVE_IT_OUT: &str = "leave it out with --closed-since, or delete it";

/// Temporal terminates a run above these, by its default settings.
const HISTORY_EVENTS_MAX: i64 = 51_200;
pub(super) const HISTORY_BYTES_MAX: Knob<usize> =
    Knob::new("departure: bytes of a history", 50 << 20, &[1 << 20]);
/// Temporal takes no larger request than 4 MiB, and an import sends the run's state beside the event.
const EVENT_BYTES_MAX: Knob<usize> =
    Knob::new("departure: bytes of an event", 3 << 20, &[512 << 10]);

const STARTED_TASK: Unrest = Unrest {
    problem: "a worker has its workflow task",
    remedy: "see that its workers are stopped, and repeat the command",
};
const STARTED_ATTEMPT: Unrest = Unrest {
    problem: "a worker has started an attempt of its activity, which would run again at the target",
    remedy: "let the attempt end or time out, or add --accept-repeats",
};

fn is_started(activity: &PendingActivityInfo) -> bool {
    !matches!(
        activity.state(),
        PendingActivityState::Scheduled | PendingActivityState::Paused
    )
}

/// Whether Temporal would count an activity's wait for a worker from its first attempt, and so end it too early.
fn would_time_out(activity: &PendingActivityInfo) -> bool {
    let Some(options) = &activity.activity_options else {
        return false;
    };
    let to_start_ns = nanos(options.schedule_to_start_timeout.as_ref());
    let to_close_ns = nanos(options.schedule_to_close_timeout.as_ref());

    let has_own_timeout = to_start_ns > 0 && (to_close_ns == 0 || to_start_ns < to_close_ns);
    has_own_timeout && (activity.attempt > 1 || is_started(activity))
}

/// Whether an operator has changed the options with which an activity was scheduled. No event records that.
fn has_changed(now: &ActivityOptions, then: &ActivityTaskScheduledEventAttributes) -> bool {
    let timeouts = [
        (
            now.schedule_to_close_timeout,
            then.schedule_to_close_timeout,
        ),
        (
            now.schedule_to_start_timeout,
            then.schedule_to_start_timeout,
        ),
        (now.start_to_close_timeout, then.start_to_close_timeout),
        (now.heartbeat_timeout, then.heartbeat_timeout),
    ];
    // A description leaves out the types of errors, which cannot be changed.
    let retries = |policy: &Option<RetryPolicy>| {
        policy.as_ref().map(|policy| {
            (
                nanos(policy.initial_interval.as_ref()),
                nanos(policy.maximum_interval.as_ref()),
                policy.backoff_coefficient,
                policy.maximum_attempts,
            )
        })
    };

    let queue_now = now.task_queue.as_ref().map(|queue| &queue.name);
    let queue_then = then.task_queue.as_ref().map(|queue| &queue.name);
    let has_other_timeout = timeouts
        .iter()
        .any(|(now, then)| nanos(now.as_ref()) != nanos(then.as_ref()));
    queue_now != queue_then
        || has_other_timeout
        || retries(&now.retry_policy) != retries(&then.retry_policy)
}

impl Departure {
    /// Reports a run that cannot be moved.
    pub(super) fn block_run(&self, run: &Run, problem: &str, remedy: &str) {
        let id = &run.id.workflow_id;
        if run.is_open() {
            self.migration.block("workflow", id, problem, remedy);
        } else {
            let problem = format!("its closed run {}: {problem}", run.id.run_id);
            self.migration.block("workflow", id, &problem, LEAVE_IT_OUT);
        }
    }

    /// What a worker is doing with a run, if that would be lost or repeated.
    pub(super) fn unrest_of(&self, run: &Run) -> Option<Unrest> {
        if !run.is_open() {
            return None;
        }

        // Events that arrive during a workflow task are acknowledged, but in no history until it ends.
        let task = run.description.pending_workflow_task;
        if task.is_some_and(|task| task.state() == PendingWorkflowTaskState::Started) {
            return Some(STARTED_TASK);
        }

        let has_started_attempt = run.description.pending_activities.iter().any(is_started);
        (has_started_attempt && !self.accepts_repeats).then_some(STARTED_ATTEMPT)
    }

    /// Reports as a blocker what a run's description shows that cannot move, and notes its version. Returns whether there is
    /// no blocker.
    pub(super) fn check_description(&self, run: &Run) -> bool {
        if run.is_open() {
            lock(&self.pinned_versions).extend(pinned_version(run));
        }

        let obstacle = self.obstacle_in_description(run);
        if let Some((problem, remedy)) = &obstacle {
            self.block_run(run, problem, remedy);
        }
        obstacle.is_none()
    }

    /// The problem, and its remedy.
    fn obstacle_in_description(&self, run: &Run) -> Option<(String, &'static str)> {
        let Run {
            info, description, ..
        } = run;

        let bytes_max = HISTORY_BYTES_MAX.get();
        if info.history_length > HISTORY_EVENTS_MAX || info.history_size_bytes > bytes_max as i64 {
            let problem = format!(
                "its history must have at most {HISTORY_EVENTS_MAX} events and {bytes_max} bytes, and has {} and {}",
                info.history_length, info.history_size_bytes
            );
            return Some((problem, LET_IT_END));
        }

        // The callbacks of a closed run are left out of its copy, unless they are still due. Those on standby have passed to its successor.
        let has_live_callback = description.callbacks.iter().any(|callback| {
            let is_settled = matches!(
                callback.state(),
                CallbackState::Succeeded | CallbackState::Failed | CallbackState::Standby
            );
            run.is_open() || !is_settled
        });
        let has_pending_notice = description.callbacks.iter().any(|callback| {
            let is_settled = matches!(
                callback.state(),
                CallbackState::Succeeded | CallbackState::Failed
            );
            is_notice(callback.callback.as_ref()) && !is_settled
        });
        if has_pending_notice {
            let remedy = "let its target accept it before the cutover";
            return Some(("its close notice is not delivered yet".into(), remedy));
        }
        if has_live_callback {
            let problem = "it has a callback, which the target would not deliver, or deliver again";
            return Some((problem.into(), "let it end"));
        }
        if !run.is_open() {
            return None;
        }

        // Temporal creates no run that is paused.
        if info.status() == WorkflowExecutionStatus::Paused {
            return Some((
                "it is paused, and the target cannot import that".into(),
                "unpause it",
            ));
        }
        if let Some(operation) = description.pending_nexus_operations.first() {
            let problem = format!(
                "it waits for Nexus operation {:?} of endpoint {:?}",
                operation.operation, operation.endpoint
            );
            return Some((problem, "let the operation end"));
        }
        if info.parent_execution.is_some() && info.parent_namespace_id != self.migration.source_id {
            return Some(("its parent is in another namespace".into(), "let it end"));
        }
        if run.extended.time_skipping_info.is_some() {
            return Some((
                "it has a clock of its own, which skips time".into(),
                "let it end",
            ));
        }

        description.pending_activities.iter().find_map(|activity| {
            let id = &activity.activity_id;
            if activity.paused {
                let problem = format!("its activity {id:?} is paused, and would run at the target");
                Some((problem, "unpause the activity, or let it end"))
            } else if would_time_out(activity) {
                let problem = format!(
                    "the schedule-to-start timeout of its activity {id:?} would count from the first attempt at the target"
                );
                Some((problem, "let the activity end"))
            } else {
                None
            }
        })
    }

    /// Reports as a blocker what a run's history shows that cannot move. Returns whether there is nothing.
    ///
    /// `attributes` are the names of the namespace's custom search attributes.
    pub(super) fn check_events(
        &self,
        run: &Run,
        events: &mut [HistoryEvent],
        attributes: &BTreeSet<String>,
    ) -> bool {
        let mut obstacle = events
            .iter_mut()
            .find_map(|event| self.obstacle_in_event(event, attributes))
            .map(|(problem, remedy)| (problem, remedy.to_owned()));
        if obstacle.is_none() && run.is_open() {
            obstacle = self.obstacle_in_pending_work(run, events);
        }

        if let Some((problem, remedy)) = &obstacle {
            self.block_run(run, problem, remedy);
        }
        obstacle.is_none()
    }

    /// Why the target would refuse an event.
    fn obstacle_in_event(
        &self,
        event: &mut HistoryEvent,
        attributes: &BTreeSet<String>,
    ) -> Option<(String, &'static str)> {
        let id = event.event_id;
        let kind = event.event_type();
        if kind == EventType::Unspecified {
            let problem = format!("its event {id} has the unknown type {}", event.event_type);
            return Some((problem, LET_IT_END));
        }
        if let Some((major, minor)) = self.target.lacks(kind) {
            let problem = format!("its event {id}, {kind:?}, needs Temporal {major}.{minor}");
            return Some((
                problem,
                "upgrade the target, or let it continue as new or end",
            ));
        }

        let bytes_max = EVENT_BYTES_MAX.get();
        let bytes = event.encoded_len();
        if bytes > bytes_max {
            let problem =
                format!("its event {id} must have at most {bytes_max} bytes, and has {bytes}");
            return Some((problem, LET_IT_END));
        }

        let mut names = search_attributes(event)?.indexed_fields.keys();
        let removed =
            names.find(|name| is_custom_attribute(name) && !attributes.contains(*name))?;
        let problem =
            format!("its event {id} has the search attribute {removed:?}, which was removed");
        Some((problem, "create the search attribute again"))
    }

    /// Why an open run's children or activities would not go on at the target as they do here.
    fn obstacle_in_pending_work(
        &self,
        run: &Run,
        events: &[HistoryEvent],
    ) -> Option<(String, String)> {
        let children = &run.description.pending_children;
        // An activity's id may be used again, so the last event with it counts.
        let mut scheduled = BTreeMap::new();
        for event in events {
            match &event.attributes {
                Some(A::ActivityTaskScheduledEventAttributes(a)) => {
                    scheduled.insert(&a.activity_id, a);
                }
                Some(A::StartChildWorkflowExecutionInitiatedEventAttributes(a)) => {
                    let is_elsewhere =
                        !a.namespace.is_empty() && a.namespace != self.migration.options.source;
                    let is_pending = children
                        .iter()
                        .any(|child| child.initiated_id == event.event_id);
                    if is_elsewhere && is_pending {
                        let problem = format!(
                            "its child {:?} is in namespace {}",
                            a.workflow_id, a.namespace
                        );
                        return Some((problem, "let the child end".into()));
                    }
                }
                _ => {}
            }
        }

        run.description.pending_activities.iter().find_map(|activity| {
            let id = &activity.activity_id;
            let is_changed = has_changed(activity.activity_options.as_ref()?, scheduled.get(id)?);
            is_changed.then(|| {
                let update = self.migration.source.command("activity update-options");
                (
                    format!("the options of its activity {id:?} were changed, and the target would use the original ones"),
                    format!("restore them with `{update} --restore-original-options`, or let the activity end"),
                )
            })
        })
    }

    /// Names what every run and schedule loses.
    pub(super) fn name_general_losses(&self) {
        let show = self.migration.source.command("workflow show");
        let save_histories = format!("save those that you need with `{show}`");

        let losses = [
            (
                "the start time of each run becomes the time of its import, so its run timeout begins anew. Timers and execution timeouts hold",
                "read the time of a run's first event instead",
            ),
            (
                "activities begin again at attempt 1, without their backoff, last failure, heartbeat details and a changed priority",
                "let those end that cannot bear it",
            ),
            (
                "the request IDs of starts and signals do not move, so the target does not know a request that is repeated there",
                "let clients finish their calls before the cutover",
            ),
            (
                "the histories of closed runs lose their callbacks, which the target would deliver again",
                save_histories.as_str(),
            ),
        ];
        for (problem, remedy) in losses {
            self.lose("namespace", &self.migration.options.source, problem, remedy);
        }
    }

    /// Names what the activities of an open run would lose if it moved now.
    pub(super) fn name_losses(&self, run: &Run) {
        for activity in &run.description.pending_activities {
            let mut lost = Vec::new();
            if activity.attempt > 1 {
                lost.push("its count of attempts");
            }
            if activity.heartbeat_details.is_some() {
                lost.push("its heartbeat details");
            }
            if is_started(activity) {
                lost.push("its started attempt, unless that ends before the cutover");
            }

            if !lost.is_empty() {
                let id = &activity.activity_id;
                let problem = format!("its activity {id:?} loses {}", lost.join(", and "));
                let remedy = "let the activity end, if it cannot bear that";
                self.lose("workflow", &run.id.workflow_id, &problem, remedy);
            }
        }
    }
}
