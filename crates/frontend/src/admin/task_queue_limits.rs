//! Concurrency limits and pauses of task queues. They are part of their namespace's record, which every shard has.

use mainstay_access::Caller;
use mainstay_api::admin::{
    GetTaskQueueLimitsRequest, ListTaskQueueLimitsRequest, ListTaskQueueLimitsResponse,
    SetTaskQueueLimitsRequest, TaskQueueLimits,
};
use mainstay_api::record::{NamespaceRecord, QueueLimit};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeTaskQueueRequest, DescribeTaskQueueResponse,
};
use mainstay_base::Timestamp;
use mainstay_base::limits::{LIMITED_QUEUES_MAX, PERMITS_MAX};
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::Admin;
use crate::status::{CallResult, invalid, not_found};
use crate::validate::{self, task_queue};

impl<R: Runtime, S: Service> Admin<R, S> {
    pub(super) async fn get_task_queue_limits(
        &self,
        _: &Caller,
        r: GetTaskQueueLimitsRequest,
    ) -> CallResult<TaskQueueLimits> {
        let namespace = self.current_namespace(&r.namespace).await?;
        task_queue::target_name(&r.task_queue)?;
        self.with_usage(namespace, &r.task_queue).await
    }

    pub(super) async fn list_task_queue_limits(
        &self,
        _: &Caller,
        r: ListTaskQueueLimitsRequest,
    ) -> CallResult<ListTaskQueueLimitsResponse> {
        let namespace = self.current_namespace(&r.namespace).await?;
        let task_queues = namespace
            .queue_limits
            .keys()
            .map(|name| settings(&namespace, name))
            .collect();
        Ok(ListTaskQueueLimitsResponse { task_queues })
    }

    pub(super) async fn set_task_queue_limits(
        &self,
        _: &Caller,
        r: SetTaskQueueLimitsRequest,
    ) -> CallResult<TaskQueueLimits> {
        let namespace = self.current_namespace(&r.namespace).await?;
        check(&r)?;
        self.0
            .require_activity_controls("a limit or pause of a task queue")?;
        if !r.allow_unknown
            && !namespace.queue_limits.contains_key(&r.task_queue)
            && !self.is_in_use(&namespace, &r.task_queue).await?
        {
            return Err(not_found(format!(
                "task queue {:?} is not known in namespace {}: it has no worker and no task. Check the name, or pass allow_unknown",
                r.task_queue, namespace.name
            )));
        }
        let now = R::wall_clock();
        let stored = self
            .0
            .change_read_namespace(&namespace, |record| change(record, &r, now))
            .await?;
        self.0
            .service
            .put_namespace_into_shards(stored.clone())
            .await
            .map_err(|error| {
                Error::Unavailable(format!(
                    "the setting is stored, but a shard has not confirmed it; try again: {error}"
                ))
            })?;
        // The change is made, also if the queue's owner cannot be asked just now.
        Ok(self
            .with_usage(stored.clone(), &r.task_queue)
            .await
            .unwrap_or_else(|_| settings(&stored, &r.task_queue)))
    }

    async fn current_namespace(&self, name: &str) -> CallResult<Namespace> {
        self.0.service.catch_up_on_namespaces().await?;
        self.0.namespace(name)
    }

    async fn describe_queue(
        &self,
        namespace: &Namespace,
        name: &str,
        kind: TaskQueueType,
    ) -> CallResult<DescribeTaskQueueResponse> {
        let request = DescribeTaskQueueRequest {
            task_queue: Some(TaskQueue {
                name: name.into(),
                ..TaskQueue::default()
            }),
            task_queue_type: kind as i32,
            report_stats: true,
            ..DescribeTaskQueueRequest::default()
        };
        Ok(self
            .0
            .service
            .describe_task_queue(namespace.clone(), request)
            .await?)
    }

    async fn is_in_use(&self, namespace: &Namespace, name: &str) -> CallResult<bool> {
        for kind in [TaskQueueType::Activity, TaskQueueType::Workflow] {
            let described = self.describe_queue(namespace, name, kind).await?;
            if !described.pollers.is_empty()
                || described
                    .stats
                    .is_some_and(|stats| stats.approximate_backlog_count > 0)
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    async fn with_usage(&self, namespace: Namespace, name: &str) -> CallResult<TaskQueueLimits> {
        let mut limits = settings(&namespace, name);
        let stats = self
            .describe_queue(&namespace, name, TaskQueueType::Activity)
            .await?
            .stats
            .unwrap_or_default();
        limits.waiting = i32::try_from(stats.approximate_backlog_count).unwrap_or(i32::MAX);
        if limits.max_running.or(limits.max_running_per_key).is_some() {
            let usage = self.0.service.permit_usage(namespace, name.into()).await?;
            (limits.running, limits.full_keys) = (
                usage.is_counted.then_some(usage.in_use as i32),
                usage.full_keys as i32,
            );
        }
        Ok(limits)
    }
}

fn check(r: &SetTaskQueueLimitsRequest) -> CallResult<()> {
    task_queue::target_name(&r.task_queue)?;
    validate::length("Reason", &r.reason)?;
    validate::length("Identity", &r.identity)?;
    for (field, value) in [
        ("max_running", r.max_running),
        ("max_running_per_key", r.max_running_per_key),
    ] {
        if let Some(wrong) = value.filter(|most| !(1..=PERMITS_MAX as i32).contains(most)) {
            return Err(invalid(format!(
                "{field} is {wrong}, and must be 1 to {PERMITS_MAX}; to stop the queue pause it, and to remove its limits clear them"
            )));
        }
    }
    if !r.clear && r.paused.is_none() && r.max_running.or(r.max_running_per_key).is_none() {
        return Err(invalid(
            "nothing to change: set max_running, max_running_per_key, clear or paused",
        ));
    }
    Ok(())
}

fn change(
    namespace: &mut NamespaceRecord,
    r: &SetTaskQueueLimitsRequest,
    now: Timestamp,
) -> CallResult<()> {
    let earlier = namespace
        .queue_limits
        .remove(&r.task_queue)
        .unwrap_or_default();
    let most = |given: Option<i32>, earlier| {
        given.map_or(if r.clear { 0 } else { earlier }, i32::unsigned_abs)
    };
    let limit = QueueLimit {
        running_max: most(r.max_running, earlier.running_max),
        running_per_key_max: most(r.max_running_per_key, earlier.running_per_key_max),
        is_paused: r.paused.unwrap_or(earlier.is_paused),
        reason: r.reason.clone(),
        identity: r.identity.clone(),
        changed_ns: now.as_nanos(),
    };
    if limit.is_paused || limit.running_max.max(limit.running_per_key_max) > 0 {
        namespace.queue_limits.insert(r.task_queue.clone(), limit);
    }
    validate::at_most(
        "the namespace",
        namespace.queue_limits.len(),
        "limited or paused task queues",
        LIMITED_QUEUES_MAX,
    )
}

fn settings(namespace: &NamespaceRecord, name: &str) -> TaskQueueLimits {
    let Some(limit) = namespace.queue_limits.get(name).cloned() else {
        return TaskQueueLimits {
            task_queue: name.into(),
            ..TaskQueueLimits::default()
        };
    };
    let (seconds, nanos) = Timestamp::from_nanos(limit.changed_ns).to_parts();
    let set = |most: u32| (most > 0).then_some(most as i32);
    TaskQueueLimits {
        task_queue: name.into(),
        max_running: set(limit.running_max),
        max_running_per_key: set(limit.running_per_key_max),
        paused: limit.is_paused,
        reason: limit.reason,
        identity: limit.identity,
        update_time: Some(prost_types::Timestamp { seconds, nanos }),
        ..TaskQueueLimits::default()
    }
}
