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
const POLL_WITHIN: Duration = Duration::from_secs(60);

/// Only a server that stops ends a long poll sooner without an event.
const HELD_AT_LEAST: Duration = Duration::from_secs(1);
/// A client hears of a run's end when the journal has it, or after so many milliseconds.
const RECORDED_WITHIN_MS: usize = 500;

impl<R: Runtime> Chaos<R> {
    /// Notes a run. One that is new is recorded from now on.
    pub(crate) fn begin_run(self: &Arc<Self>, namespace: &str, start: &Start<'_>, next: &Next) {
        let workflow = self
            .state()
            .workflows
            .begin(namespace, start, &self.plan.profile.mask);
        let (Some(workflow), Some(journal)) = (workflow, self.journal.clone()) else {
            return;
        };
        let (workflow_id, run_id) = (start.workflow_id.to_owned(), start.run_id.to_owned());
        let execution = WorkflowExecution {
            workflow_id: workflow_id.clone(),
            run_id: run_id.clone(),
        };
        self.state().workflows.recording.insert(run_id.clone());
        let (workflow_type, input) = (start.workflow_type.into(), json_of(start.input));
        journal.note(&Note::Run {
            workflow,
            workflow_type,
            workflow_id,
            run_id,
            input,
        });
        R::spawn_supervised(
            "history recorder",
            Arc::clone(self).record(
                journal,
                namespace.into(),
                execution,
                next.with_timeout(POLL_WITHIN),
            ),
        );
    }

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
        let mut asked = R::Instant::now();
        // An error means that the run was deleted.
        while let Ok(mut page) = next
            .call::<GetWorkflowExecutionHistoryResponse>(METHOD, &request)
            .await
        {
            self.show_suggestions(page.history.as_mut());
            let events = page.history.unwrap_or_default().events;
            let has_stopped = events.is_empty() && asked.elapsed() < HELD_AT_LEAST;
            journal.events(&run_id, events);
            if page.next_page_token.is_empty() || has_stopped {
                break;
            }
            asked = R::Instant::now();
            request.next_page_token = page.next_page_token;
        }
        self.state().workflows.recording.remove(&run_id);
    }

    /// A test may end its server as soon as it has a result.
    pub(crate) async fn read_history(
        &self,
        request: GetWorkflowExecutionHistoryRequest,
        next: &Next,
    ) -> Result<GetWorkflowExecutionHistoryResponse, Status> {
        let run_id = self.run_of(&request.namespace, request.execution.as_ref());
        let mut page: GetWorkflowExecutionHistoryResponse = next.call(METHOD, &request).await?;
        self.show_suggestions(page.history.as_mut());
        if page
            .history
            .as_ref()
            .and_then(|history| history.events.last())
            .is_some_and(ends_run)
        {
            for _ in 0..RECORDED_WITHIN_MS {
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
        .is_some_and(|it| mainstay_engine::ends_run(&it))
}
