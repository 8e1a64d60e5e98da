//! Schedules. The note with which the migration pauses one says which action was next, so that neither
//! cluster misses or repeats an action when the schedule is resumed there.

use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, TryStreamExt};
use mainstay_api::log::{ScheduleCopy, import_copy::Change};
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;
use mainstay_api::temporal::schedule::v1::schedule_action::Action;
use mainstay_api::temporal::schedule::v1::{BackfillRequest, SchedulePatch, ScheduleState};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{nanos, time, time_ns};
use mainstay_base::limits::ID_LENGTH_MAX;
use mainstay_base::sync::lock;
use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use prost::Message;

use crate::server::{Server, call, for_each, found, request};
use crate::switches::is_switched_off;
use crate::{Migration, Result};

type Description = api::DescribeScheduleResponse;

/// The note of the migration's pause is this prefix, the time of the next action or "none", a
/// semicolon, and the earlier note.
const PAUSE_PREFIX: &str = "paused by mainstay migrate; the next action was at ";
const MATCHING_TIMES_MAX: usize = 100_000;
/// A buffer holds 1,000 actions. One that is smaller than this has not dropped any lately.
const BUFFER_NEARLY_FULL: i64 = 900;

pub(crate) fn state(description: &mut Description) -> &mut ScheduleState {
    description
        .schedule
        .get_or_insert_default()
        .state
        .get_or_insert_default()
}

/// The note of the migration's pause, for a schedule whose next action is due at `next_ns`.
pub(crate) fn pause_note(next_ns: i64, earlier_note: &str) -> String {
    let next = time(next_ns).map_or("none".into(), |at| at.to_string());
    let mut note = format!("{PAUSE_PREFIX}{next};{earlier_note}");
    note.truncate(note.floor_char_boundary(ID_LENGTH_MAX));
    note
}

/// Removes the migration's pause from a description, and returns the time of the next action that it
/// recorded, or 0 if there was none. `None` if the migration has not paused the schedule.
pub(crate) fn take_pause(description: &mut Description) -> Option<i64> {
    let state = state(description);
    if !state.paused {
        return None;
    }
    let (next, earlier_note) = state.notes.strip_prefix(PAUSE_PREFIX)?.split_once(';')?;
    let next_ns = time_ns(next.parse().ok().as_ref());

    state.notes = earlier_note.into();
    state.paused = false;
    Some(next_ns)
}

/// The time of a schedule's latest action, or 0 if it has taken none.
pub(crate) fn last_action_ns(description: &Description) -> i64 {
    let recent = description
        .info
        .iter()
        .flat_map(|info| &info.recent_actions);
    recent
        .map(|action| {
            time_ns(action.schedule_time.as_ref()).min(time_ns(action.actual_time.as_ref()))
        })
        .max()
        .unwrap_or(0)
}

impl Server {
    pub(crate) async fn describe_schedule(&self, id: &str) -> Result<Option<Description>> {
        found(
            call!(
                self,
                api::DescribeScheduleRequest {
                    schedule_id: id.into()
                }
            )
            .await,
        )
    }

    /// The times of a schedule's actions, or the first [`MATCHING_TIMES_MAX`]. One call lists only a thousand.
    pub(crate) async fn matching_times(
        &self,
        id: &str,
        mut after_ns: i64,
        until_ns: i64,
    ) -> Result<Vec<i64>> {
        let mut times = Vec::new();
        while times.len() < MATCHING_TIMES_MAX && after_ns < until_ns {
            let page = call!(
                self,
                api::ListScheduleMatchingTimesRequest {
                    schedule_id: id.into(),
                    start_time: time(after_ns + 1),
                    end_time: time(until_ns)
                }
            )
            .await?;
            times.extend(page.start_time.iter().map(|at| time_ns(Some(at))));

            let Some(last_ns) = times.last().copied().filter(|last_ns| *last_ns > after_ns) else {
                break;
            };
            after_ns = last_ns;
        }
        Ok(times)
    }

    /// Calls `work` with the id of each schedule, several at a time.
    pub(crate) async fn for_each_schedule<'a>(
        &'a self,
        work: &(dyn Fn(String) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<()> {
        let listed = self.list(request!(
            self,
            api::ListSchedulesRequest {
                maximum_page_size: 100
            }
        ));
        for_each(listed.map_ok(|entry| entry.schedule_id).boxed(), work).await
    }
}

impl Migration {
    /// Calls `work` with the id of each of the source's schedules. If it has switched schedules off, those that it has all
    /// the same are blockers.
    async fn for_each_source_schedule<'a>(
        &'a self,
        work: &(dyn Fn(String) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<()> {
        match self.source.for_each_schedule(work).await {
            Err(error) if is_switched_off(&error) => self.report_hidden_schedules().await,
            other => other,
        }
    }

    /// Patches a schedule at the source. One that was deleted meanwhile is ignored.
    async fn patch(&self, id: &str, request_id: String, patch: SchedulePatch) -> Result<()> {
        let request = request!(
            self.source,
            api::PatchScheduleRequest {
                schedule_id: id.into(),
                identity: IDENTITY.into(),
                request_id,
                patch: Some(patch)
            }
        );
        found(self.source.call_patiently(&request).await).map(drop)
    }

    /// Sends a patch of an abort to a schedule that was `paused`. Two aborts that have read the same state of it send the same
    /// request id, or each would backfill its actions.
    pub(crate) async fn patch_once(
        &self,
        id: &str,
        paused: &Description,
        patch: SchedulePatch,
    ) -> Result<()> {
        let purpose = if patch.unpause.is_empty() {
            "backfill"
        } else {
            "resume"
        };
        let token = &paused.conflict_token;
        let request_id = self.shared_id(&format!("{purpose} {} {token:?} {id}", self.target_id));
        self.patch(id, request_id, patch).await
    }

    /// Pauses all of the source's schedules that are not paused yet.
    pub(crate) async fn pause_schedules(&self) -> Result<()> {
        self.for_each_source_schedule(&|id| self.pause_schedule(id).boxed())
            .await
    }

    /// Pauses a schedule at the source, unless it is paused already. The note of the pause records the time of the next
    /// action and the earlier note, so that either cluster can resume the schedule from there.
    pub(crate) async fn pause_schedule(&self, id: String) -> Result<()> {
        let Some(mut description) = self.source.describe_schedule(&id).await? else {
            return Ok(());
        };
        if state(&mut description).paused {
            return Ok(());
        }
        if self.phase() == crate::Phase::Finishing {
            self.warn(
                "schedule",
                &id,
                "it was created or resumed at the source after the cutover, and is paused now",
                "make that change at the target",
            );
        }

        let next_ns = self.next_action_ns(&id, &description).await?;
        let pause = pause_note(next_ns, &state(&mut description).notes);
        self.patch(
            &id,
            self.new_id(),
            SchedulePatch {
                pause,
                ..SchedulePatch::default()
            },
        )
        .await?;

        // Temporal takes a patch as a signal. The description returns only when it has been applied.
        self.source.describe_schedule(&id).await.map(drop)
    }

    /// The time of the first action that a schedule has not taken, or 0 if there is none. A pause drops the
    /// buffered actions that wait for a running workflow, so the first of those counts.
    pub(crate) async fn next_action_ns(&self, id: &str, description: &Description) -> Result<i64> {
        let info = description.info.clone().unwrap_or_default();
        let next_ns = time_ns(info.future_action_times.first());
        let policy = description
            .schedule
            .as_ref()
            .and_then(|schedule| schedule.policies)
            .unwrap_or_default()
            .overlap_policy();
        if info.buffer_size <= 0
            || matches!(policy, Overlap::Unspecified | Overlap::Skip)
            || info.recent_actions.is_empty()
        {
            return Ok(next_ns);
        }

        // The description has only the size of the buffer, so list the times since the last action.
        let until_ns = if next_ns > 0 {
            next_ns - 1
        } else {
            self.now_ns()
        };
        let due = self
            .source
            .matching_times(id, last_action_ns(description), until_ns)
            .await?;
        if (due.len() as i64) < info.buffer_size {
            self.warn(
                "schedule",
                id,
                "its buffered triggers and backfills do not move",
                "repeat them at the target",
            );
        }

        // Times that are not in the buffer are taken to have come before those in it, during a pause, or after them, when it was full.
        // `buffer_dropped` counts over the schedule's whole life, so it does not say which.
        let unbuffered = due.len().saturating_sub(info.buffer_size as usize);
        let dropped = if info.buffer_size >= BUFFER_NEARLY_FULL {
            info.buffer_dropped.max(0)
        } else {
            0
        };
        let earlier = unbuffered.saturating_sub(dropped as usize);
        if earlier > 0 && due.len() >= MATCHING_TIMES_MAX {
            self.warn(
                "schedule",
                id,
                "its buffered actions do not move",
                &format!("use `{}`", self.target.command("schedule backfill")),
            );
            return Ok(next_ns);
        }

        // The other policies skip times all along.
        if unbuffered > 0 && policy == Overlap::BufferAll {
            let problem = "it was paused or has dropped actions, so the times of its buffered actions are estimated";
            self.warn(
                "schedule",
                id,
                problem,
                &format!(
                    "check the next actions of `{}` at the target",
                    self.target.command("schedule describe")
                ),
            );
        }
        Ok(due.get(earlier).copied().unwrap_or(next_ns))
    }

    /// Resumes the source's schedules that the migration has paused.
    pub(crate) async fn resume_schedules(&self) -> Result<()> {
        // The clock is read once, and only if a schedule is to be resumed.
        let clock_reading = self.stay_behind_source_clock().boxed().shared();
        self.for_each_source_schedule(&|id| self.resume_schedule(id, clock_reading.clone()).boxed())
            .await
    }

    /// Resumes a schedule at the source if the migration has paused it, and backfills the actions that it has missed in
    /// the same patch. `clock_reading` is [`Self::stay_behind_source_clock`].
    async fn resume_schedule(
        &self,
        id: String,
        clock_reading: impl Future<Output = bool>,
    ) -> Result<()> {
        let Some(mut description) = self.source.describe_schedule(&id).await? else {
            return Ok(());
        };
        // `next_ns` is the time of the next action that the migration's pause recorded, or 0 if there was none.
        let Some(next_ns) = take_pause(&mut description) else {
            if self.was_aborted_before && !state(&mut description).paused {
                self.warn_of_interrupted_abort();
            }
            return Ok(());
        };
        let is_clock_known = clock_reading.await;
        let next_ns = self.first_not_taken_ns(&id, next_ns).await?;
        self.ensure_in_charge().await?;

        // Actions are due at whole seconds, and none must fall between the end of the backfill and the patch.
        self.wait_for_early_in_second().await;
        let now_ns = self.backfill_end_ns(&description, is_clock_known);

        // The backfill begins behind the last action, and within the catch-up window.
        let schedule = description.schedule.clone().unwrap_or_default();
        let window_ns = schedule
            .policies
            .and_then(|policies| policies.catchup_window)
            .map_or(i64::MAX, |window| nanos(Some(&window)));
        let from_ns = next_ns
            .max(last_action_ns(&description).saturating_add(SECOND / 100))
            .max(now_ns.saturating_sub(window_ns));
        let ScheduleState {
            notes,
            limited_actions,
            ..
        } = schedule.state.unwrap_or_default();
        let has_missed = next_ns > 0 && from_ns <= now_ns;

        // A backfill would not count against the limit, and finds actions by their times without jitter.
        let is_exact =
            !limited_actions && nanos(schedule.spec.and_then(|spec| spec.jitter).as_ref()) == 0;
        if has_missed && !is_exact {
            let problem = format!(
                "it has missed its actions from {} on",
                time(from_ns).unwrap_or_default()
            );
            self.warn(
                "schedule",
                &id,
                &problem,
                &format!("use `{}`", self.source.command("schedule backfill")),
            );
        }

        let mut backfill_request = Vec::new();
        if has_missed && is_exact {
            backfill_request.push(BackfillRequest {
                start_time: time(from_ns.saturating_sub(1)),
                end_time: time(now_ns),
                ..<_>::default()
            });
        }
        // An empty note would mean that the patch does not unpause.
        let unpause = if notes.is_empty() {
            "resumed by mainstay migrate".into()
        } else {
            notes
        };
        self.patch_once(
            &id,
            &description,
            SchedulePatch {
                unpause,
                backfill_request,
                ..SchedulePatch::default()
            },
        )
        .await?;

        if !is_exact {
            return Ok(());
        }

        // The schedule runs again, so a repeated command would pass it over. A blocker or an error would be forgotten then.
        if let Err(error) = self.close_gap(&id, &description, now_ns).await {
            let problem = format!(
                "it is resumed, and may have missed an action just after {}: {error}",
                time(now_ns).unwrap_or_default()
            );
            let backfill = self.source.command("schedule backfill");
            let remedy = format!("look for its workflow, and use `{backfill}`");
            self.warn("schedule", &id, &problem, &remedy);
        }
        Ok(())
    }

    /// Waits until the wall clock is early in a second. Actions are due at whole seconds, and none must fall
    /// between the end of a backfill and the patch that carries it.
    async fn wait_for_early_in_second(&self) {
        let fraction_ns = self.now_ns().rem_euclid(SECOND);
        if !(SECOND / 10..SECOND / 3).contains(&fraction_ns) {
            let wait_ns = (SECOND / 10 - fraction_ns).rem_euclid(SECOND);
            self.host
                .sleep(Duration::from_nanos(wait_ns.unsigned_abs()))
                .await;
        }
    }

    /// Copies the source's schedules. The final pass also deletes the copies of those that are gone. Call it
    /// after the runs are copied, since a schedule is linked to those that are open at the target.
    pub(crate) async fn copy_schedules(&self, is_final: bool) -> Result<()> {
        lock(&self.report).schedules = 0;
        self.for_each_source_schedule(&|id| self.copy_schedule(id, is_final).boxed())
            .await?;

        let remove_if_gone = |schedule_id: String| async move {
            if self.source.describe_schedule(&schedule_id).await?.is_none() {
                // Once another command has opened the target, this may be a user's schedule.
                self.ensure_in_charge().await?;
                found(
                    call!(
                        self.target,
                        api::DeleteScheduleRequest {
                            schedule_id,
                            identity: IDENTITY.into()
                        }
                    )
                    .await,
                )?;
            }
            Ok(())
        };
        if !is_final {
            return Ok(());
        }

        // A target that has the source's settings may have schedules switched off too.
        let removed = self
            .target
            .for_each_schedule(&|id| remove_if_gone(id).boxed())
            .await;
        match removed {
            Err(error) if is_switched_off(&error) => Ok(()),
            other => other,
        }
    }

    /// Imports one schedule at the target, without the migration's pause and with the time of its next action. In the
    /// final pass all schedules of the source must be paused, so one that is not is a blocker.
    async fn copy_schedule(&self, id: String, is_final: bool) -> Result<()> {
        let Some(mut description) = self.source.describe_schedule(&id).await? else {
            return Ok(());
        };
        lock(&self.report).schedules += 1;
        if is_final && !state(&mut description).paused {
            self.block(
                "schedule",
                &id,
                "it was created or resumed after the fence",
                "repeat the command",
            );
        }

        // This removes the migration's pause from the description, and yields the time that its note recorded.
        let next_action_ns = take_pause(&mut description).unwrap_or(0);
        if let Some(Action::StartWorkflow(workflow)) = description
            .schedule
            .as_ref()
            .and_then(|schedule| schedule.action.as_ref()?.action.as_ref())
        {
            self.note_queues(
                workflow
                    .task_queue
                    .iter()
                    .map(|queue| queue.name.clone())
                    .collect(),
            )
            .await?;
        }

        let mut copy = ScheduleCopy {
            schedule_id: id.clone(),
            description: description.encode_to_vec().into(),
            next_action_ns,
            run_id: self.new_id(),
            ..ScheduleCopy::default()
        };
        self.add_last_result(&description, &mut copy).await?;
        self.block_if_refused(
            "schedule",
            &id,
            self.import("", Change::Schedule(copy)).await,
        )
    }
}
