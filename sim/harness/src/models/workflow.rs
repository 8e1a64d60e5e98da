//! Model of one workflow's updates, signals, timers and memo, through resets to its first task.

use futures_util::future::join;
use mainstay_base::features;
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use super::episode::{
    Episode, NEVER, command, events, expect, items, merged, one_in, payloads, unique,
};

/// Patterns for the events of the current run, in order.
#[derive(Default)]
struct Run {
    signals: Vec<Value>,
    accepted: Vec<Value>,
    completed: Vec<Value>,
    fired: Vec<Value>,
    canceled: Vec<Value>,
    /// Ids of what has not ended.
    updates: Vec<Value>,
    timers: Vec<Value>,
    /// Ids of the updates whose callbacks are not due yet.
    callbacks: Vec<Value>,
    memo: Value,
    /// An update that a reset brought was rejected. Its event stays, so another reset would bring it again.
    has_rejected: bool,
}

struct Workflow<'a> {
    episode: &'a Episode<'a>,
    execution: Value,
    run: Run,
}

pub(super) async fn play(episode: &Episode<'_>) -> Option<()> {
    episode.start(&episode.id).await?;
    episode.decide(&[]).await?;
    let mut workflow = Workflow {
        episode,
        execution: json!({"workflow_id": episode.id}),
        run: Run::default(),
    };
    for _ in 0..8 {
        workflow.step().await?;
        workflow.compare().await;
    }
    Some(())
}

pub(super) fn message(update_id: &Value, kind: &str, body: Value) -> Value {
    let body = merged(
        json!({"@type": format!("type.googleapis.com/temporal.api.update.v1.{kind}")}),
        body,
    );
    json!({"id": unique(), "protocol_instance_id": update_id, "body": body})
}

fn acceptance(update_id: &Value) -> Value {
    let request = json!({"meta": {"update_id": update_id}, "input": {"name": "update"}});
    let body = json!({"accepted_request_message_id": "request", "accepted_request_sequencing_event_id": 1, "accepted_request": request});
    message(update_id, "Acceptance", body)
}

pub(super) fn stage(name: &str) -> Value {
    json!({"lifecycle_stage": format!("UPDATE_WORKFLOW_EXECUTION_LIFECYCLE_STAGE_{name}")})
}

impl Workflow<'_> {
    /// Causes a task, and completes it.
    async fn decide(&mut self, completion: Value) -> Option<Value> {
        let name = unique();
        self.episode.signal(&name).await?;
        self.run.signals.push(json!({"signal_name": name}));
        self.episode
            .respond(
                "RespondWorkflowTaskCompleted",
                &self.episode.take("Workflow").await?,
                completion,
            )
            .await
    }

    async fn send(&mut self, kind: &str, attributes: Value) -> Option<Value> {
        self.decide(json!({"commands": [command(kind, attributes)]}))
            .await
    }

    async fn step(&mut self) -> Option<()> {
        match draw(0..10) {
            0 | 1 if !self.run.has_rejected => self.reset().await?,
            2 => {
                let (key, payload) = (draw(0..2).to_string(), json!({"data": unique()}));
                self.send(
                    "modify_workflow_properties",
                    json!({"upserted_memo": {"fields": {&key: payload}}}),
                )
                .await?;
                self.run.memo[key] = payload;
            }
            3 | 4 if let Some(timer) = self.run.timers.pop() => {
                self.send("cancel_timer", timer.clone()).await?;
                self.run.canceled.push(timer);
            }
            3 | 4 => {
                let (timer, fires) = (json!({"timer_id": draw(0..2).to_string()}), one_in(2));
                self.send(
                    "start_timer",
                    merged(
                        timer.clone(),
                        json!({"start_to_fire_timeout": if fires { "0.2s" } else { NEVER }}),
                    ),
                )
                .await?;
                if fires {
                    self.episode.decide(&[]).await?;
                }
                if fires {
                    &mut self.run.fired
                } else {
                    &mut self.run.timers
                }
                .push(timer);
            }
            5..8 if let Some(id) = self.run.updates.pop() => self.complete_update(id).await?,
            _ => self.update(one_in(4)).await?,
        }
        Some(())
    }

    async fn request_update(&self, id: &Value) -> Option<Value> {
        let callbacks = json!([{"nexus": {"url": "temporal://system", "header": {"update": id}}}]);
        let request = json!({"meta": {"update_id": id}, "input": {"name": "update"}, "request_id": id, "completion_callbacks": callbacks});
        let request = json!({"workflow_execution": self.execution, "request": request, "wait_policy": stage("ACCEPTED")});
        self.episode.call("UpdateWorkflowExecution", request).await
    }

    async fn update(&mut self, rejects: bool) -> Option<()> {
        let (id, failure) = (
            Value::from(unique()),
            json!({"failure": {"message": unique()}}),
        );
        let answer = if rejects {
            message(&id, "Rejection", failure.clone())
        } else {
            acceptance(&id)
        };
        let worker = async {
            let task = self.episode.take("Workflow").await?;
            if task["messages"][0]["protocol_instance_id"] != id {
                return self
                    .episode
                    .give_up("a task comes without the update that waits");
            }
            self.episode
                .respond(
                    "RespondWorkflowTaskCompleted",
                    &task,
                    json!({"messages": [answer]}),
                )
                .await
        };
        let (told, worked) = join(self.request_update(&id), worker).await;
        let told = worked.and(told)?;
        if told["stage"] == stage("ADMITTED")["lifecycle_stage"] {
            return self
                .episode
                .give_up("the caller of an update does not hear the worker's answer");
        }
        expect(&told, &json!({"outcome": rejects.then_some(failure)}));
        if !rejects {
            self.run.accepted.push(json!({"protocol_instance_id": id}));
            self.run.callbacks.push(id.clone());
            self.run.updates.push(id);
        }
        Some(())
    }

    /// Its outcome is then that of a poll, and of a repeated request.
    async fn complete_update(&mut self, id: Value) -> Option<()> {
        let outcome = json!({"outcome": if one_in(3) { json!({"failure": {"message": unique()}}) } else { json!({"success": payloads()}) }});
        let response = merged(json!({"meta": {"update_id": id}}), outcome.clone());
        self.decide(json!({"messages": [message(&id, "Response", response.clone())]}))
            .await?;
        self.run.completed.push(response);
        self.run.callbacks.retain(|waiting| *waiting != id);
        let poll = json!({"update_ref": {"workflow_execution": self.execution, "update_id": id}, "wait_policy": stage("COMPLETED")});
        self.episode
            .eventually("PollWorkflowExecutionUpdate", &poll, &outcome)
            .await;
        expect(&self.request_update(&id).await?, &outcome);
        Some(())
    }

    /// Only signals and accepted updates come along, unless they are excluded.
    async fn reset(&mut self) -> Option<()> {
        let (episode, old) = (self.episode, std::mem::take(&mut self.run));
        let excluded: Vec<&str> = ["SIGNAL", "UPDATE"]
            .into_iter()
            .filter(|_| one_in(4))
            .collect();
        let types: Value = excluded
            .iter()
            .map(|kind| format!("RESET_REAPPLY_EXCLUDE_TYPE_{kind}"))
            .collect();
        let request = json!({"workflow_execution": self.execution, "workflow_task_finish_event_id": 4, "reset_reapply_exclude_types": types});
        episode.call("ResetWorkflowExecution", request).await?;
        self.run.signals.extend(
            old.signals
                .into_iter()
                .filter(|_| !excluded.contains(&"SIGNAL")),
        );
        self.run.accepted.extend(
            old.accepted
                .into_iter()
                .filter(|_| !excluded.contains(&"UPDATE")),
        );
        self.run.updates = self
            .run
            .accepted
            .iter()
            .map(|it| it["protocol_instance_id"].clone())
            .collect();
        let admitted: Value = self
            .run
            .updates
            .iter()
            .map(|id| json!({"request": {"meta": {"update_id": id}}}))
            .collect();
        expect(
            &events(
                &episode.history(&episode.id).await,
                "workflow_execution_update_admitted",
            ),
            &admitted,
        );
        let rejected = self.run.updates.pop_if(|_| one_in(3));
        self.run.accepted.truncate(self.run.updates.len());
        // At earlier levels they wait until the run closes.
        let ends_others = super::configuration::has(features::CALLBACKS_COME_WITH_UPDATES);
        self.run.callbacks = old
            .callbacks
            .into_iter()
            .filter(|id| !ends_others || self.run.updates.contains(id))
            .collect();
        let rejection =
            rejected.map(|id| message(&id, "Rejection", json!({"failure": {"message": unique()}})));
        self.run.has_rejected = rejection.is_some();
        self.decide(json!({"messages": Value::from_iter(self.run.updates.iter().map(acceptance).chain(rejection))}))
            .await
            .map(drop)
    }

    async fn compare(&self) {
        let (history, run) = (self.episode.history(&self.episode.id).await, &self.run);
        for (kind, expected) in [
            ("workflow_execution_signaled", &run.signals),
            ("workflow_execution_update_accepted", &run.accepted),
            ("workflow_execution_update_completed", &run.completed),
            ("timer_fired", &run.fired),
            ("timer_canceled", &run.canceled),
        ] {
            expect(&events(&history, kind), &json!(expected));
        }
        let info = json!({"memo": {"fields": run.memo}, "history_length": items(&history).len()});
        let described = self
            .episode
            .read(
                "DescribeWorkflowExecution",
                &json!({"execution": self.execution}),
            )
            .await;
        expect(
            &described,
            &json!({"workflow_execution_info": info, "pending_workflow_task": null}),
        );
        let waiting = items(&described["callbacks"])
            .iter()
            .filter(|it| it["state"] == "CALLBACK_STATE_STANDBY");
        expect(
            &waiting
                .map(|it| it["callback"]["nexus"]["header"]["update"].clone())
                .collect(),
            &json!(run.callbacks),
        );
    }
}
