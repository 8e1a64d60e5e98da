//! Reads a schedule's rows for DescribeSchedule, ListSchedules and ListScheduleMatchingTimes.

use mainstay_api::record::RecentAction;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::schedule::v1::{
    Schedule as Definition, ScheduleActionResult, ScheduleInfo, ScheduleListEntry,
    ScheduleListInfo, SchedulePolicies,
};
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse;
use mainstay_base::Timestamp;
use mainstay_calendar::show_defaults;
use prost_types::Timestamp as ProtoTimestamp;

use crate::state::convert::{duration, time};
use crate::state::store::{EntityKey, Fault, Store};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Context, Error, Stop};

use super::Schedule;

/// The number of future action times in a description.
const FUTURE_DESCRIBED: usize = 10;
/// The number of future action times in a list entry.
const FUTURE_LISTED: usize = 5;
/// The number of recent actions in a list entry.
const RECENT_LISTED: usize = 5;
/// The most times that [`matching_times`] returns.
const MATCHING_MAX: usize = 1_000;

/// Describes a schedule as of a time.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such schedule.
pub fn describe(
    store: &dyn Store,
    entity: &EntityKey,
    now: Timestamp,
) -> Result<Result<DescribeScheduleResponse, Error>, Fault> {
    read(store, entity, |schedule| schedule.response(now.as_nanos()))
}

/// Whether a schedule has sent workflow starts that are not answered yet.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such schedule.
pub fn is_starting(store: &dyn Store, entity: &EntityKey) -> Result<Result<bool, Error>, Fault> {
    read(store, entity, |schedule| {
        !schedule.record.starting.is_empty()
    })
}

/// A schedule's entry in a list.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such schedule.
pub fn list_entry(
    store: &dyn Store,
    entity: &EntityKey,
    now: Timestamp,
) -> Result<Result<ScheduleListEntry, Error>, Fault> {
    read(store, entity, |schedule| schedule.entry(now.as_nanos()))
}

/// A schedule's action times, with jitter, after `from` and up to and including `to`. At most a thousand are returned.
///
/// # Errors
/// The outer error if the store fails; the inner one if there is no such schedule.
pub fn matching_times(
    store: &dyn Store,
    entity: &EntityKey,
    from: Timestamp,
    to: Timestamp,
) -> Result<Result<Vec<ProtoTimestamp>, Error>, Fault> {
    read(store, entity, |schedule| {
        schedule.times(from.as_nanos(), to.as_nanos(), MATCHING_MAX)
    })
}

/// Loads a schedule outside of apply, and returns what `show` makes of it.
fn read<T>(
    store: &dyn Store,
    entity: &EntityKey,
    show: impl FnOnce(&Schedule) -> T,
) -> Result<Result<T, Error>, Fault> {
    let context = Context::of_reader();
    let tx = Transaction::new(context, store, entity.clone().into());
    match load_for_reading(&tx) {
        Ok(schedule) => Ok(Ok(show(&schedule))),
        Err(Stop::Refused(error)) => Ok(Err(error)),
        Err(Stop::Broken(fault)) => Err(fault),
    }
}

/// Like [`Schedule::load`], but with the error that Temporal gives to a reader of a deleted schedule.
fn load_for_reading(tx: &Transaction<'_>) -> ApplyResult<Schedule> {
    match Schedule::find(tx)? {
        Some(schedule) if schedule.is_closed() => {
            Err(Error::not_found("schedule not found").into())
        }
        Some(schedule) => Ok(schedule),
        None => Err(Error::not_found(format!(
            "workflow not found for ID: {}",
            tx.entity.workflow_id
        ))
        .into()),
    }
}

impl Schedule {
    fn response(&self, now: i64) -> DescribeScheduleResponse {
        DescribeScheduleResponse {
            schedule: Some(self.effective_definition()),
            info: Some(self.info(now)),
            memo: self.definition.memo.clone(),
            search_attributes: self.definition.search_attributes.clone(),
            conflict_token: self.conflict_token().into(),
        }
    }

    /// The schedule as clients see it: its definition with the defaults filled in, and its state.
    fn effective_definition(&self) -> Definition {
        let mut spec = self.definition.spec.clone().unwrap_or_default();
        show_defaults(&mut spec);

        let policies = SchedulePolicies {
            overlap_policy: self.overlap_policy() as i32,
            catchup_window: duration(self.catchup_ns()),
            ..self.definition.policies.unwrap_or_default()
        };
        Definition {
            spec: Some(spec),
            action: self.definition.action.clone(),
            policies: Some(policies),
            state: Some(self.state()),
        }
    }

    /// The counters, actions and times in a description.
    #[allow(deprecated)]
    fn info(&self, now: i64) -> ScheduleInfo {
        let record = &self.record;
        let running = record
            .running
            .iter()
            .map(|action| execution(&action.workflow_id, &action.run_id));
        let recent = record
            .recent
            .iter()
            .map(|action| self.action_result(action));
        let spec_error = match self.spec {
            Some(_) => "",
            None => "the spec's time zone is not known here",
        };

        ScheduleInfo {
            action_count: record.action_count,
            missed_catchup_window: record.missed_catchup_window,
            overlap_skipped: record.overlap_skipped,
            buffer_dropped: record.buffer_dropped,
            buffer_size: record.buffered.len() as i64,
            running_workflows: running.collect(),
            recent_actions: recent.collect(),
            future_action_times: self.future_times(now, FUTURE_DESCRIBED),
            create_time: time(record.create_ns),
            update_time: time(record.update_ns),
            invalid_schedule_error: spec_error.to_string(),
            ..ScheduleInfo::default()
        }
    }

    /// The schedule's entry in ListSchedules.
    fn entry(&self, now: i64) -> ScheduleListEntry {
        let state = self.state();
        let older = self.record.recent.len().saturating_sub(RECENT_LISTED);
        let latest = self.record.recent.iter().skip(older);
        let info = ScheduleListInfo {
            spec: self.effective_definition().spec,
            workflow_type: self
                .workflow()
                .and_then(|workflow| workflow.workflow_type.clone()),
            notes: state.notes,
            paused: state.paused,
            recent_actions: latest.map(|action| self.action_result(action)).collect(),
            future_action_times: self.future_times(now, FUTURE_LISTED),
            ..ScheduleListInfo::default()
        };

        ScheduleListEntry {
            schedule_id: self.record.schedule_id.clone(),
            memo: Some(self.definition.memo.clone().unwrap_or_default()),
            search_attributes: self.definition.search_attributes.clone(),
            info: Some(info),
        }
    }

    /// The times of the next actions, at most `limit`. A paused schedule shows them too, but none beyond its remaining actions.
    fn future_times(&self, now: i64, mut limit: usize) -> Vec<ProtoTimestamp> {
        let state = self.state();
        if state.limited_actions {
            let remaining = usize::try_from(state.remaining_actions).unwrap_or(0);
            limit = limit.min(remaining);
        }

        // An action whose timer is late is still to come. A migration relies on that.
        let from = if self.may_act() {
            self.record.processed_ns
        } else {
            self.before_next_due(now)
        };
        self.times(from, i64::MAX, limit)
    }

    /// The actual times of the spec's actions after `from`, up to and including `to`. At most `limit` are returned.
    fn times(&self, from: i64, to: i64, limit: usize) -> Vec<ProtoTimestamp> {
        let mut times = Vec::new();
        let mut cursor_ns = from;
        while times.len() < limit
            && let Some(next) = self.next_after(cursor_ns)
            && next.actual.as_nanos() <= to
        {
            cursor_ns = next.actual.as_nanos();
            times.extend(time(cursor_ns));
        }
        times
    }

    /// A recent action as clients see it.
    fn action_result(&self, action: &RecentAction) -> ScheduleActionResult {
        // The schedule time includes the jitter, which is not stored and so is computed from the current spec. The nominal time is shown
        // instead if that spec lacks the action, or would put it after its actual start.
        let mut schedule_ns = action.nominal_ns;
        if let Some(planned) = self.next_after(action.nominal_ns.saturating_sub(1))
            && planned.nominal.as_nanos() == action.nominal_ns
            && planned.actual.as_nanos() <= action.actual_ns
        {
            schedule_ns = planned.actual.as_nanos();
        }

        ScheduleActionResult {
            schedule_time: time(schedule_ns),
            actual_time: time(action.actual_ns),
            start_workflow_result: Some(execution(&action.workflow_id, &action.run_id)),
            start_workflow_status: action.status,
        }
    }
}

fn execution(workflow_id: &str, run_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.to_string(),
        run_id: run_id.to_string(),
    }
}
