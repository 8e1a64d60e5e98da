//! The calls of clients on a schedule: create, update, patch and delete.

use mainstay_api::log::{Reply, reply};
use mainstay_api::record::{ScheduleDefinition, ScheduleRecord};
use mainstay_api::temporal::schedule::v1::{
    BackfillRequest, Schedule as Definition, SchedulePatch,
};
use mainstay_api::temporal::workflowservice::v1::{
    CreateScheduleRequest, CreateScheduleResponse, DeleteScheduleRequest, PatchScheduleRequest,
    UpdateScheduleRequest,
};
use mainstay_base::{Timestamp, features};
use mainstay_calendar::{Occurrence, SpecError, canonical_at};

use crate::state::convert::{time, time_ns};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Error, empty, reply_of};

use super::{Schedule, definition_row, requests, state_row, unless_empty};

impl From<SpecError> for crate::Stop {
    fn from(error: SpecError) -> Self {
        Error::invalid(error.to_string()).into()
    }
}

/// Handles CreateSchedule. A retry of the request that created the existing schedule succeeds without effect.
pub(crate) fn create(
    tx: &mut Transaction<'_>,
    request: &CreateScheduleRequest,
) -> ApplyResult<Reply> {
    if let Some(existing) = Schedule::find(tx)? {
        // A closed schedule is one that was deleted. Its rows stay until the end of its retention.
        if !existing.is_closed() {
            if existing.record.create_request_id == request.request_id {
                return Ok(create_reply(&existing));
            }
            return Err(already_exists(&existing).into());
        }

        // The new schedule overwrites the rows of the deleted one, whose retention timer is no longer needed.
        tx.remove_timer(existing.timer(tx, existing.record.timer_ns));
    }

    let requested = request.schedule.clone().unwrap_or_default();
    let record = ScheduleRecord {
        schedule_id: request.schedule_id.clone(),
        run_id: tx.new_run_id().to_string(),
        create_request_id: request.request_id.clone(),
        create_ns: tx.now(),
        conflict_token: 1,
        state: Some(requested.state.clone().unwrap_or_default()),
        processed_ns: tx.now(),
        ..ScheduleRecord::default()
    };
    let definition = ScheduleDefinition {
        memo: request.memo.clone().filter(|memo| !memo.fields.is_empty()),
        search_attributes: unless_empty(request.search_attributes.clone()),
        ..definition(tx, requested)?
    };
    let mut schedule = Schedule::new(tx, record, definition);
    schedule.definition_changed = true;
    schedule.listed_changed = true;

    if let Some(patch) = &request.initial_patch {
        schedule.patch(tx, patch);
    }
    // Take the actions that are due, and set the timer.
    schedule.go_on(tx)?;

    let reply = create_reply(&schedule);
    schedule.save(tx);
    Ok(reply)
}

/// Handles UpdateSchedule, which replaces the spec, action, policies and state as a whole.
///
/// An update with an outdated conflict token changes nothing and is answered as a success, as Temporal does.
pub(crate) fn update(
    tx: &mut Transaction<'_>,
    request: &UpdateScheduleRequest,
) -> ApplyResult<Reply> {
    let mut schedule = Schedule::load(tx)?;
    let is_outdated =
        !request.conflict_token.is_empty() && request.conflict_token != schedule.conflict_token();
    if is_outdated {
        return Ok(empty());
    }
    // A retry of an update that was applied changes nothing.
    if tx.has(features::JITTER_SURVIVES_CHANGES)
        && !requests::record_if_new(tx, &request.request_id)?
    {
        return Ok(empty());
    }

    // An action is owed if its nominal time has come, but its jitter or its timer is still pending.
    let owed_before = schedule
        .owed_action(tx.now())
        .filter(|_| tx.has(features::JITTER_SURVIVES_CHANGES));

    // The memo and the search attributes stay unless the request has new ones.
    let requested = request.schedule.clone().unwrap_or_default();
    let new_state = requested.state.clone().unwrap_or_default();
    let memo = request.memo.clone().or(schedule.definition.memo.take());
    let search_attributes = request
        .search_attributes
        .clone()
        .or(schedule.definition.search_attributes.take());
    let definition = ScheduleDefinition {
        memo: memo.filter(|memo| !memo.fields.is_empty()),
        search_attributes: unless_empty(search_attributes),
        ..definition(tx, requested)?
    };

    schedule = Schedule::new(tx, schedule.record, definition);
    schedule.definition_changed = true;
    schedule.change_state(|state| *state = new_state);
    schedule.record.update_ns = tx.now();

    // The new spec's times before the update are skipped, unless the old spec owed the same action.
    let owes_same_action = owed_before.is_some() && owed_before == schedule.owed_action(tx.now());
    if !owes_same_action {
        schedule.skip_until(tx, tx.now());
    }

    // Take the actions that are due, and set the timer.
    schedule.go_on(tx)?;
    schedule.save(tx);
    Ok(empty())
}

/// Handles PatchSchedule. A retried request has no second effect.
pub(crate) fn patch(
    tx: &mut Transaction<'_>,
    request: &PatchScheduleRequest,
) -> ApplyResult<Reply> {
    let mut schedule = Schedule::load(tx)?;
    if !requests::record_if_new(tx, &request.request_id)? {
        return Ok(empty());
    }

    if let Some(patch) = &request.patch {
        schedule.patch(tx, patch);
    }
    schedule.go_on(tx)?;
    schedule.save(tx);
    Ok(empty())
}

/// Handles DeleteSchedule. The workflows that the schedule started keep running.
pub(crate) fn delete(tx: &mut Transaction<'_>, _: &DeleteScheduleRequest) -> ApplyResult<Reply> {
    let mut schedule = Schedule::load(tx)?;
    schedule.close(tx)?;
    schedule.save(tx);
    Ok(empty())
}

/// Removes all rows of the transaction's schedule at once, if there is one, whatever its state.
pub(crate) fn erase(tx: &mut Transaction<'_>) -> ApplyResult<()> {
    let Some(schedule) = Schedule::find(tx)? else {
        return Ok(());
    };

    if schedule.record.timer_ns != 0 {
        tx.remove_timer(schedule.timer(tx, schedule.record.timer_ns));
    }
    tx.remove_visibility(schedule.visibility(tx));
    requests::forget(tx)?;
    tx.delete(state_row());
    tx.delete(definition_row());
    Ok(())
}

impl Schedule {
    /// The conflict token in the form that clients see.
    pub(super) fn conflict_token(&self) -> Vec<u8> {
        self.record.conflict_token.to_be_bytes().to_vec()
    }

    /// Applies a patch: buffers its trigger, queues its backfills, and pauses or unpauses. The caller then calls [`Self::go_on`].
    fn patch(&mut self, tx: &Transaction<'_>, patch: &SchedulePatch) {
        let now = Timestamp::from_nanos(tx.now());
        self.record.last_event_ns = tx.now();

        if let Some(trigger) = &patch.trigger_immediately {
            let nominal = match trigger.scheduled_time {
                Some(requested) => Timestamp::from_parts(requested.seconds, requested.nanos),
                None => self.time_of_trigger(tx, now),
            };
            self.buffer_manual(
                Occurrence {
                    nominal,
                    actual: now,
                },
                trigger.overlap_policy(),
            );
        }

        for request in &patch.backfill_request {
            // A backfill includes its start time, but the stored one is exclusive: it is the time after which the next action is sought.
            let start_time = time(time_ns(request.start_time.as_ref()).saturating_sub(1));
            self.record.backfills.push(BackfillRequest {
                start_time,
                ..*request
            });
        }

        if !patch.pause.is_empty() {
            self.set_paused(true, &patch.pause);
        }
        if !patch.unpause.is_empty() {
            // Actions that fell due during the pause are skipped.
            if !self.may_act() || !tx.has(features::JITTER_SURVIVES_CHANGES) {
                self.skip_until(tx, tx.now());
            }
            self.set_paused(false, &patch.unpause);
        }
    }

    /// Pauses or unpauses the schedule, and replaces its notes.
    pub(super) fn set_paused(&mut self, paused: bool, note: &str) {
        self.change_state(|state| {
            state.paused = paused;
            state.notes = note.to_string();
        });
    }
}

/// The definition to store for a client's schedule, with the spec in canonical form, and without memo and search attributes.
///
/// Fails if the spec is invalid.
pub(super) fn definition(
    tx: &Transaction<'_>,
    requested: Definition,
) -> ApplyResult<ScheduleDefinition> {
    let spec = canonical_at(tx.context.version, &requested.spec.unwrap_or_default())?;
    Ok(ScheduleDefinition {
        spec: Some(spec),
        action: requested.action,
        policies: requested.policies,
        ..ScheduleDefinition::default()
    })
}

fn create_reply(schedule: &Schedule) -> Reply {
    let response = CreateScheduleResponse {
        conflict_token: schedule.conflict_token().into(),
    };
    reply_of(reply::Reply::CreateSchedule(response))
}

fn already_exists(existing: &Schedule) -> Error {
    Error::AlreadyStarted {
        message: format!(
            "schedule \"{}\" is already registered",
            existing.record.schedule_id
        ),
        // A schedule has no runs that a client could ask for.
        start_request_id: String::new(),
        run_id: String::new(),
        first_execution_run_id: String::new(),
    }
}
