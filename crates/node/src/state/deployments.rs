//! Worker deployments, as this node last applied them from the metadata group's log, and what each task queue knows of them.
//!
//! A queue's routing is worked out when a deployment changes, not at each lookup. A cluster without deployments pays nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};

use mainstay_api::record::{DeploymentQueue, DeploymentRecord, DeploymentVersionRecord};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_deployments::{QueueRouting, Version, routing_of};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

use crate::lock;

/// A task queue of one type.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct RoutedQueue {
    pub(crate) namespace_id: String,
    pub(crate) name: String,
    pub(crate) queue_type: TaskQueueType,
}

/// All deployments.
#[derive(Default)]
pub(crate) struct KnownDeployments {
    namespaces: Mutex<BTreeMap<String, OfNamespace>>,
    /// Whether any namespace has a deployment. While none has, lookups take no lock.
    exist: AtomicBool,
    /// Notified when anything changes.
    changed: Notify,
    /// Held while a poll registers a version.
    pub(crate) registering: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct OfNamespace {
    deployments: BTreeMap<String, Arc<DeploymentRecord>>,
    /// By type and name.
    queues: BTreeMap<i32, BTreeMap<String, OfQueue>>,
}

/// What follows for one task queue from the deployments that have it.
#[derive(Clone, Default, PartialEq)]
pub(super) struct OfQueue {
    routing: QueueRouting,
    /// Versions whose workers have polled for the queue.
    versions: BTreeSet<Version>,
}

impl KnownDeployments {
    /// Where the workflows of a task queue go that are not pinned.
    pub(crate) fn routing(
        &self,
        namespace_id: &str,
        task_queue: &str,
        queue_type: TaskQueueType,
    ) -> QueueRouting {
        self.of_queue(namespace_id, task_queue, queue_type, |queue| {
            queue.routing.clone()
        })
        .unwrap_or_default()
    }

    /// Whether workers of a version have polled for a task queue.
    pub(crate) fn has_queue(
        &self,
        version: &Version,
        namespace_id: &str,
        task_queue: &str,
        queue_type: TaskQueueType,
    ) -> bool {
        self.of_queue(namespace_id, task_queue, queue_type, |queue| {
            queue.versions.contains(version)
        })
        .unwrap_or_default()
    }

    /// Whether a namespace has any deployment.
    pub(crate) fn exist_in(&self, namespace_id: &str) -> bool {
        self.exist.load(Ordering::Acquire) && lock(&self.namespaces).contains_key(namespace_id)
    }

    /// Reads from what is known of a task queue. None if no version has the queue.
    fn of_queue<T>(
        &self,
        namespace_id: &str,
        task_queue: &str,
        queue_type: TaskQueueType,
        read: impl FnOnce(&OfQueue) -> T,
    ) -> Option<T> {
        if !self.exist.load(Ordering::Acquire) {
            return None;
        }
        let namespaces = lock(&self.namespaces);
        namespaces
            .get(namespace_id)?
            .queues
            .get(&(queue_type as i32))?
            .get(task_queue)
            .map(read)
    }

    /// Resolves when a deployment changes after this call. To miss nothing, call it before looking.
    pub(crate) fn changed(&self) -> Notified<'_> {
        self.changed.notified()
    }

    /// A deployment, if there is one of this name.
    pub(crate) fn get(&self, namespace_id: &str, name: &str) -> Option<Arc<DeploymentRecord>> {
        lock(&self.namespaces)
            .get(namespace_id)?
            .deployments
            .get(name)
            .cloned()
    }

    /// The deployments of a namespace, by name.
    pub(crate) fn of_namespace(&self, namespace_id: &str) -> Vec<Arc<DeploymentRecord>> {
        let namespaces = lock(&self.namespaces);
        namespaces
            .get(namespace_id)
            .map(|namespace| namespace.deployments.values().cloned().collect())
            .unwrap_or_default()
    }

    /// All deployments.
    pub(crate) fn all(&self) -> Vec<Arc<DeploymentRecord>> {
        lock(&self.namespaces)
            .values()
            .flat_map(|namespace| namespace.deployments.values().cloned())
            .collect()
    }

    /// What was worked out for each task queue, by namespace id, type and name, for an audit.
    pub(super) fn queues(&self) -> BTreeMap<(String, i32, String), OfQueue> {
        let mut all = BTreeMap::new();
        for (namespace_id, namespace) in lock(&self.namespaces).iter() {
            for (queue_type, queues) in &namespace.queues {
                for (name, queue) in queues {
                    let key = (namespace_id.clone(), *queue_type, name.clone());
                    all.insert(key, queue.clone());
                }
            }
        }
        all
    }

    /// Replaces all deployments by the metadata group's rows, at a start or after a snapshot. Returns the queues whose routing has changed.
    pub(crate) fn loaded(&self, records: Vec<DeploymentRecord>) -> Vec<RoutedQueue> {
        let stored: BTreeSet<(&str, &str)> = records
            .iter()
            .map(|record| (record.namespace_id.as_str(), record.name.as_str()))
            .collect();
        let mut rerouted = BTreeSet::new();

        for known in self.all() {
            if !stored.contains(&(known.namespace_id.as_str(), known.name.as_str())) {
                rerouted.extend(self.removed(&known.namespace_id, &known.name));
            }
        }
        for record in records {
            rerouted.extend(self.put(record));
        }
        rerouted.into_iter().collect()
    }

    /// Takes a deployment that the metadata group's log has set. Returns the queues whose routing has changed.
    pub(crate) fn put(&self, record: DeploymentRecord) -> Vec<RoutedQueue> {
        let namespace_id = record.namespace_id.clone();
        let name = record.name.clone();
        self.change(&namespace_id, &name, Some(Arc::new(record)))
    }

    /// Forgets a deployment that the metadata group's log has removed. Returns the queues whose routing has changed.
    pub(crate) fn removed(&self, namespace_id: &str, name: &str) -> Vec<RoutedQueue> {
        self.change(namespace_id, name, None)
    }

    /// Sets a deployment, or removes it if `record` is None. Returns the queues whose routing has changed.
    fn change(
        &self,
        namespace_id: &str,
        name: &str,
        record: Option<Arc<DeploymentRecord>>,
    ) -> Vec<RoutedQueue> {
        let mut namespaces = lock(&self.namespaces);
        let namespace = namespaces.entry(namespace_id.to_string()).or_default();
        let before = match &record {
            Some(record) => namespace
                .deployments
                .insert(name.to_string(), Arc::clone(record)),
            None => namespace.deployments.remove(name),
        };

        let mut rerouted = Vec::new();
        for (queue_type, queue) in affected_queues(before.as_deref(), record.as_deref()) {
            let has_changed = namespace.route(name, queue_type, &queue);
            if has_changed && let Ok(queue_type) = TaskQueueType::try_from(queue_type) {
                rerouted.push(RoutedQueue {
                    namespace_id: namespace_id.to_string(),
                    name: queue,
                    queue_type,
                });
            }
        }

        if namespace.deployments.is_empty() {
            namespaces.remove(namespace_id);
        }
        self.exist.store(!namespaces.is_empty(), Ordering::Release);
        drop(namespaces);

        self.changed.notify_waiters();
        rerouted
    }
}

/// The types and names of the task queues for which a change of a deployment may matter: all of them if its routing has changed, else
/// those of the versions that came, went or got a queue.
fn affected_queues(
    before: Option<&DeploymentRecord>,
    after: Option<&DeploymentRecord>,
) -> BTreeSet<(i32, String)> {
    let is_rerouted = before.map(|record| &record.routing) != after.map(|record| &record.routing);

    let mut affected = BTreeSet::new();
    for (record, other) in [(before, after), (after, before)] {
        let other_queues: BTreeMap<&str, &[DeploymentQueue]> = versions_of(other)
            .iter()
            .map(|version| (version.build_id.as_str(), version.queues.as_slice()))
            .collect();

        for version in versions_of(record) {
            let has_same_queues = other_queues
                .get(version.build_id.as_str())
                .is_some_and(|queues| *queues == version.queues);
            if has_same_queues && !is_rerouted {
                continue;
            }
            for queue in &version.queues {
                for queue_type in &queue.types {
                    affected.insert((*queue_type, queue.name.clone()));
                }
            }
        }
    }
    affected
}

fn versions_of(record: Option<&DeploymentRecord>) -> &[DeploymentVersionRecord] {
    record.map_or(&[], |record| &record.versions)
}

impl OfNamespace {
    /// Recomputes a queue's routing and versions after the deployment `changed` has changed. Returns whether tasks may go elsewhere now.
    fn route(&mut self, changed: &str, queue_type: i32, queue: &str) -> bool {
        let Ok(known_type) = TaskQueueType::try_from(queue_type) else {
            return false;
        };
        let of_type = self.queues.entry(queue_type).or_default();
        let before = of_type.remove(queue).unwrap_or_default();

        // Only the deployments that had the queue, and the changed one, can have it now.
        let mut names: BTreeSet<&str> = before
            .versions
            .iter()
            .map(|version| version.deployment.as_str())
            .collect();
        names.insert(changed);
        let candidates: Vec<&DeploymentRecord> = names
            .iter()
            .filter_map(|name| self.deployments.get(*name))
            .map(Arc::as_ref)
            .collect();

        let mut versions = BTreeSet::new();
        for record in &candidates {
            for version in &record.versions {
                if mainstay_deployments::has_queue(version, queue, known_type) {
                    versions.insert(Version::new(record.name.clone(), version.build_id.clone()));
                }
            }
        }
        let routing = routing_of(queue, known_type, candidates);

        let has_changed = routing != before.routing || versions != before.versions;
        if !versions.is_empty() {
            of_type.insert(queue.to_string(), OfQueue { routing, versions });
        }
        has_changed
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use mainstay_api::record::DeploymentRouting;

    use super::*;

    const WORKFLOWS: TaskQueueType = TaskQueueType::Workflow;

    fn deployment(name: &str, current: &str, since: i64) -> DeploymentRecord {
        let queues = vec![DeploymentQueue {
            name: "q".into(),
            types: vec![WORKFLOWS as i32],
        }];
        let version = DeploymentVersionRecord {
            build_id: "1".into(),
            queues,
            ..DeploymentVersionRecord::default()
        };
        let routing = DeploymentRouting {
            current_build_id: current.into(),
            current_changed_ns: since,
            ..DeploymentRouting::default()
        };
        DeploymentRecord {
            namespace_id: "n".into(),
            name: name.into(),
            versions: vec![version],
            routing: Some(routing),
            ..DeploymentRecord::default()
        }
    }

    fn names(before: &DeploymentRecord, after: Option<&DeploymentRecord>) -> Vec<String> {
        affected_queues(Some(before), after)
            .into_iter()
            .map(|(_, name)| name)
            .collect()
    }

    #[test]
    fn a_new_queue_concerns_no_other() {
        let before = deployment("a", "1", 5);
        let mut after = before.clone();
        let other = DeploymentQueue {
            name: "r".into(),
            types: vec![WORKFLOWS as i32],
        };
        let queues = vec![before.versions[0].queues[0].clone(), other.clone()];
        after.versions.push(DeploymentVersionRecord {
            build_id: "2".into(),
            queues: vec![other],
            ..Default::default()
        });
        assert_eq!(names(&before, Some(&after)), ["r"]);
        after.versions[1].queues = queues;
        after.routing = None;
        assert_eq!(
            (names(&before, Some(&after)), names(&before, None)),
            (vec!["q".into(), "r".into()], vec!["q".into()])
        );
    }

    #[test]
    fn a_queue_knows_the_deployments_that_have_it() {
        let known = KnownDeployments::default();
        let current = || {
            known
                .routing("n", "q", WORKFLOWS)
                .current
                .map(|version| version.to_string())
        };
        let changed = known.changed();
        assert_eq!(current(), None);
        let queue = RoutedQueue {
            namespace_id: "n".into(),
            name: "q".into(),
            queue_type: WORKFLOWS,
        };
        assert_eq!(
            known.put(deployment("a", "1", 5)),
            std::slice::from_ref(&queue)
        );
        assert!(changed.now_or_never().is_some());
        known.put(deployment("b", "1", 6));
        assert_eq!(current().as_deref(), Some("b:1"));
        assert!(known.has_queue(&Version::new("a", "1"), "n", "q", WORKFLOWS));
        assert!(!known.has_queue(&Version::new("a", "1"), "other", "q", WORKFLOWS));
        assert!(!known.has_queue(&Version::new("a", "1"), "n", "q", TaskQueueType::Activity));
        assert_eq!(known.put(deployment("b", "1", 6)), [], "nothing is another");
        assert_eq!(known.removed("n", "b"), std::slice::from_ref(&queue));
        assert_eq!(current().as_deref(), Some("a:1"));
        assert_eq!(known.loaded(vec![deployment("c", "", 0)]), [queue]);
        assert_eq!((current(), known.of_namespace("n").len()), (None, 1));
        known.removed("n", "c");
        assert!(!known.exist.load(Ordering::Acquire));
    }
}
