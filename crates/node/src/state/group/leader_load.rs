//! Fills a leader's cache with pages of tasks and messages, while entries are applied.
//!
//! The loader (`leader::loader`) reads each page without the lock. An entry may delete one of its rows before the page is
//! added, and the effect of that finds nothing to remove. So the deletions are noted while a page is on its way, and the
//! page is added without them. The cache then has exactly the rows, however the two tasks interleave.
//!
//! The same holds for the page that refills a window of calls (`call_windows`) between two loads.

use std::collections::BTreeSet;

use mainstay_api::record::{EntityMessage, TaskRow};
use mainstay_base::{Slot, Timestamp, sometimes};
use mainstay_engine::MessageId;
use mainstay_shard::{Page, message_id, slot_of_task};

use super::call_windows::{Refill, WindowKey};
use super::locked::Role;
use super::{Generation, LockedGroup};

/// How far the load of the current generation is.
pub(super) enum Load {
    /// It is complete, or this node does not lead.
    Idle,
    /// The loader has not begun yet.
    Requested,
    /// The loader reads a page, for the load or for a refill after it.
    Running(Deletions),
}

/// The rows that entries have deleted since the loader began to read its current page.
#[derive(Default)]
pub(super) struct Deletions {
    task_sequences: BTreeSet<u64>,
    messages: BTreeSet<MessageId>,
}

impl Load {
    pub(super) fn note_deleted_task(&mut self, row: &TaskRow) {
        if let Self::Running(deletions) = self {
            deletions.task_sequences.insert(row.sequence);
        }
    }

    pub(super) fn note_deleted_message(&mut self, id: MessageId) {
        if let Self::Running(deletions) = self {
            deletions.messages.insert(id);
        }
    }

    /// Takes the deletions for a page that has arrived. The next page is read later, and so cannot have these rows.
    fn take_deletions(&mut self) -> Deletions {
        match self {
            Self::Running(deletions) => std::mem::take(deletions),
            Self::Idle | Self::Requested => Deletions::default(),
        }
    }
}

impl LockedGroup<'_> {
    /// Has a leader offer all its tasks, and load its outbox if it has not yet. A load that is under way is superseded,
    /// since it is past some of the tasks.
    pub(crate) fn request_load(&mut self) {
        if self.cache.role != Role::Leader {
            return;
        }

        self.cache.next_generation();
        self.cache.load = Load::Requested;
        self.state.load_requested.notify_one();
    }

    /// Begins the load that was requested, if there is one. All its further steps need the generation.
    pub(crate) fn begin_load(&mut self) -> Option<Generation> {
        if !matches!(self.cache.load, Load::Requested) {
            return None;
        }

        self.cache.load = Load::Running(Deletions::default());
        Some(self.cache.generation)
    }

    /// Queues a page of task rows.
    pub(crate) fn load_tasks(&mut self, rows: Vec<TaskRow>, now: Timestamp) {
        let deleted = self.cache.load.take_deletions().task_sequences;
        let serving = self.serving();

        for row in rows {
            if !serving.serves_all() && !serving.serves(slot_of_task(&row)) {
                // A task whose slot was frozen was offered before, and the new shard offers it now. One that is only arriving
                // is in no queue, unless this node is deposed and its successor serves the slot already.
                if serving.has_left(slot_of_task(&row)) {
                    sometimes!("split: task of a moved slot retracted");
                    self.withdraw_task(&row, now);
                }
            } else if deleted.contains(&row.sequence) {
                sometimes!("load: task deleted while its page was read");
            } else {
                self.add_task(row, now);
            }
        }
    }

    /// Files a page of message rows in the outbox.
    pub(crate) fn load_messages(&mut self, messages: &[EntityMessage]) {
        let deleted = self.cache.load.take_deletions().messages;
        let serving = self.serving();

        for message in messages {
            let Some(id) = message_id(message) else {
                continue;
            };
            if serving.serves(id.source_slot) && !deleted.contains(&id) {
                let receiver_slot = Slot::of(&message.namespace_id, &message.workflow_id);
                self.cache.outbox.add(id, receiver_slot.get());
            }
        }
    }

    /// Ends the load after its last page, and lets deliveries begin.
    pub(crate) fn finish_load(&mut self) {
        self.cache.load = Load::Idle;
        self.cache.outbox.set_loaded();
        self.state.outbox_changed.notify_one();
    }

    /// Wakes the loader if a window of calls needs a refill.
    pub(super) fn request_refills(&self) {
        if !self.cache.call_windows.hungry().is_empty() {
            self.state.load_requested.notify_one();
        }
    }

    /// Begins the refill of a window of calls, unless it no longer needs one. The load must be complete.
    pub(crate) fn begin_refill(&mut self, window: &WindowKey) -> Option<Refill> {
        let refill = self.cache.call_windows.begin_refill(window)?;
        self.cache.load = Load::Running(Deletions::default());
        Some(refill)
    }

    /// Queues the page of calls that was read for a window.
    pub(crate) fn finish_refill(&mut self, window: &WindowKey, page: Page<TaskRow>) {
        let deleted = self.cache.load.take_deletions().task_sequences;
        self.cache.load = Load::Idle;

        let Page { mut rows, next } = page;
        let unread_from = next.and(rows.last()).map(|last| last.sequence + 1);
        let serving = self.serving();
        rows.retain(|row| serving.serves(slot_of_task(row)) && !deleted.contains(&row.sequence));

        self.cache
            .call_windows
            .finish_refill(window, &rows, unread_from);
        for row in rows {
            sometimes!("nexus: spilled call queued from its row");
            self.node.nexus.calls.add(self.group, row);
        }
        self.request_refills();
    }

    /// The current generation, if this node leads and its cache must have all the rows.
    pub(crate) fn loaded_generation(&self) -> Option<Generation> {
        let is_loaded = self.cache.role == Role::Leader && matches!(self.cache.load, Load::Idle);
        is_loaded.then_some(self.cache.generation)
    }
}
