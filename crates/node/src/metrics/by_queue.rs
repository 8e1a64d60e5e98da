//! Handles by namespace, types and task queue.
//!
//! Some applications make up a task queue for each worker or each job. Those must not take the room of the types, by
//! which alerts select. So the task queue is the first label to become [`OTHER`], and the others follow only later.

use std::sync::Arc;

use mainstay_engine::note::Subject;

use super::outcomes::label;
use super::{HandleCache, OTHER};
use crate::namespace_registry::Registry;

/// A bounded cache of handles for each [`Subject`].
pub(super) struct ByQueue<V> {
    with_queue: HandleCache<Subject, V>,
    without_queue: HandleCache<Subject, V>,
}

/// The values of a subject's labels.
pub(super) struct SubjectLabels {
    pub(super) namespace: String,
    pub(super) workflow_type: String,
    pub(super) activity_type: String,
    pub(super) task_queue: String,
}

impl<V> ByQueue<V> {
    /// A cache in which so many subjects have all their labels, and as many more have all but the task queue.
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            with_queue: HandleCache::new(capacity),
            without_queue: HandleCache::new(capacity),
        }
    }

    /// The handles of a subject. `make` creates new ones.
    pub(super) fn get(
        &self,
        registry: &Registry,
        subject: &Subject,
        make: impl Fn(SubjectLabels) -> V,
    ) -> Arc<V> {
        let make_for = |subject: Option<&Subject>| make(SubjectLabels::of(registry, subject));
        if let Some(own) = self.with_queue.own(subject, || make_for(Some(subject))) {
            return own;
        }

        let any_queue = Subject {
            task_queue: OTHER.to_owned(),
            ..subject.clone()
        };
        self.without_queue.get(&any_queue, make_for)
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
