//! Model of the settings of a namespace and a task queue. Each is set, changed and taken back, and none changes with another.

use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::episode::{Episode, merged, one_in, unique};
use crate::client::namespace::pick;

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let [mut namespace, mut attributes, mut queue, mut limits] = [(); 4].map(|()| json!({}));
    let (mut rule, none) = (None, json!({}));
    let of_queue = json!({"task_queue": episode.id, "task_queue_type": "TASK_QUEUE_TYPE_ACTIVITY"});
    for _ in 0..20 {
        let (key, text, number) = (
            pick(&["a", "b"]),
            unique(),
            (!one_in(3)).then(|| draw(1..50)),
        );
        let (method, request) = match draw(0..9) {
            0 => {
                let field = pick(&["description", "owner_email"]);
                namespace["namespace_info"][field] = json!(text);
                namespace["namespace_info"]["data"][key] = json!(text);
                (
                    "UpdateNamespace",
                    json!({"update_info": {field: text, "data": {key: text}}}),
                )
            }
            1 => {
                let retention = format!("{}s", draw(30..60) * 86_400);
                namespace["config"]["workflow_execution_retention_ttl"] = json!(retention);
                (
                    "UpdateNamespace",
                    json!({"config": {"workflow_execution_retention_ttl": retention}}),
                )
            }
            2 => match toggle(
                &mut namespace["config"]["bad_binaries"]["binaries"][key],
                json!({"reason": text}),
            ) {
                Some(binary) => {
                    // As on Temporal, they are replaced and not merged.
                    namespace["config"]["bad_binaries"]["binaries"] =
                        merged(json!({"a": null, "b": null}), json!({key: binary}));
                    (
                        "UpdateNamespace",
                        json!({"config": {"bad_binaries": {"binaries": {key: binary}}}}),
                    )
                }
                None => ("UpdateNamespace", json!({"delete_bad_binary": key})),
            },
            3 => {
                match toggle(
                    &mut attributes[key],
                    pick(&["INDEXED_VALUE_TYPE_INT", "INDEXED_VALUE_TYPE_TEXT"]).into(),
                ) {
                    Some(kind) => (
                        "AddSearchAttributes",
                        json!({"search_attributes": {key: kind}}),
                    ),
                    None => (
                        "RemoveSearchAttributes",
                        json!({"search_attributes": [key]}),
                    ),
                }
            }
            4 => {
                let (field, shown) = pick(&[
                    ("update_queue_rate_limit", "queue_rate_limit"),
                    (
                        "update_fairness_key_rate_limit_default",
                        "fairness_keys_rate_limit_default",
                    ),
                ]);
                queue[shown] = json!({"rate_limit": number.map(|rate| json!({"requests_per_second": rate as f64}))});
                (
                    "UpdateTaskQueueConfig",
                    merged(of_queue.clone(), json!({field: queue[shown]})),
                )
            }
            5 => {
                queue["fairness_weight_overrides"][key] = number.map(|weight| weight as f64).into();
                let set = |weight| json!({"set_fairness_weight_overrides": {key: weight}});
                (
                    "UpdateTaskQueueConfig",
                    merged(
                        of_queue.clone(),
                        number.map_or(json!({"unset_fairness_weight_overrides": [key]}), set),
                    ),
                )
            }
            6 if rule.take().is_some() => ("DeleteWorkflowRule", json!({"rule_id": "rule"})),
            6 => {
                let spec = json!({"id": "rule", "activity_start": {"predicate": format!("ActivityType = '{text}'")}, "actions": [{"activity_pause": {}}]});
                (
                    "CreateWorkflowRule",
                    rule.insert(json!({"spec": spec})).clone(),
                )
            }
            _ if number.is_none() => {
                limits = merged(
                    limits,
                    json!({"max_running": null, "max_running_per_key": null}),
                );
                (
                    "SetTaskQueueLimits",
                    json!({"task_queue": episode.id, "allow_unknown": true, "clear": true}),
                )
            }
            _ => {
                let field = pick(&["max_running", "max_running_per_key", "paused"]);
                limits[field] = if field == "paused" {
                    json!(one_in(2))
                } else {
                    json!(number)
                };
                (
                    "SetTaskQueueLimits",
                    json!({"task_queue": episode.id, "allow_unknown": true, field: limits[field]}),
                )
            }
        };
        episode.call(method, request).await?;
        episode
            .eventually("DescribeNamespace", &none, &namespace)
            .await;
        episode
            .eventually(
                "ListSearchAttributes",
                &none,
                &json!({"custom_attributes": attributes}),
            )
            .await;
        episode
            .eventually(
                "ListWorkflowRules",
                &none,
                &json!({"rules": rule.as_slice()}),
            )
            .await;
        episode
            .eventually(
                "GetTaskQueueLimits",
                &json!({"task_queue": episode.id}),
                &limits,
            )
            .await;
        let request = merged(
            of_queue.clone(),
            json!({"task_queue": episode.named(), "report_config": true}),
        );
        episode
            .eventually("DescribeTaskQueue", &request, &json!({"config": queue}))
            .await;
    }
    Some(())
}

/// Sets what is not set and returns it, or takes it back.
fn toggle(setting: &mut Value, value: Value) -> Option<Value> {
    *setting = if setting.is_null() {
        value
    } else {
        Value::Null
    };
    Some(setting.clone()).filter(|value| !value.is_null())
}
