//! A run that a schedule started tells it how it ended.
//!
//! A run keeps which schedule waits for its close, and hands that on to the run that follows it; the last one reports.

use mainstay_api::record::{
    ScheduledBy, ScheduledClosed, child_closed::Close, entity_message::Body,
};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;

use crate::state::outbox::{self, Address};
use crate::state::run::Run;
use crate::state::transaction::Transaction;

/// At the workflow: the last run of a chain closed. Tells the schedule that waits for it, if one does.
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
