//! Metrics of task queues: how long tasks wait for polls, and how polls end. They are those of Temporal's `matching` service.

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

/// The metrics of all task queues that this node matches.
pub(crate) struct Queues {
    registry: Arc<Registry>,
    normal: HandleCache<QueueKey, Queue>,
    /// By namespace id, and whether the queue is one of activities.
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
    /// The namespace label of its backlog. A node that lags gets a queue's tasks before it knows the name.
    namespace: Mutex<String>,
}

impl Queue {
    /// Creates the metric handles of a task queue. `histogram_label` is the queue's name if it has histograms of its
    /// own, else [`OTHER`].
    fn new(namespace: String, name: &str, histogram_label: &str, kind: QueueKind) -> Self {
        let (add, poll) = match kind {
            QueueKind::Workflow => ("AddWorkflowTask", "PollWorkflowTaskQueue"),
            QueueKind::Activity => ("AddActivityTask", "PollActivityTaskQueue"),
            QueueKind::Nexus => ("DispatchNexusTask", "PollNexusTaskQueue"),
        };
        let labels =
            |operation: &str, namespace: &str, name: &str| labels(operation, namespace, name, kind);
        let manager = labels("TaskQueueMgr", &namespace, name);
        let poll = labels(poll, &namespace, name);
        let histogram_labels = if histogram_label == OTHER {
            labels("TaskQueueMgr", OTHER, OTHER)
        } else {
            labels("TaskQueueMgr", &namespace, histogram_label)
        };

        Self {
            added: counter!("service_requests", "operation" => add, "service_name" => "matching", "namespace" => namespace.clone()),
            sync: histogram!("syncmatch_latency", &histogram_labels),
            asynchronous: histogram!("asyncmatch_latency", &histogram_labels),
            dispatch: histogram!("task_dispatch_latency", &histogram_labels),
            polled: counter!("poll_success", &poll),
            polled_at_once: counter!("poll_success_sync", &poll),
            timeouts: counter!("poll_timeouts", &poll),
            no_poller: counter!("no_poller_tasks", &manager),
            namespace: Mutex::new(namespace),
        }
    }

    /// Counts a task that was offered. `at_once`: a poll got it immediately. `has_pollers`: the queue had a poller lately.
    pub(crate) fn offered(&self, at_once: bool, has_pollers: bool) {
        self.added.increment(1);
        if !at_once && !has_pollers {
            self.no_poller.increment(1);
        }
    }

    /// Counts a poll that got a task of this age. `at_once`: the poll was there before the task.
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

    /// Counts a task that one entry created and started for a reserved poll. So the poller waited, and the task did not.
    pub(crate) fn started_with_its_creation(&self) {
        self.offered(true, true);
        self.matched(std::time::Duration::ZERO, true);
    }

    /// Counts a poll that ended without a task.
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

    /// A queue's handles. The sticky queues of a namespace share theirs.
    pub(crate) fn of(&self, key: &QueueKey, sticky: bool) -> Arc<Queue> {
        if sticky {
            let shared_key = (key.namespace_id.clone(), key.kind == QueueKind::Activity);
            return self.sticky.get(&shared_key, |shared_key| {
                let namespace = label(&self.registry, shared_key.map(|(id, _)| id.as_str()));
                Queue::new(namespace, STICKY, self.timed.own(STICKY), key.kind)
            });
        }

        self.normal.get(key, |own_key| match own_key {
            Some(key) => {
                let namespace = label(&self.registry, Some(&key.namespace_id));
                Queue::new(namespace, &key.name, self.timed.own(&key.name), key.kind)
            }
            None => Queue::new(OTHER.to_owned(), OTHER, OTHER, key.kind),
        })
    }

    /// Sets the backlog gauges from the count and age of each backlog. Queues without labels of their own add up in [`OTHER`].
    pub(crate) fn report(&self, mut backlogs: BTreeMap<QueueKey, (usize, Duration)>) {
        const EMPTY: (usize, Duration) = (0, Duration::ZERO);

        // Backlogs are added up by their labels, since a namespace that is registered again has those of the deleted one.
        let mut totals: BTreeMap<_, (usize, Duration)> = BTreeMap::new();
        let mut add = |namespace: &str, name: &str, kind, (count, age): (usize, Duration)| {
            let (total_count, oldest_age) = totals
                .entry(labels("TaskQueueMgr", namespace, name, kind))
                .or_default();
            *total_count += count;
            *oldest_age = age.max(*oldest_age);
        };

        let labelled_queues = self.normal.all();
        for (key, queue) in &labelled_queues {
            let mut namespace = lock(&queue.namespace);
            // The label is `OTHER` if the namespace's name was not known. It may be known by now, and then the series
            // with that label must go back to 0.
            if *namespace == OTHER {
                add(OTHER, &key.name, key.kind, EMPTY);
                *namespace = label(&self.registry, Some(&key.namespace_id));
            }

            let backlog = backlogs.remove(key).unwrap_or(EMPTY);
            add(&namespace, &key.name, key.kind, backlog);
        }

        if labelled_queues.len() >= QUEUES {
            // The shared series are set even without a backlog, so that they go back to 0.
            add(OTHER, OTHER, QueueKind::Workflow, EMPTY);
            add(OTHER, OTHER, QueueKind::Activity, EMPTY);
            for (key, backlog) in backlogs {
                add(OTHER, OTHER, key.kind, backlog);
            }
        }

        for (labels, (count, age)) in totals {
            gauge!("approximate_backlog_count", &labels).set(count as f64);
            gauge!("approximate_backlog_age_seconds", &labels).set(age.as_nanos() as f64 / 1e9);
        }
    }
}
