//! Keeps the order of tasks when queues get new owners. The shards' offers arrive one after the other, and a waiting poll would take
//! whichever is first. So tasks with a fairness key or a concurrency limit are held until every shard has offered all that it has.

use std::collections::BTreeMap;
use std::sync::Arc;

use mainstay_api::peer::{Offer, offer::What};
use mainstay_base::{Duration, Knob, Timestamp, features, sometimes};
use mainstay_matching::{Event, Task, TaskId};

use crate::feature_level::FeatureLevel;
use crate::lock;
use crate::state::matching::{Dispatch, Inner};

/// How long tasks are held at most. It is longer than a failover, but a shard that stays down must not stop the tasks of
/// the others.
const HOLD_MAX: Knob<Duration> = Knob::new(
    "state matching takeover: hold max",
    Duration::from_secs(5),
    &[Duration::from_secs(6)],
);

/// The tasks that are held since the owners last changed, and the shards that they wait for.
#[derive(Default)]
pub(super) struct Takeover {
    /// None on a single node, which holds no tasks.
    level: Option<Arc<FeatureLevel>>,
    /// The latest epoch of the members that this node has heard of.
    epoch: u64,
    is_holding: bool,
    /// The latest epoch in which each shard has offered all its tasks.
    offered: BTreeMap<u32, u64>,
    held: BTreeMap<TaskId, Task>,
    /// When the held tasks are released even if a shard is missing. None while no task is held.
    pub(super) until: Option<Timestamp>,
}

impl Takeover {
    fn is_enabled(&self) -> bool {
        self.level
            .as_ref()
            .is_some_and(|level| level.now() >= features::ORDERED_TAKEOVER)
    }

    /// Begins a takeover if `epoch` is new.
    pub(super) fn note_epoch(&mut self, epoch: u64) {
        if epoch > self.epoch {
            self.epoch = epoch;
            self.is_holding = self.is_enabled();
        }
    }

    /// Holds a task if a takeover is going on. Returns false if the task may go to its queue now.
    pub(super) fn hold(&mut self, task: Task, now: Timestamp) -> bool {
        if self.is_holding {
            self.until.get_or_insert(now + HOLD_MAX.get());
            self.held.insert(task.id, task);
        }
        self.is_holding
    }
}

impl Dispatch {
    /// Enables holding from the feature level that has it. A single node needs none: it offers all its tasks before it serves.
    pub(crate) fn order_takeovers(&self, level: Arc<FeatureLevel>) {
        let mut inner = lock(&self.inner);
        inner.takeover.level = inner.clustered.then_some(level);
    }

    /// Tells all nodes, this one included, that `group` has offered all its tasks to the owners of `epoch`. `shards` is the
    /// number of shards that an owner must wait for.
    pub(crate) fn tell_all_offered(&self, group: u32, shards: u32, epoch: u64, now: Timestamp) {
        let mut inner = lock(&self.inner);
        if !inner.takeover.is_enabled() || inner.owners.epoch != epoch {
            return;
        }

        for node in inner.owners.others() {
            let notice = Offer {
                group,
                what: Some(What::AllOffered(shards)),
                queue: None,
            };
            self.outbox.push(node, notice);
        }
        self.note_all_offered(&mut inner, group, epoch, shards, now);
    }

    /// Records that `group` has offered all its tasks in `epoch`, and ends the takeover once all `shards` have.
    ///
    /// An epoch numbers an assignment of queues to owners. The takeover is the time after such a change, in which tasks
    /// whose order matters are held back.
    pub(super) fn note_all_offered(
        &self,
        inner: &mut Inner,
        group: u32,
        epoch: u64,
        shards: u32,
        now: Timestamp,
    ) {
        let takeover = &mut inner.takeover;
        let latest_epoch = takeover.offered.entry(group).or_insert(epoch);
        *latest_epoch = epoch.max(*latest_epoch);

        let complete_shards = takeover
            .offered
            .values()
            .filter(|epoch| **epoch >= takeover.epoch)
            .count();
        if complete_shards >= shards as usize {
            self.release_held(inner, now);
        }
    }

    /// Ends the takeover, and offers the tasks that were held back since the queues changed owners, by priority and
    /// age.
    pub(super) fn release_held(&self, inner: &mut Inner, now: Timestamp) {
        inner.takeover.is_holding = false;
        inner.takeover.until = None;
        let mut held: Vec<Task> = std::mem::take(&mut inner.takeover.held)
            .into_values()
            .collect();
        held.sort_by_key(|task| (task.priority, task.created, task.sequence));

        for task in held {
            // The task may have been retracted while it was held.
            let Some(offered) = inner.tasks.offered.get(&task.id) else {
                continue;
            };
            sometimes!("matching: task held during a takeover");
            debug_assert_eq!(
                offered.version, task.version,
                "a held task would go to workers of an earlier version"
            );

            let queue = offered.queue.clone();
            let outputs = inner.matching.handle(Event::Offer { queue, task }, now);
            self.carry_out(inner, outputs, now);
        }
    }
}
