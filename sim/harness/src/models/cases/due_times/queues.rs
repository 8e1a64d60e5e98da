//! Changes of when a task queue hands out its next task. The poll that waits from before the change must get it.

use std::time::Duration;

use serde_json::{Value, json};

use super::waiting::{Moment, soon};
use crate::models::cases::activity;
use crate::models::cases::trial::{Trial, both};
use crate::models::episode::{merged, unique};

/// One task in a quarter of an hour.
const SLOW_RATE: f64 = 0.001;

#[derive(Clone, Copy)]
pub(super) enum Limit {
    QueueRate,
    KeyRate,
    Concurrency,
}

async fn set_rate(trial: &Trial<'_>, field: &str, per_second: Option<f64>) -> Option<Value> {
    let limit = per_second.map(|rate| json!({"requests_per_second": rate}));
    let request = json!({"task_queue": trial.id, "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY", field: {"rate_limit": limit}});
    trial.call("UpdateTaskQueueConfig", request).await
}

async fn set_limits(trial: &Trial<'_>, limits: Value) -> Option<Value> {
    let request = merged(
        json!({"task_queue": trial.id, "allow_unknown": true}),
        limits,
    );
    trial.call("SetTaskQueueLimits", request).await
}

impl Limit {
    /// Lets one task pass, or many, or removes the limit.
    async fn set(self, trial: &Trial<'_>, is_strict: Option<bool>) -> Option<Value> {
        let rate = is_strict.map(|is_strict| if is_strict { SLOW_RATE } else { 10.0 });
        let limits = match is_strict {
            Some(true) => json!({"max_running": 1}),
            Some(false) => json!({"max_running": 2}),
            None => json!({"clear": true}),
        };
        match self {
            Self::QueueRate => set_rate(trial, "update_queue_rate_limit", rate).await,
            Self::KeyRate => set_rate(trial, "update_fairness_key_rate_limit_default", rate).await,
            Self::Concurrency => set_limits(trial, limits).await,
        }
    }
}

async fn add_tasks(trial: &Trial<'_>, count: usize) -> Option<()> {
    for _ in 0..count {
        let options = activity::options(
            trial,
            json!({"activity_id": unique(), "priority": {"fairness_key": "key"}}),
        );
        trial.call("StartActivityExecution", options).await?;
    }
    Some(())
}

/// Makes a change after some seconds, while this poll of a kind waits. The task must come then, and not before.
async fn expect_task_after(
    trial: &Trial<'_>,
    kind: &str,
    poll: Value,
    change: impl Future<Output = Option<Value>>,
) -> Option<()> {
    let due = Moment::now() + soon();
    let changing = async {
        due.pass().await;
        change.await
    };
    both(trial.expect_task_for(kind, poll, due), changing)
        .await
        .map(drop)
}

async fn expect_activity_after(
    trial: &Trial<'_>,
    change: impl Future<Output = Option<Value>>,
) -> Option<()> {
    expect_task_after(
        trial,
        "Activity",
        json!({"task_queue": trial.named()}),
        change,
    )
    .await
}

pub(super) async fn relax(trial: &Trial<'_>, is_removed: bool, limit: Limit) -> Option<()> {
    limit.set(trial, Some(true)).await?;
    add_tasks(trial, 2).await?;
    trial.take("Activity").await?;

    let relaxed = if is_removed { None } else { Some(false) };
    expect_activity_after(trial, limit.set(trial, relaxed)).await
}

/// After the first task at the lower rate, the next one waits for a whole interval.
pub(super) async fn lower_rate(trial: &Trial<'_>, is_of_keys: bool) -> Option<()> {
    let field = if is_of_keys {
        "update_fairness_key_rate_limit_default"
    } else {
        "update_queue_rate_limit"
    };
    set_rate(trial, field, Some(100.0)).await?;
    add_tasks(trial, 3).await?;
    trial.take("Activity").await?;
    (Moment::now() + Duration::from_millis(100)).pass().await;

    let interval = soon();
    set_rate(trial, field, Some(1.0 / interval.as_secs_f64())).await?;
    let taken = Moment::of(trial.take("Activity")).await?;
    trial
        .expect_task("Activity", taken + interval)
        .await
        .map(drop)
}

/// A pause stops a queue, and so does a rate of zero.
pub(super) async fn stop_and_resume(trial: &Trial<'_>, by_pause: bool) -> Option<()> {
    let set_stopped = |is_stopped: bool| async move {
        if by_pause {
            set_limits(trial, json!({"paused": is_stopped})).await
        } else {
            set_rate(
                trial,
                "update_queue_rate_limit",
                Some(if is_stopped { 0.0 } else { 10.0 }),
            )
            .await
        }
    };
    add_tasks(trial, 1).await?;
    set_stopped(true).await?;

    expect_activity_after(trial, set_stopped(false)).await
}

/// A task that waits goes to the worker of a version once that is current, or once its workflow is pinned to it.
pub(super) async fn route_to_version(trial: &Trial<'_>, by_pinning: bool) -> Option<()> {
    trial.start(&trial.id).await?;

    let routing = async {
        if by_pinning {
            let request = json!({"workflow_execution_options": trial.pinned_to("build"), "update_mask": "versioningOverride"});
            trial
                .call_workflow("UpdateWorkflowExecutionOptions", request)
                .await
        } else {
            let request = json!({"deployment_name": trial.id, "build_id": "build"});
            trial
                .call("SetWorkerDeploymentCurrentVersion", request)
                .await
        }
    };
    expect_task_after(trial, "Workflow", trial.poll_of_build("build"), routing).await
}
