//! Guards of the settings of task queues, Nexus endpoints and a namespace.

use serde_json::{Value, json};
use tonic::Code;

use crate::client::namespace::pick;
use crate::models::cases::activity::{Activity, Home};
use crate::models::cases::nexus_handler::{self, create_endpoint, endpoint_spec};
use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::{command, merged};

const SET_LIMITS: &str = "SetTaskQueueLimits";

fn of_queue(trial: &Trial<'_>, more: Value) -> Value {
    merged(json!({"task_queue": trial.id}), more)
}

async fn expect_limits(trial: &Trial<'_>, pattern: Value) -> Option<()> {
    let shown = trial
        .call("GetTaskQueueLimits", of_queue(trial, json!({})))
        .await?;
    trial.expect(&shown, &pattern)
}

pub(super) async fn limit_unknown_queue(trial: &Trial<'_>, allows: bool) -> Option<()> {
    let request = of_queue(trial, json!({"paused": true, trial.field(): allows}));
    trial
        .call_guarded(SET_LIMITS, request, allows, Code::NotFound)
        .await?;
    expect_limits(trial, json!({"paused": allows})).await
}

/// A queue is known by a worker, by a task, or by an earlier limit.
pub(super) async fn limit_used_queue(trial: &Trial<'_>, is_known: bool) -> Option<()> {
    let other = trial.part(0);
    let used = if is_known { trial } else { &other };
    match pick(&["worker", "task", "limit"]) {
        "worker" => drop(used.poll(pick(&["Workflow", "Activity"])).await?),
        "limit" => drop(
            used.call(
                SET_LIMITS,
                of_queue(used, json!({"max_running": 1, "allow_unknown": true})),
            )
            .await?,
        ),
        _ => {
            Activity::schedule(used, Home::Standalone, json!({})).await?;
            let request = of_queue(used, json!({}));
            used.await_sight(&Sight {
                method: "GetTaskQueueLimits",
                request,
                pattern: json!({"waiting": 1}),
            })
            .await?;
        }
    }

    let request = of_queue(trial, json!({"paused": true}));
    trial
        .call_guarded(SET_LIMITS, request, is_known, Code::NotFound)
        .await
        .map(drop)
}

/// It removes the limit that the request leaves out, and neither the pause nor the limit that it sets.
pub(super) async fn clear_limits(trial: &Trial<'_>, clears: bool) -> Option<()> {
    let first =
        json!({"max_running": 1, "max_running_per_key": 1, "paused": true, "allow_unknown": true});
    trial.call(SET_LIMITS, of_queue(trial, first)).await?;

    let (set, left_out) = pick(&[
        ("max_running", "max_running_per_key"),
        ("max_running_per_key", "max_running"),
    ]);
    trial
        .call(
            SET_LIMITS,
            of_queue(trial, json!({set: 2, trial.field(): clears})),
        )
        .await?;
    expect_limits(
        trial,
        json!({set: 2, left_out: (!clears).then_some(1), "paused": true}),
    )
    .await
}

pub(super) async fn pause_queue(trial: &Trial<'_>, is_paused: bool) -> Option<()> {
    for value in [!is_paused, is_paused] {
        trial
            .call(
                SET_LIMITS,
                of_queue(trial, json!({trial.field(): value, "allow_unknown": true})),
            )
            .await?;
    }
    Activity::schedule(trial, Home::Standalone, json!({})).await?;

    trial.expect_queued("Activity", !is_paused).await
}

pub(super) async fn limit_rate(trial: &Trial<'_>, is_of_activities: bool) -> Option<()> {
    let kind = if is_of_activities {
        "TASK_QUEUE_TYPE_ACTIVITY"
    } else {
        "TASK_QUEUE_TYPE_WORKFLOW"
    };
    for field in [
        "update_queue_rate_limit",
        "update_fairness_key_rate_limit_default",
    ] {
        let request = of_queue(
            trial,
            json!({"task_queue_type": kind, field: {"rate_limit": {"requests_per_second": 1.0}}}),
        );
        trial
            .call_guarded(
                "UpdateTaskQueueConfig",
                request,
                is_of_activities,
                Code::InvalidArgument,
            )
            .await?;
    }
    Some(())
}

/// Without a list of namespaces, false allows no caller at all.
pub(super) async fn allow_all_callers(trial: &Trial<'_>, allows_all: bool) -> Option<()> {
    create_endpoint(trial).await?;
    for value in [!allows_all, allows_all] {
        trial
            .call(
                "SetNexusCallers",
                json!({"endpoint": trial.namespace(), trial.field(): value}),
            )
            .await?;
    }

    trial.start(&trial.id).await?;
    let task = trial.take("Workflow").await?;
    let commands = [command(
        "schedule_nexus_operation",
        nexus_handler::operation(trial, json!({})),
    )];
    let request = json!({"task_token": task["task_token"], "commands": commands});
    trial
        .call_guarded(
            "RespondWorkflowTaskCompleted",
            request,
            allows_all,
            Code::InvalidArgument,
        )
        .await?;
    trial
        .expect_event("nexus_operation_scheduled", allows_all)
        .await?;

    if allows_all {
        nexus_handler::answer_start(trial, json!({"sync_success": {}})).await?;
    }
    Some(())
}

pub(super) async fn update_endpoint(trial: &Trial<'_>, is_current: bool) -> Option<()> {
    let update = |read: &Value| json!({"id": read["id"], "version": read["version"], "spec": endpoint_spec(trial)});
    let created = create_endpoint(trial).await?;
    let updated = trial.call("UpdateNexusEndpoint", update(&created)).await?["endpoint"].take();

    let request = update(if is_current { &updated } else { &created });
    trial
        .call_guarded(
            "UpdateNexusEndpoint",
            request,
            is_current,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}

pub(super) async fn promote_namespace(trial: &Trial<'_>, promotes: bool) -> Option<()> {
    let request = json!({"update_info": {"description": trial.id}, trial.field(): promotes});
    trial
        .call_guarded("UpdateNamespace", request, !promotes, Code::InvalidArgument)
        .await?;

    let shown = trial.call("DescribeNamespace", json!({})).await?;
    let is_changed = shown["namespace_info"]["description"] == trial.id[..];
    trial.expect(&is_changed.into(), &(!promotes).into())
}

pub(super) async fn create_rule_twice(trial: &Trial<'_>, is_deleted: bool) -> Option<()> {
    let rule = json!({"spec": {"id": trial.id, "activity_start": {"predicate": "ActivityType = 'none'"}, "actions": [{"activity_pause": {}}]}});
    trial.call("CreateWorkflowRule", rule.clone()).await?;
    if is_deleted {
        trial
            .call("DeleteWorkflowRule", json!({"rule_id": trial.id}))
            .await?;
    }

    let second = merged(rule, json!({"description": "second"}));
    trial
        .call_guarded(
            "CreateWorkflowRule",
            second,
            is_deleted,
            Code::InvalidArgument,
        )
        .await
        .map(drop)
}

pub(super) async fn add_and_remove_attribute(trial: &Trial<'_>, is_custom: bool) -> Option<()> {
    let name = if is_custom {
        "WorkflowIds"
    } else {
        "WorkflowId"
    };
    for (method, attributes) in [
        (
            "AddSearchAttributes",
            json!({name: "INDEXED_VALUE_TYPE_KEYWORD"}),
        ),
        ("RemoveSearchAttributes", json!([name])),
    ] {
        let request = json!({"search_attributes": attributes});
        trial
            .call_guarded(method, request, is_custom, Code::InvalidArgument)
            .await?;
    }
    Some(())
}

/// A namespace runs one job at a time. That refusal asks for a retry, so it shows as a call without an answer.
pub(super) async fn start_second_job(trial: &Trial<'_>, has_first_ended: bool) -> Option<()> {
    let second = trial.part(0);
    trial.start(&trial.id).await?;
    let mut slow = trial.batch_request("signal", json!({"signal": "signal"}));
    slow["executions"] = vec![trial.execution(); 100].into();
    slow["max_operations_per_second"] = 1.into();
    trial.call("StartBatchOperation", slow).await?;

    let stop_first = || {
        trial.call(
            "StopBatchOperation",
            json!({"job_id": trial.id, "reason": "case"}),
        )
    };
    let second_job = second.batch_request("termination", json!({}));
    if has_first_ended {
        stop_first().await?;
        // No answer may also mean that the server sheds load, so this one is repeated.
        second.expect(
            &second.read("StartBatchOperation", &second_job).await,
            &json!({"refused": null}),
        )?;
        return second.await_batch_job().await.map(drop);
    }

    if let Some(answer) = second.attempt("StartBatchOperation", second_job).await {
        return trial.fail(&format!("a second job beside the first got {answer:?}"));
    }
    stop_first().await.map(drop)
}
