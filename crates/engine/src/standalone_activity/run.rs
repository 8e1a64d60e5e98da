//! One run of a standalone activity: its rows, its state, and how it closes.

use std::fmt;

use mainstay_api::record::{ActivityRecord, StandaloneActivityRecord};
use mainstay_api::temporal::activity::v1::{
    ActivityExecutionOutcome, activity_execution_outcome::Value,
};
use mainstay_api::temporal::enums::v1::{ActivityExecutionStatus as Status, RetryState};
use mainstay_base::{EntityKind, RunId};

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

/// Whether a timer or a callback belongs to a standalone activity. Those of workflows have the same kinds, and pay no read for this.
pub(crate) fn has_run(tx: &Transaction<'_>, run_id: &str) -> Result<bool, Fault> {
    if !tx
        .entity
        .workflow_id
        .starts_with(EntityKind::Activity.prefix())
    {
        return Ok(false);
    }
    run_id
        .parse()
        .map_or(Ok(false), |id| Ok(tx.get_bytes(&row(id))?.is_some()))
}

/// Reads a run, or the current one if `run_id` is empty.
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
    match inputs::read(&tx, &run.record.run_id, &run.activity) {
        // A reader has no snapshot, so the run may have been erased between its two rows.
        Err(_) if tx.get_bytes(&row(run.id))?.is_none() => {
            return Ok(Err(ACTIVITIES.not_found(&tx)));
        }
        input => (run.activity.input, run.activity.input_row_bytes) = (input?, 0),
    }
    Ok(Ok(run.into_record()))
}

/// As error texts name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum State {
    Scheduled,
    Paused,
    Started,
    PauseRequested,
    ResetRequested,
    CancelRequested,
    Closed(Status),
}

impl State {
    pub(super) fn of(record: &StandaloneActivityRecord, activity: &ActivityRecord) -> Self {
        match (activity.started_ns != 0, activity.pause.is_some()) {
            _ if record.close_ns != 0 => Self::Closed(record.status()),
            (false, false) => Self::Scheduled,
            (false, true) => Self::Paused,
            _ if activity.cancel_requested => Self::CancelRequested,
            _ if activity.was_reset => Self::ResetRequested,
            (true, true) => Self::PauseRequested,
            (true, false) => Self::Started,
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

/// A run while a command changes it. The activity is taken out of the record, which is its [`Home`].
pub(super) struct ActivityRun {
    pub(super) id: RunId,
    pub(super) record: StandaloneActivityRecord,
    pub(super) activity: ActivityRecord,
    /// What its row in the list was made of, but for options. None if that is to be written in any case.
    pub(super) listed: Option<(Status, i32)>,
}

impl ActivityRun {
    /// Makes a new run the current one.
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

    /// A run, also a deleted one whose callbacks are under way; or the current one if `run_id` is empty.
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
        run.listed = Some(run.to_list());
        Ok(Some(run))
    }

    /// The run that a client or a worker means.
    pub(super) fn load(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Self> {
        Ok(Self::find(tx, run_id)?
            .filter(|run| !run.record.is_deleted)
            .ok_or_else(|| ACTIVITIES.not_found(tx))?)
    }

    pub(super) fn state(&self) -> State {
        State::of(&self.record, &self.activity)
    }

    pub(super) fn is_open(&self) -> bool {
        self.record.close_ns == 0
    }

    fn to_list(&self) -> (Status, i32) {
        (
            shown::status(&self.record, &self.activity),
            failure_count::of(&self.activity),
        )
    }

    fn into_record(self) -> StandaloneActivityRecord {
        StandaloneActivityRecord {
            activity: Some(self.activity),
            ..self.record
        }
    }

    pub(super) fn save(mut self, tx: &mut Transaction<'_>) {
        let ActivityRecord {
            task_sequence,
            started_ns,
            timer_ns,
            ref pause,
            ..
        } = self.activity;
        let goes_on = task_sequence != 0 || started_ns != 0 || timer_ns != 0 || pause.is_some();
        debug_assert!(
            goes_on || !self.is_open(),
            "an activity waits for nothing that will come"
        );
        self.record.transitions += 1;
        if self.listed != Some(self.to_list()) && !self.record.is_deleted {
            tx.put_visibility(shown::visibility(&tx.entity, &self.record, &self.activity));
        }
        if let Some(detached) = inputs::detach(tx, self.id, &self.activity) {
            self.activity = detached;
        }
        tx.put(row(self.id), &self.into_record());
    }

    /// Its attempt ends, its callbacks are due, and retention begins.
    pub(super) fn close(
        &mut self,
        tx: &mut Transaction<'_>,
        status: Status,
        value: Value,
        state: RetryState,
    ) -> ApplyResult<()> {
        debug_assert!(self.is_open(), "an activity closes once");
        activities::remove_rows(tx, &self.record, &mut self.activity);
        self.activity.started_ns = 0;
        self.record.set_status(status);
        self.record.close_ns = tx.now();
        self.record.outcome = Some(ActivityExecutionOutcome {
            value: Some(value),
            retry_state: state as i32,
        });
        for callback in &mut self.record.callbacks {
            callbacks::schedule(tx, &self.record.run_id, callback);
        }
        self.keep_for(tx, tx.namespace()?.retention_ns);
        Ok(())
    }

    /// Has the run erased after this time; 0 for never.
    pub(super) fn keep_for(&mut self, tx: &mut Transaction<'_>, span_ns: i64) {
        ACTIVITIES.keep_for(
            tx,
            &self.record.run_id,
            &mut self.record.retention_timer_ns,
            span_ns,
        );
    }

    /// No client finds the run any more, and its id is free.
    pub(super) fn hide(&mut self, tx: &mut Transaction<'_>) -> Result<(), Fault> {
        ACTIVITIES.unlink(
            tx,
            self.id,
            self.record
                .attached_request_ids
                .iter()
                .chain([&self.record.start_request_id]),
        )?;
        tx.remove_visibility(shown::visibility(&tx.entity, &self.record, &self.activity));
        self.record.is_deleted = true;
        Ok(())
    }

    /// Removes the run without a trace.
    pub(super) fn erase(mut self, tx: &mut Transaction<'_>) -> Result<(), Fault> {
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
