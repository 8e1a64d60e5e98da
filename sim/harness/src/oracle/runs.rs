//! What the final histories say of each run: the facts that oracles compare answers with.

use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::RawHistory;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    WorkflowExecutionStatus as Status, WorkflowTaskFailedCause,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::WorkflowExecutionStartedEventAttributes as Started;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;

use crate::client::decode;

/// How a run ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fate {
    /// Its last status.
    pub status: Status,
    /// The reason that a termination gives.
    pub reason: String,
    /// The run that follows it by continue-as-new, a retry or a cron schedule.
    pub successor: Option<String>,
}

/// A run and its history.
#[derive(Clone, Debug)]
pub struct Run {
    /// Workflow and run id.
    pub execution: WorkflowExecution,
    /// The events as the server has encoded them.
    pub raw: Vec<Bytes>,
    /// The events.
    pub events: Vec<HistoryEvent>,
    /// The identity in its start request, unless it follows another run or a reset has made it.
    pub starter: Option<String>,
    /// The run that it was reset from, and the reset's reason.
    pub reset: Option<(String, String)>,
    /// Its end.
    pub fate: Fate,
}

impl Run {
    /// Decodes a run's history, and derives the reset that made it, the identity that started it, and how it has ended.
    #[must_use]
    pub fn of(execution: WorkflowExecution, raw: Vec<Bytes>) -> Self {
        let events = decode(Some(&RawHistory {
            events: raw.clone(),
        }));

        // A reset fails a workflow task in the new run. The copied events may have such failures of earlier resets.
        let reset = events
            .iter()
            .rev()
            .find_map(|event| match event.attributes.as_ref()? {
                Event::WorkflowTaskFailedEventAttributes(attributes)
                    if attributes.cause() == WorkflowTaskFailedCause::ResetWorkflow
                        && attributes.new_run_id == execution.run_id =>
                {
                    let reason = attributes
                        .failure
                        .as_ref()
                        .map(|failure| failure.message.clone())
                        .unwrap_or_default();
                    Some((attributes.base_run_id.clone(), reason))
                }
                _ => None,
            });

        let starter = match events.first().and_then(|event| event.attributes.as_ref()) {
            Some(Event::WorkflowExecutionStartedEventAttributes(attributes))
                if attributes.continued_execution_run_id.is_empty() && reset.is_none() =>
            {
                Some(attributes.identity.clone())
            }
            _ => None,
        };

        let fate = fate(&events);
        Self {
            execution,
            raw,
            events,
            starter,
            reset,
            fate,
        }
    }

    /// Indexes runs by their run ids.
    pub(super) fn by_id(runs: &[Self]) -> BTreeMap<&str, &Self> {
        runs.iter()
            .map(|run| (run.execution.run_id.as_str(), run))
            .collect()
    }

    /// Returns the attributes of the run's first event.
    pub(super) fn started(&self) -> Option<&Started> {
        match self.events.first()?.attributes.as_ref()? {
            Event::WorkflowExecutionStartedEventAttributes(started) => Some(started),
            _ => None,
        }
    }

    /// Whether a reset of this run has made one of `runs`.
    pub(super) fn is_base_of_reset(&self, runs: &[Self]) -> bool {
        runs.iter()
            .filter_map(|run| run.reset.as_ref())
            .any(|(base, _)| *base == self.execution.run_id)
    }
}

/// Reads how a run has ended from its last event.
fn fate(events: &[HistoryEvent]) -> Fate {
    let next = |run_id: &String| Some(run_id.clone()).filter(|run_id| !run_id.is_empty());
    let (status, reason, successor) =
        match events.last().and_then(|event| event.attributes.as_ref()) {
            Some(Event::WorkflowExecutionCompletedEventAttributes(attributes)) => (
                Status::Completed,
                String::new(),
                next(&attributes.new_execution_run_id),
            ),
            Some(Event::WorkflowExecutionFailedEventAttributes(attributes)) => (
                Status::Failed,
                String::new(),
                next(&attributes.new_execution_run_id),
            ),
            Some(Event::WorkflowExecutionTimedOutEventAttributes(attributes)) => (
                Status::TimedOut,
                String::new(),
                next(&attributes.new_execution_run_id),
            ),
            Some(Event::WorkflowExecutionCanceledEventAttributes(_)) => {
                (Status::Canceled, String::new(), None)
            }
            Some(Event::WorkflowExecutionTerminatedEventAttributes(attributes)) => {
                (Status::Terminated, attributes.reason.clone(), None)
            }
            Some(Event::WorkflowExecutionContinuedAsNewEventAttributes(attributes)) => (
                Status::ContinuedAsNew,
                String::new(),
                next(&attributes.new_execution_run_id),
            ),
            _ => (Status::Running, String::new(), None),
        };
    Fate {
        status,
        reason,
        successor,
    }
}
