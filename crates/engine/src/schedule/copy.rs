//! The copy of another server's schedule. It acts when its namespace is opened, and then catches up as after an outage.

use mainstay_api::log::ScheduleCopy;
use mainstay_api::record::{RecentAction, RunningAction, ScheduleDefinition, ScheduleRecord};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::schedule::v1::{ScheduleActionResult, ScheduleInfo};
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse;
use prost::Message;

use super::actions::RECENT_MAX;
use super::commands::{definition, erase};
use super::{SECOND, Schedule, unless_empty};
use crate::state::convert::{or_default, time_ns};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Error};

/// The number of the action that started the running workflow at this index. Those that are no longer recent have the lowest.
#[must_use]
pub fn running_number(info: &ScheduleInfo, index: usize) -> i64 {
    let id = info
        .running_workflows
        .get(index)
        .map(|running| &running.workflow_id);
    let started_it = |action: &ScheduleActionResult| {
        action
            .start_workflow_result
            .as_ref()
            .map(|it| &it.workflow_id)
            == id
    };
    info.recent_actions
        .iter()
        .rposition(started_it)
        .map_or(index, |at| info.running_workflows.len() + at) as i64
        + 1
}

pub(crate) fn put(tx: &mut Transaction<'_>, copy: &ScheduleCopy) -> ApplyResult<()> {
    let shown = DescribeScheduleResponse::decode(copy.description.clone())
        .map_err(|error| Error::invalid(format!("the description cannot be read: {error}")))?;
    let (info, asked) = (
        shown.info.unwrap_or_default(),
        shown.schedule.unwrap_or_default(),
    );
    let record = ScheduleRecord {
        schedule_id: copy.schedule_id.clone(),
        run_id: copy.run_id.clone(),
        state: Some(asked.state.clone().unwrap_or_default()),
        last_event_ns: tx.now(),
        ..record_of(&info)?
    };
    let definition = ScheduleDefinition {
        memo: shown.memo.filter(|memo| !memo.fields.is_empty()),
        search_attributes: unless_empty(shown.search_attributes),
        ..definition(tx, asked)?
    };
    erase(tx)?;
    let mut schedule = Schedule::new(tx, record, definition);
    (schedule.definition_changed, schedule.listed_changed) = (true, true);
    // The source drew another jitter, so the action is found by its nominal time.
    let earliest = copy
        .next_action_ns
        .saturating_sub(schedule.jitter_ns())
        .saturating_sub(SECOND);
    let before_next = match copy.next_action_ns {
        ..=0 => tx.now(),
        next_ns => schedule
            .last_between(earliest.max(0), next_ns)
            .map_or(next_ns, |(before_ns, _)| before_ns),
    };
    let taken = schedule
        .record
        .recent
        .iter()
        .map(|action| action.nominal_ns.min(action.actual_ns));
    schedule.record.processed_ns = taken.fold(before_next, i64::max);
    schedule.arm(tx, tx.now());
    schedule.save(tx);
    Ok(())
}

fn record_of(info: &ScheduleInfo) -> Result<ScheduleRecord, Error> {
    let counts = [
        info.action_count,
        info.missed_catchup_window,
        info.overlap_skipped,
        info.buffer_dropped,
    ];
    if let Some(count) = counts.iter().find(|count| !(0..1 << 53).contains(*count)) {
        return Err(Error::invalid(format!(
            "the counts of a schedule must be 0 to 2^53, got {count}"
        )));
    }
    let running = |(index, execution): (usize, &WorkflowExecution)| RunningAction {
        number: running_number(info, index),
        workflow_id: execution.workflow_id.clone(),
        run_id: execution.run_id.clone(),
        ..RunningAction::default()
    };
    let recent = |(index, action): (usize, &ScheduleActionResult)| RecentAction {
        number: (info.running_workflows.len() + index) as i64 + 1,
        nominal_ns: time_ns(action.schedule_time.as_ref()),
        actual_ns: time_ns(action.actual_time.as_ref()),
        workflow_id: or_default(&action.start_workflow_result)
            .workflow_id
            .clone(),
        run_id: or_default(&action.start_workflow_result).run_id.clone(),
        status: action.start_workflow_status,
    };
    let older = info.recent_actions.len().saturating_sub(RECENT_MAX);
    Ok(ScheduleRecord {
        create_ns: time_ns(info.create_time.as_ref()).max(1),
        update_ns: time_ns(info.update_time.as_ref()).max(0),
        conflict_token: 1,
        running: info
            .running_workflows
            .iter()
            .enumerate()
            .map(running)
            .collect(),
        recent: info
            .recent_actions
            .iter()
            .enumerate()
            .skip(older)
            .map(recent)
            .collect(),
        last_number: (info.running_workflows.len() + info.recent_actions.len()) as i64,
        action_count: info.action_count,
        missed_catchup_window: info.missed_catchup_window,
        overlap_skipped: info.overlap_skipped,
        buffer_dropped: info.buffer_dropped,
        ..ScheduleRecord::default()
    })
}
