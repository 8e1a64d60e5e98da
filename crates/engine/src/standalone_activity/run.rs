//! One run of a standalone activity: its rows, its state, and how it closes.

use std::fmt;

use mainstay_api::record::{ActivityRecord, StandaloneActivityRecord};
use mainstay_api::temporal::activity::v1::{
    ActivityExecutionOutcome, activity_execution_outcome::Value,
};
use mainstay_api::temporal::enums::v1::{ActivityExecutionStatus as Status, RetryState};
use mainstay_base::{EntityKind, RunId};
use prost::Message;

use crate::nexus::callbacks;
use crate::standalone_activity::shown;
use crate::state::standalone_runs::ACTIVITIES;
use crate::state::store::{EntityKey, Fault, Row, Store};
use crate::state::transaction::Transaction;
use crate::tasks::activities::{self, Home, failure_count, inputs};
use crate::{ApplyResult, Context, Error};

/// The row of a run.
#[must_use]
pub fn row(run: RunId) -> Row {
    ACTIVITIES.row(run)
}

/// Whether `run_id` is a run of a standalone activity. Workflows have timers and callbacks of the same kinds, and this tells them apart.
pub(crate) fn has_run(tx: &Transaction<'_>, run_id: &str) -> Result<bool, Fault> {
    // The prefix saves ordinary workflows the read below.
    let entity_id = &tx.entity.workflow_id;
    if !entity_id.starts_with(EntityKind::Activity.prefix()) {
        return Ok(false);
    }

    let Ok(id) = run_id.parse() else {
        return Ok(false);
    };
    Ok(tx.get_bytes(&row(id))?.is_some())
}

/// Reads a run outside of apply, with its input. An empty `run_id` means the current run.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such run.
pub fn read(
    store: &dyn Store,
    entity: &EntityKey,
    run_id: &str,
) -> Result<Result<StandaloneActivityRecord, Error>, Fault> {
    let tx = Transaction::new(Context::of_reader(), store, entity.clone().into());
    let Some(mut run) = ActivityRun::find(&tx, run_id)?.filter(|run| !run.record.is_deleted) else {
        return Ok(Err(ACTIVITIES.not_found(&tx)));
    };

    // A large input has its own row. A reader has no snapshot, so the run may have been erased between the two reads.
    let input = inputs::read(&tx, &run.record.run_id, &run.activity);
    if input.is_err() && tx.get_bytes(&row(run.id))?.is_none() {
        return Ok(Err(ACTIVITIES.not_found(&tx)));
    }

    run.activity.input = input?;
    run.activity.input_row_bytes = 0;
    Ok(Ok(run.into_record()))
}

/// The state of a run. Error texts use the names of the variants, so they must not be renamed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    /// It waits for a worker, or for the end of its start delay or backoff.
    Scheduled,
    /// It is paused, and no attempt is running.
    Paused,
    /// An attempt is running.
    Started,
    /// An attempt is running, and the activity is paused when that ends.
    PauseRequested,
    /// An attempt is running, and the activity is reset when that ends.
    ResetRequested,
    /// An attempt is running, and its worker is asked to cancel it.
    CancelRequested,
    Closed(Status),
}

impl State {
    /// Derives the state from a run's record and its activity.
    pub(super) fn of(record: &StandaloneActivityRecord, activity: &ActivityRecord) -> Self {
        if record.close_ns != 0 {
            return Self::Closed(record.status());
        }

        let is_paused = activity.pause.is_some();
        if activity.started_ns == 0 {
            return if is_paused {
                Self::Paused
            } else {
                Self::Scheduled
            };
        }

        // Several requests can be pending for a running attempt, and the strongest is shown.
        if activity.cancel_requested {
            Self::CancelRequested
        } else if activity.was_reset {
            Self::ResetRequested
        } else if is_paused {
            Self::PauseRequested
        } else {
            Self::Started
        }
    }
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Closed(status) => write!(f, "{status:?}"),
            open => write!(f, "{open:?}"),
        }
    }
}

impl Home for StandaloneActivityRecord {
    fn run_id(&self) -> &str {
        &self.run_id
    }
}

/// A run that a command changes, and must then save or erase.
///
/// The activity is taken out of the record, so that it can be changed while the record serves as its [`Home`].
pub(super) struct ActivityRun {
    pub(super) id: RunId,
    pub(super) record: StandaloneActivityRecord,
    pub(super) activity: ActivityRecord,
    /// What the stored visibility record shows. With `None`, saving writes that record in any case, as a change of options requires.
    pub(super) listed: Option<ListedState>,
}

/// The parts of a visibility record that change as an activity runs.
#[derive(PartialEq, Eq)]
pub(super) struct ListedState {
    status: Status,
    failure_count: i32,
}

impl ActivityRun {
    /// Gives a new run its id, and makes it the current one. The caller schedules its first attempt and saves it.
    pub(super) fn begin(
        tx: &mut Transaction<'_>,
        record: StandaloneActivityRecord,
        activity: ActivityRecord,
    ) -> Self {
        let id = ACTIVITIES.begin(tx, &record.start_request_id);
        Self {
            id,
            record: StandaloneActivityRecord {
                run_id: id.to_string(),
                ..record
            },
            activity,
            listed: None,
        }
    }

    /// Loads a run, even a deleted one whose callbacks are still being delivered. An empty `run_id` means the current run.
    pub(super) fn find(tx: &Transaction<'_>, run_id: &str) -> Result<Option<Self>, Fault> {
        let Some(id) = ACTIVITIES.resolve(tx, run_id)? else {
            return Ok(None);
        };
        let Some(mut record) = tx.get::<StandaloneActivityRecord>(&row(id))? else {
            return Ok(None);
        };

        let activity = record.activity.take().unwrap_or_default();
        let mut run = Self {
            id,
            record,
            activity,
            listed: None,
        };
        run.listed = Some(run.listed_state());
        Ok(Some(run))
    }

    /// Loads the run that a client or a worker addresses. Fails with NotFound if it does not exist or was deleted.
    pub(super) fn load(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Self> {
        match Self::find(tx, run_id)? {
            Some(run) if !run.record.is_deleted => Ok(run),
            _ => Err(ACTIVITIES.not_found(tx).into()),
        }
    }

    pub(super) fn state(&self) -> State {
        State::of(&self.record, &self.activity)
    }

    pub(super) fn is_open(&self) -> bool {
        self.record.close_ns == 0
    }

    fn listed_state(&self) -> ListedState {
        ListedState {
            status: shown::status(&self.record, &self.activity),
            failure_count: failure_count::of(&self.activity),
        }
    }

    fn into_record(self) -> StandaloneActivityRecord {
        StandaloneActivityRecord {
            activity: Some(self.activity),
            ..self.record
        }
    }

    /// Writes the run, and its visibility record if that has changed. Each save counts as a state transition.
    pub(super) fn save(mut self, tx: &mut Transaction<'_>) {
        let activity = &self.activity;
        // The activity is in a task queue, running, waiting for a timer, or paused.
        let can_go_on = activity.task_sequence != 0
            || activity.started_ns != 0
            || activity.timer_ns != 0
            || activity.pause.is_some();
        debug_assert!(
            can_go_on || !self.is_open(),
            "an activity waits for nothing that will come"
        );

        self.record.transitions += 1;
        // `listed` is the state that the stored visibility record shows.
        if self.listed != Some(self.listed_state()) && !self.record.is_deleted {
            tx.put_visibility(shown::visibility(&tx.entity, &self.record, &self.activity));
        }

        // A large input moves to a row of its own, so that later saves need not write it again.
        if let Some(without_input) = inputs::detach(tx, self.id, &self.activity) {
            self.activity = without_input;
        }
        tx.put(row(self.id), &self.into_record());
    }

    /// Closes the run with an outcome: ends its attempt, schedules its callbacks, and begins its retention. The caller saves it.
    pub(super) fn close(
        &mut self,
        tx: &mut Transaction<'_>,
        status: Status,
        outcome: Value,
        retry_state: RetryState,
    ) -> ApplyResult<()> {
        debug_assert!(self.is_open(), "an activity closes once");

        activities::remove_rows(tx, &self.record, &mut self.activity);
        self.activity.started_ns = 0;

        self.record.set_status(status);
        self.record.close_ns = tx.now();
        self.record.outcome = Some(ActivityExecutionOutcome {
            value: Some(outcome),
            retry_state: retry_state as i32,
        });

        for callback in &mut self.record.callbacks {
            callbacks::schedule(tx, &self.record.run_id, callback);
        }
        self.keep_for(tx, tx.namespace()?.retention_ns);
        Ok(())
    }

    /// Sets the retention timer, which erases the run, to `span_ns` from now. A span of 0 removes the timer.
    pub(super) fn keep_for(&mut self, tx: &mut Transaction<'_>, span_ns: i64) {
        ACTIVITIES.keep_for(
            tx,
            &self.record.run_id,
            &mut self.record.retention_timer_ns,
            span_ns,
        );
    }

    /// Marks the run as deleted, so that clients no longer find it and its activity id is free. Its row stays.
    pub(super) fn hide(&mut self, tx: &mut Transaction<'_>) -> Result<(), Fault> {
        let record = &self.record;
        let request_ids = record
            .attached_request_ids
            .iter()
            .chain([&record.start_request_id]);
        ACTIVITIES.unlink(tx, self.id, request_ids)?;

        tx.remove_visibility(shown::visibility(&tx.entity, record, &self.activity));
        self.record.is_deleted = true;
        Ok(())
    }

    /// Deletes the run with all its rows, tasks and timers, whether it is open or closed.
    pub(super) fn erase(mut self, tx: &mut Transaction<'_>) -> Result<(), Fault> {
        tx.count_erased(self.record.encoded_len() + self.activity.encoded_len());
        self.hide(tx)?;

        self.keep_for(tx, 0);
        activities::remove_rows(tx, &self.record, &mut self.activity);
        for callback in self.record.callbacks {
            callbacks::withdraw(tx, &self.record.run_id, callback);
        }

        inputs::remove(tx, self.id, &self.activity);
        tx.delete(row(self.id));
        Ok(())
    }
}
