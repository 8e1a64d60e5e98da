//! Finds messages between entities that their sender counts as delivered, and that their receiver
//! never executed. Releases up to 0.2.0 could lose messages in this way during a split.
//!
//! A lost message has no row anywhere. It shows only as a disagreement between its two entities
//! that no message in an outbox is going to settle. `children` and `schedules` compare what one
//! side waits for with the state of the other. `requests` compares the signals and cancel requests
//! in a sender's history with the receiver's runs.
//!
//! **No false alarms.** Retention, deletions, resets and imports cause disagreements, too. Where
//! one of them could explain what the rows show, nothing is reported.
//!
//! **Replicas at different positions.** The shards of a single node are consistent with each other,
//! since a delivery is durable before its acknowledgement is proposed. On a node of a cluster, the
//! receiver's replica may just lag behind the sender's. There a loss is reported only if the
//! receiver's low-water mark has passed the message, as it has for every message that was dropped.
//!
//! **Memory.** The search reads the rows in the order of their keys, and holds the requests of one
//! run and two caches of limited size. Findings are handed to the caller one by one.

mod children;
mod receivers;
mod requests;
mod schedules;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use mainstay_api::log::{RepairRelation, repair_relation::Kind};
use mainstay_api::record::{EntityMessage, NamespaceRecord, RunRecord, entity_message::Body};
use mainstay_api::temporal::enums::v1::NamespaceState;
use mainstay_base::{RunId, Slot, features};
use mainstay_engine::close_rules::shortest_retention_ns;
use mainstay_engine::{EntityKey, Row, Table, last_sequence_of_entry};
use mainstay_storage::StorageError;
use xxhash_rust::xxh3::Xxh3;

use self::receivers::ReceiverCache;
use self::requests::SentRequests;
use crate::keys::after;
use crate::relatives::{CLOCKS_DIFFER_NS, Home};
use crate::{METADATA_GROUP, Placement, ServedSlots, Shard, corrupt, decode};

/// The cache of outboxes is emptied when it has this many pairs of sender and receiver.
const CACHED_PAIRS_MAX: usize = 500_000;
/// Progress is reported after this many rows.
const PROGRESS_ROWS: u64 = 1_000;

/// What a lost message has left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Loss {
    /// A parent waits for the start of a child.
    ChildStart,
    /// A child waits for its first workflow task.
    ChildRelease,
    /// A child runs on against the parent close policy.
    ParentClose,
    /// A parent waits for a child that has ended.
    ChildEnd,
    /// A parent waits for a child that no longer exists.
    MissingChild,
    /// An imported parent has recorded a child as terminated that was not.
    ChildInquiry,
    /// A signal has not arrived.
    Signal,
    /// A cancel request has not arrived.
    CancelRequest,
    /// A schedule waits for a workflow that does not know that it must make way.
    ScheduleStop,
    /// A schedule waits for a workflow that has ended, or no longer exists.
    ScheduledEnd,
}

/// One finding.
#[derive(Clone, Debug, PartialEq)]
pub struct LostMessage {
    /// Its kind.
    pub loss: Loss,
    /// The namespace of both entities.
    pub namespace_id: String,
    /// A sentence that names them.
    pub text: String,
    /// None if it is too late to make up for the loss.
    pub remedy: Option<Remedy>,
}

/// The command that makes up for a lost message.
#[derive(Clone, Debug, PartialEq)]
pub struct Remedy {
    /// The workflow that carries it out, or the entity id of a schedule.
    pub workflow_id: String,
    /// What it does.
    pub repair: RepairRelation,
}

impl Remedy {
    fn new(home: &Home<'_>, kind: Kind, run_id: impl ToString, number: i64) -> Self {
        Self {
            workflow_id: home.entity.workflow_id.clone(),
            repair: RepairRelation {
                kind: kind as i32,
                run_id: run_id.to_string(),
                number,
                receiver_run_id: String::new(),
            },
        }
    }
}

/// The replicas in a data directory.
pub struct LocalReplicas<'a> {
    /// The usable shards, by number. They must not change during the search.
    pub shards: &'a BTreeMap<u32, Shard>,
    /// Which shard has which slots.
    pub placement: &'a Placement,
    /// Whether no replica can lag behind what another has acknowledged from it, as on a single node.
    pub are_consistent: bool,
}

/// The number of cases that a search could not decide, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Undecided {
    /// Relations whose other side is in a shard that is not here, or in the middle of a split.
    pub elsewhere: u64,
    /// Disagreements that a lagging replica would explain.
    pub lagging: u64,
    /// Signals and cancel requests to workflows with too many runs and signals to keep in memory.
    pub oversized: u64,
}

/// Compares the entities of all shards with each other, and passes each lost message to `report`.
/// `progress` gets the number of rows that were read. Returns the counts of cases that these replicas
/// cannot decide. Blocks.
///
/// # Errors
/// If a store fails or holds bytes that do not decode.
pub fn find_lost_messages(
    replicas: &LocalReplicas<'_>,
    progress: &mut dyn FnMut(u64),
    report: &mut dyn FnMut(LostMessage),
) -> Result<Undecided, StorageError> {
    let mut served = BTreeMap::new();
    for (group, shard) in replicas.shards {
        served.insert(*group, shard.serving()?);
    }

    let mut search = Search {
        replicas,
        served,
        progress,
        report,
        rows_read: 0,
        undecided: Undecided::default(),
        outboxes: BTreeMap::new(),
        cached_pairs: 0,
        receivers: ReceiverCache::default(),
    };
    for (group, shard) in replicas.shards {
        if *group != METADATA_GROUP {
            search.scan(*group, shard)?;
        }
    }
    Ok(search.undecided)
}

/// A search under way.
struct Search<'a> {
    replicas: &'a LocalReplicas<'a>,
    /// The slots that each shard serves, by group.
    served: BTreeMap<u32, ServedSlots>,
    progress: &'a mut dyn FnMut(u64),
    report: &'a mut dyn FnMut(LostMessage),
    rows_read: u64,
    undecided: Undecided,
    /// By source slot: the fingerprints of sender and receiver of its messages in the outbox.
    outboxes: BTreeMap<u16, BTreeSet<u64>>,
    cached_pairs: usize,
    receivers: ReceiverCache,
}

/// The run whose rows are being read.
struct ScannedRun<'a> {
    home: Home<'a>,
    id: RunId,
    record: RunRecord,
    namespace: NamespaceFacts,
}

/// What the comparisons need to know of a namespace.
#[derive(Clone, Copy)]
struct NamespaceFacts {
    /// The shortest time for which any of its closed runs may have stayed.
    retention_ns: i64,
    /// Up to this time, events may have happened on the server that the namespace was migrated from.
    migrated_until_ns: i64,
}

impl NamespaceFacts {
    /// Returns none for a namespace whose entities need not agree: a migration copies them one at a
    /// time, and a deletion erases them one at a time.
    fn of(home: &Home<'_>) -> Result<Option<Self>, StorageError> {
        let key = home.shard.keys().namespace(&home.entity.namespace_id);
        let Some(value) = home.shard.store().get(&key)? else {
            return Ok(None);
        };
        let namespace: NamespaceRecord = decode("a namespace", &value)?;
        if namespace.is_held() || namespace.state() == NamespaceState::Deleted {
            return Ok(None);
        }

        let migrated_until_ns = match &namespace.migration {
            Some(migration) => migration.opened_ns.saturating_add(CLOCKS_DIFFER_NS),
            None => i64::MIN,
        };
        Ok(Some(Self {
            retention_ns: shortest_retention_ns(&namespace),
            migrated_until_ns,
        }))
    }
}

impl<'a> Search<'a> {
    /// Reads all rows of one shard, and compares each of its runs and schedules with the entities that they relate to.
    fn scan(&mut self, group: u32, shard: &'a Shard) -> Result<(), StorageError> {
        let mut current = None;
        let mut outcome = Ok(());

        shard.rows(&mut |entity, row, value| {
            self.rows_read += 1;
            if self.rows_read.is_multiple_of(PROGRESS_ROWS) {
                (self.progress)(self.rows_read);
            }

            // The scan cannot be stopped, so the rows after an error are only counted.
            if outcome.is_ok() {
                let home = Home {
                    group: group as usize,
                    shard,
                    entity,
                };
                outcome = self.scan_row(&mut current, home, &row, &value);
            }
        })?;
        outcome?;

        // No further row ends the shard's last run.
        match current {
            Some((run, requests)) => self.compare_requests(&run, requests),
            None => Ok(()),
        }
    }

    /// Handles the next row in key order. `current` is the run whose rows are being read, with the requests found in its history so far.
    fn scan_row(
        &mut self,
        current: &mut Option<(ScannedRun<'a>, SentRequests)>,
        home: Home<'a>,
        row: &Row,
        value: &Bytes,
    ) -> Result<(), StorageError> {
        // The rows of a run follow each other, and its record is the first of them.
        let has_ended = |(run, _): &mut (ScannedRun<'a>, SentRequests)| {
            row.run != Some(run.id) || home.entity != run.home.entity
        };
        if let Some((run, requests)) = current.take_if(has_ended) {
            self.compare_requests(&run, requests)?;
        }

        if let Some((run, requests)) = current {
            return match row.table {
                Table::History => requests.add_batch(value),
                Table::Buffered => requests.add_event(value),
                Table::Child => self.compare_child(run, &decode("a child", value)?),
                _ => Ok(()),
            };
        }

        let begins_entity = row.table == Table::Run || row.is_schedule();
        if !begins_entity || !self.serves(home.group as u32, home.slot()) {
            return Ok(());
        }
        // A namespace that is missing, deleted or held for a migration is skipped, since its entities need not agree.
        let Some(namespace) = NamespaceFacts::of(&home)? else {
            return Ok(());
        };
        let Some(id) = row.run else {
            return self.compare_actions(&home, &decode("a schedule", value)?);
        };

        let record = decode("a run", value)?;
        let run = ScannedRun {
            home,
            id,
            record,
            namespace,
        };
        self.compare_parent(&run)?;
        let requests = SentRequests::of(&run);
        *current = Some((run, requests));
        Ok(())
    }

    /// Whether the placement gives a slot to this group, and the group's replica here agrees. During a split they may differ.
    fn serves(&self, group: u32, slot: u16) -> bool {
        self.replicas.placement.group_of(slot) == group
            && self
                .served
                .get(&group)
                .is_some_and(|slots| slots.serves(slot))
    }

    /// Locates another entity of the same namespace. If no replica here serves it, counts the case as undecided and returns `None`.
    fn home_of(&mut self, neighbour: &Home<'_>, workflow_id: &str) -> Option<Home<'a>> {
        let entity = EntityKey {
            namespace_id: neighbour.entity.namespace_id.clone(),
            workflow_id: workflow_id.to_owned(),
        };
        let slot = Slot::of(&entity.namespace_id, &entity.workflow_id).get();
        let group = self.replicas.placement.group_of(slot);

        let shard = self.replicas.shards.get(&group);
        let Some(shard) = shard.filter(|_| self.serves(group, slot)) else {
            self.undecided.elsewhere += 1;
            return None;
        };
        Some(Home {
            group: group as usize,
            shard,
            entity,
        })
    }

    /// Whether a message between two entities, in either direction, may still settle what they
    /// disagree on. Signals and cancel requests do not count.
    fn has_message_between(
        &mut self,
        one: &Home<'_>,
        other: &Home<'_>,
    ) -> Result<bool, StorageError> {
        Ok(self.has_message(one, other)? || self.has_message(other, one)?)
    }

    /// Whether the sender's outbox may have a message for the receiver, other than a signal or a cancel request.
    fn has_message(
        &mut self,
        sender: &Home<'_>,
        receiver: &Home<'_>,
    ) -> Result<bool, StorageError> {
        let pair = fingerprint(&[
            sender.entity.workflow_id.as_bytes(),
            receiver.entity.workflow_id.as_bytes(),
        ]);
        if let Some(pairs) = self.outboxes.get(&sender.slot()) {
            return Ok(pairs.contains(&pair));
        }

        // A parent with many children would otherwise have its outbox read for each of them.
        let pairs = pairs_in_outbox(sender)?;
        let has_message = pairs.contains(&pair);
        if self.cached_pairs + pairs.len() > CACHED_PAIRS_MAX {
            self.outboxes.clear();
            self.cached_pairs = 0;
        }
        self.cached_pairs += pairs.len();
        self.outboxes.insert(sender.slot(), pairs);
        Ok(has_message)
    }

    /// Whether the receiver's replica has every delivery that the sender's has acknowledged, up to the message in
    /// question. False also means that this cannot be shown.
    ///
    /// `sent_task_id` is the `task_id` of an event that was written when the message was sent, or later. It is `None`
    /// if the rows do not show when that was.
    fn has_caught_up(
        &self,
        sender: &Home<'_>,
        receiver: &Home<'_>,
        sent_task_id: Option<i64>,
    ) -> Result<bool, StorageError> {
        // The replicas are consistent if none can lag behind what another has acknowledged from it, as on a single
        // node.
        if self.replicas.are_consistent || sender.group == receiver.group {
            return Ok(true);
        }
        let Some(task_id) = sent_task_id else {
            return Ok(false);
        };

        // Before this level, task ids were counted differently from sequences.
        let level = sender.shard.level()?.min(receiver.shard.level()?);
        if level < features::FAITHFUL_DETAILS {
            return Ok(false);
        }

        // The receiver's low-water mark for a slot is the sequence below which all messages from that slot are
        // acknowledged. It passes a message only after its sender has seen it acknowledged.
        let mark = receiver
            .shard
            .read(|rows| rows.low_water_mark(sender.slot()))
            .map_err(|fault| corrupt("a low-water mark", fault))?;
        Ok(mark > last_sequence_of_entry(task_id))
    }

    /// Reports a disagreement between two entities, unless a message in an outbox or a lagging
    /// replica may explain it.
    fn suspect(&mut self, suspicion: Suspicion<'_>) -> Result<(), StorageError> {
        let Suspicion {
            sender,
            receiver,
            sent_task_id,
            loss,
            text,
            remedy,
        } = suspicion;
        if self.has_message_between(sender, receiver)? {
            return Ok(());
        }
        if !self.has_caught_up(sender, receiver, sent_task_id)? {
            self.undecided.lagging += 1;
            return Ok(());
        }

        self.report(sender, loss, text, Some(remedy));
        Ok(())
    }

    /// Passes a finding to the caller.
    fn report(&mut self, sender: &Home<'_>, loss: Loss, text: String, remedy: Option<Remedy>) {
        (self.report)(LostMessage {
            loss,
            namespace_id: sender.entity.namespace_id.clone(),
            text,
            remedy,
        });
    }
}

/// A message that seems to be lost.
struct Suspicion<'a> {
    sender: &'a Home<'a>,
    receiver: &'a Home<'a>,
    /// See [`Search::has_caught_up`]. None if the rows do not show when the message was sent.
    sent_task_id: Option<i64>,
    loss: Loss,
    text: String,
    remedy: Remedy,
}

/// Fingerprints of sender and receiver for the messages of an entity's slot, except for signals and
/// cancel requests.
fn pairs_in_outbox(home: &Home<'_>) -> Result<BTreeSet<u64>, StorageError> {
    let mut prefix = home.shard.keys().outbox();
    prefix.extend_from_slice(&home.slot().to_be_bytes());

    let mut pairs = BTreeSet::new();
    let mut add = |message: EntityMessage| {
        let is_request = matches!(
            message.body,
            Some(Body::SignalExternal(_) | Body::CancelExternal(_))
        );
        if !is_request {
            pairs.insert(fingerprint(&[
                message.source_workflow_id.as_bytes(),
                message.workflow_id.as_bytes(),
            ]));
        }
        true
    };
    home.shard
        .records("a message", &prefix, &after(&prefix), &mut add)?;
    Ok(pairs)
}

/// A hash of several values. Wherever it is used here, a collision can only hide a loss.
fn fingerprint(parts: &[&[u8]]) -> u64 {
    let mut hash = Xxh3::new();
    for part in parts {
        hash.update(&(part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.digest()
}
