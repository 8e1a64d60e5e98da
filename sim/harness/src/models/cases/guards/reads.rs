//! Booleans that choose what a read returns. There is always something to return.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use serde_json::{Value, json};

use super::deployments::poll_as;
use crate::models::cases::activity::{Activity, Home, retried_after};
use crate::models::cases::nexus_handler::{self, answer_start, create_endpoint};
use crate::models::cases::trial::{Sight, Trial, both};
use crate::models::episode::{NEVER, events, merged, one_in, payloads, unique};

/// Draws each boolean of a read but the case's own, and checks that it alone decides about its part of the response.
/// `parts`: each boolean with a JSON pointer to that part.
async fn expect_parts(
    trial: &Trial<'_>,
    value: bool,
    method: &str,
    mut request: Value,
    parts: &[(&str, &str)],
) -> Option<()> {
    for (field, _) in parts {
        request[field] = one_in(2).into();
    }
    request[trial.field()] = value.into();

    let shown = trial.call(method, request.clone()).await?;
    parts.iter().try_for_each(|(field, pointer)| {
        trial.expect_presence(&shown, pointer, request[field] == true)
    })
}

/// Only a read that waits sees the end of a workflow that closes later.
pub(super) async fn await_close(trial: &Trial<'_>, waits: bool) -> Option<()> {
    trial.start(&trial.id).await?;
    let request = json!({"execution": trial.execution(),  trial.field(): waits});
    let closing = async {
        SimRuntime::sleep(Duration::from_secs(3)).await;
        trial
            .call_workflow("TerminateWorkflowExecution", json!({}))
            .await
    };
    let reading = async {
        Some(
            trial
                .pages("GetWorkflowExecutionHistory", request, "/history/events")
                .await,
        )
    };
    let (history, _) = both(reading, closing).await?;
    trial.expect_presence(
        &events(&history, "workflow_execution_terminated"),
        "/0",
        waits,
    )
}

pub(super) async fn describe_activity(trial: &Trial<'_>, value: bool) -> Option<()> {
    let options = merged(retried_after(NEVER), json!({"input": payloads()}));
    let activity = Activity::schedule(trial, Home::Standalone, options).await?;
    trial.take("Activity").await?;
    activity
        .call(
            "RecordActivityTaskHeartbeatById",
            json!({"details": payloads()}),
        )
        .await?;
    activity.fail().await?;
    activity
        .call(
            "RespondActivityTaskCompletedById",
            json!({"result": payloads()}),
        )
        .await?;

    let parts = [
        ("include_input", "/input"),
        ("include_outcome", "/outcome"),
        ("include_heartbeat_details", "/info/heartbeat_details"),
        ("include_last_failure", "/info/last_failure"),
    ];
    expect_parts(
        trial,
        value,
        "DescribeActivityExecution",
        json!({"activity_id": trial.id}),
        &parts,
    )
    .await
}

pub(super) async fn describe_operation(trial: &Trial<'_>, value: bool) -> Option<()> {
    // The encoding is `binary/plain`.
    let payload = json!({"metadata": {"encoding": "YmluYXJ5L3BsYWlu"}, "data": unique()});
    create_endpoint(trial).await?;
    trial
        .call(
            "StartNexusOperationExecution",
            nexus_handler::start_request(trial, json!({"input": payload})),
        )
        .await?;
    answer_start(trial, json!({"sync_success": {"payload": payload}})).await?;

    let completed = Sight {
        method: "DescribeNexusOperationExecution",
        request: json!({"operation_id": trial.id}),
        pattern: json!({"info": {"status": "NEXUS_OPERATION_EXECUTION_STATUS_COMPLETED"}}),
    };
    trial.await_sight(&completed).await?;
    let parts = [("include_input", "/input"), ("include_outcome", "/result")];
    expect_parts(trial, value, completed.method, completed.request, &parts).await
}

pub(super) async fn describe_queue(trial: &Trial<'_>, value: bool) -> Option<()> {
    let kind = "TASK_QUEUE_TYPE_ACTIVITY";
    let config = json!({"task_queue": trial.id, "task_queue_type": kind, "set_fairness_weight_overrides": {"key": 2.0}});
    trial.call("UpdateTaskQueueConfig", config).await?;

    let parts = [
        ("report_stats", "/stats"),
        ("report_stats", "/stats_by_priority_key"),
        ("report_config", "/config"),
        ("include_task_queue_status", "/task_queue_status"),
    ];
    let request = json!({"task_queue": trial.named(), "task_queue_type": kind});
    expect_parts(trial, value, "DescribeTaskQueue", request, &parts).await
}

fn by_version(trial: &Trial<'_>) -> Value {
    json!({"task_queue": trial.named(), "api_mode": "DESCRIBE_TASK_QUEUE_MODE_ENHANCED"})
}

pub(super) async fn describe_queue_by_version(trial: &Trial<'_>, value: bool) -> Option<()> {
    trial.poll("Workflow").await?;

    // Workers without a version have the empty key, and 1 is the type of workflow queues.
    let parts = [
        ("report_stats", "/versions_info//types_info/1/stats"),
        ("report_pollers", "/versions_info//types_info/1/pollers"),
        (
            "report_task_reachability",
            "/versions_info//task_reachability",
        ),
    ];
    expect_parts(trial, value, "DescribeTaskQueue", by_version(trial), &parts).await
}

pub(super) async fn select_versions(trial: &Trial<'_>, value: bool) -> Option<()> {
    poll_as(trial, "build", "Workflow").await?;
    let request = merged(
        by_version(trial),
        json!({"versions": {trial.field(): value}}),
    );
    let shown = trial.call("DescribeTaskQueue", request).await?;

    // Workers without a version always count as active.
    trial.expect_presence(&shown, "/versions_info/", value)?;
    let has_all = value && trial.field() == "all_active";
    trial.expect_presence(
        &shown,
        &format!("/versions_info/{}:build", trial.id),
        has_all,
    )
}

/// Makes a worker of the system and an ordinary one known. Returns a read of just these.
async fn two_workers(trial: &Trial<'_>, includes_system: bool) -> Option<Value> {
    let heartbeats = ["temporal-sys-queue", "queue"].map(|queue| {
        json!({"worker_instance_key": format!("{}-{queue}", trial.id), "worker_identity": trial.id, "task_queue": queue})
    });
    for heartbeat in heartbeats {
        trial
            .call(
                "RecordWorkerHeartbeat",
                json!({"worker_heartbeat": [heartbeat]}),
            )
            .await?;
    }
    Some(
        json!({"query": format!("WorkerIdentity = '{}'", trial.id), trial.field(): includes_system}),
    )
}

pub(super) async fn list_system_workers(trial: &Trial<'_>, includes_system: bool) -> Option<()> {
    let request = two_workers(trial, includes_system).await?;
    let pattern = json!({"workers": vec![json!({}); 1 + usize::from(includes_system)]});
    trial
        .await_sight(&Sight {
            method: "ListWorkers",
            request,
            pattern,
        })
        .await
        .map(drop)
}

pub(super) async fn count_system_workers(trial: &Trial<'_>, includes_system: bool) -> Option<()> {
    let request = two_workers(trial, includes_system).await?;
    let pattern = json!({"count": 1 + usize::from(includes_system)});
    trial
        .await_sight(&Sight {
            method: "CountWorkers",
            request,
            pattern,
        })
        .await
        .map(drop)
}

pub(super) async fn describe_worker(trial: &Trial<'_>, value: bool) -> Option<()> {
    let heartbeat =
        json!({"worker_instance_key": trial.id, "activity_poller_info": {trial.field(): value}});
    trial
        .call(
            "RecordWorkerHeartbeat",
            json!({"worker_heartbeat": [heartbeat]}),
        )
        .await?;

    let described = Sight {
        method: "DescribeWorker",
        request: json!({"worker_instance_key": trial.id}),
        pattern: json!({"worker_info": {"worker_heartbeat": heartbeat}}),
    };
    trial.await_sight(&described).await.map(drop)
}
