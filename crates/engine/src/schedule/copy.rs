//! Stores the copy of another server's schedule, for a migration. It acts once its namespace is opened, and then catches up as after an outage.

use bytes::Bytes;
use mainstay_api::log::ScheduleCopy;
use mainstay_api::record::{RecentAction, RunningAction, ScheduleDefinition, ScheduleRecord};
use mainstay_api::temporal::schedule::v1::ScheduleInfo;
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse;
use mainstay_api::wire::known_at;
use prost::{Message, Name};

use super::actions::RECENT_MAX;
use super::commands::{definition, erase};
use super::{SECOND, Schedule, unless_empty};
use crate::state::convert::{or_default, time_ns};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Error};

/// The action number that a copied schedule gives to the workflow at this index of `running_workflows`.
///
/// A description has no action numbers. The lowest ones, from 1 on, are reserved for running workflows whose action is no longer among the
/// recent ones. The recent actions follow, and a running workflow that one of them started has that one's number.
#[must_use]
pub fn running_number(info: &ScheduleInfo, index: usize) -> i64 {
    let workflow_id = info
        .running_workflows
        .get(index)
        .map(|running| &running.workflow_id);
    let recent_index = info.recent_actions.iter().rposition(|action| {
        let started = action.start_workflow_result.as_ref();
        started.map(|execution| &execution.workflow_id) == workflow_id
    });

    match recent_index {
        Some(recent_index) => recent_number(info, recent_index),
        None => index as i64 + 1,
    }
}

/// The action number that a copied schedule gives to the action at this index of `recent_actions`.
fn recent_number(info: &ScheduleInfo, index: usize) -> i64 {
    (info.running_workflows.len() + index) as i64 + 1
}

/// Stores the copy of a schedule, and replaces any schedule with its id.
pub(crate) fn put(tx: &mut Transaction<'_>, copy: &ScheduleCopy) -> ApplyResult<()> {
    let known = known_at::<DescribeScheduleResponse>(tx.context.version, copy.description.clone());
    let description = DescribeScheduleResponse::decode(known)
        .map_err(|error| Error::invalid(format!("the description cannot be read: {error}")))?;
    let info = description.info.unwrap_or_default();
    let described = description.schedule.unwrap_or_default();

    let record = ScheduleRecord {
        schedule_id: copy.schedule_id.clone(),
        run_id: copy.run_id.clone(),
        state: Some(described.state.clone().unwrap_or_default()),
        last_event_ns: tx.now(),
        last_result: decode_unless_empty(tx, "last_result", &copy.last_result)?,
        last_failure: decode_unless_empty(tx, "last_failure", &copy.last_failure)?,
        ..record_of(&info)?
    };
    let definition = ScheduleDefinition {
        memo: description.memo.filter(|memo| !memo.fields.is_empty()),
        search_attributes: unless_empty(description.search_attributes),
        ..definition(tx, described)?
    };

    // Overwriting an earlier copy would leave its timer and its visibility record behind.
    erase(tx)?;

    let mut schedule = Schedule::new(tx, record, definition);
    schedule.definition_changed = true;
    schedule.listed_changed = true;
    // The schedule goes on with the action that the source would have taken next.
    schedule.record.processed_ns = initial_cursor(&schedule, copy.next_action_ns, tx.now());
    schedule.arm(tx, tx.now());
    schedule.save(tx);
    Ok(())
}

/// Decodes a field of a copy that holds an encoded message. `None` if it is empty.
fn decode_unless_empty<M: Message + Name + Default>(
    tx: &Transaction<'_>,
    field: &str,
    encoded: &Bytes,
) -> Result<Option<M>, Error> {
    if encoded.is_empty() {
        return Ok(None);
    }
    M::decode(known_at::<M>(tx.context.version, encoded.clone()))
        .map(Some)
        .map_err(|error| Error::invalid(format!("{field} cannot be read: {error}")))
}

/// The cursor with which a copied schedule goes on at the source's next action, due at `next_action_ns`. Without one it goes on from `now`.
fn initial_cursor(schedule: &Schedule, next_action_ns: i64, now: i64) -> i64 {
    let mut cursor_ns = now;
    if next_action_ns > 0 {
        // The source drew another jitter, so the action is found by its nominal time: the last one before the source's actual time.
        let earliest = next_action_ns
            .saturating_sub(schedule.jitter_ns())
            .saturating_sub(SECOND);
        cursor_ns = match schedule.last_between(earliest.max(0), next_action_ns) {
            Some(action) => action.cursor_ns,
            None => next_action_ns,
        };
    }

    // An action that the source has already taken must not be taken again.
    for action in &schedule.record.recent {
        cursor_ns = cursor_ns.max(action.nominal_ns.min(action.actual_ns));
    }
    cursor_ns
}

/// The times, counters, running workflows and recent actions of a described schedule. Fails if a counter is out of range.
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

    let mut running = Vec::new();
    for (index, execution) in info.running_workflows.iter().enumerate() {
        running.push(RunningAction {
            number: running_number(info, index),
            workflow_id: execution.workflow_id.clone(),
            run_id: execution.run_id.clone(),
            ..RunningAction::default()
        });
    }

    let mut recent = Vec::new();
    let surplus = info.recent_actions.len().saturating_sub(RECENT_MAX);
    for (index, action) in info.recent_actions.iter().enumerate().skip(surplus) {
        let execution = or_default(&action.start_workflow_result);
        recent.push(RecentAction {
            number: recent_number(info, index),
            nominal_ns: time_ns(action.schedule_time.as_ref()),
            actual_ns: time_ns(action.actual_time.as_ref()),
            workflow_id: execution.workflow_id.clone(),
            run_id: execution.run_id.clone(),
            status: action.start_workflow_status,
        });
    }

    Ok(ScheduleRecord {
        create_ns: time_ns(info.create_time.as_ref()).max(1),
        update_ns: time_ns(info.update_time.as_ref()).max(0),
        conflict_token: 1,
        running,
        recent,
        last_number: (info.running_workflows.len() + info.recent_actions.len()) as i64,
        action_count: info.action_count,
        missed_catchup_window: info.missed_catchup_window,
        overlap_skipped: info.overlap_skipped,
        buffer_dropped: info.buffer_dropped,
        ..ScheduleRecord::default()
    })
}
