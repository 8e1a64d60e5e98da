//! The keys of the state store.
//!
//! A key begins with the shard's number (4 bytes) and a *space* (1 byte), which says what kind of
//! row it is. The rest depends on the space. Keys of entities continue with the slot, so that a
//! split can copy ranges of keys.
//!
//! A key sorts like the tuple of its parts:
//! - Names are escaped and terminated, so that no name can be mistaken for two: a zero byte becomes
//!   `00 ff`, and a name ends with `00 01`.
//! - Numbers are big-endian, signed ones with their sign bit flipped.

use mainstay_api::record::{TaskRow, TimerRow, VisibilityRecord, task_row};
use mainstay_base::{RunId, Slot};
use mainstay_engine::{EntityKey, MessageId, Row, Table};

use crate::index::ListSpace;

// The spaces. Their numbers are persisted and must never change.

/// The rows of entities, which the engine reads and writes.
pub(crate) const ENTITY: u8 = 1;
pub(crate) const TASK: u8 = 2;
pub(crate) const TIMER: u8 = 3;
/// Visibility records, in list order.
pub(crate) const LIST: u8 = 4;
/// Pointers from a run id to the run's key in [`LIST`].
const LISTED: u8 = 5;
/// The listed runs of each workflow id.
const LISTED_BY_WORKFLOW: u8 = 6;
pub(crate) const NAMESPACE: u8 = 7;
pub(crate) const OUTBOX: u8 = 8;
pub(crate) const MESSAGE_OUTCOME: u8 = 9;
pub(crate) const MESSAGE_LOW_WATER_MARK: u8 = 10;
/// Entities that are set aside, by slot.
pub(crate) const SET_ASIDE: u8 = 11;
/// The outcomes of commands that may be retried, by command id, which begins with a time.
pub(crate) const OUTCOME: u8 = 30;
/// Postings: the index entries that lead from a value to the listed runs that have it.
const POSTING: u8 = 33;
/// How many listed runs have a status.
const COUNTER: u8 = 34;
/// API keys; in the metadata group alone.
pub(crate) const ACCESS_KEY: u8 = 35;
/// Worker deployments; in the metadata group alone.
pub(crate) const DEPLOYMENT: u8 = 36;
/// Nexus endpoints; in the metadata group alone.
pub(crate) const NEXUS_ENDPOINT: u8 = 37;
/// The lowest valid permit of each limited task queue. Splits leave these rows where they are.
pub(crate) const LOWEST_PERMIT: u8 = 38;
/// Single rows with fixed names, such as the applied log position.
pub(crate) const META: u8 = 0;

/// All spaces in increasing order, to check at compile time that no two have the same number.
const SPACES: [u8; 19] = [
    META,
    ENTITY,
    TASK,
    TIMER,
    LIST,
    LISTED,
    LISTED_BY_WORKFLOW,
    NAMESPACE,
    OUTBOX,
    MESSAGE_OUTCOME,
    MESSAGE_LOW_WATER_MARK,
    SET_ASIDE,
    OUTCOME,
    POSTING,
    COUNTER,
    ACCESS_KEY,
    DEPLOYMENT,
    NEXUS_ENDPOINT,
    LOWEST_PERMIT,
];

const _: () = {
    let mut at = 1;
    while at < SPACES.len() {
        assert!(
            SPACES[at - 1] < SPACES[at],
            "rows of two kinds would be mixed in one space"
        );
        at += 1;
    }
};

/// Enough bytes for the rest of most row keys after the entity: a run, a table, and a number or a
/// request id.
const ROW_SUFFIX_CAPACITY: usize = 64;

/// The length of the time and the run id with which a posting's key ends.
const POSTING_SUFFIX_LEN: usize = 8 + 16;

/// Whether a row is read by its key, so that it is worth caching. Other rows are found by scans, or
/// are hardly ever read.
#[must_use]
pub fn is_looked_up(key: &[u8]) -> bool {
    !matches!(
        key.get(4),
        Some(&(TASK | LISTED_BY_WORKFLOW | OUTCOME | POSTING))
    )
}

/// Builds the keys of the shard with this number.
///
/// A method that stands for many rows, such as [`Keys::timers`], returns the prefix of their keys.
/// [`after`] gives the end of that range.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Keys(pub(crate) u32);

/// Appends a name, escaped and terminated.
fn push_name(key: &mut Vec<u8>, name: &[u8]) {
    let mut rest = name;
    while let Some(zero_at) = rest.iter().position(|byte| *byte == 0) {
        key.extend_from_slice(&rest[..=zero_at]);
        key.push(0xff);
        rest = &rest[zero_at + 1..];
    }

    key.extend_from_slice(rest);
    key.extend_from_slice(&[0, 1]);
}

/// The length of a name's terminator.
const NAME_TERMINATOR_LEN: usize = 2;

/// Decodes the name at the beginning of `key`, and returns it with the bytes that follow it. `None`
/// if it is malformed.
fn read_name(key: &[u8]) -> Option<(String, &[u8])> {
    let mut text = Vec::new();
    let mut rest = key;
    loop {
        rest = match rest {
            [0, 1, rest @ ..] => return Some((String::from_utf8(text).ok()?, rest)),
            [0, 0xff, rest @ ..] => {
                text.push(0);
                rest
            }
            [0, ..] | [] => return None,
            [byte, rest @ ..] => {
                text.push(*byte);
                rest
            }
        };
    }
}

/// Appends a signed number, so that smaller numbers sort first.
fn push_signed(key: &mut Vec<u8>, number: i64) {
    key.extend_from_slice(&((number as u64) ^ (1 << 63)).to_be_bytes());
}

/// Appends a signed number, so that greater numbers sort first. For times that is newest first.
fn push_descending(key: &mut Vec<u8>, number: i64) {
    key.extend_from_slice(&(!((number as u64) ^ (1 << 63))).to_be_bytes());
}

/// The inverse of [`push_descending`].
fn read_descending(bytes: [u8; 8]) -> i64 {
    (!u64::from_be_bytes(bytes) ^ (1 << 63)) as i64
}

/// A posting's key without the time and run at its end.
pub(crate) fn split_posting(key: &[u8]) -> Option<&[u8]> {
    key.get(..key.len().checked_sub(POSTING_SUFFIX_LEN)?)
}

/// The time and the run id at the end of a posting's key.
pub(crate) fn read_posting(key: &[u8]) -> Option<(i64, String)> {
    let suffix = key.last_chunk::<POSTING_SUFFIX_LEN>()?;
    let (time, run_id) = suffix.split_first_chunk::<8>()?;
    let run_id = RunId::from_bytes(run_id.try_into().ok()?);
    Some((read_descending(*time), run_id.to_string()))
}

/// Extends a key with an entity: its slot, namespace id and entity id.
fn by_entity(mut key: Vec<u8>, entity: &EntityKey) -> Vec<u8> {
    let slot = Slot::of(&entity.namespace_id, &entity.workflow_id).get();
    key.extend_from_slice(&slot.to_be_bytes());
    push_name(&mut key, entity.namespace_id.as_bytes());
    push_name(&mut key, entity.workflow_id.as_bytes());
    key
}

/// Extends a key with the id of a message.
fn by_message(mut key: Vec<u8>, id: MessageId) -> Vec<u8> {
    key.extend_from_slice(&id.source_slot.to_be_bytes());
    key.extend_from_slice(&id.sequence.to_be_bytes());
    key
}

impl Keys {
    /// The prefix of all keys in one space.
    fn space(self, space: u8) -> Vec<u8> {
        let mut key = Vec::with_capacity(96);
        key.extend_from_slice(&self.0.to_be_bytes());
        key.push(space);
        key
    }

    /// The key of the single row with this name.
    fn meta(self, name: &[u8]) -> Vec<u8> {
        let mut key = self.space(META);
        key.extend_from_slice(name);
        key
    }

    /// The range of all keys of the shard: its first key, and the first key after it.
    pub(crate) fn whole(self) -> (Vec<u8>, Vec<u8>) {
        debug_assert!(
            self.0 < u32::MAX,
            "there is a number behind the last shard's"
        );
        (
            self.0.to_be_bytes().to_vec(),
            self.0.saturating_add(1).to_be_bytes().to_vec(),
        )
    }

    /// The log position up to which entries are applied. It is written with every batch.
    pub(crate) fn applied(self) -> Vec<u8> {
        self.meta(b"applied")
    }

    /// The shard's time at the last applied entry.
    pub(crate) fn now(self) -> Vec<u8> {
        self.meta(b"now")
    }

    /// The shard's feature level. The row is absent at the first level.
    pub(crate) fn level(self) -> Vec<u8> {
        self.meta(b"level")
    }

    /// The outcomes of commands, oldest first.
    pub(crate) fn outcomes(self) -> Vec<u8> {
        self.space(OUTCOME)
    }

    pub(crate) fn outcome(self, command_id: &[u8]) -> Vec<u8> {
        debug_assert!(
            !command_id.is_empty(),
            "only a command with an id has an outcome to keep"
        );
        let mut key = self.outcomes();
        key.extend_from_slice(command_id);
        key
    }

    /// The row that holds the key of the last outcome that was deleted.
    pub(crate) fn last_forgotten_outcome(self) -> Vec<u8> {
        self.meta(b"outcomes")
    }

    /// Whether a key is one of this shard's.
    pub(crate) fn owns(self, key: &[u8]) -> bool {
        key.starts_with(&self.number())
    }

    /// The shard's number, with which all of its keys begin.
    pub(crate) fn number(self) -> [u8; 4] {
        self.0.to_be_bytes()
    }

    /// Which slots the shard does not serve.
    pub(crate) fn slots(self) -> Vec<u8> {
        self.meta(b"slots")
    }

    /// Which members have replicas of which shards; in the metadata group alone.
    pub(crate) fn replicas(self) -> Vec<u8> {
        self.meta(b"replicas")
    }

    /// The splits of shards; in the metadata group alone.
    pub(crate) fn splits(self) -> Vec<u8> {
        self.meta(b"splits")
    }

    /// The cluster's members; in the metadata group alone.
    pub(crate) fn members(self) -> Vec<u8> {
        self.meta(b"members")
    }

    /// The settings of access control; in the metadata group alone.
    pub(crate) fn access_settings(self) -> Vec<u8> {
        self.meta(b"access")
    }

    /// Which backup the cluster was restored from; in the metadata group alone.
    pub(crate) fn restored(self) -> Vec<u8> {
        self.meta(b"restored")
    }

    /// The last backup that was reported; in the metadata group alone.
    pub(crate) fn last_backup(self) -> Vec<u8> {
        self.meta(b"backup")
    }

    /// The configuration of the archive, which is continuous backup; in the metadata group alone.
    pub(crate) fn archive(self) -> Vec<u8> {
        self.meta(b"archive")
    }

    /// The configuration of archival, where histories go after their retention; in the metadata
    /// group alone.
    pub(crate) fn archival(self) -> Vec<u8> {
        self.meta(b"archival")
    }

    /// Whether the cluster has stopped for a standby.
    pub(crate) fn fence(self) -> Vec<u8> {
        self.meta(b"fence")
    }

    /// All API keys.
    pub(crate) fn access_keys(self) -> Vec<u8> {
        self.space(ACCESS_KEY)
    }

    pub(crate) fn access_key(self, id: &str) -> Vec<u8> {
        let mut key = self.access_keys();
        key.extend_from_slice(id.as_bytes());
        key
    }

    /// All worker deployments.
    pub(crate) fn deployments(self) -> Vec<u8> {
        self.space(DEPLOYMENT)
    }

    /// The worker deployments of a namespace.
    pub(crate) fn deployments_of(self, namespace_id: &str) -> Vec<u8> {
        let mut key = self.deployments();
        push_name(&mut key, namespace_id.as_bytes());
        key
    }

    pub(crate) fn deployment(self, namespace_id: &str, deployment: &str) -> Vec<u8> {
        let mut key = self.deployments_of(namespace_id);
        key.extend_from_slice(deployment.as_bytes());
        key
    }

    /// All Nexus endpoints.
    pub(crate) fn nexus_endpoints(self) -> Vec<u8> {
        self.space(NEXUS_ENDPOINT)
    }

    pub(crate) fn nexus_endpoint(self, id: &str) -> Vec<u8> {
        [&self.nexus_endpoints(), id.as_bytes()].concat()
    }

    /// The secret that signs completion tokens; in the metadata group alone.
    pub(crate) fn nexus_signing_key(self) -> Vec<u8> {
        self.meta(b"nexus-key")
    }

    /// The prefix of all rows of an entity.
    pub(crate) fn entity(self, entity: &EntityKey) -> Vec<u8> {
        by_entity(self.space(ENTITY), entity)
    }

    /// The record of the entries that failed in apply and were discarded.
    pub(crate) fn discards(self) -> Vec<u8> {
        self.meta(b"discards")
    }

    /// All entities that are set aside.
    pub(crate) fn all_set_aside(self) -> Vec<u8> {
        self.space(SET_ASIDE)
    }

    pub(crate) fn set_aside(self, entity: &EntityKey) -> Vec<u8> {
        by_entity(self.all_set_aside(), entity)
    }

    /// The prefix of the rows in one table of a run, or of the entity itself. A row's id follows it.
    pub(crate) fn rows(self, entity: &EntityKey, table: Table, run: Option<RunId>) -> Vec<u8> {
        Self::within(&self.entity(entity), table, run)
    }

    /// Like [`Keys::rows`], for a caller that already has the prefix from [`Keys::entity`].
    pub(crate) fn within(entity: &[u8], table: Table, run: Option<RunId>) -> Vec<u8> {
        debug_assert_eq!(entity.get(4), Some(&ENTITY), "rows are below their entity");

        let mut key = Vec::with_capacity(entity.len() + ROW_SUFFIX_CAPACITY);
        key.extend_from_slice(entity);
        match run {
            None => key.push(0),
            Some(run) => {
                key.push(1);
                key.extend_from_slice(&run.to_bytes());
            }
        }
        key.push(table as u8);
        key
    }

    pub(crate) fn row(self, entity: &EntityKey, row: &Row) -> Vec<u8> {
        let mut key = self.rows(entity, row.table, row.run);
        key.extend_from_slice(&row.id);
        debug_assert!(
            self.read_row(&key)
                .is_some_and(|(read_entity, read_row)| read_entity == *entity && read_row == *row),
            "who looks through all rows would not know whose it is"
        );
        key
    }

    /// All rows of all entities.
    pub(crate) fn entities(self) -> Vec<u8> {
        self.space(ENTITY)
    }

    /// The inverse of [`Keys::row`]. `None` if `key` is not that of an entity's row in this shard.
    pub(crate) fn read_row(self, key: &[u8]) -> Option<(EntityKey, Row)> {
        let rest = key.strip_prefix(self.entities().as_slice())?;
        let (_slot, rest) = rest.split_first_chunk::<2>()?;
        let (namespace_id, rest) = read_name(rest)?;
        let (workflow_id, rest) = read_name(rest)?;
        let entity = EntityKey {
            namespace_id,
            workflow_id,
        };

        // One byte says whether a run id follows.
        let (run, rest) = match rest.split_first()? {
            (0, rest) => (None, rest),
            (_, rest) => {
                let (run, rest) = rest.split_first_chunk::<16>()?;
                (Some(RunId::from_bytes(*run)), rest)
            }
        };

        let (table_number, id) = rest.split_first()?;
        let table = *Table::ALL
            .iter()
            .find(|table| **table as u8 == *table_number)?;
        let row = Row {
            table,
            run,
            id: id.to_vec(),
        };
        Some((entity, row))
    }

    /// All task rows, by kind, namespace, task queue and sequence.
    pub(crate) fn tasks(self) -> Vec<u8> {
        self.space(TASK)
    }

    pub(crate) fn task(self, row: &TaskRow) -> Vec<u8> {
        let mut key = self.tasks();
        key.push(row.kind as u8);
        push_name(&mut key, row.namespace_id.as_bytes());
        push_name(&mut key, row.task_queue.as_bytes());
        key.extend_from_slice(&row.sequence.to_be_bytes());
        key
    }

    /// The prefix of a namespace's task rows of one kind, optionally only those of one task queue.
    pub(crate) fn tasks_of(
        self,
        kind: task_row::Kind,
        namespace_id: &str,
        queue: Option<&str>,
    ) -> Vec<u8> {
        let mut key = self.tasks();
        key.push(kind as u8);
        push_name(&mut key, namespace_id.as_bytes());
        if let Some(queue) = queue {
            push_name(&mut key, queue.as_bytes());
        }
        key
    }

    /// The rows with the lowest valid permit of each limited task queue of a namespace.
    pub(crate) fn lowest_permits(self, namespace_id: &str) -> Vec<u8> {
        let mut key = self.space(LOWEST_PERMIT);
        push_name(&mut key, namespace_id.as_bytes());
        key
    }

    pub(crate) fn lowest_permit(self, namespace_id: &str, queue: &str) -> Vec<u8> {
        [&self.lowest_permits(namespace_id), queue.as_bytes()].concat()
    }

    /// All timers, earliest first.
    pub(crate) fn timers(self) -> Vec<u8> {
        self.space(TIMER)
    }

    /// Where the timers begin that are due at `from_ns` or later.
    pub(crate) fn timers_from(self, from_ns: i64) -> Vec<u8> {
        let mut key = self.timers();
        push_signed(&mut key, from_ns);
        key
    }

    pub(crate) fn timer(self, row: &TimerRow) -> Vec<u8> {
        let mut key = self.timers();
        push_signed(&mut key, row.due_ns);
        push_name(&mut key, row.namespace_id.as_bytes());
        push_name(&mut key, row.workflow_id.as_bytes());
        push_name(&mut key, row.run_id.as_bytes());
        key.push(row.kind as u8);
        push_signed(&mut key, row.id);
        key
    }

    /// The messages that this shard has sent and whose outcome it does not know yet, by source slot
    /// and sequence.
    pub(crate) fn outbox(self) -> Vec<u8> {
        self.space(OUTBOX)
    }

    pub(crate) fn message(self, id: MessageId) -> Vec<u8> {
        by_message(self.outbox(), id)
    }

    /// The outcome of a message that this shard has received.
    pub(crate) fn message_outcome(self, id: MessageId) -> Vec<u8> {
        by_message(self.space(MESSAGE_OUTCOME), id)
    }

    /// The sequence below which the messages from a source slot are settled.
    pub(crate) fn message_low_water_mark(self, source_slot: u16) -> Vec<u8> {
        let mut key = self.space(MESSAGE_LOW_WATER_MARK);
        key.extend_from_slice(&source_slot.to_be_bytes());
        key
    }

    /// The range of the outcomes and low-water marks of received messages. Its end is exclusive.
    pub(crate) fn received(self) -> (Vec<u8>, Vec<u8>) {
        const {
            assert!(
                MESSAGE_OUTCOME + 1 == MESSAGE_LOW_WATER_MARK,
                "other rows would be between them"
            )
        };
        (
            self.space(MESSAGE_OUTCOME),
            self.space(MESSAGE_LOW_WATER_MARK + 1),
        )
    }

    /// The visibility records of all lists.
    pub(crate) fn lists(self) -> Vec<u8> {
        self.space(LIST)
    }

    /// The visibility records in one list of a namespace. They sort newest first.
    pub(crate) fn list_space(self, namespace_id: &str, space: ListSpace) -> Vec<u8> {
        let mut key = self.space(LIST);
        push_name(&mut key, namespace_id.as_bytes());
        key.push(space as u8);
        key
    }

    /// The key of a run's visibility record. `time_ns` is the time that orders its list.
    pub(crate) fn list(
        self,
        namespace_id: &str,
        space: ListSpace,
        time_ns: i64,
        run_id: &str,
    ) -> Vec<u8> {
        let mut key = self.list_space(namespace_id, space);
        push_descending(&mut key, time_ns);
        key.extend_from_slice(run_id.as_bytes());
        debug_assert!(
            self.read_place(namespace_id, space, &key)
                .is_some_and(|place| place == (time_ns, run_id.to_owned())),
            "a filter that finds the row would show another one"
        );
        key
    }

    /// The key of a visibility record. Closed runs sort by close time, and all else by start time.
    pub(crate) fn list_row(self, row: &VisibilityRecord) -> Vec<u8> {
        let space = ListSpace::of(row);
        let time_ns = if space == ListSpace::Closed {
            row.close_ns
        } else {
            row.start_ns
        };
        self.list(&row.namespace_id, space, time_ns, &row.run_id)
    }

    /// Extends the prefix of a list or of a posting to that of its rows with this time.
    pub(crate) fn listed_at(mut prefix: Vec<u8>, time_ns: i64) -> Vec<u8> {
        push_descending(&mut prefix, time_ns);
        prefix
    }

    /// The time and the run id in the key of a visibility record. `None` if it is in another list.
    pub(crate) fn read_place(
        self,
        namespace_id: &str,
        space: ListSpace,
        key: &[u8],
    ) -> Option<(i64, String)> {
        let rest = key.strip_prefix(self.list_space(namespace_id, space).as_slice())?;
        let (time, run_id) = rest.split_first_chunk::<8>()?;
        Some((
            read_descending(*time),
            String::from_utf8(run_id.to_vec()).ok()?,
        ))
    }

    /// The prefix of the postings of one value in one list. They sort in list order.
    pub(crate) fn postings(self, namespace_id: &str, space: ListSpace, posting: &[u8]) -> Vec<u8> {
        let mut key = self.space(POSTING);
        push_name(&mut key, namespace_id.as_bytes());
        key.push(space as u8);
        key.extend_from_slice(posting);
        key
    }

    /// The key of a run's posting, under a prefix from [`Keys::postings`].
    ///
    /// The run id takes 16 bytes. An id that is no UUID, which no run of this server has, becomes
    /// zeros.
    pub(crate) fn posting(self, postings: &[u8], time_ns: i64, run_id: &str) -> Vec<u8> {
        debug_assert!(
            postings.starts_with(&self.space(POSTING)),
            "a posting is below its value"
        );

        let mut key = Vec::with_capacity(postings.len() + POSTING_SUFFIX_LEN);
        key.extend_from_slice(postings);
        push_descending(&mut key, time_ns);
        key.extend_from_slice(&run_id.parse().map_or([0; 16], RunId::to_bytes));
        debug_assert_eq!(
            key.len(),
            postings.len() + POSTING_SUFFIX_LEN,
            "time and run are found from the end of the key"
        );
        key
    }

    /// The three indexes that lead to visibility records: the prefix of each, and what messages to
    /// operators call its rows.
    pub(crate) fn of_lists(self) -> [(Vec<u8>, &'static str); 3] {
        [
            (self.space(LISTED), "pointers to rows"),
            (
                self.space(LISTED_BY_WORKFLOW),
                "pointers to runs of a workflow id",
            ),
            (self.space(POSTING), "index entries"),
        ]
    }

    /// The ranges of all keys, in order, except the rows of entities and the rows that are derived
    /// from lists: pointers, postings and counters.
    pub(crate) fn originals(self) -> [(Vec<u8>, Vec<u8>); 4] {
        let (from, to) = self.whole();
        let ranges = [
            (from, self.space(ENTITY)),
            (self.space(ENTITY + 1), self.space(LISTED)),
            (self.space(LISTED_BY_WORKFLOW + 1), self.space(POSTING)),
            (self.space(COUNTER + 1), to),
        ];
        debug_assert!(
            ranges.is_sorted_by(|one, next| one.0 < one.1 && one.1 < next.0),
            "a row would be copied twice"
        );
        ranges
    }

    /// The counters of all namespaces.
    pub(crate) fn all_counters(self) -> Vec<u8> {
        self.space(COUNTER)
    }

    /// The counters of a namespace.
    pub(crate) fn counters(self, namespace_id: &str) -> Vec<u8> {
        let mut key = self.space(COUNTER);
        push_name(&mut key, namespace_id.as_bytes());
        key
    }

    /// The counter of a namespace's runs with one status, in the range of slots with the number
    /// `slots`. The status is the key's last byte.
    pub(crate) fn counter(self, namespace_id: &str, slots: u16, status: u8) -> Vec<u8> {
        let mut key = self.counters(namespace_id);
        key.extend_from_slice(&slots.to_be_bytes());
        key.push(status);
        key
    }

    /// The pointer whose value is the current key of a run's visibility record.
    pub(crate) fn listed(self, namespace_id: &str, run_id: &str) -> Vec<u8> {
        let mut key = self.space(LISTED);
        push_name(&mut key, namespace_id.as_bytes());
        key.extend_from_slice(run_id.as_bytes());
        key
    }

    /// The prefix of the index entries for the listed runs of a workflow id.
    pub(crate) fn listed_by_workflow(self, namespace_id: &str, workflow_id: &str) -> Vec<u8> {
        let mut key = self.space(LISTED_BY_WORKFLOW);
        push_name(&mut key, namespace_id.as_bytes());
        push_name(&mut key, workflow_id.as_bytes());
        key
    }

    /// Like [`Keys::listed_by_workflow`], for all workflow ids that begin with `prefix`.
    pub(crate) fn listed_by_workflows(self, namespace_id: &str, prefix: &str) -> Vec<u8> {
        let mut key = self.listed_by_workflow(namespace_id, prefix);
        debug_assert!(
            key.ends_with(&[0, 1]),
            "the end of the name is cut off, and nothing else"
        );
        key.truncate(key.len() - NAME_TERMINATOR_LEN);
        key
    }

    /// The workflow id in a key from [`Keys::listed_run_of_workflow`].
    pub(crate) fn read_listed_workflow(self, namespace_id: &str, key: &[u8]) -> Option<String> {
        let rest = key.strip_prefix(self.listed_by_workflows(namespace_id, "").as_slice())?;
        read_name(rest).map(|(workflow_id, _)| workflow_id)
    }

    /// Whether a key is in the index of runs by workflow id.
    pub(crate) fn is_listed_by_workflow(self, key: &[u8]) -> bool {
        key.starts_with(&self.space(LISTED_BY_WORKFLOW))
    }

    /// The key of a run in the index of runs by workflow id. Its row has no value.
    pub(crate) fn listed_run_of_workflow(self, row: &VisibilityRecord) -> Vec<u8> {
        let mut key = self.listed_by_workflow(&row.namespace_id, &row.workflow_id);
        key.extend_from_slice(row.run_id.as_bytes());
        key
    }

    pub(crate) fn namespaces(self) -> Vec<u8> {
        self.space(NAMESPACE)
    }

    pub(crate) fn namespace(self, id: &str) -> Vec<u8> {
        let mut key = self.namespaces();
        key.extend_from_slice(id.as_bytes());
        key
    }
}

/// The first key after all keys that begin with `prefix`: the exclusive end of a scan of the prefix.
///
/// `prefix` must have a byte below 0xff, as all prefixes of this module do.
pub(crate) fn after(prefix: &[u8]) -> Vec<u8> {
    let mut end = prefix.to_vec();
    while let Some(last) = end.pop() {
        if last < 0xff {
            end.push(last + 1);
            break;
        }
    }
    debug_assert!(
        end.as_slice() > prefix,
        "a scan up to a key before its beginning would find nothing"
    );
    end
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn named(parts: &[&str]) -> Vec<u8> {
        let mut key = Vec::new();
        parts
            .iter()
            .for_each(|part| push_name(&mut key, part.as_bytes()));
        key
    }

    proptest! {
        #[test]
        fn names_sort_as_tuples(a in "[\\x00\\x01a\u{80}]{0,4}", b in "[\\x00\\x01a]{0,3}", c in "[\\x00\\x01a\u{80}]{0,4}", d in "[\\x00\\x01a]{0,3}") {
            prop_assert_eq!(named(&[&a, &b]).cmp(&named(&[&c, &d])), (&a, &b).cmp(&(&c, &d)));
        }

        #[test]
        fn numbers_sort_as_such(a: i64, b: i64) {
            let (mut x, mut y) = (Vec::new(), Vec::new());
            push_signed(&mut x, a);
            push_signed(&mut y, b);
            prop_assert_eq!(x.cmp(&y), a.cmp(&b));
            let (mut x, mut y) = (Vec::new(), Vec::new());
            push_descending(&mut x, a);
            push_descending(&mut y, b);
            prop_assert_eq!(x.cmp(&y), b.cmp(&a));
            prop_assert_eq!(x.first_chunk().map(|bytes| read_descending(*bytes)), Some(a));
        }
    }

    #[test]
    fn a_row_is_read_back_from_its_key() {
        let keys = Keys(3);
        let entity = EntityKey {
            namespace_id: "n\0".into(),
            workflow_id: "w\0\u{1}".into(),
        };
        for table in Table::ALL {
            for run in [None, Some(RunId::from_bytes([7; 16]))] {
                let row = Row {
                    table: *table,
                    run,
                    id: vec![0, 1, 2],
                };
                assert_eq!(
                    keys.read_row(&keys.row(&entity, &row)),
                    Some((entity.clone(), row))
                );
            }
        }
        assert_eq!(
            Keys(4).read_row(&keys.row(
                &entity,
                &Row {
                    table: Table::Run,
                    run: None,
                    id: vec![]
                }
            )),
            None
        );
        assert_eq!(keys.read_row(&keys.applied()), None);
    }

    #[test]
    fn the_end_of_a_prefix_is_after_all_that_begin_with_it() {
        assert_eq!(after(&[1, 2]), vec![1, 3]);
        assert_eq!(after(&[1, 0xff]), vec![2]);
    }
}
