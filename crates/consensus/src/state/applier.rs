//! Applies committed entries: openraft gives them one by one, a [`Machine`] gets them in batches, together with the new
//! applied position.
//!
//! Before a batch is applied, this node's own log must have it durably. openraft applies what a majority has, and this
//! node need not be part of it. Without the wait, the state could be ahead of the log after a power loss.
//!
//! An openraft snapshot holds only the durable applied position, so to make one costs nothing. A state from another
//! replica replaces the own one between two batches.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::{Stream, TryStreamExt};
use mainstay_base::{Knob, sometimes};
use mainstay_runtime::{Instant, Runtime};
use mainstay_storage::StorageError;
use openraft::storage::{ApplyResponder, EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use tokio::sync::Semaphore;

use crate::leadership::Changes;
use crate::log::group_log::GroupLog;
use crate::log::read_ahead::Committed;
use crate::log::{Log, spans};
use crate::metrics::ApplyMeter;
use crate::scheduling::let_others_run;
use crate::state::digests::{self, Digests};
use crate::state::install;
use crate::state::machine::read_position;
use crate::state::quarantine::Quarantine;
use crate::wire::codec::{self, AppliedPosition};
use crate::wire::types::{
    Data, LogEntry, LogId, Snapshot, SnapshotMeta, StagedSnapshot, StoredMembership, Types, size,
};
use crate::{Entry, Machine};

/// The most entries that are applied as one batch.
const BATCH_ENTRIES: Knob<usize> = Knob::new("apply: entries of a batch", 256, &[1, 3]);
/// A batch ends when its entries have this many bytes.
pub(crate) const BATCH_BYTES: Knob<usize> =
    Knob::new("apply: bytes of entries of a batch", 4 << 20, &[1, 2_048]);

/// The channel for an entry's reply. None unless the entry was proposed on this node.
type Responder<R, M> = Option<ApplyResponder<Types<R, <M as Machine>::Reply>>>;

/// Closes the semaphore when the applier is dropped, which tells `Group::stop` that nothing is applied any more.
pub(crate) struct Alive(pub Arc<Semaphore>);

impl Drop for Alive {
    fn drop(&mut self) {
        self.0.close();
    }
}

/// openraft's state machine of one group.
pub(crate) struct Applier<R: Runtime, M: Machine> {
    pub machine: Arc<M>,
    pub log: Arc<GroupLog>,
    pub node_log: Log<R>,
    /// How far the state has applied the log.
    pub position: AppliedPosition,
    pub changes: Arc<Changes>,
    pub meter: ApplyMeter,
    pub quarantine: Arc<Quarantine>,
    pub digests: Arc<Digests>,
    /// The last entry that was not applied because the replica is in quarantine.
    pub skipped: Option<u64>,
    /// Tells others, by its drop, that the applier has ended.
    pub _alive: Alive,
}

impl<R: Runtime, M: Machine> Applier<R, M> {
    /// Applies the entries that an earlier process has committed and the state lacks. To be called before openraft starts,
    /// which would read them 64 at a time, whatever their size.
    pub async fn replay_committed(&mut self) -> Result<(), io::Error> {
        let after = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
        let end = after(self.log.tail().committed());

        while after(self.position.applied) < end && !self.quarantine.is_active() {
            let next = after(self.position.applied);
            let entries = self
                .log
                .clone()
                .load_chunk::<R>(next..end)
                .await
                .map_err(|error| self.log.health().failed(error))?;
            if entries
                .first()
                .is_none_or(|first| first.log_id.index != next)
            {
                return Err(io::Error::other(format!(
                    "the log of group {} lacks the committed entry {next}",
                    self.log.id()
                )));
            }

            // `apply` takes entries out of the budget, so they must have entered it.
            let admitted: Vec<_> = entries
                .into_iter()
                .map(|entry| Ok((self.log.read_ahead().admit(entry), None)))
                .collect();
            self.apply(futures_util::stream::iter(admitted)).await?;
        }

        // If a quarantine has begun, openraft passes the remaining entries once more, so they do not count as skipped
        // yet.
        self.skipped = None;
        Ok(())
    }

    /// Applies entries. A replica in quarantine, whose rows are in doubt, skips them, and applies them from its log
    /// when it has been rebuilt from another replica. `skipped` records the index of the last such entry.
    async fn apply_or_skip(
        &mut self,
        entries: Vec<LogEntry>,
        responders: Vec<Responder<R, M>>,
    ) -> Result<(), io::Error> {
        let Some(last) = entries.last().map(|entry| entry.log_id.index) else {
            return Ok(());
        };

        if !self.quarantine.is_active() {
            // Damage leads to a quarantine only if another member has the state. Otherwise it is a storage failure.
            // The applied position of a new group has no members yet: its first batch names them.
            let names_others = |entry: &LogEntry| matches!(&entry.payload, EntryPayload::Membership(members) if members.nodes().count() > 1);
            let can_be_rebuilt = self.can_be_rebuilt() || entries.iter().any(names_others);
            match self.apply_batch(entries, responders).await {
                Err(StorageError::Corrupt(reason)) if can_be_rebuilt => {
                    sometimes!("quarantine: damage found during apply");
                    self.quarantine.begin(&reason);
                    self.changes.notify();
                }
                outcome => return outcome.map_err(|error| self.log.health().failed(error)),
            }
        } else {
            // The outcome of these entries is unknown here, and their proposers are told so.
            for responder in responders.into_iter().flatten() {
                responder.send(None);
            }
        }

        debug_assert!(
            self.skipped < Some(last),
            "a rebuilt replica applies all entries up to the last that it skipped"
        );
        self.skipped = Some(last);
        Ok(())
    }

    /// Whether there is another member that has the state, too.
    fn can_be_rebuilt(&self) -> bool {
        self.position.membership.membership().nodes().count() > 1
    }

    /// Applies consecutive entries, once they are durable in the log here, and sends their replies. `responders` is empty, or
    /// has one element for each entry.
    async fn apply_batch(
        &mut self,
        entries: Vec<LogEntry>,
        responders: Vec<Responder<R, M>>,
    ) -> Result<(), StorageError> {
        let (Some(first), Some(last)) = (entries.first(), entries.last().map(|entry| entry.log_id))
        else {
            return Ok(());
        };

        let next = self.position.applied.map_or(0, |applied| applied.index + 1);
        assert!(
            first.log_id.index == next,
            "entry {} was to be applied where {next} is next",
            first.log_id
        );
        debug_assert!(
            responders.is_empty() || responders.len() == entries.len(),
            "each entry has its place for a reply"
        );

        // A majority may have committed these entries without this node. The state must not get ahead of the durable log.
        self.log.durable(last.index).await;
        debug_assert!(
            self.log.tail().last() >= Some(last),
            "after a power loss the state would be ahead of the log"
        );
        let _spans = spans::applies(&entries);

        let mut rest = &entries[..];
        let mut responders = responders.into_iter();
        loop {
            match self.apply_first(rest, &mut responders) {
                Ok(count) if count == rest.len() => return Ok(()),
                Ok(count) => rest = &rest[count..],
                // The outcome of the remaining entries is unknown here, and their proposers are told so.
                Err(error) => {
                    for responder in responders.flatten() {
                        responder.send(None);
                    }
                    return Err(error);
                }
            }
            let_others_run().await;
        }
    }

    /// Applies as many entries as the machine takes at once, sends their replies, and returns their number.
    fn apply_first(
        &mut self,
        entries: &[LogEntry],
        responders: &mut impl Iterator<Item = Responder<R, M>>,
    ) -> Result<usize, StorageError> {
        let commands = entries.iter().map(to_machine).collect::<Vec<_>>();
        let start_time = R::Instant::now();
        let position_after = |count: usize| {
            let mut position = self.position.clone();
            for entry in &entries[..count] {
                advance(&mut position, entry);
            }
            position
        };

        sometimes!("apply: about to apply committed entries");
        // The machine decides how many entries it takes, and asks the closure for the applied position to store with
        // them.
        let replies = self
            .machine
            .apply(&commands, &|count| codec::position(&position_after(count)))?;
        let count = replies.len();
        assert!(
            (1..=entries.len()).contains(&count),
            "the machine applied {count} of {} entries",
            entries.len()
        );

        let took = start_time.elapsed();
        self.meter.applied(count, took);
        self.machine.was_busy(count, took);
        self.position = position_after(count);
        self.changes.applied(commands[count - 1].term);

        sometimes!("apply: applied but not yet answered");
        for (command, reply) in commands.iter().zip(replies) {
            assert_eq!(
                command.data.is_some(),
                reply.is_some(),
                "exactly the commands have replies"
            );
            if let Some(responder) = responders.next().flatten() {
                responder.send(reply);
            }
        }
        Ok(count)
    }

    /// The durable applied position, as the description of a snapshot. None if nothing is durable yet.
    fn durable(&self) -> Result<Option<SnapshotMeta>, io::Error> {
        let position = read_position(self.machine.durable())
            .map_err(|error| self.log.health().failed(error))?;
        self.log.note_position(&position);

        let meta = |applied| SnapshotMeta {
            last_log_id: Some(applied),
            last_membership: position.membership,
        };
        Ok(position.applied.map(meta))
    }

    /// Replaces the state by a snapshot that openraft has accepted, and lifts any quarantine.
    async fn install(&mut self, staged: StagedSnapshot) -> Result<(), StorageError> {
        // openraft may have cut off the end of the log just now. That must be durable before the state is ahead of the
        // log.
        self.node_log.barrier().await?;
        // If the old rows are in quarantine, they are saved for operators before they are replaced.
        self.quarantine.keep_evidence::<R, M>(&self.machine).await;

        // The counter is odd while the rows are being replaced, see `Group::installs`.
        self.changes.installs.fetch_add(1, Ordering::AcqRel);
        let position =
            install::run::<R>(&self.log, &self.node_log, self.machine.range(), staged).await?;
        self.changes.installs.fetch_add(1, Ordering::AcqRel);
        // The machine drops what it has cached of the old rows.
        self.machine.replaced()?;

        assert!(
            position.applied >= self.position.applied,
            "an install took back what was applied"
        );
        if let Some(applied) = position.applied {
            self.changes.applied(applied.leader_id.term);
        }
        self.position = position;
        self.skipped = None;
        self.quarantine.end();
        self.changes.notify();
        Ok(())
    }

    /// Replaces the state of this replica, whose rows are in doubt (in quarantine), by another replica's, which is
    /// `staged` on disk and has the applied position `new`. Then applies the later entries from the log here.
    pub async fn rebuild(
        &mut self,
        staged: StagedSnapshot,
        new: AppliedPosition,
    ) -> Result<(), StorageError> {
        // During the quarantine, committed entries were skipped instead of applied. This is the last one that openraft
        // has handed over.
        let last_skipped = self
            .skipped
            .max(self.position.applied.map(|applied| applied.index))
            .unwrap_or_default();
        let state_index = new.applied.map(|applied| applied.index).unwrap_or_default();

        // The log here must go on where the new state ends: the state may be neither ahead of the entries that openraft has
        // handed over, nor behind the purged ones.
        if !self.quarantine.is_active()
            || state_index > last_skipped
            || new.applied < self.log.tail().purged()
        {
            return Err(StorageError::Io(format!(
                "a state at {state_index} does not fit to a log up to {last_skipped}"
            )));
        }

        self.skipped = Some(last_skipped);
        // Skipped entries were not waited for, and after a power loss the state must not be ahead of the log.
        self.log.durable(state_index).await;
        // Save the doubtful rows for operators before they are replaced.
        self.quarantine.keep_evidence::<R, M>(&self.machine).await;

        // The counter is odd while the rows are being replaced, see `Group::installs`.
        self.changes.installs.fetch_add(1, Ordering::AcqRel);
        let installed = install::rebuild::<R>(self.log.id(), self.machine.range(), staged).await;
        self.changes.installs.fetch_add(1, Ordering::AcqRel);

        // An install that has begun must be finished from these very parts, which the next transfer would replace. So
        // a failure stops the node, and its start installs them again.
        self.position =
            installed.unwrap_or_else(|error| self.log.health().fatal(&error.to_string()));
        self.machine.replaced()?;
        self.changes.applied(
            self.position
                .applied
                .map_or(0, |applied| applied.leader_id.term),
        );

        // Apply the entries after the new state, which were skipped or applied to the old rows.
        let mut next = state_index + 1;
        while next <= last_skipped {
            let entries = self
                .log
                .clone()
                .load_chunk::<R>(next..last_skipped + 1)
                .await?;
            let lacks = || StorageError::Io(format!("the log no longer has entry {next}"));
            entries
                .first()
                .filter(|first| first.log_id.index == next)
                .ok_or_else(lacks)?;

            next += entries.len() as u64;
            sometimes!("quarantine: skipped entries applied after a rebuild");
            self.apply_batch(entries, Vec::new()).await?;
        }

        debug_assert!(
            self.position
                .applied
                .is_some_and(|applied| applied.index >= last_skipped),
            "all that was skipped is made up"
        );
        sometimes!("quarantine: replica rebuilt");
        self.skipped = None;
        self.quarantine.end();
        self.changes.notify();
        Ok(())
    }

    /// Deletes the rows, but not the applied position. The replica stays in quarantine.
    pub async fn make_dormant(&mut self) -> Result<(), StorageError> {
        // This call may have waited behind an install, whose end has lifted the caller's quarantine.
        self.quarantine.make_dormant();
        self.changes.notify();

        let (group, range) = (self.log.id(), self.machine.range());
        R::disk(move || install::make_dormant(group, &range)).await?;
        self.machine.replaced()
    }

    /// Begins to hash the rows at a checkpoint, in the background. Returns as soon as the machine has fixed them in a view,
    /// so that the next entry may be applied.
    async fn checkpoint(&self, index: u64) {
        let (view_sender, view_taken) = tokio::sync::oneshot::channel();
        let machine = self.machine.clone();
        let digests = self.digests.clone();
        let quarantine = self.quarantine.clone();
        let can_be_rebuilt = self.can_be_rebuilt();

        R::spawn_supervised("state digest", async move {
            let digest = R::disk(move || {
                if !machine.may_be_compared()? {
                    return Ok(None);
                }

                let mut view_sender = Some(view_sender);
                let digest = machine.digest(&mut || {
                    // The send fails only if the group has stopped.
                    let _waits = view_sender.take().map(|view_sender| view_sender.send(()));
                });
                digest.map(Some)
            });
            match digest.await {
                Ok(Some(digest)) => digests.add(index, digest),
                Err(StorageError::Corrupt(reason)) if can_be_rebuilt => quarantine.begin(&reason),
                // This replica counts as silent in this comparison, and the next one may work.
                Ok(None) | Err(_) => {}
            }
        });

        // If hashing fails or is left out before it has a view, the sender is dropped, which ends this wait too.
        let _taken = view_taken.await;
    }
}

impl<R: Runtime, M: Machine> RaftStateMachine<Types<R, M::Reply>> for Applier<R, M> {
    type SnapshotData = Data;
    type SnapshotBuilder = SnapshotMaker;

    async fn applied_state(&mut self) -> Result<(Option<LogId>, StoredMembership), io::Error> {
        Ok((self.position.applied, self.position.membership.clone()))
    }

    /// Applies the committed entries that openraft passes, in batches. A *checkpoint* is an entry at which every
    /// replica hashes its rows, so that the leader can compare them. A replica in quarantine skips the entries.
    async fn apply<S>(&mut self, entries: S) -> Result<(), io::Error>
    where
        S: Stream<Item = Result<EntryResponder<Types<R, M::Reply>>, io::Error>>
            + Unpin
            + OptionalSend,
    {
        let log = self.log.clone();
        let mut entries = Committed::new(log.clone(), entries.try_collect().await?);
        let mut batch = Vec::new();
        let mut responders = Vec::new();
        let mut bytes = 0;

        while let Some((entry, responder)) = entries
            .next::<R>()
            .await
            .map_err(|error| log.health().failed(error))?
        {
            bytes += size(&entry);
            let index = entry.log_id.index;
            let is_checkpoint = matches!(&entry.payload, EntryPayload::Normal(data) if digests::is_checkpoint(&data.0));
            batch.push(entry);
            responders.push(responder);
            sometimes!(batch.len() == BATCH_ENTRIES.get(), "apply: batch is full");

            // A checkpoint ends its batch, so that all replicas hash the rows at exactly that entry.
            if is_checkpoint || batch.len() == BATCH_ENTRIES.get() || bytes >= BATCH_BYTES.get() {
                self.apply_or_skip(std::mem::take(&mut batch), std::mem::take(&mut responders))
                    .await?;
                bytes = 0;
            }
            if is_checkpoint && !self.quarantine.is_active() {
                self.checkpoint(index).await;
            }
        }

        self.apply_or_skip(batch, responders).await
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Self::SnapshotBuilder> {
        self.durable()
            .ok()
            .flatten()
            .map(|meta| SnapshotMaker(Some(meta)))
    }

    async fn get_snapshot_builder(&mut self) -> Self::SnapshotBuilder {
        SnapshotMaker(self.durable().ok().flatten())
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: Data) -> Result<(), io::Error> {
        // openraft refuses what is not newer than what it knows to be committed.
        let applied = self.position.applied;
        assert!(
            meta.last_log_id >= applied,
            "an install went back from {applied:?} to {:?}",
            meta.last_log_id
        );

        let Data::Staged(staged) = data else {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "a snapshot of its own cannot be installed",
            ));
        };
        self.install(staged)
            .await
            .map_err(|error| self.log.health().failed(error))
    }

    async fn get_current_snapshot(&mut self) -> Result<Option<Snapshot>, io::Error> {
        Ok(self.durable()?.map(|meta| Snapshot {
            meta,
            snapshot: Data::Own,
        }))
    }
}

/// Converts an entry for the machine. Checkpoints and Raft's own entries have no data.
pub(crate) fn to_machine(entry: &LogEntry) -> Entry {
    let data = match &entry.payload {
        EntryPayload::Normal(command) => {
            Some(command.0.clone()).filter(|data| !digests::is_checkpoint(data))
        }
        EntryPayload::Blank | EntryPayload::Membership(_) => None,
    };
    Entry {
        index: entry.log_id.index,
        term: entry.log_id.leader_id.term,
        data,
    }
}

/// Moves an applied position past an entry, which may change the members.
pub(crate) fn advance(position: &mut AppliedPosition, entry: &LogEntry) {
    position.applied = Some(entry.log_id);
    if let EntryPayload::Membership(members) = &entry.payload {
        sometimes!(
            members.get_joint_config().len() > 1,
            "membership: joint configuration committed"
        );
        position.membership = StoredMembership::new(Some(entry.log_id), members.clone());
    }
}

/// openraft's snapshot builder. It only returns the durable position at the time when openraft asked for a snapshot.
pub(crate) struct SnapshotMaker(Option<SnapshotMeta>);

impl<R: Runtime, P: Send + Sync + 'static> RaftSnapshotBuilder<Types<R, P>> for SnapshotMaker {
    type SnapshotData = Data;

    async fn build_snapshot(&mut self) -> Result<Snapshot, io::Error> {
        let meta = self.0.clone();
        let meta =
            meta.ok_or_else(|| io::Error::new(io::ErrorKind::NotFound, "nothing is durable yet"))?;
        Ok(Snapshot {
            meta,
            snapshot: Data::Own,
        })
    }
}
