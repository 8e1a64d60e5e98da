//! The transaction of one log entry. It buffers all writes and ends as one list of [`Change`]s.
//!
//! Reads of an entity's rows and of timers see the transaction's earlier writes. Reads of
//! namespaces, messages, outcomes and low-water marks see the state before the entry.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::log::{QueueVersion, SpeculativeTask};
use mainstay_api::record::{
    EntityMessage, ExecutionRecord, MessageOutcome, NamespaceRecord, RunDetails, RunRecord,
    TaskRow, TimerRow, VisibilityRecord, timer_row,
};
use mainstay_api::temporal::common::v1::Principal;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion;
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::wire::{NamedMessage, decode_stored, known_at};
use mainstay_base::{Knob, Prng, RunId, Slot, failpoint, features, limits};
use prost::Message;

use crate::state::store::{Change, EntityKey, Fault, MessageId, Row, Store, Table};
use crate::{Context, Error, Note, ScheduleNote, Stop};

/// The sequence of a task or message is the entry's log index, followed by a counter of this many
/// bits.
const SEQUENCE_BITS: u32 = 20;
/// About how many bytes one entry may write or erase for work that the server generates itself: fired timers, delivered
/// messages, a schedule's starts and the deletion of a namespace. It must never change, since rows depend on it.
pub(crate) const PACED_BYTES: Knob<usize> = Knob::new(
    "apply: bytes of paced work of an entry",
    4 << 20,
    &[32 << 10],
);

const _: () = assert!(
    2 * limits::PENDING_CEILING < 1 << SEQUENCE_BITS,
    "a run that closes could have too many children to tell"
);

/// Enough for the changes of most entries.
const INITIAL_CHANGES_CAPACITY: usize = 16;

/// The reads and writes of one log entry.
///
/// It works on one entity at a time, the *current entity*; [`Self::switch`] moves to another.
pub(crate) struct Transaction<'a> {
    pub(crate) context: Context,
    store: &'a dyn Store,
    /// The current entity.
    pub(crate) entity: Arc<EntityKey>,
    /// The rows that were written for the current entity. `None` is a deletion.
    rows: BTreeMap<Row, Option<Bytes>>,
    /// All other writes, in order, including the rows of earlier entities.
    changes: Vec<Change>,
    /// Seeded by the entry, so that all replicas draw the same numbers.
    pub(crate) prng: Prng,
    /// Open runs that were saved above their limits; see [`crate::state::early_limits`].
    pub(crate) oversized: Vec<RunId>,
    /// Open runs that were saved with a clock of their own, and may skip time.
    pub(crate) clocked: Vec<RunId>,
    /// How far the clock in use is ahead of the shard's; see [`Self::use_clock`].
    skipped_ns: Cell<i64>,
    /// The same offset for each run whose clock was used, by run id. Offsets of 0 are left out.
    skipped_by_run: RefCell<BTreeMap<String, i64>>,
    /// Becomes [`crate::Outcome::notes`].
    pub(crate) notes: Vec<Note>,
    /// The speculative workflow tasks that the command carries.
    pub(crate) speculative: &'a [SpeculativeTask],
    /// Which worker versions poll which task queues, according to the command.
    pub(crate) queue_versions: &'a [QueueVersion],
    /// The authenticated caller, if any. New events are attributed to it.
    pub(crate) principal: Option<&'a Principal>,
    /// The bytes of all messages sent, of the rows written for entities before the current one, and of erased runs.
    paced_bytes: usize,
    /// How many task sequences, message ids and event task ids this entry has allocated.
    task_count: u64,
    message_count: u64,
    event_count: Cell<u64>,
    /// Whether the writes are persisted even if the command is refused.
    keeps_writes: bool,
    /// The namespace that was read last.
    cached_namespace: RefCell<Option<Arc<NamespaceRecord>>>,
    /// The first fault that was passed to [`Self::fail`].
    fault: RefCell<Option<Fault>>,
}

impl<'a> Transaction<'a> {
    pub(crate) fn new(context: Context, store: &'a dyn Store, entity: Arc<EntityKey>) -> Self {
        let prng = Prng::new(context.seed);
        Self {
            context,
            store,
            entity,
            rows: BTreeMap::new(),
            changes: Vec::with_capacity(INITIAL_CHANGES_CAPACITY),
            prng,
            oversized: Vec::new(),
            clocked: Vec::new(),
            skipped_ns: Cell::new(0),
            skipped_by_run: RefCell::default(),
            notes: Vec::new(),
            speculative: &[],
            queue_versions: &[],
            principal: None,
            paced_bytes: 0,
            task_count: 0,
            message_count: 0,
            event_count: Cell::new(0),
            keeps_writes: false,
            cached_namespace: RefCell::default(),
            fault: RefCell::default(),
        }
    }

    /// Whether the entry's feature level includes `feature`, one of [`mainstay_base::features`].
    pub(crate) fn has(&self, feature: u32) -> bool {
        self.context.version >= feature
    }

    /// Whether the entry has done its share of paced work, and must leave the remaining entities to a later one.
    pub(crate) fn is_full(&self) -> bool {
        self.paced_bytes >= PACED_BYTES.get()
    }

    /// Counts rows that were read in order to erase them as paced work. A deletion writes next to nothing, so without
    /// this an entry could read the histories of hundreds of runs.
    pub(crate) fn count_erased(&mut self, bytes: usize) {
        if self.has(features::PACED_ERASURE) {
            self.paced_bytes += bytes;
        }
    }

    /// Whether workers of `version` poll `task_queue`. `None` if the leader did not know when it
    /// proposed the command.
    pub(crate) fn is_version_in(
        &self,
        task_queue: &str,
        version: &WorkerDeploymentVersion,
    ) -> Option<bool> {
        self.queue_versions
            .iter()
            .find(|fact| fact.task_queue == task_queue && fact.version.as_ref() == Some(version))
            .map(|fact| fact.is_there)
    }

    /// Has the writes persisted even if the command is refused. By default a refusal discards them.
    pub(crate) fn keep(&mut self) {
        self.keeps_writes = true;
    }

    /// Discards the writes of a refused command, unless [`Self::keep`] was called.
    pub(crate) fn refused(&mut self) {
        if !self.keeps_writes {
            self.start_over();
        }
    }

    /// Records a failed read, for a caller that cannot return an error and goes on with a default.
    /// [`Self::into_changes`] then fails, so nothing of the entry is written.
    pub(crate) fn fail(&self, fault: Fault) {
        self.fault.borrow_mut().get_or_insert(fault);
    }

    /// Adds a note about what the current entity, a schedule, has done.
    pub(crate) fn note_schedule(&mut self, what: ScheduleNote) {
        let namespace_id = self.entity.namespace_id.clone();
        self.notes.push(Note::Schedule { namespace_id, what });
    }

    /// Draws the id for a new run.
    pub(crate) fn new_run_id(&mut self) -> RunId {
        self.prng.run_id(self.context.now)
    }

    /// The entry's time in nanoseconds, by the clock of the run that was loaded or created last.
    pub(crate) fn now(&self) -> i64 {
        self.context
            .now
            .as_nanos()
            .saturating_add(self.skipped_ns.get())
    }

    /// Switches to the clock of a run, which is `skipped_ns` ahead of the shard's.
    ///
    /// Handlers then work only with the run's times. The transaction converts the run's timer rows
    /// to the shard's time.
    pub(crate) fn use_clock(&self, run_id: &str, skipped_ns: i64) {
        self.skipped_ns.set(skipped_ns);
        if skipped_ns != 0 {
            self.skipped_by_run
                .borrow_mut()
                .insert(run_id.to_owned(), skipped_ns);
        }
    }

    /// Converts a time on the clock in use to the shard's clock. This is exact only for times since
    /// the run's last skip.
    pub(crate) fn shard_time(&self, run_ns: i64) -> i64 {
        run_ns.saturating_sub(self.skipped_ns.get())
    }

    /// Switches back to the shard's clock.
    pub(crate) fn use_shard_clock(&self) {
        self.skipped_ns.set(0);
    }

    /// How far the clock of a run is ahead of the shard's.
    fn skipped_by(&self, run_id: &str) -> i64 {
        self.skipped_by_run
            .borrow()
            .get(run_id)
            .copied()
            .unwrap_or(0)
    }

    /// Converts a timer's due time from the clock of its run to the shard's.
    fn in_shard_time(&self, row: TimerRow) -> TimerRow {
        TimerRow {
            due_ns: row.due_ns.saturating_sub(self.skipped_by(&row.run_id)),
            ..row
        }
    }

    /// Discards all writes and notes, so that the entry can be applied in another way. Random
    /// numbers and sequences begin again. A recorded fault stays.
    pub(crate) fn start_over(&mut self) {
        debug_assert!(!self.keeps_writes, "what was to stay would be forgotten");

        *self = Self {
            speculative: self.speculative,
            queue_versions: self.queue_versions,
            principal: self.principal,
            fault: RefCell::new(self.fault.take()),
            ..Self::new(self.context, self.store, Arc::clone(&self.entity))
        };
    }

    /// A new transaction that reads the current entity as it was before this entry.
    pub(crate) fn before(&self) -> Self {
        Self::new(self.context, self.store, Arc::clone(&self.entity))
    }

    /// Makes `entity` the current entity, with the shard's clock.
    ///
    /// The rows written for the previous entity stay among the changes, but reads no longer see
    /// them, not even after switching back.
    pub(crate) fn switch(&mut self, entity: EntityKey) {
        if entity != *self.entity {
            debug_assert!(
                self.oversized.is_empty(),
                "a run that is too large would be looked for in another entity"
            );
            self.flush_rows();
            self.entity = Arc::new(entity);
        }

        self.use_shard_clock();
        self.hit_failpoint();
    }

    /// Panics if a test has set a failpoint for the current entity.
    pub(crate) fn hit_failpoint(&self) {
        assert!(
            self.store.failpoint() != Some(&self.entity.workflow_id),
            "{}",
            failpoint::PANIC
        );
    }

    /// Ends the transaction, and returns its writes in the order in which to apply them.
    ///
    /// # Errors
    /// The first fault that was passed to [`Self::fail`].
    pub(crate) fn into_changes(mut self) -> Result<Vec<Change>, Fault> {
        if let Some(fault) = self.fault.take() {
            return Err(fault);
        }
        self.flush_rows();
        Ok(self.changes)
    }

    /// Moves the buffered rows of the current entity to the list of changes.
    fn flush_rows(&mut self) {
        for (row, value) in std::mem::take(&mut self.rows) {
            self.paced_bytes += value.as_ref().map_or(0, Bytes::len);
            let entity = Arc::clone(&self.entity);
            self.changes.push(match value {
                Some(value) => Change::Put { entity, row, value },
                None => Change::Delete { entity, row },
            });
        }
    }

    /// Reads and decodes a row of the current entity.
    pub(crate) fn get<M: NamedMessage>(&self, row: &Row) -> Result<Option<M>, Fault> {
        let value = match self.rows.get(row) {
            Some(value) => value.clone(),
            None => self.store.get(&self.entity, row)?,
        };
        value.map(|bytes| decode(row.table, bytes)).transpose()
    }

    /// Decodes a stored event. An imported one may have fields that the entry's feature level does not know, and those
    /// must not get into other rows.
    pub(crate) fn decode_event(&self, table: Table, encoded: Bytes) -> Result<HistoryEvent, Fault> {
        decode(
            table,
            known_at::<HistoryEvent>(self.context.version, encoded),
        )
    }

    /// Reads a row of the current entity without decoding it.
    pub(crate) fn get_bytes(&self, row: &Row) -> Result<Option<Bytes>, Fault> {
        match self.rows.get(row) {
            Some(value) => Ok(value.clone()),
            None => self.store.get(&self.entity, row),
        }
    }

    /// Encodes and writes a row of the current entity.
    pub(crate) fn put<M: Message>(&mut self, row: Row, record: &M) {
        self.put_bytes(row, record.encode_to_vec().into());
    }

    pub(crate) fn put_bytes(&mut self, row: Row, value: Bytes) {
        debug_assert!(
            row.run.is_some() == row.table.is_of_run(),
            "{:?} would outlive its run, or not be found",
            row.table
        );
        self.rows.insert(row, Some(value));
    }

    pub(crate) fn delete(&mut self, row: Row) {
        debug_assert!(
            row.run.is_some() == row.table.is_of_run(),
            "there is no such row of {:?}",
            row.table
        );
        self.rows.insert(row, None);
    }

    /// The ids and values of all rows in one table of a run, in order of id.
    pub(crate) fn scan(&self, table: Table, run: RunId) -> Result<Vec<(Vec<u8>, Bytes)>, Fault> {
        let mut values_by_id = BTreeMap::new();
        self.store
            .scan(&self.entity, table, Some(run), &[], &mut |id, value| {
                values_by_id.insert(id.to_vec(), value);
                true
            })?;

        // The transaction's own writes and deletions override the stored rows.
        let first_row = Row {
            table,
            run: Some(run),
            id: Vec::new(),
        };
        let written = self
            .rows
            .range(first_row..)
            .take_while(|(row, _)| row.table == table && row.run == Some(run));
        for (row, value) in written {
            match value {
                Some(value) => values_by_id.insert(row.id.clone(), value.clone()),
                None => values_by_id.remove(&row.id),
            };
        }

        Ok(values_by_id.into_iter().collect())
    }

    /// The decoded values of all rows in one table of a run, in order of id.
    pub(crate) fn scan_records<M: NamedMessage>(
        &self,
        table: Table,
        run: RunId,
    ) -> Result<Vec<M>, Fault> {
        self.scan(table, run)?
            .into_iter()
            .map(|(_, value)| decode(table, value))
            .collect()
    }

    /// The record that names the workflow's current run, if it has one.
    pub(crate) fn execution(&self) -> Result<Option<ExecutionRecord>, Fault> {
        self.get(&execution_row())
    }

    pub(crate) fn put_execution(&mut self, record: &ExecutionRecord) {
        self.put(execution_row(), record);
    }

    pub(crate) fn run_record(&self, run: RunId) -> Result<Option<RunRecord>, Fault> {
        self.get(&run_row(run))
    }

    /// The details of a run that is known to exist. A missing row is a fault.
    pub(crate) fn run_details(&self, run: RunId) -> Result<RunDetails, Fault> {
        let missing = || Fault(format!("run {run} has no details"));
        self.get(&details_row(run))?.ok_or_else(missing)
    }

    /// The record of the current entity's namespace. Refuses the command if the shard has none.
    pub(crate) fn namespace(&self) -> Result<Arc<NamespaceRecord>, Stop> {
        let namespace_id = &self.entity.namespace_id;
        let mut cache = self.cached_namespace.borrow_mut();
        if let Some(record) = cache.as_ref()
            && record.id == *namespace_id
        {
            return Ok(Arc::clone(record));
        }

        let Some(record) = self.store.namespace(namespace_id)? else {
            return Err(Error::NamespaceNotFound(namespace_id.clone()).into());
        };
        *cache = Some(Arc::clone(&record));
        Ok(record)
    }

    /// Refuses a new entity in a namespace that is deleted. A start can wait for any time, in an outbox or for admission, and
    /// nothing would erase what it creates after the deletion's last pass.
    pub(crate) fn ensure_namespace_takes_starts(&self) -> Result<(), Stop> {
        if !self.has(features::NO_STARTS_AFTER_DELETION) {
            return Ok(());
        }

        if self.namespace()?.state() == NamespaceState::Deleted {
            return Err(Error::NamespaceNotFound(self.entity.namespace_id.clone()).into());
        }
        Ok(())
    }

    pub(crate) fn put_namespace(&mut self, record: NamespaceRecord) {
        self.changes.push(Change::PutNamespace(record));
    }

    pub(crate) fn remove_namespace(&mut self, id: String) {
        self.changes.push(Change::RemoveNamespace(id));
    }

    /// Whether a timer is in the timer index, counting this entry's changes. Its due time is by the
    /// clock of its run.
    pub(crate) fn has_timer(&self, row: &TimerRow) -> Result<bool, Fault> {
        let converted;
        let row = if self.skipped_by(&row.run_id) == 0 {
            row
        } else {
            converted = self.in_shard_time(row.clone());
            &converted
        };

        // The latest change of the row decides.
        for change in self.changes.iter().rev() {
            match change {
                Change::AddTimer(added) if added == row => return Ok(true),
                Change::RemoveTimer(removed) if removed == row => return Ok(false),
                _ => {}
            }
        }
        self.store.has_timer(row)
    }

    /// Builds a row of the timer index for the current entity, without adding it.
    pub(crate) fn timer(
        &self,
        run_id: &str,
        kind: timer_row::Kind,
        id: i64,
        due_ns: i64,
    ) -> TimerRow {
        TimerRow {
            due_ns,
            namespace_id: self.entity.namespace_id.clone(),
            workflow_id: self.entity.workflow_id.clone(),
            run_id: run_id.into(),
            kind: kind as i32,
            id,
        }
    }

    /// Adds a timer of the current entity. Its due time is by the clock of its run.
    pub(crate) fn add_timer(&mut self, row: TimerRow) {
        debug_assert!(
            self.is_current_entity(&row.namespace_id, &row.workflow_id),
            "a timer would fire for another entity"
        );
        self.changes.push(Change::AddTimer(self.in_shard_time(row)));
    }

    /// Removes a timer of the current entity. All fields of `row` are its key, so it must equal the
    /// row that was added.
    pub(crate) fn remove_timer(&mut self, row: TimerRow) {
        debug_assert!(
            self.is_current_entity(&row.namespace_id, &row.workflow_id),
            "another entity would miss its time"
        );
        self.changes
            .push(Change::RemoveTimer(self.in_shard_time(row)));
    }

    /// Allocates the sequence for a new task row. It is unique in the shard, and never 0.
    pub(crate) fn next_task_sequence(&mut self) -> u64 {
        self.task_count += 1;
        debug_assert!(
            self.task_count >> SEQUENCE_BITS == 0,
            "the sequences of one entry would run into those of the next"
        );
        (self.context.log_index << SEQUENCE_BITS) + self.task_count
    }

    /// Allocates the `task_id` of a new event. These ids increase through a shard's log, and so
    /// along a chain of runs.
    pub(crate) fn next_event_task_id(&self) -> i64 {
        self.event_count.set(self.event_count.get() + 1);
        ((self.context.log_index << SEQUENCE_BITS) + self.event_count.get()) as i64
    }

    /// Adds a task row of the current entity. Its sequence must come from
    /// [`Self::next_task_sequence`].
    pub(crate) fn add_task(&mut self, row: TaskRow) {
        debug_assert!(
            self.is_from_this_entry(row.sequence),
            "a task of another entry may have the sequence"
        );
        debug_assert!(
            self.is_current_entity(&row.namespace_id, &row.workflow_id),
            "a worker would get another workflow's task"
        );
        self.changes.push(Change::AddTask(row));
    }

    /// Removes a task row of the current entity. If this entry added the row, both changes cancel
    /// out and the shard never sees it.
    pub(crate) fn remove_task(&mut self, row: TaskRow) {
        debug_assert!(
            self.is_current_entity(&row.namespace_id, &row.workflow_id),
            "another workflow would lose its task"
        );

        // Check the sequence first, so that closing a run with many older tasks does not search
        // the changes once for each.
        let adds_row = |change: &Change| matches!(change, Change::AddTask(added) if added.sequence == row.sequence);
        if self.is_from_this_entry(row.sequence)
            && let Some(position) = self.changes.iter().rposition(adds_row)
        {
            self.changes.remove(position);
        } else {
            self.changes.push(Change::RemoveTask(row));
        }
    }

    /// Whether this entry allocated the sequence of a task or message.
    fn is_from_this_entry(&self, sequence: u64) -> bool {
        sequence >> SEQUENCE_BITS == self.context.log_index
    }

    /// The task rows that this entry has added for the current entity.
    pub(crate) fn added_tasks(&self) -> Vec<TaskRow> {
        let mut tasks = Vec::new();
        for change in &self.changes {
            if let Change::AddTask(row) = change
                && self.is_current_entity(&row.namespace_id, &row.workflow_id)
            {
                tasks.push(row.clone());
            }
        }
        tasks
    }

    /// Allocates the id for a new message from the current entity.
    pub(crate) fn next_message_id(&mut self) -> MessageId {
        self.message_count += 1;
        debug_assert!(
            self.message_count >> SEQUENCE_BITS == 0,
            "the sequences of one entry would run into those of the next"
        );

        MessageId {
            source_slot: self.slot(),
            sequence: (self.context.log_index << SEQUENCE_BITS) + self.message_count,
        }
    }

    fn is_current_entity(&self, namespace_id: &str, workflow_id: &str) -> bool {
        self.entity.namespace_id == namespace_id && self.entity.workflow_id == workflow_id
    }

    /// The hash slot of the current entity.
    pub(crate) fn slot(&self) -> u16 {
        Slot::of(&self.entity.namespace_id, &self.entity.workflow_id).get()
    }

    /// Whether this entry put the message into the outbox, so that it cannot have been delivered.
    pub(crate) fn is_sent_by_this_entry(&self, id: MessageId) -> bool {
        self.is_from_this_entry(id.sequence)
    }

    /// A message of the outbox as it was before this entry.
    pub(crate) fn message(&self, id: MessageId) -> Result<Option<EntityMessage>, Fault> {
        self.store.message(id)
    }

    /// Adds a message from the current entity to the outbox, or replaces the one with its id.
    pub(crate) fn put_message(&mut self, message: EntityMessage) {
        debug_assert!(
            message.source_slot == u32::from(self.slot()),
            "an entity sends from its own slot"
        );
        debug_assert!(
            self.is_current_entity(&message.source_namespace_id, &message.source_workflow_id),
            "another entity would hear what came of the message"
        );

        self.paced_bytes += message.encoded_len();
        self.changes.push(Change::PutMessage(Box::new(message)));
    }

    pub(crate) fn remove_message(&mut self, id: MessageId) {
        self.changes.push(Change::RemoveMessage(id));
    }

    /// The outcome of a message that was received before this entry.
    pub(crate) fn outcome(&self, id: MessageId) -> Result<Option<MessageOutcome>, Fault> {
        self.store.outcome(id)
    }

    pub(crate) fn put_outcome(&mut self, id: MessageId, outcome: MessageOutcome) {
        debug_assert!(
            outcome.outcome.is_some(),
            "the sender would take note of nothing"
        );
        self.changes.push(Change::PutOutcome(id, outcome));
    }

    /// The low-water mark of a source slot before this entry.
    pub(crate) fn low_water_mark(&self, source_slot: u16) -> Result<u64, Fault> {
        self.store.low_water_mark(source_slot)
    }

    /// Raises the low-water mark of a source slot to `lowest`. The outcomes below it are deleted.
    pub(crate) fn raise_low_water_mark(&mut self, lowest: MessageId) {
        self.changes.push(Change::RaiseLowWaterMark(lowest));
    }

    pub(crate) fn put_visibility(&mut self, mut record: VisibilityRecord) {
        record.has_indexed_lists = self.has(features::LISTS_IN_ANY_ATTRIBUTE)
            && super::search_attributes::has_list_in_single_type(&record);
        debug_assert!(
            record.namespace_id == self.entity.namespace_id,
            "another namespace would list it"
        );
        self.changes.push(Change::PutVisibility(Box::new(record)));
    }

    pub(crate) fn remove_visibility(&mut self, record: VisibilityRecord) {
        debug_assert!(
            record.namespace_id == self.entity.namespace_id,
            "another namespace would lose it from its lists"
        );
        self.changes
            .push(Change::RemoveVisibility(Box::new(record)));
    }
}

fn execution_row() -> Row {
    Row {
        table: Table::Execution,
        run: None,
        id: Vec::new(),
    }
}

/// The row of a run's `RunRecord`.
pub(crate) fn run_row(run: RunId) -> Row {
    Row {
        table: Table::Run,
        run: Some(run),
        id: Vec::new(),
    }
}

/// The row of a run's details.
#[must_use]
pub fn details_row(run: RunId) -> Row {
    Row {
        table: Table::RunDetails,
        run: Some(run),
        id: Vec::new(),
    }
}

/// An upper bound for the sequences of the messages that one entry sent, given the `task_id` of an
/// event that it wrote. This holds for events from [`features::FAITHFUL_DETAILS`] on.
///
/// [`features::FAITHFUL_DETAILS`]: mainstay_base::features::FAITHFUL_DETAILS
#[must_use]
pub fn last_sequence_of_entry(task_id: i64) -> u64 {
    task_id.unsigned_abs() | ((1 << SEQUENCE_BITS) - 1)
}

/// A row of a run whose id is a number. The id is big-endian, so rows sort in numeric order.
pub(crate) fn numbered(table: Table, run: RunId, id: i64) -> Row {
    Row {
        table,
        run: Some(run),
        id: id.to_be_bytes().to_vec(),
    }
}

/// A row of a run whose id is a string.
pub(crate) fn named(table: Table, run: RunId, id: &str) -> Row {
    Row {
        table,
        run: Some(run),
        id: id.as_bytes().to_vec(),
    }
}

/// Decodes the value of a row. `table` only serves the error's text.
pub(crate) fn decode<M: NamedMessage>(table: Table, bytes: Bytes) -> Result<M, Fault> {
    decode_stored(bytes).map_err(|e| {
        Fault(format!(
            "a stored row of table {table:?} does not decode: {e}"
        ))
    })
}
