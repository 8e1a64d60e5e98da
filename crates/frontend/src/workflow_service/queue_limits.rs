//! The concurrency limit of a task queue. It is part of its namespace's record, which every shard has.
//!
//! UpdateTaskQueueConfig and AdminService's SetTaskQueueLimits change the same limit. Only the latter can also pause a
//! queue, and limit its fairness keys.

use mainstay_api::record::{NamespaceRecord, QueueLimit};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::{
    ConcurrencyLimit, ConcurrencyLimitConfig, ConfigMetadata,
};
use mainstay_api::temporal::workflowservice::v1::UpdateTaskQueueConfigRequest;
use mainstay_base::Timestamp;
use mainstay_base::limits::{ID_LENGTH_MAX, LIMITED_QUEUES_MAX, PERMITS_MAX};
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::Frontend;
use crate::status::{CallResult, invalid};
use crate::validate::{self, task_queue};

/// A validated `update_queue_concurrency_limit`.
pub(super) struct ConcurrencyChange {
    task_queue: String,
    /// 0 removes the limit.
    running_max: u32,
    reason: String,
    identity: String,
    changed_ns: i64,
}

impl ConcurrencyChange {
    /// The queue's limits after the change. Its pause and the limit of its fairness keys stay.
    fn applied_to(&self, earlier: QueueLimit) -> QueueLimit {
        // The removal of a limit that is not set must not replace the reason of a pause.
        if self.running_max == 0 && earlier.running_max == 0 {
            return earlier;
        }

        QueueLimit {
            running_max: self.running_max,
            reason: self.reason.clone(),
            identity: self.identity.clone(),
            changed_ns: self.changed_ns,
            ..earlier
        }
    }
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Takes the update of the concurrency limit out of a request, and validates it. `None` if it has none, or removes
    /// the limit of a type of queue that cannot have one.
    pub(super) async fn take_concurrency_change(
        &self,
        namespace: &NamespaceRecord,
        request: &mut UpdateTaskQueueConfigRequest,
    ) -> CallResult<Option<ConcurrencyChange>> {
        let Some(update) = request.update_queue_concurrency_limit.take() else {
            return Ok(None);
        };
        if request.task_queue_type() != TaskQueueType::Activity {
            return match update.concurrency_limit {
                Some(_) => Err(invalid(
                    "update_queue_concurrency_limit is supported only for activity task queues",
                )),
                None => Ok(None),
            };
        }

        task_queue::target_name(&request.task_queue)?;
        validate::at_most(
            "update_queue_concurrency_limit.reason",
            update.reason.len(),
            "bytes",
            ID_LENGTH_MAX,
        )?;
        let change = ConcurrencyChange {
            task_queue: request.task_queue.clone(),
            running_max: update.concurrency_limit.map_or(Ok(0), running_max)?,
            reason: update.reason,
            identity: request.identity.clone(),
            changed_ns: R::wall_clock().as_nanos(),
        };
        self.require_activity_controls("update_queue_concurrency_limit")?;

        // A stale record could look as if the change had been made already.
        self.service.catch_up_on_namespaces().await?;
        // This is a trial on a copy, so that a request which the namespace has no room for changes no rate limit either.
        let mut trial = NamespaceRecord::clone(&*self.namespace(&namespace.name)?);
        change_record(&mut trial, &change.task_queue, |earlier| {
            change.applied_to(earlier)
        })?;
        Ok(Some(change))
    }

    /// Stores a change of a concurrency limit, and returns the namespace as it is then.
    pub(super) async fn change_concurrency(
        &self,
        namespace: &NamespaceRecord,
        change: &ConcurrencyChange,
    ) -> CallResult<Namespace> {
        self.change_queue_limits(namespace, &change.task_queue, |earlier| {
            change.applied_to(earlier)
        })
        .await
    }

    /// Replaces a task queue's limits by what `change` makes of them. Succeeds only once every shard has the new setting.
    pub(crate) async fn change_queue_limits(
        &self,
        namespace: &NamespaceRecord,
        task_queue: &str,
        change: impl Fn(QueueLimit) -> QueueLimit + Sync,
    ) -> CallResult<Namespace> {
        let stored = self
            .change_read_namespace(namespace, |record| {
                change_record(record, task_queue, &change)
            })
            .await?;

        self.service
            .put_namespace_into_shards(stored.clone())
            .await
            .map_err(|error| {
                Error::Unavailable(format!(
                    "the setting is stored, but a shard has not confirmed it; try again: {error}"
                ))
            })?;
        Ok(stored)
    }
}

/// Checks the range of a limit.
fn running_max(limit: ConcurrencyLimit) -> CallResult<u32> {
    let tasks = limit.concurrent_tasks;
    if !(1..=PERMITS_MAX as i32).contains(&tasks) {
        return Err(invalid(format!(
            "concurrent_tasks is {tasks}, and must be 1 to {PERMITS_MAX}; to stop the queue pause it, and to remove its \
             limit leave concurrency_limit out"
        )));
    }
    Ok(tasks.unsigned_abs())
}

/// Changes a queue's limits in its namespace's record. Fails if the namespace would then have too many limited or paused queues.
fn change_record(
    namespace: &mut NamespaceRecord,
    task_queue: &str,
    change: impl Fn(QueueLimit) -> QueueLimit,
) -> CallResult<()> {
    let earlier = namespace.queue_limits.remove(task_queue);
    let limit = change(earlier.unwrap_or_default());

    // A queue that is neither paused nor limited has no entry.
    let has_limit = limit.running_max > 0 || limit.running_per_key_max > 0;
    if limit.is_paused || has_limit {
        namespace.queue_limits.insert(task_queue.into(), limit);
    }

    validate::at_most(
        "the namespace",
        namespace.queue_limits.len(),
        "limited or paused task queues",
        LIMITED_QUEUES_MAX,
    )
}

/// The concurrency limit of a task queue as its configuration shows it, whichever call has set it.
pub(super) fn shown(
    namespace: &NamespaceRecord,
    task_queue: &str,
    kind: TaskQueueType,
) -> Option<ConcurrencyLimitConfig> {
    let limit = namespace.queue_limits.get(task_queue)?;
    if kind != TaskQueueType::Activity || limit.running_max == 0 {
        return None;
    }

    let (seconds, nanos) = Timestamp::from_nanos(limit.changed_ns).to_parts();
    Some(ConcurrencyLimitConfig {
        concurrency_limit: Some(ConcurrencyLimit {
            concurrent_tasks: limit.running_max as i32,
        }),
        metadata: Some(ConfigMetadata {
            reason: limit.reason.clone(),
            update_identity: limit.identity.clone(),
            update_time: Some(prost_types::Timestamp { seconds, nanos }),
        }),
    })
}
