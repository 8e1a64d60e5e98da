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
use mainstay_base::limits::PERMITS_MAX;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::Admin;
use crate::status::{CallResult, invalid, not_found};
use crate::validate::{self, task_queue};

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Returns the limits of one task queue, and its current usage.
    pub(super) async fn get_task_queue_limits(
        &self,
        _: &Caller,
        r: GetTaskQueueLimitsRequest,
    ) -> CallResult<TaskQueueLimits> {
        let namespace = self.current_namespace(&r.namespace).await?;
        task_queue::target_name(&r.task_queue)?;
        self.with_usage(namespace, &r.task_queue).await
    }

    /// Lists the limits of a namespace's limited or paused task queues, without their usage.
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

    /// Changes a task queue's limits, or pauses or resumes it. Succeeds only once every shard has
    /// the new setting.
    pub(super) async fn set_task_queue_limits(
        &self,
        _: &Caller,
        r: SetTaskQueueLimitsRequest,
    ) -> CallResult<TaskQueueLimits> {
        let namespace = self.current_namespace(&r.namespace).await?;
        check(&r)?;
        self.0
            .require_activity_controls("a limit or pause of a task queue")?;

        // A mistyped name would otherwise report success, and leave the intended queue unlimited.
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
            .change_queue_limits(&namespace, &r.task_queue, |earlier| {
                changed(&earlier, &r, now)
            })
            .await?;

        // The change has taken effect, so the call succeeds even if the usage cannot be read now.
        Ok(self
            .with_usage(stored.clone(), &r.task_queue)
            .await
            .unwrap_or_else(|_| settings(&stored, &r.task_queue)))
    }

    /// Looks up a namespace after this node has caught up on changes of namespaces.
    async fn current_namespace(&self, name: &str) -> CallResult<Namespace> {
        self.0.service.catch_up_on_namespaces().await?;
        self.0.namespace(name)
    }

    /// Describes the task queue of one type, with its statistics.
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

    /// Whether a task queue has a poller or a backlog, for activity tasks or for workflow tasks.
    async fn is_in_use(&self, namespace: &Namespace, name: &str) -> CallResult<bool> {
        for kind in [TaskQueueType::Activity, TaskQueueType::Workflow] {
            let described = self.describe_queue(namespace, name, kind).await?;
            let has_backlog = described
                .stats
                .is_some_and(|stats| stats.approximate_backlog_count > 0);
            if !described.pollers.is_empty() || has_backlog {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// A task queue's limits, with the number of waiting activity tasks and, if a limit is set, the
    /// number of running ones.
    async fn with_usage(&self, namespace: Namespace, name: &str) -> CallResult<TaskQueueLimits> {
        let mut limits = settings(&namespace, name);

        let stats = self
            .describe_queue(&namespace, name, TaskQueueType::Activity)
            .await?
            .stats
            .unwrap_or_default();
        limits.waiting = i32::try_from(stats.approximate_backlog_count).unwrap_or(i32::MAX);

        let has_limit = limits.max_running.is_some() || limits.max_running_per_key.is_some();
        if has_limit {
            let usage = self.0.service.permit_usage(namespace, name.into()).await?;
            limits.running = usage.is_counted.then_some(usage.in_use as i32);
            limits.full_keys = usage.full_keys as i32;
        }

        Ok(limits)
    }
}

/// Checks that a request is well formed, and that it changes something.
fn check(r: &SetTaskQueueLimitsRequest) -> CallResult<()> {
    task_queue::target_name(&r.task_queue)?;
    validate::length("Reason", &r.reason)?;
    validate::length("Identity", &r.identity)?;

    for (field, value) in [
        ("max_running", r.max_running),
        ("max_running_per_key", r.max_running_per_key),
    ] {
        if let Some(wrong) = value
            && !(1..=PERMITS_MAX as i32).contains(&wrong)
        {
            return Err(invalid(format!(
                "{field} is {wrong}, and must be 1 to {PERMITS_MAX}; to stop the queue pause it, and to remove its limits clear them"
            )));
        }
    }

    let sets_limit = r.max_running.is_some() || r.max_running_per_key.is_some();
    if !r.clear && r.paused.is_none() && !sets_limit {
        return Err(invalid(
            "nothing to change: set max_running, max_running_per_key, clear or paused",
        ));
    }
    Ok(())
}

/// A task queue's limits after a request.
fn changed(earlier: &QueueLimit, r: &SetTaskQueueLimitsRequest, now: Timestamp) -> QueueLimit {
    // Zero means no limit. A limit that the request omits stays, unless the request clears it.
    let new_limit = |requested: Option<i32>, earlier: u32| match requested {
        Some(requested) => requested.unsigned_abs(),
        None if r.clear => 0,
        None => earlier,
    };
    QueueLimit {
        running_max: new_limit(r.max_running, earlier.running_max),
        running_per_key_max: new_limit(r.max_running_per_key, earlier.running_per_key_max),
        is_paused: r.paused.unwrap_or(earlier.is_paused),
        reason: r.reason.clone(),
        identity: r.identity.clone(),
        changed_ns: now.as_nanos(),
    }
}

/// A task queue's stored limits in the form of the API, without usage.
fn settings(namespace: &NamespaceRecord, name: &str) -> TaskQueueLimits {
    let Some(limit) = namespace.queue_limits.get(name).cloned() else {
        return TaskQueueLimits {
            task_queue: name.into(),
            ..TaskQueueLimits::default()
        };
    };

    let (seconds, nanos) = Timestamp::from_nanos(limit.changed_ns).to_parts();
    let unless_zero = |limit: u32| (limit > 0).then_some(limit as i32);
    TaskQueueLimits {
        task_queue: name.into(),
        max_running: unless_zero(limit.running_max),
        max_running_per_key: unless_zero(limit.running_per_key_max),
        paused: limit.is_paused,
        reason: limit.reason,
        identity: limit.identity,
        update_time: Some(prost_types::Timestamp { seconds, nanos }),
        ..TaskQueueLimits::default()
    }
}
