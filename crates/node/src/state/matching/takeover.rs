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

/// Longer than a failover. A shard that stays down must not stop the tasks of the others.
const HOLD_MAX: Knob<Duration> = Knob::new(
    "state matching takeover: hold max",
    Duration::from_secs(5),
    &[Duration::from_secs(6)],
);

#[derive(Default)]
pub(super) struct Takeover {
    level: Option<Arc<FeatureLevel>>,
    epoch: u64,
    is_holding: bool,
    /// The latest epoch in which each shard has offered all its tasks.
    offered: BTreeMap<u32, u64>,
    held: BTreeMap<TaskId, Task>,
    pub(super) until: Option<Timestamp>,
}

impl Takeover {
    fn is_enabled(&self) -> bool {
        self.level
            .as_ref()
            .is_some_and(|level| level.now() >= features::ORDERED_TAKEOVER)
    }

    pub(super) fn note_epoch(&mut self, epoch: u64) {
        if epoch > self.epoch {
            (self.epoch, self.is_holding) = (epoch, self.is_enabled());
        }
    }

    /// False if the task may go to its queue now.
    pub(super) fn hold(&mut self, task: Task, now: Timestamp) -> bool {
        if self.is_holding {
            self.until.get_or_insert(now + HOLD_MAX.get());
            self.held.insert(task.id, task);
        }
        self.is_holding
    }
}

impl Dispatch {
    /// Only in a cluster: a single node offers all its tasks before it serves.
    pub(crate) fn order_takeovers(&self, level: Arc<FeatureLevel>) {
        let mut inner = lock(&self.inner);
        inner.takeover.level = inner.clustered.then_some(level);
    }

    /// One of so many shards has offered all its tasks to the owners of an epoch.
    pub(crate) fn tell_all_offered(&self, group: u32, shards: u32, epoch: u64, now: Timestamp) {
        let mut inner = lock(&self.inner);
        if inner.takeover.is_enabled() && inner.owners.epoch == epoch {
            for node in inner.owners.others() {
                self.outbox.push(
                    node,
                    Offer {
                        group,
                        what: Some(What::AllOffered(shards)),
                        queue: None,
                    },
                );
            }
            self.note_all_offered(&mut inner, (group, epoch), shards, now);
        }
    }

    pub(super) fn note_all_offered(
        &self,
        inner: &mut Inner,
        (group, epoch): (u32, u64),
        shards: u32,
        now: Timestamp,
    ) {
        let takeover = &mut inner.takeover;
        takeover
            .offered
            .entry(group)
            .and_modify(|known| *known = epoch.max(*known))
            .or_insert(epoch);
        if takeover
            .offered
            .values()
            .filter(|epoch| **epoch >= takeover.epoch)
            .count()
            >= shards as usize
        {
            self.release_held(inner, now);
        }
    }

    pub(super) fn release_held(&self, inner: &mut Inner, now: Timestamp) {
        (inner.takeover.is_holding, inner.takeover.until) = (false, None);
        let mut held: Vec<Task> = std::mem::take(&mut inner.takeover.held)
            .into_values()
            .collect();
        held.sort_by_key(|task| (task.priority, task.created, task.sequence));
        for task in held {
            let Some(offered) = inner.tasks.offered.get(&task.id) else {
                continue;
            };
            sometimes!("matching: task held during a takeover");
            debug_assert_eq!(
                offered.version, task.version,
                "a held task would go to workers of an earlier version"
            );
            let outputs = inner.matching.handle(
                Event::Offer {
                    queue: offered.queue.clone(),
                    task,
                },
                now,
            );
            self.carry_out(inner, outputs, now);
        }
    }
}
