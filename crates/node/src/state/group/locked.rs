//! The lock of a group's memory, and this node's role in the group.

use std::sync::atomic::Ordering;
use std::sync::{Arc, MutexGuard};

use mainstay_api::peer::LoadId;
use mainstay_api::record::TaskRow;
use mainstay_base::{Timestamp, features};
use mainstay_engine::{MessageId, is_claim, outbound};
use mainstay_shard::{Placement, ServedSlots};

use super::GroupState;
use super::call_windows::CallWindows;
use super::leader_load::Load;
use super::outbox::Outbox;
use crate::lock;
use crate::state::NodeState;

/// What this node does with the effects of a group's entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// It carries out only those that concern every replica.
    Follower,
    /// It carries out all of them.
    Leader,
    /// It was the leader until its cache stopped matching the rows. It acts as a follower until `leader::takeover` has
    /// asked Raft which of the two it is.
    Invalidated,
}

/// Names one filling of a leader's cache. Work that reads rows without the lock carries it, and is refused when it comes
/// back with an old one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Generation(u64);

/// The part of a group's memory that only a [`LockedGroup`] can reach.
pub(super) struct LeaderCache {
    pub(super) role: Role,
    pub(super) generation: Generation,
    pub(super) load: Load,
    pub(super) outbox: Outbox,
    pub(super) call_windows: CallWindows,
}

impl LeaderCache {
    pub(super) fn new(placement: Arc<Placement>) -> Self {
        Self {
            role: Role::Follower,
            generation: Generation(0),
            load: Load::Idle,
            outbox: Outbox::new(placement),
            call_windows: CallWindows::default(),
        }
    }

    /// Supersedes whatever reads rows for the current generation.
    pub(super) fn next_generation(&mut self) {
        self.generation.0 += 1;
    }
}

/// The sole right to change what this node caches of a group's rows: its role, served slots, tasks, calls and outbox.
///
/// Its lock comes before those of the task queues and of everything else in [`NodeState`]. No thread holds two groups at
/// once. Applying entries waits for it, so tasks and messages are read from the store without it.
pub(crate) struct LockedGroup<'a> {
    pub(super) node: &'a NodeState,
    pub(super) group: u32,
    pub(super) state: &'a GroupState,
    pub(super) cache: MutexGuard<'a, LeaderCache>,
}

impl NodeState {
    /// Locks the memory of a group. None if no group can have this number.
    pub(crate) fn lock_group(&self, group: u32) -> Option<LockedGroup<'_>> {
        let state = self.group(group)?;
        Some(LockedGroup {
            node: self,
            group,
            state,
            cache: lock(&state.cache),
        })
    }

    /// Locks the memory of a group for work that began in this generation. None if that is over.
    pub(crate) fn lock_generation(
        &self,
        group: u32,
        generation: Generation,
    ) -> Option<LockedGroup<'_>> {
        self.lock_group(group)
            .filter(|locked| locked.cache.generation == generation)
    }
}

impl LockedGroup<'_> {
    /// Begins to act as the leader, with an empty cache, and requests its load. Effects are carried out from here on, so
    /// the load cannot miss a row: one that it does not see is written later, and reported by its effect.
    pub(crate) fn become_leader(&mut self, now: Timestamp) {
        self.change_role(Role::Leader, now);
        self.request_load();
        self.node.batches.wake(self.group);
    }

    /// Stops acting as the leader. Returns whether this node did, or was about to again.
    pub(crate) fn become_follower(&mut self, now: Timestamp) -> bool {
        let was_leader = self.cache.role != Role::Follower;
        if was_leader {
            self.change_role(Role::Follower, now);
        }
        was_leader
    }

    /// Drops a leader's cache, because it does not match the rows. The group is then taken over as by a new leader.
    pub(super) fn invalidate(&mut self, now: Timestamp) {
        if self.cache.role == Role::Leader {
            self.change_role(Role::Invalidated, now);
            self.state.invalidated.notify_one();
        }
    }

    /// Gives this node another role in the group, and drops all that it kept in memory as the group's leader.
    ///
    /// The cache's generation and the leadership epoch both advance, so work that began in the old role can tell that
    /// it is stale.
    fn change_role(&mut self, role: Role, now: Timestamp) {
        let Self {
            node, group, state, ..
        } = *self;

        self.cache.role = role;
        self.cache.next_generation();
        self.cache.load = Load::Idle;
        self.cache.outbox.clear();
        self.cache.call_windows = CallWindows::new(node.nexus.shard_bytes_max.get());
        node.nexus.calls.remove_group(group);
        node.task_windows.remove_group(group);
        node.dispatch.forget_local_matches(group);

        let leads = role == Role::Leader;
        let has_led = state.leads.swap(leads, Ordering::AcqRel);
        state.leadership_epoch.fetch_add(1, Ordering::AcqRel);
        state.leadership_changed.notify_waiters();
        match (has_led, leads) {
            (false, true) => node.meter.shards.gained.increment(1),
            (true, false) => node.meter.shards.count_lost(),
            _ => {}
        }

        // Updates and speculative tasks lived in the memory of the earlier leader alone. They are void, also if this node
        // leads again.
        for (entity, run, speculative_task) in node.updates.abandon(group) {
            if let Some(id) = speculative_task {
                node.dispatch.retract_speculative(id, now);
            }
            node.watchers.wake(entity, run);
        }
        // The timer task reads the whole index of timers again.
        state.next_timer.read_all_again();
    }

    /// Which slots the group serves, by the effects so far.
    pub(crate) fn serving(&self) -> Arc<ServedSlots> {
        self.state.serving()
    }

    /// A leader caches the tasks and messages of the served slots, so its cache does not outlive a change of them.
    pub(super) fn set_serving(&mut self, serving: ServedSlots, now: Timestamp) {
        *lock(&self.state.serving) = Arc::new(serving);
        self.invalidate(now);
    }

    pub(crate) fn generation(&self) -> Generation {
        self.cache.generation
    }

    pub(crate) fn call_windows(&self) -> &CallWindows {
        &self.cache.call_windows
    }

    pub(crate) fn outbox(&self) -> &Outbox {
        &self.cache.outbox
    }

    pub(crate) fn outbox_mut(&mut self) -> &mut Outbox {
        &mut self.cache.outbox
    }

    /// Takes a message out of the outbox though its row stays. Only simulations do this.
    pub(crate) fn forget_message(&mut self, id: MessageId) {
        self.cache.outbox.remove(id);
    }

    /// Queues a task row: for workers, or for this node if it is a call. Does nothing if it is queued already.
    pub(super) fn add_task(&mut self, row: TaskRow, now: Timestamp) {
        debug_assert_ne!(row.sequence, 0, "records take the sequence 0 for no task");
        let Self { node, group, .. } = *self;

        match TaskCache::of(&row) {
            TaskCache::Calls => {
                if self.cache.call_windows.admit(&row) {
                    node.nexus.calls.add(group, row);
                }
                self.request_refills();
            }
            TaskCache::StickyQueue => node.dispatch.offer_new_row(group, row, now),
            TaskCache::Window => {
                if node
                    .task_windows
                    .admit(group, &row, |queue| node.may_spill(queue))
                {
                    node.dispatch.offer_new_row(group, row, now);
                }
            }
            TaskCache::None => {}
        }
    }

    /// Takes a task row out of its queue.
    pub(super) fn remove_task(&mut self, row: &TaskRow, now: Timestamp) {
        if self.uncache_task(row) {
            self.node.dispatch.retract_row(self.group, row, now);
        }
    }

    /// Takes a task row out of its queue although the row stays, so that this leader or a later one may offer it again.
    pub(super) fn withdraw_task(&mut self, row: &TaskRow, now: Timestamp) {
        let Some(load) = self.load_id() else {
            return self.remove_task(row, now);
        };

        if self.uncache_task(row) {
            self.node.dispatch.withdraw_row(self.group, row, load, now);
        }
    }

    /// Takes a task row out of the leader's cache. Returns whether it is for workers, so that the owner of its queue must be told.
    fn uncache_task(&mut self, row: &TaskRow) -> bool {
        match TaskCache::of(row) {
            TaskCache::Calls => {
                self.remove_call(row);
                false
            }
            TaskCache::Window => {
                self.node.task_windows.remove(self.group, row);
                true
            }
            TaskCache::StickyQueue => true,
            TaskCache::None => false,
        }
    }

    /// Makes the owners of queues ignore all earlier withdrawals. A load does this before it offers a task.
    pub(crate) fn announce_load(&self) {
        if let Some(load) = self.load_id() {
            self.node.dispatch.announce_load(self.group, load);
        }
    }

    /// Names the current generation for other nodes. None as long as they may not know withdrawals, and on a single node that
    /// has not noted its term yet.
    fn load_id(&self) -> Option<LoadId> {
        let are_known = self.node.level.now() >= features::WITHDRAWALS;
        let term = self.state.led_term.load(Ordering::Acquire);
        let load = LoadId {
            term,
            generation: self.cache.generation.0,
        };
        (are_known && term != u64::MAX).then_some(load)
    }

    /// Takes a call out of its queue and its window. If its row stays, the next load brings it back.
    pub(crate) fn remove_call(&mut self, row: &TaskRow) {
        self.node.nexus.calls.remove(self.group, row);
        self.cache.call_windows.remove(row);
        self.request_refills();
    }

    /// Whether a task row is in the leader's cache, or known to it as spilled. None for the rows of which a leader keeps no list.
    pub(crate) fn has_task(&self, row: &TaskRow) -> Option<bool> {
        match TaskCache::of(row) {
            TaskCache::Calls => {
                let is_queued = self.node.nexus.calls.contains(self.group, row);
                Some(is_queued || self.cache.call_windows.is_spilled(row))
            }
            TaskCache::Window => Some(self.node.task_windows.contains(self.group, row)),
            TaskCache::StickyQueue | TaskCache::None => None,
        }
    }
}

/// Where a leader keeps a task row.
enum TaskCache {
    /// A call that the node makes itself.
    Calls,
    /// A task for workers.
    Window,
    /// A task for one worker. It needs no window, since a timer moves it to the normal queue.
    StickyQueue,
    /// A claim of a running attempt. It is not work to be done, so it is not cached.
    None,
}

impl TaskCache {
    fn of(row: &TaskRow) -> Self {
        if outbound::is_call(row) {
            Self::Calls
        } else if is_claim(row) {
            Self::None
        } else if row.sticky {
            Self::StickyQueue
        } else {
            Self::Window
        }
    }
}
