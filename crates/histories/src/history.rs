//! One run's events, and the workflow tasks among them.

use bytes::Bytes;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType as E, WorkflowTaskFailedCause};
use mainstay_api::temporal::history::v1::{
    HistoryEvent, WorkflowExecutionStartedEventAttributes, history_event::Attributes,
};
use mainstay_api::temporal::workflowservice::v1::GetWorkflowExecutionHistoryRequest;
use mainstay_base::Timestamp;
use prost::Message;
use tonic::Status;

use crate::Channel;

/// A run's events from the first on, each with its position as its id.
#[derive(Clone, Debug)]
pub struct History {
    events: Vec<HistoryEvent>,
    /// As they came, with the fields that this release does not know.
    encoded: Vec<Bytes>,
    started: WorkflowExecutionStartedEventAttributes,
}

/// A workflow task that a worker completed, by event ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompletedTask {
    /// Its WorkflowTaskStarted event.
    pub started: usize,
    /// Its WorkflowTaskCompleted event. The events of its commands follow.
    pub completed: usize,
    /// The last of those, or the same as `completed`.
    pub last: usize,
}

impl History {
    /// Takes encoded events. Those without an id at the end had not been written yet, and are left out.
    ///
    /// # Errors
    /// If they are not a history from its start on.
    pub fn new(mut encoded: Vec<Bytes>) -> Result<Self, Status> {
        let mut events = Vec::new();
        for (event, id) in encoded.iter().zip(1..) {
            let event = HistoryEvent::decode(event.clone());
            match event.map_err(|error| {
                Status::invalid_argument(format!("event {id} cannot be read: {error}"))
            })? {
                event if event.event_id == id => events.push(event),
                event if event.event_id == 0 => break,
                HistoryEvent { event_id, .. } => {
                    return Err(Status::invalid_argument(format!(
                        "the history has event {event_id} where {id} should be"
                    )));
                }
            }
        }
        encoded.truncate(events.len());
        match events.first().and_then(|first| first.attributes.clone()) {
            Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => Ok(Self {
                events,
                encoded,
                started,
            }),
            _ => Err(Status::invalid_argument(
                "the history does not begin with a workflow's start",
            )),
        }
    }

    /// Reads a run's history. An empty run id means the current run.
    ///
    /// # Errors
    /// The server's refusal.
    pub async fn read(
        server: &Channel,
        namespace: &str,
        execution: &WorkflowExecution,
    ) -> Result<Self, Status> {
        let (namespace, execution) = (namespace.to_owned(), Some(execution.clone()));
        let mut request = GetWorkflowExecutionHistoryRequest {
            namespace,
            execution,
            ..Default::default()
        };
        let mut events = Vec::new();
        loop {
            let page = server
                .workflows()
                .get_workflow_execution_history(request.clone())
                .await?
                .into_inner();
            events.extend(page.history.unwrap_or_default().events);
            if page.next_page_token.is_empty() {
                return Self::new(events);
            }
            request.next_page_token = page.next_page_token;
        }
    }

    /// Never empty.
    #[must_use]
    pub fn events(&self) -> &[HistoryEvent] {
        &self.events
    }

    /// The same as they came.
    #[must_use]
    pub fn encoded(&self) -> &[Bytes] {
        &self.encoded
    }

    /// The first event.
    #[must_use]
    pub fn started(&self) -> &WorkflowExecutionStartedEventAttributes {
        &self.started
    }

    /// The name of the workflow's type.
    #[must_use]
    pub fn workflow_type(&self) -> &str {
        self.started
            .workflow_type
            .as_ref()
            .map_or("", |kind| &kind.name)
    }

    /// The run's id, as far as events tell it.
    #[must_use]
    pub fn run_id(&self) -> &str {
        let of_reset = self
            .events
            .iter()
            .rev()
            .find_map(|event| match &event.attributes {
                Some(Attributes::WorkflowTaskFailedEventAttributes(a))
                    if a.cause() == WorkflowTaskFailedCause::ResetWorkflow =>
                {
                    Some(&a.new_run_id)
                }
                _ => None,
            });
        of_reset.unwrap_or(&self.started.original_execution_run_id)
    }

    /// The type of an event; unspecified if there is none with this id.
    #[must_use]
    pub fn kind(&self, id: usize) -> E {
        id.checked_sub(1)
            .and_then(|at| self.events.get(at))
            .map(HistoryEvent::event_type)
            .unwrap_or_default()
    }

    /// The time of an event in nanoseconds; 0 if there is none.
    #[must_use]
    pub fn time_ns(&self, id: usize) -> i64 {
        let time = id
            .checked_sub(1)
            .and_then(|at| self.events.get(at)?.event_time)
            .unwrap_or_default();
        Timestamp::from_parts(time.seconds, time.nanos).as_nanos()
    }

    /// Whether a run ends with this event.
    #[must_use]
    pub fn ends_run(&self, id: usize) -> bool {
        is_closing_command(self.kind(id))
            || matches!(
                self.kind(id),
                E::WorkflowExecutionTerminated | E::WorkflowExecutionTimedOut
            )
    }

    /// In their order.
    #[must_use]
    pub fn completed_tasks(&self) -> Vec<CompletedTask> {
        let task = |(event, completed): (&HistoryEvent, usize)| {
            let Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) = &event.attributes
            else {
                return None;
            };
            let commands = (completed + 1..)
                .take_while(|id| Self::is_of_command(self.kind(*id)))
                .count();
            let started = usize::try_from(a.started_event_id)
                .unwrap_or(0)
                .min(completed - 1);
            Some(CompletedTask {
                started,
                completed,
                last: completed + commands,
            })
        };
        self.events.iter().zip(1..).filter_map(task).collect()
    }

    /// Whether commands and messages of a workflow task write events of this type, right behind its WorkflowTaskCompleted event.
    #[must_use]
    pub fn is_of_command(kind: E) -> bool {
        is_closing_command(kind)
            || matches!(
                kind,
                E::ActivityTaskScheduled
                    | E::ActivityTaskCancelRequested
                    | E::TimerStarted
                    | E::TimerCanceled
                    | E::MarkerRecorded
                    | E::StartChildWorkflowExecutionInitiated
                    | E::SignalExternalWorkflowExecutionInitiated
                    | E::RequestCancelExternalWorkflowExecutionInitiated
                    | E::UpsertWorkflowSearchAttributes
                    | E::WorkflowPropertiesModified
                    | E::WorkflowExecutionUpdateAccepted
                    | E::WorkflowExecutionUpdateRejected
                    | E::WorkflowExecutionUpdateCompleted
                    | E::NexusOperationScheduled
                    | E::NexusOperationCancelRequested
            )
    }
}

/// Whether this event is that of a command which closes the run.
#[must_use]
pub fn is_closing_command(kind: E) -> bool {
    matches!(
        kind,
        E::WorkflowExecutionCompleted
            | E::WorkflowExecutionFailed
            | E::WorkflowExecutionCanceled
            | E::WorkflowExecutionContinuedAsNew
    )
}
