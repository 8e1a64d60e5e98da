//! Removes the callbacks of Temporal's new scheduler from the runs that it has started.
//!
//! By such a callback a schedule learns that its workflow has closed. Only the source can deliver it. The target needs
//! none, since the import of a schedule links it to its running workflows.

use mainstay_api::temporal::common::v1::{Callback, callback::Variant};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;

const SCHEDULER_URL: &str = "temporal://internal";

fn is_of_scheduler(callback: &Callback) -> bool {
    matches!(&callback.variant, Some(Variant::Nexus(nexus)) if nexus.url == SCHEDULER_URL)
}

pub(crate) fn remove_from_description(description: &mut DescribeWorkflowExecutionResponse) {
    description
        .callbacks
        .retain(|info| !info.callback.as_ref().is_some_and(is_of_scheduler));
}

/// Returns whether the event had one.
pub(crate) fn remove_from_event(event: &mut HistoryEvent) -> bool {
    let callbacks = match &mut event.attributes {
        Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) => {
            &mut started.completion_callbacks
        }
        // A schedule that was moved from the old scheduler attaches itself to its running workflows.
        Some(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(updated)) => {
            &mut updated.attached_completion_callbacks
        }
        _ => return false,
    };

    let count = callbacks.len();
    callbacks.retain(|callback| !is_of_scheduler(callback));
    callbacks.len() < count
}
