//! Changes a node's memory as the effects of an applied entry ask.

use std::sync::atomic::Ordering;

use mainstay_api::record::task_row::Kind;
use mainstay_api::record::{NamespaceRecord, SetAsideRecord, VisibilityRecord};
use mainstay_api::temporal::enums::v1::ArchivalState;
use mainstay_base::{RunId, Timestamp};
use mainstay_engine::{EntityKey, Note};
use mainstay_nexus::token::SigningKey;
use mainstay_shard::{Effect, METADATA_GROUP};

use super::LockedGroup;
use super::locked::Role;
use crate::state::NodeState;

impl NodeState {
    /// Carries out the effects of an applied entry, whose rows are written already.
    pub(crate) fn carry_out(&self, group: u32, effects: Vec<Effect>, now: Timestamp) {
        let Some(mut locked) = self.lock_group(group) else {
            return;
        };

        // A closed run is counted only in the entry that ends it, and once, however often its record is written.
        let mut uncounted: Vec<RunId> = effects.iter().filter_map(ended_run).collect();
        for effect in effects {
            locked.carry_out(effect, &mut uncounted, now);
        }
    }

    /// Drops the notes of an entry whose term a later leader leads, because that one counts them. A deposed leader can
    /// apply such entries before its task that follows the leadership has run.
    pub(crate) fn drop_notes_of_successor(&self, group: u32, term: u64, effects: &mut Vec<Effect>) {
        let is_of_successor = self
            .group(group)
            .is_some_and(|state| term > state.led_term.load(Ordering::Acquire));
        if is_of_successor {
            effects.retain(|effect| !matches!(effect, Effect::Noted(_)));
        }
    }
}

/// The run whose end an effect notes.
fn ended_run(effect: &Effect) -> Option<RunId> {
    match effect {
        Effect::Noted(Note::RunEnded(run)) => Some(*run),
        _ => None,
    }
}

impl LockedGroup<'_> {
    /// Carries out one effect. The order of the arms matters: the later ones are reached only by a leader.
    /// `uncounted` has the runs that the entry has ended, until they are counted.
    fn carry_out(&mut self, effect: Effect, uncounted: &mut Vec<RunId>, now: Timestamp) {
        let Self {
            node, group, state, ..
        } = *self;
        let role = self.cache.role;

        match effect {
            // These concern every replica.
            Effect::NamespacePut(record) => self.namespace_put(*record, now),
            Effect::NamespaceRemoved(id) => {
                if group == METADATA_GROUP {
                    node.forget_queues(&id, now);
                }
                node.registry.removed(group, &id);
            }
            Effect::TaskQueueConfigured(namespace_id, row_id, value) => {
                node.configure_queue(&namespace_id, &row_id, value, now);
            }
            Effect::MembersChanged(cluster) => {
                node.meter.shards.members_changed.increment(1);
                node.members.applied(*cluster);
            }
            Effect::ReplicasChanged(record) => node.replica_assignments.applied(*record),
            Effect::KeyPut(key) => node.access.key_put(*key),
            Effect::KeysDropped(ids) => node.access.keys_dropped(&ids),
            Effect::KeysLostNamespace(keys) => crate::state::access::log_lost_namespace(&keys),
            Effect::AccessPut(settings) => node.access.settings_put(*settings),
            Effect::ClusterReleased(record) => node.learn_restored(Some(*record)),
            Effect::ArchiveLeaseBegun(begun_ns) => node.holds.require_lease(begun_ns),
            Effect::DeploymentPut(record) => {
                node.dispatch.reroute(&node.deployments.put(*record), now);
            }
            Effect::DeploymentRemoved(namespace_id, name) => {
                let rerouted = node.deployments.removed(&namespace_id, &name);
                node.dispatch.reroute(&rerouted, now);
            }
            Effect::NexusEndpointPut(record) => node.nexus.change_endpoints(|all| all.put(*record)),
            Effect::NexusEndpointRemoved(id) => node.nexus.change_endpoints(|all| all.remove(&id)),
            Effect::NexusKeyPut(key) => node
                .nexus
                .change_endpoints(|all| all.key = SigningKey::new(&key)),
            Effect::SplitsChanged(record) => node.slots.applied(&record),
            Effect::ServingChanged(serving) => self.set_serving(*serving, now),
            Effect::Discarded(discard) => {
                let epoch = (role == Role::Leader).then(|| state.leadership_epoch());
                state.discards.discarded(*discard, epoch);
            }
            Effect::DiscardsConfirmed(set_aside) => self.discards_confirmed(set_aside),

            // Shards have these too, but the node goes by the metadata group.
            Effect::LevelRaised(_) if group != METADATA_GROUP => {}
            Effect::LevelRaised(level) => node.level.learn(level),
            Effect::FenceChanged(copy) if group != METADATA_GROUP => {
                node.holds.learn_epoch_in_shard(copy.epoch);
            }
            Effect::FenceChanged(fence) => {
                node.holds.learn_fence(*fence);
                node.read_timers_again();
            }

            // A leader whose cache is invalidated does this too. Its next load finds only the rows that are left, and
            // so would leave this task in its queue.
            Effect::TaskRemoved(row) if role != Role::Follower && row.kind() != Kind::Permit => {
                // The loader may have read this row a moment ago, and must not bring it back.
                self.cache.load.note_deleted_task(&row);
                self.remove_task(&row, now);
            }
            Effect::TaskWithdrawn(row) => {
                if role != Role::Follower {
                    self.cache.load.note_deleted_task(&row);
                    self.withdraw_task(&row, now);
                }
            }

            // All others concern only the leader.
            _ if role != Role::Leader => {}
            // A permit is the row of an attempt that runs in a queue with a concurrency limit.
            Effect::TaskAdded(permit) if permit.kind() == Kind::Permit => {
                node.dispatch.permit_taken(group, &permit, now);
            }
            // Only permits get here. The removal of any other task was matched above.
            Effect::TaskRemoved(permit) => node.dispatch.permit_returned(group, &permit, now),
            Effect::TaskAdded(row) => self.add_task(row, now),
            Effect::TimerAdded(due_ns) => state.next_timer.added(due_ns),
            Effect::MessageAdded { id, slot } => {
                debug_assert_ne!(
                    group, METADATA_GROUP,
                    "only entities send messages, and they are in shards"
                );
                self.cache.outbox.add(id, slot);
                state.outbox_changed.notify_one();
            }
            Effect::MessageRemoved(id) => {
                self.cache.load.note_deleted_message(id);
                self.cache.outbox.remove(id);
            }
            Effect::Resumed => {
                // The timers and tasks of a suspended entity were passed over.
                state.next_timer.read_all_again();
                self.request_load();
            }
            Effect::RunChanged(entity, run) => self.run_changed(entity, run),
            Effect::RunDeleted(entity, run) => {
                node.updates.outcomes.clear();
                node.close_watchers.wake(entity.clone(), run);
                self.run_changed(entity, run);
            }
            Effect::RunClosed(row) => self.run_closed(*row, uncounted),
            Effect::BatchChanged => node.batches.wake(group),
            Effect::Noted(note) => self.noted(note),
        }
    }

    /// A namespace was created or changed.
    fn namespace_put(&self, record: NamespaceRecord, now: Timestamp) {
        if self.group == METADATA_GROUP {
            self.node.limit_queues(&record, now);
        }

        // Retention timers were passed over while the namespace had archival enabled.
        let had_archival = record.archival() == ArchivalState::Disabled;
        self.node.registry.applied(self.group, record);
        if had_archival {
            self.node.read_timers_again();
        }
    }

    /// Discarded entries were confirmed: the timers that waited for that go on.
    fn discards_confirmed(&self, set_aside: Vec<SetAsideRecord>) {
        for record in set_aside {
            tracing::error!(
                component = "shard",
                "shard-id" = self.group,
                "wf-id" = ?record.workflow_id,
                reason = ?record.reason,
                "a workflow keeps failing and was set aside; after a fix: mainstay workflow resume"
            );
            self.state.discards.set_aside(record);
        }
        self.state.next_timer.read_all_again();
    }

    /// Counts a transition of a run, and wakes the updates and calls that wait for one.
    fn run_changed(&self, entity: EntityKey, run: RunId) {
        let node = self.node;
        node.meter
            .outcomes
            .transition(&node.registry, &entity.namespace_id);
        node.updates.touch(&entity, run);
        node.watchers.wake(entity, run);
    }

    /// Wakes the calls that wait for the result of a run, and counts its outcome if the run is among the `uncounted`.
    fn run_closed(&self, row: VisibilityRecord, uncounted: &mut Vec<RunId>) {
        let node = self.node;
        let Ok(run) = row.run_id.parse() else {
            return;
        };

        let entity = EntityKey {
            namespace_id: row.namespace_id.clone(),
            workflow_id: row.workflow_id.clone(),
        };
        node.close_watchers.wake(entity, run);

        if let Some(at) = uncounted.iter().position(|ended| *ended == run) {
            uncounted.swap_remove(at);
            node.meter.outcomes.closed(&node.registry, row);
        }
    }

    /// Acts on a note of the engine. Most notes are only counted.
    fn noted(&self, note: Note) {
        let node = self.node;
        match note {
            // A running attempt was cancelled, or its workflow has closed. Its worker is to be told to cancel it.
            Note::AttemptUnwanted {
                namespace_id,
                control_queue,
                token,
                started_ns,
            } => {
                node.unwanted_attempts
                    .add(namespace_id, control_queue, (token, started_ns));
            }
            Note::MessageBelowMark { sender, receiver } => {
                node.meter.shards.messages_below_mark.increment(1);
                tracing::error!(
                    component = "outbox",
                    "shard-id" = self.group,
                    "wf-id" = ?sender,
                    ?receiver,
                    "a low-water mark had passed a waiting message, which is sent again; please report this as a bug"
                );
            }
            counted => node.meter.outcomes.noted(&node.registry, counted),
        }
    }
}
