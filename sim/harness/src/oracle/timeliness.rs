//! Every time-out was due, and no timer is late without a fault that explains it.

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

fn span(span: Option<prost_types::Duration>) -> Option<Duration> {
    span.and_then(|span| Duration::try_from(span).ok())
        .filter(|span| !span.is_zero())
}

/// A worker is given an attempt of an activity: the one before has failed, or its time was over. In the servers' time.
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
    let before = ledger.promises().attempts.insert(key, attempt);
    let Some(before) = before.filter(|before| before.number < task.attempt && !before.has_failed)
    else {
        return;
    };
    // The heartbeat's time is true time. The servers' time may run a tenth slower while it goes back to a corrected clock, and a
    // shard's stands still after a leader whose clock was ahead by too little to be outvoted.
    let trusted_jump = ledger.promises().tolerance.saturating_sub(TOLERANCE);
    let heartbeat_after = (before.heartbeat_after * 9 / 10).saturating_sub(trusted_jump);
    let silent = before
        .heartbeat_timeout
        .map(|timeout| heartbeat_after + timeout);
    let due = before.started
        + silent.map_or(before.start_to_close, |silent| {
            silent.min(before.start_to_close)
        });
    if started + TOLERANCE < due && ledger.promises().given_up.contains(&before.token) {
        return sometimes!("excuse: chaos has given up an attempt");
    }
    ensure(
        started + TOLERANCE >= due,
        Invariant::TimeoutsAreDue,
        || {
            format!(
                "activity {} of {execution:?} was retried {:?} too early: {before:?}",
                task.activity_id,
                due - started
            )
        },
    );
}

/// Holds each time-out in a history against the event from which it counts.
pub fn check_timeouts(run: &Run) {
    let event = |id: i64| {
        run.events
            .get((id - 1) as usize)
            .expect("the grammar was checked")
    };
    for timed_out in &run.events {
        let (from, timeout) = match &timed_out.attributes {
            Some(Event::WorkflowTaskTimedOutEventAttributes(it))
                if it.timeout_type() == TimeoutType::StartToClose =>
            {
                let Some(Event::WorkflowTaskScheduledEventAttributes(task)) =
                    &event(it.scheduled_event_id).attributes
                else {
                    continue;
                };
                (
                    event(it.started_event_id),
                    span(task.start_to_close_timeout),
                )
            }
            Some(Event::ActivityTaskTimedOutEventAttributes(it)) => {
                let (scheduled, info) = (
                    event(it.scheduled_event_id),
                    it.failure.as_ref().and_then(|it| it.failure_info.as_ref()),
                );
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
                        event(it.started_event_id),
                        span(task.start_to_close_timeout),
                    ),
                    TimeoutType::Heartbeat => {
                        (event(it.started_event_id), span(task.heartbeat_timeout))
                    }
                    TimeoutType::ScheduleToStart => {
                        (scheduled, span(task.schedule_to_start_timeout))
                    }
                    // Also when an attempt has timed out, and no time is left for another.
                    _ => (scheduled, limits.into_iter().filter_map(span).min()),
                }
            }
            Some(Event::TimerFiredEventAttributes(it)) => (
                event(it.started_event_id),
                timer(event(it.started_event_id)),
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

fn timer(started: &HistoryEvent) -> Option<Duration> {
    let Some(Event::TimerStartedEventAttributes(timer)) = &started.attributes else {
        return None;
    };
    span(timer.start_to_fire_timeout)
}

/// Holds the time at which each timer fired against the faults that were active when it was due.
pub fn check_timers(timeline: &Timeline, nodes: usize, runs: &[Run]) {
    for run in runs
        .iter()
        .filter(|run| !engine_panic::has_struck(&run.execution.workflow_id))
    {
        let was_paused = run
            .events
            .iter()
            .any(|event| event.event_type() == EventType::WorkflowExecutionPaused);
        for fired in run
            .events
            .iter()
            .filter(|_| !was_paused && run.reset.is_none())
        {
            let Some(Event::TimerFiredEventAttributes(it)) = &fired.attributes else {
                continue;
            };
            let started = &run.events[(it.started_event_id - 1) as usize];
            let due = since_epoch(started.event_time) + timer(started).unwrap_or_default();
            let due = server_time::latest(due.as_nanos() as i64);
            let late = due..server_time::earliest(since_epoch(fired.event_time).as_nanos() as i64);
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
                        it.timer_id, run.execution
                    )
                },
            );
        }
    }
}
