//! Guards of what a worker sends: its polls, the completions of its tasks, and their commands.

use serde_json::{Value, json};
use tonic::Code;

use crate::models::cases::activity;
use crate::models::cases::trial::{Trial, both};
use crate::models::episode::{NEVER, command, events, merged, unique};
use crate::models::workflow::{message, stage};

const COMPLETE: &str = "RespondWorkflowTaskCompleted";

async fn first_task(trial: &Trial<'_>) -> Option<Value> {
    trial.start(&trial.id).await?;
    trial.take("Workflow").await
}

fn completion(task: &Value, more: Value) -> Value {
    merged(json!({"task_token": task["task_token"]}), more)
}

fn far_timer() -> Value {
    command(
        "start_timer",
        json!({"timer_id": "timer", "start_to_fire_timeout": NEVER}),
    )
}

/// The next task goes to the worker with the response, or to a poll, and never to both.
pub(super) async fn return_next(trial: &Trial<'_>, is_returned: bool) -> Option<()> {
    let task = first_task(trial).await?;
    trial.signal("signal").await?;

    let response = trial
        .respond(COMPLETE, &task, json!({trial.field(): is_returned}))
        .await?;
    trial.expect_presence(&response, "/workflow_task/task_token", is_returned)?;
    trial.expect_queued("Workflow", !is_returned).await
}

pub(super) async fn force_next(trial: &Trial<'_>, is_forced: bool) -> Option<()> {
    let task = first_task(trial).await?;
    trial
        .respond(COMPLETE, &task, json!({trial.field(): is_forced}))
        .await?;
    trial.expect_queued("Workflow", is_forced).await
}

/// The commands of an intermediate page wait for the last one.
pub(super) async fn send_page(trial: &Trial<'_>, is_intermediate: bool) -> Option<()> {
    let task = first_task(trial).await?;
    trial
        .respond(
            COMPLETE,
            &task,
            json!({trial.field(): is_intermediate, "commands": [far_timer()]}),
        )
        .await?;
    trial
        .expect_event("timer_started", !is_intermediate)
        .await?;

    if is_intermediate {
        trial
            .respond(COMPLETE, &task, json!({"page_number": 1}))
            .await?;
    }
    trial.expect_event("timer_started", true).await
}

/// The task of a rejected update shows the worker an event that is new to it. It leaves no trace only if the worker can go back.
pub(super) async fn discard_speculative(trial: &Trial<'_>, can_go_back: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    trial.decide(&[far_timer()]).await?;

    let id = Value::from(unique());
    let update = json!({"request": {"meta": {"update_id": id}, "input": {"name": "update"}}, "wait_policy": stage("ACCEPTED")});
    let working = async {
        let rejection = message(&id, "Rejection", json!({"failure": {"message": "no"}}));
        let answer = json!({"messages": [rejection], "capabilities": {trial.field(): can_go_back}});
        trial
            .respond(COMPLETE, &trial.take("Workflow").await?, answer)
            .await
    };
    let (_, response) = both(
        trial.call_workflow("UpdateWorkflowExecution", update),
        working,
    )
    .await?;

    trial.expect_presence(&response, "/reset_history_event_id", can_go_back)?;
    let completions = events(&trial.history(&trial.id).await, "workflow_task_completed");
    trial.expect_presence(&completions, "/1", !can_go_back)
}

/// The activity goes to the worker with the response, or to a poll, and never to both.
pub(super) async fn schedule_eagerly(trial: &Trial<'_>, is_eager: bool) -> Option<()> {
    let options = activity::options(trial, json!({trial.field(): is_eager}));
    trial.start(&trial.id).await?;

    let response = trial
        .decide(&[command("schedule_activity_task", options)])
        .await?;
    trial.expect_presence(&response, "/activity_tasks", is_eager)?;
    trial.expect_queued("Activity", !is_eager).await
}

pub(super) async fn record_build_choice(trial: &Trial<'_>, value: bool) -> Option<()> {
    let choice = json!({trial.field(): value});
    trial.start(&trial.id).await?;
    trial
        .decide(&[command(
            "schedule_activity_task",
            activity::options(trial, choice.clone()),
        )])
        .await?;

    let scheduled = events(&trial.history(&trial.id).await, "activity_task_scheduled");
    trial.expect(&scheduled, &json!([choice]))
}

pub(super) async fn signal_only_child(trial: &Trial<'_>, is_only_for_child: bool) -> Option<()> {
    let to = |target: &Trial<'_>| {
        let attributes = json!({"execution": target.execution(), "signal_name": "signal", trial.field(): is_only_for_child});
        command("signal_external_workflow_execution", attributes)
    };
    let kinds = [
        "workflow_execution_signaled",
        "signal_external_workflow_execution_failed",
    ];
    send_to_child_and_stranger(trial, is_only_for_child, to, kinds).await
}

pub(super) async fn cancel_only_child(trial: &Trial<'_>, is_only_for_child: bool) -> Option<()> {
    let to = |target: &Trial<'_>| {
        let attributes = json!({"workflow_id": target.id, trial.field(): is_only_for_child});
        command("request_cancel_external_workflow_execution", attributes)
    };
    let kinds = [
        "workflow_execution_cancel_requested",
        "request_cancel_external_workflow_execution_failed",
    ];
    send_to_child_and_stranger(trial, is_only_for_child, to, kinds).await
}

/// The child always gets the message. The stranger gets it unless it is only for a child, and then the sender is told.
async fn send_to_child_and_stranger(
    trial: &Trial<'_>,
    is_only_for_child: bool,
    message_to: impl Fn(&Trial<'_>) -> Value,
    [arrival, failure]: [&str; 2],
) -> Option<()> {
    let [child, stranger] = [0, 1].map(|number| trial.part(number));
    stranger.start(&stranger.id).await?;
    trial.start(&trial.id).await?;
    trial
        .decide(&[command(
            "start_child_workflow_execution",
            child.start_request(json!({})),
        )])
        .await?;

    // The start of the child causes a task, and so does the outcome of each message.
    trial.decide(&[message_to(&child)]).await?;
    trial.decide(&[message_to(&stranger)]).await?;
    trial.decide(&[]).await?;

    child.expect_event(arrival, true).await?;
    stranger.expect_event(arrival, !is_only_for_child).await?;
    trial.expect_event(failure, is_only_for_child).await
}

pub(super) async fn poll_without_build(trial: &Trial<'_>, uses_versioning: bool) -> Option<()> {
    let poll = json!({"task_queue": trial.named(), "worker_version_capabilities": {trial.field(): uses_versioning}});
    trial
        .call_guarded(
            "PollWorkflowTaskQueue",
            poll,
            !uses_versioning,
            Code::InvalidArgument,
        )
        .await
        .map(drop)
}

pub(super) async fn complete_without_build(trial: &Trial<'_>, uses_versioning: bool) -> Option<()> {
    let task = first_task(trial).await?;
    let request = completion(
        &task,
        json!({"worker_version_stamp": {trial.field(): uses_versioning}}),
    );
    trial
        .call_guarded(COMPLETE, request, !uses_versioning, Code::InvalidArgument)
        .await?;
    trial
        .expect_event("workflow_task_completed", !uses_versioning)
        .await
}

/// The token of a task that has failed does not complete the attempt after it.
pub(super) async fn complete_with_token(trial: &Trial<'_>, is_current: bool) -> Option<()> {
    let failed = first_task(trial).await?;
    trial
        .respond(
            "RespondWorkflowTaskFailed",
            &failed,
            json!({"failure": {"message": "failed"}}),
        )
        .await?;
    let current = trial.take("Workflow").await?;

    let task = if is_current { current } else { failed };
    trial
        .call_guarded(
            COMPLETE,
            completion(&task, json!({})),
            is_current,
            Code::NotFound,
        )
        .await?;
    trial
        .expect_event("workflow_task_completed", is_current)
        .await
}

pub(super) async fn close_with_unseen_signal(trial: &Trial<'_>, has_seen_it: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    let task = if has_seen_it {
        trial.signal("signal").await?;
        trial.take("Workflow").await?
    } else {
        let task = trial.take("Workflow").await?;
        trial.signal("signal").await?;
        task
    };

    let request = completion(
        &task,
        json!({"commands": [command("complete_workflow_execution", json!({}))]}),
    );
    trial
        .call_guarded(COMPLETE, request, has_seen_it, Code::InvalidArgument)
        .await?;
    trial
        .expect_event("workflow_execution_completed", has_seen_it)
        .await
}

pub(super) async fn complete_with_binary(trial: &Trial<'_>, is_good: bool) -> Option<()> {
    let config = json!({"bad_binaries": {"binaries": {"bad": {"reason": "case"}}}});
    trial
        .call("UpdateNamespace", json!({"config": config}))
        .await?;
    let task = first_task(trial).await?;

    let request = completion(
        &task,
        json!({"binary_checksum": if is_good { "good" } else { "bad" }}),
    );
    trial
        .call_guarded(COMPLETE, request, is_good, Code::InvalidArgument)
        .await?;
    trial.expect_event("workflow_task_completed", is_good).await
}
