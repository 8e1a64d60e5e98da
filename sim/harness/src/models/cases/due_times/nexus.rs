//! Answers of a handler that move the one timer of a Nexus operation.

use std::time::Duration;

use serde_json::{Value, json};

use super::waiting::{Moment, Move, linger, text};
use crate::models::cases::activity::Home;
use crate::models::cases::nexus_handler::{self, answer_start, create_endpoint};
use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::{NEVER, command, events};

/// The first backoff is 0.8 to 1 second.
const BACKOFF_MIN: Duration = Duration::from_millis(800);

async fn schedule(trial: &Trial<'_>, home: Home, timeouts: Value) -> Option<Value> {
    match home {
        Home::Standalone => {
            trial
                .call(
                    "StartNexusOperationExecution",
                    nexus_handler::start_request(trial, timeouts),
                )
                .await
        }
        Home::Workflow => {
            trial.start(&trial.id).await?;
            let attributes = nexus_handler::operation(trial, timeouts);
            trial
                .decide(&[command("schedule_nexus_operation", attributes)])
                .await
        }
    }
}

/// Creates the endpoint. Amid faults a node may not know it yet, and would fail the workflow task that names it.
async fn prepare(trial: &Trial<'_>) -> Option<()> {
    create_endpoint(trial).await?;
    trial.is_calm().then_some(())
}

/// Once the handler has started the operation, its start-to-close timeout takes the place of its schedule-to-start timeout.
pub(super) async fn start(trial: &Trial<'_>, is_earlier: bool, home: Home) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    prepare(trial).await?;
    let timeouts =
        json!({"schedule_to_start_timeout": text(old), "start_to_close_timeout": text(new)});
    let scheduled = Moment::of(schedule(trial, home, timeouts)).await?;
    linger().await;

    let started = Moment::of(answer_start(
        trial,
        json!({"async_success": {"operation_token": "token"}}),
    ))
    .await?;
    (scheduled + old).require_ahead()?;
    // A fault may have lost the answer after it was accepted.
    trial.is_calm().then_some(())?;

    let timed_out = match home {
        Home::Workflow => {
            trial.workflow_shows(json!({"pending_nexus_operations": [], "refused": null}))
        }
        Home::Standalone => Sight {
            method: "DescribeNexusOperationExecution",
            request: json!({"operation_id": trial.id}),
            pattern: json!({"info": {"status": "NEXUS_OPERATION_EXECUTION_STATUS_TIMED_OUT"}}),
        },
    };
    trial.expect_sight(&timed_out, started + new).await
}

/// A call that fails is repeated after its backoff, although the operation's timer was set to a far timeout.
pub(super) async fn retry(trial: &Trial<'_>, is_cancellation: bool, home: Home) -> Option<()> {
    prepare(trial).await?;
    schedule(trial, home, json!({"schedule_to_close_timeout": NEVER})).await?;
    if is_cancellation {
        answer_start(
            trial,
            json!({"async_success": {"operation_token": "token"}}),
        )
        .await?;
        request_cancel(trial, home).await?;
    }

    let task = trial.take("Nexus").await?;
    let error = |task: &Value, kind: &str| json!({"task_token": task["task_token"], "error": {"error_type": kind, "failure": {"message": "no"}}});
    let began = Moment::now();
    let is_heard = trial
        .attempt("RespondNexusTaskFailed", error(&task, "UNAVAILABLE"))
        .await?
        .is_ok();
    // A leader that has handed over its shard has dropped the call, and the next one repeats it at once.
    let backoff = if is_heard {
        BACKOFF_MIN
    } else {
        Duration::ZERO
    };
    let repeated = trial
        .expect_task("Nexus", began.until_now() + backoff)
        .await?;
    trial.expect_presence(&repeated, "/request/cancel_operation", is_cancellation)?;

    // A call without an answer would hold up those of the next case.
    trial
        .attempt("RespondNexusTaskFailed", error(&repeated, "BAD_REQUEST"))
        .await
        .map(drop)
}

async fn request_cancel(trial: &Trial<'_>, home: Home) -> Option<Value> {
    if home == Home::Standalone {
        return trial
            .call(
                "RequestCancelNexusOperationExecution",
                json!({"operation_id": trial.id}),
            )
            .await;
    }

    // The start of the operation has woken the workflow.
    let task = trial.take("Workflow").await?;
    let started = events(&trial.history(&trial.id).await, "nexus_operation_started");
    let attributes = json!({"scheduled_event_id": started[0]["scheduled_event_id"]});
    let commands = [command("request_cancel_nexus_operation", attributes)];
    trial
        .respond(
            "RespondWorkflowTaskCompleted",
            &task,
            json!({"commands": commands}),
        )
        .await
}
