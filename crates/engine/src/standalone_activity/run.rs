//! One run of a standalone activity: its rows, its state, and how it closes.

use std::fmt;

use mainstay_api::record::{ActivityRecord, StandaloneActivityRecord, TimerRow, timer_row};
use mainstay_api::temporal::activity::v1::{ActivityExecutionOutcome, activity_execution_outcome::Value};
use mainstay_api::temporal::enums::v1::{ActivityExecutionStatus as Status, RetryState};
use mainstay_base::RunId;

use crate::nexus::callbacks;
use crate::standalone_activity::shown;
use crate::state::store::{EntityKey, Fault, Row, Store, Table};
use crate::state::transaction::Transaction;
use crate::tasks::activities::{self, Home, failure_count};
use crate::{Answer, Context, Error};

/// Before an activity's id in the id of its entity, so that an activity and a workflow may have one id.
const ENTITY_PREFIX: &str = "temporal-sys-activity:";

/// The entity id of a standalone activity.
#[must_use]
pub fn entity_id(activity_id: &str) -> String {
    format!("{ENTITY_PREFIX}{activity_id}")
}

/// The activity id of such an entity.
#[must_use]
pub fn id_of(entity_id: &str) -> &str {
    entity_id.strip_prefix(ENTITY_PREFIX).unwrap_or(entity_id)
}

/// The row of a run.
#[must_use]
pub fn row(run: RunId) -> Row {
    Row { table: Table::StandaloneActivity, run: None, id: run.to_bytes().to_vec() }
}

fn current_row() -> Row {
    Row { table: Table::StandaloneActivityRun, run: None, id: Vec::new() }
}

fn current_id(tx: &Transaction<'_>) -> Result<Option<RunId>, Fault> {
    let Some(id) = tx.get_bytes(&current_row())? else { return Ok(None) };
    let id = <[u8; 16]>::try_from(id.as_ref()).map_err(|_| Fault("a stored activity has no current run".into()))?;
    Ok(Some(RunId::from_bytes(id)))
}

/// Whether a timer or a callback belongs to a standalone activity. Those of workflows have the same kinds, and pay no read for this.
pub(crate) fn has_run(tx: &Transaction<'_>, run_id: &str) -> Result<bool, Fault> {
    if !tx.entity.workflow_id.starts_with(ENTITY_PREFIX) {
        return Ok(false);
    }
    run_id.parse().map_or(Ok(false), |id| Ok(tx.get_bytes(&row(id))?.is_some()))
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
    Ok(ActivityRun::find(&tx, run_id)?
        .filter(|run| !run.record.is_deleted)
        .map(ActivityRun::into_record)
        .ok_or_else(|| missing(&tx)))
}

pub(super) fn missing(tx: &Transaction<'_>) -> Error {
    Error::not_found(format!("activity not found for ID: {}", id_of(&tx.entity.workflow_id)))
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
    pub(super) fn begin(tx: &mut Transaction<'_>, record: StandaloneActivityRecord, activity: ActivityRecord) -> Self {
        let id = tx.new_run_id();
        tx.put_bytes(current_row(), id.to_bytes().to_vec().into());
        Self { id, record: StandaloneActivityRecord { run_id: id.to_string(), ..record }, activity, listed: None }
    }

    /// A run, also a deleted one whose callbacks are under way; or the current one if `run_id` is empty.
    pub(super) fn find(tx: &Transaction<'_>, run_id: &str) -> Result<Option<Self>, Fault> {
        let Some(id) = (if run_id.is_empty() { current_id(tx)? } else { run_id.parse().ok() }) else { return Ok(None) };
        let Some(mut record) = tx.get::<StandaloneActivityRecord>(&row(id))? else { return Ok(None) };
        let activity = record.activity.take().unwrap_or_default();
        let mut run = Self { id, record, activity, listed: None };
        run.listed = Some(run.to_list());
        Ok(Some(run))
    }

    /// The run that a client or a worker means.
    pub(super) fn load(tx: &Transaction<'_>, run_id: &str) -> Answer<Self> {
        Ok(Self::find(tx, run_id)?.filter(|run| !run.record.is_deleted).ok_or_else(|| missing(tx))?)
    }

    pub(super) fn state(&self) -> State {
        State::of(&self.record, &self.activity)
    }

    pub(super) fn is_open(&self) -> bool {
        self.record.close_ns == 0
    }

    fn to_list(&self) -> (Status, i32) {
        (shown::status(&self.record, &self.activity), failure_count::of(&self.activity))
    }

    fn into_record(self) -> StandaloneActivityRecord {
        StandaloneActivityRecord { activity: Some(self.activity), ..self.record }
    }

    pub(super) fn save(mut self, tx: &mut Transaction<'_>) {
        let ActivityRecord { task_sequence, started_ns, timer_ns, ref pause, .. } = self.activity;
        let goes_on = task_sequence != 0 || started_ns != 0 || timer_ns != 0 || pause.is_some();
        debug_assert!(goes_on || !self.is_open(), "an activity waits for nothing that will come");
        self.record.transitions += 1;
        if self.listed != Some(self.to_list()) && !self.record.is_deleted {
            tx.put_visibility(shown::visibility(&tx.entity, &self.record, &self.activity));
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
    ) -> Answer<()> {
        debug_assert!(self.is_open(), "an activity closes once");
        activities::remove_rows(tx, &self.record, &mut self.activity);
        self.activity.started_ns = 0;
        self.record.set_status(status);
        self.record.close_ns = tx.now();
        self.record.outcome = Some(ActivityExecutionOutcome { value: Some(value), retry_state: state as i32 });
        for callback in &mut self.record.callbacks {
            callbacks::schedule(tx, &self.record.run_id, callback);
        }
        self.keep_for(tx, tx.namespace()?.retention_ns);
        Ok(())
    }

    /// Has the run erased after this time; 0 for never.
    pub(super) fn keep_for(&mut self, tx: &mut Transaction<'_>, span_ns: i64) {
        if self.record.retention_timer_ns != 0 {
            tx.remove_timer(self.retention_timer(tx));
        }
        self.record.retention_timer_ns = if span_ns > 0 { tx.now().saturating_add(span_ns) } else { 0 };
        if span_ns > 0 {
            tx.add_timer(self.retention_timer(tx));
        }
    }

    fn retention_timer(&self, tx: &Transaction<'_>) -> TimerRow {
        tx.timer(&self.record.run_id, timer_row::Kind::Retention, 0, self.record.retention_timer_ns)
    }

    /// No client finds the run any more, and its id is free.
    pub(super) fn hide(&mut self, tx: &mut Transaction<'_>) -> Result<(), Fault> {
        if current_id(tx)? == Some(self.id) {
            tx.delete(current_row());
        }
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
        tx.delete(row(self.id));
        Ok(())
    }
}
