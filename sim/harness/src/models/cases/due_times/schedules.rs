//! Changes of when a schedule acts.

use std::time::Duration;

use serde_json::{Value, json};

use super::waiting::{Moment, Move, WallTime, linger, soon, text};
use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::{merged, one_in};

/// No run lasts so long, so an interval of this length acts once.
const PERIOD_SECONDS: i64 = 1_000_000;

/// A schedule that acts at these times, and lets its workflows overlap.
fn acting_at(trial: &Trial<'_>, times: &[WallTime]) -> Value {
    let interval = |time: &WallTime| json!({"interval": format!("{PERIOD_SECONDS}s"), "phase": format!("{}s", time.second % PERIOD_SECONDS)});
    trial.schedule(json!({
        "spec": {"interval": Value::from_iter(times.iter().map(interval))},
        "policies": {"overlap_policy": "SCHEDULE_OVERLAP_POLICY_ALLOW_ALL"},
    }))
}

fn has_started(trial: &Trial<'_>, workflows: u32) -> Sight {
    Sight {
        method: "CountWorkflowExecutions",
        request: json!({"query": format!("WorkflowType = '{}'", trial.id)}),
        pattern: json!({"count": workflows}),
    }
}

async fn create(trial: &Trial<'_>, schedule: &Value) -> Option<()> {
    trial
        .call_schedule("CreateSchedule", json!({"schedule": schedule}))
        .await?;
    linger().await;
    Some(())
}

async fn update(trial: &Trial<'_>, schedule: &Value) -> Option<Value> {
    trial
        .call_schedule("UpdateSchedule", json!({"schedule": schedule}))
        .await
}

async fn patch(trial: &Trial<'_>, patch: Value) -> Option<Value> {
    trial
        .call_schedule("PatchSchedule", json!({"patch": patch}))
        .await
}

/// Pauses or unpauses the schedule, by a patch or by an update.
async fn set_paused(
    trial: &Trial<'_>,
    schedule: &Value,
    is_paused: bool,
    by_patch: bool,
) -> Option<Value> {
    if by_patch {
        let field = if is_paused { "pause" } else { "unpause" };
        return patch(trial, json!({field: "case"})).await;
    }
    update(
        trial,
        &merged(schedule.clone(), json!({"state": {"paused": is_paused}})),
    )
    .await
}

fn draw_times(is_earlier: bool) -> [WallTime; 2] {
    let Move { old, new } = Move::draw(is_earlier);
    [old, new].map(WallTime::after)
}

/// Waits for the schedule's first action after its change. A time that had passed before the change is not made up for.
async fn expect_moved(trial: &Trial<'_>, old: WallTime, new: WallTime) -> Option<()> {
    old.moment.require_ahead()?;
    new.moment.require_ahead()?;
    trial.expect_sight(&has_started(trial, 1), new.moment).await
}

pub(super) async fn update_time(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let [old, new] = draw_times(is_earlier);
    create(trial, &acting_at(trial, &[old])).await?;

    update(trial, &acting_at(trial, &[new])).await?;
    expect_moved(trial, old, new).await
}

pub(super) async fn update_start_time(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let [old, new] = draw_times(is_earlier);
    let starting_at = |time: WallTime| {
        trial.schedule(
            json!({"spec": {"interval": [{"interval": "1s"}], "start_time": time.text()}}),
        )
    };
    create(trial, &starting_at(old)).await?;

    // The first workflow stays open, so the later actions are skipped.
    update(trial, &starting_at(new)).await?;
    expect_moved(trial, old, new).await?;
    trial
        .call_schedule("DeleteSchedule", json!({}))
        .await
        .map(drop)
}

/// An action that would wait for a long jitter comes at its time once that is removed, or at once if its time has passed.
pub(super) async fn remove_jitter(trial: &Trial<'_>, has_time_passed: bool) -> Option<()> {
    let time = WallTime::after(soon());
    let exact = acting_at(trial, &[time]);
    let mut jittered = exact.clone();
    jittered["spec"]["jitter"] = format!("{PERIOD_SECONDS}s").into();
    create(trial, &jittered).await?;
    time.moment.require_ahead()?;

    if has_time_passed {
        time.moment.pass().await;
        let updated = Moment::of(update(trial, &exact)).await?;
        trial.expect_sight(&has_started(trial, 1), updated).await
    } else {
        update(trial, &exact).await?;
        expect_moved(trial, time, time).await
    }
}

pub(super) async fn create_again(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let [old, new] = draw_times(is_earlier);
    create(trial, &acting_at(trial, &[old])).await?;

    trial.call_schedule("DeleteSchedule", json!({})).await?;
    create(trial, &acting_at(trial, &[new])).await?;
    expect_moved(trial, old, new).await
}

/// A pause that is over before the next time does not lose it.
pub(super) async fn pause_and_unpause(trial: &Trial<'_>, by_patch: bool) -> Option<()> {
    let time = WallTime::after(soon());
    let schedule = acting_at(trial, &[time]);
    create(trial, &schedule).await?;

    set_paused(trial, &schedule, true, one_in(2)).await?;
    set_paused(trial, &schedule, false, by_patch).await?;
    expect_moved(trial, time, time).await
}

/// A time in a pause is not made up for, and the next one comes.
pub(super) async fn pass_time_in_pause(trial: &Trial<'_>, by_patch: bool) -> Option<()> {
    let [missed, next] = draw_times(false);
    let schedule = acting_at(trial, &[missed, next]);
    create(trial, &schedule).await?;

    set_paused(trial, &schedule, true, by_patch).await?;
    missed.moment.require_ahead()?;
    missed.moment.pass().await;

    set_paused(trial, &schedule, false, by_patch).await?;
    expect_moved(trial, next, next).await
}

/// A schedule that would never act again, since it has no actions left or has ended, gets another time.
pub(super) async fn revive(trial: &Trial<'_>, by_actions: bool) -> Option<()> {
    let time = WallTime::after(soon());
    let mut exhausted = acting_at(trial, &[time]);
    let mut revived = exhausted.clone();
    if by_actions {
        exhausted["state"] = json!({"limited_actions": true, "remaining_actions": 0});
        revived["state"] = json!({"limited_actions": true, "remaining_actions": 1});
    } else {
        exhausted["spec"]["end_time"] = WallTime::after(Duration::ZERO).text().into();
        revived["spec"]["end_time"] = time.text().into();
    }
    create(trial, &exhausted).await?;

    update(trial, &revived).await?;
    expect_moved(trial, time, time).await
}

/// A trigger or a backfill acts at once, and leaves the next time as it is.
pub(super) async fn act_out_of_turn(trial: &Trial<'_>, by_trigger: bool) -> Option<()> {
    let time = WallTime::after(soon() * 2);
    create(trial, &acting_at(trial, &[time])).await?;

    let past = WallTime {
        second: time.second - PERIOD_SECONDS,
        ..time
    }
    .text();
    let request = if by_trigger {
        json!({"trigger_immediately": {}})
    } else {
        json!({"backfill_request": [{"start_time": past, "end_time": past}]})
    };
    patch(trial, request).await?;
    trial.await_sight(&has_started(trial, 1)).await?;

    time.moment.require_ahead()?;
    trial
        .expect_sight(&has_started(trial, 2), time.moment)
        .await
}

/// An action that waits for a running workflow starts when that ends, also if the schedule is not told by a call.
pub(super) async fn release_buffer(trial: &Trial<'_>, by_timeout: bool) -> Option<()> {
    let Move {
        old,
        new: run_timeout,
    } = Move::draw(false);
    let time = WallTime::after(old / 2);
    let mut schedule = acting_at(trial, &[time]);
    schedule["policies"]["overlap_policy"] = "SCHEDULE_OVERLAP_POLICY_BUFFER_ONE".into();
    if by_timeout {
        schedule["action"]["start_workflow"]["workflow_run_timeout"] = text(run_timeout).into();
    }

    let began = Moment::now();
    let request = json!({"schedule": schedule, "initial_patch": {"trigger_immediately": {}}});
    trial.call_schedule("CreateSchedule", request).await?;
    let first = trial.take("Workflow").await?;
    let first_started = began.until_now();
    time.moment.require_ahead()?;

    let first_ends = if by_timeout {
        first_started + run_timeout
    } else {
        time.moment.pass().await;
        let request = json!({"workflow_execution": first["workflow_execution"]});
        Moment::of(trial.call("TerminateWorkflowExecution", request)).await?
    };
    trial.expect_sight(&has_started(trial, 2), first_ends).await
}
