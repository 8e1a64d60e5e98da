//! Faults of workflow tasks, and what happens when a worker fails one by itself.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::command::v1::command::Attributes as Commanded;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    CommandType, SuggestContinueAsNewReason, WorkflowTaskFailedCause as Cause,
};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_frontend::interceptor::Next;
use mainstay_runtime::Runtime;
use prost::Message;
use tonic::Status;

use crate::activities::{DROPPED_UP_TO, HELD_FROM};
use crate::fault::Kind;
use crate::journal::{Note, is_deadlock, is_nondeterminism};
use crate::server::Chaos;
use crate::workflows::Start;

/// How many runs of a chain get `suggest`. Without a limit, a workflow that continues as new before it does
/// anything else would never end.
const SUGGESTIONS_MAX: u32 = 3;
/// The identity in the events that faults cause.
pub(crate) const IDENTITY: &str = "mainstay chaos";

/// A workflow task that a worker has.
#[derive(Clone)]
pub(crate) struct Task {
    execution: WorkflowExecution,
    /// Its place without the number, which is counted when it completes.
    label: String,
    place: String,
    timeout: Duration,
}

/// The response that makes SDKs drop a run from their cache.
fn gone() -> Status {
    Status::not_found("Workflow task not found.")
}

/// Fails a task so that another follows at once.
pub(crate) async fn reschedule(
    namespace: &str,
    task_token: Bytes,
    next: &Next,
) -> Result<(), Status> {
    let failure = RespondWorkflowTaskFailedRequest {
        task_token,
        namespace: namespace.into(),
        cause: Cause::ResetStickyTaskQueue as i32,
        identity: IDENTITY.into(),
        ..Default::default()
    };
    next.call("RespondWorkflowTaskFailed", &failure).await
}

/// Identifies an event without its run: by its id, and the seconds and nanoseconds of its time.
fn key_of(event: &HistoryEvent) -> (i64, i64, i32) {
    let time = event.event_time.unwrap_or_default();
    (event.event_id, time.seconds, time.nanos)
}

impl<R: Runtime> Chaos<R> {
    /// Handles PollWorkflowTaskQueue. A task that `early` withholds becomes an empty response.
    pub(crate) async fn poll_workflow_task(
        self: &Arc<Self>,
        request: PollWorkflowTaskQueueRequest,
        next: &Next,
    ) -> Result<PollWorkflowTaskQueueResponse, Status> {
        let mut task = next.call("PollWorkflowTaskQueue", &request).await?;
        self.hand_out(&request.namespace, &mut task, next);
        if self.withholds(&request.namespace, &task, next) {
            return Ok(Default::default());
        }
        Ok(task)
    }

    /// Prepares a workflow task for its worker: registers its run and the task, and adds the suggestions to
    /// continue as new. Call it for tasks from polls and for those that come with a response.
    pub(crate) fn hand_out(
        self: &Arc<Self>,
        namespace: &str,
        task: &mut PollWorkflowTaskQueueResponse,
        next: &Next,
    ) {
        let Some(execution) = task.workflow_execution.clone() else {
            return;
        };
        let encoded = task.history.iter().flat_map(|history| &history.events);
        let events: Vec<_> = encoded
            .filter_map(|event| HistoryEvent::decode(event.clone()).ok())
            .collect();

        if let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) =
            events.first().and_then(|event| event.attributes.as_ref())
        {
            let workflow_type = task.workflow_type.as_ref().map_or("", |kind| &kind.name);
            let start = Start {
                workflow_type,
                workflow_id: &execution.workflow_id,
                run_id: &execution.run_id,
                input: started.input.as_ref(),
                event: Some(started),
            };
            self.begin_run(namespace, &start, next);
        }

        if task.query.is_none()
            && let Some(place) = self.note_task(task, execution.clone(), &events)
        {
            let fails_on_purpose = task
                .workflow_type
                .as_ref()
                .is_some_and(|kind| self.plan.may_fail.contains(&kind.name));
            // SDKs report only the failure of a first attempt, and the fault `redo` may have used that up by failing
            // the task. So the worker is told that this is the first attempt.
            if self.plan.has_faults() || !fails_on_purpose {
                task.attempt = 1;
            }

            let is_first_task = task.previous_started_event_id <= 0;
            if !is_first_task
                && let Some(last) = events.last()
                && last.event_id == task.started_event_id
            {
                self.suggest(&execution.run_id, &place, last);
            }
        }
        self.show_suggestions(task.history.as_mut());
    }

    /// Remembers a task until its worker responds. Returns its place, the name by which faults refer to it, such as
    /// `task after timer #2`. `None` if its run is unknown.
    fn note_task(
        &self,
        task: &PollWorkflowTaskQueueResponse,
        execution: WorkflowExecution,
        events: &[HistoryEvent],
    ) -> Option<String> {
        let mut state = self.state();
        let (chain, run) = state.workflows.get(&execution.run_id)?;
        run.task = task.started_event_id;

        let first_new =
            events.partition_point(|event| event.event_id <= task.previous_started_event_id);
        let cause = match run.cause(&events[first_new..]) {
            Some(cause) => cause,
            None if task.messages.is_empty() => "event".into(),
            None => "update".into(),
        };
        let label = format!("task after {cause}");
        let place = chain.counts.peek(&label);
        let timeout = run.task_timeout;
        // A cause such as `activity Pay #1` has a number already, and mostly leads to one task. That gets no second
        // number.
        let place = if label.contains('#') && place.ends_with(" #1") {
            label.clone()
        } else {
            place
        };

        state.tasks.insert(
            task.task_token.clone(),
            Task {
                execution,
                label,
                place: place.clone(),
                timeout,
            },
        );
        Some(place)
    }

    /// Decides whether the Started event of a task suggests continue-as-new, by the fault `suggest`. Once suggested, it
    /// stays so for the rest of the run, as when a history has grown. At most `SUGGESTIONS_MAX` runs of a workflow get
    /// it. The event is only remembered here, and `show_suggestions` changes it.
    fn suggest(&self, run_id: &str, place: &str, started: &HistoryEvent) {
        let current = self
            .state()
            .workflows
            .get(run_id)
            .map(|(chain, run)| (run.is_suggested, chain.suggestions));
        let Some((was_suggested, count)) = current else {
            return;
        };
        if !was_suggested
            && (count >= SUGGESTIONS_MAX || self.strike(Kind::Suggest, run_id, place).is_none())
        {
            return;
        }

        let mut state = self.state();
        state.suggested.insert(key_of(started));
        if let Some((chain, run)) = state.workflows.get(run_id) {
            run.is_suggested = true;
            chain.suggestions = count + u32::from(!was_suggested);
        }
    }

    /// Adds the suggestions to continue as new to a history. The stored events have none, so every history
    /// that leaves the server must pass here.
    pub(crate) fn show_suggestions(&self, history: Option<&mut RawHistory>) {
        let state = self.state();
        let Some(history) = history else {
            return;
        };
        if state.suggested.is_empty() {
            return;
        }

        for encoded in &mut history.events {
            let Ok(mut event) = HistoryEvent::decode(encoded.clone()) else {
                continue;
            };
            if state.suggested.contains(&key_of(&event))
                && let Some(Attributes::WorkflowTaskStartedEventAttributes(started)) =
                    &mut event.attributes
            {
                started.suggest_continue_as_new = true;
                started.suggest_continue_as_new_reasons =
                    vec![SuggestContinueAsNewReason::TooManyHistoryEvents as i32];
                *encoded = event.encode_to_vec().into();
            }
        }
    }

    /// Handles RespondWorkflowTaskCompleted. A completion that is sent in pages gets no faults.
    pub(crate) async fn complete_task(
        self: &Arc<Self>,
        mut request: RespondWorkflowTaskCompletedRequest,
        next: &Next,
    ) -> Result<RespondWorkflowTaskCompletedResponse, Status> {
        // An activity gets its faults at its poll, so none may be started eagerly.
        if self.plan.has_faults() {
            for command in &mut request.commands {
                if let Some(Commanded::ScheduleActivityTaskCommandAttributes(a)) =
                    &mut command.attributes
                {
                    a.request_eager_execution = false;
                }
            }
        }

        let is_page = request.intermediate_page || request.page_number > 0;
        let task = self
            .state()
            .tasks
            .remove(&request.task_token)
            .filter(|_| !is_page);
        let mut response = match task {
            Some(task) => self.complete_with_faults(&task, &mut request, next).await?,
            None => next.call("RespondWorkflowTaskCompleted", &request).await?,
        };

        if let Some(next_task) = &mut response.workflow_task {
            self.hand_out(&request.namespace, next_task, next);
        }
        Ok(response)
    }

    /// Completes a workflow task, and injects faults. `redo` fails the task instead, and `timeout` drops the
    /// completion. `late` delays it, as does `race` if it ends the run. `forget` applies it but answers NOT_FOUND, so
    /// that the worker evicts the run from its cache and replays the history.
    async fn complete_with_faults(
        &self,
        task: &Task,
        request: &mut RespondWorkflowTaskCompletedRequest,
        next: &Next,
    ) -> Result<RespondWorkflowTaskCompletedResponse, Status> {
        // `strike` returns the fault's delay if the plan injects that fault here, and otherwise `None`.
        let strike = |kind| self.strike(kind, &task.execution.run_id, &task.place);
        let ends_run = request.commands.iter().any(|command| {
            use CommandType as C;
            let ends = [
                C::CompleteWorkflowExecution,
                C::FailWorkflowExecution,
                C::CancelWorkflowExecution,
                C::ContinueAsNewWorkflowExecution,
            ];
            ends.contains(&command.command_type())
        });
        // A worker forces a new task while a local activity runs. After each eviction that activity would begin anew.
        let may_evict = !request.force_create_new_workflow_task;
        // After two failed tasks in a row the server refuses queries, and the fault `early` may have failed one
        // already.
        let may_fail = may_evict
            && self
                .state()
                .workflows
                .get(&task.execution.run_id)
                .is_none_or(|(_, run)| !run.is_withheld);

        if may_fail && strike(Kind::Redo).is_some() {
            reschedule(&request.namespace, request.task_token.clone(), next).await?;
            return Err(gone());
        }
        // A dropped completion times out in real time, so the timeout must be short. For a delay it must be long.
        if may_fail && task.timeout <= DROPPED_UP_TO && strike(Kind::Timeout).is_some() {
            return Err(gone());
        }
        if task.timeout >= HELD_FROM
            && let Some(delay) = strike(if ends_run { Kind::Race } else { Kind::Late })
        {
            R::sleep(delay).await;
        }
        if may_evict && !ends_run && strike(Kind::Forget).is_some() {
            request.sticky_attributes = None;
            request.return_new_workflow_task = false;
            self.complete(task, request, next).await?;
            return Err(gone());
        }
        self.complete(task, request, next).await
    }

    /// Forwards a completion, and gives its task, activities and children the numbers by which faults refer to them.
    /// They are counted before the call, since the next task may be given out before it returns. If the server refuses
    /// the completion, the counts are restored.
    async fn complete(
        &self,
        task: &Task,
        request: &RespondWorkflowTaskCompletedRequest,
        next: &Next,
    ) -> Result<RespondWorkflowTaskCompletedResponse, Status> {
        let counts_before =
            self.state()
                .workflows
                .get(&task.execution.run_id)
                .map(|(chain, run)| {
                    let before = chain.counts.clone();
                    chain.counts.count(&task.label);
                    run.name_items(chain, &request.commands);
                    run.failures = 0;
                    run.is_withheld = false;
                    before
                });

        let response = next.call("RespondWorkflowTaskCompleted", request).await;
        let mut state = self.state();
        if response.is_err()
            && let Some(counts) = counts_before
            && let Some((chain, _)) = state.workflows.get(&task.execution.run_id)
        {
            chain.counts = counts;
        }
        response
    }

    /// Handles RespondWorkflowTaskFailed, and terminates a run that cannot go on.
    pub(crate) async fn fail_task(
        &self,
        request: RespondWorkflowTaskFailedRequest,
        next: &Next,
    ) -> Result<(), Status> {
        let task = self.state().tasks.remove(&request.task_token);
        // Workers use this cause to ask for the whole history, so it is no real failure.
        let task = task.filter(|_| request.cause() != Cause::ResetStickyTaskQueue);
        let reason = task
            .as_ref()
            .and_then(|task| self.note_failure(task, &request));

        next.call::<()>("RespondWorkflowTaskFailed", &request)
            .await?;

        if let (Some(task), Some(reason)) = (task, reason) {
            let end = TerminateWorkflowExecutionRequest {
                namespace: request.namespace,
                workflow_execution: Some(task.execution),
                reason,
                identity: IDENTITY.into(),
                ..Default::default()
            };
            let _may_have_closed = next.call::<()>("TerminateWorkflowExecution", &end).await;
        }
        Ok(())
    }

    /// Records that a worker has failed a task. Returns the reason to terminate the run, if there is a journal
    /// and the code is non-deterministic or has failed twice in a row. Unknown runs are ignored, and so are the types
    /// of workflows that fail on purpose.
    fn note_failure(
        &self,
        task: &Task,
        request: &RespondWorkflowTaskFailedRequest,
    ) -> Option<String> {
        let mut state = self.state();
        let (chain, run) = state.workflows.get(&task.execution.run_id)?;
        if self.plan.may_fail.contains(&chain.workflow_type) {
            return None;
        }

        let causes =
            std::iter::successors(request.failure.as_ref(), |failure| failure.cause.as_deref());
        let message = causes
            .map(|failure| failure.message.as_str())
            .collect::<Vec<_>>()
            .join(": ");
        let is_nondeterminism =
            request.cause() == Cause::NonDeterministicError || is_nondeterminism(&message);
        run.failures += 1;
        let is_stuck = self.journal.is_some() && (is_nondeterminism || run.failures > 1);
        tracing::warn!(component = "chaos", "wf-id" = ?task.execution.workflow_id, error = ?message, "a worker failed a workflow task");

        // A busy machine sets off the SDK's deadlock detector too. A real deadlock fails the next attempt as well.
        if run.failures == 1 && is_deadlock(&message) {
            return None;
        }
        self.note(&Note::TaskFailed {
            workflow: chain.name.clone(),
            message: message.clone(),
            is_nondeterminism,
        });
        if is_stuck { Some(message) } else { None }
    }
}
