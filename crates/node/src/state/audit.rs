//! Compares a node's memory with the rows that it caches, and names what it holds for calls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstay_api::record::task_row::Kind;
use mainstay_base::{SLOT_COUNT, Timestamp};
use mainstay_engine::{EntityKey, MessageId, is_claim, outbound};
use mainstay_shard::{METADATA_GROUP, Shard, slot_of_task};
use mainstay_storage::StorageError;

use crate::lock;
use crate::state::NodeState;

/// A task row: its group and its sequence.
pub(crate) type TaskKey = (u32, u64);

/// The result of a comparison. While entries are applied or calls are under way, any of it may be true for a moment.
#[derive(Clone, Debug, Default)]
pub struct MemoryAudit {
    /// Where memory says something else than the rows.
    pub differences: BTreeSet<String>,
    /// What exists only for a call or a task that is under way.
    pub in_use: BTreeSet<&'static str>,
    /// The tasks that this node has offered as a leader.
    pub offered: BTreeSet<TaskKey>,
    /// The tasks that it has as the owner of their queue, and activities that are offered anew when their run has changed its version.
    pub queued: BTreeSet<TaskKey>,
}

impl MemoryAudit {
    fn expect<T: Ord + std::fmt::Debug>(
        &mut self,
        group: u32,
        what: &str,
        rows: &BTreeSet<T>,
        memory: &BTreeSet<T>,
    ) {
        let only = |one: &BTreeSet<T>, other, place| {
            one.difference(other)
                .map(|it| format!("{what} {it:?} of group {group} is only in {place}"))
                .collect::<Vec<_>>()
        };
        self.differences
            .extend([only(rows, memory, "its row"), only(memory, rows, "memory")].concat());
    }
}

impl NodeState {
    /// `replicas`: those that are usable here, the metadata group's first.
    pub(crate) fn audit(
        &self,
        replicas: &[(u32, &Shard)],
        shards: u32,
    ) -> Result<MemoryAudit, StorageError> {
        let mut audit = MemoryAudit {
            queued: self.dispatch.queued_rows(),
            ..MemoryAudit::default()
        };
        audit.in_use.extend(
            self.usage()
                .into_iter()
                .filter_map(|(what, is_in_use)| is_in_use.then_some(what)),
        );
        // What a start would read now.
        let loaded = Self::new(self.groups.len() as u32, shards, 0, false, Arc::default());
        for (group, shard) in replicas {
            loaded.load(*group, shard, Timestamp::from_nanos(0))?;
            self.audit_work(*group, shard, &mut audit)?;
            let revisions = |state: &Self| -> Vec<bool> {
                let namespaces = loaded.registry.all();
                namespaces
                    .iter()
                    .map(|it| matches!(state.registry.missing(*group, &it.id), Ok(None)))
                    .collect()
            };
            // How far a split has copied or dropped is read from the rows.
            let slots = |state: &Self| {
                let serving = state.serving(*group);
                (0..SLOT_COUNT).map(move |slot| {
                    (
                        serving.serves(slot),
                        serving.has_left(slot),
                        serving.has_arrived(),
                    )
                })
            };
            let mut caches = vec![
                (
                    "served slots",
                    self.serving(*group) == loaded.serving(*group)
                        || slots(self).eq(slots(&loaded)),
                ),
                (
                    "revisions of namespaces",
                    revisions(self) == revisions(&loaded),
                ),
            ];
            if *group == METADATA_GROUP {
                caches.extend(self.compare_metadata(&loaded));
                caches.push(("feature levels", self.level.now() >= shard.level()?));
            }
            let stale = caches.into_iter().filter(|(_, is_equal)| !is_equal);
            audit
                .differences
                .extend(stale.map(|(what, _)| format!("the {what} of group {group} differ")));
        }
        Ok(audit)
    }

    fn compare_metadata(&self, other: &Self) -> Vec<(&'static str, bool)> {
        let ([access, their_access], [endpoints, their_endpoints]) = (
            [self, other].map(|it| it.access.now()),
            [self, other].map(|it| it.nexus.endpoints()),
        );
        vec![
            ("namespaces", self.registry.all() == other.registry.all()),
            (
                "ids of namespaces",
                self.registry.ids() == other.registry.ids(),
            ),
            ("members", self.members.now() == other.members.now()),
            (
                "replica assignments",
                self.replica_assignments.now() == other.replica_assignments.now(),
            ),
            (
                "splits",
                self.slots.placement().splits() == other.slots.placement().splits(),
            ),
            (
                "API keys",
                access.keys == their_access.keys && access.settings == their_access.settings,
            ),
            (
                "deployments",
                self.deployments.all() == other.deployments.all(),
            ),
            (
                "versions of queues",
                self.deployments.queues() == other.deployments.queues(),
            ),
            ("Nexus endpoints", endpoints == their_endpoints),
            (
                "configurations of queues",
                *lock(&self.configured.0) == *lock(&other.configured.0),
            ),
            (
                "weights and limits of queues",
                self.dispatch.settings() == other.dispatch.settings(),
            ),
            (
                "rates of queues",
                self.dispatch.operator_rates() == other.dispatch.operator_rates(),
            ),
            ("fences", self.holds.fence() == other.holds.fence()),
            (
                "records of a restore",
                self.restored.record() == other.restored.record(),
            ),
        ]
    }

    /// A leader has all tasks, calls and messages of its rows, and a follower has none.
    fn audit_work(
        &self,
        group: u32,
        shard: &Shard,
        audit: &mut MemoryAudit,
    ) -> Result<(), StorageError> {
        let (mut tasks, mut calls, mut messages) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        let (serving, mut activities) = (self.serving(group), Vec::new());
        if self.leads(group) {
            shard.tasks(&mut |row| {
                match () {
                    () if is_claim(&row) || !serving.serves(slot_of_task(&row)) => {}
                    () if outbound::is_call(&row) => _ = calls.insert(row.sequence),
                    () if row.sticky => _ = audit.offered.insert((group, row.sequence)),
                    () => _ = tasks.insert(row.sequence),
                }
                activities.extend((row.kind() == Kind::Activity).then_some(row));
                true
            })?;
            shard.messages(&mut |message| {
                let slot = u16::try_from(message.source_slot)
                    .ok()
                    .filter(|slot| serving.serves(*slot));
                messages.extend(slot.map(|source_slot| MessageId {
                    source_slot,
                    sequence: message.sequence,
                }));
                true
            })?;
        }
        let (offered, spilled) = self.task_windows.sequences(group);
        audit.expect(group, "task", &tasks, &(&offered | &spilled));
        audit
            .offered
            .extend(offered.iter().map(|sequence| (group, *sequence)));
        for row in activities
            .into_iter()
            .filter(|row| offered.contains(&row.sequence))
        {
            let entity = EntityKey {
                namespace_id: row.namespace_id,
                workflow_id: row.workflow_id,
            };
            let record = row
                .run_id
                .parse()
                .map_or(Ok(None), |run| shard.run(&entity, run))?;
            if record
                .and_then(|record| record.versioning)
                .is_some_and(|it| it.transition.is_some())
            {
                audit.queued.insert((group, row.sequence));
            }
        }
        audit.expect(group, "call", &calls, &self.nexus.calls.sequences(group));
        audit.expect(
            group,
            "message",
            &messages,
            &self
                .lock_group(group)
                .map(|locked| locked.outbox().ids())
                .unwrap_or_default(),
        );
        Ok(())
    }

    fn usage(&self) -> Vec<(&'static str, bool)> {
        let mut usage = vec![
            ("waits for a change of a run", !self.watchers.is_empty()),
            (
                "waits for the close of a run",
                !self.close_watchers.is_empty(),
            ),
            ("queries", !self.queries.is_empty()),
            ("updates of a start", self.updates.expects_starts()),
            ("Nexus requests", !self.nexus.tasks.is_empty()),
            ("spare polls", !self.spare_polls.is_empty()),
            (
                "commands in flight",
                self.in_flight.load(Ordering::Relaxed) > 0,
            ),
            ("permits for commands", !self.command_limiter.is_idle()),
            ("permits for lists", !self.list_limiter.is_idle()),
        ];
        usage.extend(self.dispatch.usage());
        usage
    }
}
