//! Nexus operations and callbacks against the history of their run, and their calls against the indexes of tasks and timers.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::RawHistory;
use mainstay_api::record::call_attempts::State;
use mainstay_api::record::{
    CallAttempts, CallbackRecord, NexusOperationRecord, RunRecord, StandaloneOperationRecord,
    task_row, timer_row,
};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_base::RunId;
use mainstay_engine::{EntityKey, Table};
use prost::Message;

use super::store::{MemStore, TaskKey, TimerKey, timer_key};

/// What a history says of a pending operation.
#[derive(Debug, Default, PartialEq)]
struct Pending {
    request_id: String,
    token: Option<String>,
    is_cancel_requested: bool,
}

/// The rows of one entity, and the index rows that have an owner.
pub struct Check<'a> {
    pub store: &'a MemStore,
    pub entity: &'a EntityKey,
    pub tasks: &'a mut BTreeSet<TaskKey>,
    pub timers: &'a mut BTreeSet<TimerKey>,
    pub problems: &'a mut Vec<String>,
}

impl Check<'_> {
    /// The entity's standalone operations, and the operations and callbacks of all its runs.
    pub fn all(&mut self) {
        for run in self.store.runs(self.entity) {
            if let Some(record) =
                self.store
                    .record::<RunRecord>(self.entity, Table::Run, Some(run), &[])
            {
                self.operations(run, &record);
                self.callbacks(run, &record);
            }
        }
        let rows = self.store.rows.get(self.entity).into_iter().flatten();
        for (_, value) in rows.filter(|(row, _)| row.table == Table::StandaloneOperation) {
            let record =
                StandaloneOperationRecord::decode(value.clone()).expect("operations decode");
            if record.close_ns == 0 {
                self.calls(
                    &record.run_id,
                    &record.operation.unwrap_or_default(),
                    timer_row::Kind::StandaloneOperation,
                );
            } else if record.retention_timer_ns != 0 {
                self.own_timer(
                    &record.run_id,
                    timer_row::Kind::StandaloneRetention,
                    0,
                    record.retention_timer_ns,
                );
            }
        }
    }

    fn operations(&mut self, run: RunId, record: &RunRecord) {
        let stored: Vec<(Vec<u8>, NexusOperationRecord)> =
            self.store.records(self.entity, Table::NexusOperation, run);
        let shown = |it: &NexusOperationRecord| Pending {
            request_id: it.request_id.clone(),
            token: (it.started_ns != 0).then(|| it.token.clone()),
            is_cancel_requested: it.cancellation.is_some(),
        };
        let kept: BTreeMap<i64, Pending> = stored
            .iter()
            .map(|(_, it)| (it.scheduled_event_id, shown(it)))
            .collect();
        let mut expected = self.pending_by_history(run);
        if record.close_ns != 0 {
            // A close may drop what was buffered.
            expected.retain(|id, _| kept.contains_key(id));
            expected
                .iter_mut()
                .filter(|(_, it)| it.token.is_none())
                .for_each(|(id, it)| it.token.clone_from(&kept[id].token));
        }
        if kept != expected || record.nexus_operation_count != kept.len() as i64 {
            let count = record.nexus_operation_count;
            self.problems.push(format!(
                "run {run}: {count} operations are {kept:?}; by history {expected:?}"
            ));
        }
        for (_, operation) in stored.iter().filter(|_| record.close_ns == 0) {
            self.calls(&record.run_id, operation, timer_row::Kind::NexusOperation);
        }
    }

    fn pending_by_history(&mut self, run: RunId) -> BTreeMap<i64, Pending> {
        let batches: Vec<(Vec<u8>, RawHistory)> =
            self.store.records(self.entity, Table::History, run);
        let written = batches.into_iter().flat_map(|(_, batch)| batch.events);
        let written = written.map(|event| HistoryEvent::decode(event).expect("events decode"));
        let buffered = self
            .store
            .records::<HistoryEvent>(self.entity, Table::Buffered, run)
            .into_iter()
            .map(|(_, event)| event);
        let mut pending = BTreeMap::<i64, Pending>::new();
        for event in written.chain(buffered) {
            let mut end = |id: i64, request_id: &str| {
                pending
                    .remove(&id)
                    .is_some_and(|it| it.request_id == request_id)
            };
            let fits = match event.attributes {
                Some(A::NexusOperationCompletedEventAttributes(a)) => {
                    end(a.scheduled_event_id, &a.request_id)
                }
                Some(A::NexusOperationFailedEventAttributes(a)) => {
                    end(a.scheduled_event_id, &a.request_id)
                }
                Some(A::NexusOperationCanceledEventAttributes(a)) => {
                    end(a.scheduled_event_id, &a.request_id)
                }
                Some(A::NexusOperationTimedOutEventAttributes(a)) => {
                    end(a.scheduled_event_id, &a.request_id)
                }
                Some(A::NexusOperationScheduledEventAttributes(a)) => pending
                    .insert(
                        event.event_id,
                        Pending {
                            request_id: a.request_id,
                            ..Pending::default()
                        },
                    )
                    .is_none(),
                Some(A::NexusOperationStartedEventAttributes(a)) => pending
                    .get_mut(&a.scheduled_event_id)
                    .is_some_and(|it| it.token.replace(a.operation_token).is_none()),
                Some(A::NexusOperationCancelRequestedEventAttributes(a)) => pending
                    .get_mut(&a.scheduled_event_id)
                    .map(|it| it.is_cancel_requested = true)
                    .is_some(),
                Some(A::NexusOperationCancelRequestCompletedEventAttributes(a)) => pending
                    .get(&a.scheduled_event_id)
                    .is_some_and(|it| it.is_cancel_requested && it.token.is_some()),
                _ => true,
            };
            if !fits {
                self.problems.push(format!(
                    "run {run}: event {} fits no pending operation",
                    event.event_id
                ));
            }
        }
        pending
    }

    /// A pending operation is never left without a call or a timer that moves it on, unless its handler has it.
    fn calls(&mut self, run_id: &str, operation: &NexusOperationRecord, timer: timer_row::Kind) {
        // A recovery from quorum loss may send the start of a started operation again.
        let start_state = operation.start.clone().unwrap_or_default().state();
        let is_starting = operation.started_ns == 0
            || matches!(start_state, State::Scheduled | State::BackingOff);

        let due = match (is_starting, &operation.cancellation) {
            (true, _) => Some((
                task_row::Kind::NexusStart,
                operation.start.clone().unwrap_or_default(),
            )),
            (false, cancel) => cancel.as_ref().map(|it| {
                (
                    task_row::Kind::NexusCancel,
                    it.attempts.clone().unwrap_or_default(),
                )
            }),
        };
        let mut needs_timer = operation.schedule_to_close_ns != 0
            || if operation.started_ns == 0 {
                operation.schedule_to_start_ns
            } else {
                operation.start_to_close_ns
            } != 0;
        if let Some((kind, attempts)) = due.filter(|_| !operation.service.is_empty()) {
            let is_over = matches!(attempts.state(), State::Succeeded | State::Failed)
                && kind == task_row::Kind::NexusCancel;
            if !is_over && !matches!(attempts.state(), State::Scheduled | State::BackingOff) {
                self.problems
                    .push(format!("nobody is called for {operation:?}"));
            }
            self.own_task(kind, &operation.endpoint, &attempts);
            needs_timer |= attempts.state() == State::BackingOff;
        }
        if needs_timer {
            self.own_timer(
                run_id,
                timer,
                operation.scheduled_event_id,
                operation.timer_ns,
            );
        }
    }

    fn callbacks(&mut self, run: RunId, record: &RunRecord) {
        let stored: Vec<(Vec<u8>, CallbackRecord)> =
            self.store.records(self.entity, Table::Callback, run);
        let mut undelivered = 0;
        for (_, callback) in &stored {
            let attempts = callback.attempts.clone().unwrap_or_default();
            undelivered += i64::from(matches!(
                attempts.state(),
                State::Scheduled | State::BackingOff
            ));
            self.own_task(
                task_row::Kind::Callback,
                mainstay_engine::outbound::destination(callback),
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
            if record.close_ns == 0
                && callback.update_id.is_empty()
                && attempts.state() != State::Standby
            {
                self.problems
                    .push(format!("run {run} is open, and its callback was called"));
            }
        }
        if (record.callback_count, record.undelivered_callback_count)
            != (stored.len() as i64, undelivered)
        {
            self.problems.push(format!(
                "run {run} miscounts its {} callbacks, of which {undelivered} are due",
                stored.len()
            ));
        }
    }

    pub fn own_task(&mut self, kind: task_row::Kind, destination: &str, attempts: &CallAttempts) {
        if attempts.state() == State::Scheduled {
            self.own_row(kind, destination, attempts.task_sequence);
        }
    }

    pub fn own_row(&mut self, kind: task_row::Kind, queue: &str, sequence: u64) {
        let key = (
            kind as i32,
            self.entity.namespace_id.clone(),
            queue.to_owned(),
            sequence,
        );
        self.problems
            .extend((!self.store.tasks.contains_key(&key)).then(|| format!("no task row {key:?}")));
        self.tasks.insert(key);
    }

    pub fn own_timer(&mut self, run_id: &str, kind: timer_row::Kind, id: i64, due_ns: i64) {
        let EntityKey {
            namespace_id,
            workflow_id,
        } = self.entity.clone();
        let run = run_id
            .parse()
            .ok()
            .and_then(|run| self.store.record(self.entity, Table::Run, Some(run), &[]));
        let row = mainstay_api::record::TimerRow {
            due_ns: due_ns - run.map_or(0, |run| mainstay_engine::skipped_ns(&run)),
            namespace_id,
            workflow_id,
            run_id: run_id.into(),
            kind: kind as i32,
            id,
        };
        self.problems.extend(
            (!self.store.timers.contains_key(&timer_key(&row)))
                .then(|| format!("no timer row {row:?}")),
        );
        self.timers.insert(timer_key(&row));
    }
}
