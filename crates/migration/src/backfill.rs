//! Finds the actions of a schedule that an abort of the way in must make up at the source. Each is taken once, by one side.

use std::time::Duration;

use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;
use mainstay_api::temporal::schedule::v1::schedule_action::Action;
use mainstay_api::temporal::schedule::v1::{BackfillRequest, SchedulePatch};
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse as Description;
use mainstay_api::time::{time, time_ns};
use mainstay_base::Knob;
use mainstay_base::sync::lock;
use mainstay_base::time::NANOS_PER_SECOND as SECOND;

use crate::runs::execution;
use crate::schedules::{last_action_ns, state};
use crate::{Migration, Result};

/// An action that is older than this, and has no workflow, was skipped and not stopped on its way.
const START_TIMEOUT: Knob<Duration> = Knob::near(
    "migration: a scheduled start takes",
    Duration::from_secs(60),
);

/// The backfill of a single action.
fn backfill_of(at_ns: i64) -> BackfillRequest {
    BackfillRequest {
        start_time: time(at_ns - 1),
        end_time: time(at_ns),
        ..<_>::default()
    }
}

impl Migration {
    /// The time from which a schedule's actions are taken by neither side, or 0 if none is to be made up. `next_ns` was next at
    /// the source. A target that was open has gone on from there, and is held by now.
    pub(crate) async fn first_not_taken_ns(&self, id: &str, next_ns: i64) -> Result<i64> {
        let was_open = lock(&self.record).opened_ns != 0;
        if !was_open || next_ns == 0 {
            return Ok(next_ns);
        }

        // A schedule that was deleted or paused at the target was meant to take no further action.
        let Some(mut copy) = self.target.describe_schedule(id).await? else {
            return Ok(0);
        };
        if state(&mut copy).paused {
            return Ok(0);
        }

        // Buffered actions are not taken yet, and follow the last one that was.
        let after_last_ns = next_ns.max(last_action_ns(&copy).saturating_add(SECOND / 100));
        let info = copy.info.clone().unwrap_or_default();
        if info.buffer_size > 0 {
            return Ok(after_last_ns);
        }

        let future_ns = time_ns(info.future_action_times.first());
        if !info.running_workflows.is_empty() {
            return Ok(future_ns);
        }
        let stopped_ns = self
            .first_stopped_start_ns(id, &copy, after_last_ns, future_ns)
            .await?;
        Ok(stopped_ns.unwrap_or(future_ns))
    }

    /// The first of the latest actions before `future_ns` whose starts the hold has stopped on their way. A description shows
    /// those nowhere, so their workflows are looked up.
    async fn first_stopped_start_ns(
        &self,
        id: &str,
        copy: &Description,
        from_ns: i64,
        future_ns: i64,
    ) -> Result<Option<i64>> {
        let schedule = copy.schedule.clone().unwrap_or_default();
        let policies = schedule.policies.unwrap_or_default();
        let Some(Action::StartWorkflow(workflow)) = schedule.action.and_then(|it| it.action) else {
            return Ok(None);
        };
        if policies.keep_original_workflow_id {
            return Ok(None);
        }

        let recent_ns = self.now_ns() - START_TIMEOUT.get().as_nanos() as i64;
        let after_ns = from_ns.max(recent_ns) - 1;
        let due = self
            .target
            .matching_times(id, after_ns, future_ns - 1)
            .await?;

        let mut first_ns = None;
        for at_ns in due.into_iter().rev() {
            let workflow_id = format!(
                "{}-{}",
                workflow.workflow_id,
                time(at_ns).unwrap_or_default()
            );
            if self
                .target
                .describe(&execution(&workflow_id, ""))
                .await?
                .is_some()
            {
                break;
            }
            first_ns = Some(at_ns);

            // The other policies start one workflow at a time.
            if policies.overlap_policy() != Overlap::AllowAll {
                break;
            }
        }
        Ok(first_ns)
    }

    /// The time up to which a paused schedule's actions are backfilled. It must not be ahead of the source's clock: the
    /// schedule would take the actions in between once more by itself.
    ///
    /// If that clock is not known, only the time before the next planned action is sure to be safe, and [`Self::close_gap`]
    /// makes up the rest. That is the second choice: Temporal does not move the plan of a paused schedule on, so the whole
    /// pause is then made up by a second patch, which an interrupted command never sends.
    pub(crate) fn backfill_end_ns(&self, paused: &Description, is_clock_known: bool) -> i64 {
        let now_ns = self.now_ns();
        if is_clock_known {
            return now_ns;
        }

        let info = paused.info.as_ref();
        match info.and_then(|info| info.future_action_times.first()) {
            Some(next) => now_ns.min(time_ns(Some(next)).saturating_sub(1)),
            None => now_ns,
        }
    }

    /// Says that a schedule runs which an earlier abort may have resumed. Nothing at the source tells whether that command
    /// has lived to see [`Self::close_gap`] end.
    pub(crate) fn warn_of_interrupted_abort(&self) {
        let backfill = self.source.command("schedule backfill");
        self.warn(
            "namespace",
            &self.options.source,
            "if an earlier --abort was interrupted, a schedule that it had just resumed may have missed an action",
            &format!("look for the workflows of the actions that were due at that time, and use `{backfill}`"),
        );
    }

    /// Makes up the actions that fell due while the patch that resumed a schedule was on its way. Its backfill ended at `end_ns`,
    /// and `before` is the schedule's description from before it.
    pub(crate) async fn close_gap(
        &self,
        id: &str,
        before: &Description,
        end_ns: i64,
    ) -> Result<()> {
        // The description returns only when the patch has been applied.
        let after = self.source.describe_schedule(id).await?;
        let Some(info) = after.and_then(|after| after.info) else {
            return Ok(());
        };

        // From the first action that the schedule has taken or planned by itself, it misses none.
        let taken = info
            .recent_actions
            .iter()
            .map(|action| time_ns(action.schedule_time.as_ref()));
        let planned = info.future_action_times.iter().map(|at| time_ns(Some(at)));
        let own_ns = taken.chain(planned).filter(|at_ns| *at_ns > end_ns).min();
        let until_ns = own_ns.map_or(self.now_ns(), |own_ns| own_ns - 1);
        let gap = self.source.matching_times(id, end_ns, until_ns).await?;
        let Some(first_ns) = gap.first() else {
            return Ok(());
        };

        // An action may also be buffered, or no longer among the recent ones. Then it must not be made up.
        let count_before = before.info.as_ref().map_or(0, |info| info.action_count);
        let shows_all = info.buffer_size == 0
            && info.action_count - count_before <= info.recent_actions.len() as i64;
        if !shows_all {
            let problem = format!(
                "it may have missed its action of {}",
                time(*first_ns).unwrap_or_default()
            );
            self.warn(
                "schedule",
                id,
                &problem,
                &format!(
                    "look for its workflow, and use `{}`",
                    self.source.command("schedule backfill")
                ),
            );
            return Ok(());
        }

        let patch = SchedulePatch {
            backfill_request: gap.into_iter().map(backfill_of).collect(),
            ..SchedulePatch::default()
        };
        self.patch_once(id, before, patch).await
    }
}
