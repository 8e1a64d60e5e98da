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

/// The events of one run, from its start. The id of an event is its position, counted from 1.
#[derive(Clone, Debug)]
pub struct History {
    events: Vec<HistoryEvent>,
    /// The events as they were received, including the fields that this release does not know.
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
    /// The last event of its commands, or `completed` if it has none.
    pub last: usize,
}

impl History {
    /// Decodes a history. It ends before the first event without an id, which the server has buffered and not written yet.
    ///
    /// # Errors
    /// If an event cannot be decoded, the ids do not count up from 1, or the first event is not a workflow's start.
    pub fn new(mut encoded: Vec<Bytes>) -> Result<Self, Status> {
        let mut events = Vec::new();
        for (event, id) in encoded.iter().zip(1..) {
            let event = HistoryEvent::decode(event.clone()).map_err(|error| {
                Status::invalid_argument(format!("event {id} cannot be read: {error}"))
            })?;

            let event_id = event.event_id;
            if event_id == 0 {
                break;
            }
            if event_id != id {
                return Err(Status::invalid_argument(format!(
                    "the history has event {event_id} where {id} should be"
                )));
            }
            events.push(event);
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
    /// If the server fails a call, or returns an invalid history.
    pub async fn read(
        server: &Channel,
        namespace: &str,
        execution: &WorkflowExecution,
    ) -> Result<Self, Status> {
        let mut request = GetWorkflowExecutionHistoryRequest {
            namespace: namespace.to_owned(),
            execution: Some(execution.clone()),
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

    /// The decoded events. There is at least one.
    #[must_use]
    pub fn events(&self) -> &[HistoryEvent] {
        &self.events
    }

    /// The events as they were received, including the fields that this release does not know.
    #[must_use]
    pub fn encoded(&self) -> &[Bytes] {
        &self.encoded
    }

    /// The attributes of the first event.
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

    /// The run's id according to its events: the new run id of the last reset, or else the original run id.
    #[must_use]
    pub fn run_id(&self) -> &str {
        let run_id_of_reset = self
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
        run_id_of_reset.unwrap_or(&self.started.original_execution_run_id)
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

    /// The workflow tasks that a worker completed, in the order of the history.
    #[must_use]
    pub fn completed_tasks(&self) -> Vec<CompletedTask> {
        let task = |(event, completed): (&HistoryEvent, usize)| {
            let Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) = &event.attributes
            else {
                return None;
            };

            let command_events = (completed + 1..)
                .take_while(|id| Self::is_of_command(self.kind(*id)))
                .count();
            let started = usize::try_from(a.started_event_id)
                .unwrap_or(0)
                .min(completed - 1);
            Some(CompletedTask {
                started,
                completed,
                last: completed + command_events,
            })
        };
        self.events.iter().zip(1..).filter_map(task).collect()
    }

    /// Whether the commands and messages of a workflow task produce events of this type, which directly follow its
    /// WorkflowTaskCompleted event.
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
