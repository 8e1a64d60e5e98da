//! Schedules: entities of their own that start workflows at the times of a spec.
//!
//! A schedule has a row with its definition, a row with the state that changes as it acts, a row of recent request ids once it was patched
//! or updated, one timer row for its next time, and a row in the list of schedules. It gets its times from `mainstay-calendar`, and deals
//! with workflows only by messages: it asks one to start, learns its run id or that it did not start, cancels or terminates it, and is
//! told when the last run of its chain closes.
//!
//! An *action* is one start of a workflow. Its *nominal* time is the one in the spec, and its *actual* time includes the jitter.
//!
//! (Rules: docs/internals/temporal-semantics.md, "Schedules".)
//!
//! Each transition ends in `Schedule::go_on`: actions that are due are buffered, the buffer is processed as the overlap policies say, and
//! the timer is set to what comes next. So no command and no message needs to know what follows from it.

mod actions;
mod clock;
mod commands;
mod copy;
mod describe;
mod messages;
mod overlap;
mod requests;

pub use actions::request_id_of_action;
pub use copy::running_number;
pub use describe::{describe, is_starting, list_entry, matching_times};

pub(crate) use actions::{forget_action, start_again, stop_again};
pub(crate) use clock::fire;
pub(crate) use commands::{create, delete, erase, patch, update};
pub(crate) use copy::put as put_copy;
pub(crate) use messages::{
    is_alive, start_answered, start_workflow, stop_workflow, workflow_closed,
};

use mainstay_api::record::{
    ListSpace, ScheduleDefinition, ScheduleRecord, TimerRow, VisibilityRecord, timer_row::Kind,
};
use mainstay_api::temporal::common::v1::SearchAttributes;
use mainstay_api::temporal::enums::v1::{
    ScheduleOverlapPolicy as Overlap, WorkflowExecutionStatus,
};
use mainstay_api::temporal::schedule::v1::ScheduleState;
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_base::RunId;
use mainstay_base::time::{NANOS_PER_DAY, NANOS_PER_SECOND as SECOND};
use mainstay_calendar::Spec;

use crate::state::convert::nanos;
use crate::state::run::already_completed;
use crate::state::search_attributes::{self, typed_json};
use crate::state::store::{Row, Table};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Error};

/// The namespace division of schedules, which hides their visibility records from lists of workflows.
const DIVISION: &str = "TemporalScheduler";
/// The workflow type in a schedule's visibility record. In Temporal a schedule is a workflow of this type.
const WORKFLOW_TYPE: &str = "temporal-sys-scheduler-workflow";
/// The default catch-up window: how late an action may still start.
const CATCHUP_DEFAULT_NS: i64 = 365 * NANOS_PER_DAY;
/// The shortest catch-up window.
const CATCHUP_MIN_NS: i64 = 10 * SECOND;

/// A schedule that is loaded from its rows. Changes take effect when it is saved.
pub(crate) struct Schedule {
    record: ScheduleRecord,
    definition: ScheduleDefinition,
    /// The compiled spec. `None` if it does not compile, which only another time zone database can cause; then the schedule has no times.
    spec: Option<Spec>,
    /// Whether saving must write the definition.
    definition_changed: bool,
    /// Whether saving must update the visibility record.
    listed_changed: bool,
    /// The feature level of the entry that has loaded it.
    level: u32,
}

fn state_row() -> Row {
    Row {
        table: Table::Schedule,
        run: None,
        id: Vec::new(),
    }
}

fn definition_row() -> Row {
    Row {
        table: Table::ScheduleDefinition,
        run: None,
        id: Vec::new(),
    }
}

impl Schedule {
    fn new(tx: &Transaction<'_>, record: ScheduleRecord, definition: ScheduleDefinition) -> Self {
        let stored_spec = definition.spec.clone().unwrap_or_default();
        let spec = Spec::compile_at(tx.context.version, &stored_spec).ok();

        Self {
            record,
            definition,
            spec,
            definition_changed: false,
            listed_changed: false,
            level: tx.context.version,
        }
    }

    /// Loads the transaction's schedule, even if it was deleted.
    fn find(tx: &Transaction<'_>) -> ApplyResult<Option<Self>> {
        let Some(record) = tx.get::<ScheduleRecord>(&state_row())? else {
            return Ok(None);
        };
        let definition = tx.get(&definition_row())?.unwrap_or_default();
        Ok(Some(Self::new(tx, record, definition)))
    }

    /// Loads the transaction's schedule, and fails if it does not exist or was deleted.
    fn load(tx: &Transaction<'_>) -> ApplyResult<Self> {
        let Some(schedule) = Self::find(tx)? else {
            let id = &tx.entity.workflow_id;
            return Err(Error::not_found(format!("workflow not found for ID: {id}")).into());
        };
        if schedule.is_closed() {
            return Err(already_completed().into());
        }
        Ok(schedule)
    }

    /// Whether the schedule was deleted, by a client or because it was idle.
    fn is_closed(&self) -> bool {
        self.record.close_ns != 0
    }

    /// Writes the schedule's state, and its definition and visibility record if they changed.
    fn save(self, tx: &mut Transaction<'_>) {
        if self.definition_changed {
            tx.put(definition_row(), &self.definition);
        }

        if self.listed_changed {
            let row = self.visibility(tx);
            if self.is_closed() {
                tx.remove_visibility(row)
            } else {
                tx.put_visibility(row)
            }
        }

        tx.put(state_row(), &self.record);
    }

    fn state(&self) -> ScheduleState {
        self.record.state.clone().unwrap_or_default()
    }

    /// Changes the state that clients see. This advances the conflict token, so an update that is based on the old state has no effect.
    fn change_state(&mut self, change: impl FnOnce(&mut ScheduleState)) {
        change(self.record.state.get_or_insert_with(ScheduleState::default));
        self.record.conflict_token += 1;
        self.listed_changed = true;
    }

    /// Whether the spec's actions may be taken: the schedule is not paused, and has actions left. Triggers and backfills ignore this.
    fn may_act(&self) -> bool {
        let state = self.state();
        !state.paused && (!state.limited_actions || state.remaining_actions > 0)
    }

    /// The workflow that the schedule's actions start, if its definition has one.
    fn workflow(&self) -> Option<&NewWorkflowExecutionInfo> {
        use mainstay_api::temporal::schedule::v1::schedule_action::Action;
        let Action::StartWorkflow(workflow) = self.definition.action.as_ref()?.action.as_ref()?;
        Some(workflow)
    }

    /// The schedule's overlap policy, which is `Skip` by default.
    fn overlap_policy(&self) -> Overlap {
        let policies = self.definition.policies.unwrap_or_default();
        match policies.overlap_policy() {
            Overlap::Unspecified => Overlap::Skip,
            policy => policy,
        }
    }

    /// The catch-up window: an action that is later than this is counted as missed.
    fn catchup_ns(&self) -> i64 {
        let policies = self.definition.policies.unwrap_or_default();
        match &policies.catchup_window {
            Some(window) => nanos(Some(window)).max(CATCHUP_MIN_NS),
            None => CATCHUP_DEFAULT_NS,
        }
    }

    /// The seed of this schedule's jitter: the last eight bytes of its run id. It is the same on all replicas, and differs between schedules.
    fn jitter_seed(&self) -> u64 {
        let run_id = self.record.run_id.parse::<RunId>();
        let bytes = run_id.map(RunId::to_bytes).unwrap_or_default();

        let last_bytes = bytes.iter().rev().take(8);
        last_bytes.fold(0, |seed, byte| seed << 8 | u64::from(*byte))
    }

    /// The schedule's timer row for a due time.
    fn timer(&self, tx: &Transaction<'_>, due_ns: i64) -> TimerRow {
        TimerRow {
            due_ns,
            namespace_id: tx.entity.namespace_id.clone(),
            workflow_id: tx.entity.workflow_id.clone(),
            run_id: self.record.run_id.clone(),
            kind: Kind::Schedule as i32,
            id: 0,
        }
    }

    /// The visibility record that list filters match. The entries of a list are then read from the schedule's own rows.
    fn visibility(&self, tx: &Transaction<'_>) -> VisibilityRecord {
        let mut attributes = self
            .definition
            .search_attributes
            .clone()
            .unwrap_or_default();
        let paused = typed_json("Bool", &self.state().paused.to_string());
        attributes
            .indexed_fields
            .insert("TemporalSchedulePaused".into(), paused);
        // `TemporalNamespaceDivision` marks the record as the system's, not a user's workflow.
        search_attributes::put_division(&mut attributes, DIVISION);

        VisibilityRecord {
            namespace_id: tx.entity.namespace_id.clone(),
            workflow_id: tx.entity.workflow_id.clone(),
            run_id: self.record.run_id.clone(),
            workflow_type: WORKFLOW_TYPE.into(),
            task_queue: search_attributes::SYSTEM_TASK_QUEUE.into(),
            status: WorkflowExecutionStatus::Running as i32,
            start_ns: self.record.create_ns,
            execution_ns: self.record.create_ns,
            search_attributes: Some(attributes),
            space: ListSpace::Schedule as i32,
            ..VisibilityRecord::default()
        }
    }
}

/// Turns an empty set of search attributes into `None`.
fn unless_empty(attributes: Option<SearchAttributes>) -> Option<SearchAttributes> {
    attributes.filter(|attributes| !attributes.indexed_fields.is_empty())
}
