//! Handles by namespace, types and task queue.
//!
//! Some applications make up a task queue for each worker or each job. Those must not take the room of the types, by
//! which alerts select. So types and task queues have separate bounds, and a type that has its name keeps it in any queue.

use std::sync::{Arc, OnceLock};

use mainstay_engine::note::Subject;

use super::outcomes::label;
use super::{HandleCache, OTHER};
use crate::namespace_registry::Registry;

/// A bounded cache of handles for each [`Subject`].
pub(super) struct ByQueue<V> {
    with_queue: HandleCache<Subject, V>,
    /// The types that have their names, each with the handles for its queues that have no place in `with_queue`.
    types: HandleCache<Subject, OnceLock<Arc<V>>>,
    other_types: OnceLock<Arc<V>>,
}

/// The values of a subject's labels.
pub(super) struct SubjectLabels {
    pub(super) namespace: String,
    pub(super) workflow_type: String,
    pub(super) activity_type: String,
    pub(super) task_queue: String,
}

impl<V> ByQueue<V> {
    /// A cache in which so many types have their names, and so many pairs of a type and a task queue have both.
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            with_queue: HandleCache::new(capacity),
            types: HandleCache::new(capacity),
            other_types: OnceLock::new(),
        }
    }

    /// The handles of a subject. `make` creates new ones.
    pub(super) fn get(
        &self,
        registry: &Registry,
        subject: &Subject,
        make: impl Fn(SubjectLabels) -> V,
    ) -> Arc<V> {
        if let Some(cached) = self.with_queue.cached(subject) {
            return cached;
        }

        let any_queue = Subject {
            task_queue: OTHER.to_owned(),
            ..subject.clone()
        };
        let make_for = |subject: Option<&Subject>| make(SubjectLabels::of(registry, subject));

        // All types beyond the bound share one set of handles.
        let Some(other_queues) = self.types.own(&any_queue, OnceLock::new) else {
            let shared = self.other_types.get_or_init(|| Arc::new(make_for(None)));
            return Arc::clone(shared);
        };

        if let Some(own) = self.with_queue.own(subject, || make_for(Some(subject))) {
            return own;
        }
        Arc::clone(other_queues.get_or_init(|| Arc::new(make_for(Some(&any_queue)))))
    }
}

impl SubjectLabels {
    /// Without a subject, all labels are [`OTHER`].
    fn of(registry: &Registry, subject: Option<&Subject>) -> Self {
        let [workflow_type, activity_type, task_queue] = subject.map_or([OTHER; 3], |subject| {
            [
                &subject.workflow_type,
                &subject.activity_type,
                &subject.task_queue,
            ]
        });

        Self {
            namespace: label(registry, subject.map(|subject| &*subject.namespace_id)),
            workflow_type: workflow_type.to_owned(),
            activity_type: activity_type.to_owned(),
            task_queue: task_queue.to_owned(),
        }
    }
}
