//! One variant of a case while it is played: an episode, with checks that name the case.
//!
//! After a fault a node may lag, and a task may have gone to a poll that has ended. So a failed check is a violation only if the
//! cluster was calm, unless the check says otherwise.

use std::ops::Deref;
use std::panic::Location;
use std::time::Duration;

use futures_util::future::try_join;
use mainstay_sim_runtime::trace;
use serde_json::{Value, json};
use tonic::Code;

use crate::client::namespace::{Namespace, back_off};
use crate::client::{Bearer, credentials};
use crate::models::episode::{Episode, events, items, matches, merged};

/// In a calm cluster, the server's work in the background is done within this time.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct Trial<'a> {
    episode: Episode<'a>,
    name: &'static str,
    variant: bool,
}

impl<'a> Deref for Trial<'a> {
    type Target = Episode<'a>;

    fn deref(&self) -> &Episode<'a> {
        &self.episode
    }
}

/// A read, and the pattern that its response has once something has happened.
pub(super) struct Sight {
    pub(super) method: &'static str,
    pub(super) request: Value,
    pub(super) pattern: Value,
}

/// Takes two steps side by side. If one is given up, the other would wait in vain, so it ends too.
pub(super) async fn both<A, B>(
    one: impl Future<Output = Option<A>>,
    other: impl Future<Output = Option<B>>,
) -> Option<(A, B)> {
    let one = async { one.await.ok_or(()) };
    let other = async { other.await.ok_or(()) };
    try_join(one, other).await.ok()
}

impl<'a> Trial<'a> {
    pub(super) fn begin(episode: Episode<'a>, name: &'static str, variant: bool) -> Self {
        trace::event(format!("{} is the case `{name}`, {variant}", episode.id));
        Self {
            episode,
            name,
            variant,
        }
    }

    /// The same case, with other entities and queues.
    pub(super) fn part(&self, number: usize) -> Self {
        Self {
            episode: self.episode.part(number),
            ..*self
        }
    }

    /// The field that the case of a boolean is named after.
    pub(super) fn field(&self) -> &'static str {
        self.name.rsplit('.').next().unwrap_or(self.name)
    }

    /// Says which case a finding is of.
    pub(super) fn report(&self, finding: &str) -> String {
        format!("case `{}`, {}: {finding:.1500}", self.name, self.variant)
    }

    pub(super) fn fail<T>(&self, finding: &str) -> Option<T> {
        self.give_up(&self.report(finding))
    }

    #[track_caller]
    pub(super) fn expect(&self, shown: &Value, pattern: &Value) -> Option<()> {
        if matches(shown, pattern) {
            return Some(());
        }
        self.fail(&format!(
            "{}: expected {pattern}, got {shown}",
            Location::caller()
        ))
    }

    /// Checks that a response has something at a JSON pointer exactly if it must.
    pub(super) fn expect_presence(&self, shown: &Value, pointer: &str, is_due: bool) -> Option<()> {
        if shown.pointer(pointer).is_some() == is_due {
            return Some(());
        }
        let verb = if is_due { "lacks" } else { "has" };
        self.fail(&format!("the response {verb} {pointer}: {shown}"))
    }

    /// Checks that the workflow's history has one event of a kind if it must, and otherwise none.
    pub(super) async fn expect_event(&self, kind: &str, is_due: bool) -> Option<()> {
        let found = events(&self.history(&self.id).await, kind);
        if items(&found).len() == usize::from(is_due) {
            return Some(());
        }
        self.fail(&format!(
            "expected {} of {kind}, got {found}",
            u8::from(is_due)
        ))
    }

    /// Checks that a task of this kind waits in the trial's queue if it must, and otherwise none.
    pub(super) async fn expect_queued(&self, kind: &str, is_due: bool) -> Option<()> {
        if is_due {
            return self.take(kind).await.map(drop);
        }
        self.expect_presence(&self.poll(kind).await?, "/task_token", false)
    }

    /// A call that must be accepted.
    pub(super) async fn call(&self, method: &str, request: Value) -> Option<Value> {
        match self.attempt(method, request).await? {
            Ok(response) => Some(response),
            Err(status) => self.fail(&format!(
                "{method} was refused: {:?}, {}",
                status.code(),
                status.message()
            )),
        }
    }

    /// A call that must be accepted if it is valid, and otherwise refused with this code. The response is then null.
    pub(super) async fn call_guarded(
        &self,
        method: &str,
        request: Value,
        is_valid: bool,
        refusal: Code,
    ) -> Option<Value> {
        if is_valid {
            return self.call(method, request).await;
        }
        match self.attempt(method, request).await? {
            Err(status) if status.code() == refusal => Some(Value::Null),
            other => self.fail(&format!("{method} must get {refusal:?}, and got {other:?}")),
        }
    }

    /// Reads until the response matches, for what the server does in the background.
    pub(super) async fn await_sight(&self, sight: &Sight) -> Option<Value> {
        let deadline = trace::now() + BACKGROUND_TIMEOUT;
        let mut failures = 0;
        loop {
            let shown = self.read(sight.method, &sight.request).await;
            if matches(&shown, &sight.pattern) || trace::now() > deadline {
                self.expect(&shown, &sight.pattern)?;
                return Some(shown);
            }
            back_off(&mut failures).await;
        }
    }

    /// The workflow that has the trial's id.
    pub(super) fn execution(&self) -> Value {
        json!({"workflow_id": self.id})
    }

    /// What starts that workflow, with further fields.
    pub(super) fn start_request(&self, more: Value) -> Value {
        let usual = json!({"workflow_id": self.id, "workflow_type": self.named(), "task_queue": self.named(), "workflow_task_timeout": "120s"});
        merged(usual, more)
    }

    pub(super) async fn start_with(&self, more: Value) -> Option<Value> {
        self.call("StartWorkflowExecution", self.start_request(more))
            .await
    }

    /// Calls a method that takes that workflow as `workflow_execution`.
    pub(super) async fn call_workflow(&self, method: &str, more: Value) -> Option<Value> {
        let request = merged(json!({"workflow_execution": self.execution()}), more);
        self.call(method, request).await
    }

    pub(super) fn workflow_shows(&self, pattern: Value) -> Sight {
        Sight {
            method: "DescribeWorkflowExecution",
            request: json!({"execution": self.execution()}),
            pattern,
        }
    }

    pub(super) fn workflow_has_status(&self, status: &str) -> Sight {
        let status = format!("WORKFLOW_EXECUTION_STATUS_{status}");
        self.workflow_shows(json!({"workflow_execution_info": {"status": status}}))
    }

    pub(super) async fn describe_workflow(&self) -> Value {
        self.read(
            "DescribeWorkflowExecution",
            &json!({"execution": self.execution()}),
        )
        .await
    }

    /// A poll of the trial's queue by a worker of a build. The deployment has the trial's id.
    pub(super) fn poll_of_build(&self, build: &str) -> Value {
        let options = json!({"deployment_name": self.id, "build_id": build, "worker_versioning_mode": "WORKER_VERSIONING_MODE_VERSIONED"});
        json!({"task_queue": self.named(), "deployment_options": options, "identity": build})
    }

    /// The options that pin a workflow to such a build.
    pub(super) fn pinned_to(&self, build: &str) -> Value {
        let version = json!({"deployment_name": self.id, "build_id": build});
        json!({"versioning_override": {"pinned": {"behavior": "PINNED_OVERRIDE_BEHAVIOR_PINNED", "version": version}}})
    }

    /// What starts a batch job on that workflow. `kind` names the operation's field.
    pub(super) fn batch_request(&self, kind: &str, operation: Value) -> Value {
        json!({"job_id": self.id, "reason": "case", "executions": [self.execution()], format!("{kind}_operation"): operation})
    }

    pub(super) async fn await_batch_job(&self) -> Option<Value> {
        let completed = Sight {
            method: "DescribeBatchOperation",
            request: json!({"job_id": self.id}),
            pattern: json!({"state": "BATCH_OPERATION_STATE_COMPLETED"}),
        };
        self.await_sight(&completed).await
    }

    /// A schedule of the trial's workflow, with further fields.
    pub(super) fn schedule(&self, more: Value) -> Value {
        merged(
            json!({"action": {"start_workflow": self.start_request(json!({}))}}),
            more,
        )
    }

    /// Calls a method on the schedule that has the trial's id.
    pub(super) async fn call_schedule(&self, method: &str, more: Value) -> Option<Value> {
        self.call(method, merged(json!({"schedule_id": self.id}), more))
            .await
    }

    /// A connection that sends the API key of this response, until the next call of this function.
    pub(super) fn connect_with_key(&self, response: &Value) -> [Namespace; 1] {
        let bearer = Bearer::Intruder {
            name: self.namespace(),
            role: "case",
        };
        credentials::add(bearer, response["key"].as_str().unwrap_or_default());
        [self.connection().with_bearer(bearer)]
    }

    /// The same case over other connections.
    pub(super) fn over<'b>(&self, connections: &'b [Namespace]) -> Trial<'b> {
        Trial {
            episode: self.episode.over(connections),
            name: self.name,
            variant: self.variant,
        }
    }
}
