//! Every timeout was due, and no timer is late without a fault that explains it.
//!
//! The evidence is the times in histories and in activity tasks, and the timeline of faults. A timeout may be early by
//! the tolerance of clocks. Timers of runs that were paused, reset or struck by an engine panic may be late.

use std::time::Duration;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, TimeoutType};
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::workflowservice::v1::PollActivityTaskQueueResponse;
use mainstay_base::sometimes;

use mainstay_sim_runtime::trace;

use super::availability::BOUND;
use super::never_early::TOLERANCE;
use super::{Run, server_time};
use crate::engine_panic;
use crate::fault::timeline::Timeline;
use crate::ledger::{Attempt, Ledger};
use crate::violation::{Invariant, ensure};

/// Without any fault a timer is no later than this. A split or a restore point holds a shard's writes for less.
const LATE_MAX: Duration = Duration::from_secs(4);

fn since_epoch(time: Option<prost_types::Timestamp>) -> Duration {
    time.map_or(Duration::ZERO, |time| {
        Duration::new(time.seconds as u64, time.nanos as u32)
    })
}

/// Converts a timeout of the API, in which zero means none.
fn span(span: Option<prost_types::Duration>) -> Option<Duration> {
    span.and_then(|span| Duration::try_from(span).ok())
        .filter(|span| !span.is_zero())
}

/// Records that a worker has received an attempt of an activity. The previous attempt must have failed or timed out, by
/// the servers' time.
pub fn attempt_begins(
    ledger: &Ledger,
    execution: &WorkflowExecution,
    task: &PollActivityTaskQueueResponse,
) {
    let started = since_epoch(task.started_time);
    let attempt = Attempt {
        token: task.task_token.clone(),
        number: task.attempt,
        started,
        received: trace::now(),
        start_to_close: span(task.start_to_close_timeout).unwrap_or_default(),
        heartbeat_timeout: span(task.heartbeat_timeout),
        heartbeat_after: Duration::ZERO,
        has_failed: false,
    };

    let key = (execution.run_id.clone(), task.activity_id.clone());
    let previous = ledger.promises().attempts.insert(key, attempt);
    let Some(previous) =
        previous.filter(|previous| previous.number < task.attempt && !previous.has_failed)
    else {
        return;
    };

    // The heartbeat was timed in true time, and the servers' time may have advanced less. It runs up to a tenth slower
    // while it returns to a corrected clock. A shard's time also stands still after a leader whose clock was ahead, but
    // by too little for the other nodes to outvote it.
    let trusted_jump = ledger.promises().tolerance.saturating_sub(TOLERANCE);
    let heartbeat_after = (previous.heartbeat_after * 9 / 10).saturating_sub(trusted_jump);
    let heartbeat_deadline = previous
        .heartbeat_timeout
        .map(|timeout| heartbeat_after + timeout);
    let due = previous.started
        + heartbeat_deadline.map_or(previous.start_to_close, |heartbeat_deadline| {
            heartbeat_deadline.min(previous.start_to_close)
        });

    // `given_up` has the attempts that an injected fault of `mainstay test` has reported as failed.
    if started + TOLERANCE < due && ledger.promises().given_up.contains(&previous.token) {
        return sometimes!("excuse: chaos has given up an attempt");
    }
    ensure(
        started + TOLERANCE >= due,
        Invariant::TimeoutsAreDue,
        || {
            format!(
                "activity {} of {execution:?} was retried {:?} too early: {previous:?}",
                task.activity_id,
                due - started
            )
        },
    );
}

/// Checks that timers, activity timeouts and the start-to-close timeouts of workflow tasks fired no earlier than their
/// duration after the event that began them, less `TOLERANCE`.
pub fn check_timeouts(run: &Run) {
    let event = |id: i64| {
        run.events
            .get((id - 1) as usize)
            .expect("the grammar was checked")
    };

    for timed_out in &run.events {
        let (from, timeout) = match &timed_out.attributes {
            Some(Event::WorkflowTaskTimedOutEventAttributes(attributes))
                if attributes.timeout_type() == TimeoutType::StartToClose =>
            {
                let Some(Event::WorkflowTaskScheduledEventAttributes(task)) =
                    &event(attributes.scheduled_event_id).attributes
                else {
                    continue;
                };
                (
                    event(attributes.started_event_id),
                    span(task.start_to_close_timeout),
                )
            }
            Some(Event::ActivityTaskTimedOutEventAttributes(attributes)) => {
                let scheduled = event(attributes.scheduled_event_id);
                let info = attributes
                    .failure
                    .as_ref()
                    .and_then(|failure| failure.failure_info.as_ref());
                let (
                    Some(Event::ActivityTaskScheduledEventAttributes(task)),
                    Some(FailureInfo::TimeoutFailureInfo(info)),
                ) = (&scheduled.attributes, info)
                else {
                    continue;
                };
                let limits = [
                    task.start_to_close_timeout,
                    task.heartbeat_timeout,
                    task.schedule_to_close_timeout,
                ];
                match info.timeout_type() {
                    TimeoutType::StartToClose => (
                        event(attributes.started_event_id),
                        span(task.start_to_close_timeout),
                    ),
                    TimeoutType::Heartbeat => (
                        event(attributes.started_event_id),
                        span(task.heartbeat_timeout),
                    ),
                    TimeoutType::ScheduleToStart => {
                        (scheduled, span(task.schedule_to_start_timeout))
                    }
                    // Also when an attempt has timed out, and no time is left for another.
                    _ => (scheduled, limits.into_iter().filter_map(span).min()),
                }
            }
            Some(Event::TimerFiredEventAttributes(attributes)) => (
                event(attributes.started_event_id),
                timer(event(attributes.started_event_id)),
            ),
            _ => continue,
        };

        let waited = since_epoch(timed_out.event_time).saturating_sub(since_epoch(from.event_time));
        ensure(
            waited + TOLERANCE >= timeout.unwrap_or_default(),
            Invariant::TimeoutsAreDue,
            || {
                format!(
                    "event {} of {:?} came after {waited:?} of {timeout:?}",
                    timed_out.event_id, run.execution
                )
            },
        );
    }
}

/// Returns the duration of the timer that an event has started.
fn timer(started: &HistoryEvent) -> Option<Duration> {
    let Some(Event::TimerStartedEventAttributes(timer)) = &started.attributes else {
        return None;
    };
    span(timer.start_to_fire_timeout)
}

/// Checks how late each timer has fired against the faults that were active meanwhile.
pub fn check_timers(timeline: &Timeline, nodes: usize, runs: &[Run]) {
    for run in runs
        .iter()
        .filter(|run| !engine_panic::has_struck(&run.execution.workflow_id))
    {
        let was_paused = run
            .events
            .iter()
            .any(|event| event.event_type() == EventType::WorkflowExecutionPaused);
        if was_paused || run.reset.is_some() {
            continue;
        }

        for fired in &run.events {
            let Some(Event::TimerFiredEventAttributes(attributes)) = &fired.attributes else {
                continue;
            };

            // In true time, the timer was certainly due and had not fired during `late`.
            let started = &run.events[(attributes.started_event_id - 1) as usize];
            let due = since_epoch(started.event_time) + timer(started).unwrap_or_default();
            let due = server_time::latest(due.as_nanos() as i64);
            let fired_at = server_time::earliest(since_epoch(fired.event_time).as_nanos() as i64);

            // Its workflow may have shared a failed entry with the one that the bug has struck. The verdict on that entry
            // can need every voter, and not only a majority.
            let released = engine_panic::awaited_verdict_until(&run.execution.workflow_id);
            let late = released.map_or(due, |released| released.min(fired_at).max(due))..fired_at;
            sometimes!(late.start > due, "rare excuse: a timer waits for a verdict");

            // A timer may be late only for a bounded time while a healthy majority is connected, and has a limit of its
            // own if all faults ended well before it was due.
            let with_majority = timeline.longest(&late, |period| {
                period.has_majority(nodes) && !period.is_slow()
            });
            let calm = timeline.longest(&late, |period| {
                period.faults.is_empty() && period.since + BOUND < due
            });
            ensure(
                with_majority <= BOUND && calm <= LATE_MAX,
                Invariant::TimersAreOnTime,
                || {
                    format!(
                        "timer {} of {:?} was due and did not fire during {late:?}",
                        attributes.timer_id, run.execution
                    )
                },
            );
        }
    }
}
