//! A schedule and time: which actions are due, which are missed, and when its timer fires next.
//!
//! `processed_ns` in the record is the cursor. Actions up to it were buffered, skipped or missed, and the next one is sought after it.

use mainstay_api::log::Reply;
use mainstay_api::record::{BufferedAction, TimerRow};
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;
use mainstay_base::{Timestamp, features};
use mainstay_calendar::Occurrence;

use crate::state::convert::{nanos, time, time_ns};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, ScheduleNote, empty};

use super::{NANOS_PER_DAY, SECOND, Schedule, definition_row, requests, state_row};

/// The most actions in the buffer. Further ones are dropped and counted.
const BUFFER_MAX: usize = 1_000;
/// Backfills fill the buffer only this far, to leave room for the spec's actions.
const BACKFILL_ROOM: usize = BUFFER_MAX / 2;
/// Overdue actions that wait for the window of starts fill the buffer only this far, to leave room for triggers.
const CATCH_UP_ROOM: usize = BUFFER_MAX - 100;
/// The most times of the spec that one transition processes. The rest follows in the next.
const TIMES_MAX: usize = 2_000;
/// A schedule that will never act again is deleted this long after its last event.
const IDLE_NS: i64 = 7 * NANOS_PER_DAY;

/// The result of [`Schedule::last_between`].
pub(super) struct LastAction {
    occurrence: Occurrence,
    /// The second before the action's nominal time. With the cursor there, this action is the next one.
    pub(super) cursor_ns: i64,
}

/// Handles a schedule's timer. Actions up to `missed_until_ns` are skipped, which a restored cluster uses for what it missed.
pub(crate) fn fire(
    tx: &mut Transaction<'_>,
    row: &TimerRow,
    missed_until_ns: i64,
) -> ApplyResult<Reply> {
    tx.remove_timer(row.clone());
    let Some(mut schedule) = Schedule::find(tx)? else {
        return Ok(empty());
    };
    // The row may belong to an earlier schedule with this id, or have been replaced by another timer.
    let is_stale = schedule.record.run_id != row.run_id || schedule.record.timer_ns != row.due_ns;
    if is_stale {
        return Ok(empty());
    }

    schedule.record.timer_ns = 0;
    schedule.skip_until(tx, missed_until_ns);

    // The timer of a deleted schedule marks the end of its retention.
    if schedule.is_closed() {
        tx.delete(state_row());
        tx.delete(definition_row());
        return Ok(empty());
    }

    // A schedule is deleted once it will never act again by itself, and has been idle long enough.
    if schedule.has_expired(tx.now()) {
        schedule.close(tx)?;
    } else {
        // Take the actions that are due, and set the timer again.
        schedule.go_on(tx)?;
    }
    schedule.save(tx);
    Ok(empty())
}

impl Schedule {
    /// Buffers the actions that are due, starts those that may start, and sets the timer. The caller saves the schedule.
    pub(super) fn go_on(&mut self, tx: &mut Transaction<'_>) -> ApplyResult<()> {
        debug_assert!(!self.is_closed(), "a deleted schedule would act");
        let missed_before = self.record.missed_catchup_window;
        let dropped_before = self.record.buffer_dropped;

        // This bounds the work of one transition: the number of the spec's times that it looks at.
        let mut times_left = TIMES_MAX;
        self.buffer_due_actions(tx, &mut times_left);
        self.buffer_backfills(tx.now(), &mut times_left);

        // Report the newly missed and dropped actions to the shard, one note for each.
        for _ in missed_before..self.record.missed_catchup_window {
            tx.note_schedule(ScheduleNote::MissedCatchupWindow);
        }
        for _ in dropped_before..self.record.buffer_dropped {
            tx.note_schedule(ScheduleNote::BufferOverrun);
        }

        // Start the buffered actions that the overlap policies allow.
        self.work_off(tx)?;

        let due_ns = self.next_wakeup_ns(tx);
        let expects_message = !self.record.starting.is_empty() || !self.record.running.is_empty();
        debug_assert!(
            due_ns != 0 || expects_message || self.state().paused,
            "nothing would ever wake the schedule"
        );
        self.arm(tx, due_ns);
        Ok(())
    }

    /// Deletes the schedule. Its rows stay for the namespace's retention period, to tell a deleted schedule from one that never existed.
    pub(super) fn close(&mut self, tx: &mut Transaction<'_>) -> ApplyResult<()> {
        debug_assert!(!self.is_closed(), "its retention would begin anew");
        self.record.close_ns = tx.now();
        self.listed_changed = true;
        requests::forget(tx)?;

        // These can be large, and are not needed any more.
        self.record.buffered.clear();
        self.record.backfills.clear();
        self.record.last_result = None;
        self.record.last_failure = None;

        let retention_ns = tx.namespace()?.retention_ns;
        self.arm(tx, tx.now().saturating_add(retention_ns));
        Ok(())
    }

    /// Moves the schedule's timer to `due_ns`. A time of 0 removes it.
    pub(super) fn arm(&mut self, tx: &mut Transaction<'_>, due_ns: i64) {
        if self.record.timer_ns == due_ns {
            return;
        }

        if self.record.timer_ns != 0 {
            tx.remove_timer(self.timer(tx, self.record.timer_ns));
        }
        self.record.timer_ns = due_ns;
        if due_ns != 0 {
            tx.add_timer(self.timer(tx, due_ns));
        }
    }

    /// The spec's first action whose nominal time is after `after_ns`, with this schedule's jitter.
    pub(super) fn next_after(&self, after_ns: i64) -> Option<Occurrence> {
        let next = self
            .spec
            .as_ref()?
            .next_after(Timestamp::from_nanos(after_ns), self.jitter_seed());
        debug_assert!(
            next.is_none_or(|next| next.actual.as_nanos() > after_ns),
            "a time that has passed would come again"
        );
        next
    }

    /// Buffers the spec's actions that are due, or counts them as missed. Each uses up one of `times_left`.
    ///
    /// `processed_ns` is the cursor: the time up to which actions have been handled.
    fn buffer_due_actions(&mut self, tx: &Transaction<'_>, times_left: &mut usize) {
        let now = tx.now();
        let catchup_ns = self.catchup_ns();
        // `is_catching_up` holds further actions back while the buffer is nearly full, if all of them may start.
        while *times_left > 0 && self.may_act() && !self.is_catching_up(tx) {
            let Some(next) = self.next_after(self.record.processed_ns) else {
                break;
            };
            let due_ns = next.actual.as_nanos();
            if due_ns > now {
                break;
            }

            *times_left -= 1;
            self.record.processed_ns = due_ns;
            if now - due_ns > catchup_ns {
                self.record.missed_catchup_window += 1;
            } else {
                self.buffer_scheduled(next);
            }
        }

        // While the schedule may not act, its actions are skipped without being counted. Otherwise the cursor must not move on to `now`: an
        // action whose nominal time has passed may still wait for its jitter. Older feature levels move it anyway.
        let skips_jittered_action = *times_left > 0 && !tx.has(features::EVERY_SCHEDULED_TIME);
        if !self.may_act() || skips_jittered_action {
            self.skip_until(tx, now);
        }
    }

    /// Whether further due actions must wait outside the nearly full buffer. It would drop them, although `AllowAll` lets all of them start.
    fn is_catching_up(&self, tx: &Transaction<'_>) -> bool {
        let allows_all = |action: &BufferedAction| {
            matches!(
                action.overlap_policy(),
                Overlap::AllowAll | Overlap::Unspecified
            )
        };

        self.record.buffered.len() >= CATCH_UP_ROOM
            && tx.has(features::PACED_WORK)
            && self.overlap_policy() == Overlap::AllowAll
            && self.record.buffered.iter().any(allows_all)
    }

    /// Skips the actions that were due by `until_ns`, without counting them. The cursor never moves back.
    pub(super) fn skip_until(&mut self, tx: &Transaction<'_>, until_ns: i64) {
        let after = if tx.has(features::JITTER_SURVIVES_CHANGES) {
            self.before_next_due(until_ns)
        } else {
            until_ns
        };
        self.record.processed_ns = self.record.processed_ns.max(after);
    }

    /// The cursor from which the first action that is due after `now` is found.
    ///
    /// That is `now`, unless an action whose nominal time has passed still waits for its jitter. Only the last such action can, since jitter
    /// ends before the next nominal time.
    pub(super) fn before_next_due(&self, now: i64) -> i64 {
        let earliest = self
            .record
            .processed_ns
            .max(now.saturating_sub(self.jitter_ns()));
        match self.last_between(earliest, now) {
            Some(last) if last.occurrence.actual.as_nanos() > now => last.cursor_ns,
            _ => now,
        }
    }

    /// The most jitter that the spec allows.
    pub(super) fn jitter_ns(&self) -> i64 {
        let spec = self.definition.spec.as_ref();
        nanos(spec.and_then(|spec| spec.jitter.as_ref()))
    }

    /// Finds the last action whose nominal time is after `after_ns` and not after `until_ns`.
    /// The result also has the cursor from which that action is the next one.
    pub(super) fn last_between(&self, after_ns: i64, until_ns: i64) -> Option<LastAction> {
        let first_after = |second: i64| {
            self.next_after(second.saturating_mul(SECOND))
                .filter(|next| next.nominal.as_nanos() <= until_ns)
        };

        let mut low = after_ns.div_euclid(SECOND);
        let mut high = until_ns.div_euclid(SECOND);
        if low >= high || first_after(low).is_none() {
            return None;
        }

        // A binary search for the last second that has an action after it. The span may be as long as millions of intervals.
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if first_after(middle).is_some() {
                low = middle;
            } else {
                high = middle;
            }
        }

        Some(LastAction {
            occurrence: first_after(low)?,
            cursor_ns: low.saturating_mul(SECOND),
        })
    }

    /// The nominal time of the action that is about to be taken, if there is one: that time has come, but its jitter or its timer is pending.
    pub(super) fn owed_action(&self, now: i64) -> Option<Timestamp> {
        let next = self.next_after(self.record.processed_ns)?;

        let has_come = next.nominal.as_nanos() <= now;
        let is_missed = now.saturating_sub(next.actual.as_nanos()) > self.catchup_ns();
        if self.may_act() && has_come && !is_missed {
            Some(next.nominal)
        } else {
            None
        }
    }

    /// Buffers the next actions of the queued backfills, oldest backfill first, as far as there is room. Each uses up one of `times_left`.
    fn buffer_backfills(&mut self, now: i64, times_left: &mut usize) {
        while let Some(request) = self.record.backfills.first() {
            if *times_left == 0 || self.record.buffered.len() >= BACKFILL_ROOM {
                return;
            }

            let policy = request.overlap_policy();
            let end_ns = time_ns(request.end_time.as_ref());
            let next = self.next_after(time_ns(request.start_time.as_ref()));
            let Some(next) = next.filter(|next| next.actual.as_nanos() <= end_ns) else {
                self.record.backfills.remove(0);
                continue;
            };

            *times_left -= 1;
            let occurrence = Occurrence {
                nominal: next.nominal,
                actual: Timestamp::from_nanos(now),
            };
            self.buffer_manual(occurrence, policy);

            // The stored start time is the backfill's cursor.
            self.record.backfills[0].start_time = time(next.actual.as_nanos());
        }
    }

    /// Buffers an action of the spec, to which the schedule's overlap policy applies.
    fn buffer_scheduled(&mut self, at: Occurrence) {
        self.buffer(BufferedAction {
            nominal_ns: at.nominal.as_nanos(),
            actual_ns: at.actual.as_nanos(),
            overlap_policy: Overlap::Unspecified as i32,
            manual: false,
        });
    }

    /// Buffers the action of a trigger or a backfill, which ignores a pause and the limit on actions.
    pub(super) fn buffer_manual(&mut self, at: Occurrence, policy: Overlap) {
        self.buffer(BufferedAction {
            nominal_ns: at.nominal.as_nanos(),
            actual_ns: at.actual.as_nanos(),
            overlap_policy: policy as i32,
            manual: true,
        });
    }

    /// Adds an action to the buffer, or counts it as dropped if the buffer is full.
    fn buffer(&mut self, action: BufferedAction) {
        if self.record.buffered.len() >= BUFFER_MAX {
            self.record.buffer_dropped += 1;
        } else {
            self.record.buffered.push(action);
        }
    }

    /// When the schedule's timer must fire next, or 0 if only a command or a message can give it something to do.
    fn next_wakeup_ns(&self, tx: &Transaction<'_>) -> i64 {
        let now = tx.now();

        // Only a limited number of starts may be unanswered. At that limit, a timer for an overdue action would fire
        // again and again. The next answer wakes the schedule instead.
        let is_window_full = self.room_for_starts(tx) == 0;
        if is_window_full
            && let Some(next) = self.next_after(self.record.processed_ns)
            && next.actual.as_nanos() <= now
        {
            return 0;
        }

        // A backfill that could go on does so in the next transition.
        let has_room = self.record.buffered.len() < BACKFILL_ROOM && !is_window_full;
        if !self.record.backfills.is_empty() && has_room {
            return now.saturating_add(1);
        }

        // A schedule may act if it is not paused and has actions left. `processed_ns` is the time up to which its
        // actions have been handled.
        if self.may_act()
            && let Some(next) = self.next_after(self.record.processed_ns)
        {
            return next.actual.as_nanos();
        }

        // A schedule with no next time and no action under way only waits to expire.
        if self.is_idle() { self.expiry_ns() } else { 0 }
    }

    /// Whether the schedule is not paused, and has no buffered, starting or running action. Without a next time, it then only waits to expire.
    fn is_idle(&self) -> bool {
        let record = &self.record;
        !self.state().paused
            && record.buffered.is_empty()
            && record.starting.is_empty()
            && record.running.is_empty()
    }

    /// When an idle schedule expires: [`IDLE_NS`] after its creation or its last update, patch or action.
    fn expiry_ns(&self) -> i64 {
        let record = &self.record;
        let last_event_ns = record
            .create_ns
            .max(record.update_ns)
            .max(record.last_event_ns);
        last_event_ns.saturating_add(IDLE_NS)
    }

    /// Whether the schedule will never act again by itself, and has been idle long enough to be deleted.
    fn has_expired(&self, now: i64) -> bool {
        let has_next = self.may_act() && self.next_after(self.record.processed_ns).is_some();
        !has_next && self.is_idle() && self.record.backfills.is_empty() && self.expiry_ns() <= now
    }
}
