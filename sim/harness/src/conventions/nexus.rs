//! What the callers, the handlers and the oracle of Nexus operations agree on.

use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};

/// The namespace of the callers. Both clusters have it.
pub(crate) const CALLERS: &str = "nexus";
/// The namespace of the handlers. Both clusters have it.
pub(crate) const HANDLERS: &str = "nexus-handlers";

/// The type of callers. That of any other workflow is the [`Behaviour`] of its operation.
pub(crate) const CALLER: &str = "caller";

/// What a handler does. It is the operation's name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) enum Behaviour {
    Answers,
    Fails,
    /// With a workflow, as the next three.
    Completes,
    ContinuesAsNew,
    FailsLater,
    /// The caller cancels it.
    AwaitsCancellation,
    /// All such operations of a caller attach their callbacks to one workflow.
    Shares,
    /// It starts and is never heard of again, so it times out. It may start a workflow that has no callback.
    Vanishes,
    /// The system endpoint signals a workflow.
    Signals,
    /// With an update of a workflow.
    Updates,
    /// With a standalone activity.
    RunsActivity,
}

impl Behaviour {
    pub(crate) const ALL: [Self; 11] = [
        Self::Answers,
        Self::Fails,
        Self::Completes,
        Self::ContinuesAsNew,
        Self::FailsLater,
        Self::AwaitsCancellation,
        Self::Shares,
        Self::Vanishes,
        Self::Signals,
        Self::Updates,
        Self::RunsActivity,
    ];

    pub(crate) fn name(self) -> String {
        format!("{self:?}")
    }

    pub(crate) fn named(name: &str) -> Self {
        Self::ALL
            .into_iter()
            .find(|it| it.name() == name)
            .unwrap_or(Self::Signals)
    }
}

/// How an operation has ended.
#[derive(Debug, PartialEq)]
pub(crate) enum Outcome {
    Completed(String),
    Failed(String),
    Canceled,
    TimedOut,
}

pub(crate) fn text(payload: Option<&Payload>) -> String {
    payload
        .map(|payload| String::from_utf8_lossy(&payload.data).into_owned())
        .unwrap_or_default()
}

/// What a handler answers to an input.
pub(crate) fn result_of(behaviour: Behaviour, label: &str) -> String {
    match behaviour {
        Behaviour::Shares => label.split('/').next().unwrap_or_default().into(),
        Behaviour::Updates => format!("{:?}", super::update_result(label)),
        _ => label.into(),
    }
}

/// The Scheduled event of the operation that an event ends, and how.
pub(crate) fn ended(event: &HistoryEvent) -> Option<(i64, Outcome)> {
    let cause = |failure: &Option<Failure>| {
        failure
            .clone()
            .and_then(|it| it.cause)
            .unwrap_or_default()
            .message
    };
    Some(match event.attributes.as_ref()? {
        Event::NexusOperationCompletedEventAttributes(it) => (
            it.scheduled_event_id,
            Outcome::Completed(text(it.result.as_ref())),
        ),
        Event::NexusOperationFailedEventAttributes(it) => {
            (it.scheduled_event_id, Outcome::Failed(cause(&it.failure)))
        }
        Event::NexusOperationCanceledEventAttributes(it) => {
            (it.scheduled_event_id, Outcome::Canceled)
        }
        Event::NexusOperationTimedOutEventAttributes(it) => {
            (it.scheduled_event_id, Outcome::TimedOut)
        }
        _ => return None,
    })
}
