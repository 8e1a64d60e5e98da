//! Guards of what operators and workers do to an activity.

use serde_json::{Value, json};
use tonic::Code;

use super::workflows::attachments;
use crate::client::namespace::pick;
use crate::models::cases::activity::{self, Activity, Home, retried_after};
use crate::models::cases::trial::Trial;
use crate::models::episode::{NEVER, command, merged, one_in, payloads};

/// The heartbeat timeout tells which options an activity has: those of its start, of a first change, or of a second.
const ORIGINAL: &str = "1000s";
const CHANGED: &str = "2000s";
const CHANGED_AGAIN: &str = "3000s";
/// The Scheduled event of an activity that a workflow's first task has asked for.
const SCHEDULED_EVENT_ID: u64 = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Reset,
    Unpause,
    Update,
}

/// The API has each operation three times, and each copies its booleans by itself.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Route {
    /// The older methods, which may select several activities of a workflow.
    BySelection,
    /// The newer ones.
    ByIds(Home),
    Batch,
}

impl Operation {
    fn booleans(self) -> &'static [&'static str] {
        match self {
            Self::Reset => &["reset_heartbeat", "keep_paused", "restore_original_options"],
            Self::Unpause => &["reset_attempts", "reset_heartbeat"],
            Self::Update => &["restore_original"],
        }
    }

    /// Its older method, its newer method, or its kind of batch job.
    fn name(self, route: Route) -> &'static str {
        let [older, newer, batch] = match self {
            Self::Reset => [
                "ResetActivity",
                "ResetActivityExecution",
                "reset_activities",
            ],
            Self::Unpause => [
                "UnpauseActivity",
                "UnpauseActivityExecution",
                "unpause_activities",
            ],
            Self::Update => [
                "UpdateActivityOptions",
                "UpdateActivityExecutionOptions",
                "update_activity_options",
            ],
        };
        match route {
            Route::BySelection => older,
            Route::ByIds(_) => newer,
            Route::Batch => batch,
        }
    }

    /// Draws all its booleans, but for the one that the case is about.
    fn draw_request(self, trial: &Trial<'_>, value: bool) -> Value {
        let mut request = json!({});
        for field in self.booleans() {
            request[field] = one_in(2).into();
        }
        request[trial.field()] = value.into();

        if self == Self::Update && request["restore_original"] == false {
            request["activity_options"] = json!({"heartbeat_timeout": CHANGED_AGAIN});
            request["update_mask"] = "heartbeatTimeout".into();
        }
        request
    }
}

/// Returns an activity whose attempt runs, with heartbeat details and changed options. It waits for this interval before a retry.
async fn running<'a>(
    trial: &'a Trial<'a>,
    home: Home,
    interval: &str,
    details: &Value,
) -> Option<Activity<'a>> {
    let options = merged(
        retried_after(interval),
        json!({"heartbeat_timeout": ORIGINAL}),
    );
    let activity = Activity::schedule(trial, home, options).await?;
    trial.take("Activity").await?;
    activity
        .call(
            "RecordActivityTaskHeartbeatById",
            json!({"details": details}),
        )
        .await?;
    activity
        .update(json!({"heartbeat_timeout": CHANGED}), "heartbeatTimeout")
        .await?;
    Some(activity)
}

/// Applies an operation to an activity in which each of its booleans has something to keep or to undo.
pub(super) async fn operate(
    trial: &Trial<'_>,
    value: bool,
    operation: Operation,
    route: Route,
) -> Option<()> {
    let home = match route {
        Route::ByIds(home) => home,
        Route::BySelection | Route::Batch => Home::Workflow,
    };
    let details = payloads();
    let activity = running(trial, home, NEVER, &details).await?;
    activity.fail().await?;
    activity.call("PauseActivityExecution", json!({})).await?;

    let request = operation.draw_request(trial, value);
    let is_selector = !operation.booleans().contains(&trial.field());
    let is_selected = value || !is_selector;
    let selection = if is_selector {
        json!({})
    } else {
        json!({"type": trial.id})
    };
    let selecting = merged(request.clone(), selection);
    let name = operation.name(route);
    match route {
        Route::ByIds(_) => drop(activity.call(name, request.clone()).await?),
        Route::BySelection => {
            let selecting = merged(selecting, json!({"execution": trial.execution()}));
            trial
                .call_guarded(name, selecting, is_selected, Code::NotFound)
                .await?;
        }
        Route::Batch => {
            let is_valid = is_selected || selecting["activity_options"].is_null();
            let job = trial.batch_request(name, selecting);
            trial
                .call_guarded("StartBatchOperation", job, is_valid, Code::InvalidArgument)
                .await?;
            if is_valid {
                trial.await_batch_job().await?;
            }
        }
    }

    let applied = is_selected.then_some(operation);
    let has = |field: &str| is_selected && request[field] == true;
    let is_paused = match applied {
        Some(Operation::Reset) => has("keep_paused"),
        Some(Operation::Unpause) => false,
        Some(Operation::Update) | None => true,
    };
    let options = match applied {
        _ if has("restore_original") || has("restore_original_options") => ORIGINAL,
        Some(Operation::Update) => CHANGED_AGAIN,
        _ => CHANGED,
    };
    let begins_anew = applied == Some(Operation::Reset) || has("reset_attempts");
    let expected = json!({
        "state": if is_paused { "PENDING_ACTIVITY_STATE_PAUSED" } else { "PENDING_ACTIVITY_STATE_SCHEDULED" },
        "attempt": if begins_anew { 1 } else { 2 },
        "heartbeat_details": (!has("reset_heartbeat")).then_some(details),
        "heartbeat_timeout": options,
    });
    trial.expect(&activity.describe().await, &expected)
}

/// What the reset of a running attempt asks for must be remembered until the next attempt.
pub(super) async fn reset_running(trial: &Trial<'_>, value: bool) -> Option<()> {
    let details = payloads();
    let activity = running(
        trial,
        pick(&[Home::Workflow, Home::Standalone]),
        "0.1s",
        &details,
    )
    .await?;
    let request = Operation::Reset.draw_request(trial, value);
    activity
        .call("ResetActivityExecution", request.clone())
        .await?;
    activity.fail().await?;

    let expected = json!({
        "heartbeat_details": (request["reset_heartbeat"] == false).then_some(details),
        "heartbeat_timeout": if request["restore_original_options"] == true { ORIGINAL } else { CHANGED },
    });
    trial.take("Activity").await?;
    trial.expect(&activity.describe().await, &expected)
}

pub(super) async fn attach(trial: &Trial<'_>, value: bool) -> Option<()> {
    let mut options = json!({"attach_request_id": true, "attach_completion_callbacks": true, "attach_links": one_in(2)});
    options[trial.field()] = value.into();
    Activity::schedule(trial, Home::Standalone, json!({})).await?;

    let using = json!({"id_conflict_policy": "ACTIVITY_ID_CONFLICT_POLICY_USE_EXISTING", "on_conflict_options": options});
    let request = activity::options(trial, merged(attachments(trial), using));
    let is_valid = options["attach_request_id"] == true;
    trial
        .call_guarded(
            "StartActivityExecution",
            request,
            is_valid,
            Code::InvalidArgument,
        )
        .await?;

    let shown = trial
        .read(
            "DescribeActivityExecution",
            &json!({"activity_id": trial.id}),
        )
        .await;
    trial.expect_presence(
        &shown,
        "/callbacks",
        is_valid && options["attach_completion_callbacks"] == true,
    )?;
    trial.expect_presence(
        &shown,
        "/info/links",
        is_valid && options["attach_links"] == true,
    )
}

/// The token of an attempt that has failed does not speak for the attempt after it.
pub(super) async fn complete_with_token(
    trial: &Trial<'_>,
    is_current: bool,
    home: Home,
) -> Option<()> {
    let activity = Activity::schedule(trial, home, retried_after("0.1s")).await?;
    let failed = trial.take("Activity").await?;
    activity.fail().await?;
    let current = trial.take("Activity").await?;

    let task = if is_current { current } else { failed };
    for method in [
        "RecordActivityTaskHeartbeat",
        "RespondActivityTaskCompleted",
    ] {
        let request = json!({"task_token": task["task_token"]});
        trial
            .call_guarded(method, request, is_current, Code::NotFound)
            .await?;
    }
    Some(())
}

async fn request_cancel(trial: &Trial<'_>, home: Home) -> Option<Value> {
    if home == Home::Standalone {
        return trial
            .call(
                "RequestCancelActivityExecution",
                json!({"activity_id": trial.id}),
            )
            .await;
    }
    trial.signal("cancel").await?;
    let attributes = json!({"scheduled_event_id": SCHEDULED_EVENT_ID});
    trial
        .decide(&[command("request_cancel_activity_task", attributes)])
        .await
}

/// A worker cannot report a cancellation that was not requested.
pub(super) async fn report_cancellation(
    trial: &Trial<'_>,
    is_requested: bool,
    home: Home,
) -> Option<()> {
    Activity::schedule(trial, home, json!({})).await?;
    let task = trial.take("Activity").await?;
    if is_requested {
        request_cancel(trial, home).await?;
    }

    let request = json!({"task_token": task["task_token"]});
    trial
        .call_guarded(
            "RespondActivityTaskCanceled",
            request,
            is_requested,
            Code::InvalidArgument,
        )
        .await
        .map(drop)
}

pub(super) async fn pause_twice(trial: &Trial<'_>, is_repetition: bool, home: Home) -> Option<()> {
    let activity = Activity::schedule(trial, home, json!({})).await?;
    activity
        .call("PauseActivityExecution", json!({"request_id": "first"}))
        .await?;

    let second =
        activity.request(json!({"request_id": if is_repetition { "first" } else { "second" }}));
    trial
        .call_guarded(
            "PauseActivityExecution",
            second,
            is_repetition,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}

pub(super) async fn operate_canceled(trial: &Trial<'_>, goes_on: bool) -> Option<()> {
    let activity = Activity::schedule(trial, Home::Standalone, json!({})).await?;
    trial.take("Activity").await?;
    if !goes_on {
        request_cancel(trial, Home::Standalone).await?;
    }

    for (method, more) in [
        ("PauseActivityExecution", json!({})),
        ("UnpauseActivityExecution", json!({})),
        (
            "UpdateActivityExecutionOptions",
            json!({"restore_original": true}),
        ),
        ("ResetActivityExecution", json!({})),
    ] {
        trial
            .call_guarded(
                method,
                activity.request(more),
                goes_on,
                Code::FailedPrecondition,
            )
            .await?;
    }
    Some(())
}

pub(super) async fn stop_twice(trial: &Trial<'_>, is_repetition: bool) -> Option<()> {
    Activity::schedule(trial, Home::Standalone, json!({})).await?;
    trial.take("Activity").await?;

    let request = |request_id: &str| json!({"activity_id": trial.id, "request_id": request_id});
    for method in [
        "RequestCancelActivityExecution",
        "TerminateActivityExecution",
    ] {
        trial.call(method, request("first")).await?;
        let second = request(if is_repetition { "first" } else { "second" });
        trial
            .call_guarded(method, second, is_repetition, Code::FailedPrecondition)
            .await?;
    }
    Some(())
}

pub(super) async fn change_start_delay(trial: &Trial<'_>, is_delayed: bool) -> Option<()> {
    let delay = if is_delayed { NEVER } else { "0s" };
    let activity =
        Activity::schedule(trial, Home::Standalone, json!({"start_delay": delay})).await?;

    let request = activity.request(
        json!({"activity_options": {"start_delay": "1000s"}, "update_mask": "startDelay"}),
    );
    trial
        .call_guarded(
            "UpdateActivityExecutionOptions",
            request,
            is_delayed,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}
