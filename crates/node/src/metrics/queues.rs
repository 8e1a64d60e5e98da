//! Task queues: who waits for whom, and how long. The operations of Temporal's `matching` service.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use mainstay_base::Duration;
use mainstay_matching::{QueueKey, QueueKind};
use metrics::{Counter, Histogram, counter, gauge, histogram};

use super::outcomes::label;
use super::{HandleCache, OTHER, Room};
use crate::lock;
use crate::namespace_registry::Registry;

/// How many task queues have labels of their own, and how many have histograms of their own.
const QUEUES: usize = 200;
const QUEUES_TIMED: usize = 20;
/// Sticky queues share a label, since there is one for each worker.
const STICKY: &str = "__sticky__";

/// By task queue.
pub(crate) struct Queues {
    registry: Arc<Registry>,
    normal: HandleCache<QueueKey, Queue>,
    sticky: HandleCache<(String, bool), Queue>,
    timed: Room,
}

/// Handles of one queue.
pub(crate) struct Queue {
    added: Counter,
    sync: Histogram,
    asynchronous: Histogram,
    dispatch: Histogram,
    polled: Counter,
    polled_at_once: Counter,
    timeouts: Counter,
    no_poller: Counter,
    /// The label of its backlog. A node that lags gets a queue's tasks before it knows the name.
    namespace: Mutex<String>,
}

impl Queue {
    /// `timed`: the name, if the queue has histograms of its own.
    fn new(namespace: String, name: &str, timed: &str, kind: QueueKind) -> Self {
        let (add, poll) = match kind {
            QueueKind::Workflow => ("AddWorkflowTask", "PollWorkflowTaskQueue"),
            QueueKind::Activity => ("AddActivityTask", "PollActivityTaskQueue"),
            QueueKind::Nexus => ("DispatchNexusTask", "PollNexusTaskQueue"),
        };
        let labels =
            |operation: &str, namespace: &str, name: &str| labels(operation, namespace, name, kind);
        let (manager, poll) = (
            labels("TaskQueueMgr", &namespace, name),
            labels(poll, &namespace, name),
        );
        let times = labels(
            "TaskQueueMgr",
            if timed == OTHER { OTHER } else { &namespace },
            timed,
        );
        Self {
            added: counter!("service_requests", "operation" => add, "service_name" => "matching", "namespace" => namespace.clone()),
            sync: histogram!("syncmatch_latency", &times),
            asynchronous: histogram!("asyncmatch_latency", &times),
            dispatch: histogram!("task_dispatch_latency", &times),
            polled: counter!("poll_success", &poll),
            polled_at_once: counter!("poll_success_sync", &poll),
            timeouts: counter!("poll_timeouts", &poll),
            no_poller: counter!("no_poller_tasks", &manager),
            namespace: Mutex::new(namespace),
        }
    }

    /// A task was offered. `at_once`: a poll got it immediately. `has_pollers`: the queue had a poller lately.
    pub(crate) fn offered(&self, at_once: bool, has_pollers: bool) {
        self.added.increment(1);
        if !at_once && !has_pollers {
            self.no_poller.increment(1);
        }
    }

    /// A poll got a task of this age. `at_once`: the poll was there before the task.
    pub(crate) fn matched(&self, age: std::time::Duration, at_once: bool) {
        let seconds = age.as_secs_f64();
        self.dispatch.record(seconds);
        self.polled.increment(1);
        if at_once {
            self.polled_at_once.increment(1);
            self.sync.record(seconds);
        } else {
            self.asynchronous.record(seconds);
        }
    }

    /// One entry created a task and started it for a reserved poll. So the poller waited, and the task did not.
    pub(crate) fn started_with_its_creation(&self) {
        self.offered(true, true);
        self.matched(std::time::Duration::ZERO, true);
    }

    /// A poll ended without a task.
    pub(crate) fn timed_out(&self) {
        self.timeouts.increment(1);
    }
}

fn labels(
    operation: &str,
    namespace: &str,
    name: &str,
    kind: QueueKind,
) -> [(&'static str, String); 6] {
    let task_type = match kind {
        QueueKind::Workflow => "Workflow",
        QueueKind::Activity => "Activity",
        QueueKind::Nexus => "Nexus",
    };
    [
        ("operation", operation.to_owned()),
        ("service_name", "matching".to_owned()),
        ("namespace", namespace.to_owned()),
        ("taskqueue", name.to_owned()),
        ("task_type", task_type.to_owned()),
        ("partition", "0".to_owned()),
    ]
}

impl Queues {
    pub(crate) fn new(registry: Arc<Registry>) -> Self {
        Self {
            registry,
            normal: HandleCache::new(QUEUES),
            sticky: HandleCache::new(QUEUES),
            timed: Room::new(QUEUES_TIMED),
        }
    }

    /// A queue's handles.
    pub(crate) fn of(&self, key: &QueueKey, sticky: bool) -> Arc<Queue> {
        if sticky {
            let shared = (key.namespace_id.clone(), key.kind == QueueKind::Activity);
            let named = |id: Option<&str>| {
                Queue::new(
                    label(&self.registry, id),
                    STICKY,
                    self.timed.own(STICKY),
                    key.kind,
                )
            };
            return self
                .sticky
                .get(&shared, |shared| named(shared.map(|(id, _)| id.as_str())));
        }
        self.normal.get(key, |known| match known {
            Some(key) => {
                let namespace = label(&self.registry, Some(&key.namespace_id));
                Queue::new(namespace, &key.name, self.timed.own(&key.name), key.kind)
            }
            None => Queue::new(OTHER.to_owned(), OTHER, OTHER, key.kind),
        })
    }

    /// Sets the backlog gauges from the count and age of each backlog. Queues without labels of their own add up in [`OTHER`].
    pub(crate) fn report(&self, mut backlogs: BTreeMap<QueueKey, (usize, Duration)>) {
        // A namespace that is registered again has the labels of the deleted one.
        let mut totals: BTreeMap<_, (usize, Duration)> = BTreeMap::new();
        let mut add = |namespace: &str, name: &str, kind, (count, age): (usize, Duration)| {
            let total = totals
                .entry(labels("TaskQueueMgr", namespace, name, kind))
                .or_default();
            *total = (total.0 + count, total.1.max(age));
        };
        let (own, empty) = (self.normal.all(), (0, Duration::ZERO));
        for (key, queue) in &own {
            let mut namespace = lock(&queue.namespace);
            if *namespace == OTHER {
                add(OTHER, &key.name, key.kind, empty);
                *namespace = label(&self.registry, Some(&key.namespace_id));
            }
            add(
                &namespace,
                &key.name,
                key.kind,
                backlogs.remove(key).unwrap_or(empty),
            );
        }
        if own.len() >= QUEUES {
            [QueueKind::Workflow, QueueKind::Activity]
                .into_iter()
                .for_each(|kind| add(OTHER, OTHER, kind, empty));
            backlogs
                .into_iter()
                .for_each(|(key, backlog)| add(OTHER, OTHER, key.kind, backlog));
        }
        for (labels, (count, age)) in totals {
            gauge!("approximate_backlog_count", &labels).set(count as f64);
            gauge!("approximate_backlog_age_seconds", &labels).set(age.as_nanos() as f64 / 1e9);
        }
    }
}
