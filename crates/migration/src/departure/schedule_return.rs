//! An abort after the target was opened gives the schedules back to the source. No action is taken by both sides.

use futures_util::FutureExt;
use mainstay_api::log::{ScheduleCopy, import_copy::Change};
use mainstay_api::temporal::workflowservice::v1::DescribeScheduleResponse as Description;
use mainstay_api::time::nanos;
use mainstay_base::sometimes;
use mainstay_base::time::NANOS_PER_SECOND;
use prost::Message;

use super::Departure;
use super::schedules::KIND;
use crate::Result;
use crate::schedules::{last_action_ns, state, take_pause};

/// More than the import of a schedule takes with all its retries.
const IMPORT_TIME_MAX_NS: i64 = 600 * NANOS_PER_SECOND;

impl Departure {
    /// Pauses the target's schedules, and has the source's go on where those stop.
    pub(super) async fn take_back_schedules(&self, is_reachable: bool) -> Result<()> {
        let source = &self.migration.source;
        source
            .for_each_schedule(&|id| self.take_back_schedule(id, is_reachable).boxed())
            .await
    }

    async fn take_back_schedule(&self, id: String, is_reachable: bool) -> Result<()> {
        let migration = &self.migration;
        let Some(mut description) = migration.source.describe_schedule(&id).await? else {
            return Ok(());
        };

        migration.ensure_in_charge().await?;
        let paused = if is_reachable {
            self.pause_at_target(&id, &description).await.ok()
        } else {
            None
        };
        let is_answering = paused.is_some();

        // Without a next action the schedule goes on from now, which repeats none.
        let next_action_ns = match paused {
            Some(Some(mut copy)) => {
                let next_ns = self.first_left_to_source_ns(&id, &mut copy).await?;
                let remaining = state(&mut copy).remaining_actions;
                let own = state(&mut description);
                own.remaining_actions = own.remaining_actions.min(remaining);
                next_ns
            }
            Some(None) => {
                migration.warn(
                    KIND,
                    &id,
                    "the target has not started it, or it was deleted there. The source skips its actions until now",
                    "backfill what the target has not done, or delete it",
                );
                0
            }
            None => {
                migration.warn(
                    KIND,
                    &id,
                    "it cannot be paused at the target. The source skips its actions until now",
                    "pause it at the target before a worker polls there, and backfill what it has not done",
                );
                0
            }
        };

        // Two aborts that begin at once get the same pass. The running workflows that the one links to the schedule must also
        // report to the schedule that the other stores.
        let run_id = migration.shared_id(&format!("return {} {id}", migration.pass()));

        sometimes!("departure: schedule taken back");
        let mut copy = ScheduleCopy {
            schedule_id: id.clone(),
            description: description.encode_to_vec().into(),
            next_action_ns,
            run_id,
            ..<_>::default()
        };
        // The last result is read from the target first.
        if is_answering && let Err(error) = migration.add_last_result(&description, &mut copy).await
        {
            let problem = format!("its next workflow gets no last result: {error}");
            migration.warn(
                KIND,
                &id,
                &problem,
                "see that the workflow can do without it",
            );
        }

        // `--finish` is ruled out by now, and a held schedule cannot be changed. So a refusal must not stop the abort.
        if let Err(error) = migration.import("", Change::Schedule(copy)).await {
            migration.ensure_in_charge().await?;
            let problem = format!(
                "it takes all actions since the hold, also those that the target has taken: {}",
                error.refusal()?
            );
            let remedy = "terminate the repeated workflows before a worker polls the source";
            migration.warn(KIND, &id, &problem, remedy);
        }
        Ok(())
    }

    /// Pauses a schedule at the target as the way in does, and returns its description with the note of that pause.
    async fn pause_at_target(
        &self,
        id: &str,
        original: &Description,
    ) -> Result<Option<Description>> {
        if !self.recorded(|record| record.has_started_schedules) {
            self.forestall_start(id, original.clone()).await?;
        }

        self.way_in().pause_schedule(id.into()).await?;
        self.schedule_at_target(id).await
    }

    /// The time of the first action that the target's `paused` schedule has not taken, or 0 if none is due soon.
    async fn first_left_to_source_ns(&self, id: &str, paused: &mut Description) -> Result<i64> {
        let noted_ns = take_pause(paused).unwrap_or(0);
        let last_ns = last_action_ns(paused);
        if noted_ns == 0 || last_ns < noted_ns {
            return Ok(noted_ns);
        }

        // The target has acted while the pause was on its way. The source draws another jitter for the same action.
        let spec = paused
            .schedule
            .as_ref()
            .and_then(|schedule| schedule.spec.as_ref());
        let jitter_ns = nanos(spec.and_then(|spec| spec.jitter.as_ref()));
        let after_ns = last_ns.saturating_add(jitter_ns);

        // With 0 the source goes on from the time of the import, and would skip an action that falls due before that.
        let migration = &self.migration;
        let until_ns = migration.now_ns().saturating_add(IMPORT_TIME_MAX_NS);
        let due = migration
            .source
            .matching_times(id, after_ns, until_ns)
            .await?;
        Ok(due.first().copied().unwrap_or(0))
    }
}
