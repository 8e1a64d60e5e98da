//! Three runs on an old worker version: one is pinned and has an activity on a second queue, one is on its way to the new
//! version, and one has ended. The versions and the runs must arrive as they are, and no worker of the new version may get
//! that activity.

use serde_json::{Value, json};

use super::checks::check;
use crate::models::episode::{Episode, NEVER, command, expect, items, merged, unique};

const DEPLOYMENT: &str = "versioned";
const PINNED: &str = "pinned";
const MOVING: &str = "moving";
const ENDED: &str = "ended";
const RUNS: [&str; 3] = [PINNED, MOVING, ENDED];
/// The queue of the pinned run's activity. Each run has a queue of its own name for its workflow tasks.
const SECOND_QUEUE: &str = "second";
/// How often a poll is tried for a task that waits. Each can be lost to a fault.
const POLLS_MAX: usize = 4;

/// What the source showed before the migration.
pub(super) struct Versions {
    /// Reads, each with its answer. `None` if a call may still arrive later, and change them.
    shown: Option<Vec<(&'static str, Value, Value)>>,
}

fn version(build: &str) -> Value {
    json!({"deployment_name": DEPLOYMENT, "build_id": build})
}

fn as_worker(build: &str) -> Value {
    let mode = json!({"worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED"});
    json!({"deployment_options": merged(version(build), mode)})
}

async fn poll(episode: &Episode<'_>, build: &str, kind: &str, queue: &str) -> Option<Value> {
    let request = merged(as_worker(build), json!({"task_queue": {"name": queue}}));
    episode.call(&format!("Poll{kind}TaskQueue"), request).await
}

/// Answers the next workflow task of a run as a worker of this version.
async fn answer(
    episode: &Episode<'_>,
    build: &str,
    workflow_id: &str,
    method: &str,
    fields: Value,
) -> Option<Value> {
    for _ in 0..POLLS_MAX {
        let task = poll(episode, build, "Workflow", workflow_id).await?;
        if !task["task_token"].is_null() {
            let fields = merged(as_worker(build), fields);
            return episode.respond(method, &task, fields).await;
        }
    }
    None
}

async fn make_current(episode: &Episode<'_>, build: &str) -> Option<Value> {
    let checks = json!({"allow_no_pollers": true, "ignore_missing_task_queues": true});
    let request = merged(version(build), checks);
    episode
        .call("SetWorkerDeploymentCurrentVersion", request)
        .await
}

/// Leaves the runs in their states, with `old` draining and `new` current.
async fn work(episode: &Episode<'_>) -> Option<()> {
    for build in ["old", "new"] {
        poll(episode, build, "Activity", SECOND_QUEUE).await?;
    }
    let note = json!({"deployment_version": version("old"), "upsert_entries": {"note": {"data": unique()}}});
    episode
        .call("UpdateWorkerDeploymentVersionMetadata", note)
        .await?;
    make_current(episode, "old").await?;

    let activity = json!({
        "activity_id": "a", "activity_type": {"name": "a"}, "task_queue": {"name": SECOND_QUEUE}, "start_to_close_timeout": NEVER,
    });
    let pin = json!({"versioning_behavior": "VERSIONING_BEHAVIOR_PINNED", "commands": [command("schedule_activity_task", activity)]});
    let follow = json!({"versioning_behavior": "VERSIONING_BEHAVIOR_AUTO_UPGRADE"});
    let end = merged(
        follow.clone(),
        json!({"commands": [command("complete_workflow_execution", json!({}))]}),
    );
    for (workflow_id, completion) in [(PINNED, pin), (MOVING, follow), (ENDED, end)] {
        let method = "RespondWorkflowTaskCompleted";
        answer(episode, "old", workflow_id, method, completion).await?;
    }

    // A task that fails on the new version leaves the run between the two.
    make_current(episode, "new").await?;
    let signal = json!({"workflow_execution": {"workflow_id": MOVING}, "signal_name": "move"});
    episode.call("SignalWorkflowExecution", signal).await?;
    answer(
        episode,
        "new",
        MOVING,
        "RespondWorkflowTaskFailed",
        json!({}),
    )
    .await?;
    Some(())
}

/// Reads what must be the same after the migration.
async fn read_state(episode: &Episode<'_>) -> Vec<(&'static str, Value, Value)> {
    let mut shown = Vec::new();

    for build in ["old", "new"] {
        let method = "DescribeWorkerDeploymentVersion";
        let request = json!({"deployment_version": version(build)});
        let mut answer = episode.read(method, &request).await;

        // Each side goes on counting the pinned runs.
        let drainage = answer.pointer_mut("/worker_deployment_version_info/drainage_info");
        if let Some(Value::Object(drainage)) = drainage {
            drainage.remove("last_checked_time");
        }
        shown.push((method, request, answer));
    }

    for workflow_id in RUNS {
        let method = "DescribeWorkflowExecution";
        let request = json!({"execution": {"workflow_id": workflow_id}});
        let described = episode.read(method, &request).await;
        let versioning = &described["workflow_execution_info"]["versioning_info"];
        let answer = json!({"workflow_execution_info": {"versioning_info": versioning}});
        shown.push((method, request, answer));
    }
    shown
}

impl Versions {
    /// Creates the versions and their runs at the source.
    pub(super) async fn set_up(source: &Episode<'_>) -> Self {
        for workflow_id in RUNS {
            let start = json!({
                "workflow_id": workflow_id, "workflow_type": {"name": DEPLOYMENT}, "task_queue": {"name": workflow_id},
                "request_id": workflow_id, "workflow_id_reuse_policy": "WORKFLOW_ID_REUSE_POLICY_REJECT_DUPLICATE",
            });
            let started = source.read("StartWorkflowExecution", &start).await;
            expect(&started, &json!({"refused": null}));
        }

        let shown = match work(source).await {
            Some(()) => Some(read_state(source).await),
            None => None,
        };
        Self { shown }
    }

    /// Checks the namespace in which the work goes on, and terminates the open runs there.
    pub(super) async fn check_and_end(&self, episode: &Episode<'_>) {
        if let Some(shown) = &self.shown {
            for (method, request, answer) in shown {
                episode.eventually(method, request, answer).await;
            }
            check_pin(episode).await;
        }

        for workflow_id in RUNS {
            let request = json!({"workflow_execution": {"workflow_id": workflow_id}});
            episode.read("TerminateWorkflowExecution", &request).await;
        }
    }
}

/// The workers of the current version come first, and must leave the pinned run's activity waiting.
async fn check_pin(episode: &Episode<'_>) {
    poll(episode, "new", "Activity", SECOND_QUEUE).await;

    // The description also shows a task whose response was lost.
    let request = json!({"execution": {"workflow_id": PINNED}});
    let described = episode.read("DescribeWorkflowExecution", &request).await;
    let is_waiting = matches!(
        items(&described["pending_activities"]),
        [activity] if activity["state"] == "PENDING_ACTIVITY_STATE_SCHEDULED"
    );
    check(is_waiting, || {
        format!("the activity of a pinned run has not waited for its version: {described}")
    });
}
