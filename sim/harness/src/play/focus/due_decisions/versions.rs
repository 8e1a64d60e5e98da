//! A version that gets no more workflows is drained once its last pinned workflow has closed, and not before.

use std::time::Duration;

use mainstay_deployments::Settings;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use serde_json::{Value, json};

use super::{CalmCluster, demand};
use crate::models::episode::unique;
use crate::violation::{Invariant, ensure};

const DEPLOYMENT: &str = "draining";
const GRACE: Duration = Duration::from_secs(1);
const INTERVAL: Duration = Duration::from_millis(500);
/// Several intervals.
const DRAINED_WITHIN: Duration = Duration::from_secs(4);

pub(super) async fn check_drainage(cluster: &CalmCluster<'_>) {
    let caller = &cluster.caller;
    let settings = &cluster.world.config.deployments;
    settings.set(Settings {
        drainage_grace: GRACE,
        drainage_interval: INTERVAL,
        ..settings.get()
    });

    let id = unique();
    let version = json!({"deployment_name": DEPLOYMENT, "build_id": "old"});
    let options = json!({
        "deployment_name": DEPLOYMENT,
        "build_id": "old",
        "worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED",
    });
    let poll = json!({"task_queue": {"name": id}, "deployment_options": options});
    let make_current = async |build_id: &str| {
        let request = json!({"deployment_name": DEPLOYMENT, "build_id": build_id});
        caller
            .change("SetWorkerDeploymentCurrentVersion", request)
            .await;
    };
    let status = async || -> Value {
        let request = json!({"deployment_version": version});
        let described = caller
            .read("DescribeWorkerDeploymentVersion", request)
            .await;
        described["worker_deployment_version_info"]["drainage_info"]["status"].clone()
    };

    // The first poll registers the version, and the second one takes a workflow that stays on it.
    caller.change("PollWorkflowTaskQueue", poll.clone()).await;
    make_current("old").await;
    caller.start(&id, json!({})).await;
    let task = caller.change("PollWorkflowTaskQueue", poll).await;
    let completion = json!({
        "task_token": task["task_token"],
        "deployment_options": options,
        "versioning_behavior": "VERSIONING_BEHAVIOR_PINNED",
    });
    caller
        .change("RespondWorkflowTaskCompleted", completion)
        .await;

    make_current("").await;
    SimRuntime::sleep(GRACE + 2 * INTERVAL).await;
    let while_pinned = status().await;
    ensure(
        while_pinned == "VERSION_DRAINAGE_STATUS_DRAINING",
        Invariant::VersionsEnd,
        || format!("a version with a pinned workflow is {while_pinned}"),
    );

    caller.terminate(&id).await;
    demand(DRAINED_WITHIN, async || match status().await {
        status if status == "VERSION_DRAINAGE_STATUS_DRAINED" => Ok(()),
        status => Err(format!("a version without workflows is {status}")),
    })
    .await;
}
