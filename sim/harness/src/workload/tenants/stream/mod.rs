//! A stream as the SDKs build it: writers send signals, and readers long-poll by updates. The workflow keeps the log of
//! all items, and carries it over whenever it continues as new.
//!
//! Every reader must get every item once and in order, and no error that SDKs do not retry. Readers must not keep the
//! workflow from continuing as new. In the end comes an update that makes each of its tasks fail, which must not block
//! the workflow for ever.

mod worker;

use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    EventType, UpdateWorkflowExecutionLifecycleStage as Stage, WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::update::v1::outcome::Value;
use mainstay_api::temporal::update::v1::{Input, Meta, Request, WaitPolicy};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Limits, Prng};
use mainstay_runtime::{AsyncRuntime, select2};
use mainstay_sim_runtime::{SimRuntime, draw};
use tonic::Code;

use crate::client::namespace::{Namespace, once, pick, retry, succeed};
use crate::conventions::{payloads, text};
use crate::coverage;
use crate::violation::{Invariant, ensure, violated};

const WORKFLOW_ID: &str = "stream";
/// A task that a fault has swallowed is soon tried again.
const TASK_TIMEOUT: Duration = Duration::from_secs(3);
/// With a second poller, a task is started while the response to the last completion is still on its way.
const POLLERS: usize = 2;

/// The update with which a reader asks for the items from an offset on.
const POLL: &str = "poll";
/// The failure with which a run that continues as new rejects a poll. The reader polls again.
const DRAINING: &str = "draining";
/// The updates whose handlers make a task fail: by a bad command, and by a crash that the worker reports.
const BAD_COMMAND: &str = "bad-command";
const CRASH: &str = "crash";
/// How long the caller of such an update waits.
const POISON_TIMEOUT: Duration = Duration::from_secs(1);
/// The signal that completes the workflow. The name of any other signal is an item.
const END: &str = "end";

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Stream {
    /// Often more than the default limit of updates in flight.
    pub readers: u32,
    /// Each sends its items one after the other.
    pub writers: u32,
    /// How many items each writer sends.
    pub items: u32,
    /// A run continues as new when it has got so many items.
    pub items_per_run: u32,
}

impl Stream {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        Self {
            readers: 2 + prng.below(14) as u32,
            writers: 2 + prng.below(3) as u32,
            items: 6 + prng.below(8) as u32,
            items_per_run: 3 + prng.below(8) as u32,
        }
    }

    /// The limits that its namespace needs. A reader has one update in flight, and a late copy of an earlier one may join it.
    pub(super) fn limits(&self) -> Limits {
        let mut limits = Limits::default();
        limits.run.updates_in_flight = 2 * self.readers;
        limits
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let request = api::StartWorkflowExecutionRequest {
            workflow_task_timeout: TASK_TIMEOUT.try_into().ok(),
            ..namespace.start_request(WORKFLOW_ID)
        };
        let first_run = namespace.start(request).await;
        let nodes = Nodes(
            (0..namespace.machines())
                .map(|node| namespace.at_node(node))
                .collect(),
        );

        let pollers = join_all((0..POLLERS).map(|_| worker::work(&nodes, self.items_per_run)));
        let clients = async {
            let readers = join_all((0..self.readers).map(|reader| self.read(&nodes, reader)));
            let writers = join_all((0..self.writers).map(|writer| self.write(&nodes, writer)));
            let (logs, _) = join(readers, writers).await;
            self.check_logs(&logs);

            send_poison(nodes.any()).await;
            end(nodes.any()).await;
        };
        select2(Box::pin(clients), pollers).await;

        check_chain(namespace, first_run).await;
    }

    async fn write(&self, nodes: &Nodes, writer: u32) {
        for number in 0..self.items {
            SimRuntime::sleep(Duration::from_millis(draw(0..500))).await;

            coverage::met("signal");
            let namespace = nodes.any();
            let request = namespace.signal_request(&current_run(), &item(writer, number));
            succeed!(namespace, stub.signal_workflow_execution, request);
        }
    }

    /// Polls until it has as many items as the writers send, and returns them.
    async fn read(&self, nodes: &Nodes, reader: u32) -> Vec<String> {
        let mut log = Vec::new();
        let mut polls = 0;
        while log.len() < (self.writers * self.items) as usize {
            SimRuntime::sleep(Duration::from_millis(draw(0..300))).await;

            polls += 1;
            let update_id = format!("reader-{reader}-poll-{polls}");
            match poll(nodes, &update_id, log.len()).await {
                Value::Success(items) => log.extend(items_in(&text(Some(&items)))),
                Value::Failure(failure) if failure.message == DRAINING => {}
                Value::Failure(failure) => violated(
                    Invariant::UpdatesAreKept,
                    format!("{update_id} has failed: {}", failure.message),
                ),
            }
        }
        log
    }

    /// All readers have the same log, and it has each writer's items once and in order.
    fn check_logs(&self, logs: &[Vec<String>]) {
        for (reader, log) in logs.iter().enumerate() {
            ensure(*log == logs[0], Invariant::UpdatesAreKept, || {
                format!("reader {reader} has {log:?}, and reader 0 {:?}", logs[0])
            });
        }

        for writer in 0..self.writers {
            let sent: Vec<String> = (0..self.items).map(|number| item(writer, number)).collect();
            let received = logs[0].iter().filter(|item| sent.contains(item));
            ensure(received.eq(&sent), Invariant::UpdatesAreKept, || {
                format!("writer {writer} sent {sent:?}; readers got {:?}", logs[0])
            });
        }
    }
}

/// A connection to each node.
struct Nodes(Vec<Namespace>);

impl Nodes {
    fn any(&self) -> &Namespace {
        &self.0[draw(0..self.0.len() as u64) as usize]
    }
}

fn item(writer: u32, number: u32) -> String {
    format!("{writer}.{number}")
}

/// The items in the result of a poll, or in the input of a run.
fn items_in(joined: &str) -> Vec<String> {
    joined.split_whitespace().map(String::from).collect()
}

fn current_run() -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: WORKFLOW_ID.into(),
        run_id: String::new(),
    }
}

/// The request of an update that waits for its acceptance.
fn update_request(
    namespace: &Namespace,
    update_id: &str,
    name: &str,
    argument: &str,
) -> api::UpdateWorkflowExecutionRequest {
    api::UpdateWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        workflow_execution: Some(current_run()),
        wait_policy: Some(WaitPolicy {
            lifecycle_stage: Stage::Accepted as i32,
        }),
        request: Some(Request {
            meta: Some(Meta {
                update_id: update_id.into(),
                ..Meta::default()
            }),
            input: Some(Input {
                name: name.into(),
                args: payloads(argument),
                ..Input::default()
            }),
            ..Request::default()
        }),
        ..Default::default()
    }
}

/// One poll, as SDKs make it: the update is sent until it is accepted, and then its outcome is awaited. An error that
/// they do not retry ends the run.
async fn poll(nodes: &Nodes, update_id: &str, offset: usize) -> Value {
    coverage::met("update");
    let accepted = loop {
        let namespace = nodes.any();
        let request = update_request(namespace, update_id, POLL, &offset.to_string());
        let response = succeed!(namespace, stub.update_workflow_execution, request);
        if response.stage() >= Stage::Accepted {
            break response;
        }
    };

    let mut outcome = accepted.outcome;
    loop {
        if let Some(value) = outcome.and_then(|outcome| outcome.value) {
            return value;
        }

        let namespace = nodes.any();
        let request = api::PollWorkflowExecutionUpdateRequest {
            namespace: namespace.name.into(),
            update_ref: accepted.update_ref.clone(),
            wait_policy: Some(WaitPolicy {
                lifecycle_stage: Stage::Completed as i32,
            }),
            ..Default::default()
        };
        outcome = succeed!(namespace, stub.poll_workflow_execution_update, request).outcome;
    }
}

/// Sends an update that no task survives, and gives up on it.
async fn send_poison(namespace: &Namespace) {
    let name = pick(&[BAD_COMMAND, CRASH]);
    let request = update_request(namespace, name, name, "");
    let answer = once!(
        namespace,
        stub.update_workflow_execution,
        request,
        POISON_TIMEOUT
    );

    let stage = answer.map_or(Stage::Unspecified, |response| response.stage());
    ensure(stage < Stage::Accepted, Invariant::UpdatesAreKept, || {
        format!("no task has completed with the update {name}, and it is {stage:?}")
    });
}

/// Tells the workflow to complete, and waits until it has.
async fn end(namespace: &Namespace) {
    let request = namespace.signal_request(&current_run(), END);
    match retry!(namespace, stub.signal_workflow_execution, request) {
        // An earlier try may have ended the workflow.
        Err(status) if status.code() != Code::NotFound => {
            namespace.refused("signal_workflow_execution", &status)
        }
        _ => {}
    }

    let is_completion =
        |event: &HistoryEvent| event.event_type() == EventType::WorkflowExecutionCompleted;
    loop {
        SimRuntime::sleep(Duration::from_secs(1)).await;
        let history = namespace.history(&current_run()).await;
        if history.last().is_some_and(is_completion) {
            return;
        }
    }
}

/// In no run has a signal overtaken two attempts to close in a row: the second attempt admits none.
async fn check_chain(namespace: &Namespace, mut run: WorkflowExecution) {
    loop {
        let mut was_overtaken = false;
        let mut next_run_id = None;
        for event in namespace.history(&run).await {
            match event.attributes {
                Some(Event::WorkflowTaskFailedEventAttributes(failed)) => {
                    let is_overtaken = failed.cause() == Cause::UnhandledCommand;
                    let is_starved = was_overtaken && is_overtaken;
                    ensure(!is_starved, Invariant::EverythingCompletes, || {
                        let id = event.event_id;
                        format!("{run:?} has failed to close twice in a row, at event {id}")
                    });
                    was_overtaken = is_overtaken;
                }
                Some(
                    Event::WorkflowTaskCompletedEventAttributes(_)
                    | Event::WorkflowTaskTimedOutEventAttributes(_),
                ) => was_overtaken = false,
                Some(Event::WorkflowExecutionContinuedAsNewEventAttributes(continued)) => {
                    next_run_id = Some(continued.new_execution_run_id);
                }
                _ => {}
            }
        }

        let Some(run_id) = next_run_id else {
            return;
        };
        run.run_id = run_id;
    }
}
