//! What a node keeps for its operator after something has gone wrong: alarms, and checkpoints of its state.
//!
//! The cluster repairs a diverged replica by itself, within seconds. Clients may have been answered from its rows, though,
//! and a bug can only be found in them. So the rows are checkpointed first, and an alarm lasts until an operator clears it.
//!
//! Alarms are kept by each node and not by the metadata group. They need no quorum that way, and that group can diverge too.

use std::fmt::Debug;
use std::io;
use std::sync::{Arc, Mutex};

use mainstay_api::admin::Alarm;
use mainstay_api::admin::alarm::Kind;
use mainstay_base::{Prng, Reason, Timestamp, sometimes};
use mainstay_storage::{Budget, StateStore, StorageError};

use crate::lock;

/// A node keeps at most so many checkpoints. The earliest stay, since later damage often follows from the first.
const CHECKPOINTS_MAX: usize = 4;
/// All checkpoints together take at most the disk space that the node has left, divided by this.
const ROOM_SHARE: u64 = 2;

/// Durable storage for a node's alarms and checkpoints. Its methods may block.
pub trait EvidenceStore: Debug + Send + Sync {
    /// The alarms that were saved last.
    fn load_alarms(&self) -> Vec<Alarm>;

    /// Replaces the alarms, durably.
    ///
    /// # Errors
    /// If they could not be written.
    fn save_alarms(&self, alarms: &[Alarm]) -> io::Result<()>;

    /// The checkpoints that exist. Only an operator deletes them.
    ///
    /// # Errors
    /// If they cannot be listed.
    fn checkpoints(&self) -> Result<Vec<Checkpoint>, StorageError>;

    /// Keeps the flushed state of the whole node under a new name.
    ///
    /// # Errors
    /// If it could not be written. Nothing is left of it then.
    fn make_checkpoint(&self, name: &str) -> Result<Checkpoint, StorageError>;
}

/// A copy of a node's state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    /// The name that it was made under.
    pub name: String,
    /// Where an operator finds it.
    pub path: String,
    /// The size of its files. It shares them with the live state at first.
    pub bytes: u64,
}

/// The store of a node whose data does not outlive its process.
#[derive(Debug)]
pub(crate) struct NoEvidenceStore;

impl EvidenceStore for NoEvidenceStore {
    fn load_alarms(&self) -> Vec<Alarm> {
        Vec::new()
    }

    fn save_alarms(&self, _: &[Alarm]) -> io::Result<()> {
        Ok(())
    }

    fn checkpoints(&self) -> Result<Vec<Checkpoint>, StorageError> {
        Ok(Vec::new())
    }

    fn make_checkpoint(&self, _: &str) -> Result<Checkpoint, StorageError> {
        Err(StorageError::Io("this node has no data directory".into()))
    }
}

/// A replica whose rows are about to be replaced.
pub(crate) struct QuarantinedReplica<'a> {
    pub(crate) group: u32,
    /// The last entry that its rows contain.
    pub(crate) applied: u64,
    pub(crate) reason: &'a str,
}

/// Why the rows of a replica were not kept.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum NoCheckpoint {
    #[error("the node has {0} checkpoints already")]
    TooMany(usize),
    #[error("checkpoints would take {needed} bytes, and the disk has {allowed} for them")]
    TooLarge { needed: u64, allowed: u64 },
    #[error(transparent)]
    Failed(#[from] StorageError),
}

/// The alarms and checkpoints of a running node.
pub(crate) struct Evidence {
    node_id: u64,
    store: Arc<dyn EvidenceStore>,
    budget: Budget,
    /// At most one of each kind for a group. Never locked while the disk is written, since the status reads it.
    alarms: Mutex<Vec<Alarm>>,
    /// The alarms as the store has them. Held while anything is written, so that an older list cannot replace a newer one.
    saved: Mutex<Vec<Alarm>>,
}

impl Evidence {
    pub(crate) fn load(node_id: u64, store: Arc<dyn EvidenceStore>, budget: Budget) -> Self {
        let alarms = store.load_alarms();
        Self {
            node_id,
            store,
            budget,
            saved: Mutex::new(alarms.clone()),
            alarms: Mutex::new(alarms),
        }
    }

    pub(crate) fn alarms(&self) -> Vec<Alarm> {
        lock(&self.alarms).clone()
    }

    /// Raises an alarm in memory. [`Evidence::persist`] makes it durable.
    ///
    /// It replaces one of the same kind and group, under a new id. So an operator cannot clear what they have not seen.
    pub(crate) fn raise(&self, kind: Kind, group: u32, text: String, now: Timestamp) {
        let raised_ns = now.as_nanos();

        // The id is a hash of the node, the group, the kind and the time.
        let origin = self.node_id ^ (u64::from(group) << 8 | kind as u64);
        let seed = u128::from(origin) << 64 | u128::from(raised_ns.cast_unsigned());
        let id = format!("{:08x}", Prng::new(seed).next_u64() >> 32);
        tracing::error!(component = "alarms", id, "{text}");

        let mut alarms = lock(&self.alarms);
        alarms.retain(|alarm| (alarm.kind(), alarm.group) != (kind, group));
        alarms.push(Alarm {
            id,
            kind: kind.into(),
            group,
            raised_ns,
            text,
        });
    }

    /// Clears an alarm in memory. Returns whether this node had it.
    pub(crate) fn clear(&self, id: &str) -> bool {
        let mut alarms = lock(&self.alarms);
        let before = alarms.len();
        alarms.retain(|alarm| alarm.id != id);
        alarms.len() < before
    }

    /// Whether the store may lack a change of the alarms. Does not block.
    pub(crate) fn is_dirty(&self) -> bool {
        // If the lock is held, another thread is writing to the disk. The caller asks again later.
        self.saved
            .try_lock()
            .is_ok_and(|saved| *saved != *lock(&self.alarms))
    }

    /// Makes the alarms durable. Blocks.
    pub(crate) fn persist(&self) -> io::Result<()> {
        let mut saved = lock(&self.saved);
        let alarms = self.alarms();
        if *saved != alarms {
            self.store.save_alarms(&alarms)?;
            *saved = alarms;
        }
        Ok(())
    }

    /// Checkpoints a replica before its rows are lost, and raises an alarm if it had diverged. Blocks.
    ///
    /// Nothing that fails here holds up the rebuild: a shard needs its replicas more than an operator needs the evidence.
    pub(crate) fn keep_replica(
        &self,
        replica: &QuarantinedReplica<'_>,
        state: &dyn StateStore,
        now: Timestamp,
    ) {
        let QuarantinedReplica { group, reason, .. } = *replica;
        let has_diverged = Reason::of(reason) == Some(Reason::ReplicaDiverged);

        // A failing disk damages many replicas at once, which must leave room for the evidence of a divergence.
        let count_max = if has_diverged { CHECKPOINTS_MAX } else { 1 };
        let evidence = describe(self.checkpoint(group, replica.applied, state, count_max));

        if !has_diverged {
            tracing::warn!(
                component = "shard",
                "shard-id" = group,
                "a damaged replica is replaced. {evidence}"
            );
            return;
        }

        sometimes!("alarms: a diverged replica is replaced");
        let text = format!(
            "its replica of group {group} had diverged ({reason}), and is replaced from the others. If it was the leader, clients \
             may have got wrong answers. Check the node's memory and disk, and otherwise report this as a bug. {evidence}"
        );
        self.raise(Kind::Divergence, group, text, now);
        // `cluster::alarms` tries again, and says what has failed.
        let _persisted = self.persist();
    }

    /// Checkpoints a group whose rows differ from a copy of them. Returns the sentences for the alarm. Blocks.
    pub(crate) fn keep_divergent_rows(
        &self,
        group: u32,
        applied: u64,
        state: &dyn StateStore,
    ) -> String {
        describe(self.checkpoint(group, applied, state, CHECKPOINTS_MAX))
    }

    /// Flushes the state and checkpoints it, unless the node has `count_max` checkpoints or too little room. Blocks.
    fn checkpoint(
        &self,
        group: u32,
        applied: u64,
        state: &dyn StateStore,
        count_max: usize,
    ) -> Result<Checkpoint, NoCheckpoint> {
        // Several groups may be rebuilt at once, and each must count the checkpoints of the others.
        let _one_at_a_time = lock(&self.saved);
        let name = format!("group-{group}-entry-{applied}");
        let existing = self.store.checkpoints()?;

        // A rebuild that has failed is tried again on the same rows.
        if let Some(same) = existing.iter().find(|checkpoint| checkpoint.name == name) {
            return Ok(same.clone());
        }

        state.flush()?;
        let usage = state.usage()?;
        check_bounds(&existing, count_max, usage.used, self.budget.room(usage))?;
        Ok(self.store.make_checkpoint(&name)?)
    }
}

/// Tells an operator where a checkpoint is, or why there is none.
fn describe(checkpoint: Result<Checkpoint, NoCheckpoint>) -> String {
    match checkpoint {
        Ok(Checkpoint { path, .. }) => format!(
            "Its rows are kept in {path}, which you may delete. To see a workflow as it was there: \
             mainstay data history {path} WORKFLOW_ID"
        ),
        Err(cause) => format!("Its rows were not kept: {cause}"),
    }
}

/// Checks that one more checkpoint may be made of a state of this size. Each counts in full, since compaction ends the sharing of files.
fn check_bounds(
    existing: &[Checkpoint],
    count_max: usize,
    state_bytes: u64,
    room: u64,
) -> Result<(), NoCheckpoint> {
    if existing.len() >= count_max {
        return Err(NoCheckpoint::TooMany(existing.len()));
    }

    let existing_bytes: u64 = existing.iter().map(|checkpoint| checkpoint.bytes).sum();
    let needed = existing_bytes + state_bytes;
    let allowed = room / ROOM_SHARE;
    if needed > allowed {
        return Err(NoCheckpoint::TooLarge { needed, allowed });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checkpoints_are_bounded_in_number_and_in_bytes() {
        let existing = [Checkpoint {
            name: "group-1-entry-7".into(),
            path: String::new(),
            bytes: 30,
        }];

        assert_eq!(check_bounds(&existing, 2, 20, 100), Ok(()));
        assert_eq!(
            check_bounds(&existing, 2, 21, 100),
            Err(NoCheckpoint::TooLarge {
                needed: 51,
                allowed: 50
            })
        );
        assert_eq!(
            check_bounds(&existing, 1, 20, 100),
            Err(NoCheckpoint::TooMany(1))
        );
    }

    #[test]
    fn a_repeated_alarm_cannot_be_cleared_by_its_earlier_id() {
        let evidence = Evidence::load(1, Arc::new(NoEvidenceStore), Budget::default());
        let raise = |group, at_ns| {
            let now = Timestamp::from_nanos(at_ns);
            evidence.raise(Kind::Divergence, group, "it differs".into(), now);
            evidence.alarms().pop().expect("was raised").id
        };

        let earlier = raise(1, 10);
        let of_other_group = raise(2, 10);
        let later = raise(1, 11);

        assert_eq!(evidence.alarms().len(), 2);
        assert!(!evidence.clear(&earlier));
        assert!(evidence.clear(&later) && evidence.clear(&of_other_group));
    }
}
