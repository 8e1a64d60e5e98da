//! Guards of the calls that start, end and steer a workflow.

use serde_json::{Value, json};
use tonic::Code;

use crate::client::namespace::pick;
use crate::models::cases::trial::{Trial, both};
use crate::models::episode::{NEVER, command, events, items, merged, one_in, unique};

const START: &str = "StartWorkflowExecution";
/// The Completed event of a workflow's first task.
const FIRST_COMPLETION: u64 = 4;

/// What a start can attach to a run that is there. The callback has no token, so its delivery fails for good at once.
pub(super) fn attachments(trial: &Trial<'_>) -> Value {
    let event = json!({"namespace": trial.namespace(), "workflow_id": "other", "run_id": "run"});
    json!({"completion_callbacks": [{"nexus": {"url": "temporal://system"}}], "links": [{"workflow_event": event}]})
}

pub(super) async fn start_eagerly(trial: &Trial<'_>, is_eager: bool) -> Option<()> {
    let started = trial.start_with(json!({trial.field(): is_eager})).await?;
    trial.expect_presence(&started, "/eager_workflow_task", is_eager)?;
    trial.expect_queued("Workflow", !is_eager).await
}

pub(super) async fn attach(trial: &Trial<'_>, value: bool) -> Option<()> {
    let mut options = json!({"attach_request_id": true, "attach_completion_callbacks": one_in(2), "attach_links": one_in(2)});
    options[trial.field()] = value.into();
    let has = |field: &str| options[field] == true;
    trial.start(&trial.id).await?;

    let request_id = unique();
    let using = json!({"request_id": request_id, "workflow_id_conflict_policy": "WORKFLOW_ID_CONFLICT_POLICY_USE_EXISTING", "on_conflict_options": options});
    let request = trial.start_request(merged(attachments(trial), using));
    let is_valid = has("attach_request_id") || !has("attach_completion_callbacks");
    trial
        .call_guarded(START, request, is_valid, Code::InvalidArgument)
        .await?;

    let history = trial.history(&trial.id).await;
    let has_links = items(&history)
        .iter()
        .any(|event| !event["links"].is_null());
    trial.expect(&has_links.into(), &(is_valid && has("attach_links")).into())?;
    let has_callback = is_valid && has("attach_completion_callbacks");
    trial.expect_presence(&trial.describe_workflow().await, "/callbacks", has_callback)?;

    // An attached request id is answered as before, whatever the policy of its repetition.
    let repeated = trial.start_request(json!({"request_id": request_id}));
    trial
        .call_guarded(
            START,
            repeated,
            has("attach_request_id"),
            Code::AlreadyExists,
        )
        .await
        .map(drop)
}

pub(super) async fn override_version(trial: &Trial<'_>, upgrades: bool) -> Option<()> {
    let request = trial.start_request(json!({"versioning_override": {trial.field(): upgrades}}));
    trial
        .call_guarded(START, request, upgrades, Code::InvalidArgument)
        .await?;

    let pointer = "/workflow_execution_info/versioning_info/versioning_override/auto_upgrade";
    trial.expect_presence(&trial.describe_workflow().await, pointer, upgrades)
}

/// Starts a timer of days, and checks whether it fires at once.
async fn expect_skip(trial: &Trial<'_>, skips: bool) -> Option<()> {
    let timer = command(
        "start_timer",
        json!({"timer_id": "timer", "start_to_fire_timeout": NEVER}),
    );
    trial.decide(&[timer]).await?;

    trial.expect_queued("Workflow", skips).await?;
    trial.expect_event("timer_fired", skips).await
}

pub(super) async fn skip_time(trial: &Trial<'_>, skips: bool) -> Option<()> {
    trial
        .start_with(json!({"time_skipping_config": {trial.field(): skips}}))
        .await?;
    expect_skip(trial, skips).await
}

pub(super) async fn keep_skipping_from_child(trial: &Trial<'_>, is_kept: bool) -> Option<()> {
    trial
        .start_with(json!({"time_skipping_config": {"enabled": true, trial.field(): is_kept}}))
        .await?;
    let child = trial.part(0);
    trial
        .decide(&[command(
            "start_child_workflow_execution",
            child.start_request(json!({})),
        )])
        .await?;
    expect_skip(&child, !is_kept).await
}

pub(super) async fn fail_for_good(trial: &Trial<'_>, is_final: bool, kind: &str) -> Option<()> {
    trial
        .start_with(json!({"retry_policy": {"initial_interval": NEVER}}))
        .await?;
    let failure = json!({"message": "failed", kind: {trial.field(): is_final}});
    trial
        .decide(&[command(
            "fail_workflow_execution",
            json!({"failure": failure}),
        )])
        .await?;

    let status = if is_final { "FAILED" } else { "RUNNING" };
    trial.expect(
        &trial.describe_workflow().await,
        &trial.workflow_has_status(status).pattern,
    )
}

pub(super) async fn fork(trial: &Trial<'_>, is_paused: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    trial.decide(&[]).await?;

    let history = json!({"events": trial.history(&trial.id).await});
    let request = json!({"workflow_id": trial.id, "history": history, "terminate_running": true, "fork": {trial.field(): is_paused}});
    trial.call("ImportWorkflow", request).await?;

    let status = if is_paused { "PAUSED" } else { "RUNNING" };
    trial.expect(
        &trial.describe_workflow().await,
        &trial.workflow_has_status(status).pattern,
    )?;
    trial.expect_queued("Workflow", !is_paused).await
}

/// The first task of one build is in an earlier run, and that of another in the current one.
pub(super) async fn reset_to_build(trial: &Trial<'_>, is_limited: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    let next_run = command("continue_as_new_workflow_execution", json!({}));
    for (build, commands) in [("earlier", vec![next_run]), ("current", Vec::new())] {
        let completion = json!({"worker_version_stamp": {"build_id": build}, "commands": commands});
        trial
            .respond(
                "RespondWorkflowTaskCompleted",
                &trial.take("Workflow").await?,
                completion,
            )
            .await?;
    }

    // The limit forbids only the first.
    let build = if is_limited && one_in(3) {
        "current"
    } else {
        "earlier"
    };
    let options = json!({"build_id": build, trial.field(): is_limited});
    trial
        .call(
            "StartBatchOperation",
            trial.batch_request("reset", json!({"options": options})),
        )
        .await?;
    let job = trial.await_batch_job().await?;

    let is_reset = !is_limited || build == "current";
    trial.expect(
        &job,
        &json!({"failure_operation_count": u8::from(!is_reset)}),
    )?;
    trial.expect_event("workflow_task_failed", is_reset).await
}

pub(super) async fn call_closed(trial: &Trial<'_>, is_open: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    if !is_open {
        trial
            .decide(&[command("complete_workflow_execution", json!({}))])
            .await?;
    }

    let by_execution = json!({"workflow_execution": trial.execution()});
    let priority = json!({"workflow_execution_options": {"priority": {"priority_key": 1}}, "update_mask": "priority"});
    for (method, request) in [
        (
            "SignalWorkflowExecution",
            merged(by_execution.clone(), json!({"signal_name": "signal"})),
        ),
        (
            "UpdateWorkflowExecutionOptions",
            merged(by_execution.clone(), priority),
        ),
        ("PauseWorkflowExecution", trial.execution()),
        ("TerminateWorkflowExecution", by_execution),
    ] {
        trial
            .call_guarded(method, request, is_open, Code::NotFound)
            .await?;
    }
    Some(())
}

/// A call that names the first run of a chain must not reach a later chain of the same id.
pub(super) async fn call_chain(trial: &Trial<'_>, is_same_chain: bool) -> Option<()> {
    let first_run = trial.start(&trial.id).await?["run_id"].take();
    if is_same_chain {
        trial
            .decide(&[command("continue_as_new_workflow_execution", json!({}))])
            .await?;
    } else {
        trial
            .decide(&[command("complete_workflow_execution", json!({}))])
            .await?;
        trial.start(&trial.id).await?;
    }

    let request =
        json!({"workflow_execution": trial.execution(), "first_execution_run_id": first_run});
    for (method, event) in [
        (
            "RequestCancelWorkflowExecution",
            "workflow_execution_cancel_requested",
        ),
        (
            "TerminateWorkflowExecution",
            "workflow_execution_terminated",
        ),
    ] {
        trial
            .call_guarded(method, request.clone(), is_same_chain, Code::NotFound)
            .await?;
        trial.expect_event(event, is_same_chain).await?;
    }
    Some(())
}

pub(super) async fn pause_twice(trial: &Trial<'_>, is_repetition: bool) -> Option<()> {
    let pause = |request_id: &str| merged(trial.execution(), json!({"request_id": request_id}));
    trial.start(&trial.id).await?;
    trial.call("PauseWorkflowExecution", pause("first")).await?;

    let second = pause(if is_repetition { "first" } else { "second" });
    trial
        .call_guarded(
            "PauseWorkflowExecution",
            second,
            is_repetition,
            Code::FailedPrecondition,
        )
        .await?;
    trial.expect_event("workflow_execution_paused", true).await
}

pub(super) async fn unpause(trial: &Trial<'_>, is_paused: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    if is_paused {
        trial
            .call("PauseWorkflowExecution", trial.execution())
            .await?;
    }

    trial
        .call_guarded(
            "UnpauseWorkflowExecution",
            trial.execution(),
            is_paused,
            Code::FailedPrecondition,
        )
        .await?;
    trial
        .expect_event("workflow_execution_unpaused", is_paused)
        .await
}

/// A reset needs a workflow task that is pending before its point.
pub(super) async fn reset_at(trial: &Trial<'_>, is_within_task: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    trial.decide(&[]).await?;
    trial.signal("signal").await?;

    // The signal and its task's Scheduled event follow the completion.
    let points: &[u64] = if is_within_task {
        &[FIRST_COMPLETION - 1, FIRST_COMPLETION]
    } else {
        &[1, FIRST_COMPLETION + 1, FIRST_COMPLETION + 3]
    };
    let request = json!({"workflow_execution": trial.execution(), "workflow_task_finish_event_id": pick(points)});
    trial
        .call_guarded(
            "ResetWorkflowExecution",
            request,
            is_within_task,
            Code::InvalidArgument,
        )
        .await?;

    let failures = events(&trial.history(&trial.id).await, "workflow_task_failed");
    trial.expect(
        &failures,
        &vec![json!({"cause": "WORKFLOW_TASK_FAILED_CAUSE_RESET_WORKFLOW"}); is_within_task.into()]
            .into(),
    )
}

/// A rejected query is a response, and no error.
pub(super) async fn query_with_condition(trial: &Trial<'_>, is_answered: bool) -> Option<()> {
    let (condition, end) = if is_answered {
        pick(&[
            ("NOT_OPEN", None),
            ("NOT_COMPLETED_CLEANLY", Some("complete")),
            ("NONE", Some("cancel")),
        ])
    } else {
        pick(&[
            ("NOT_OPEN", Some("complete")),
            ("NOT_COMPLETED_CLEANLY", Some("cancel")),
        ])
    };
    trial.start(&trial.id).await?;
    let closing = end.map(|end| command(&format!("{end}_workflow_execution"), json!({})));
    trial.decide(closing.as_slice()).await?;

    let condition = format!("QUERY_REJECT_CONDITION_{condition}");
    let query = json!({"execution": trial.execution(), "query": {"query_type": "query"}, "query_reject_condition": condition});
    let working = async {
        if is_answered {
            let answer = json!({"completed_type": "QUERY_RESULT_TYPE_ANSWERED"});
            trial
                .respond(
                    "RespondQueryTaskCompleted",
                    &trial.take("Workflow").await?,
                    answer,
                )
                .await?;
        }
        Some(())
    };
    let (told, ()) = both(trial.call("QueryWorkflow", query), working).await?;
    trial.expect_presence(&told, "/query_rejected", !is_answered)
}
