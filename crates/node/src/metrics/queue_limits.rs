//! Gauges of the limited and paused task queues that this node owns.

use std::collections::BTreeSet;
use std::sync::Mutex;

use mainstay_api::peer::PermitUsage;
use mainstay_api::record::QueueLimit;
use metrics::gauge;

use crate::lock;

use super::cached::OTHER;

/// The names of a namespace and of a task queue.
type Names = (String, String);

/// So many queues get labels of their own. Later ones add up in [`OTHER`].
const QUEUES_MAX: usize = 2_000;

/// The queues that were ever reported. A series cannot be removed, so it is set to 0 when its queue is gone.
#[derive(Default)]
pub(crate) struct QueueLimits(Mutex<BTreeSet<Names>>);

impl QueueLimits {
    /// Sets the gauges of these queues, and resets those of queues that were reported earlier and are missing now.
    pub(crate) fn report(&self, queues: &[(Names, QueueLimit, PermitUsage)]) {
        let current: BTreeSet<Names> = queues.iter().map(|(names, ..)| names.clone()).collect();
        let mut reported = lock(&self.0);
        for gone in reported.difference(&current) {
            set(gone, &QueueLimit::default(), &PermitUsage::default());
        }

        // Only `QUEUES_MAX` queues get labels of their own. All others add up in one shared series.
        let mut other_limit = QueueLimit::default();
        let mut other_usage = PermitUsage::default();
        for (names, limit, usage) in queues {
            let has_own_labels = reported.len() < QUEUES_MAX || reported.contains(names);
            if has_own_labels {
                reported.insert(names.clone());
                set(names, limit, usage);
            } else {
                other_limit.running_max = other_limit.running_max.saturating_add(limit.running_max);
                other_limit.is_paused |= limit.is_paused;
                other_usage.in_use += usage.in_use;
                other_usage.full_keys += usage.full_keys;
            }
        }

        if reported.len() == QUEUES_MAX {
            set(&(OTHER.into(), OTHER.into()), &other_limit, &other_usage);
        }
    }
}

fn set((namespace, queue): &Names, limit: &QueueLimit, usage: &PermitUsage) {
    let labels = [
        ("namespace", namespace.clone()),
        ("taskqueue", queue.clone()),
    ];
    gauge!("mainstay_task_queue_running", &labels).set(usage.in_use);
    gauge!("mainstay_task_queue_running_limit", &labels).set(limit.running_max);
    gauge!("mainstay_task_queue_full_keys", &labels).set(usage.full_keys);
    gauge!("mainstay_task_queue_paused", &labels).set(u8::from(limit.is_paused));
}
