//! Standalone activities, and what the attempts of all activities hold, against the indexes of tasks and timers.

use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{
    ActivityRecord, RunRecord, StandaloneActivityRecord, task_row::Kind, timer_row,
};
use mainstay_engine::Table;
use prost::Message;

use super::nexus_rows::Check;

impl Check<'_> {
    pub fn activities(&mut self) {
        for run in self.store.runs(self.entity) {
            let record = self
                .store
                .record::<RunRecord>(self.entity, Table::Run, Some(run), &[])
                .unwrap_or_default();
            for (_, activity) in
                self.store
                    .records::<ActivityRecord>(self.entity, Table::Activity, run)
            {
                self.claims(&activity, record.close_ns == 0);
            }
        }
        let rows = self.store.rows.get(self.entity).into_iter().flatten();
        for (pointer, run) in rows
            .clone()
            .filter(|(row, _)| row.table == Table::StandaloneActivityRun)
        {
            let record = self.store.record::<StandaloneActivityRecord>(
                self.entity,
                Table::StandaloneActivity,
                None,
                run,
            );
            if record.is_none_or(|record| record.is_deleted) {
                self.problems.push(format!(
                    "{pointer:?} of {:?} leads to no activity",
                    self.entity
                ));
            }
        }
        let mut open = 0;
        for (_, value) in rows.filter(|(row, _)| row.table == Table::StandaloneActivity) {
            let record =
                StandaloneActivityRecord::decode(value.clone()).expect("activities decode");
            open += usize::from(record.close_ns == 0);
            self.standalone(record);
        }
        self.problems
            .extend((open > 1).then(|| format!("{:?} has {open} open runs", self.entity)));
    }

    /// Only a running attempt holds anything. A row of an attempt that is over has no owner, which the caller finds.
    fn claims(&mut self, activity: &ActivityRecord, is_open: bool) {
        if !is_open || activity.started_ns == 0 {
            return;
        }
        if let Some(claim) = &activity.permit {
            self.own_row(Kind::Permit, &claim.task_queue, claim.sequence);
        }
        if activity.worker_sequence != 0 {
            self.own_row(
                Kind::Worker,
                &activity.worker_instance_key,
                activity.worker_sequence,
            );
        }
    }

    fn standalone(&mut self, record: StandaloneActivityRecord) {
        let (activity, is_open) = (record.activity.unwrap_or_default(), record.close_ns == 0);
        self.claims(&activity, is_open);
        if is_open && activity.task_sequence != 0 {
            self.own_row(Kind::Activity, &activity.task_queue, activity.task_sequence);
        }
        if is_open && activity.timer_ns != 0 {
            self.own_timer(
                &record.run_id,
                timer_row::Kind::Activity,
                0,
                activity.timer_ns,
            );
        }
        // A running attempt always has a deadline.
        let goes_on = activity.timer_ns != 0
            || (activity.started_ns == 0
                && (activity.task_sequence != 0 || activity.pause.is_some()));
        if (is_open && !goes_on) || is_open == record.outcome.is_some() {
            self.problems.push(format!(
                "nothing moves this activity on, or its outcome does not fit: {activity:?}"
            ));
        }
        if record.retention_timer_ns != 0 {
            self.own_timer(
                &record.run_id,
                timer_row::Kind::Retention,
                0,
                record.retention_timer_ns,
            );
        }
        for callback in record.callbacks {
            let attempts = callback.attempts.clone().unwrap_or_default();
            self.own_task(
                Kind::Callback,
                mainstay_engine::outbound::destination(&callback),
                &attempts,
            );
            if attempts.state() == State::BackingOff {
                self.own_timer(
                    &record.run_id,
                    timer_row::Kind::Callback,
                    callback.id,
                    attempts.next_ns,
                );
            }
            if is_open != (attempts.state() == State::Standby) {
                self.problems.push(format!(
                    "a callback of activity {} is {:?}",
                    activity.activity_id,
                    attempts.state()
                ));
            }
        }
    }
}
