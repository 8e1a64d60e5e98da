//! Hundreds of long polls through one node. Those for a workflow's close event get it when the workflow is terminated,
//! and not before; those of an empty task queue get nothing.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{join_all, join3};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, HistoryEventFilterType};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, trace};

use crate::client::namespace::{Namespace, back_off, once, succeed};
use crate::client::{POLL_TIMEOUT, decode};
use crate::coverage;
use crate::violation::{Invariant, ensure};

/// The server refuses a poll with a shorter deadline.
const SHORTEST_POLL: Duration = Duration::from_secs(2);

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Waiters {
    /// Workflows that are waited for.
    pub workflows: usize,
    /// Long polls for their close events.
    pub history_polls: usize,
    /// Long polls of empty task queues.
    pub task_polls: usize,
    /// How long they wait. The server ends a long poll for history after 20 seconds, with a token.
    pub held_for: Duration,
}

impl Waiters {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let polls = 150 + prng.below(151);
        let task_polls = prng.below(polls / 2);
        Self {
            workflows: 1 + prng.below(8) as usize,
            history_polls: (polls - task_polls) as usize,
            task_polls: task_polls as usize,
            held_for: Duration::from_millis(15_000 + prng.below(10_001)),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let requests =
            (0..self.workflows).map(|number| namespace.start_request(&format!("awaited-{number}")));
        let runs = join_all(requests.map(|request| namespace.start(request))).await;
        // One connection, so all polls are at one node, and move to the next one together.
        let shared = namespace.reconnected();
        let (until, is_closing) = (trace::now() + self.held_for, AtomicBool::new(false));
        let histories = (0..self.history_polls)
            .map(|number| await_close(&shared, &runs[number % runs.len()], &is_closing));
        let tasks = (0..self.task_polls).map(|number| poll_in_vain(&shared, number, until));
        let closing = async {
            SimRuntime::sleep(self.held_for).await;
            is_closing.store(true, Ordering::Relaxed);
            join_all(runs.iter().map(|run| namespace.terminate(run))).await;
        };
        join3(join_all(histories), join_all(tasks), closing).await;
    }
}

/// Follows the tokens as an SDK does that waits for a result.
async fn await_close(namespace: &Namespace, run: &WorkflowExecution, is_closing: &AtomicBool) {
    let mut request = api::GetWorkflowExecutionHistoryRequest {
        namespace: namespace.name.into(),
        execution: Some(run.clone()),
        wait_new_event: true,
        history_event_filter_type: HistoryEventFilterType::CloseEvent as i32,
        ..Default::default()
    };
    loop {
        coverage::met("await-close-event");
        let page = succeed!(
            namespace,
            stub.get_workflow_execution_history,
            request.clone(),
            POLL_TIMEOUT
        );
        let events: Vec<EventType> = decode(page.history.as_ref())
            .iter()
            .map(|event| event.event_type())
            .collect();
        if events.is_empty() && !page.next_page_token.is_empty() {
            request.next_page_token = page.next_page_token;
            continue;
        }
        let is_closing = is_closing.load(Ordering::Relaxed);
        ensure(
            is_closing && events == [EventType::WorkflowExecutionTerminated],
            Invariant::WaitersSeeTheClose,
            || {
                format!(
                    "a wait for {run:?} ended with {events:?}; its termination was requested: {is_closing}"
                )
            },
        );
        return;
    }
}

async fn poll_in_vain(namespace: &Namespace, number: usize, until: Duration) {
    let (queue, mut failures) = (format!("empty-{}", number % 4), 0);
    while let Some(left) = until
        .checked_sub(trace::now())
        .filter(|left| *left > SHORTEST_POLL)
    {
        coverage::met("poll-empty-queue");
        match once!(
            namespace,
            stub.poll_workflow_task_queue,
            namespace.poll_request(&queue),
            left
        ) {
            Ok(task) => ensure(
                task.task_token.is_empty(),
                Invariant::TasksStayInTheirQueue,
                || {
                    format!(
                        "{queue} of {} has a task of {:?}",
                        namespace.name, task.workflow_execution
                    )
                },
            ),
            Err(status) if namespace.may_retry("poll_workflow_task_queue", &status) => {
                back_off(&mut failures).await
            }
            Err(status) => namespace.refused("poll_workflow_task_queue", &status),
        }
    }
}
