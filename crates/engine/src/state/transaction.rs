//! The working set of one entry: reads see earlier writes of the same entry, and all writes end as one list of changes.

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
use mainstay_api::wire::{NamedMessage, decode_stored};
use mainstay_base::{Knob, Prng, RunId, Slot, failpoint, features, limits};
use prost::Message;

use crate::state::store::{Change, EntityKey, Fault, MessageId, Row, Store, Table};
use crate::{Context, Error, Note, ScheduleNote, Stop};

/// Sequences of tasks and messages are the entry's log index and a count within the entry.
const SEQUENCE_BITS: u32 = 20;
/// What one entry writes of work that the server makes for itself. Frozen, since rows depend on it.
pub(crate) const PACED_BYTES: Knob<usize> = Knob::new(
    "apply: bytes of paced work of an entry",
    4 << 20,
    &[32 << 10],
);

const _: () = assert!(
    2 * limits::PENDING_MAX < 1 << SEQUENCE_BITS,
    "a run that closes could have too many children to tell"
);

/// As many as most entries make.
const CHANGES: usize = 16;

/// Reads and writes of one entity at a time.
pub(crate) struct Transaction<'a> {
    pub(crate) context: Context,
    store: &'a dyn Store,
    pub(crate) entity: Arc<EntityKey>,
    rows: BTreeMap<Row, Option<Bytes>>,
    changes: Vec<Change>,
    pub(crate) prng: Prng,
    /// Open runs that were saved above their limits; see [`crate::state::early_limits`].
    pub(crate) oversized: Vec<RunId>,
    /// Open runs that were saved with a clock of their own, and may skip time.
    pub(crate) clocked: Vec<RunId>,
    /// How far the run at hand is ahead of the shard.
    skipped_ns: Cell<i64>,
    /// The same for each run that was at hand, unless it is 0.
    skipped_by_run: RefCell<BTreeMap<String, i64>>,
    pub(crate) notes: Vec<Note>,
    /// The speculative tasks that the command carries.
    pub(crate) speculative: &'a [SpeculativeTask],
    /// What the command says of versions in task queues.
    pub(crate) queue_versions: &'a [QueueVersion],
    /// Whom the events name that are added now, if callers are known.
    pub(crate) principal: Option<&'a Principal>,
    /// Of all messages, and of the rows of the entities before the one at hand.
    pub(crate) written_bytes: usize,
    tasks: u64,
    messages: u64,
    events: Cell<u64>,
    /// Whether what was written stays if the command is refused.
    keeps: bool,
    /// The last namespace that was looked at.
    namespace: RefCell<Option<Arc<NamespaceRecord>>>,
    /// The first failure of a read whose caller could not be told.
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
            changes: Vec::with_capacity(CHANGES),
            prng,
            oversized: Vec::new(),
            clocked: Vec::new(),
            skipped_ns: Cell::new(0),
            skipped_by_run: RefCell::default(),
            notes: Vec::new(),
            speculative: &[],
            queue_versions: &[],
            principal: None,
            written_bytes: 0,
            tasks: 0,
            messages: 0,
            events: Cell::new(0),
            keeps: false,
            namespace: RefCell::default(),
            fault: RefCell::default(),
        }
    }

    /// Whether this entry is applied with a change of behaviour: one of [`mainstay_base::features`].
    pub(crate) fn has(&self, feature: u32) -> bool {
        self.context.version >= feature
    }

    /// Whether workers of a version poll a task queue, if the leader knew when it made the command.
    pub(crate) fn is_version_in(
        &self,
        task_queue: &str,
        version: &WorkerDeploymentVersion,
    ) -> Option<bool> {
        let asked = |known: &&QueueVersion| {
            known.task_queue == task_queue && known.version.as_ref() == Some(version)
        };
        self.queue_versions
            .iter()
            .find(asked)
            .map(|known| known.is_there)
    }

    /// Keeps what was written even if the command is refused. Without this, a refused command leaves nothing.
    pub(crate) fn keep(&mut self) {
        self.keeps = true;
    }

    /// The command is refused: forgets what was written, unless that was to stay.
    pub(crate) fn refused(&mut self) {
        if !self.keeps {
            self.start_over();
        }
    }

    /// Notes that a read failed whose caller goes on with a default: the transition is not going to be written.
    pub(crate) fn fail(&self, fault: Fault) {
        self.fault.borrow_mut().get_or_insert(fault);
    }

    /// Notes what the schedule at hand did.
    pub(crate) fn note_schedule(&mut self, what: ScheduleNote) {
        let namespace_id = self.entity.namespace_id.clone();
        self.notes.push(Note::Schedule { namespace_id, what });
    }

    /// The id of a run that this entry makes.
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

    /// Continues with the clock of a run. Handlers see its times alone: its timer rows are translated here.
    pub(crate) fn use_clock(&self, run_id: &str, skipped_ns: i64) {
        self.skipped_ns.set(skipped_ns);
        if skipped_ns != 0 {
            self.skipped_by_run
                .borrow_mut()
                .insert(run_id.to_owned(), skipped_ns);
        }
    }

    /// A time of the run at hand since its last skip, as the shard's clock showed it.
    pub(crate) fn shard_time(&self, run_ns: i64) -> i64 {
        run_ns.saturating_sub(self.skipped_ns.get())
    }

    /// Continues with the shard's clock.
    pub(crate) fn use_shard_clock(&self) {
        self.skipped_ns.set(0);
    }

    fn skipped_by(&self, run_id: &str) -> i64 {
        self.skipped_by_run
            .borrow()
            .get(run_id)
            .copied()
            .unwrap_or(0)
    }

    fn in_shard_time(&self, row: TimerRow) -> TimerRow {
        TimerRow {
            due_ns: row.due_ns.saturating_sub(self.skipped_by(&row.run_id)),
            ..row
        }
    }

    /// Forgets all that was written, so that the entry can be applied in another way.
    pub(crate) fn start_over(&mut self) {
        debug_assert!(!self.keeps, "what was to stay would be forgotten");
        let fault = self.fault.take();
        let (speculative, queue_versions, principal) =
            (self.speculative, self.queue_versions, self.principal);
        *self = Self::new(self.context, self.store, Arc::clone(&self.entity));
        self.fault = RefCell::new(fault);
        self.speculative = speculative;
        self.queue_versions = queue_versions;
        self.principal = principal;
    }

    /// The entity at hand as it was before this entry.
    pub(crate) fn before(&self) -> Self {
        Self::new(self.context, self.store, Arc::clone(&self.entity))
    }

    /// Continues with another entity. What was written for the last one stays among the changes, but reads no longer see it.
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

    /// Panics if a test asks for that, for the entity at hand.
    pub(crate) fn hit_failpoint(&self) {
        assert!(
            self.store.failpoint() != Some(&self.entity.workflow_id),
            "{}",
            failpoint::PANIC
        );
    }

    /// All that was written, in order.
    ///
    /// # Errors
    /// The failure of a read, if there was one.
    pub(crate) fn into_changes(mut self) -> Result<Vec<Change>, Fault> {
        if let Some(fault) = self.fault.take() {
            return Err(fault);
        }
        self.flush_rows();
        Ok(self.changes)
    }

    fn flush_rows(&mut self) {
        for (row, value) in std::mem::take(&mut self.rows) {
            self.written_bytes += value.as_ref().map_or(0, Bytes::len);
            let entity = Arc::clone(&self.entity);
            self.changes.push(match value {
                Some(value) => Change::Put { entity, row, value },
                None => Change::Delete { entity, row },
            });
        }
    }

    pub(crate) fn get<M: NamedMessage>(&self, row: &Row) -> Result<Option<M>, Fault> {
        let value = match self.rows.get(row) {
            Some(value) => value.clone(),
            None => self.store.get(&self.entity, row)?,
        };
        value.map(|bytes| decode(row.table, bytes)).transpose()
    }

    pub(crate) fn get_bytes(&self, row: &Row) -> Result<Option<Bytes>, Fault> {
        match self.rows.get(row) {
            Some(value) => Ok(value.clone()),
            None => self.store.get(&self.entity, row),
        }
    }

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

    /// All rows of a run's table, in order of id.
    pub(crate) fn scan(&self, table: Table, run: RunId) -> Result<Vec<(Vec<u8>, Bytes)>, Fault> {
        let mut found = BTreeMap::new();
        self.store
            .scan(&self.entity, table, Some(run), &[], &mut |id, value| {
                found.insert(id.to_vec(), value);
                true
            })?;
        let from = Row {
            table,
            run: Some(run),
            id: Vec::new(),
        };
        let own = self
            .rows
            .range(from..)
            .take_while(|(row, _)| row.table == table && row.run == Some(run));
        for (row, value) in own {
            match value {
                Some(value) => found.insert(row.id.clone(), value.clone()),
                None => found.remove(&row.id),
            };
        }
        Ok(found.into_iter().collect())
    }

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

    pub(crate) fn execution(&self) -> Result<Option<ExecutionRecord>, Fault> {
        self.get(&Row {
            table: Table::Execution,
            run: None,
            id: Vec::new(),
        })
    }

    pub(crate) fn put_execution(&mut self, record: &ExecutionRecord) {
        self.put(
            Row {
                table: Table::Execution,
                run: None,
                id: Vec::new(),
            },
            record,
        );
    }

    pub(crate) fn run_record(&self, run: RunId) -> Result<Option<RunRecord>, Fault> {
        self.get(&run_row(run))
    }

    pub(crate) fn run_details(&self, run: RunId) -> Result<RunDetails, Fault> {
        let missing = || Fault(format!("run {run} has no details"));
        self.get(&details_row(run))?.ok_or_else(missing)
    }

    pub(crate) fn namespace(&self) -> Result<Arc<NamespaceRecord>, Stop> {
        let mut known = self.namespace.borrow_mut();
        if let Some(record) = known
            .as_ref()
            .filter(|record| record.id == self.entity.namespace_id)
        {
            return Ok(Arc::clone(record));
        }
        let found = self.store.namespace(&self.entity.namespace_id)?;
        let record =
            found.ok_or_else(|| Error::NamespaceNotFound(self.entity.namespace_id.clone()))?;
        Ok(Arc::clone(known.insert(record)))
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

    pub(crate) fn has_timer(&self, row: &TimerRow) -> Result<bool, Fault> {
        let translated =
            (self.skipped_by(&row.run_id) != 0).then(|| self.in_shard_time(row.clone()));
        let row = translated.as_ref().unwrap_or(row);
        let last = self.changes.iter().rev().find_map(|change| match change {
            Change::AddTimer(other) if other == row => Some(true),
            Change::RemoveTimer(other) if other == row => Some(false),
            _ => None,
        });
        last.map_or_else(|| self.store.has_timer(row), Ok)
    }

    /// A row of the timer index for the entity at hand.
    pub(crate) fn timer(
        &self,
        run_id: &str,
        kind: timer_row::Kind,
        id: i64,
        due_ns: i64,
    ) -> TimerRow {
        let EntityKey {
            namespace_id,
            workflow_id,
        } = EntityKey::clone(&self.entity);
        TimerRow {
            due_ns,
            namespace_id,
            workflow_id,
            run_id: run_id.into(),
            kind: kind as i32,
            id,
        }
    }

    pub(crate) fn add_timer(&mut self, row: TimerRow) {
        debug_assert!(
            self.is_at_hand(&row.namespace_id, &row.workflow_id),
            "a timer would fire for another entity"
        );
        self.changes.push(Change::AddTimer(self.in_shard_time(row)));
    }

    pub(crate) fn remove_timer(&mut self, row: TimerRow) {
        debug_assert!(
            self.is_at_hand(&row.namespace_id, &row.workflow_id),
            "another entity would miss its time"
        );
        self.changes
            .push(Change::RemoveTimer(self.in_shard_time(row)));
    }

    pub(crate) fn next_task_sequence(&mut self) -> u64 {
        self.tasks += 1;
        debug_assert!(
            self.tasks >> SEQUENCE_BITS == 0,
            "the sequences of one entry would run into those of the next"
        );
        (self.context.log_index << SEQUENCE_BITS) + self.tasks
    }

    /// The `task_id` of the next event. It rises through a shard's log, and so along a chain of runs.
    pub(crate) fn next_event_task_id(&self) -> i64 {
        self.events.set(self.events.get() + 1);
        ((self.context.log_index << SEQUENCE_BITS) + self.events.get()) as i64
    }

    pub(crate) fn add_task(&mut self, row: TaskRow) {
        debug_assert!(
            self.is_own(row.sequence),
            "a task of another entry may have the sequence"
        );
        debug_assert!(
            self.is_at_hand(&row.namespace_id, &row.workflow_id),
            "a worker would get another workflow's task"
        );
        self.changes.push(Change::AddTask(row));
    }

    /// A row that this entry itself added was seen by nobody, and is as if it had never been.
    pub(crate) fn remove_task(&mut self, row: TaskRow) {
        debug_assert!(
            self.is_at_hand(&row.namespace_id, &row.workflow_id),
            "another workflow would lose its task"
        );
        let added = |change: &Change| matches!(change, Change::AddTask(own) if own.sequence == row.sequence);
        // The sequence tells whose it is, so that closing a run with many tasks does not look through its changes for each.
        match self
            .is_own(row.sequence)
            .then(|| self.changes.iter().rposition(added))
            .flatten()
        {
            Some(at) => drop(self.changes.remove(at)),
            None => self.changes.push(Change::RemoveTask(row)),
        }
    }

    /// Whether this entry made a sequence.
    fn is_own(&self, sequence: u64) -> bool {
        sequence >> SEQUENCE_BITS == self.context.log_index
    }

    /// The task rows that this entry added for the entity at hand.
    pub(crate) fn added_tasks(&self) -> Vec<TaskRow> {
        let own = |change: &Change| match change {
            Change::AddTask(row)
                if row.workflow_id == self.entity.workflow_id
                    && row.namespace_id == self.entity.namespace_id =>
            {
                Some(row.clone())
            }
            _ => None,
        };
        self.changes.iter().filter_map(own).collect()
    }

    /// The id of the next message that the entity at hand sends.
    pub(crate) fn next_message_id(&mut self) -> MessageId {
        self.messages += 1;
        debug_assert!(
            self.messages >> SEQUENCE_BITS == 0,
            "the sequences of one entry would run into those of the next"
        );
        let sequence = (self.context.log_index << SEQUENCE_BITS) + self.messages;
        MessageId {
            source_slot: self.slot(),
            sequence,
        }
    }

    /// Whether what is written names the entity at hand.
    fn is_at_hand(&self, namespace_id: &str, workflow_id: &str) -> bool {
        self.entity.namespace_id == namespace_id && self.entity.workflow_id == workflow_id
    }

    /// The slot of the entity at hand.
    pub(crate) fn slot(&self) -> u16 {
        Slot::of(&self.entity.namespace_id, &self.entity.workflow_id).get()
    }

    /// Whether this entry itself put the message into the outbox, so that nobody can have seen it.
    pub(crate) fn is_own_message(&self, id: MessageId) -> bool {
        self.is_own(id.sequence)
    }

    /// A message of the outbox as it was before this entry.
    pub(crate) fn message(&self, id: MessageId) -> Result<Option<EntityMessage>, Fault> {
        self.store.message(id)
    }

    pub(crate) fn put_message(&mut self, message: EntityMessage) {
        debug_assert!(
            message.source_slot == u32::from(self.slot()),
            "an entity sends from its own slot"
        );
        debug_assert!(
            self.is_at_hand(&message.source_namespace_id, &message.source_workflow_id),
            "another entity would hear what came of the message"
        );
        self.written_bytes += message.encoded_len();
        self.changes.push(Change::PutMessage(Box::new(message)));
    }

    pub(crate) fn remove_message(&mut self, id: MessageId) {
        self.changes.push(Change::RemoveMessage(id));
    }

    /// What came of a message that was received before this entry.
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

    pub(crate) fn raise_low_water_mark(&mut self, lowest: MessageId) {
        self.changes.push(Change::RaiseLowWaterMark(lowest));
    }

    pub(crate) fn put_visibility(&mut self, record: VisibilityRecord) {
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

/// The row of a run's own record.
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

/// The highest sequence that a message can have which was sent by the entry that wrote the event
/// with this `task_id`. It holds for events from [`features::FAITHFUL_DETAILS`] on.
///
/// [`features::FAITHFUL_DETAILS`]: mainstay_base::features::FAITHFUL_DETAILS
#[must_use]
pub fn last_sequence_of_entry(task_id: i64) -> u64 {
    task_id.unsigned_abs() | ((1 << SEQUENCE_BITS) - 1)
}

/// A row whose id is a number that sorts as such.
pub(crate) fn numbered(table: Table, run: RunId, id: i64) -> Row {
    Row {
        table,
        run: Some(run),
        id: id.to_be_bytes().to_vec(),
    }
}

/// A row whose id is a name.
pub(crate) fn named(table: Table, run: RunId, id: &str) -> Row {
    Row {
        table,
        run: Some(run),
        id: id.as_bytes().to_vec(),
    }
}

pub(crate) fn decode<M: NamedMessage>(table: Table, bytes: Bytes) -> Result<M, Fault> {
    decode_stored(bytes).map_err(|e| {
        Fault(format!(
            "a stored row of table {table:?} does not decode: {e}"
        ))
    })
}
