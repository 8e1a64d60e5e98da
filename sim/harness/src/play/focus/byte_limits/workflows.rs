//! A workflow with large payloads in its input, its signals, its commands, its activities and its result.

use std::time::Duration;

use futures_util::future::join_all;
use mainstay_sim_runtime::draw;
use serde_json::{Value, json};

use crate::models::episode::{command, items, unique};
use crate::play::focus::caller::{Caller, data_of};
use crate::violation::{Invariant, ensure};

/// A workflow that has completed.
pub(super) struct Workflow {
    id: String,
    /// The data of all payloads that its history must have, each once.
    payloads: Vec<String>,
}

impl Workflow {
    pub(super) async fn run(client: &Caller<'_>, worker: Caller<'_>) -> Self {
        let mut workflow = Self {
            id: unique(),
            payloads: Vec::new(),
        };

        let input = workflow.new_payloads();
        client.start(&workflow.id, json!({"input": input})).await;

        // They arrive together, so that they share batches and queues.
        let signals = Vec::from_iter((0..draw(2..7)).map(|_| workflow.new_data()));
        join_all(signals.iter().map(|data| client.signal(&workflow.id, data))).await;

        let task = workflow.take_workflow_task(&worker).await;
        let inputs = Vec::from_iter((0..draw(1..4)).map(|_| workflow.new_payloads()));
        let commands = inputs.iter().enumerate();
        let commands = commands.map(|(number, input)| workflow.schedule(number, input));
        complete(&worker, &task, commands.collect()).await;

        for _ in &inputs {
            workflow.do_activity(&worker, &inputs).await;
        }

        let task = workflow.take_workflow_task(&worker).await;
        let result = json!({"result": workflow.new_payloads()});
        let commands = vec![command("complete_workflow_execution", result)];
        complete(&worker, &task, commands).await;
        workflow
    }

    /// The pages of its history have every event once, in both directions.
    pub(super) async fn check_history(&self, reader: &Caller<'_>) {
        let request = json!({"execution": {"workflow_id": self.id}});
        let pages = reader
            .pages("GetWorkflowExecutionHistory", request.clone())
            .await;
        let forward = events_of(&pages);
        self.check_events(&forward, "its history");

        let pages = reader
            .pages("GetWorkflowExecutionHistoryReverse", request)
            .await;
        let mut backward = events_of(&pages);
        backward.reverse();
        self.check_events(&backward, "its reversed history");
    }

    /// Most are a few kilobytes, and some are larger than a window or a queue.
    fn new_data(&mut self) -> String {
        let bytes = if draw(0..40) == 0 {
            draw(64 << 10..140 << 10)
        } else {
            draw(300..600) << draw(0..5)
        };
        let data = data_of(bytes);
        self.payloads.push(data.clone());
        data
    }

    fn new_payloads(&mut self) -> Value {
        json!({"payloads": [{"data": self.new_data()}]})
    }

    fn schedule(&self, number: usize, input: &Value) -> Value {
        let activity = json!({
            "activity_id": number.to_string(),
            "activity_type": {"name": "large"},
            "task_queue": {"name": self.id},
            "start_to_close_timeout": "120s",
            "input": input,
        });
        command("schedule_activity_task", activity)
    }

    async fn take(&self, worker: &Caller<'_>, method: &'static str) -> Value {
        let poll = json!({"task_queue": {"name": self.id}});
        loop {
            if let Some(task) = worker.poll(method, poll.clone(), Duration::ZERO).await {
                return task;
            }
        }
    }

    /// The task has the first page of the history, and a token for the rest.
    async fn take_workflow_task(&self, worker: &Caller<'_>) -> Value {
        let task = self.take(worker, "PollWorkflowTaskQueue").await;

        let mut pages = vec![task.clone()];
        if !task["next_page_token"].is_null() {
            let rest = json!({
                "execution": task["workflow_execution"],
                "next_page_token": task["next_page_token"],
            });
            pages.extend(worker.pages("GetWorkflowExecutionHistory", rest).await);
        }
        self.check_events(&events_of(&pages), "a workflow task");
        task
    }

    async fn do_activity(&mut self, worker: &Caller<'_>, inputs: &[Value]) {
        let task = self.take(worker, "PollActivityTaskQueue").await;
        let number = task["activity_id"].as_str().and_then(|id| id.parse().ok());
        let input = number.and_then(|number: usize| inputs.get(number));
        ensure(
            input == Some(&task["input"]),
            Invariant::ByteLimitsHold,
            || format!("activity {number:?} of {} has another input", self.id),
        );

        let completion = json!({"task_token": task["task_token"], "result": self.new_payloads()});
        worker
            .change("RespondActivityTaskCompleted", completion)
            .await;
    }

    fn check_events(&self, events: &[&Value], place: &str) {
        let ids = Vec::from_iter(events.iter().filter_map(|event| event["event_id"].as_u64()));
        ensure(
            ids.iter().copied().eq(1..=events.len() as u64),
            Invariant::ByteLimitsHold,
            || format!("workflow {} has the events {ids:?} in {place}", self.id),
        );

        let mut found = Vec::new();
        for event in events {
            collect_data(event, &mut found);
        }
        let mut expected = Vec::from_iter(self.payloads.iter().map(String::as_str));
        found.sort_unstable();
        expected.sort_unstable();
        ensure(found == expected, Invariant::ByteLimitsHold, || {
            let lengths = |all: &[&str]| Vec::from_iter(all.iter().map(|data| data.len()));
            format!(
                "workflow {} has payloads of the lengths {:?} in {place}, expected {:?}",
                self.id,
                lengths(&found),
                lengths(&expected)
            )
        });
    }
}

async fn complete(worker: &Caller<'_>, task: &Value, commands: Vec<Value>) {
    let completion = json!({"task_token": task["task_token"], "commands": commands});
    worker
        .change("RespondWorkflowTaskCompleted", completion)
        .await;
}

fn events_of(pages: &[Value]) -> Vec<&Value> {
    let events = pages.iter().map(|page| &page["history"]["events"]);
    events.flat_map(items).collect()
}

/// Finds the data of the payloads in a message.
fn collect_data<'a>(message: &'a Value, found: &mut Vec<&'a str>) {
    let payloads = items(&message["payloads"]).iter();
    found.extend(payloads.filter_map(|payload| payload["data"].as_str()));

    for field in message.as_object().into_iter().flat_map(|it| it.values()) {
        collect_data(field, found);
    }
}
