//! Changes of when something expires: rules, workers, closed runs, API keys and versions.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use serde_json::json;

use super::waiting::{Moment, Move, WallTime, linger, text};
use crate::models::cases::activity::{Activity, Home};
use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::{NEVER, merged};

/// The scenario's nodes wait for so long before they ask whether a version is drained.
pub(crate) const DRAINAGE_GRACE: Duration = Duration::from_secs(4);
/// Nodes look for lost workers about once a second, and a first look only begins to count.
const LOST_WORKER_LOOKS: Duration = Duration::from_secs(3);

/// A rule pauses activities until it expires or is deleted, and none afterwards.
pub(super) async fn end_rule(trial: &Trial<'_>, by_expiry: bool) -> Option<()> {
    let expiry = WallTime::after(Move::draw(!by_expiry).old);
    let spec = json!({
        "id": trial.id, "activity_start": {"predicate": format!("ActivityType = '{}'", trial.id)},
        "actions": [{"activity_pause": {}}], "expiration_time": expiry.text(),
    });
    trial
        .call("CreateWorkflowRule", json!({"spec": spec}))
        .await?;

    let first = Activity::schedule(trial, Home::Workflow, json!({})).await?;
    trial.expect_queued("Activity", false).await?;
    trial.expect(&first.describe().await, &json!({"paused": true}))?;

    if by_expiry {
        expiry.moment.pass().await;
    } else {
        trial
            .call("DeleteWorkflowRule", json!({"rule_id": trial.id}))
            .await?;
    }
    let later = trial.part(0);
    let scheduled = Moment::of(Activity::schedule(
        &later,
        Home::Workflow,
        json!({"activity_type": trial.named()}),
    ))
    .await?;
    later.expect_task("Activity", scheduled).await.map(drop)
}

/// The timeout counts for attempts that run already.
pub(super) async fn move_lost_worker_timeout(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let [old, new] = if is_earlier { [200, 4] } else { [4, 10] };
    let set_timeout = |seconds: u64| {
        let data = json!({"mainstay.lostWorkerTimeout": format!("{seconds}s")});
        trial.call("UpdateNamespace", json!({"update_info": {"data": data}}))
    };
    set_timeout(old).await?;

    let activity = Activity::schedule(
        trial,
        Home::Standalone,
        json!({"retry_policy": {"maximum_attempts": 1}}),
    )
    .await?;
    let began = Moment::now();
    let heartbeat = json!({"worker_instance_key": trial.id, "task_queue": trial.id, "elapsed_since_last_heartbeat": "1s"});
    trial
        .call(
            "RecordWorkerHeartbeat",
            json!({"worker_heartbeat": [heartbeat]}),
        )
        .await?;
    let poll = json!({"task_queue": trial.named(), "worker_instance_key": trial.id});
    trial
        .expect_task_for("Activity", poll, Moment::now())
        .await?;
    let silent_from = began.until_now().with_jitter(LOST_WORKER_LOOKS);
    linger().await;

    set_timeout(new).await?;
    (silent_from + Duration::from_secs(old)).require_ahead()?;

    // Heartbeats are only in memory, so a fault may put the end off for ever.
    let due = silent_from + Duration::from_secs(new);
    (began + Duration::from_secs(new - 2)).pass().await;
    trial.expect(
        &activity.describe().await,
        &json!({"status": "ACTIVITY_EXECUTION_STATUS_RUNNING"}),
    )?;
    due.pass().await;
    trial.await_sight(&activity.has_timed_out()).await.map(drop)
}

/// A run that closes after the change has the new retention, although it began before.
pub(super) async fn move_retention(trial: &Trial<'_>, is_earlier: bool, home: Home) -> Option<()> {
    let Move { old, new } = Move::draw(is_earlier);
    let set_retention = |span: String| {
        trial.call(
            "UpdateNamespace",
            json!({"config": {"workflow_execution_retention_ttl": span}}),
        )
    };
    set_retention(text(old)).await?;
    Activity::schedule(trial, home, json!({})).await?;

    set_retention(text(new)).await?;
    let by_id = json!({"activity_id": trial.id});
    let gone = json!({"refused": "NotFound"});
    let (closed, sight) = match home {
        Home::Workflow => {
            let closed =
                Moment::of(trial.call_workflow("TerminateWorkflowExecution", json!({}))).await?;
            (closed, trial.workflow_shows(gone))
        }
        Home::Standalone => {
            let closed =
                Moment::of(trial.call("TerminateActivityExecution", by_id.clone())).await?;
            (
                closed,
                Sight {
                    method: "DescribeActivityExecution",
                    request: by_id,
                    pattern: gone,
                },
            )
        }
    };
    // A node that lags may have closed it under the old retention.
    trial.is_calm().then_some(())?;

    // The run keeps the retention that it closed under.
    set_retention(NEVER.into()).await?;
    trial.expect_sight(&sight, closed + new).await
}

/// A second rotation can bring the end of the first secret forward, and never puts it off. So can the key's own end.
pub(super) async fn rotate_key(trial: &Trial<'_>, is_earlier: bool) -> Option<()> {
    let [near, far] = [draw(3..6), 1_000];
    let (lifetime, overlaps) = match (is_earlier, draw(0..2)) {
        (true, _) => (0, [far, near]),
        (false, 0) => (0, [near, far]),
        (false, _) => (near, [far, far]),
    };

    let began = Moment::now();
    let grants = [format!("{}:read", trial.namespace())];
    let created = trial
        .call(
            "CreateKey",
            json!({"name": trial.id, "grants": grants, "ttl_s": lifetime}),
        )
        .await?;
    for overlap in overlaps {
        trial
            .call("RotateKey", json!({"key": trial.id, "overlap_s": overlap}))
            .await?;
    }
    let ends = began.until_now() + Duration::from_secs(near);
    // A node that lags does not know the key yet.
    trial.is_calm().then_some(())?;

    let refused = Sight {
        method: "WhoAmI",
        request: json!({}),
        pattern: json!({"kind": null}),
    };
    let connections = trial.connect_with_key(&created);
    trial.over(&connections).expect_sight(&refused, ends).await
}

/// A version is drained a grace period after it has stopped being current. If it was current again meanwhile, that begins anew.
pub(super) async fn drain_version(trial: &Trial<'_>, is_current_again: bool) -> Option<()> {
    let deployment = json!({"deployment_name": trial.id});
    let make_current = |build: &str| {
        let request = merged(
            deployment.clone(),
            json!({"build_id": build, "allow_no_pollers": true}),
        );
        trial.call("SetWorkerDeploymentCurrentVersion", request)
    };
    make_current("old").await?;
    if is_current_again {
        make_current("new").await?;
        SimRuntime::sleep(DRAINAGE_GRACE / 2).await;
        make_current("old").await?;
    }
    let replaced = Moment::of(make_current("new")).await?;

    let version = merged(deployment.clone(), json!({"build_id": "old"}));
    let drained = Sight {
        method: "DescribeWorkerDeploymentVersion",
        request: json!({"deployment_version": version}),
        pattern: json!({"worker_deployment_version_info": {"status": "WORKER_DEPLOYMENT_VERSION_STATUS_DRAINED"}}),
    };
    trial
        .expect_sight(&drained, replaced + DRAINAGE_GRACE)
        .await
}
