//! Copies the history of each run into the journal while it grows.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, GetWorkflowExecutionHistoryResponse,
};
use mainstay_frontend::interceptor::Next;
use mainstay_runtime::{Instant, Runtime};
use prost::Message;
use tonic::Status;

use crate::journal::{Journal, Note};
use crate::names::json_of;
use crate::server::Chaos;
use crate::workflows::Start;

const METHOD: &str = "GetWorkflowExecutionHistory";
const POLL_TIMEOUT: Duration = Duration::from_secs(60);

/// Only a server that stops ends a long poll sooner without an event.
const HELD_AT_LEAST: Duration = Duration::from_secs(1);
/// A client hears of a run's end when the journal has it, or after so many milliseconds.
const RECORDING_TIMEOUT_MS: usize = 500;

impl<R: Runtime> Chaos<R> {
    /// Registers a run. If it is new and there is a journal, spawns the task that records its history.
    pub(crate) fn begin_run(self: &Arc<Self>, namespace: &str, start: &Start<'_>, next: &Next) {
        let workflow = self
            .state()
            .workflows
            .begin(namespace, start, &self.plan.profile.mask);
        let (Some(workflow), Some(journal)) = (workflow, self.journal.clone()) else {
            return;
        };

        let execution = WorkflowExecution {
            workflow_id: start.workflow_id.to_owned(),
            run_id: start.run_id.to_owned(),
        };
        self.state()
            .workflows
            .recording
            .insert(start.run_id.to_owned());
        journal.note(&Note::Run {
            workflow,
            workflow_type: start.workflow_type.into(),
            workflow_id: start.workflow_id.to_owned(),
            run_id: start.run_id.to_owned(),
            input: json_of(start.input),
        });

        R::spawn_supervised(
            "history recorder",
            Arc::clone(self).record(
                journal,
                namespace.into(),
                execution,
                next.with_timeout(POLL_TIMEOUT),
            ),
        );
    }

    /// Long-polls a run's history into the journal, until the run closes or is deleted, or the server stops.
    async fn record(
        self: Arc<Self>,
        journal: Arc<dyn Journal>,
        namespace: String,
        execution: WorkflowExecution,
        next: Next,
    ) {
        let run_id = execution.run_id.clone();
        let mut request = GetWorkflowExecutionHistoryRequest {
            namespace,
            execution: Some(execution),
            wait_new_event: true,
            ..Default::default()
        };

        let mut requested_at = R::Instant::now();
        // An error means that the run was deleted.
        while let Ok(mut page) = next
            .call::<GetWorkflowExecutionHistoryResponse>(METHOD, &request)
            .await
        {
            // The journal must have the history as the worker saw it, with the injected suggestions to continue as new.
            self.show_suggestions(page.history.as_mut());
            let events = page.history.unwrap_or_default().events;
            // Only a server that is stopping ends a long poll this early without an event.
            let has_stopped = events.is_empty() && requested_at.elapsed() < HELD_AT_LEAST;
            journal.events(&run_id, events);
            if page.next_page_token.is_empty() || has_stopped {
                break;
            }
            requested_at = R::Instant::now();
            request.next_page_token = page.next_page_token;
        }

        self.state().workflows.recording.remove(&run_id);
    }

    /// Handles GetWorkflowExecutionHistory. A page that ends its run is held until the journal has the whole history,
    /// for at most `RECORDING_TIMEOUT_MS`, because a test may end its server as soon as it has a result.
    pub(crate) async fn read_history(
        &self,
        request: GetWorkflowExecutionHistoryRequest,
        next: &Next,
    ) -> Result<GetWorkflowExecutionHistoryResponse, Status> {
        let run_id = self.run_of(&request.namespace, request.execution.as_ref());
        let mut page: GetWorkflowExecutionHistoryResponse = next.call(METHOD, &request).await?;
        self.show_suggestions(page.history.as_mut());

        let last_event = page
            .history
            .as_ref()
            .and_then(|history| history.events.last());
        if last_event.is_some_and(ends_run) {
            for _ in 0..RECORDING_TIMEOUT_MS {
                if !self.state().workflows.recording.contains(&run_id) {
                    break;
                }
                R::sleep(Duration::from_millis(1)).await;
            }
        }
        Ok(page)
    }
}

fn ends_run(event: &Bytes) -> bool {
    HistoryEvent::decode(event.clone())
        .ok()
        .and_then(|event| event.attributes)
        .is_some_and(|attributes| mainstay_engine::ends_run(&attributes))
}
