//! The fault `early`: a signal reaches a workflow before its code has begun, as when no worker was free.

use std::sync::Arc;
use std::time::Duration;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::workflowservice::v1::PollWorkflowTaskQueueResponse;
use mainstay_frontend::interceptor::Next;
use mainstay_runtime::{Instant, Runtime};
use prost::Message;

use crate::activities::{HELD_FROM, limit};
use crate::fault::Kind;
use crate::server::Chaos;
use crate::workflow_tasks::reschedule;

/// The longest time that a task is withheld: a test may wait for an effect of the first task before it
/// signals.
const WITHHELD_MAX: Duration = Duration::from_millis(1_500);
/// The task of a run with a shorter timeout is not withheld, or the run might time out.
const RUN_TIMEOUT_MIN: Duration = Duration::from_secs(10);
const LOOK_EVERY: Duration = Duration::from_millis(20);

impl<R: Runtime> Chaos<R> {
    /// Decides whether the fault `early` strikes a task, so that a signal arrives before the workflow's code has begun.
    /// Returns true if the caller must keep the task from its worker.
    ///
    /// The task has started, so only the one that replaces it can have the signal. A spawned task waits for
    /// the signal, for at most `WITHHELD_MAX`, and then fails this one.
    pub(crate) fn withholds(
        self: &Arc<Self>,
        namespace: &str,
        task: &PollWorkflowTaskQueueResponse,
        next: &Next,
    ) -> bool {
        let run_id = task.workflow_execution.clone().unwrap_or_default().run_id;
        // `profile.unsignalled` has the workflows that got no signal in earlier runs of the tests, so waiting for one
        // would only cost time.
        let expects_signal = self
            .state()
            .workflows
            .get(&run_id)
            .is_some_and(|(chain, _)| !self.plan.profile.unsignalled.contains(&chain.name));
        if !expects_signal
            || !can_wait(task)
            || self.strike(Kind::Early, &run_id, "start").is_none()
        {
            return false;
        }

        let chaos = Arc::clone(self);
        let namespace = namespace.to_owned();
        let token = task.task_token.clone();
        let next = next.with_timeout(HELD_FROM);
        self.state().tasks.remove(&token);
        if let Some((_, run)) = self.state().workflows.get(&run_id) {
            run.is_withheld = true;
        }

        R::spawn_supervised("withheld task", async move {
            let started_at = R::Instant::now();
            // The run counts as called once it has got a signal, an update or a query. Each of them ends the wait.
            let is_called = || {
                chaos
                    .state()
                    .workflows
                    .get(&run_id)
                    .is_none_or(|(_, run)| run.is_called)
            };
            while started_at.elapsed() < WITHHELD_MAX && !is_called() {
                R::sleep(LOOK_EVERY).await;
            }
            let _times_out_otherwise = reschedule(&namespace, token, &next).await;
        });
        true
    }

    /// Records that a run has got a signal, an update or a query, which ends the withholding of its task.
    /// The callers of the last two wait for that task.
    pub(crate) fn note_call(&self, namespace: &str, execution: Option<&WorkflowExecution>) {
        let run_id = self.run_of(namespace, execution);
        if let Some((_, run)) = self.state().workflows.get(&run_id) {
            run.is_called = true;
        }
    }
}

/// Whether a task can be withheld: it is the first one of its run, carries no query or update, and the
/// timeouts leave time for it.
fn can_wait(task: &PollWorkflowTaskQueueResponse) -> bool {
    let Some([first, _scheduled, _started]) =
        task.history.as_ref().map(|history| &history.events[..])
    else {
        return false;
    };
    let first = HistoryEvent::decode(first.clone()).unwrap_or_default();
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = first.attributes
    else {
        return false;
    };

    task.query.is_none()
        && task.messages.is_empty()
        && limit(started.workflow_task_timeout) >= HELD_FROM
        && limit(started.workflow_run_timeout) >= RUN_TIMEOUT_MIN
}
