//! Guards of what operators do to namespaces and to the cluster. The scenario gives the cluster an archive and a store for histories.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use serde_json::{Value, json};
use tonic::Code;

use crate::client::namespace::pick;
use crate::conventions::key_file;
use crate::models::cases::trial::{Sight, Trial};
use crate::models::episode::{NEVER, items, merged};

const REGISTER: &str = "RegisterNamespace";

/// A request in the namespace that has the trial's id.
pub(super) fn in_own_namespace(trial: &Trial<'_>, more: Value) -> Value {
    merged(more, json!({"namespace": trial.id}))
}

pub(super) fn registration(trial: &Trial<'_>, more: Value) -> Value {
    in_own_namespace(
        trial,
        merged(json!({"workflow_execution_retention_period": NEVER}), more),
    )
}

async fn expect_registration(trial: &Trial<'_>, more: Value, is_valid: bool) -> Option<()> {
    trial
        .call_guarded(
            REGISTER,
            registration(trial, more),
            is_valid,
            Code::InvalidArgument,
        )
        .await?;
    let shown = trial
        .read("DescribeNamespace", &in_own_namespace(trial, json!({})))
        .await;
    trial.expect(
        &shown,
        &json!({"refused": (!is_valid).then_some("NotFound")}),
    )
}

pub(super) async fn register_global(trial: &Trial<'_>, is_global: bool) -> Option<()> {
    expect_registration(trial, json!({trial.field(): is_global}), !is_global).await
}

/// A simulated cluster with a store for histories allows a second.
pub(super) async fn register_with_retention(trial: &Trial<'_>, is_long_enough: bool) -> Option<()> {
    let retention = if is_long_enough { "1s" } else { "0.999s" };
    expect_registration(
        trial,
        json!({"workflow_execution_retention_period": retention}),
        is_long_enough,
    )
    .await
}

pub(super) async fn register_twice(trial: &Trial<'_>, is_deleted: bool) -> Option<()> {
    trial.call(REGISTER, registration(trial, json!({}))).await?;
    if is_deleted {
        trial
            .call("DeleteNamespace", in_own_namespace(trial, json!({})))
            .await?;
    }
    let second = registration(trial, json!({"description": "second"}));
    trial
        .call_guarded(REGISTER, second, is_deleted, Code::AlreadyExists)
        .await
        .map(drop)
}

/// A deprecated namespace refuses new workflows, and lets its open ones go on.
pub(super) async fn start_in_deprecated(trial: &Trial<'_>, is_in_use: bool) -> Option<()> {
    let start = |workflow: &Trial<'_>| in_own_namespace(trial, workflow.start_request(json!({})));
    trial.call(REGISTER, registration(trial, json!({}))).await?;
    trial.call("StartWorkflowExecution", start(trial)).await?;
    if !is_in_use {
        trial
            .call("DeprecateNamespace", in_own_namespace(trial, json!({})))
            .await?;
    }

    trial
        .call_guarded(
            "StartWorkflowExecution",
            start(&trial.part(0)),
            is_in_use,
            Code::FailedPrecondition,
        )
        .await?;
    trial
        .call_workflow(
            "SignalWorkflowExecution",
            in_own_namespace(trial, json!({"signal_name": "signal"})),
        )
        .await
        .map(drop)
}

/// Neither the server's own namespace can be deleted, nor the target of a Nexus endpoint.
pub(super) async fn delete_namespace(trial: &Trial<'_>, is_free: bool) -> Option<()> {
    let system = json!({"namespace": "temporal-system"});
    trial
        .call_guarded("DeleteNamespace", system, false, Code::FailedPrecondition)
        .await?;

    trial.call(REGISTER, registration(trial, json!({}))).await?;
    let target = if is_free {
        trial.namespace()
    } else {
        &trial.id
    };
    let spec = json!({"name": trial.id, "target": {"worker": {"namespace": target, "task_queue": trial.id}}});
    trial
        .call("CreateNexusEndpoint", json!({"spec": spec}))
        .await?;

    let request = in_own_namespace(trial, json!({}));
    trial
        .call_guarded(
            "DeleteNamespace",
            request,
            is_free,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}

/// A deleted namespace is there until its workflows are erased.
pub(super) async fn list_deleted(trial: &Trial<'_>, includes_deleted: bool) -> Option<()> {
    trial.call(REGISTER, registration(trial, json!({}))).await?;
    trial.start_with(in_own_namespace(trial, json!({}))).await?;
    let deleted = trial
        .call("DeleteNamespace", in_own_namespace(trial, json!({})))
        .await?;
    let name = &deleted["deleted_namespace"];

    let request = json!({"namespace_filter": {trial.field(): includes_deleted}});
    let listed = trial.pages("ListNamespaces", request, "/namespaces").await;
    let is_listed = items(&listed)
        .iter()
        .any(|namespace| namespace["namespace_info"]["name"] == *name);

    let is_still_there = trial
        .read("DescribeNamespace", &json!({"namespace": name}))
        .await["refused"]
        .is_null();
    if includes_deleted && !is_still_there {
        return Some(());
    }
    trial.expect(&is_listed.into(), &includes_deleted.into())
}

pub(super) async fn skip_archival(trial: &Trial<'_>, skips: bool) -> Option<()> {
    let location = json!({"address": "sim://histories", "key_file": key_file(), "every_s": 1});
    trial
        .call("PutArchival", json!({"archival": location}))
        .await?;
    let archiving = json!({"workflow_execution_retention_period": "1s", "history_archival_state": "ARCHIVAL_STATE_ENABLED"});
    trial.call(REGISTER, registration(trial, archiving)).await?;

    let started = trial.start_with(in_own_namespace(trial, json!({}))).await?;
    trial
        .call_workflow(
            "TerminateWorkflowExecution",
            in_own_namespace(trial, json!({})),
        )
        .await?;
    let request = in_own_namespace(
        trial,
        json!({"execution": {"workflow_id": trial.id, "run_id": started["run_id"]}}),
    );
    // Without a run id, only the cluster is asked.
    let expired = Sight {
        method: "DescribeWorkflowExecution",
        request: in_own_namespace(trial, json!({"execution": trial.execution()})),
        pattern: json!({"refused": "NotFound"}),
    };
    trial.await_sight(&expired).await?;

    let read = merged(request, json!({trial.field(): skips}));
    let shown = trial
        .call_guarded("GetWorkflowExecutionHistory", read, !skips, Code::NotFound)
        .await?;
    trial.expect_presence(&shown, "/archived", !skips)
}

async fn create_key(trial: &Trial<'_>) -> Option<Value> {
    trial
        .call(
            "CreateKey",
            json!({"name": trial.id, "grants": ["cluster:admin"]}),
        )
        .await
}

/// The trial's own connections have no key, so they show whether access is enforced.
pub(super) async fn enforce_access(trial: &Trial<'_>, value: bool) -> Option<()> {
    let connections = trial.connect_with_key(&create_key(trial).await?);
    let admin = trial.over(&connections);
    let mut request = json!({"enforce": true, "dry_run": false});
    request[trial.field()] = value.into();
    let is_enforced = request["enforce"] == true && request["dry_run"] == false;

    // Nobody may lock themselves out, and to find that out is harmless.
    trial
        .call_guarded(
            "EnforceAccess",
            request.clone(),
            !is_enforced,
            Code::FailedPrecondition,
        )
        .await?;

    if request["enforce"] == false {
        admin
            .call("EnforceAccess", json!({"enforce": true}))
            .await?;
    }
    admin.call("EnforceAccess", request).await?;
    let shown = trial.read("ListWorkflowRules", &json!({})).await;
    trial.expect_presence(&shown, "/refused", is_enforced)?;

    admin
        .call("EnforceAccess", json!({"enforce": false}))
        .await
        .map(drop)
}

pub(super) async fn revoke_key(trial: &Trial<'_>, exists: bool) -> Option<()> {
    if exists {
        create_key(trial).await?;
    }
    trial
        .call_guarded(
            "RevokeKey",
            json!({"key": trial.id}),
            exists,
            Code::NotFound,
        )
        .await
        .map(drop)
}

pub(super) async fn rotate_key(trial: &Trial<'_>, is_valid: bool) -> Option<()> {
    create_key(trial).await?;
    if !is_valid {
        trial.call("RevokeKey", json!({"key": trial.id})).await?;
    }
    trial
        .call_guarded(
            "RotateKey",
            json!({"key": trial.id}),
            is_valid,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}

pub(super) async fn upgrade(trial: &Trial<'_>, has_action: bool) -> Option<()> {
    let action = if has_action {
        "UPGRADE_ACTION_RESUME"
    } else {
        "UPGRADE_ACTION_UNSPECIFIED"
    };
    trial
        .call_guarded(
            "UpgradeCluster",
            json!({"action": action}),
            has_action,
            Code::InvalidArgument,
        )
        .await
        .map(drop)
}

fn status_shows(pattern: Value) -> Sight {
    Sight {
        method: "GetClusterStatus",
        request: json!({}),
        pattern,
    }
}

/// Returns the fence once the cluster stands still behind it. An open fence has the default phase, which JSON leaves out.
async fn raise_fence(trial: &Trial<'_>) -> Option<Value> {
    if trial.call("GetClusterStatus", json!({})).await?["archive"].is_null() {
        let archive = json!({"address": "sim://archive", "key_file": key_file(), "every_s": 1});
        trial
            .call("PutArchive", json!({"archive": archive}))
            .await?;
    }
    trial
        .await_sight(&status_shows(json!({"archive": {"is_open": true}})))
        .await?;

    // It is aborted while the archiver takes a restore point, and may be repeated.
    trial.expect(
        &trial.read("FenceCluster", &json!({})).await,
        &json!({"refused": null}),
    )?;
    let fenced = status_shows(json!({"fence": {"phase": "PHASE_FENCED"}}));
    Some(trial.await_sight(&fenced).await?["fence"].take())
}

pub(super) async fn release_as_dry_run(trial: &Trial<'_>, is_dry_run: bool) -> Option<()> {
    let fence = raise_fence(trial).await?;
    trial
        .call(
            "ReleaseCluster",
            json!({"force": true, trial.field(): is_dry_run}),
        )
        .await?;

    SimRuntime::sleep(Duration::from_secs(1)).await;
    let expected = if is_dry_run {
        fence
    } else {
        json!({"phase": null})
    };
    trial.expect(
        &trial.call("GetClusterStatus", json!({})).await?["fence"],
        &expected,
    )?;
    trial
        .call("ReleaseCluster", json!({"force": true}))
        .await
        .map(drop)
}

/// With the boolean the fence opens in one step. Without it there is a step between, in which the archive learns of the release.
pub(super) async fn release_at_once(trial: &Trial<'_>, is_at_once: bool) -> Option<()> {
    let epoch = raise_fence(trial).await?["epoch"]
        .as_u64()
        .unwrap_or_default();
    trial
        .call("ReleaseCluster", json!({trial.field(): is_at_once}))
        .await?;

    let steps = if is_at_once { 1 } else { 2 };
    let open = status_shows(json!({"fence": {"phase": null, "epoch": epoch + steps}}));
    trial.await_sight(&open).await.map(drop)
}

/// The cluster's id and the name of any member. A single server has no members, and refuses every change of them.
async fn any_member(trial: &Trial<'_>) -> Option<(Value, Option<Value>)> {
    let status = trial.call("GetClusterStatus", json!({})).await?;
    let nodes: Vec<&Value> = items(&status["nodes"]).iter().collect();
    let name = (nodes.len() > 1).then(|| pick(&nodes)["member"]["name"].clone());
    Some((status["cluster_id"].clone(), name))
}

/// Two nodes that are left would stop when one of them fails.
pub(super) async fn remove_by_force(trial: &Trial<'_>, is_forced: bool) -> Option<()> {
    let (cluster, name) = any_member(trial).await?;
    let is_allowed = is_forced && name.is_some();
    let request = |cluster: Value| json!({"change": "MEMBER_CHANGE_REMOVE", "node": name, "cluster": cluster, trial.field(): is_forced});

    trial
        .call_guarded(
            "ChangeMember",
            request("another".into()),
            false,
            Code::FailedPrecondition,
        )
        .await?;
    trial
        .call_guarded(
            "ChangeMember",
            request(cluster),
            is_allowed,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}

pub(super) async fn drain(trial: &Trial<'_>, is_member: bool) -> Option<()> {
    let name = any_member(trial).await?.1.filter(|_| is_member);
    let is_allowed = name.is_some();
    let request =
        json!({"change": "MEMBER_CHANGE_DRAIN", "node": name.unwrap_or("unknown".into())});
    trial
        .call_guarded(
            "ChangeMember",
            request,
            is_allowed,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}

/// Group 0 is the metadata group, and the shards follow it.
pub(super) async fn split(trial: &Trial<'_>, exists: bool) -> Option<()> {
    let status = trial.call("GetClusterStatus", json!({})).await?;
    let groups = items(&status["shards"])
        .iter()
        .filter_map(|shard| shard["group"].as_u64());
    let last = groups.max().unwrap_or_default();

    let shard = if exists {
        pick(&[1, last])
    } else {
        pick(&[0, last + 1])
    };
    trial
        .call_guarded(
            "SplitShard",
            json!({"shard": shard}),
            exists,
            Code::FailedPrecondition,
        )
        .await
        .map(drop)
}
