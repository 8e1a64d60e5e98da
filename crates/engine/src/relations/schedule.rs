//! Reports the close of a scheduled workflow to its schedule.
//!
//! A run records which schedule waits for it, and passes that on to its successor. The last run of the chain reports.

use mainstay_api::record::{
    ScheduledBy, ScheduledClosed, child_closed::Close, entity_message::Body,
};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;

use crate::state::outbox::{self, Address};
use crate::state::run::Run;
use crate::state::transaction::Transaction;

/// Sends the outcome of a chain's last run, which has closed, to the schedule that `by` names.
pub(crate) fn report(
    tx: &mut Transaction<'_>,
    run: &Run,
    by: ScheduledBy,
    status: Status,
    close: &Close,
) {
    debug_assert!(
        !run.is_open(),
        "the schedule would start the next workflow beside this one"
    );

    let (result, failure) = match close {
        Close::Completed(attributes) => (attributes.result.clone(), None),
        Close::Failed(attributes) => (None, attributes.failure.clone()),
        _ => (None, None),
    };

    let entity_id = by.entity_id.clone();
    let namespace_id = tx.entity.namespace_id.clone();
    // A schedule has no history, so the address names no event.
    let to = Address {
        namespace_id: &namespace_id,
        workflow_id: &entity_id,
        initiated_event_id: 0,
    };
    let closed = ScheduledClosed {
        by: Some(by),
        status: status as i32,
        result,
        failure,
    };
    outbox::send(tx, run, &to, Body::ScheduledClosed(closed));
}
