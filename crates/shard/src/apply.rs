//! Applying the log: a batch of entries becomes one batch of rows, and the applied position is written with them.
//!
//! An entry's `now` is a proposal: the shard's time never runs back. What the leader must do afterwards is returned as effects. Each effect can
//! also be found as a row, so a new leader can start without those that the old one received.
//!
//! If an entry fails, the batch is applied again from its beginning with that entry discarded (`isolation`). So entries that succeed pay
//! nothing for the possibility of a rollback.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use mainstay_api::log::{Command, Entry, Reply, command::Op};
use mainstay_api::operations::{Executor, OpSpec};
use mainstay_api::record::{
    AccessRecord, ClusterRecord, DeploymentRecord, DiscardsRecord, FenceRecord, KeyRecord,
    MessageOutcome, NamespaceRecord, NexusEndpointRecord, ReplicasRecord, RestoredRecord,
    SetAsideRecord, SplitsRecord, TaskRow, VisibilityRecord,
};
use mainstay_api::wire::decode_stored;
use mainstay_base::limits::ROW_SIZE_MAX;
use mainstay_base::{Failpoint, RunId, Slot, Timestamp, features, measure, sometimes};
use mainstay_engine::{self as engine, Change, Context, EntityKey, Error, MessageId, Note, Table};
use mainstay_storage::{StateStore, StateView, StorageError};

use crate::changed_keys::ChangedKeys;
use crate::control::ended_grants::{self, KeysOfDeletedNamespace};
use crate::control::{self, deployments, fence, permits};
use crate::index::ListSpace;
use crate::isolation::{self, Discard};
use crate::keys::Keys;
use crate::overlay::Overlay;
use crate::serving::{Admission, ServedSlots, leave_gaps};
use crate::slot_digest::SlotDigests;
use crate::slot_usage::CommandCounts;
use crate::{corrupt, index, level, outcomes};

/// What a leader does after an entry was applied.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// A task became dispatchable.
    TaskAdded(TaskRow),
    /// A task is no longer dispatchable.
    TaskRemoved(TaskRow),
    /// A task is not dispatchable for now. Its row stays, and is offered again after [`Self::Resumed`].
    TaskWithdrawn(TaskRow),
    /// Something is due at this time, in nanoseconds.
    TimerAdded(i64),
    /// A run has new events, or closed.
    RunChanged(EntityKey, RunId),
    /// A run is gone.
    RunDeleted(EntityKey, RunId),
    /// A batch job began, or went on.
    BatchChanged,
    /// A namespace is gone.
    NamespaceRemoved(String),
    /// A namespace was set.
    NamespacePut(Box<NamespaceRecord>),
    /// The cluster's members changed.
    MembersChanged(Box<ClusterRecord>),
    /// A shard is split, or the split went on.
    SplitsChanged(Box<SplitsRecord>),
    /// It was decided which members have replicas of a shard, or they have them now.
    ReplicasChanged(Box<ReplicasRecord>),
    /// An API key was made or changed.
    KeyPut(Box<KeyRecord>),
    /// API keys, by their ids, ended long ago and are gone.
    KeysDropped(Vec<String>),
    /// The name of a deleted namespace became free while API keys had grants for it.
    KeysLostNamespace(Box<KeysOfDeletedNamespace>),
    /// The settings of access control were changed.
    AccessPut(Box<AccessRecord>),
    /// A restored cluster begins to work.
    ClusterReleased(Box<RestoredRecord>),
    /// The cluster is fenced, or no longer. The record of the metadata group is the cluster's.
    FenceChanged(Box<FenceRecord>),
    /// From now on a node works only while it has a lease on the archive with this `begun_ns`.
    ArchiveLeaseBegun(i64),
    /// A worker deployment was made or changed.
    DeploymentPut(Box<DeploymentRecord>),
    /// A worker deployment is gone: its namespace's id, and its name.
    DeploymentRemoved(String, String),
    /// A Nexus endpoint was made or changed.
    NexusEndpointPut(Box<NexusEndpointRecord>),
    /// The Nexus endpoint with this id is gone.
    NexusEndpointRemoved(String),
    /// The cluster has got the secret that signs completion tokens.
    NexusKeyPut(Bytes),
    /// The shard serves other slots than before.
    ServingChanged(Box<ServedSlots>),
    /// A task queue was configured: the namespace's id, the row's id, and its value.
    TaskQueueConfigured(String, Vec<u8>, Bytes),
    /// A message was added to the outbox, for an entity of this slot, or replaced.
    MessageAdded {
        /// Its id.
        id: MessageId,
        /// Hash slot of its destination.
        slot: u16,
    },
    /// A message was removed from the outbox.
    MessageRemoved(MessageId),
    /// A run closed: its row in the list of closed ones.
    RunClosed(Box<VisibilityRecord>),
    /// Entries are applied at this feature level from here on. That of the metadata group is the cluster's.
    LevelRaised(u32),
    /// The entry failed here, and changed nothing. Every replica must find out whether the others agree.
    Discarded(Box<Discard>),
    /// Discarded entries were confirmed: the entities that they name go on, but for these, which are set aside.
    DiscardsConfirmed(Vec<SetAsideRecord>),
    /// An entity is no longer set aside, or a namespace no longer held.
    Resumed,
    /// Something to count or to pass on.
    Noted(Note),
}

/// The result of applying one entry.
#[derive(Debug)]
pub struct EntryOutcome {
    /// The answer for the entry's proposer.
    pub reply: Result<Reply, Error>,
    /// What the leader must do, in the order of the changes that caused it.
    pub effects: Vec<Effect>,
}

/// The state machine of one shard over a store that it shares with others.
pub struct Shard {
    pub(crate) keys: Keys,
    pub(crate) store: Arc<dyn StateStore>,
    /// The newest feature level that this release knows.
    pub(crate) newest: u32,
    /// The last entry that another release has written. A failure up to it stops the replica, see [`Self::inheriting`].
    pub(crate) inherited_through: u64,
    /// Whether a failed entry fails its batch instead of being discarded, see [`Self::strict`].
    pub(crate) is_strict: bool,
    /// Entries that are discarded without being tried.
    pub(crate) known_discards: BTreeSet<u64>,
    pub(crate) failpoint: Failpoint,
    /// The keys written while a split copies rows. None if they are not tracked.
    pub(crate) changed: Mutex<Option<ChangedKeys>>,
    /// The running digest of a split. The lock is never held while the store is read or written, since async tasks take it.
    pub(crate) slot_digests: Mutex<SlotDigests>,
    /// Held while a batch is digested and written. Only threads that may block take it.
    pub(crate) write_lock: Mutex<()>,
    pub(crate) commands: CommandCounts,
}

/// The state of one attempt to apply a batch. It is dropped as a whole if an entry fails.
///
/// The fields beside the overlay cache rows that every entry needs.
#[derive(Clone)]
pub(crate) struct Pass<'a> {
    pub(crate) overlay: Overlay<'a>,
    pub(crate) serving: ServedSlots,
    pub(crate) discards: DiscardsRecord,
    pub(crate) fence: FenceRecord,
    pub(crate) level: u32,
    pub(crate) now_ns: i64,
}

impl Shard {
    /// Opens the shard with this number over `store`. It reads nothing yet.
    #[must_use]
    pub fn new(number: u32, store: Arc<dyn StateStore>) -> Self {
        Self {
            keys: Keys(number),
            store,
            newest: features::NEWEST,
            inherited_through: 0,
            is_strict: false,
            known_discards: BTreeSet::new(),
            failpoint: Failpoint::default(),
            changed: Mutex::default(),
            slot_digests: Mutex::default(),
            write_lock: Mutex::default(),
            commands: CommandCounts::new(),
        }
    }

    /// Makes the shard behave like a release whose newest feature level is `newest`.
    #[must_use]
    pub fn knowing(self, newest: u32) -> Self {
        Self { newest, ..self }
    }

    pub(crate) fn keys(&self) -> Keys {
        self.keys
    }

    pub(crate) fn store(&self) -> &dyn StateStore {
        self.store.as_ref()
    }

    /// Lets a reader see the shard's rows as the engine does.
    pub fn read<T>(&self, reader: impl FnOnce(&dyn engine::Store) -> T) -> T {
        reader(&Overlay::new(self.keys, self.store.as_ref()))
    }

    /// The position written with the last applied batch.
    ///
    /// # Errors
    /// If the store fails.
    pub fn applied(&self) -> Result<Option<Bytes>, StorageError> {
        self.store.get(&self.keys.applied())
    }

    /// The applied position that is persisted, and so would be there after a crash now.
    ///
    /// # Errors
    /// If the store fails.
    pub fn durable(&self) -> Result<Option<Bytes>, StorageError> {
        self.store.get_persisted(&self.keys.applied())
    }

    /// Where the shard's rows are: the store, the first key, the first key that is not the shard's, and the key of the position.
    #[must_use]
    pub fn range(&self) -> (Arc<dyn StateStore>, Vec<u8>, Vec<u8>, Vec<u8>) {
        let (from, to) = self.keys.whole();
        (Arc::clone(&self.store), from, to, self.keys.applied())
    }

    /// Makes what was applied durable. Blocks.
    ///
    /// # Errors
    /// If the medium fails.
    pub fn flush(&self) -> Result<(), StorageError> {
        self.store.flush()
    }

    /// The shard's time in nanoseconds: the latest that any applied entry had.
    ///
    /// # Errors
    /// If the store fails or holds bytes that do not decode.
    pub fn now(&self) -> Result<i64, StorageError> {
        decode_now(self.store.get(&self.keys.now())?)
    }

    /// Applies entries (log index and encoded [`Entry`]) in order, and stores `mark` as the position with them.
    ///
    /// # Errors
    /// If the store fails, or this replica has diverged from the others. Then nothing was written, and the replica must stop.
    pub fn apply(
        &self,
        entries: &[(u64, Bytes)],
        mark: Bytes,
    ) -> Result<Vec<EntryOutcome>, StorageError> {
        self.apply_first(entries, usize::MAX, &|_| mark.clone())
    }

    /// Like [`Self::apply`], but stops after the entry with which `bytes_max` of rows were read or written. It applies at least
    /// one. `mark_after` gets the number of applied entries, and returns the position to store.
    ///
    /// The limit bounds memory: a small entry may touch a large row, and its changes and its reply stay until the batch ends.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_first(
        &self,
        entries: &[(u64, Bytes)],
        bytes_max: usize,
        mark_after: &dyn Fn(usize) -> Bytes,
    ) -> Result<Vec<EntryOutcome>, StorageError> {
        // Indexes may have gaps, where the log has entries for Raft alone, such as a change of members.
        assert!(
            entries.is_sorted_by(|(one, _), (next, _)| one < next),
            "entries are applied in the log's order, each once"
        );

        // Why entries have failed, by index. Each failure adds one, so the passes come to an end.
        let mut failures = BTreeMap::new();
        // A pass is one attempt to apply the batch. It collects its writes in an overlay over the store. If an entry
        // fails, the pass is dropped, and the next one discards that entry: it skips its command, and records that.
        'pass: loop {
            let mut pass = self.begin_pass()?;
            let mut applied = Vec::with_capacity(entries.len());

            for (log_index, bytes) in entries {
                if !applied.is_empty() && pass.overlay.bytes.get() >= bytes_max {
                    sometimes!("apply: batch cut at its byte limit");
                    break;
                }

                let bytes_before = pass.overlay.bytes.get();
                match self.apply_or_discard(
                    &mut pass,
                    *log_index,
                    bytes,
                    failures.get(log_index),
                )? {
                    Ok(outcome) => applied.push(outcome),
                    Err(reason) => {
                        sometimes!("apply: batch repeated without a failed entry");
                        failures.insert(*log_index, reason);
                        continue 'pass;
                    }
                }
                measure!("entry", bytes.len());
                measure!("rows of an entry", pass.overlay.bytes.get() - bytes_before);
            }
            measure!("rows of a batch", pass.overlay.bytes.get());

            let Pass {
                mut overlay,
                now_ns,
                ..
            } = pass;
            debug_assert!(now_ns >= self.now()?, "the shard's time never goes back");
            overlay.put(
                self.keys.now(),
                Bytes::copy_from_slice(&now_ns.to_be_bytes()),
            );
            overlay.put(self.keys.applied(), mark_after(applied.len()));
            // If a split is under way, this write also notes the changed keys for its copy, and updates its digest.
            self.write_tracked(overlay.into_batch())?;
            return Ok(applied);
        }
    }

    /// Begins a pass from the rows in the store.
    fn begin_pass(&self) -> Result<Pass<'_>, StorageError> {
        let mut overlay = Overlay::new(self.keys, self.store.as_ref());
        overlay.failpoint = self.failpoint.get();

        let now_ns = self.now()?;
        let serving = ServedSlots::read(&overlay)?;
        let level = self.level()?;
        Ok(Pass {
            discards: isolation::discards(&overlay)?,
            fence: fence::read(&overlay)?,
            overlay,
            serving,
            level,
            now_ns,
        })
    }

    /// Applies one entry, or discards it (skips its command, and records that) if it is known to fail. A pass is one
    /// attempt to apply a batch, and `failure` says why the entry failed in an earlier one.
    ///
    /// The inner error says why it failed in this pass, which the caller must then drop. The outer one stops the replica.
    fn apply_or_discard(
        &self,
        pass: &mut Pass<'_>,
        log_index: u64,
        bytes: &Bytes,
        failure: Option<&String>,
    ) -> Result<Result<EntryOutcome, String>, StorageError> {
        let entry: Entry = match decode_stored(bytes.clone()) {
            Ok(entry) => entry,
            Err(error) => {
                let reason = format!("the entry does not decode: {error}");
                return self
                    .discard(pass, log_index, Entry::default(), Some(&reason))
                    .map(Ok);
            }
        };

        pass.now_ns = pass.now_ns.max(entry.now_ns);
        // The target of a split takes over the time of its source.
        if let Some(Op::EndArrival(end)) = op_of(&entry) {
            pass.now_ns = pass.now_ns.max(end.now_ns);
        }

        // The shard's feature level rises to the entry's `version`, if that is higher. The entry is then applied at the
        // shard's level.
        let level_effect = level::raise(&mut pass.overlay, &mut pass.level, self.newest, &entry)?;
        sometimes!(level_effect.is_some(), "shard: feature level raised");
        let entry = level::lifted(entry, pass.level);

        let mut outcome = match op_of(&entry) {
            // The leader's verdict lists the entries that it has discarded. This replica must have discarded the same
            // ones.
            Some(Op::ConfirmDiscards(verdict)) if pass.has_fault_isolation() => {
                sometimes!("isolation: discards confirmed");
                Ok(isolation::confirm(pass, verdict)?)
            }
            // `known_discards` has the indexes of entries that are discarded without being tried.
            _ if failure.is_some() || self.known_discards.contains(&log_index) => {
                Ok(self.discard(pass, log_index, entry, failure)?)
            }
            _ => isolation::guard(pass, |pass| self.apply_entry(pass, log_index, entry))?,
        };

        if let Ok(outcome) = &mut outcome {
            outcome.effects.extend(level_effect);
        }
        Ok(outcome)
    }

    /// Runs an entry's command: returns the remembered reply of a repetition, refuses what the shard must not do now, and
    /// otherwise executes it and remembers its reply. It may panic, so callers wrap it in [`isolation::guard`].
    pub(crate) fn apply_entry(
        &self,
        pass: &mut Pass<'_>,
        log_index: u64,
        entry: Entry,
    ) -> Result<EntryOutcome, StorageError> {
        assert!(
            entry.version <= self.newest,
            "an entry of a level that is not known here stops the replica"
        );

        let now_ns = pass.now_ns;
        let has_fault_isolation = pass.has_fault_isolation();
        // The engine makes sequence numbers of `log_index`. A shard that a split has made has a new log, so its
        // `sequence_base` keeps them above those of its source.
        let context = Context {
            now: Timestamp::from_nanos(now_ns),
            seed: (u128::from(entry.seed_high) << 64) | u128::from(entry.seed_low),
            log_index: log_index + pass.serving.sequence_base(),
            version: entry.version,
            limits: entry.limits(),
        };

        // A repeated command gets its first reply. The exception is one that was discarded and is now retried with `force`.
        let is_forced =
            has_fault_isolation && entry.command.as_ref().is_some_and(|command| command.force);
        let recalled = outcomes::recall(&pass.overlay, &entry)?;
        if let Some(reply) =
            recalled.filter(|reply| !(is_forced && matches!(reply, Err(Error::Discarded))))
        {
            sometimes!("shard: recorded outcome returned for a duplicate command");
            return Ok(EntryOutcome {
                reply,
                effects: Vec::new(),
            });
        }
        // Now and then this deletes remembered replies that have expired.
        outcomes::forget(&mut pass.overlay, log_index, now_ns)?;

        let mut command = entry.command.unwrap_or_default();
        // A fence stops a cluster's changes before its standby takes over. This refusal is not remembered, since a
        // retry may come after the fence is lifted.
        if let Err(refusal) = fence::ensure_not_fenced(&pass.fence, command.op.as_ref()) {
            return Ok(EntryOutcome {
                reply: Err(refusal),
                effects: Vec::new(),
            });
        }

        // A split may have moved the entity to another shard. That refusal is not remembered either: the other shard
        // answers the retry. `left_out` has the positions of the messages that were removed from a delivery for this
        // reason.
        let Admission::AllExcept(left_out) = pass.serving.admit(&mut command) else {
            sometimes!("shard: command for a slot that has moved");
            return Ok(EntryOutcome {
                reply: Err(Error::Moved),
                effects: Vec::new(),
            });
        };

        // Commands are counted by range of slots, as an estimate of load for decisions about splits.
        self.commands.add(&command);
        let mut effects = Vec::new();

        // An entity may be suspended, after a failed entry or during a migration. That refusal is not remembered
        // either, since a retry may come after it has ended. `deferred` has the positions of the parts that were
        // removed for this reason.
        let deferred = match isolation::admit(pass, &mut command, &mut effects)? {
            Ok(deferred) => deferred,
            Err(refusal) => {
                sometimes!("isolation: command refused for a workflow on hold");
                return Ok(EntryOutcome {
                    reply: Err(refusal),
                    effects,
                });
            }
        };

        let Pass {
            overlay, serving, ..
        } = pass;
        debug_assert!(
            concerns(serving, &command),
            "an entity of another shard's slot would be changed"
        );
        let spec = OpSpec::of(command.op.as_ref());
        // The engine also refuses every operation that the level does not have.
        let mut reply = if spec.executor == Executor::Shard && spec.level <= entry.version {
            control::apply(overlay, serving, &command, now_ns, &mut effects)?
        } else {
            apply_in_engine(&context, overlay, serving, &mut command, &mut effects)?
        };

        // The later entries of this batch must obey the new fence.
        if let Some(Effect::FenceChanged(changed)) = effects.last() {
            pass.fence.clone_from(changed);
        }
        // This carries out `force`, and ends the suspension of a workflow that is resumed, terminated or deleted.
        if has_fault_isolation
            && reply.is_ok()
            && let Err(refusal) = isolation::finish(overlay, &command, entry.version, &mut effects)?
        {
            reply = Err(refusal);
        }

        debug_assert!(
            effects
                .iter()
                .all(|effect| has_row(overlay, effect, &effects)),
            "a new leader, who has only the rows, would not carry it out"
        );

        // The reply needs an outcome for each message that was removed above. They are inserted in the reverse order of
        // the removals, since the positions in `deferred` do not count the messages in `left_out`.
        leave_gaps(&mut reply, &deferred, &isolation::DEFERRED);
        leave_gaps(&mut reply, &left_out, &MessageOutcome::default());
        outcomes::remember(overlay, &entry.command_id, &reply);
        Ok(EntryOutcome { reply, effects })
    }

    /// A hash of every row of the shard with its key: equal at equal positions of equal logs, on any store.
    ///
    /// # Errors
    /// If the store fails.
    pub fn digest(&self) -> Result<u64, StorageError> {
        self.digest_of(self.store.as_ref())
    }

    /// Like [`Self::digest`], of a view of the shard's store.
    ///
    /// # Errors
    /// If the view fails.
    pub fn digest_of(&self, view: &dyn StateView) -> Result<u64, StorageError> {
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        let (from, to) = self.keys.whole();

        view.scan(&from, &to, &mut |key, value| {
            // The lengths keep apart rows whose concatenations are equal.
            for part in [key, value] {
                hash.update(&(part.len() as u64).to_be_bytes());
                hash.update(part);
            }
            true
        })?;

        Ok(hash.digest())
    }
}

impl Pass<'_> {
    /// Whether the feature level has the rows and entries of fault isolation.
    pub(crate) fn has_fault_isolation(&self) -> bool {
        self.level >= features::FAULT_ISOLATION
    }
}

fn op_of(entry: &Entry) -> Option<&Op> {
    entry.command.as_ref()?.op.as_ref()
}

/// Fails an entry that would write a row which no split, snapshot or backup could carry.
fn check_size(change: &Change) -> Result<(), StorageError> {
    match change {
        Change::Put { row, value, .. } if value.len() > ROW_SIZE_MAX => {
            let (table, size) = (row.table, value.len());
            Err(corrupt(
                "apply",
                format!(
                    "a row of table {table:?} would have {size} bytes, and the limit is {ROW_SIZE_MAX}"
                ),
            ))
        }
        _ => Ok(()),
    }
}

/// Whether a command is for an entity that the shard serves, or for none.
fn concerns(serving: &ServedSlots, command: &Command) -> bool {
    command.workflow_id.is_empty()
        || serving.serves(Slot::of(&command.namespace_id, &command.workflow_id).get())
}

/// Whether a change of a run's rows is one of an entity that the shard serves.
fn is_served(serving: &ServedSlots, change: &Change) -> bool {
    match change {
        Change::Put { entity, row, .. } | Change::Delete { entity, row } if row.run.is_some() => {
            serving.serves(Slot::of(&entity.namespace_id, &entity.workflow_id).get())
        }
        _ => true,
    }
}

/// For an assertion: whether the row that an effect announces is there. `all_effects` are those of the same entry, which
/// may have removed a message again.
fn has_row(overlay: &Overlay<'_>, effect: &Effect, all_effects: &[Effect]) -> bool {
    let keys = overlay.keys;

    let key = match effect {
        Effect::TaskAdded(row) => keys.task(row),
        Effect::MessageAdded { id, .. } if !all_effects.contains(&Effect::MessageRemoved(*id)) => {
            keys.message(*id)
        }
        Effect::NamespacePut(record) => keys.namespace(&record.id),
        Effect::KeyPut(key) => keys.access_key(&key.id),
        Effect::DeploymentPut(record) => keys.deployment(&record.namespace_id, &record.name),
        _ => return true,
    };

    overlay.value(&key).map_or(true, |value| value.is_some())
}

/// Runs the engine on a command, and writes its changes to the overlay. The inner error is the engine's refusal.
fn apply_in_engine(
    context: &Context,
    overlay: &mut Overlay<'_>,
    serving: &ServedSlots,
    command: &mut Command,
    effects: &mut Vec<Effect>,
) -> Result<Result<Reply, Error>, StorageError> {
    // A permit admits one attempt under a task queue's concurrency limit. It is void if the queue's owner no longer
    // counts it.
    if permits::is_void(overlay, command)?
        && let Some(Op::StartActivityTask(start)) = &mut command.op
    {
        // Without a permit the engine refuses the start, unless it repeats one that has happened or the limit is gone.
        start.permit = None;
    }

    // If the command frees a namespace's name, API keys lose their grants for it, so that none passes to the next
    // namespace of that name.
    let freed_name = ended_grants::name_freed_by(overlay, command.op.as_ref())?;
    let outcome =
        engine::apply(context, overlay, command).map_err(|fault| corrupt("apply", fault))?;
    if let Some(name) = freed_name
        && outcome.reply.is_ok()
    {
        effects.extend(ended_grants::end_all(context, overlay, name)?);
    }

    for change in outcome.changes {
        debug_assert!(
            is_served(serving, &change),
            "a row of another shard's slot would be written"
        );
        if context.version >= features::FAULT_ISOLATION {
            check_size(&change)?;
        }
        index::write(overlay, &change)?;
        // A queue that no longer has a concurrency limit loses its lowest valid permit, which voids all its permits.
        if let Change::PutNamespace(namespace) = &change
            && context.version >= features::LOWEST_PERMITS_END_WITH_LIMITS
        {
            permits::remove_lowest(overlay, &namespace.id, namespace.queue_limits.keys())?;
        }
        effects.extend(effect(change));
    }
    effects.extend(outcome.notes.into_iter().map(Effect::Noted));

    if let Some(Op::RemoveNamespace(removed)) = &command.op {
        // The engine does not know these rows of a namespace, so the shard removes them.
        sometimes!("namespace deletion: removed from a shard");
        effects.extend(deployments::remove_all(overlay, &removed.namespace_id)?);
        // The last argument lists the queues that are still limited, and there are none.
        permits::remove_lowest(overlay, &removed.namespace_id, [])?;
        if context.version >= features::QUEUE_CONFIGS_END_WITH_NAMESPACES {
            let entity = EntityKey {
                namespace_id: removed.namespace_id.clone(),
                workflow_id: String::new(),
            };
            let configs = isolation::rows_below(
                overlay,
                &overlay.keys.rows(&entity, Table::TaskQueueConfig, None),
            )?;
            for (key, _) in configs {
                overlay.delete(key);
            }
        }
    }

    Ok(outcome.reply)
}

/// The effect that tells the leader of a change, if it needs to know.
fn effect(change: Change) -> Option<Effect> {
    match change {
        Change::AddTask(row) => Some(Effect::TaskAdded(row)),
        Change::RemoveTask(row) => Some(Effect::TaskRemoved(row)),
        Change::AddTimer(row) => Some(Effect::TimerAdded(row.due_ns)),
        Change::Put { entity, row, .. } if row.table == Table::Run => row
            .run
            .map(|run| Effect::RunChanged(EntityKey::clone(&entity), run)),
        Change::Delete { entity, row } if row.table == Table::Run => row
            .run
            .map(|run| Effect::RunDeleted(EntityKey::clone(&entity), run)),
        Change::Put { entity, row, .. } | Change::Delete { entity, row }
            if matches!(
                row.table,
                Table::StandaloneOperation | Table::StandaloneActivity
            ) =>
        {
            Some(Effect::RunChanged(
                EntityKey::clone(&entity),
                RunId::from_bytes(row.id.try_into().ok()?),
            ))
        }
        Change::Put { entity, row, value } if row.table == Table::TaskQueueConfig => Some(
            Effect::TaskQueueConfigured(entity.namespace_id.clone(), row.id, value),
        ),
        Change::PutMessage(message) => {
            let slot = Slot::of(&message.namespace_id, &message.workflow_id).get();
            index::message_id(&message).map(|id| Effect::MessageAdded { id, slot })
        }
        Change::RemoveMessage(id) => Some(Effect::MessageRemoved(id)),
        Change::PutVisibility(row) => match ListSpace::of(&row) {
            ListSpace::Batches => Some(Effect::BatchChanged),
            ListSpace::Closed => Some(Effect::RunClosed(row)),
            ListSpace::Open
            | ListSpace::Schedules
            | ListSpace::NexusOperations
            | ListSpace::Activities => None,
        },
        Change::RemoveNamespace(id) => Some(Effect::NamespaceRemoved(id)),
        Change::PutNamespace(record) => Some(Effect::NamespacePut(Box::new(record))),
        _ => None,
    }
}

/// Decodes the row of the shard's time. It is 0 before the first entry.
pub(crate) fn decode_now(value: Option<Bytes>) -> Result<i64, StorageError> {
    let Some(value) = value else { return Ok(0) };
    let bytes = <[u8; 8]>::try_from(value.as_ref()).map_err(|e| corrupt("the shard's time", e))?;
    Ok(i64::from_be_bytes(bytes))
}

#[cfg(test)]
mod tests {
    use super::*;
    use mainstay_api::log::{PutNamespace, StartWorkflow, command::Op};
    use mainstay_api::temporal::common::v1::WorkflowType;
    use mainstay_api::temporal::taskqueue::v1::TaskQueue;
    use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
    use mainstay_storage::MemoryState;
    use prost::Message;

    fn entry(now_ns: i64, seed: u64, workflow_id: &str, op: Op) -> Bytes {
        let command = Command {
            namespace_id: "n".into(),
            workflow_id: workflow_id.into(),
            op: Some(op),
            ..Command::default()
        };
        let entry = Entry {
            now_ns,
            seed_low: seed,
            version: 1,
            command: Some(command),
            ..Entry::default()
        };
        entry.encode_to_vec().into()
    }

    fn log() -> Vec<(u64, Bytes)> {
        let namespace = NamespaceRecord {
            id: "n".into(),
            name: "default".into(),
            revision: 1,
            ..Default::default()
        };
        let mut log = vec![(
            1,
            entry(
                10,
                0,
                "",
                Op::PutNamespace(PutNamespace {
                    namespace: Some(namespace),
                }),
            ),
        )];
        for index in 2..20u64 {
            let request = StartWorkflowExecutionRequest {
                workflow_id: format!("w{}", index % 12),
                workflow_type: Some(WorkflowType { name: "t".into() }),
                task_queue: Some(TaskQueue {
                    name: "q".into(),
                    ..TaskQueue::default()
                }),
                request_id: format!("r{index}"),
                ..StartWorkflowExecutionRequest::default()
            };
            let op = Op::StartWorkflow(StartWorkflow {
                request: Some(request.clone()),
            });
            log.push((
                index,
                entry(100 - index as i64, index, &request.workflow_id, op),
            ));
        }
        log
    }

    #[test]
    fn the_cut_into_batches_does_not_matter() {
        let digests: Vec<u64> = [1, 3, 100]
            .into_iter()
            .map(|size| {
                let shard = Shard::new(2, Arc::new(MemoryState::default()));
                for batch in log().chunks(size) {
                    let replies = shard
                        .apply(batch, Bytes::from_static(b"mark"))
                        .expect("applies");
                    assert_eq!(replies.len(), batch.len());
                }
                assert_eq!(shard.now().expect("reads"), 98, "time does not run back");
                shard.digest().expect("reads")
            })
            .collect();
        assert_eq!(digests[0], digests[1]);
        assert_eq!(digests[0], digests[2]);
    }

    #[test]
    fn every_operation_has_a_handler_from_its_level_on() {
        let empty_op = |tag| {
            let mut encoded = Vec::new();
            prost::encoding::message::encode(tag, &(), &mut encoded);
            Command::decode(&encoded[..]).ok()?.op
        };
        let refusal = |op: &Op, version| {
            let command = Some(Command {
                op: Some(op.clone()),
                ..Command::default()
            });
            let entry = Entry {
                now_ns: 1,
                version,
                command,
                ..Entry::default()
            }
            .encode_to_vec()
            .into();
            let applied =
                Shard::new(0, Arc::new(MemoryState::default())).apply(&[(1, entry)], Bytes::new());
            applied
                .expect("applies")
                .remove(0)
                .reply
                .err()
                .map(|error| error.to_string())
                .unwrap_or_default()
        };
        let ops: Vec<Op> = (1..2_000).filter_map(empty_op).collect();
        assert!(ops.len() >= 68, "{}", ops.len());
        for op in ops {
            assert!(
                !refusal(&op, features::NEWEST).contains("no handler"),
                "{op:?}"
            );
            for level in features::FIRST..OpSpec::of(Some(&op)).level {
                assert_eq!(
                    refusal(&op, level),
                    "this command is of a newer version",
                    "{op:?}"
                );
            }
        }
    }

    #[test]
    fn a_start_is_listed_and_dispatchable() {
        let shard = Shard::new(2, Arc::new(MemoryState::default()));
        let applied = shard
            .apply(&log(), Bytes::from_static(b"mark"))
            .expect("applies");
        assert!(applied[1].reply.is_ok());
        assert!(
            applied[1]
                .effects
                .iter()
                .any(|effect| matches!(effect, Effect::TaskAdded(_)))
        );
        assert!(
            matches!(applied[13].reply, Err(Error::AlreadyStarted { .. })),
            "{:?}",
            applied[13].reply
        );
        let mut listed = 0;
        let mut count = |_| {
            listed += 1;
            true
        };
        shard
            .list("n", crate::ListSpace::Open, None, &mut count)
            .expect("lists");
        assert_eq!(listed, 12);
        let mut tasks = 0;
        shard
            .tasks(&mut |_| {
                tasks += 1;
                true
            })
            .expect("scans");
        assert_eq!(tasks, 12);
    }
}
