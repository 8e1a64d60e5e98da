//! Connects a Raft group to its shard: committed entries are applied to the shard, and what a leader must do then goes
//! to the node state.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use mainstay_api::log::Reply;
use mainstay_api::record::RunDetails;
use mainstay_base::mark::{self, Fact};
use mainstay_base::{Knob, RunId};
use mainstay_consensus::{Entry, Machine, StateRange, applied_index};
use mainstay_engine::{EntityKey, Error};
use mainstay_shard::{Effect, METADATA_GROUP, Shard};
use mainstay_storage::StorageError;

use crate::clock::Now;
use crate::discard_log::DiscardLog;
use crate::evidence::{Evidence, QuarantinedReplica};
use crate::resources::APPLY_BATCH_BYTES;
use crate::state::NodeState;

/// The state is flushed after this many applied bytes, so that a start has little of the log to apply again, and so that
/// most entries are purged before the log's store compacts them.
const FLUSH_AFTER_BYTES: Knob<u64> = Knob::new(
    "flush: applied bytes that cause one",
    32 << 20,
    &[16 << 10, 256 << 10],
);

/// The shard as openraft's state machine for its group.
pub(crate) struct ShardMachine {
    pub(crate) group: u32,
    pub(crate) shard: Shard,
    pub(crate) state: Arc<NodeState>,
    pub(crate) clock: Now,
    pub(crate) discards: DiscardLog,
    pub(crate) evidence: Arc<Evidence>,
    /// See [`crate::Config::apply_failpoint`].
    pub(crate) failpoint: Option<fn(&str)>,
}

impl ShardMachine {
    /// Logs and counts an entry that was discarded because applying it failed. Does nothing for the effects of other
    /// entries.
    fn report_discard(&self, effects: &[Effect]) {
        let Some(Effect::Discarded(discard)) = effects.first() else {
            return;
        };
        // There is no reason if the entry was not tried here, since the replicas had already agreed to discard it.
        let Some(reason) = &discard.reason else {
            return;
        };

        let workflows: Vec<&str> = discard
            .culprits
            .iter()
            .map(|entity| entity.workflow_id.as_str())
            .collect();
        tracing::error!(
            component = "shard",
            "shard-id" = self.group,
            index = discard.index,
            ?workflows,
            ?reason,
            "an entry failed and was discarded; please report this as a bug"
        );
        self.state.meter.shards.apply_failures.increment(1);
        self.discards.add(reason);
    }

    /// Calls the failpoint, if there is one, with the workflow id of each task that an entry has added.
    fn pass_failpoint(&self, effects: &[Effect]) {
        let Some(failpoint) = self.failpoint else {
            return;
        };
        for effect in effects {
            if let Effect::TaskAdded(row) = effect {
                failpoint(&row.workflow_id);
            }
        }
    }

    /// Admits the updates of update-with-start calls whose runs these effects have started. That must happen before the
    /// run's first task is offered, so that the task carries them.
    fn admit_started(&self, effects: &[Effect]) {
        if !self.state.updates.expects_starts() {
            return;
        }

        for effect in effects {
            let Effect::TaskAdded(row) = effect else {
                continue;
            };
            let entity = EntityKey {
                namespace_id: row.namespace_id.clone(),
                workflow_id: row.workflow_id.clone(),
            };
            let Ok(run) = row.run_id.parse::<RunId>() else {
                continue;
            };

            // A row that does not decode is its workflow's problem, not the replica's. The store reports damage by itself.
            if let Ok(Some::<RunDetails>(details)) = self
                .shard
                .record(&entity, &mainstay_engine::details_row(run))
            {
                self.state
                    .updates
                    .started(self.group, &entity, run, &details.start_request_id);
            }
        }
    }
}

impl Machine for ShardMachine {
    type Reply = Result<Reply, Error>;

    fn applied(&self) -> Result<Option<Bytes>, StorageError> {
        self.shard.applied()
    }

    fn durable(&self) -> Result<Option<Bytes>, StorageError> {
        self.shard.durable()
    }

    /// Applies the first entries, as many as fit into one batch, and carries out their effects. Returns one item for
    /// each applied entry: its reply, or `None` if the entry has no data.
    ///
    /// `position_after(n)` encodes the group's position after the first `n` entries, which is stored with their
    /// changes.
    fn apply(
        &self,
        entries: &[Entry],
        position_after: &dyn Fn(usize) -> Bytes,
    ) -> Result<Vec<Option<Self::Reply>>, StorageError> {
        let batch: Vec<(u64, Bytes)> = entries
            .iter()
            .filter_map(|entry| Some((entry.index, entry.data.clone()?)))
            .collect();
        // How many entries are applied with the first so many commands. Entries without data go with the commands
        // before them.
        let entries_with = |commands: usize| {
            batch.get(commands).map_or(entries.len(), |(next, _)| {
                entries.partition_point(|entry| entry.index < *next)
            })
        };
        debug_assert!(
            entries.is_sorted_by(|one, next| one.index < next.index),
            "entries are applied in order, once"
        );

        // This handle counts the batch as being applied until the function returns.
        let _applying = self.state.applying.clone();
        let applied = self
            .shard
            .apply_first(&batch, APPLY_BATCH_BYTES.get(), &|commands| {
                position_after(entries_with(commands))
            })?;
        let bytes: usize = batch[..applied.len()]
            .iter()
            .map(|(_, data)| data.len())
            .sum();

        // Learn whether the cluster was restored, but not before a command is applied. The first entries of a new group
        // only say who its members are, and its rows may then still be on their way.
        if self.group == METADATA_GROUP && !batch.is_empty() && !self.state.restored.is_known() {
            self.state.learn_restored(self.shard.restored()?);
        }

        let now = (self.clock)();
        let count = entries_with(applied.len());
        // These facts are for the simulator's checks. Outside the simulator nothing happens.
        mark::tell(|| Fact::Clock { ns: now.as_nanos() });
        if let Some((index, _)) = batch[..applied.len()].last() {
            mark::tell(|| Fact::Applied {
                group: self.group,
                index: *index,
            });
        }

        let commands = Vec::from_iter(entries.iter().filter(|entry| entry.data.is_some()));
        // This iterator is lazy: the effects of an entry are carried out when its reply is taken below.
        let mut replies = applied
            .into_iter()
            .zip(commands)
            .map(|(mut outcome, entry)| {
                self.state
                    .drop_notes_of_successor(self.group, entry.term, &mut outcome.effects);
                self.pass_failpoint(&outcome.effects);
                self.report_discard(&outcome.effects);
                // The updates of update-with-start calls are admitted first, so that a new run's first task carries them.
                self.admit_started(&outcome.effects);
                self.state.carry_out(self.group, outcome.effects, now);
                outcome.reply
            });
        let answers = entries[..count]
            .iter()
            .map(|entry| entry.data.as_ref().and_then(|_| replies.next()))
            .collect();
        debug_assert_eq!(
            replies.len(),
            0,
            "the effects of an applied entry would not be carried out"
        );
        debug_assert!(
            count > 0 || entries.is_empty(),
            "every batch makes progress"
        );

        // Ask for a flush once enough has been applied, so that the next start has little to apply again.
        let unflushed = self
            .state
            .unflushed_bytes
            .fetch_add(bytes as u64, Ordering::Relaxed)
            + bytes as u64;
        if unflushed > FLUSH_AFTER_BYTES.get() {
            self.state.flush_wanted.notify_one();
        }
        Ok(answers)
    }

    /// Adds a batch to the group's measured load.
    fn was_busy(&self, entries: usize, took: std::time::Duration) {
        if let Some(state) = self.state.group(self.group) {
            let (count, time) = &mut *crate::lock(&state.applied);
            *count = count.saturating_add(entries as u32);
            *time += took;
        }
    }

    fn flush(&self) -> Result<(), StorageError> {
        self.shard.flush()
    }

    fn range(&self) -> StateRange {
        let (store, from, to, mark) = self.shard.range();
        StateRange {
            store,
            from,
            to,
            mark,
        }
    }

    /// Computes the digest of all rows. `taken` is called as soon as the view exists, since later writes cannot change it.
    fn digest(&self, taken: &mut dyn FnMut()) -> Result<u64, StorageError> {
        let (store, ..) = self.shard.range();
        let view = store.view();
        taken();
        self.shard.digest_of(&*view)
    }

    /// Rows with a discard that has no verdict yet are left out. Another replica may have applied that entry and told its caller
    /// so, and then that one is right, however many have discarded it.
    fn may_be_compared(&self) -> Result<bool, StorageError> {
        Ok(self.shard.discards()?.unconfirmed.is_empty())
    }

    /// Keeps a checkpoint of a replica that is being quarantined, so that the cause can be examined later.
    fn keep_evidence(&self, reason: &str) {
        let (store, ..) = self.shard.range();
        // The position only names the checkpoint, and its row may be what is damaged.
        let position = self.shard.applied().ok().flatten();
        let applied = position.and_then(|position| applied_index(position).ok().flatten());

        let replica = QuarantinedReplica {
            group: self.group,
            applied: applied.unwrap_or_default(),
            reason,
        };
        self.evidence
            .keep_replica(&replica, &*store, (self.clock)());
    }

    /// The rows were replaced by the leader's. What every replica remembers is read again. If this node still takes itself
    /// for the leader, it has missed effects, so that cache is invalidated.
    fn replaced(&self) -> Result<(), StorageError> {
        self.state.load(self.group, &self.shard, (self.clock)())
    }
}
