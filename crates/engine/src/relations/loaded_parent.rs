//! A parent that stays loaded while one entry records the starts or closes of many of its children.
//!
//! Each of them is still a transition of its own, with the same events. But the run is decoded and written once, and events
//! that only join a pending workflow task share one batch of history, instead of taking a row each.

use mainstay_api::RawHistory;
use mainstay_api::temporal::enums::v1::EventType;
use mainstay_base::{Knob, features, sometimes};

use crate::ApplyResult;
use crate::state::run::Run;
use crate::state::store::{Fault, Table};
use crate::state::transaction::Transaction;
use crate::tasks::{speculative, workflow_task};

/// It must never change, since rows depend on it.
const STAYS_LOADED: Knob<bool> = Knob::new("children: parent stays loaded", true, &[false]);

/// An open run of the current entity, whose changes may not be in the transaction yet.
///
/// Call [`Self::save`] before anything else reads or writes a run, and before the transaction leaves the entity.
#[derive(Default)]
pub(crate) struct LoadedParent {
    run: Option<Run>,
    is_changed: bool,
}

impl LoadedParent {
    /// The run with this id, if it is open. It may be changed only within [`Self::transition`].
    pub(super) fn load(
        &mut self,
        tx: &mut Transaction<'_>,
        run_id: &str,
    ) -> Result<Option<&Run>, Fault> {
        if self
            .run
            .as_ref()
            .is_none_or(|run| run.record.run_id != run_id)
        {
            self.save(tx);
            if let Ok(id) = run_id.parse() {
                self.run = Run::find(tx, id)?.filter(Run::is_open);
            }
        }
        Ok(self.run.as_ref())
    }

    /// Lets `record` add the event of a child to the run that [`Self::load`] has found, and schedules a workflow task for it.
    /// If `record` refuses, it must have changed nothing.
    pub(super) fn transition(
        &mut self,
        tx: &mut Transaction<'_>,
        record: impl FnOnce(&mut Transaction<'_>, &mut Run) -> ApplyResult<()>,
    ) -> ApplyResult<()> {
        let Some(run) = &mut self.run else {
            return Err(Fault("no parent is loaded".into()).into());
        };
        let joins_task = run.record.workflow_task.is_some() && speculative::pending(run).is_none();

        record(tx, run)?;
        workflow_task::wake(tx, run)?;
        run.record.state_transition_count += 1;

        // A batch that schedules a task ends there, as it would in an entry of its own.
        if !joins_task {
            run.end_batch();
        }

        sometimes!(
            self.is_changed,
            "child: recorded in a parent that stayed loaded"
        );
        self.is_changed = true;
        if !tx.has(features::SHARED_CHILD_BATCHES) || !STAYS_LOADED.get() {
            self.save(tx);
        }
        Ok(())
    }

    /// Writes the run if it has changed, and unloads it.
    pub(crate) fn save(&mut self, tx: &mut Transaction<'_>) {
        let is_changed = std::mem::take(&mut self.is_changed);
        if let Some(run) = self.run.take().filter(|_| is_changed) {
            run.save_uncounted(tx);
        }
    }
}

/// Whether a batch of history has only starts and closes of children. On Temporal each of them would begin a batch, so a
/// reset may cut it anywhere.
pub(crate) fn is_shared_batch(tx: &Transaction<'_>, batch: &RawHistory) -> Result<bool, Fault> {
    if !tx.has(features::SHARED_CHILD_BATCHES) {
        return Ok(false);
    }

    for encoded in &batch.events {
        let event = tx.decode_event(Table::History, encoded.clone())?;
        let is_of_child = matches!(
            event.event_type(),
            EventType::ChildWorkflowExecutionStarted
                | EventType::StartChildWorkflowExecutionFailed
                | EventType::ChildWorkflowExecutionCompleted
                | EventType::ChildWorkflowExecutionFailed
                | EventType::ChildWorkflowExecutionCanceled
                | EventType::ChildWorkflowExecutionTimedOut
                | EventType::ChildWorkflowExecutionTerminated
        );
        if !is_of_child {
            return Ok(false);
        }
    }
    Ok(true)
}
