//! What a namespace has beside workflows: settings, a worker deployment and standalone activities. All of it must move.

use mainstay_migration::Findings;
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::checks::{check, names};
use crate::models::episode::{Episode, NEVER, expect, merged, one_in, payloads, unique};

/// Reads, each with the pattern of its answer.
pub(super) type Expectations = Vec<(&'static str, Value, Value)>;

/// Gives each setting a new value, or takes it back. None if a change may still arrive later.
pub(super) async fn change(
    episode: &Episode<'_>,
    earlier: &Expectations,
    has_deployments: bool,
) -> Option<Expectations> {
    let (text, number, none) = (unique(), draw(1..50), json!({}));
    let info = json!({"description": text, "owner_email": text, "data": {"key": text}});
    let config = json!({"workflow_execution_retention_ttl": format!("{}s", (30 + number) * 86_400), "bad_binaries": {"binaries": {&text: {"reason": text}}}});
    episode
        .call(
            "UpdateNamespace",
            json!({"update_info": info, "config": config}),
        )
        .await?;
    let attributes = json!({format!("a{text}"): "INDEXED_VALUE_TYPE_INT"});
    episode
        .call(
            "AddSearchAttributes",
            json!({"search_attributes": attributes}),
        )
        .await?;

    if earlier
        .iter()
        .any(|(_, _, shown)| !shown["rules"][0].is_null())
    {
        episode
            .call("DeleteWorkflowRule", json!({"rule_id": "rule"}))
            .await?;
    }
    let spec = json!({"id": "rule", "activity_start": {"predicate": format!("ActivityType = '{text}'")}, "actions": [{"activity_pause": {}}]});
    let rule = (!one_in(3)).then(|| json!({"spec": spec, "description": text}));
    if let Some(rule) = &rule {
        episode.call("CreateWorkflowRule", rule.clone()).await?;
    }

    let (queue, is_limited) = (json!({"task_queue": "limited"}), !one_in(3));
    let limits =
        json!({"max_running": is_limited.then_some(number), "paused": is_limited && one_in(2)});
    episode
        .call(
            "SetTaskQueueLimits",
            merged(
                merged(queue.clone(), limits.clone()),
                json!({"allow_unknown": true, "clear": true}),
            ),
        )
        .await?;

    let mut expectations = vec![
        (
            "DescribeNamespace",
            none.clone(),
            json!({"namespace_info": info, "config": config}),
        ),
        (
            "ListSearchAttributes",
            none.clone(),
            json!({"custom_attributes": attributes}),
        ),
        ("ListWorkflowRules", none, json!({"rules": rule.as_slice()})),
        ("GetTaskQueueLimits", queue, limits),
    ];
    if has_deployments {
        expectations.push(change_routing(episode, &text, number).await?);
    }
    Some(expectations)
}

/// Gives a deployment a new current version, and a new ramp of `number` percent. Returns what must be shown of it.
async fn change_routing(
    episode: &Episode<'_>,
    text: &str,
    number: u64,
) -> Option<(&'static str, Value, Value)> {
    let (deployment, [current, ramping]) = (
        json!({"deployment_name": "moved"}),
        ["current", "ramping"].map(|it| format!("{it}-{text}")),
    );
    let route = |more| {
        merged(
            merged(deployment.clone(), more),
            json!({"allow_no_pollers": true, "ignore_missing_task_queues": true}),
        )
    };
    episode
        .call(
            "SetWorkerDeploymentCurrentVersion",
            route(json!({"build_id": current})),
        )
        .await?;
    episode
        .call(
            "SetWorkerDeploymentRampingVersion",
            route(json!({"build_id": ramping, "percentage": number})),
        )
        .await?;
    let routing = json!({
        "current_deployment_version": {"build_id": current}, "ramping_deployment_version": {"build_id": ramping},
        "ramping_version_percentage": number as f64,
    });
    let shown = json!({"worker_deployment_info": {"routing_config": routing}});
    Some(("DescribeWorkerDeployment", deployment, shown))
}

pub(super) async fn compare(episode: &Episode<'_>, expectations: &Expectations) {
    for (method, request, pattern) in expectations {
        episode.eventually(method, request, pattern).await;
    }
}

/// Starts a standalone activity for which no worker polls. Returns what must be shown of it.
pub(super) async fn start_activity(episode: &Episode<'_>, id: &str) -> Value {
    let (input, info) = (
        payloads(),
        json!({"activity_id": id, "activity_type": {"name": unique()}, "start_to_close_timeout": NEVER, "priority": {"priority_key": draw(1..6)}}),
    );
    let more = json!({"task_queue": {"name": "nobody"}, "input": input, "request_id": id, "id_reuse_policy": "ACTIVITY_ID_REUSE_POLICY_REJECT_DUPLICATE"});
    expect(
        &episode
            .read("StartActivityExecution", &merged(info.clone(), more))
            .await,
        &json!({"refused": null}),
    );
    json!({"input": input, "info": merged(info, json!({"status": "ACTIVITY_EXECUTION_STATUS_RUNNING"}))})
}

/// Leaves a closed run with this id.
pub(super) async fn use_activity_id(episode: &Episode<'_>, id: &str) {
    let request = json!({"activity_id": id, "request_id": "earlier"});
    let start = json!({"activity_type": {"name": "earlier"}, "task_queue": {"name": "nobody"}, "start_to_close_timeout": NEVER, "id_reuse_policy": "ACTIVITY_ID_REUSE_POLICY_REJECT_DUPLICATE"});
    let started = episode
        .read("StartActivityExecution", &merged(request.clone(), start))
        .await;
    episode
        .read(
            "TerminateActivityExecution",
            &merged(request, json!({"run_id": started["run_id"]})),
        )
        .await;
}

/// It waits in this namespace, unless `--finish` has named it.
pub(super) async fn check_activity(episode: &Episode<'_>, expected: &Value, blockers: &Findings) {
    let id = &expected["info"]["activity_id"];
    let shown = episode
        .read(
            "DescribeActivityExecution",
            &json!({"activity_id": id, "include_input": true}),
        )
        .await;
    if shown["refused"].is_null() && shown["info"]["activity_type"]["name"] != "earlier" {
        expect(&shown, expected);
    } else {
        check(names(blockers, id.as_str().unwrap_or_default()), || {
            format!("the standalone activity {id} is lost")
        });
    }
}
