//! What makes an import a fork: a copy of a workflow at an earlier event, while the original may still run.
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

/// Gives timers and the execution time-out what was left of them at the cut.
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

/// Ends the children that were not forked, which an import would take from the original, and pauses the run.
pub(crate) fn detach(
    tx: &Transaction<'_>,
    fork: &Fork,
    command: &ImportWorkflow,
    replayed: &mut ReplayState,
) -> ApplyResult<()> {
    sometimes!("import: workflow forked");
    let left_behind = replayed
        .children
        .values()
        .filter(|child| !fork.forked_children.contains(&child.initiated_event_id));
    for child in left_behind.cloned().collect::<Vec<_>>() {
        let close = Some(Close::Terminated(Default::default()));
        let closed = ChildClosed {
            run_id: child.run_id,
            close,
            ..ChildClosed::default()
        };
        replayed.learn_end(tx, child.initiated_event_id, &closed)?;
    }
    if fork.is_paused && !replayed.run.is_paused() {
        let event = WorkflowExecutionPausedEventAttributes {
            identity: command.identity.clone(),
            reason: command.reason.clone(),
            request_id: command.request_id.clone(),
        };
        pause::take_paused(&mut replayed.run, tx.now(), &event);
        replayed.run.write(
            tx,
            Attributes::WorkflowExecutionPausedEventAttributes(event),
        );
    }
    Ok(())
}
