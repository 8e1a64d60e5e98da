//! Which workflow tasks may carry a query or an update.
//!
//! A query or an update must see every signal that was acknowledged before it was sent. The history of a task is fixed
//! when its start is applied, but its queries and updates are added later, when the poll is answered. A signal and then a
//! query may arrive in between. So each notes on arrival how much history its task must have.

use mainstay_api::log::WorkflowTaskStarted;
use mainstay_api::record::RunRecord;

/// The end of a run's stored history: the id of the first event behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct HistoryEnd(i64);

impl HistoryEnd {
    /// The end of an empty history, which every task has reached.
    pub(crate) const EMPTY: Self = Self(0);

    /// How much history a task must have to show its worker all that has happened to the run so far.
    pub(crate) fn required_by(record: &RunRecord) -> Self {
        // Buffered events get their ids when the running task ends. Every later task has all of them, and so more events
        // than are stored now.
        let is_task_running = record
            .workflow_task
            .as_ref()
            .is_some_and(|task| task.started_event_id != 0);
        let has_buffered_events = is_task_running && record.buffered_count > 0;
        Self(record.next_event_id + i64::from(has_buffered_events))
    }

    /// How much history a started task has. Its own events do not count if they are not stored, since others may get their ids.
    pub(crate) fn of_task(started: &WorkflowTaskStarted) -> Self {
        Self(started.next_event_id)
    }
}

#[cfg(test)]
mod tests {
    use mainstay_api::record::WorkflowTaskRecord;

    use super::*;

    fn task_with(next_event_id: i64) -> HistoryEnd {
        HistoryEnd::of_task(&WorkflowTaskStarted {
            next_event_id,
            ..WorkflowTaskStarted::default()
        })
    }

    #[test]
    fn running_task_is_enough_until_an_event_is_buffered_behind_it() {
        let mut record = RunRecord {
            next_event_id: 4,
            workflow_task: Some(WorkflowTaskRecord {
                started_event_id: 3,
                ..WorkflowTaskRecord::default()
            }),
            ..RunRecord::default()
        };
        assert!(task_with(4) >= HistoryEnd::required_by(&record));

        record.buffered_count = 1;
        assert!(task_with(4) < HistoryEnd::required_by(&record));
        assert!(task_with(5) >= HistoryEnd::required_by(&record));
    }

    #[test]
    fn task_that_ended_before_the_last_event_is_not_enough() {
        let record = RunRecord {
            next_event_id: 6,
            ..RunRecord::default()
        };
        assert!(task_with(5) < HistoryEnd::required_by(&record));
    }
}
