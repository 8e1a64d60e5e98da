//! The Nexus endpoint of a case, and the worker behind it.

use serde_json::{Value, json};

use super::trial::Trial;
use crate::models::episode::{items, merged};

/// The spec of an endpoint for the trial's task queue. It has the name of the namespace, so it is deleted with that.
pub(super) fn endpoint_spec(trial: &Trial<'_>) -> Value {
    let target = json!({"worker": {"namespace": trial.namespace(), "task_queue": trial.id}});
    json!({"name": trial.namespace(), "target": target})
}

/// Replaces the endpoint of an earlier case, and returns the new one.
pub(super) async fn create_endpoint(trial: &Trial<'_>) -> Option<Value> {
    let listed = trial
        .call("ListNexusEndpoints", json!({"name": trial.namespace()}))
        .await?;
    for earlier in items(&listed["endpoints"]) {
        let request = json!({"id": earlier["id"], "version": earlier["version"]});
        trial.call("DeleteNexusEndpoint", request).await?;
    }

    let request = json!({"spec": endpoint_spec(trial)});
    Some(trial.call("CreateNexusEndpoint", request).await?["endpoint"].take())
}

/// The attributes of an operation at that endpoint, with further fields.
pub(super) fn operation(trial: &Trial<'_>, more: Value) -> Value {
    merged(
        json!({"endpoint": trial.namespace(), "service": "service", "operation": trial.id}),
        more,
    )
}

/// What starts a standalone operation that has the trial's id.
pub(super) fn start_request(trial: &Trial<'_>, more: Value) -> Value {
    merged(operation(trial, more), json!({"operation_id": trial.id}))
}

/// Answers the next request to start an operation.
///
/// A leader that hands over its shard drops its calls, also in a calm cluster, and the next one repeats them. So the handler
/// answers until an answer is accepted.
pub(super) async fn answer_start(trial: &Trial<'_>, answer: Value) -> Option<()> {
    loop {
        let task = trial.take("Nexus").await?;
        let request =
            json!({"task_token": task["task_token"], "response": {"start_operation": answer}});
        if trial
            .attempt("RespondNexusTaskCompleted", request)
            .await?
            .is_ok()
        {
            return Some(());
        }
    }
}
