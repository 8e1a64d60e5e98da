//! A query or an update sees every signal that was acknowledged before it was sent.
//!
//! Many callers signal one workflow, and each follows its signal with a query or an update. So the signals of one
//! caller start workflow tasks, behind which those of the others are buffered. A query or an update that joins such a
//! task would run on a history without the signal. Each call goes to any node, and so also to a new leader.
//!
//! The load is an open loop. Callers that waited for their last answer would all wait for the very task that is late.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    QueryResultType, UpdateWorkflowExecutionLifecycleStage as Stage,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::query::v1::{WorkflowQuery, WorkflowQueryResult};
use mainstay_api::temporal::update::v1::{Input, Meta, Request, WaitPolicy};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_base::sync::lock;
use mainstay_runtime::{AsyncRuntime, select2};
use mainstay_sim_runtime::{SimRuntime, draw};
use tokio::sync::Semaphore;
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, once, retry, succeed};
use crate::client::{TASK_QUEUE, decode};
use crate::conventions::{payloads, text};
use crate::coverage;
use crate::violation::{Invariant, ensure};
use crate::worker::progress::Progress;
use crate::worker::updates::{Answers, Wish};

/// A task that a fault has swallowed is soon tried again.
const TASK_TIMEOUT: Duration = Duration::from_secs(3);
/// Fewer than the server allows for one workflow. Further callers send queries.
const UPDATES_IN_FLIGHT: usize = 6;
/// With a second poller, a task is started while the response to the last completion is still on its way.
const POLLERS: usize = 2;

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct SignalOrder {
    /// How many callers send a signal, and then a query or an update.
    pub callers: u64,
    /// They begin at random times within this span.
    pub span: Duration,
}

/// The workflow, and what its callers know.
struct Calls {
    run: WorkflowExecution,
    connections: Vec<Namespace>,
    /// The names of the signals that were acknowledged so far.
    acknowledged: Mutex<BTreeSet<String>>,
    /// For each update id, the signals that were acknowledged when it was sent.
    before_update: Mutex<BTreeMap<String, BTreeSet<String>>>,
    update_permits: Semaphore,
}

impl SignalOrder {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let callers = 50 + prng.below(50);
        let interval_millis = [40, 60, 100][prng.below(3) as usize];
        Self {
            callers,
            span: Duration::from_millis(callers * interval_millis),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let request = api::StartWorkflowExecutionRequest {
            workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
            ..namespace.start_request("signaled")
        };
        let calls = Calls {
            run: namespace.start(request).await,
            connections: (0..namespace.machines())
                .map(|node| namespace.at_node(node))
                .collect(),
            acknowledged: Mutex::default(),
            before_update: Mutex::default(),
            update_permits: Semaphore::new(UPDATES_IN_FLIGHT),
        };

        let callers = join_all((0..self.callers).map(|caller| calls.call(caller, self.span)));
        let pollers = join_all((0..POLLERS).map(|_| calls.work_on_tasks()));
        select2(callers, pollers).await;

        namespace.terminate(&calls.run).await;
        let history = namespace.history(&calls.run).await;
        check_updates(&history, &lock(&calls.before_update));
    }
}

impl Calls {
    fn connection(&self) -> &Namespace {
        &self.connections[draw(0..self.connections.len() as u64) as usize]
    }

    async fn call(&self, caller: u64, span: Duration) {
        let begins_after = draw(0..span.as_micros() as u64 + 1);
        SimRuntime::sleep(Duration::from_micros(begins_after)).await;

        let name = format!("caller-{caller}");
        self.signal(&name).await;
        if draw(0..2) == 0
            && let Ok(_permit) = self.update_permits.try_acquire()
        {
            self.update(&name).await;
        } else {
            self.query().await;
        }
    }

    async fn signal(&self, name: &str) {
        coverage::met("signal");
        let namespace = self.connection();
        let request = namespace.signal_request(&self.run, name);
        succeed!(namespace, stub.signal_workflow_execution, request);
        lock(&self.acknowledged).insert(name.into());
    }

    /// Asks which signals the workflow has seen, and checks the answer.
    async fn query(&self) {
        coverage::met("query");
        let namespace = self.connection();
        let request = api::QueryWorkflowRequest {
            namespace: namespace.name.into(),
            execution: Some(self.run.clone()),
            query: Some(WorkflowQuery {
                query_type: "signals".into(),
                ..Default::default()
            }),
            ..Default::default()
        };

        let expected = lock(&self.acknowledged).clone();
        let answer = match once!(namespace, stub.query_workflow, request) {
            Ok(response) => text(response.query_result.as_ref()),
            Err(status) => return check_failure(namespace, "query_workflow", &status),
        };

        let seen: BTreeSet<String> = answer.split(' ').map(String::from).collect();
        ensure(expected.is_subset(&seen), Invariant::FreshQueries, || {
            let missed: Vec<_> = expected.difference(&seen).collect();
            format!("a query has overtaken the acknowledged signals {missed:?}")
        });
    }

    /// Sends an update. Its place in the history is checked in the end, also if the caller gets no answer.
    async fn update(&self, update_id: &str) {
        coverage::met("update");
        let namespace = self.connection();
        let request = api::UpdateWorkflowExecutionRequest {
            namespace: namespace.name.into(),
            workflow_execution: Some(self.run.clone()),
            wait_policy: Some(WaitPolicy {
                lifecycle_stage: Stage::Completed as i32,
            }),
            request: Some(Request {
                meta: Some(Meta {
                    update_id: update_id.into(),
                    ..Meta::default()
                }),
                input: Some(Input {
                    name: "wish".into(),
                    args: payloads(&Wish::Now.text()),
                    ..Input::default()
                }),
                ..Request::default()
            }),
            ..Default::default()
        };

        let expected = lock(&self.acknowledged).clone();
        lock(&self.before_update).insert(update_id.into(), expected);
        if let Err(status) = once!(namespace, stub.update_workflow_execution, request) {
            check_failure(namespace, "update_workflow_execution", &status);
        }
    }

    /// A poller that accepts every update, and answers every query with the signals in its task. It never returns.
    async fn work_on_tasks(&self) {
        loop {
            let namespace = self.connection();
            let request = namespace.poll_request(TASK_QUEUE);
            let task = succeed!(namespace, stub.poll_workflow_task_queue, request);
            if task.task_token.is_empty() {
                continue;
            }

            let has_query = task.query.is_some() || !task.queries.is_empty();
            let seen = if has_query {
                self.signals_in(namespace, &task).await
            } else {
                String::new()
            };
            if task.query.is_some() {
                answer_query(namespace, task, &seen).await;
            } else {
                complete_task(namespace, task, &seen).await;
            }
        }
    }

    /// Returns the names of the signals that a worker has replayed when it answers the queries of a task.
    async fn signals_in(
        &self,
        namespace: &Namespace,
        task: &api::PollWorkflowTaskQueueResponse,
    ) -> String {
        let mut events = decode(task.history.as_ref());
        let mut next_page_token = task.next_page_token.clone();
        while !next_page_token.is_empty() {
            let request = api::GetWorkflowExecutionHistoryRequest {
                namespace: namespace.name.into(),
                execution: Some(self.run.clone()),
                next_page_token,
                ..Default::default()
            };
            let page = succeed!(namespace, stub.get_workflow_execution_history, request);
            events.extend(decode(page.history.as_ref()));
            next_page_token = page.next_page_token;
        }
        if task.started_event_id > 0 {
            events.truncate(task.started_event_id as usize);
        }

        let names: Vec<&str> = events.iter().filter_map(signal_name).collect();
        names.join(" ")
    }
}

fn signal_name(event: &HistoryEvent) -> Option<&str> {
    match &event.attributes {
        Some(Event::WorkflowExecutionSignaledEventAttributes(signal)) => Some(&signal.signal_name),
        _ => None,
    }
}

/// A query or an update may fail as any call may, and also while the workflow's tasks time out again and again.
fn check_failure(namespace: &Namespace, method: &str, status: &Status) {
    let is_task_failing = status.message().contains("Workflow Task in failed state");
    if !is_task_failing && !namespace.may_retry(method, status) {
        namespace.refused(method, status);
    }
}

async fn answer_query(namespace: &Namespace, task: api::PollWorkflowTaskQueueResponse, seen: &str) {
    let request = api::RespondQueryTaskCompletedRequest {
        namespace: namespace.name.into(),
        task_token: task.task_token,
        completed_type: QueryResultType::Answered as i32,
        query_result: payloads(seen),
        ..Default::default()
    };
    match retry!(namespace, stub.respond_query_task_completed, request) {
        // NOT_FOUND means that the caller has gone.
        Err(status) if status.code() != Code::NotFound => {
            namespace.refused("respond_query_task_completed", &status)
        }
        _ => {}
    }
}

async fn complete_task(
    namespace: &Namespace,
    task: api::PollWorkflowTaskQueueResponse,
    seen: &str,
) {
    let answer = WorkflowQueryResult {
        result_type: QueryResultType::Answered as i32,
        answer: payloads(seen),
        ..Default::default()
    };
    let Answers { commands, messages } = Answers::of(&Progress::default(), &task.messages);
    let request = api::RespondWorkflowTaskCompletedRequest {
        namespace: namespace.name.into(),
        task_token: task.task_token,
        commands,
        messages,
        query_results: task
            .queries
            .into_keys()
            .map(|id| (id, answer.clone()))
            .collect(),
        ..Default::default()
    };
    match retry!(namespace, stub.respond_workflow_task_completed, request) {
        // NOT_FOUND means that an earlier try has completed the task, or that it has timed out.
        Err(status) if status.code() != Code::NotFound => {
            namespace.refused("respond_workflow_task_completed", &status)
        }
        _ => {}
    }
}

/// Each accepted update must stand in the history behind the signals that were acknowledged when it was sent.
fn check_updates(history: &[HistoryEvent], before_update: &BTreeMap<String, BTreeSet<String>>) {
    let mut seen = BTreeSet::new();
    for event in history {
        seen.extend(signal_name(event).map(String::from));
        let Some(Event::WorkflowExecutionUpdateAcceptedEventAttributes(accepted)) =
            &event.attributes
        else {
            continue;
        };

        let update_id = &accepted.protocol_instance_id;
        let missed: Vec<_> = before_update[update_id].difference(&seen).collect();
        ensure(missed.is_empty(), Invariant::FreshUpdates, || {
            format!(
                "update {update_id} in event {} has overtaken the acknowledged signals {missed:?}",
                event.event_id
            )
        });
    }
}
