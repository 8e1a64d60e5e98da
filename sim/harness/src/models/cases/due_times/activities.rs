//! Changes of when an activity times out, and of when its next attempt is due.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use serde_json::{Value, json};

use super::waiting::{Moment, Move, linger, soon, text};
use crate::client::namespace::pick;
use crate::models::cases::activity::{Activity, Home, retried_after};
use crate::models::cases::trial::Trial;
use crate::models::episode::{NEVER, merged, one_in};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Timeout {
    ScheduleToStart,
    ScheduleToClose,
    StartToClose,
    Heartbeat,
}

/// What an activity does while its timeout is changed.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Waiting,
    Paused,
    BackingOff,
    Running,
}

impl Timeout {
    /// Options in which no other timeout ends the activity before this one.
    fn options(self, span: Duration) -> Value {
        let field = match self {
            Self::ScheduleToStart => "schedule_to_start_timeout",
            Self::ScheduleToClose => "schedule_to_close_timeout",
            Self::StartToClose => "start_to_close_timeout",
            Self::Heartbeat => "heartbeat_timeout",
        };
        merged(
            json!({"start_to_close_timeout": NEVER}),
            json!({field: text(span)}),
        )
    }

    fn mask(self) -> &'static str {
        match self {
            Self::ScheduleToStart => "scheduleToStartTimeout",
            // The other two were cut to the old one.
            Self::ScheduleToClose => {
                "scheduleToCloseTimeout,scheduleToStartTimeout,startToCloseTimeout"
            }
            Self::StartToClose => "startToCloseTimeout",
            Self::Heartbeat => "heartbeatTimeout",
        }
    }

    /// A state in which this timeout counts.
    fn draw_state(self) -> State {
        match self {
            Self::ScheduleToStart => State::Waiting,
            Self::ScheduleToClose => pick(&[
                State::Waiting,
                State::Paused,
                State::BackingOff,
                State::Running,
            ]),
            Self::StartToClose | Self::Heartbeat => State::Running,
        }
    }
}

fn without_retries(options: Value) -> Value {
    merged(options, json!({"retry_policy": {"maximum_attempts": 1}}))
}

/// Returns an activity whose first attempt has failed, and when that was.
async fn backing_off<'a>(
    trial: &'a Trial<'a>,
    home: Home,
    interval: Duration,
) -> Option<(Activity<'a>, Moment)> {
    let activity = Activity::schedule(trial, home, retried_after(&text(interval))).await?;
    trial.take("Activity").await?;
    let failed = Moment::of(activity.fail()).await?;
    linger().await;
    Some((activity, failed))
}

pub(super) async fn move_timeout(
    trial: &Trial<'_>,
    is_earlier: bool,
    home: Home,
    timeout: Timeout,
) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    let state = timeout.draw_state();
    let options = match state {
        // A retry that would begin after the old timeout is not made.
        State::BackingOff => merged(timeout.options(old), retried_after(&text(old / 2))),
        _ => without_retries(timeout.options(old)),
    };

    let began = Moment::now();
    let activity = Activity::schedule(trial, home, options).await?;
    let mut counts_from = began.until_now();
    if matches!(state, State::Running | State::BackingOff) {
        let started = Moment::of(trial.take("Activity")).await?;
        if timeout != Timeout::ScheduleToClose {
            counts_from = started;
        }
    }
    match state {
        State::BackingOff => {
            activity.fail().await?;
            (counts_from + old / 2).require_ahead()?;
        }
        State::Paused => drop(activity.call("PauseActivityExecution", json!({})).await?),
        State::Waiting | State::Running => {}
    }
    linger().await;

    let changed = Moment::of(activity.update(timeout.options(new), timeout.mask())).await?;
    (counts_from + old).require_ahead()?;
    if timeout == Timeout::ScheduleToStart && home == Home::Workflow {
        // As on Temporal, the change schedules the waiting attempt again.
        counts_from = changed;
    }
    trial
        .expect_sight(&activity.has_timed_out(), counts_from + new)
        .await
}

pub(super) async fn move_timeout_by_batch_job(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    let timeout = pick(&[Timeout::StartToClose, Timeout::Heartbeat]);
    let activity =
        Activity::schedule(trial, Home::Workflow, without_retries(timeout.options(old))).await?;
    let started = Moment::of(trial.take("Activity")).await?;

    let operation = json!({"match_all": true, "activity_options": timeout.options(new), "update_mask": timeout.mask()});
    let request = trial.batch_request("update_activity_options", operation);
    trial.call("StartBatchOperation", request).await?;
    trial.await_batch_job().await?;

    (started + old).require_ahead()?;
    trial
        .expect_sight(&activity.has_timed_out(), started + new)
        .await
}

/// The timeout of a running attempt is changed, and then changed back.
pub(super) async fn restore_timeout(trial: &Trial<'_>, is_earlier: bool, home: Home) -> Option<()> {
    let Move {
        old: interim,
        new: original,
    } = Move::draw(is_earlier);
    let timeout = pick(&[Timeout::StartToClose, Timeout::Heartbeat]);
    let activity =
        Activity::schedule(trial, home, without_retries(timeout.options(original))).await?;
    activity
        .update(timeout.options(interim), timeout.mask())
        .await?;
    let started = Moment::of(trial.take("Activity")).await?;
    linger().await;

    // The reset of a standalone activity takes effect only when its attempt has ended.
    if home == Home::Workflow && one_in(2) {
        activity
            .call(
                "ResetActivityExecution",
                json!({"restore_original_options": true}),
            )
            .await?;
    } else {
        activity
            .call(
                "UpdateActivityExecutionOptions",
                json!({"restore_original": true}),
            )
            .await?;
    }
    (started + interim).require_ahead()?;
    trial
        .expect_sight(&activity.has_timed_out(), started + original)
        .await
}

pub(super) async fn heartbeat(trial: &Trial<'_>, by_token: bool, home: Home) -> Option<()> {
    let timeout = soon();
    let activity = Activity::schedule(
        trial,
        home,
        without_retries(Timeout::Heartbeat.options(timeout)),
    )
    .await?;
    let task = trial.take("Activity").await?;
    SimRuntime::sleep(timeout / 2).await;

    let heard = if by_token {
        Moment::of(trial.call(
            "RecordActivityTaskHeartbeat",
            json!({"task_token": task["task_token"]}),
        ))
        .await?
    } else {
        Moment::of(activity.call("RecordActivityTaskHeartbeatById", json!({}))).await?
    };
    trial
        .expect_sight(&activity.has_timed_out(), heard + timeout)
        .await
}

pub(super) async fn move_retry(trial: &Trial<'_>, is_earlier: bool, home: Home) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    let (activity, failed) = backing_off(trial, home, old).await?;

    let mask = pick(&[
        "retryPolicy",
        "retryPolicy.initialInterval,retryPolicy.maximumInterval",
    ]);
    activity.update(retried_after(&text(new)), mask).await?;
    (failed + old).require_ahead()?;
    let task = trial.expect_task("Activity", failed + new).await?;
    trial.expect(&task, &json!({"attempt": 2}))
}

fn draw_jitter(has_jitter: bool) -> Duration {
    if has_jitter { soon() } else { Duration::ZERO }
}

/// A reset ends a backoff.
pub(super) async fn reset_in_backoff(
    trial: &Trial<'_>,
    has_jitter: bool,
    home: Home,
) -> Option<()> {
    let (activity, _) = backing_off(trial, home, Move::draw(true).old).await?;

    let jitter = draw_jitter(has_jitter);
    let reset =
        Moment::of(activity.call("ResetActivityExecution", json!({"jitter": text(jitter)})))
            .await?;
    let task = trial
        .expect_task("Activity", reset.with_jitter(jitter))
        .await?;
    trial.expect(&task, &json!({"attempt": 1}))
}

/// To unpause ends the backoff of a workflow's activity. That of a standalone one goes on.
pub(super) async fn pause_in_backoff(
    trial: &Trial<'_>,
    has_jitter: bool,
    home: Home,
) -> Option<()> {
    let interval = match home {
        Home::Workflow => Move::draw(true).old,
        Home::Standalone => soon(),
    };
    let (activity, failed) = backing_off(trial, home, interval).await?;
    activity.call("PauseActivityExecution", json!({})).await?;

    let jitter = draw_jitter(has_jitter);
    let unpaused =
        Moment::of(activity.call("UnpauseActivityExecution", json!({"jitter": text(jitter)})))
            .await?;
    let due = match home {
        Home::Workflow => unpaused,
        Home::Standalone => failed + interval,
    };
    trial
        .expect_task("Activity", due.with_jitter(jitter))
        .await
        .map(drop)
}

/// A paused activity does not wait for a worker, so its schedule-to-start timeout begins anew when it goes on.
pub(super) async fn pause_before_start(
    trial: &Trial<'_>,
    ends_by_reset: bool,
    home: Home,
) -> Option<()> {
    let timeout = soon();
    let began = Moment::now();
    let activity =
        Activity::schedule(trial, home, Timeout::ScheduleToStart.options(timeout)).await?;
    let old = began.until_now() + timeout;

    activity.call("PauseActivityExecution", json!({})).await?;
    old.require_ahead()?;
    old.pass().await;

    let method = if ends_by_reset {
        "ResetActivityExecution"
    } else {
        "UnpauseActivityExecution"
    };
    let resumed = Moment::of(activity.call(method, json!({}))).await?;
    trial
        .expect_sight(&activity.has_timed_out(), resumed + timeout)
        .await
}

/// An attempt that waits for a worker, or for its retry, comes in its new queue when it would have come in the old one.
pub(super) async fn move_to_another_queue(
    trial: &Trial<'_>,
    is_backing_off: bool,
    home: Home,
) -> Option<()> {
    let (activity, due) = if is_backing_off {
        let interval = soon();
        let (activity, failed) = backing_off(trial, home, interval).await?;
        (activity, failed + interval)
    } else {
        (
            Activity::schedule(trial, home, json!({})).await?,
            Moment::now(),
        )
    };

    let other = trial.part(0);
    activity
        .update(json!({"task_queue": other.named()}), "taskQueue.name")
        .await?;
    other.expect_task("Activity", due).await.map(drop)
}

pub(super) async fn move_start_delay(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    let began = Moment::now();
    let activity =
        Activity::schedule(trial, Home::Standalone, json!({"start_delay": text(old)})).await?;
    let created = began.until_now();
    linger().await;

    activity
        .update(json!({"start_delay": text(new)}), "startDelay")
        .await?;
    trial.expect_task("Activity", created + new).await.map(drop)
}

pub(super) async fn restore_start_delay(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let Move {
        old: interim,
        new: original,
    } = Move::draw(is_earlier);
    let began = Moment::now();
    let activity = Activity::schedule(
        trial,
        Home::Standalone,
        json!({"start_delay": text(original)}),
    )
    .await?;
    let created = began.until_now();
    activity
        .update(json!({"start_delay": text(interim)}), "startDelay")
        .await?;

    let (method, field) = pick(&[
        ("ResetActivityExecution", "restore_original_options"),
        ("UpdateActivityExecutionOptions", "restore_original"),
    ]);
    activity.call(method, json!({field: true})).await?;
    trial
        .expect_task("Activity", created + original)
        .await
        .map(drop)
}
