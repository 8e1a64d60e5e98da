//! Gauges of the limited and paused task queues that this node owns.

use std::collections::BTreeSet;
use std::sync::Mutex;

use mainstay_api::peer::PermitUsage;
use mainstay_api::record::QueueLimit;
use metrics::gauge;

use crate::lock;

/// The names of a namespace and of a task queue.
type Names = (String, String);

/// The queues that were reported last. A series cannot be removed, so it is set to 0 when its queue is gone.
#[derive(Default)]
pub(crate) struct QueueLimits(Mutex<BTreeSet<Names>>);

impl QueueLimits {
    pub(crate) fn report(&self, queues: &[(Names, QueueLimit, PermitUsage)]) {
        let current: BTreeSet<Names> = queues.iter().map(|(names, ..)| names.clone()).collect();
        let mut reported = lock(&self.0);
        reported.difference(&current).for_each(|gone| set(gone, &QueueLimit::default(), &PermitUsage::default()));
        queues.iter().for_each(|(names, limit, usage)| set(names, limit, usage));
        *reported = current;
    }
}

fn set((namespace, queue): &Names, limit: &QueueLimit, usage: &PermitUsage) {
    let labels = [("namespace", namespace.clone()), ("taskqueue", queue.clone())];
    gauge!("mainstay_task_queue_running", &labels).set(usage.in_use);
    gauge!("mainstay_task_queue_running_limit", &labels).set(limit.running_max);
    gauge!("mainstay_task_queue_full_keys", &labels).set(usage.full_keys);
    gauge!("mainstay_task_queue_paused", &labels).set(u8::from(limit.is_paused));
}
