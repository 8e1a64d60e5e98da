//! Schedules. The note of their pause says which action was next, so whoever resumes them misses and repeats none.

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
use crate::{Migration, Result};

type Description = api::DescribeScheduleResponse;

/// The note of a fence is this, the time of the next action or "none", a semicolon, and the note before.
const FENCE: &str = "paused by mainstay migrate; the next action was at ";
const MATCHING_TIMES_MAX: usize = 100_000;
/// A buffer holds 1,000 actions. One that is smaller than this has not dropped any lately.
const BUFFER_NEARLY_FULL: i64 = 900;

fn state(shown: &mut Description) -> &mut ScheduleState {
    shown
        .schedule
        .get_or_insert_default()
        .state
        .get_or_insert_default()
}

/// Takes the fence out of a description, if it has one, and returns the time of the next action.
fn take_fence(shown: &mut Description) -> Option<i64> {
    let state = state(shown);
    let (next, before) = state
        .notes
        .strip_prefix(FENCE)
        .filter(|_| state.paused)?
        .split_once(';')?;
    let next_ns = time_ns(next.parse().ok().as_ref());
    (state.notes, state.paused) = (before.into(), false);
    Some(next_ns)
}

fn last_action_ns(shown: &Description) -> i64 {
    let recent = shown.info.iter().flat_map(|info| &info.recent_actions);
    recent
        .map(|it| time_ns(it.schedule_time.as_ref()).min(time_ns(it.actual_time.as_ref())))
        .max()
        .unwrap_or(0)
}

impl Server {
    async fn describe_schedule(&self, id: &str) -> Result<Option<Description>> {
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
    async fn matching_times(&self, id: &str, mut after_ns: i64, until_ns: i64) -> Result<Vec<i64>> {
        let mut times = Vec::new();
        while times.len() < MATCHING_TIMES_MAX && after_ns < until_ns {
            let (schedule_id, start_time, end_time) =
                (id.into(), time(after_ns + 1), time(until_ns));
            let page = call!(
                self,
                api::ListScheduleMatchingTimesRequest {
                    schedule_id,
                    start_time,
                    end_time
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

    async fn for_each_schedule<'a>(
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
    async fn patch(&self, id: &str, patch: SchedulePatch) -> Result<()> {
        let (schedule_id, identity, request_id) = (id.into(), IDENTITY.into(), self.new_id());
        found(
            call!(
                self.source,
                api::PatchScheduleRequest {
                    schedule_id,
                    identity,
                    request_id,
                    patch: Some(patch)
                }
            )
            .await,
        )
        .map(drop)
    }

    pub(crate) async fn fence_schedules(&self) -> Result<()> {
        self.source
            .for_each_schedule(&|id| self.fence_schedule(id).boxed())
            .await
    }

    async fn fence_schedule(&self, id: String) -> Result<()> {
        let Some(mut shown) = self.source.describe_schedule(&id).await? else {
            return Ok(());
        };
        if state(&mut shown).paused {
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
        let next = time(self.next_action_ns(&id, &shown).await?)
            .map_or("none".into(), |at| at.to_string());
        let mut pause = format!("{FENCE}{next};{}", state(&mut shown).notes);
        pause.truncate(pause.floor_char_boundary(ID_LENGTH_MAX));
        self.patch(
            &id,
            SchedulePatch {
                pause,
                ..SchedulePatch::default()
            },
        )
        .await?;
        // Temporal takes a patch as a signal. This returns when it has been applied.
        self.source.describe_schedule(&id).await.map(drop)
    }

    /// A pause drops the actions that wait for a running workflow, so the first of those counts.
    async fn next_action_ns(&self, id: &str, shown: &Description) -> Result<i64> {
        let info = shown.info.clone().unwrap_or_default();
        let next_ns = time_ns(info.future_action_times.first());
        let policy = shown
            .schedule
            .as_ref()
            .and_then(|it| it.policies)
            .unwrap_or_default()
            .overlap_policy();
        if info.buffer_size <= 0
            || matches!(policy, Overlap::Unspecified | Overlap::Skip)
            || info.recent_actions.is_empty()
        {
            return Ok(next_ns);
        }
        let until_ns = if next_ns > 0 {
            next_ns - 1
        } else {
            self.now_ns()
        };
        let due = self
            .source
            .matching_times(id, last_action_ns(shown), until_ns)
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
                "use `temporal schedule backfill`",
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
                "check the next actions of `temporal schedule describe` at the target",
            );
        }
        Ok(due.get(earlier).copied().unwrap_or(next_ns))
    }

    pub(crate) async fn unfence_schedules(&self) -> Result<()> {
        self.source
            .for_each_schedule(&|id| self.unfence_schedule(id).boxed())
            .await
    }

    /// One patch resumes it and backfills what it has missed.
    async fn unfence_schedule(&self, id: String) -> Result<()> {
        let Some(mut shown) = self.source.describe_schedule(&id).await? else {
            return Ok(());
        };
        let Some(next_ns) = take_fence(&mut shown) else {
            return Ok(());
        };
        // Actions are due at whole seconds. None must fall between the backfill's end and the patch.
        let fraction_ns = self.now_ns().rem_euclid(SECOND);
        if !(SECOND / 10..SECOND / 3).contains(&fraction_ns) {
            self.host
                .sleep(Duration::from_nanos(
                    (SECOND / 10 - fraction_ns)
                        .rem_euclid(SECOND)
                        .unsigned_abs(),
                ))
                .await;
        }
        let (now_ns, schedule) = (self.now_ns(), shown.schedule.clone().unwrap_or_default());
        let window_ns = schedule
            .policies
            .and_then(|it| it.catchup_window)
            .map_or(i64::MAX, |it| nanos(Some(&it)));
        let from_ns = next_ns
            .max(last_action_ns(&shown).saturating_add(SECOND / 100))
            .max(now_ns.saturating_sub(window_ns));
        let ScheduleState {
            notes,
            limited_actions,
            ..
        } = schedule.state.unwrap_or_default();
        let has_missed = next_ns > 0 && from_ns <= now_ns;
        // A backfill would not count against the limit, and finds actions by their times without jitter.
        let is_exact =
            !limited_actions && nanos(schedule.spec.and_then(|it| it.jitter).as_ref()) == 0;
        if has_missed && !is_exact {
            let problem = format!(
                "it has missed its actions from {} on",
                time(from_ns).unwrap_or_default()
            );
            self.warn(
                "schedule",
                &id,
                &problem,
                "use `temporal schedule backfill`",
            );
        }
        let missed = BackfillRequest {
            start_time: time(from_ns.saturating_sub(1)),
            end_time: time(now_ns),
            ..<_>::default()
        };
        let unpause = if notes.is_empty() {
            "resumed by mainstay migrate".into()
        } else {
            notes
        };
        let backfill_request = (has_missed && is_exact)
            .then_some(missed)
            .into_iter()
            .collect();
        self.patch(
            &id,
            SchedulePatch {
                unpause,
                backfill_request,
                ..SchedulePatch::default()
            },
        )
        .await
    }

    /// After the runs, since a schedule is linked to those that are open at the target.
    pub(crate) async fn copy_schedules(&self, is_final: bool) -> Result<()> {
        lock(&self.report).schedules = 0;
        self.source
            .for_each_schedule(&|id| self.copy_schedule(id, is_final).boxed())
            .await?;
        let remove_if_gone = |schedule_id: String| async move {
            if self.source.describe_schedule(&schedule_id).await?.is_none() {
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
        if is_final {
            self.target
                .for_each_schedule(&|id| remove_if_gone(id).boxed())
                .await
        } else {
            Ok(())
        }
    }

    async fn copy_schedule(&self, id: String, is_final: bool) -> Result<()> {
        let Some(mut shown) = self.source.describe_schedule(&id).await? else {
            return Ok(());
        };
        lock(&self.report).schedules += 1;
        if is_final && !state(&mut shown).paused {
            self.block(
                "schedule",
                &id,
                "it was created or resumed after the fence",
                "repeat the command",
            );
        }
        let next_action_ns = take_fence(&mut shown).unwrap_or(0);
        if let Some(Action::StartWorkflow(workflow)) = shown
            .schedule
            .as_ref()
            .and_then(|it| it.action.as_ref()?.action.as_ref())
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
        let copy = ScheduleCopy {
            schedule_id: id.clone(),
            description: shown.encode_to_vec().into(),
            next_action_ns,
            run_id: self.new_id(),
        };
        self.block_if_refused(
            "schedule",
            &id,
            self.import("", Change::Schedule(copy)).await,
        )
    }
}
