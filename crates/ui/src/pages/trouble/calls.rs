//! Nexus operations, their cancellations, callbacks and close notices whose attempts keep failing.

use mainstay_api::close_rules::GIVEN_UP_FILTER;
use mainstay_api::temporal::failure::v1::Failure;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use maud::{Markup, html};

use super::Finding;
use super::finding::{SHOWN_MAX, failing_badge, times_in_a_row};
use crate::failure::FailureView;
use crate::format::time_of;
use crate::link::Links;
use crate::pages::calls::{Call, Purpose};

pub(super) fn of_run(
    links: &Links<'_>,
    described: &DescribeWorkflowExecutionResponse,
) -> Vec<Finding> {
    let operations = Call::of_operations(described);
    let callbacks = Call::of_callbacks(described);

    // One more than the panel shows lets it say that there are more.
    operations
        .iter()
        .chain(&callbacks)
        .filter_map(|call| of_call(links, call))
        .take(SHOWN_MAX + 1)
        .collect()
}

/// The finding of a call that has failed or is blocked and will be tried again, or of a notice that was given up.
pub fn of_call(links: &Links<'_>, call: &Call<'_>) -> Option<Finding> {
    // Other callbacks are often refused for a good reason, such as a caller that no longer waits.
    if call.purpose == Purpose::Notice && call.is_given_up {
        return Some(given_up(links, call));
    }
    if !call.is_stuck() {
        return None;
    }

    let operation =
        html! { span.mono { (call.name) } " at the endpoint " span.mono { (call.endpoint) } };
    let (subject, badge) = match call.purpose {
        Purpose::Start => (
            html! { "The Nexus operation " (operation) },
            failing_badge(call.attempts),
        ),
        Purpose::Cancellation => (
            html! { "The cancellation of the Nexus operation " (operation) },
            failing_badge(call.attempts),
        ),
        Purpose::Callback => (
            html! { "The callback to " span.mono { (call.name) } },
            "Callback failing".to_owned(),
        ),
        Purpose::Notice => (
            html! { "The notice of this run's close" },
            "Notice failing".to_owned(),
        ),
    };

    Some(Finding {
        badge,
        is_failure: true,
        what: html! {
            (subject) @if call.failure.is_some() { " has failed " (times_in_a_row(call.attempts)) "." } @else { " is blocked." }
        },
        since: html! {
            @if call.since.is_some() { "It became due " (time_of(call.since)) ". " }
            @if call.last_ended.is_some() { "It last failed " (time_of(call.last_ended)) "." }
        },
        why: html! {
            @if let Some(failure) = call.failure { (explanation(failure)) }
            @if !call.blocked_reason.is_empty() { (call.blocked_reason) " Several calls in a row to this destination have failed." }
        },
        next: html! {
            @if !call.blocked_reason.is_empty() {
                "It is tried once the circuit breaker lets it through. That tests the destination at least once a minute."
            } @else if call.next.is_some() {
                "The next attempt is due " (time_of(call.next)) "."
            } @else {
                "The next attempt is under way."
            }
        },
        advice: advice(links, call.purpose),
    })
}

fn explanation(failure: &Failure) -> Markup {
    let failure = FailureView::of(failure);
    html! {
        (failure.markup_with_type())
        @if failure.is_unanswered() { "The handler did not answer in time. It is slow, or no worker polls its task queue. " }
    }
}

fn advice(links: &Links<'_>, purpose: Purpose) -> Markup {
    match purpose {
        Purpose::Start | Purpose::Cancellation => html! {
            "Check the endpoint's handler. The list of " a href=(links.endpoints()) { "Nexus endpoints" } " shows whether a worker polls for it."
        },
        Purpose::Callback => html! {
            "Check that the receiver runs and that the server can reach it. Until then it does not learn the outcome."
        },
        // A run does not hold the target, since each attempt looks it up.
        Purpose::Notice => html! {
            "Check that " a href={ (links.namespace()) "#notices" } { "the namespace's target" } " is right, runs and can be reached."
        },
    }
}

fn given_up(links: &Links<'_>, notice: &Call<'_>) -> Finding {
    Finding {
        badge: "Notice given up".into(),
        is_failure: true,
        what: html! { "The notice of this run's close was given up." },
        since: html! { "It became due " (time_of(notice.since)) "." },
        why: html! { @if let Some(failure) = notice.failure { (explanation(failure)) } },
        next: html! { "It is not tried again." },
        advice: html! {
            "Tell the receiver in another way. See " a href=(links.workflows(GIVEN_UP_FILTER)) { "all runs whose notice was given up" } "."
        },
    }
}
