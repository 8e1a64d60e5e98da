//! The steps that turn an import into a fork: a copy of a workflow at an earlier event, while the original may still run.
//!
//! (Rules: docs/internals/testing-workflows.md, "Fork".)

use mainstay_api::log::{Fork, ImportWorkflow};
use mainstay_api::record::{ChildClosed, child_closed::Close};
use mainstay_api::temporal::history::v1::WorkflowExecutionPausedEventAttributes;
use mainstay_base::sometimes;

use crate::ApplyResult;
use crate::state::convert::{deadline, least};
use crate::state::event::Attributes;
use crate::state::transaction::Transaction;
use crate::workflow::pause;
use crate::workflow::replay::ReplayState;

/// Postpones timers and the execution deadline by the time since the fork's event, so that each has as long left as it had then.
pub(crate) fn shift_deadlines(tx: &Transaction<'_>, fork: &Fork, replayed: &mut ReplayState) {
    let shift_ns = tx.now().saturating_sub(fork.event_ns.max(0)).max(0);

    for timer in replayed.timers.values_mut() {
        timer.due_ns = timer.due_ns.saturating_add(shift_ns);
    }

    let record = &mut replayed.run.record;
    if record.execution_deadline_ns != 0 {
        record.execution_deadline_ns = record.execution_deadline_ns.saturating_add(shift_ns);
        record.run_deadline_ns = least(
            deadline(record.start_ns, record.run_timeout_ns),
            record.execution_deadline_ns,
        );
    }
}

/// Separates the fork from the original's children, and pauses it if the request says so.
pub(crate) fn detach(
    tx: &Transaction<'_>,
    fork: &Fork,
    command: &ImportWorkflow,
    replayed: &mut ReplayState,
) -> ApplyResult<()> {
    sometimes!("import: workflow forked");

    // An import adopts its pending children, which would take them from the original. So the fork's history records each child that was not
    // forked as terminated. The child itself is not affected.
    let left_behind: Vec<_> = replayed
        .children
        .values()
        .filter(|child| !fork.forked_children.contains(&child.initiated_event_id))
        .cloned()
        .collect();
    for child in left_behind {
        let closed = ChildClosed {
            run_id: child.run_id,
            close: Some(Close::Terminated(Default::default())),
            ..ChildClosed::default()
        };
        replayed.record_child_close(tx, child.initiated_event_id, &closed)?;
    }

    if fork.is_paused && !replayed.run.is_paused() {
        let event = WorkflowExecutionPausedEventAttributes {
            identity: command.identity.clone(),
            reason: command.reason.clone(),
            request_id: command.request_id.clone(),
        };
        pause::apply_paused_event(&mut replayed.run, tx.now(), &event);
        replayed.run.write(
            tx,
            Attributes::WorkflowExecutionPausedEventAttributes(event),
        );
    }
    Ok(())
}
