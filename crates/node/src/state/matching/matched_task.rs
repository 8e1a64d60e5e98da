//! What a poll is given: a task of one of several kinds, and how it is put into a queue.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use mainstay_api::log::started_task;
use mainstay_api::peer::offer::What;
use mainstay_api::peer::{Offer, QueryOffer, SpeculativeOffer};
use mainstay_api::record::{QueueTarget, TaskRow, task_row};
use mainstay_base::Timestamp;
use mainstay_matching::{Fairness, QueueKey, QueueKind, Task, TaskId};

use crate::peer_messages;
use crate::state::matching::versions::OfTask;
use crate::state::queries::PendingQuery;

/// The bounds of a fairness weight.
const WEIGHT_MIN: f32 = 0.001;
const WEIGHT_MAX: f32 = 1_000.0;

/// What a poll is given.
#[derive(Clone)]
pub(crate) enum MatchedTask {
    /// A task row of a shard.
    Row { group: u32, row: TaskRow },
    /// A query whose caller waits at this node.
    Query(Arc<PendingQuery>),
    /// A query whose caller waits at another node, or a Nexus task of any node.
    RemoteQuery(QueryOffer),
    /// A workflow task that exists only in its leader's memory. The leader may be another node.
    Speculative(SpeculativeOffer),
    /// A task that was started for this poll by the entry that created it.
    Started(Box<started_task::Task>),
}

impl MatchedTask {
    /// This task as the matching engine sees it. The caller still has to set its version and its effective priority.
    /// `weights` are the queue's configured fairness weights, if it has any.
    pub(super) fn task(
        &self,
        id: TaskId,
        sticky: bool,
        weights: Option<&Weights>,
        now: Timestamp,
    ) -> Task {
        let plain = Task {
            id,
            priority: 0,
            created: now,
            sequence: 0,
            sticky,
            query: false,
            fairness: Fairness::default(),
            version: 0,
        };
        match self {
            Self::Row { row, .. } => Task {
                priority: row.priority,
                created: Timestamp::from_nanos(row.created_ns),
                sequence: row.sequence,
                fairness: fairness(row, weights),
                ..plain
            },
            Self::Query(_) | Self::RemoteQuery(_) => Task {
                query: true,
                ..plain
            },
            Self::Speculative(_) | Self::Started(_) => plain,
        }
    }

    /// The facts that decide which version's workers get this task while it waits in `queue`. None if it is already started.
    pub(super) fn of_task<'a>(&'a self, queue: &'a QueueKey) -> Option<OfTask<'a>> {
        let (workflow_id, normal_queue, versioning) = match self {
            Self::Row { row, .. } => (&row.workflow_id, &row.normal_queue, row.versioning.as_ref()),
            Self::Query(pending) => {
                let run = pending.of_run.get();
                let normal_queue = run.map_or(&queue.name, |run| &run.task_queue);
                (
                    &pending.entity.workflow_id,
                    normal_queue,
                    run.and_then(|run| run.versioning.as_ref()),
                )
            }
            Self::RemoteQuery(query) => (
                &query.workflow_id,
                &query.normal_queue,
                query.versioning.as_ref(),
            ),
            Self::Speculative(offer) => (
                &offer.workflow_id,
                &offer.normal_queue,
                offer.versioning.as_ref(),
            ),
            Self::Started(_) => return None,
        };

        // A task in a sticky queue is routed by its run's normal queue. If it names none, `queue` is that queue.
        let task_queue = if normal_queue.is_empty() {
            &queue.name
        } else {
            normal_queue
        };
        Some(OfTask {
            workflow_id,
            task_queue,
            versioning,
        })
    }

    /// Records in the task, for the worker that gets it, to which version its queue routes the workflow.
    pub(super) fn set_target(&mut self, target: Option<QueueTarget>) {
        let versioning = match self {
            Self::Row { row, .. } => &mut row.versioning,
            Self::Speculative(offer) => &mut offer.versioning,
            Self::Query(_) | Self::RemoteQuery(_) | Self::Started(_) => return,
        };
        if target.is_some() || versioning.is_some() {
            versioning.get_or_insert_default().target = target;
        }
    }

    /// This task as a message from node `me` to the owner of `queue`.
    pub(crate) fn offer(&self, queue: &QueueKey, sticky: bool, me: u64) -> Offer {
        let (group, what) = match self {
            Self::Row { group, row } => (*group, What::Row(row.clone())),
            Self::Query(pending) => (0, What::Query(pending.offer(me, sticky))),
            Self::RemoteQuery(query) => (0, What::Query(query.clone())),
            Self::Speculative(offer) => (0, What::Speculative(offer.clone())),
            // A started task belongs to a poll of this node.
            Self::Started(_) => return Offer::default(),
        };
        Offer {
            group,
            what: Some(what),
            queue: Some(peer_messages::queue(queue)),
        }
    }
}

/// Fairness weights that were set for a queue, by key.
pub(crate) type Weights = BTreeMap<String, f32>;

/// The fairness key and weight of a task. The weight is the one that was set for the queue, else the task's own.
pub(super) fn fairness(row: &TaskRow, weights: Option<&Weights>) -> Fairness {
    if row.fairness_key.is_empty() {
        return Fairness::default();
    }

    let task_weight = if row.fairness_weight > 0.0 {
        row.fairness_weight
    } else {
        1.0
    };
    let queue_override = weights.and_then(|weights| weights.get(&row.fairness_key));
    let weight = queue_override.copied().unwrap_or(task_weight);

    Fairness {
        key: fairness_key(&row.fairness_key),
        weight_thousandths: (weight.clamp(WEIGHT_MIN, WEIGHT_MAX) * 1_000.0) as u32,
    }
}

/// The hash by which the matching engine knows a fairness key. It is 0 for the empty key only.
pub(crate) fn fairness_key(text: &str) -> u64 {
    if text.is_empty() {
        return 0;
    }
    let mut hasher = DefaultHasher::new();
    text.hash(&mut hasher);
    hasher.finish().max(1)
}

/// The queue called `name` in a row's namespace, for its kind of task.
pub(crate) fn queue_of(row: &TaskRow, name: &str) -> QueueKey {
    let kind = if row.kind() == task_row::Kind::Activity {
        QueueKind::Activity
    } else {
        QueueKind::Workflow
    };
    QueueKey {
        namespace_id: row.namespace_id.clone(),
        name: name.to_string(),
        kind,
    }
}

pub(super) fn queue_of_speculative(offer: &SpeculativeOffer, name: &str) -> QueueKey {
    QueueKey {
        namespace_id: offer.namespace_id.clone(),
        name: name.to_string(),
        kind: QueueKind::Workflow,
    }
}

/// Whether a speculative task waits in this queue for the one worker that has the run in its cache.
pub(super) fn is_sticky(offer: &SpeculativeOffer, queue: &QueueKey) -> bool {
    offer.sticky && offer.task_queue == queue.name && offer.normal_queue != queue.name
}

/// Whether a row waits in this queue for the one worker that has the run in its cache.
///
/// A worker may name its normal queue as its sticky one. That does not count: the task would leave the queue for itself,
/// without end.
pub(super) fn is_sticky_row(row: &TaskRow, queue: &QueueKey) -> bool {
    row.sticky && row.task_queue == queue.name && row.normal_queue != queue.name
}
