//! A run while an entry changes it: its record, and the events that the entry adds to its history.
//!
//! An event is written to history at once, unless it comes from outside while a worker has a
//! workflow task. Then it waits in the run's *buffer* until that task ends.
//!
//! Events that are written together are stored as one row, a *batch*. A batch ends with the Started
//! event of a workflow task, or when it is large. One entry may flush a large buffer, but each row
//! must fit into one message.
//!
//! Before it adds an event, a run makes a speculative workflow task a normal one ([`Run::add_at`]).
//! `tasks::speculative` is the only module of `tasks` that is called from here.

use std::cell::OnceCell;
use std::collections::BTreeMap;

use bytes::Bytes;
use mainstay_api::record::{
    ChildRecord, ExecutionRecord, RequestIdRecord, RunDetails, RunRecord, VisibilityRecord,
};
use mainstay_api::temporal::enums::v1::{EventType, WorkflowExecutionStatus};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::wire::ExternalPayloads;
use mainstay_base::{Knob, RunId, features, sometimes};
use prost::Message;

use crate::state::early_limits;
use crate::state::event::{self, Attributes, NewEvent};
use crate::state::invariants;
use crate::state::retention;
use crate::state::run_clock;
use crate::state::run_limits::HistoryLimits;
use crate::state::search_attributes;
use crate::state::store::{EntityKey, Fault, Row, Table};
use crate::state::transaction::{Transaction, details_row, named, numbered, run_row};
use crate::tasks::speculative;
use crate::{ApplyResult, Error};

/// Enough bytes for most batches.
const INITIAL_BATCH_CAPACITY: usize = 512;
/// A batch of this many bytes takes no further event, so that it fits into one message even with
/// the event that filled it.
pub(crate) const BATCH_SIZE_MAX: Knob<usize> =
    Knob::new("history: bytes of a batch", 1 << 20, &[128, 1_024]);

/// Where an event went.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum EventPlacement {
    /// Into history, under this id.
    Written(i64),
    /// Into the buffer.
    Buffered,
}

impl EventPlacement {
    /// The id, or 0 for a buffered event.
    pub(crate) fn id(self) -> i64 {
        match self {
            Self::Written(id) => id,
            Self::Buffered => 0,
        }
    }
}

/// A loaded run, and the events that this entry adds to it.
///
/// Changes to the record, the details and the history are lost unless the run is saved.
#[derive(Clone)]
pub(crate) struct Run {
    pub(crate) id: RunId,
    pub(crate) record: RunRecord,
    /// Read on first use.
    details: OnceCell<RunDetails>,
    details_changed: bool,
    /// The batches that this entry adds to history.
    batches: Vec<Batch>,
    /// Whether the next event may join the last batch.
    is_batch_open: bool,
    /// Whether saving must also write the run's visibility record.
    visibility_changed: bool,
}

/// Consecutive events that are stored as one row of history.
#[derive(Clone)]
struct Batch {
    first_event_id: i64,
    /// The events, encoded as a `History` message.
    encoded: Vec<u8>,
}

impl Run {
    /// A new run, with an empty history.
    pub(crate) fn new(id: RunId, record: RunRecord, details: RunDetails) -> Self {
        debug_assert!(
            record.run_id == id.to_string(),
            "tasks and timers would lead to another run"
        );
        debug_assert!(record.next_event_id == 1, "a history begins with event 1");

        Self {
            id,
            record,
            details: OnceCell::from(details),
            details_changed: true,
            batches: Vec::new(),
            is_batch_open: false,
            visibility_changed: true,
        }
    }

    /// Loads the run with `run_id`, or the workflow's current run if that is empty. Refuses the
    /// command if there is no such run.
    pub(crate) fn load(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Self> {
        let workflow_id = &tx.entity.workflow_id;

        let current_run_id;
        let run_id = if run_id.is_empty() {
            let Some(execution) = tx.execution()? else {
                let text = format!("workflow not found for ID: {workflow_id}");
                return Err(Error::not_found(text).into());
            };
            current_run_id = execution.current_run_id;
            current_run_id.as_str()
        } else {
            run_id
        };
        let id: RunId = run_id
            .parse()
            .map_err(|_| Error::invalid("Invalid RunId."))?;

        Self::find(tx, id)?.ok_or_else(|| {
            let text = format!(
                "workflow execution not found for workflow ID \"{workflow_id}\" and run ID \"{id}\""
            );
            Error::not_found(text).into()
        })
    }

    /// Loads a run if it exists, and switches the transaction to its clock.
    ///
    /// If the command carries a speculative workflow task that fits the run, that becomes the run's
    /// pending task.
    pub(crate) fn find(tx: &Transaction<'_>, id: RunId) -> Result<Option<Self>, Fault> {
        let Some(record) = tx.run_record(id)? else {
            return Ok(None);
        };
        // Event ids begin at 1, and arithmetic on them must not overflow.
        if !(1..i64::MAX / 2).contains(&record.next_event_id) {
            let next = record.next_event_id;
            return Err(Fault(format!(
                "run {id} is damaged: its next event would be number {next}"
            )));
        }

        let mut run = Self {
            id,
            record,
            details: OnceCell::new(),
            details_changed: false,
            batches: Vec::new(),
            is_batch_open: false,
            visibility_changed: false,
        };
        speculative::adopt(tx, &mut run.record);
        run.use_clock(tx);
        Ok(Some(run))
    }

    /// Switches the transaction to this run's clock. Call it again after loading another run.
    pub(crate) fn use_clock(&self, tx: &Transaction<'_>) {
        tx.use_clock(&self.record.run_id, run_clock::skipped_ns(&self.record));
    }

    /// Like [`Self::load`], but refuses the command if the run has closed.
    pub(crate) fn load_open(tx: &Transaction<'_>, run_id: &str) -> ApplyResult<Self> {
        let run = Self::load(tx, run_id)?;
        if run.is_open() {
            Ok(run)
        } else {
            Err(already_completed().into())
        }
    }

    /// The run's details. Few transitions need them, so they are read on first use.
    ///
    /// If the read fails, this returns defaults and fails the transaction, so nothing is written.
    pub(crate) fn details(&self, tx: &Transaction<'_>) -> &RunDetails {
        self.details.get_or_init(|| {
            tx.run_details(self.id).unwrap_or_else(|fault| {
                tx.fail(fault);
                RunDetails::default()
            })
        })
    }

    /// The run's details, to be changed: they are written when the run is saved.
    pub(crate) fn details_mut(&mut self, tx: &Transaction<'_>) -> &mut RunDetails {
        self.details(tx);
        self.details_changed = true;
        self.details.get_mut().expect("just set")
    }

    /// Whether the run has not closed. A paused run is open.
    pub(crate) fn is_open(&self) -> bool {
        matches!(
            self.record.status(),
            WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused
        )
    }

    /// Whether the run is paused, so that none of its tasks may be dispatched.
    pub(crate) fn is_paused(&self) -> bool {
        self.record.status() == WorkflowExecutionStatus::Paused
    }

    /// Whether a worker has the run's workflow task. Events from outside are buffered meanwhile.
    pub(crate) fn task_started(&self) -> bool {
        self.record
            .workflow_task
            .as_ref()
            .is_some_and(|task| task.started_event_id != 0)
    }

    /// Marks the run's visibility record, which lists show, as changed. Saving then writes it.
    pub(crate) fn mark_listed(&mut self) {
        self.visibility_changed = true;
    }

    /// Adds an event to history, or to the buffer if it comes from outside while a worker has the
    /// workflow task. A pending speculative task first becomes a normal one.
    pub(crate) fn add(
        &mut self,
        tx: &mut Transaction<'_>,
        event: impl Into<NewEvent>,
    ) -> EventPlacement {
        let now = tx.now();
        self.add_at(tx, event, now)
    }

    /// Like [`Self::add`], for an event that happened at `at_ns`.
    pub(crate) fn add_at(
        &mut self,
        tx: &mut Transaction<'_>,
        event: impl Into<NewEvent>,
        at_ns: i64,
    ) -> EventPlacement {
        let event = event.into();
        // The worker may have been shown the next event ids as those of a speculative task.
        speculative::make_normal(tx, self);

        if self.task_started() && event::is_buffered(&event.attributes) {
            self.buffer_at(tx, event, at_ns);
            return EventPlacement::Buffered;
        }
        EventPlacement::Written(self.write_at(tx, event, at_ns))
    }

    /// Buffers an event even if no workflow task is started. A command uses it for an event that
    /// must follow the events of all commands of its completion.
    pub(crate) fn buffer(&mut self, tx: &mut Transaction<'_>, event: impl Into<NewEvent>) {
        self.buffer_at(tx, event, tx.now());
    }

    fn buffer_at(&mut self, tx: &mut Transaction<'_>, event: impl Into<NewEvent>, at_ns: i64) {
        let event = event.into();
        debug_assert!(
            event::is_buffered(&event.attributes),
            "what commands cause is written in their order"
        );

        // The event id and task id are assigned when the buffer is flushed.
        let event = event.by(tx.principal).into_event(0, at_ns, 0);
        self.buffer_encoded(tx, event.encode_to_vec().into());
    }

    /// Buffers an encoded `HistoryEvent` that has no id yet.
    pub(crate) fn buffer_encoded(&mut self, tx: &mut Transaction<'_>, encoded: Bytes) {
        self.record.buffered_count += 1;
        self.record.buffered_bytes += encoded.len() as i64;

        let row = numbered(Table::Buffered, self.id, self.record.buffered_sequence);
        self.record.buffered_sequence += 1;
        tx.put_bytes(row, encoded);
    }

    /// Writes an event to history, bypassing the buffer, and returns its id. The run must be open,
    /// and must have no pending speculative task.
    pub(crate) fn write(&mut self, tx: &Transaction<'_>, event: impl Into<NewEvent>) -> i64 {
        self.write_at(tx, event, tx.now())
    }

    /// Like [`Self::write`], for an event that happened at `at_ns`.
    pub(crate) fn write_at(
        &mut self,
        tx: &Transaction<'_>,
        event: impl Into<NewEvent>,
        at_ns: i64,
    ) -> i64 {
        self.write_event(tx, event.into().by(tx.principal), at_ns)
    }

    /// Writes an event of a transient or speculative workflow task, which a worker may have been
    /// shown already. It must stay as it was shown, so it is not attributed to the current caller.
    pub(crate) fn write_foreseen(
        &mut self,
        tx: &Transaction<'_>,
        event: NewEvent,
        at_ns: i64,
    ) -> i64 {
        self.write_event(tx, event, at_ns)
    }

    fn write_event(&mut self, tx: &Transaction<'_>, mut event: NewEvent, at_ns: i64) -> i64 {
        debug_assert!(
            speculative::pending(self).is_none(),
            "an event would take a foreseen id"
        );
        debug_assert!(self.is_open(), "the history of a closed run would go on");

        let id = self.record.next_event_id;
        let task_id = self.next_task_id(tx);
        self.append(tx, |batch| event.append(batch, id, at_ns, task_id))
    }

    /// The id of the first event in the last batch that this entry wrote, or the next event id if
    /// it wrote none.
    pub(crate) fn batch_event_id(&self) -> i64 {
        self.batches
            .last()
            .map_or(self.record.next_event_id, |batch| batch.first_event_id)
    }

    /// Allocates the `task_id` field of the next event.
    fn next_task_id(&self, tx: &Transaction<'_>) -> i64 {
        if tx.has(features::FAITHFUL_DETAILS) {
            return tx.next_event_task_id();
        }

        // Earlier levels join the log index with the low ten bits of the event id, so their task
        // ids do not always increase.
        ((tx.context.log_index << 10) as i64).saturating_add(self.record.next_event_id & 0x3ff)
    }

    /// Adds the next event to the open batch, or to a new one, and returns its id.
    /// A batch is the events that are stored together in one row of history.
    ///
    /// `encode` must append the event to the batch and return the event's size.
    fn append(&mut self, tx: &Transaction<'_>, encode: impl FnOnce(&mut Vec<u8>) -> usize) -> i64 {
        let id = self.record.next_event_id;
        self.record.next_event_id = id + 1;

        let size_max = if tx.has(features::LIMITS_SPARE_RECEIVERS) {
            BATCH_SIZE_MAX.get()
        } else {
            usize::MAX
        };
        let last_batch = self.batches.last();
        let is_batch_full = last_batch.is_some_and(|batch| batch.encoded.len() >= size_max);
        sometimes!(
            self.is_batch_open && is_batch_full,
            "history: full batch continued in another"
        );
        if !self.is_batch_open || is_batch_full {
            debug_assert!(
                last_batch.is_none_or(|batch| batch.first_event_id < id),
                "a batch would take another's place"
            );
            self.batches.push(Batch {
                first_event_id: id,
                encoded: Vec::with_capacity(INITIAL_BATCH_CAPACITY),
            });
            self.is_batch_open = true;
        }

        if let Some(Batch { encoded, .. }) = self.batches.last_mut() {
            let size = encode(encoded);
            count_event(tx, &mut self.record, &encoded[encoded.len() - size..]);
        }
        id
    }

    /// Ends the batch: the next event begins another.
    pub(crate) fn end_batch(&mut self) {
        self.is_batch_open = false;
    }

    /// Moves the buffered events to history, and returns whether there were any. No workflow task
    /// may be started.
    ///
    /// Events keep their order of arrival, except that those which close an activity, a child or a
    /// Nexus operation come last. So the id of a Started event is known before its close event.
    pub(crate) fn flush_buffer(&mut self, tx: &mut Transaction<'_>) -> Result<bool, Fault> {
        debug_assert!(
            !self.task_started(),
            "a worker would not know events that come before its answer"
        );
        if self.record.buffered_count == 0 {
            return Ok(false);
        }

        let mut close_events = Vec::new();
        let mut other_events = Vec::new();
        for (row_id, value) in tx.scan(Table::Buffered, self.id)? {
            tx.delete(self.buffered_row(row_id));

            let mut event = tx.decode_event(Table::Buffered, value)?;
            let is_close = event.attributes.as_mut().is_some_and(|attributes| {
                event::item_close(attributes).is_some() || event::nexus_close(attributes).is_some()
            });
            if is_close {
                close_events.push(event);
            } else {
                other_events.push(event);
            }
        }
        sometimes!(
            !other_events.is_empty() && !close_events.is_empty(),
            "buffered events: closes written after other events"
        );

        let mut started_ids = BTreeMap::new();
        for mut event in other_events.into_iter().chain(close_events) {
            self.assign_event_id(tx, &mut event, &mut started_ids)?;
            // As in Temporal, an event without a principal is attributed to the caller whose
            // command flushes the buffer.
            event.principal = event.principal.or_else(|| tx.principal.cloned());

            let id = self.append(tx, |batch| event::append(batch, &event));
            debug_assert_eq!(
                id, event.event_id,
                "the event would be looked for under another id"
            );
        }

        self.record.buffered_count = 0;
        self.record.buffered_bytes = 0;
        debug_assert!(
            tx.scan(Table::Buffered, self.id)
                .map_or(true, |rows| rows.is_empty()),
            "an event that stays in the buffer is written twice"
        );
        Ok(true)
    }

    /// The row of a buffered event, given the id that a scan returned.
    fn buffered_row(&self, id: Vec<u8>) -> Row {
        Row {
            table: Table::Buffered,
            run: Some(self.id),
            id,
        }
    }

    /// Gives a buffered event the next event id, and fills in the references that had to wait for
    /// an id: in the rows of children and requests, and in close events.
    ///
    /// `started_ids` collects the Started events of this flush, by the id of the event that
    /// scheduled their activity or initiated their child.
    fn assign_event_id(
        &self,
        tx: &mut Transaction<'_>,
        event: &mut HistoryEvent,
        started_ids: &mut BTreeMap<i64, i64>,
    ) -> Result<(), Fault> {
        let id = self.record.next_event_id;
        event.event_id = id;
        event.task_id = self.next_task_id(tx);

        match event.attributes.as_mut() {
            Some(Attributes::ActivityTaskStartedEventAttributes(started)) => {
                started_ids.insert(started.scheduled_event_id, id);
            }
            Some(Attributes::ChildWorkflowExecutionStartedEventAttributes(started)) => {
                started_ids.insert(started.initiated_event_id, id);

                // The row is gone if the child has already closed.
                let row = numbered(Table::Child, self.id, started.initiated_event_id);
                if let Some(mut child) = tx.get::<ChildRecord>(&row)? {
                    child.started_event_id = id;
                    tx.put(row, &child);
                }
            }
            Some(Attributes::WorkflowExecutionSignaledEventAttributes(signal))
                if !signal.request_id.is_empty() =>
            {
                self.remember_signal(tx, &signal.request_id, id)?;
            }
            Some(Attributes::WorkflowExecutionOptionsUpdatedEventAttributes(options))
                if !options.attached_request_id.is_empty() =>
            {
                let event_type = EventType::WorkflowExecutionOptionsUpdated;
                self.remember(tx, &options.attached_request_id, event_type, id);
            }
            Some(attributes) => {
                if let Some((scheduled_id, started_id_field)) = event::item_close(attributes)
                    && let Some(started_id) = started_ids.get(&scheduled_id)
                {
                    *started_id_field = *started_id;
                }
            }
            None => {}
        }
        Ok(())
    }

    /// Whether the buffer holds the close event of the activity or child that the event
    /// `scheduled_event_id` began.
    pub(crate) fn has_buffered_close(
        &self,
        tx: &Transaction<'_>,
        scheduled_event_id: i64,
    ) -> Result<bool, Fault> {
        self.has_buffered(tx, |event| {
            event::item_close(event).is_some_and(|(id, _)| id == scheduled_event_id)
        })
    }

    /// Whether the buffer holds an event for which `is_wanted` is true.
    pub(crate) fn has_buffered(
        &self,
        tx: &Transaction<'_>,
        is_wanted: impl Fn(&mut Attributes) -> bool,
    ) -> Result<bool, Fault> {
        if self.record.buffered_count == 0 {
            return Ok(false);
        }

        let mut buffered = tx.scan_records::<HistoryEvent>(Table::Buffered, self.id)?;
        Ok(buffered
            .iter_mut()
            .filter_map(|event| event.attributes.as_mut())
            .any(is_wanted))
    }

    /// Removes the TimerFired event of a timer from the buffer, if it is there. Returns the id of
    /// the timer's Started event.
    pub(crate) fn take_buffered_fire(
        &mut self,
        tx: &mut Transaction<'_>,
        timer_id: &str,
    ) -> Result<Option<i64>, Fault> {
        if self.record.buffered_count == 0 {
            return Ok(None);
        }

        for (row_id, value) in tx.scan(Table::Buffered, self.id)? {
            let size = value.len() as i64;
            let event = tx.decode_event(Table::Buffered, value)?;

            if let Some(Attributes::TimerFiredEventAttributes(fired)) = event.attributes
                && fired.timer_id == timer_id
            {
                tx.delete(self.buffered_row(row_id));
                self.record.buffered_count -= 1;
                self.record.buffered_bytes -= size;
                return Ok(Some(fired.started_event_id));
            }
        }
        Ok(None)
    }

    /// Discards the buffered events of a run that closes.
    pub(crate) fn drop_buffer(&mut self, tx: &mut Transaction<'_>) -> Result<(), Fault> {
        if self.record.buffered_count > 0 {
            for (row_id, _) in tx.scan(Table::Buffered, self.id)? {
                tx.delete(self.buffered_row(row_id));
            }
        }

        self.record.buffered_count = 0;
        self.record.buffered_bytes = 0;
        Ok(())
    }

    /// The event that a start request caused, if the request started this run or was attached to it.
    pub(crate) fn seen(
        &self,
        tx: &Transaction<'_>,
        request_id: &str,
    ) -> Result<Option<RequestIdRecord>, Fault> {
        if request_id.is_empty() {
            Ok(None)
        } else {
            tx.get(&named(Table::RequestId, self.id, request_id))
        }
    }

    /// Whether the run has accepted a signal with this request id. Signals have their own table,
    /// because one id may be used for both a start and a signal.
    pub(crate) fn seen_signal(
        &self,
        tx: &Transaction<'_>,
        request_id: &str,
    ) -> Result<bool, Fault> {
        let row = named(Table::SignalRequest, self.id, request_id);
        Ok(!request_id.is_empty() && tx.get_bytes(&row)?.is_some())
    }

    /// Records the request id of a signal. `event_id` is 0 while the signal's event is buffered.
    pub(crate) fn remember_signal(
        &self,
        tx: &mut Transaction<'_>,
        request_id: &str,
        event_id: i64,
    ) -> Result<(), Fault> {
        let event_type = EventType::WorkflowExecutionSignaled;
        self.remember(tx, request_id, event_type, event_id);

        // If a start had the same id, its record keeps its event type but points to the signal's
        // event from now on. Temporal was recorded to do so.
        if event_id != 0
            && let Some(mut start_record) = self.seen(tx, request_id)?
        {
            start_record.event_id = event_id;
            tx.put(named(Table::RequestId, self.id, request_id), &start_record);
        }
        Ok(())
    }

    /// Records which event a start or signal request caused, so that a retry is recognised. Does
    /// nothing for an empty request id.
    pub(crate) fn remember(
        &self,
        tx: &mut Transaction<'_>,
        request_id: &str,
        event_type: EventType,
        event_id: i64,
    ) {
        let is_signal = event_type == EventType::WorkflowExecutionSignaled;
        // A start that is attached to a running workflow causes an OptionsUpdated event.
        let is_start = matches!(
            event_type,
            EventType::WorkflowExecutionStarted | EventType::WorkflowExecutionOptionsUpdated
        );
        debug_assert!(
            is_signal || is_start,
            "a repeated start would be answered with another request's event"
        );
        if request_id.is_empty() {
            return;
        }

        let table = if is_signal {
            Table::SignalRequest
        } else {
            Table::RequestId
        };
        let record = RequestIdRecord {
            event_type: event_type as i32,
            event_id,
        };
        tx.put(named(table, self.id, request_id), &record);
    }

    /// Counts a state transition and writes the run: its new events, its record, and its details
    /// and visibility record if they have changed.
    pub(crate) fn save(mut self, tx: &mut Transaction<'_>) {
        self.record.state_transition_count += 1;
        self.save_uncounted(tx);
    }

    /// Writes the run's new events, its record and what has changed of its details and visibility record. Unlike
    /// [`Self::save`], it does not add to the run's count of state transitions.
    pub(crate) fn save_uncounted(mut self, tx: &mut Transaction<'_>) {
        // A speculative task lives in the leader's memory and is never persisted.
        if speculative::pending(&self).is_some() {
            self.record.workflow_task = None;
        }
        invariants::check(tx, &self);

        for batch in std::mem::take(&mut self.batches) {
            debug_assert!(
                batch.first_event_id < self.record.next_event_id && !batch.encoded.is_empty(),
                "a batch holds events of the run"
            );
            let row = numbered(Table::History, self.id, batch.first_event_id);
            tx.put_bytes(row, batch.encoded.into());
        }
        if self.details_changed {
            tx.put(details_row(self.id), self.details(tx));
        }
        tx.put(run_row(self.id), &self.record);

        // After the handler, `apply` terminates runs that are too large and lets idle runs skip
        // time. It looks only at those that are registered here.
        early_limits::check(tx, &self);
        let may_skip_time = self.record.clock.is_some() && self.is_open();
        if may_skip_time && !tx.clocked.contains(&self.id) {
            tx.clocked.push(self.id);
        }

        if self.visibility_changed {
            let visibility = self.into_visibility(tx);
            tx.put_visibility(visibility);
        }
    }

    /// The reason to terminate the run, if its history has too many bytes or events.
    pub(crate) fn over_limit(&self, limits: HistoryLimits) -> Option<&'static str> {
        if self.record.history_size_bytes > limits.size {
            Some("Workflow history size exceeds limit.")
        } else if self.record.next_event_id - 1 > limits.count {
            Some("Workflow history count exceeds limit.")
        } else {
            None
        }
    }

    /// Whether the run must refuse signals, because its history and buffer together have reached a
    /// limit of history.
    pub(crate) fn is_full(&self, tx: &Transaction<'_>) -> bool {
        if !tx.has(features::LIMITS_SPARE_RECEIVERS) {
            return false;
        }

        let record = &self.record;
        let limits = HistoryLimits::of(tx, record);
        record.history_size_bytes + record.buffered_bytes > limits.size
            || record.next_event_id + record.buffered_count > limits.count
    }

    /// Bytes of the events that this entry adds to history.
    pub(crate) fn written_bytes(&self) -> usize {
        self.batches.iter().map(|batch| batch.encoded.len()).sum()
    }

    /// Writes the workflow's execution record, with this run as its current run.
    pub(crate) fn make_current(&self, tx: &mut Transaction<'_>) {
        let details = self.details(tx);
        tx.put_execution(&ExecutionRecord {
            current_run_id: self.record.run_id.clone(),
            status: self.record.status,
            start_request_id: details.start_request_id.clone(),
            first_execution_run_id: details.first_execution_run_id.clone(),
        });
    }

    /// The run's visibility record, which lists show.
    pub(crate) fn into_visibility(mut self, tx: &Transaction<'_>) -> VisibilityRecord {
        // Load the details into their cell, so that they can be moved out instead of cloned.
        self.details(tx);
        let details = self.details.take().unwrap_or_default();
        listed_run(&tx.entity, self.record, details)
    }
}

/// Adds an encoded event to the run's history size, and to its totals of external payloads.
pub(crate) fn count_event(tx: &Transaction<'_>, record: &mut RunRecord, event: &[u8]) {
    record.history_size_bytes += event.len() as i64;
    if tx.has(features::FAITHFUL_DETAILS) {
        let ExternalPayloads { count, bytes } = ExternalPayloads::of_event(event);
        record.external_payload_count += count;
        record.external_payload_bytes = record.external_payload_bytes.saturating_add(bytes);
    }
}

/// Builds the visibility record of a run, which lists show.
///
/// Totals that change with every event, such as the length of history, are shown only once the run
/// has closed.
#[must_use]
pub fn listed_run(entity: &EntityKey, run: RunRecord, mut details: RunDetails) -> VisibilityRecord {
    let is_open = matches!(
        run.status(),
        WorkflowExecutionStatus::Running | WorkflowExecutionStatus::Paused
    );

    // These search attributes exist only in the visibility record, and not in the run's details.
    let attributes = &mut details.search_attributes;
    retention::show(attributes, &run);
    if is_open {
        search_attributes::show_activity_failures(attributes, run.activity_failures);
    } else if run.external_payload_count > 0 {
        let fields = &mut attributes.get_or_insert_default().indexed_fields;
        let int_value = |value: i64| search_attributes::typed_json("Int", &value.to_string());
        fields.insert(
            search_attributes::EXTERNAL_COUNT.into(),
            int_value(run.external_payload_count),
        );
        fields.insert(
            search_attributes::EXTERNAL_BYTES.into(),
            int_value(run.external_payload_bytes),
        );
    }

    let once_closed = |total: i64| if is_open { 0 } else { total };
    VisibilityRecord {
        namespace_id: entity.namespace_id.clone(),
        workflow_id: entity.workflow_id.clone(),
        run_id: run.run_id,
        workflow_type: run.workflow_type,
        status: run.status,
        start_ns: run.start_ns,
        execution_ns: run.execution_ns,
        close_ns: run.close_ns,
        history_length: if is_open { 0 } else { run.next_event_id - 1 },
        history_size_bytes: once_closed(run.history_size_bytes),
        state_transition_count: once_closed(run.state_transition_count),
        task_queue: run.task_queue,
        memo: details.memo,
        search_attributes: details.search_attributes,
        parent_workflow_id: details.parent_workflow_id,
        parent_run_id: details.parent_run_id,
        root_workflow_id: details.root_workflow_id,
        root_run_id: details.root_run_id,
        ..VisibilityRecord::default()
    }
}

/// The error for a request that needs an open run, when the run has closed.
pub(crate) fn already_completed() -> Error {
    Error::not_found("workflow execution already completed")
}
