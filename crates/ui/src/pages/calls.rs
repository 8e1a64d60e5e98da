//! The calls that the server makes and retries for a run: Nexus operations, their cancellations, and callbacks.

use mainstay_api::close_rules::is_notice;
use mainstay_api::temporal::common::v1::callback::Variant as Callback;
use mainstay_api::temporal::enums::v1::{
    CallbackState, NexusOperationCancellationState as CancellationState,
    PendingNexusOperationState as OperationState,
};
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::workflow::v1::{CallbackInfo, PendingNexusOperationInfo};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use maud::{Markup, html};
use prost_types::Timestamp;

use crate::failure::FailureView;
use crate::format::{enum_label, time_of};

/// The most rows that a table shows.
const ROWS_MAX: usize = 100;

/// What a call is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    Start,
    Cancellation,
    Callback,
    /// The callback that tells the namespace's target of the run's close.
    Notice,
}

/// A call and its attempts so far.
pub struct Call<'a> {
    pub purpose: Purpose,
    /// An operation's service and name, or where a callback goes.
    pub name: String,
    /// Empty for a callback.
    pub endpoint: &'a str,
    pub state: String,
    /// Whether another attempt is to come.
    pub is_pending: bool,
    /// Whether it is a callback that has failed for good.
    pub is_given_up: bool,
    /// Why the state does not change.
    pub blocked_reason: &'a str,
    /// How many attempts have ended.
    pub attempts: i32,
    /// When the first attempt was due.
    pub since: Option<&'a Timestamp>,
    pub last_ended: Option<&'a Timestamp>,
    /// When the next attempt is due.
    pub next: Option<&'a Timestamp>,
    pub failure: Option<&'a Failure>,
}

impl<'a> Call<'a> {
    /// The calls of a run's pending operations. A closed run no longer waits for those that it left behind.
    pub fn of_operations(described: &'a DescribeWorkflowExecutionResponse) -> Vec<Self> {
        if close_time(described).is_some() {
            return Vec::new();
        }
        described
            .pending_nexus_operations
            .iter()
            .map(Self::of_operation)
            .collect()
    }

    pub fn of_callbacks(described: &'a DescribeWorkflowExecutionResponse) -> Vec<Self> {
        let closed = close_time(described);
        described
            .callbacks
            .iter()
            .map(|callback| Self::of_callback(callback, closed))
            .collect()
    }

    /// The call that starts an operation. Once that has succeeded and a cancellation is requested, the call that cancels it.
    pub fn of_operation(operation: &'a PendingNexusOperationInfo) -> Self {
        let start = Self {
            purpose: Purpose::Start,
            name: format!("{}/{}", operation.service, operation.operation),
            endpoint: &operation.endpoint,
            state: enum_label(
                operation.state().as_str_name(),
                "PENDING_NEXUS_OPERATION_STATE_",
            ),
            is_pending: operation.state() != OperationState::Started,
            is_given_up: false,
            blocked_reason: &operation.blocked_reason,
            attempts: operation.attempt,
            since: operation.scheduled_time.as_ref(),
            last_ended: operation.last_attempt_complete_time.as_ref(),
            next: operation.next_attempt_schedule_time.as_ref(),
            failure: operation.last_attempt_failure.as_ref(),
        };
        let Some(cancellation) = operation
            .cancellation_info
            .as_ref()
            .filter(|_| !start.is_pending)
        else {
            return start;
        };

        let state = cancellation.state();
        let label = enum_label(state.as_str_name(), "NEXUS_OPERATION_CANCELLATION_STATE_");
        Self {
            purpose: Purpose::Cancellation,
            state: format!("Cancellation: {}", label.to_lowercase()),
            is_pending: matches!(
                state,
                CancellationState::Scheduled
                    | CancellationState::BackingOff
                    | CancellationState::Blocked
            ),
            blocked_reason: &cancellation.blocked_reason,
            attempts: cancellation.attempt,
            since: cancellation.requested_time.as_ref(),
            last_ended: cancellation.last_attempt_complete_time.as_ref(),
            next: cancellation.next_attempt_schedule_time.as_ref(),
            failure: cancellation.last_attempt_failure.as_ref(),
            ..start
        }
    }

    /// A callback of a run that closed at `closed`. Its headers are left out, since they hold the token.
    fn of_callback(callback: &'a CallbackInfo, closed: Option<&'a Timestamp>) -> Self {
        let name = match callback
            .callback
            .as_ref()
            .and_then(|callback| callback.variant.as_ref())
        {
            Some(Callback::Nexus(nexus)) => nexus.url.clone(),
            Some(Callback::NexusHandler(handler)) => {
                format!(
                    "{}/{} in the task queue {}",
                    handler.service, handler.operation, handler.task_queue_name
                )
            }
            _ => String::new(),
        };

        let state = callback.state();
        Self {
            purpose: if is_notice(callback.callback.as_ref()) {
                Purpose::Notice
            } else {
                Purpose::Callback
            },
            name,
            endpoint: "",
            state: match state {
                CallbackState::Standby => "Waits for the workflow's end".into(),
                state => enum_label(state.as_str_name(), "CALLBACK_STATE_"),
            },
            is_pending: matches!(
                state,
                CallbackState::Scheduled | CallbackState::BackingOff | CallbackState::Blocked
            ),
            is_given_up: state == CallbackState::Failed,
            blocked_reason: &callback.blocked_reason,
            attempts: callback.attempt,
            since: closed,
            last_ended: callback.last_attempt_complete_time.as_ref(),
            next: callback.next_attempt_schedule_time.as_ref(),
            failure: callback.last_attempt_failure.as_ref(),
        }
    }

    /// Whether the call is still to be made although it has failed, or waits for a circuit breaker.
    pub fn is_stuck(&self) -> bool {
        self.is_pending && (self.failure.is_some() || !self.blocked_reason.is_empty())
    }
}

fn close_time(described: &DescribeWorkflowExecutionResponse) -> Option<&Timestamp> {
    described
        .workflow_execution_info
        .as_ref()?
        .close_time
        .as_ref()
}

/// The tables of pending operations and of callbacks, if the run has any.
pub fn tables(described: &DescribeWorkflowExecutionResponse) -> Markup {
    html! {
        (table("Pending Nexus operations", "Operation", &Call::of_operations(described)))
        (table("Callbacks", "Callback", &Call::of_callbacks(described)))
    }
}

fn table(title: &str, first_column: &str, calls: &[Call<'_>]) -> Markup {
    html! {
        @if !calls.is_empty() {
            h2 { (title) " " small { (calls.len()) } }
            table.list.pending {
                caption.sr { (title) }
                thead { tr {
                    th scope="col" { (first_column) } th scope="col" { "State" } th.number scope="col" { "Attempts" }
                    th scope="col" { "Next attempt" } th scope="col" { "Last failure" }
                } }
                tbody { @for call in calls.iter().take(ROWS_MAX) { (row(call)) } }
            }
        }
    }
}

fn row(call: &Call<'_>) -> Markup {
    html! {
        tr {
            td {
                @match call.purpose {
                    Purpose::Start | Purpose::Cancellation => { b { (call.name) } br; span.muted { "endpoint " span.mono { (call.endpoint) } } }
                    Purpose::Callback => { span.mono { (call.name) } }
                    Purpose::Notice => { b { "Close notice" } }
                }
            }
            td.words { (call.state) @if !call.blocked_reason.is_empty() { br; span.muted { (call.blocked_reason) } } }
            td.number data-label="Attempts" { (call.attempts) }
            td.words data-label="Next attempt" { (time_of(call.next)) }
            td.failure {
                @match call.failure {
                    Some(failure) => { (FailureView::of(failure).markup()) }
                    None => { span.muted { "none" } }
                }
            }
        }
    }
}
