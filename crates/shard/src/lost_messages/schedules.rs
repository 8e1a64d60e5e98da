//! Lost messages between schedules and the workflows that they start.
//!
//! A lost start leaves nothing to find. The schedule drops the action and goes on, just as when
//! another workflow has the id.

use mainstay_api::log::repair_relation::Kind;
use mainstay_api::record::{RunningAction, ScheduleRecord, ScheduleStop};
use mainstay_storage::StorageError;

use super::children::{ChainState, task_id_of};
use super::{Loss, Remedy, Search, Suspicion};
use crate::relatives::{Home, StopOrder, has_missed_stop};

impl Search<'_> {
    /// Compares the actions that a schedule waits for with their workflows.
    pub(super) fn compare_actions(
        &mut self,
        home: &Home<'_>,
        schedule: &ScheduleRecord,
    ) -> Result<(), StorageError> {
        if schedule.close_ns != 0 {
            return Ok(());
        }
        for action in &schedule.running {
            self.compare_action(home, schedule, action)?;
        }
        Ok(())
    }

    /// Reports a running action whose workflow has missed its cancellation or termination, has ended, or no longer
    /// exists. An action is a workflow that the schedule has started, and `home` is the schedule with its shard.
    ///
    /// Nothing is reported if a message in an outbox or a lagging replica may explain it. `sent_task_id` shows when the
    /// message was sent, and serves to rule out lag. With `None`, the case stays undecided wherever a replica could
    /// lag.
    fn compare_action(
        &mut self,
        home: &Home<'_>,
        schedule: &ScheduleRecord,
        action: &RunningAction,
    ) -> Result<(), StorageError> {
        let Ok(first) = action.run_id.parse() else {
            return Ok(());
        };
        let Some(workflow) = self.home_of(home, &action.workflow_id) else {
            return Ok(());
        };

        let waits_for = |how: &str| {
            format!(
                "schedule {:?} waits for its workflow {:?}, which {how}",
                schedule.schedule_id, action.workflow_id
            )
        };
        let schedule_remedy = |kind| Remedy::new(home, kind, &schedule.run_id, action.number);

        match ChainState::of(&workflow, first)? {
            ChainState::Open(last, _) => {
                let (order, how) = match action.stop() {
                    ScheduleStop::Unspecified => return Ok(()),
                    ScheduleStop::Cancel => (StopOrder::Cancel, "did not get its cancel request"),
                    ScheduleStop::Terminate => (StopOrder::Terminate, "it has failed to terminate"),
                };

                // The schedule does not record when it sent the order.
                if !has_missed_stop(&workflow, last, order, i64::MIN)? {
                    return Ok(());
                }
                self.suspect(Suspicion {
                    sender: home,
                    receiver: &workflow,
                    sent_task_id: None,
                    loss: Loss::ScheduleStop,
                    text: waits_for(how),
                    remedy: schedule_remedy(Kind::StopAction),
                })
            }
            ChainState::Ended(last, record) => {
                // An imported run does not know its schedule, and so cannot report to it.
                let (remedy, sent_task_id) = if record.scheduled_by.is_some() {
                    let task_id = task_id_of(&workflow, last, record.next_event_id - 1)?;
                    (Remedy::new(&workflow, Kind::TellEnd, last, 0), task_id)
                } else {
                    (schedule_remedy(Kind::ForgetAction), None)
                };
                self.suspect(Suspicion {
                    sender: &workflow,
                    receiver: home,
                    sent_task_id,
                    loss: Loss::ScheduledEnd,
                    text: waits_for("has ended"),
                    remedy,
                })
            }
            ChainState::Gone => self.suspect(Suspicion {
                sender: &workflow,
                receiver: home,
                sent_task_id: None,
                loss: Loss::ScheduledEnd,
                text: waits_for("no longer exists"),
                remedy: schedule_remedy(Kind::ForgetAction),
            }),
            // A reset to another chain has terminated the workflow. That sends no message, so none was lost.
            ChainState::Superseded => Ok(()),
        }
    }
}
