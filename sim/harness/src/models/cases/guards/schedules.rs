//! Guards of schedules.

use serde_json::{Value, json};
use tonic::Code;

use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::{command, merged, one_in};

async fn describe(trial: &Trial<'_>) -> Option<Value> {
    trial.call_schedule("DescribeSchedule", json!({})).await
}

/// A schedule that is paused does not act, nor one whose actions are limited to none.
pub(super) async fn hold_back(trial: &Trial<'_>, is_held: bool) -> Option<()> {
    let schedule = trial.schedule(
        json!({"spec": {"interval": [{"interval": "1s"}]}, "state": {trial.field(): is_held}}),
    );
    trial
        .call_schedule("CreateSchedule", json!({"schedule": schedule}))
        .await?;

    if is_held {
        // Two polls last longer than the interval.
        trial.poll("Workflow").await?;
        trial.poll("Workflow").await?;
    } else {
        trial.take("Workflow").await?;
    }
    trial.expect_presence(&describe(trial).await?, "/info/action_count", !is_held)?;
    trial
        .call_schedule("DeleteSchedule", json!({}))
        .await
        .map(drop)
}

/// Even with the policy, a workflow that completes pauses nothing.
pub(super) async fn pause_on_failure(trial: &Trial<'_>, pauses: bool) -> Option<()> {
    let schedule = trial.schedule(json!({"policies": {trial.field(): pauses}}));
    let request = json!({"schedule": schedule, "initial_patch": {"trigger_immediately": {}}});
    trial.call_schedule("CreateSchedule", request).await?;

    let fails = !(pauses && one_in(3));
    let closing = if fails {
        command(
            "fail_workflow_execution",
            json!({"failure": {"message": "failed"}}),
        )
    } else {
        command("complete_workflow_execution", json!({}))
    };
    trial.decide(&[closing]).await?;

    let has_heard = Sight {
        method: "DescribeSchedule",
        request: json!({"schedule_id": trial.id}),
        pattern: json!({"info": {"action_count": 1, "running_workflows": []}}),
    };
    let shown = trial.await_sight(&has_heard).await?;
    trial.expect_presence(&shown, "/schedule/state/paused", pauses && fails)
}

/// The id is free for a repetition of the request, and after a deletion.
pub(super) async fn create_twice(trial: &Trial<'_>, is_allowed: bool) -> Option<()> {
    let create = |request_id: &str| json!({"schedule_id": trial.id, "schedule": trial.schedule(json!({})), "request_id": request_id});
    trial.call("CreateSchedule", create("first")).await?;

    let is_repetition = is_allowed && one_in(2);
    if is_allowed && !is_repetition {
        trial.call_schedule("DeleteSchedule", json!({})).await?;
    }
    let second = create(if is_repetition { "first" } else { "second" });
    trial
        .call_guarded("CreateSchedule", second, is_allowed, Code::AlreadyExists)
        .await
        .map(drop)
}

/// As on Temporal, an update with an old token is ignored without an error.
pub(super) async fn update_with_token(trial: &Trial<'_>, is_current: bool) -> Option<()> {
    let with_note =
        |note: &str| json!({"schedule": trial.schedule(json!({"state": {"notes": note}}))});
    let created = trial
        .call_schedule("CreateSchedule", with_note("first"))
        .await?;
    trial
        .call_schedule("UpdateSchedule", with_note("second"))
        .await?;

    let read = if is_current {
        describe(trial).await?
    } else {
        created
    };
    let token = json!({"conflict_token": read["conflict_token"]});
    trial
        .call_schedule("UpdateSchedule", merged(with_note("third"), token))
        .await?;

    let note = if is_current { "third" } else { "second" };
    trial.expect(
        &describe(trial).await?["schedule"]["state"],
        &json!({"notes": note}),
    )
}
