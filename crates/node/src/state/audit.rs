//! Compares a node's memory with the rows that it caches, and names what it holds for calls.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use mainstay_api::record::{TaskRow, task_row::Kind};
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
    /// The tasks that it keeps back as a leader, since their windows are full.
    pub spilled: BTreeSet<TaskKey>,
    /// The tasks that it has as the owner of their queue, and activities that are offered anew when their run has changed its version.
    pub queued: BTreeSet<TaskKey>,
}

impl MemoryAudit {
    /// Records a difference for each item that is only in the rows or only in memory.
    fn expect<T: Ord + std::fmt::Debug>(
        &mut self,
        group: u32,
        what: &str,
        rows: &BTreeSet<T>,
        memory: &BTreeSet<T>,
    ) {
        for (items, others, place) in [(rows, memory, "its row"), (memory, rows, "memory")] {
            for item in items.difference(others) {
                self.differences.insert(format!(
                    "{what} {item:?} of group {group} is only in {place}"
                ));
            }
        }
    }
}

/// Whether the run of a task is in a transition to another version of workers.
fn is_changing_version(shard: &Shard, row: TaskRow) -> Result<bool, StorageError> {
    let Ok(run) = row.run_id.parse() else {
        return Ok(false);
    };
    let entity = EntityKey {
        namespace_id: row.namespace_id,
        workflow_id: row.workflow_id,
    };

    let versioning = shard
        .run(&entity, run)?
        .and_then(|record| record.versioning);
    Ok(versioning.is_some_and(|versioning| versioning.transition.is_some()))
}

impl NodeState {
    /// Compares this node's memory with the rows of `replicas`: those that are usable here, the metadata group's first.
    pub(crate) fn audit(
        &self,
        replicas: &[(u32, &Shard)],
        shards: u32,
    ) -> Result<MemoryAudit, StorageError> {
        let mut audit = MemoryAudit {
            queued: self.dispatch.queued_rows(),
            ..MemoryAudit::default()
        };
        for (what, is_in_use) in self.usage() {
            if is_in_use {
                audit.in_use.insert(what);
            }
        }

        // A second state is loaded from the rows, as a start would do now.
        let loaded = Self::new(self.groups.len() as u32, shards, 0, false, Arc::default());
        for (group, shard) in replicas {
            loaded.load(*group, shard, Timestamp::from_nanos(0))?;
            self.audit_work(*group, shard, &mut audit)?;

            let mut caches = self.compare_replica(*group, &loaded);
            if *group == METADATA_GROUP {
                caches.extend(self.compare_metadata(&loaded));
                caches.push(("feature levels", self.level.now() >= shard.level()?));
            }
            for (what, is_equal) in caches {
                if !is_equal {
                    audit
                        .differences
                        .insert(format!("the {what} of group {group} differ"));
                }
            }
        }
        Ok(audit)
    }

    /// The name of each cache that every replica of a group has, and whether it equals that in `loaded`.
    fn compare_replica(&self, group: u32, loaded: &Self) -> Vec<(&'static str, bool)> {
        let up_to_date_namespaces = |state: &Self| -> Vec<bool> {
            let namespaces = loaded.registry.all();
            namespaces
                .iter()
                .map(|namespace| matches!(state.registry.missing(group, &namespace.id), Ok(None)))
                .collect()
        };

        // How far a split has copied or dropped is read from the rows, so that part of the cache may differ.
        let slots = |state: &Self| {
            let serving = state.serving(group);
            (0..SLOT_COUNT).map(move |slot| {
                (
                    serving.serves(slot),
                    serving.has_left(slot),
                    serving.has_arrived(),
                )
            })
        };
        let has_same_slots =
            self.serving(group) == loaded.serving(group) || slots(self).eq(slots(loaded));
        let has_same_revisions = up_to_date_namespaces(self) == up_to_date_namespaces(loaded);

        vec![
            ("served slots", has_same_slots),
            ("revisions of namespaces", has_same_revisions),
        ]
    }

    /// The name of each cache of the metadata group's rows, and whether it equals that in `other`.
    fn compare_metadata(&self, other: &Self) -> Vec<(&'static str, bool)> {
        let access = self.access.now();
        let their_access = other.access.now();
        let endpoints = self.nexus.endpoints();
        let their_endpoints = other.nexus.endpoints();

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

    /// Checks that a leader caches the waiting tasks, calls and messages of the slots that it serves, and that a
    /// follower caches none. Calls are the outbound ones of Nexus operations and callbacks. It also adds the tasks that
    /// this leader has offered to their queues to `audit.offered`.
    fn audit_work(
        &self,
        group: u32,
        shard: &Shard,
        audit: &mut MemoryAudit,
    ) -> Result<(), StorageError> {
        let mut tasks = BTreeSet::new();
        let mut call_rows = Vec::new();
        let mut messages = BTreeSet::new();
        let mut activities = Vec::new();
        let serving = self.serving(group);

        if self.leads(group) {
            shard.tasks(&mut |row| {
                // A claim is the row of a running attempt. It is not offered to workers, and so not cached.
                let is_cached = !is_claim(&row) && serving.serves(slot_of_task(&row));
                if is_cached {
                    if outbound::is_call(&row) {
                        call_rows.push(row.clone());
                    } else if row.sticky {
                        audit.offered.insert((group, row.sequence));
                    } else {
                        tasks.insert(row.sequence);
                    }
                }
                if row.kind() == Kind::Activity {
                    activities.push(row);
                }
                true
            })?;
            shard.messages(&mut |message| {
                if let Ok(source_slot) = u16::try_from(message.source_slot)
                    && serving.serves(source_slot)
                {
                    messages.insert(MessageId {
                        source_slot,
                        sequence: message.sequence,
                    });
                }
                true
            })?;
        }

        // Of a long backlog only the first tasks are offered. The others are spilled: only their sequences are kept.
        let (offered, spilled) = self.task_windows.sequences(group);
        audit.expect(group, "task", &tasks, &(&offered | &spilled));
        audit
            .offered
            .extend(offered.iter().map(|sequence| (group, *sequence)));
        audit
            .spilled
            .extend(spilled.iter().map(|sequence| (group, *sequence)));

        // An activity whose run is changing its version is in no queue now, and is offered anew after the change.
        for row in activities {
            let sequence = row.sequence;
            if offered.contains(&sequence) && is_changing_version(shard, row)? {
                audit.queued.insert((group, sequence));
            }
        }

        // Spilled calls wait only in their rows.
        if let Some(locked) = self.lock_group(group) {
            call_rows.retain(|row| !locked.call_windows().is_spilled(row));
        }
        let calls: BTreeSet<u64> = call_rows.iter().map(|row| row.sequence).collect();
        audit.expect(group, "call", &calls, &self.nexus.calls.sequences(group));
        let outbox = self.lock_group(group).map(|locked| locked.outbox().ids());
        audit.expect(group, "message", &messages, &outbox.unwrap_or_default());
        Ok(())
    }

    /// The name of each kind of state that exists only for a call or task under way, and whether any of it is left.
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
