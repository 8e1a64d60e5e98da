//! Model of standalone Nexus operations: what each answer of a handler must lead to.

use std::time::Duration;

use mainstay_base::sometimes;
use mainstay_sim_runtime::metrics::Scrape;
use mainstay_sim_runtime::{draw, trace};
use serde_json::{Value, json};
use tonic::Code;

use super::episode::{Episode, expect, unique};
use crate::client::namespace::pick;

/// The first backoff is a second.
const RETRY_WITHIN: Duration = Duration::from_secs(3);
const RETRYABLE: [&str; 4] = [
    "INTERNAL",
    "UNAVAILABLE",
    "RESOURCE_EXHAUSTED",
    "UPSTREAM_TIMEOUT",
];
const FINAL: [&str; 5] = [
    "BAD_REQUEST",
    "UNAUTHENTICATED",
    "UNAUTHORIZED",
    "NOT_FOUND",
    "NOT_IMPLEMENTED",
];

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    let target = json!({"worker": {"namespace": episode.namespace(), "task_queue": episode.id}});
    episode
        .call(
            "CreateNexusEndpoint",
            json!({"spec": {"name": episode.namespace(), "target": target}}),
        )
        .await?;
    for _ in 0..4 {
        operation(episode).await?;
    }
    Some(())
}

/// The handler of one operation.
///
/// Under faults an answer may be lost, and an earlier request come again. So it may in a calm cluster: a leader that hands
/// over its shard to balance the load drops its calls, and the next one repeats them.
struct Handler<'a> {
    episode: &'a Episode<'a>,
    takeovers_at_start: f64,
}

impl Handler<'_> {
    async fn take(&self, kind: &str, name: &str) -> Option<Value> {
        let task = self.episode.take("Nexus").await?;
        if task["request"][kind]["operation"] == name {
            Some(task)
        } else {
            self.give_up("a request comes again")
        }
    }

    async fn respond(&self, method: &str, task: &Value, mut answer: Value) -> Option<Value> {
        answer["task_token"] = task["task_token"].clone();
        let refusal = match self.episode.attempt(method, answer).await? {
            Ok(reply) => return Some(reply),
            Err(status) if status.code() == Code::NotFound => status,
            Err(status) => self.episode.refused(method, &status),
        };

        // A call that was dropped must come again.
        self.episode.take("Nexus").await?;
        self.give_up(refusal.message())
    }

    /// Ends the episode for a reason that only a fault or another leader explains.
    fn give_up<T>(&self, reason: &str) -> Option<T> {
        if self.episode.is_calm() && takeovers() > self.takeovers_at_start {
            sometimes!("rare excuse: a handover repeats a Nexus call");
            return None;
        }
        self.episode.give_up(reason)
    }
}

fn takeovers() -> f64 {
    Scrape::of_run().sum("sharditem_created_count")
}

async fn operation(episode: &Episode<'_>) -> Option<()> {
    let handler = Handler {
        episode,
        takeovers_at_start: takeovers(),
    };
    let (id, payload) = (
        unique(),
        json!({"metadata": {"encoding": "YmluYXJ5L3BsYWlu"}, "data": unique()}),
    );
    let (by_id, request) = (
        json!({"operation_id": id}),
        json!({
            "operation_id": id, "endpoint": episode.namespace(), "service": "service", "operation": id, "input": payload,
        }),
    );
    if let Err(status) = episode
        .attempt("StartNexusOperationExecution", request)
        .await?
    {
        return episode.give_up(status.message());
    }
    let error = |kinds| json!({"error": {"error_type": pick::<&str>(kinds), "failure": {"message": "refused"}}});
    let mut task = handler.take("start_operation", &id).await?;
    if draw(0..3) == 0 {
        handler
            .respond("RespondNexusTaskFailed", &task, error(&RETRYABLE))
            .await?;
        let failed = trace::now();
        let first = std::mem::replace(&mut task, handler.take("start_operation", &id).await?);
        if trace::now() > failed + RETRY_WITHIN {
            return handler.give_up("one failure has opened the circuit breaker");
        }
        expect(
            &task["request"]["start_operation"]["request_id"],
            &first["request"]["start_operation"]["request_id"],
        );
    }
    expect(
        &task["request"]["start_operation"],
        &json!({"service": "service", "payload": payload}),
    );
    let started = |answer| {
        handler.respond(
            "RespondNexusTaskCompleted",
            &task,
            json!({"response": {"start_operation": answer}}),
        )
    };
    let failed = |state: &str| {
        started(
            json!({"operation_error": {"operation_state": state, "failure": {"message": "no"}}}),
        )
    };
    let (_, status) = match draw(0..6) {
        0 => (
            started(json!({"sync_success": {"payload": payload}})).await?,
            "COMPLETED",
        ),
        1 => (failed("failed").await?, "FAILED"),
        2 => (failed("canceled").await?, "CANCELED"),
        3 => (
            handler
                .respond("RespondNexusTaskFailed", &task, error(&FINAL))
                .await?,
            "FAILED",
        ),
        _ => {
            started(json!({"async_success": {"operation_token": id}})).await?;
            episode
                .call("RequestCancelNexusOperationExecution", by_id.clone())
                .await?;
            let cancel = handler.take("cancel_operation", &id).await?;
            expect(
                &cancel["request"]["cancel_operation"],
                &json!({"operation_token": id}),
            );
            handler
                .respond(
                    "RespondNexusTaskCompleted",
                    &cancel,
                    json!({"response": {"cancel_operation": {}}}),
                )
                .await?;
            (
                episode
                    .call("TerminateNexusOperationExecution", by_id)
                    .await?,
                "TERMINATED",
            )
        }
    };
    let is_repeated = !episode.poll("Nexus").await?["task_token"].is_null();
    let described = episode
        .read(
            "DescribeNexusOperationExecution",
            &json!({"operation_id": id, "include_outcome": true}),
        )
        .await;
    if is_repeated || described["info"]["close_time"].is_null() {
        return handler.give_up("the handler's answer has not ended the operation");
    }
    let info = json!({"status": format!("NEXUS_OPERATION_EXECUTION_STATUS_{status}")});
    expect(
        &described,
        &json!({"info": info, "result": (status == "COMPLETED").then_some(payload)}),
    );
    Some(())
}
