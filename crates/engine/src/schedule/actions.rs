//! The actions of a schedule: it asks workflows to start, hears of their starts and ends, and stops those that must make way.
//!
//! An action is numbered when it is asked for, and the number comes back with every answer. Until a start is answered the
//! action counts as running, so that no two overlap that must not. A workflow that closes after the schedule has
//! forgotten it changes nothing.
//!
//! An action is *tracked* if later ones may have to wait for it. Its workflow then reports its end to the schedule.

use mainstay_api::record::{
    BufferedAction, RecentAction, RunningAction, ScheduleStop, ScheduledBy, ScheduledClosed,
    StartScheduled, StartingAction, StopScheduled, entity_message::Body,
};
use mainstay_api::temporal::enums::v1::{
    WorkflowExecutionStatus as Status, WorkflowIdReusePolicy as Reuse,
};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use mainstay_base::{Timestamp, features, limits, sometimes};
use mainstay_calendar::{rfc3339, rfc3339_millis};
use prost::Message;

use crate::state::search_attributes::{quote, typed_json};
use crate::state::transaction::{PACED_BYTES, Transaction};
use crate::{ApplyResult, ScheduleNote};

use super::{SECOND, Schedule, overlap};

/// How many of its latest actions a schedule remembers.
pub(super) const RECENT_MAX: usize = 10;
/// The window of starts that are sent and not answered. Each has a copy of the input. Frozen, since rows depend on it.
const STARTING_MAX: usize = 32;
/// A millisecond, in nanoseconds.
const MILLI: i64 = 1_000_000;
/// How far ahead of the clock the times of triggers may get if many come at once.
const AHEAD_MAX_MILLIS: i64 = 60_000;

/// The request id with which a schedule starts the workflow of the action with this number.
#[must_use]
pub fn request_id_of_action(schedule_run_id: &str, number: i64) -> String {
    format!("{schedule_run_id}-{number}")
}

impl Schedule {
    /// Works off the buffer of due actions: starts those that the overlap policies allow, and cancels or terminates the
    /// running workflows if the policies say so.
    pub(super) fn work_off(&mut self, tx: &mut Transaction<'_>) -> ApplyResult<()> {
        // A definition without a workflow to start has no use for its actions.
        if self.workflow().is_none() {
            self.record.buffered.clear();
        }

        loop {
            let buffered = std::mem::take(&mut self.record.buffered);
            let mut decision = overlap::decide(buffered, self.is_running(), self.overlap_policy());
            self.record.buffered = decision.kept;

            // The actions in `beside` have the policy `AllowAll`. The number of unanswered starts is limited, so the
            // actions beyond that limit stay in the buffer.
            let room = self.room_for_starts(tx).min(decision.beside.len());
            sometimes!(
                room < decision.beside.len(),
                "schedule: action waits for the window of starts"
            );
            self.record.buffered.extend(decision.beside.drain(room..));
            self.record.overlap_skipped += decision.skipped;

            // Only the action that starts `alone` is tracked: later ones may have to wait for its end.
            let mut was_any_refused = false;
            let alone = decision.alone.into_iter().map(|action| (action, true));
            for (action, tracked) in decision
                .beside
                .into_iter()
                .map(|action| (action, false))
                .chain(alone)
            {
                // A trigger or backfill is manual, and always starts. For any other action, `take_action` uses up one
                // of the remaining actions, and refuses if there is none or the schedule is paused.
                if action.manual || self.take_action() {
                    self.start(tx, &action, tracked)?;
                } else {
                    was_any_refused = true;
                }
            }
            self.stop_running(tx, decision.stop)?;

            // A refused action has left the buffer, so the policies decide again: another one may take its place.
            if !was_any_refused {
                let waits_for_none = !self.record.buffered.is_empty()
                    && !self.is_running()
                    && self.room_for_starts(tx) > 0;
                debug_assert!(
                    !waits_for_none,
                    "an action would wait for the end of a workflow that does not run"
                );
                return Ok(());
            }
        }
    }

    /// How many more workflows may be asked to start side by side. Each answer makes room, so a backfill advances as fast as the
    /// shards start its workflows, in entries that are small enough for other commands to get their turn.
    pub(super) fn room_for_starts(&self, tx: &Transaction<'_>) -> usize {
        if !tx.has(features::PACED_WORK) {
            return usize::MAX;
        }
        let bytes = self.workflow().map_or(0, Message::encoded_len);
        (PACED_BYTES.get() / bytes.max(1))
            .clamp(1, STARTING_MAX)
            .saturating_sub(self.record.starting.len())
    }

    /// Whether a workflow runs that others may have to wait for, or is about to.
    fn is_running(&self) -> bool {
        !self.record.running.is_empty()
            || self.record.starting.iter().any(|starting| starting.tracked)
    }

    /// The nominal time of a trigger, which its workflow's id is made from. It is `now`, or the millisecond after the
    /// last one that another action has taken, so that no two actions get the same id.
    pub(super) fn time_of_trigger(&self, tx: &Transaction<'_>, now: Timestamp) -> Timestamp {
        if !tx.has(features::EVERY_SCHEDULED_TIME) {
            return now;
        }

        // Collect the milliseconds of buffered and recent actions, and of the one that the spec has for this second.
        let first = now.as_nanos().div_euclid(MILLI);
        let second = now.as_nanos().div_euclid(SECOND);
        let record = &self.record;
        let buffered = record.buffered.iter().map(|action| action.nominal_ns);
        // `by_clock` is the spec's own action, and `asked_for` has the nominal times of starting and recent ones.
        let by_clock = self
            .acts_at(second)
            .then_some(second.saturating_mul(SECOND));

        let taken = buffered
            .chain(self.asked_for())
            .chain(by_clock)
            .map(|nominal_ns| nominal_ns.div_euclid(MILLI));

        let last = taken
            .filter(|milli| (first..first.saturating_add(AHEAD_MAX_MILLIS)).contains(milli))
            .max();
        let free = last.map_or(now, |last| {
            Timestamp::from_nanos(last.saturating_add(1).saturating_mul(MILLI))
        });
        debug_assert!(free >= now, "a trigger would stand for a time before it");
        free
    }

    /// The times of the last actions that were started or asked to.
    fn asked_for(&self) -> impl Iterator<Item = i64> {
        let starting = self.record.starting.iter().map(|action| action.nominal_ns);
        starting.chain(self.record.recent.iter().map(|action| action.nominal_ns))
    }

    /// Whether the spec has an action at this second since 1970.
    fn acts_at(&self, second: i64) -> bool {
        let next = self.next_after(second.saturating_sub(1).saturating_mul(SECOND));
        next.is_some_and(|next| next.nominal.as_nanos() == second.saturating_mul(SECOND))
    }

    /// The workflow id of an action: `prefix`, and its nominal time to the second. Only a trigger stands for a time within
    /// a second. Its id has milliseconds too if another action has that second.
    fn workflow_id(&self, tx: &Transaction<'_>, prefix: &str, nominal_ns: i64) -> String {
        let at = Timestamp::from_nanos(nominal_ns);
        let second = nominal_ns.div_euclid(SECOND);
        let is_trigger = nominal_ns != second.saturating_mul(SECOND);
        let is_taken = || {
            self.asked_for()
                .any(|other_ns| other_ns.div_euclid(SECOND) == second)
                || self.acts_at(second)
        };

        let needs_millis = is_trigger && tx.has(features::EVERY_SCHEDULED_TIME) && is_taken();
        if !needs_millis {
            return format!("{prefix}-{}", rfc3339(at));
        }

        // The prefix was checked to leave room for a time without milliseconds. ISO 8601's basic format, which has no
        // separators, fits milliseconds into as many bytes.
        let mut time = rfc3339_millis(at);
        let is_too_long = prefix.len() + 1 + time.len() > tx.context.limits.run.id_length as usize;
        if is_too_long && tx.has(features::LIMITS_ON_EVERY_WAY_IN) {
            time = time.replace(['-', ':'], "");
        }
        format!("{prefix}-{time}")
    }

    /// Counts an action of the spec against the limit of remaining actions. Returns whether it may be taken.
    fn take_action(&mut self) -> bool {
        if !self.may_act() {
            return false;
        }
        if self.state().limited_actions {
            self.change_state(|state| state.remaining_actions -= 1);
        }
        true
    }

    /// Numbers an action, and sends the message that starts its workflow.
    ///
    /// An action is `tracked` if later ones may have to wait for it. Its workflow then reports its end to the schedule.
    fn start(
        &mut self,
        tx: &mut Transaction<'_>,
        action: &BufferedAction,
        tracked: bool,
    ) -> ApplyResult<()> {
        let Some(workflow) = self.workflow().cloned() else {
            return Ok(());
        };
        tx.note_schedule(ScheduleNote::Acted {
            delay_ns: tx.now().saturating_sub(action.actual_ns),
        });

        self.record.last_number += 1;
        let number = self.record.last_number;
        let request = self.request(tx, workflow, action, tracked)?;
        self.record.starting.push(StartingAction {
            number,
            nominal_ns: action.nominal_ns,
            workflow_id: request.workflow_id.clone(),
            tracked,
            closed: None,
        });

        let workflow_id = request.workflow_id.clone();
        let by = tracked.then(|| self.by(tx, number));
        let start = StartScheduled {
            request: Some(request),
            by,
            number,
            run_id: String::new(),
        };
        self.send(tx, &workflow_id, Body::StartScheduled(start));
        Ok(())
    }

    /// The return address to which the workflow of a tracked action reports its end.
    fn by(&self, tx: &Transaction<'_>, number: i64) -> ScheduledBy {
        ScheduledBy {
            entity_id: tx.entity.workflow_id.clone(),
            schedule_run_id: self.record.run_id.clone(),
            number,
        }
    }

    /// The start request for an action. Its request id is made from `last_number`, which must be the action's number.
    /// The action is `tracked` unless it runs side by side with others.
    fn request(
        &self,
        tx: &Transaction<'_>,
        workflow: NewWorkflowExecutionInfo,
        action: &BufferedAction,
        tracked: bool,
    ) -> ApplyResult<StartWorkflowExecutionRequest> {
        let nominal = rfc3339(Timestamp::from_nanos(action.nominal_ns));
        let mut attributes = workflow.search_attributes.unwrap_or_default();
        let schedule_attributes = [
            (
                "TemporalScheduledStartTime",
                typed_json("Datetime", &quote(&nominal)),
            ),
            (
                "TemporalScheduledById",
                typed_json("Keyword", &quote(&self.record.schedule_id)),
            ),
        ];
        attributes
            .indexed_fields
            .extend(schedule_attributes.map(|(name, value)| (name.to_string(), value)));

        Ok(StartWorkflowExecutionRequest {
            namespace: tx.namespace()?.name.clone(),
            workflow_id: self.workflow_id(tx, &workflow.workflow_id, action.nominal_ns),
            workflow_type: workflow.workflow_type,
            task_queue: workflow.task_queue,
            input: workflow.input,
            workflow_execution_timeout: workflow.workflow_execution_timeout,
            workflow_run_timeout: workflow.workflow_run_timeout,
            workflow_task_timeout: workflow.workflow_task_timeout,
            identity: self.identity(tx)?,
            request_id: request_id_of_action(&self.record.run_id, self.record.last_number),
            workflow_id_reuse_policy: Reuse::AllowDuplicate as i32,
            retry_policy: workflow.retry_policy,
            memo: workflow.memo,
            search_attributes: Some(attributes),
            header: workflow.header,
            // Workflows that run side by side have no predecessor whose result they could get.
            continued_failure: self.record.last_failure.clone().filter(|_| tracked),
            last_completion_result: self.record.last_result.clone().filter(|_| tracked),
            user_metadata: workflow.user_metadata,
            versioning_override: workflow.versioning_override,
            priority: workflow.priority,
            ..StartWorkflowExecutionRequest::default()
        })
    }

    /// The identity under which the schedule starts and stops workflows.
    fn identity(&self, tx: &Transaction<'_>) -> ApplyResult<String> {
        Ok(format!(
            "temporal-scheduler-{}-{}",
            tx.namespace()?.name,
            self.record.schedule_id
        ))
    }

    /// Asks the running workflows to stop, except those that were asked for this or a stronger stop before.
    fn stop_running(&mut self, tx: &mut Transaction<'_>, stop: ScheduleStop) -> ApplyResult<()> {
        let identity = self.identity(tx)?;
        let mut messages = Vec::new();
        for running in &mut self.record.running {
            // The order is `Unspecified`, `Cancel`, `Terminate`.
            if running.stop() < stop {
                running.stop = stop as i32;
                let stop = stop as i32;
                let identity = identity.clone();
                messages.push((
                    running.workflow_id.clone(),
                    StopScheduled {
                        first_run_id: running.run_id.clone(),
                        stop,
                        identity,
                    },
                ));
            }
        }

        for (workflow_id, message) in messages {
            self.send(tx, &workflow_id, Body::StopScheduled(message));
        }
        Ok(())
    }

    /// Records the answer to a start: the first run's id, or `None` if the workflow did not start, which drops the action.
    pub(super) fn start_answered(&mut self, now: i64, number: i64, run_id: Option<&str>) {
        let Some(at) = self
            .record
            .starting
            .iter()
            .position(|starting| starting.number == number)
        else {
            return;
        };
        let starting = self.record.starting.remove(at);
        let Some(run_id) = run_id else { return };

        self.record.action_count += 1;
        self.record.last_event_ns = now;
        // An action is tracked if later ones may have to wait for it. Only those count as running.
        if starting.tracked {
            self.record.running.push(RunningAction {
                number,
                workflow_id: starting.workflow_id.clone(),
                run_id: run_id.to_string(),
                stop: ScheduleStop::Unspecified as i32,
            });
        }

        let recent = &mut self.record.recent;
        // Answers may overtake each other; actions are shown in the order in which they were asked for.
        let place = recent.partition_point(|action| action.number < number);
        recent.insert(
            place,
            RecentAction {
                number,
                nominal_ns: starting.nominal_ns,
                actual_ns: now,
                workflow_id: starting.workflow_id,
                run_id: run_id.to_string(),
                status: Status::Running as i32,
            },
        );
        if recent.len() > RECENT_MAX {
            recent.remove(0);
        }

        // The report of the workflow's end may have overtaken this answer.
        if let Some(closed) = starting.closed {
            self.closed(number, &closed);
        }
    }

    /// Records that the workflow of an action has closed.
    pub(super) fn closed(&mut self, number: i64, closed: &ScheduledClosed) {
        let Some(at) = self
            .record
            .running
            .iter()
            .position(|running| running.number == number)
        else {
            // A close may overtake the answer to the start.
            if let Some(starting) = self
                .record
                .starting
                .iter_mut()
                .find(|starting| starting.number == number)
            {
                starting.closed = Some(closed.clone());
            }
            return;
        };

        let running = self.record.running.remove(at);
        if let Some(recent) = self
            .record
            .recent
            .iter_mut()
            .find(|recent| recent.number == number)
        {
            recent.status = closed.status;
        }

        match closed.status() {
            Status::Completed => {
                self.record.last_result = closed.result.clone();
                self.record.last_failure = None;
            }
            Status::Failed | Status::TimedOut => self.failed(&running.workflow_id, closed),
            _ => {}
        }
    }

    /// An action's workflow is gone without a report. It counts as terminated, which neither pauses
    /// the schedule nor changes its last result.
    pub(super) fn give_up(&mut self, number: i64) {
        let closed = ScheduledClosed {
            status: Status::Terminated as i32,
            ..ScheduledClosed::default()
        };
        self.closed(number, &closed);
    }

    /// Records the failure or timeout of an action's workflow, and pauses the schedule if its policy says so.
    fn failed(&mut self, workflow_id: &str, closed: &ScheduledClosed) {
        if closed.status() == Status::Failed {
            self.record.last_failure = closed.failure.clone();
        }

        let pauses = self
            .definition
            .policies
            .as_ref()
            .is_some_and(|policies| policies.pause_on_failure);
        if !pauses || self.state().paused {
            return;
        }

        let mut note = if closed.status() == Status::Failed {
            let message = closed
                .failure
                .as_ref()
                .map(|failure| failure.message.as_str())
                .unwrap_or_default();
            // The row keeps the failure itself as well, and lists show the note.
            let message = &message[..message.floor_char_boundary(limits::BLOB_SIZE_MAX)];
            format!("paused due to workflow failure: {workflow_id}: {message}")
        } else {
            format!("paused due to workflow timeout: {workflow_id}")
        };
        if self.level >= features::LIMITS_ON_EVERY_WAY_IN {
            note.truncate(note.floor_char_boundary(limits::PAUSE_NOTE_LENGTH_MAX));
        }
        self.set_paused(true, &note);
    }
}

/// Starts the missing workflow of a started action again, as the same action and under the run id that is known.
///
/// It is a repair, for a workflow that was lost. The action must still be among the recent ones.
pub(crate) fn start_again(tx: &mut Transaction<'_>, number: i64) -> ApplyResult<()> {
    let Some(mut schedule) = Schedule::find(tx)?.filter(|schedule| !schedule.is_closed()) else {
        return Ok(());
    };

    let recent = schedule
        .record
        .recent
        .iter()
        .find(|action| action.number == number)
        .cloned();
    let (Some(recent), Some(workflow)) = (recent, schedule.workflow().cloned()) else {
        return Ok(());
    };

    // Only an action that the schedule waits for gets a return address, to report its end to.
    let tracked = schedule
        .record
        .running
        .iter()
        .any(|action| action.number == number);
    let action = BufferedAction {
        nominal_ns: recent.nominal_ns,
        ..BufferedAction::default()
    };

    // The request id is made from this number. The change is harmless, since the schedule is not saved.
    schedule.record.last_number = number;
    let request = schedule.request(tx, workflow, &action, tracked)?;
    let request = Some(StartWorkflowExecutionRequest {
        workflow_id: recent.workflow_id.clone(),
        ..request
    });

    let by = tracked.then(|| schedule.by(tx, number));
    schedule.send(
        tx,
        &recent.workflow_id,
        Body::StartScheduled(StartScheduled {
            request,
            by,
            number,
            run_id: recent.run_id,
        }),
    );
    Ok(())
}

/// Asks the workflow of an action again to make way, if the schedule has asked it to and still
/// waits for it.
pub(crate) fn stop_again(tx: &mut Transaction<'_>, number: i64) -> ApplyResult<()> {
    let Some(schedule) = Schedule::find(tx)?.filter(|schedule| !schedule.is_closed()) else {
        return Ok(());
    };
    let running = &schedule.record.running;
    let Some(action) = running.iter().find(|action| action.number == number) else {
        return Ok(());
    };
    if action.stop() == ScheduleStop::Unspecified {
        return Ok(());
    }

    let stop = StopScheduled {
        first_run_id: action.run_id.clone(),
        stop: action.stop,
        identity: schedule.identity(tx)?,
    };
    schedule.send(tx, &action.workflow_id, Body::StopScheduled(stop));
    Ok(())
}

/// Stops waiting for the workflow of an action that can no longer report its end.
pub(crate) fn forget_action(tx: &mut Transaction<'_>, number: i64) -> ApplyResult<()> {
    let Some(mut schedule) = Schedule::find(tx)?.filter(|schedule| !schedule.is_closed()) else {
        return Ok(());
    };
    let running = &schedule.record.running;
    if !running.iter().any(|action| action.number == number) {
        return Ok(());
    }

    schedule.give_up(number);
    schedule.go_on(tx)?;
    schedule.save(tx);
    Ok(())
}
