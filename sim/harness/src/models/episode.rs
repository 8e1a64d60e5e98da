//! The calls of a model, each through any node, and the comparison of responses with patterns.

use std::time::Duration;

use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, jitter, trace};
use prost::Message;
use prost_reflect::{DynamicMessage, SerializeOptions};
use serde_json::{Value, json};
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, back_off};
use crate::client::{CALL_TIMEOUT, is_calm_since, passing};
use crate::descriptors::METHODS;
use crate::fault::delays::undelayed;
use crate::fault::recent;
use crate::violation::{Invariant, ensure, violated};

/// Longer than a clock is ever wrong.
pub const NEVER: &str = "1000000s";
const POLL_DEADLINE: Duration = Duration::from_millis(2_500);
/// In a calm cluster, what must happen does so within this time.
const EFFECT_WITHIN: Duration = Duration::from_secs(8);

pub struct Episode<'a> {
    connections: &'a [Namespace],
    /// Of its entity, its task queue and its types.
    pub id: String,
    number: u32,
    began: Duration,
    /// What is violated if the episode cannot go on in a calm cluster.
    pub(super) invariant: Invariant,
}

/// A text that no other step has. It is also valid base64.
pub fn unique() -> String {
    draw(10_000_000..100_000_000).to_string()
}

pub fn one_in(steps: u64) -> bool {
    draw(0..steps) == 0
}

pub fn payloads() -> Value {
    json!({"payloads": [{"data": unique()}]})
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub fn merged(mut object: Value, more: Value) -> Value {
    more.as_object()
        .into_iter()
        .flatten()
        .for_each(|(key, value)| object[key] = value.clone());
    object
}

pub fn command(kind: &str, attributes: Value) -> Value {
    json!({"command_type": format!("COMMAND_TYPE_{}", kind.to_uppercase()), format!("{kind}_command_attributes"): attributes})
}

/// The attributes of the events of one kind.
pub fn events(history: &Value, kind: &str) -> Value {
    items(history)
        .iter()
        .filter_map(|event| event.get(format!("{kind}_event_attributes")))
        .cloned()
        .collect()
}

pub fn json_of(response: &DynamicMessage) -> Value {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(false);
    response
        .serialize_with_options(serde_json::value::Serializer, &options)
        .expect("it has a JSON form")
}

/// An object may have more keys than its pattern, and default values are left out.
pub fn matches(shown: &Value, pattern: &Value) -> bool {
    match pattern {
        Value::Object(fields) => fields
            .iter()
            .all(|(key, value)| matches(&shown[key], value)),
        Value::Array(list) => {
            items(shown).len() == list.len()
                && items(shown).iter().zip(list).all(|(a, b)| matches(a, b))
        }
        _ => {
            shown == pattern
                || (shown.is_null() && (*pattern == 0 || *pattern == false || *pattern == ""))
        }
    }
}

#[track_caller]
pub fn expect(shown: &Value, pattern: &Value) {
    let place = std::panic::Location::caller();
    ensure(matches(shown, pattern), Invariant::ModelsHold, || {
        format!("{place}: expected {pattern}, got {shown}")
    });
}

impl<'a> Episode<'a> {
    pub fn new(connections: &'a [Namespace], number: u32) -> Self {
        Self {
            connections,
            id: format!("episode{number}"),
            number,
            began: trace::now(),
            invariant: Invariant::ModelsHold,
        }
    }

    /// One with other entities and queues.
    pub fn part(&self, number: usize) -> Self {
        Self {
            id: format!("{}-{number}", self.id),
            ..*self
        }
    }

    /// The same over other connections.
    pub(super) fn over<'b>(&self, connections: &'b [Namespace]) -> Episode<'b> {
        Episode {
            connections,
            id: self.id.clone(),
            number: self.number,
            began: self.began,
            invariant: self.invariant,
        }
    }

    /// Its share of a list that the episodes of a run divide.
    pub fn share_of<T>(&self, all: impl Iterator<Item = T>) -> Vec<T> {
        all.skip(self.number as usize)
            .step_by(super::EPISODES_MAX as usize)
            .collect()
    }

    pub(super) fn connection(&self) -> &Namespace {
        &self.connections[0]
    }

    pub fn namespace(&self) -> &'static str {
        self.connections[0].name
    }

    /// As a task queue or a type.
    pub fn named(&self) -> Value {
        json!({"name": self.id})
    }

    pub fn is_calm(&self) -> bool {
        is_calm_since(self.began)
    }

    /// Whether there was more than one fault, or one that can delay the offers of a shard for seconds.
    pub fn may_have_lost_a_shard(&self) -> bool {
        let since = self.began.saturating_sub(EFFECT_WITHIN);
        recent::count_since(since, |fault| fault != "boot") > 1
            || recent::any_since(since, |fault| {
                !["boot", "planned-stop", "drain", "move", "join", "crash"].contains(&fault)
            })
    }

    /// Ends the episode for a reason that only a fault explains.
    pub fn give_up<T>(&self, reason: &str) -> Option<T> {
        ensure(!self.is_calm(), self.invariant, || {
            format!("{} {}: {reason}", self.namespace(), self.id)
        });
        None
    }

    /// One try. It adds the namespace, an identity and a request id.
    pub async fn attempt(&self, name: &str, request: Value) -> Option<Result<Value, Status>> {
        let deadline = if name.starts_with("Poll") {
            POLL_DEADLINE
        } else {
            CALL_TIMEOUT
        };
        self.attempt_within(name, request, deadline).await
    }

    /// The same with a deadline of the caller's choice.
    pub async fn attempt_within(
        &self,
        name: &str,
        mut request: Value,
        deadline: Duration,
    ) -> Option<Result<Value, Status>> {
        let (method, shown) = (&METHODS[name], format!("{:.2000}", request.to_string()));
        for (field, value) in [
            ("namespace", Some(self.namespace())),
            ("identity", Some("model")),
            ("request_id", None),
        ] {
            if method.input().get_field_by_name(field).is_some() && request.get(field).is_none() {
                request[field] = value.map_or_else(unique, str::to_owned).into();
            }
        }
        let request = DynamicMessage::deserialize(method.input(), request)
            .unwrap_or_else(|error| panic!("{name}: {error}"));
        let client = &self.connections[jitter(0..self.connections.len() as u64) as usize].client;
        let answer = client
            .call_encoded(method, &request.encode_to_vec(), deadline)
            .await;
        trace::event(format!(
            "{}: {name} {shown}: {}",
            self.namespace(),
            answer.as_ref().map_or_else(Status::message, |_| "ok")
        ));
        match answer {
            Ok(response) => Some(Ok(json_of(&response))),
            Err(status) => (!passing(name, &status)).then_some(Err(status)),
        }
    }

    pub async fn call(&self, name: &str, request: Value) -> Option<Value> {
        Some(
            self.attempt(name, request)
                .await?
                .unwrap_or_else(|status| self.connections[0].refused(name, &status)),
        )
    }

    pub async fn expect_refusal(&self, name: &str, request: Value, code: Code) -> Option<()> {
        match self.attempt(name, request).await? {
            Err(status) if status.code() == code => Some(()),
            other => violated(
                Invariant::ModelsHold,
                format!("{name}: expected {code:?}, got {other:?}"),
            ),
        }
    }

    /// Tries until there is an answer. A refusal is `{"refused": CODE}`.
    pub async fn read(&self, name: &str, request: &Value) -> Value {
        let mut failures = 0;
        loop {
            match self.attempt(name, request.clone()).await {
                Some(answer) => {
                    return answer.unwrap_or_else(
                        |status| json!({"refused": format!("{:?}", status.code())}),
                    );
                }
                None => back_off(&mut failures).await,
            }
        }
    }

    /// Reads until the response matches, for what the server does in the background.
    pub async fn eventually(&self, name: &str, request: &Value, pattern: &Value) -> Value {
        let (began, mut failures) = (trace::now(), 0);
        loop {
            let shown = self.read(name, request).await;
            if matches(&shown, pattern)
                || (undelayed(began..trace::now()) > EFFECT_WITHIN
                    && is_calm_since(trace::now() - EFFECT_WITHIN))
            {
                expect(&shown, pattern);
                return shown;
            }
            back_off(&mut failures).await;
        }
    }

    /// One short poll of the episode's queue of this kind.
    pub async fn poll(&self, kind: &str) -> Option<Value> {
        self.call(
            &format!("Poll{kind}TaskQueue"),
            json!({"task_queue": self.named()}),
        )
        .await
    }

    /// A task that must come, unless a fault has lost it on its way between nodes.
    pub async fn take(&self, kind: &str) -> Option<Value> {
        let began = trace::now();
        while undelayed(began..trace::now()) < EFFECT_WITHIN {
            let task = self.poll(kind).await?;
            if !task["task_token"].is_null() {
                return Some(task);
            }
            SimRuntime::sleep(Duration::from_millis(50)).await;
        }
        self.give_up(&format!("no {kind} task comes"))
    }

    pub async fn start(&self, workflow_id: &str) -> Option<Value> {
        let request = json!({"workflow_id": workflow_id, "workflow_type": self.named(), "task_queue": self.named(), "workflow_task_timeout": "120s"});
        self.call("StartWorkflowExecution", request).await
    }

    pub async fn signal(&self, name: &str) -> Option<Value> {
        self.call(
            "SignalWorkflowExecution",
            json!({"workflow_execution": {"workflow_id": self.id}, "signal_name": name}),
        )
        .await
    }

    /// Answers a task. Only under faults may it have timed out.
    pub async fn respond(&self, name: &str, task: &Value, answer: Value) -> Option<Value> {
        match self
            .attempt(
                name,
                merged(json!({"task_token": task["task_token"]}), answer),
            )
            .await?
        {
            Err(status) if status.code() == Code::NotFound => self.give_up(status.message()),
            answer => Some(answer.unwrap_or_else(|status| self.refused(name, &status))),
        }
    }

    /// Fails the run for a refusal that nothing explains.
    pub fn refused(&self, name: &str, status: &Status) -> ! {
        self.connections[0].refused(name, status)
    }

    /// Completes the next workflow task.
    pub async fn decide(&self, commands: &[Value]) -> Option<Value> {
        self.respond(
            "RespondWorkflowTaskCompleted",
            &self.take("Workflow").await?,
            json!({"commands": commands}),
        )
        .await
    }

    /// The items at a JSON pointer in all pages.
    pub async fn pages(&self, name: &str, mut request: Value, pointer: &str) -> Value {
        let mut all = Vec::new();
        loop {
            let page = self.read(name, &request).await;
            expect(&page, &json!({"refused": null}));
            all.extend_from_slice(page.pointer(pointer).map_or(&[], items));
            let Some(token) = page.get("next_page_token") else {
                return all.into();
            };
            request["next_page_token"] = token.clone();
        }
    }

    pub async fn history(&self, workflow_id: &str) -> Value {
        self.pages(
            "GetWorkflowExecutionHistory",
            json!({"execution": {"workflow_id": workflow_id}}),
            "/history/events",
        )
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_ignore_other_keys_and_nothing_else() {
        let shown = json!({"a": [1, 2], "b": "x"});
        assert!(matches(
            &shown,
            &json!({"a": [1, 2], "c": 0, "d": {"e": []}})
        ));
        for other in [
            json!({"a": [1]}),
            json!({"a": [2, 1]}),
            json!({"b": null}),
            json!({"b": ""}),
            json!({"c": true}),
        ] {
            assert!(!matches(&shown, &other), "{other}");
        }
    }
}
