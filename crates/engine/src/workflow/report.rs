//! Reports the end of a chain of runs to its parent, and to the schedule that started it. The report is sent when the
//! chain ends, and again if they may have forgotten it.

use mainstay_api::RawHistory;
use mainstay_api::record::child_closed::Close;
use mainstay_api::temporal::history::v1::{
    ChildWorkflowExecutionCanceledEventAttributes, ChildWorkflowExecutionCompletedEventAttributes,
    ChildWorkflowExecutionFailedEventAttributes, ChildWorkflowExecutionTimedOutEventAttributes,
    HistoryEvent,
};
use mainstay_base::features;

use crate::ApplyResult;
use crate::relations::{children, schedule};
use crate::state::event::Attributes;
use crate::state::run::Run;
use crate::state::store::{Fault, Table};
use crate::state::transaction::{Transaction, decode, numbered};

/// Reports the end of a chain, whose last run closes now.
pub(crate) fn end(tx: &mut Transaction<'_>, run: &Run, close: Close) {
    if let Some(by) = run.record.scheduled_by.clone() {
        schedule::report(tx, run, by, run.record.status(), &close);
    }
    children::report(tx, run, close);
}

/// Reports once more how the chain of this run has ended. Does nothing if it has not.
pub(crate) fn end_again(tx: &mut Transaction<'_>, run: &Run) -> ApplyResult<()> {
    // The links from an earlier run may lead to one that a reset has terminated, while the chain goes on.
    let latest_known = current_of_chain(tx, run)?.unwrap_or_else(|| run.clone());
    let last = last_of_chain(tx, latest_known)?;
    if last.is_open() || !last.details(tx).successor_run_id.is_empty() {
        return Ok(());
    }

    let event = event(tx, &last, last.record.next_event_id - 1)?;
    if let Some(close) = event.and_then(|event| event.attributes).and_then(close_of) {
        end(tx, &last, close);
    }
    Ok(())
}

/// The run id that answers a repeated start of a child or an action. Parents and schedules know a chain by its first run,
/// and `run` may be one that a reset has made of it.
pub(crate) fn started_run_id(tx: &Transaction<'_>, run: &Run) -> String {
    if tx.has(features::REPEATED_STARTS) {
        run.details(tx).first_execution_run_id.clone()
    } else {
        run.record.run_id.clone()
    }
}

/// The current run of the workflow, if it belongs to the same chain as this one.
fn current_of_chain(tx: &Transaction<'_>, run: &Run) -> ApplyResult<Option<Run>> {
    if !tx.has(features::REPEATED_STARTS) {
        return Ok(None);
    }

    let first_run_id = &run.details(tx).first_execution_run_id;
    let execution = tx
        .execution()?
        .filter(|execution| execution.first_execution_run_id == *first_run_id);
    execution
        .map(|execution| Run::load(tx, &execution.current_run_id))
        .transpose()
}

/// The last run of the chain that a run belongs to, following successors and resets as far as those runs exist.
pub(crate) fn last_of_chain(tx: &Transaction<'_>, mut run: Run) -> ApplyResult<Run> {
    // Migrated runs could name each other in a cycle.
    let mut seen = std::collections::BTreeSet::from([run.id]);
    loop {
        let details = run.details(tx);
        let next = if details.successor_run_id.is_empty() {
            &details.reset_run_id
        } else {
            &details.successor_run_id
        };
        let next = next.parse().map_or(Ok(None), |id| Run::find(tx, id))?;
        let Some(next) = next.filter(|next| seen.insert(next.id)) else {
            return Ok(run);
        };
        run = next;
    }
}

/// Reads an event from a run's stored history. It must not be one that the current entry has added.
pub(crate) fn event(
    tx: &Transaction<'_>,
    run: &Run,
    id: i64,
) -> Result<Option<HistoryEvent>, Fault> {
    // A batch is stored under the id of its first event, so the search goes back from the event's id.
    for first in (1..=id).rev() {
        let Some(batch) = tx.get_bytes(&numbered(Table::History, run.id, first))? else {
            continue;
        };
        let batch: RawHistory = decode(Table::History, batch)?;
        let place = usize::try_from(id - first).unwrap_or_default();
        let event = batch.events.into_iter().nth(place);
        return event
            .map(|encoded| tx.decode_event(Table::History, encoded))
            .transpose();
    }
    Ok(None)
}

/// What a parent is told of the event that ended its child. `None` for any other event, including a continue-as-new.
fn close_of(event: Attributes) -> Option<Close> {
    Some(match event {
        Attributes::WorkflowExecutionCompletedEventAttributes(a) => {
            Close::Completed(ChildWorkflowExecutionCompletedEventAttributes {
                result: a.result,
                ..Default::default()
            })
        }
        Attributes::WorkflowExecutionFailedEventAttributes(a) => {
            Close::Failed(ChildWorkflowExecutionFailedEventAttributes {
                failure: a.failure,
                retry_state: a.retry_state,
                ..Default::default()
            })
        }
        Attributes::WorkflowExecutionCanceledEventAttributes(a) => {
            Close::Canceled(ChildWorkflowExecutionCanceledEventAttributes {
                details: a.details,
                ..Default::default()
            })
        }
        Attributes::WorkflowExecutionTimedOutEventAttributes(a) => {
            let retry_state = a.retry_state;
            Close::TimedOut(ChildWorkflowExecutionTimedOutEventAttributes {
                retry_state,
                ..Default::default()
            })
        }
        Attributes::WorkflowExecutionTerminatedEventAttributes(_) => {
            Close::Terminated(Default::default())
        }
        _ => return None,
    })
}
