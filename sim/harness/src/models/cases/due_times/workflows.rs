//! Changes of when a workflow begins, is woken or times out.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use serde_json::{Value, json};

use super::waiting::{Moment, Move, linger, soon, text};
use crate::models::cases::activity::{Activity, Home, retried_after};
use crate::models::cases::trial::{Trial, both};
use crate::models::episode::{command, items, unique};
use crate::models::workflow::{message, stage};

const COMPLETE_TASK: &str = "RespondWorkflowTaskCompleted";

fn start_timer(span: Duration) -> Value {
    command(
        "start_timer",
        json!({"timer_id": "timer", "start_to_fire_timeout": text(span)}),
    )
}

async fn set_time_skipping(trial: &Trial<'_>, config: Value) -> Option<Value> {
    let request = json!({"workflow_execution_options": {"time_skipping_config": config}, "update_mask": "timeSkippingConfig"});
    trial
        .call_workflow("UpdateWorkflowExecutionOptions", request)
        .await
}

/// Signal-with-start ends a start delay, and a plain signal does not.
pub(super) async fn signal_in_delay(trial: &Trial<'_>, with_start: bool) -> Option<()> {
    let delay = Move::draw(with_start).old;
    let started =
        Moment::of(trial.start_with(json!({"workflow_start_delay": text(delay)}))).await?;
    linger().await;

    let due = if with_start {
        let request = trial.start_request(json!({"signal_name": "signal"}));
        Moment::of(trial.call("SignalWithStartWorkflowExecution", request)).await?
    } else {
        trial.signal("signal").await?;
        started + delay
    };
    trial.expect_task("Workflow", due).await.map(drop)
}

/// A cancel request ends a start delay, and so does an update.
pub(super) async fn end_delay(trial: &Trial<'_>, by_update: bool) -> Option<()> {
    trial
        .start_with(json!({"workflow_start_delay": text(Move::draw(true).old)}))
        .await?;
    linger().await;

    if !by_update {
        let asked =
            Moment::of(trial.call_workflow("RequestCancelWorkflowExecution", json!({}))).await?;
        return trial.expect_task("Workflow", asked).await.map(drop);
    }

    let id = Value::from(unique());
    let update = json!({"request": {"meta": {"update_id": id}, "input": {"name": "update"}}, "wait_policy": stage("ACCEPTED")});
    let working = async {
        let task = trial.expect_task("Workflow", Moment::now()).await?;
        let rejection = message(&id, "Rejection", json!({"failure": {"message": "no"}}));
        let completion =
            json!({"messages": [rejection], "commands": [start_timer(Duration::from_hours(1))]});
        trial.respond(COMPLETE_TASK, &task, completion).await
    };
    both(
        trial.call_workflow("UpdateWorkflowExecution", update),
        working,
    )
    .await?;

    // The delay is over for good, so a signal no longer waits for it.
    let signaled = Moment::of(trial.signal("signal")).await?;
    trial.expect_task("Workflow", signaled).await.map(drop)
}

/// A timer is canceled, and another one is started under its id.
pub(super) async fn replace_timer(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    trial.start(&trial.id).await?;
    let started = Moment::of(trial.decide(&[start_timer(old)])).await?;
    linger().await;

    trial.signal("replace").await?;
    let task = trial.take("Workflow").await?;
    // After slow calls the task may already bring the timer's event, and then the cancellation is rightly refused.
    (started + old).require_ahead()?;

    let commands = [
        command("cancel_timer", json!({"timer_id": "timer"})),
        start_timer(new),
    ];
    let completion = trial.respond(COMPLETE_TASK, &task, json!({"commands": commands}));
    let replaced = Moment::of(completion).await?;
    (started + old).require_ahead()?;

    trial.expect_task("Workflow", replaced + new).await?;
    trial.expect_event("timer_fired", true).await
}

/// A worker that needs more time asks for another task, whose timeout begins when the worker has it.
pub(super) async fn extend_task(trial: &Trial<'_>, takes_it_at_once: bool) -> Option<()> {
    let timeout = soon();
    trial
        .start_with(json!({"workflow_task_timeout": text(timeout)}))
        .await?;
    let first = trial.take("Workflow").await?;
    SimRuntime::sleep(timeout / 2).await;

    let began = Moment::now();
    let completion = json!({"force_create_new_workflow_task": true, "return_new_workflow_task": takes_it_at_once});
    trial.respond(COMPLETE_TASK, &first, completion).await?;
    if !takes_it_at_once {
        trial.take("Workflow").await?;
    }
    let retried = trial
        .expect_task("Workflow", began.until_now() + timeout)
        .await?;
    trial.expect(&retried, &json!({"attempt": 2}))
}

pub(super) async fn continue_with_timeout(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    trial
        .start_with(json!({"workflow_run_timeout": text(old)}))
        .await?;

    // After a shorter run, the next one would wait for the rest of that second.
    SimRuntime::sleep(Duration::from_millis(1_500)).await;
    let commands = [command(
        "continue_as_new_workflow_execution",
        json!({"workflow_run_timeout": text(new)}),
    )];
    let continued = Moment::of(trial.decide(&commands)).await?;
    trial
        .expect_sight(&trial.workflow_has_status("TIMED_OUT"), continued + new)
        .await
}

/// The next run begins after its backoff. Not even signal-with-start ends that.
pub(super) async fn continue_with_backoff(trial: &Trial<'_>, is_signaled: bool) -> Option<()> {
    let backoff = soon();
    trial.start(&trial.id).await?;
    let commands = [command(
        "continue_as_new_workflow_execution",
        json!({"backoff_start_interval": text(backoff)}),
    )];
    let continued = Moment::of(trial.decide(&commands)).await?;

    if is_signaled {
        let request = trial.start_request(json!({"signal_name": "signal"}));
        trial
            .call("SignalWithStartWorkflowExecution", request)
            .await?;
    }
    trial
        .expect_task("Workflow", continued + backoff)
        .await
        .map(drop)
}

/// A reset begins the timeout of the chain, or that of the run, anew.
pub(super) async fn reset_timeout(trial: &Trial<'_>, is_of_chain: bool) -> Option<()> {
    let timeout = soon();
    let field = if is_of_chain {
        "workflow_execution_timeout"
    } else {
        "workflow_run_timeout"
    };
    trial.start_with(json!({field: text(timeout)})).await?;
    trial.decide(&[]).await?;
    SimRuntime::sleep(timeout / 2).await;

    let request = json!({"workflow_task_finish_event_id": 4});
    let reset = Moment::of(trial.call_workflow("ResetWorkflowExecution", request)).await?;
    trial
        .expect_sight(&trial.workflow_has_status("TIMED_OUT"), reset + timeout)
        .await
}

/// A timer of the history that a new run copies keeps its time.
pub(super) async fn carry_timer_over(trial: &Trial<'_>, by_import: bool) -> Option<()> {
    let span = soon() * 2;
    trial.start(&trial.id).await?;
    let started = Moment::of(trial.decide(&[start_timer(span)])).await?;
    trial.signal("signal").await?;
    trial.decide(&[]).await?;
    let history = trial.history(&trial.id).await;
    SimRuntime::sleep(span / 4).await;

    if by_import {
        let request = json!({"workflow_id": trial.id, "history": {"events": history}, "terminate_running": true});
        trial.call("ImportWorkflow", request).await?;
    } else {
        let request = json!({"workflow_task_finish_event_id": items(&history).len()});
        trial
            .call_workflow("ResetWorkflowExecution", request)
            .await?;
    }
    trial.decide(&[]).await?;
    (started + span).require_ahead()?;

    trial.expect_task("Workflow", started + span).await?;
    trial.expect_event("timer_fired", true).await
}

/// The retry of an activity comes at its time, or when its workflow is unpaused if that is later.
pub(super) async fn pause_in_backoff(trial: &Trial<'_>, outlasts_backoff: bool) -> Option<()> {
    let interval = soon();
    let activity =
        Activity::schedule(trial, Home::Workflow, retried_after(&text(interval))).await?;
    trial.take("Activity").await?;
    let retry = Moment::of(activity.fail()).await? + interval;

    trial
        .call("PauseWorkflowExecution", trial.execution())
        .await?;
    retry.require_ahead()?;
    let due = if outlasts_backoff {
        retry + soon()
    } else {
        retry
    };
    let unpausing = async {
        if outlasts_backoff {
            due.pass().await;
        }
        trial
            .call("UnpauseWorkflowExecution", trial.execution())
            .await
    };

    both(trial.expect_task("Activity", due), unpausing)
        .await
        .map(drop)
}

/// A timer fires at once when its workflow begins to skip time, and after its real span when that has ended.
pub(super) async fn switch_time_skipping(trial: &Trial<'_>, skips: bool) -> Option<()> {
    let span = Move::draw(skips).old;
    trial
        .start_with(json!({"time_skipping_config": {"enabled": !skips}}))
        .await?;

    let due = if skips {
        trial.decide(&[start_timer(span)]).await?;
        Moment::of(set_time_skipping(trial, json!({"enabled": true}))).await?
    } else {
        set_time_skipping(trial, json!({"enabled": false})).await?;
        Moment::of(trial.decide(&[start_timer(span)])).await? + span
    };
    trial.expect_task("Workflow", due).await?;
    trial.expect_event("timer_fired", true).await
}

/// A workflow whose task waits for a worker cannot skip, so real time must reach the target of its fast-forward.
pub(super) async fn move_fast_forward(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    let config = |id, span| json!({"enabled": true, "fast_forward_config": {"id": id, "duration": text(span)}});
    trial
        .start_with(json!({"time_skipping_config": config("old", old)}))
        .await?;
    linger().await;

    let changed = Moment::of(set_time_skipping(trial, config("new", new))).await?;
    let reached =
        json!({"effective_config": {"enabled": false, "fast_forward_config": {"id": "new"}}});
    let sight =
        trial.workflow_shows(json!({"workflow_extended_info": {"time_skipping_info": reached}}));
    trial.expect_sight(&sight, changed + new).await
}
