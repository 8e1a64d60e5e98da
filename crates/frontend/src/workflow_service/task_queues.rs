//! Task queues: describe, list partitions, configure.

use mainstay_api::temporal::enums::v1::{DescribeTaskQueueMode, TaskQueueKind, TaskQueueType};
use mainstay_api::temporal::taskqueue::v1::{
    TaskQueue, TaskQueueConfig, TaskQueuePartitionMetadata,
};
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeTaskQueueRequest, DescribeTaskQueueResponse, ListTaskQueuePartitionsRequest,
    ListTaskQueuePartitionsResponse, UpdateTaskQueueConfigRequest, UpdateTaskQueueConfigResponse,
};
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::{Call, Frontend, queue_limits};
use crate::status::{CallResult, invalid};
use crate::validate::{self, priority, task_queue};

/// How many partitions Temporal names for a queue; tools poll or describe each of them.
const PARTITIONS: u32 = 4;
/// The longest reason for the change of a rate limit, in bytes.
const REASON_MAX: usize = 1_000;

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// Validates the request for its mode, plain or enhanced, and has the node describe the task queue.
    #[allow(deprecated)]
    pub(super) async fn describe_task_queue(
        &self,
        call: Call<DescribeTaskQueueRequest>,
    ) -> CallResult<DescribeTaskQueueResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        task_queue::normalise_any(&mut request.task_queue)?;

        let is_enhanced = request.api_mode() == DescribeTaskQueueMode::Enhanced;
        let name = request.task_queue.as_ref().map_or("", |queue| &queue.name);
        // The enhanced form shows only whole queues, and no partitions.
        if is_enhanced {
            task_queue::unreserved(name)?;
        } else if task_queue::is_partition(name)? && request.report_stats {
            return Err(invalid(
                "DescribeTaskQueue stats are only supported for the root partition",
            ));
        }

        let is_sticky = request
            .task_queue
            .as_ref()
            .is_some_and(|queue| queue.kind() == TaskQueueKind::Sticky);
        if is_sticky && is_enhanced {
            let text = "Enhanced DescribeTaskQueue is not valid for a sticky queue, use api_mode=UNSPECIFIED or a normal queue.";
            return Err(invalid(text));
        }

        if request.task_queue_type == TaskQueueType::Unspecified as i32 {
            request.task_queue_type = TaskQueueType::Workflow as i32;
        }

        // The concurrency limit is in the namespace's record, and not in the configuration that the queue's owner has.
        let shows_config = request.report_config && !is_enhanced;
        let limit = queue_limits::shown(&namespace, name, request.task_queue_type())
            .filter(|_| shows_config);

        let mut response = self.service.describe_task_queue(namespace, request).await?;
        if limit.is_some() {
            let config = response.config.get_or_insert_default();
            config.queue_concurrency_limit = limit;
        }
        Ok(response)
    }

    /// Queues have no partitions here. This lists the names that Temporal would give them, all with the queue's owner.
    pub(super) async fn list_task_queue_partitions(
        &self,
        call: Call<ListTaskQueuePartitionsRequest>,
    ) -> CallResult<ListTaskQueuePartitionsResponse> {
        let mut request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        task_queue::normalise(&mut request.task_queue)?;
        let name = request.task_queue.unwrap_or_default().name;

        let key = |part: u32| {
            if part == 0 {
                name.clone()
            } else {
                format!("/_sys/{name}/{part}")
            }
        };
        let partitions = |kind| -> Vec<TaskQueuePartitionMetadata> {
            // The owner is the node that matches the queue's tasks. If none is known, this node's address is shown.
            let owner = self.service.queue_owner(&namespace, &name, kind);
            let owner_host_name = owner.unwrap_or_else(|| self.config.address.clone());
            let partition = |part| TaskQueuePartitionMetadata {
                key: key(part),
                owner_host_name: owner_host_name.clone(),
            };
            (0..PARTITIONS).map(partition).collect()
        };

        Ok(ListTaskQueuePartitionsResponse {
            activity_task_queue_partitions: partitions(TaskQueueType::Activity),
            workflow_task_queue_partitions: partitions(TaskQueueType::Workflow),
        })
    }

    /// Changes a queue's rate limits and fairness weights, and then its concurrency limit. They are stored apart, so a
    /// call that fails with a retryable error may have changed only the former.
    pub(super) async fn update_task_queue_config(
        &self,
        call: Call<UpdateTaskQueueConfigRequest>,
    ) -> CallResult<UpdateTaskQueueConfigResponse> {
        let mut request = call.request;
        let mut namespace = self.namespace(&request.namespace)?;
        check_config(&request)?;
        let concurrency_change = self
            .take_concurrency_change(&namespace, &mut request)
            .await?;
        let name = request.task_queue.clone();
        let kind = request.task_queue_type();

        let old = self.config_for_audit(&namespace, &request).await;
        let mut response = self
            .service
            .configure_task_queue(namespace.clone(), request)
            .await?;
        if let (Some(old), Some(new)) = (&old, &response.config) {
            self.audit_task_queue_change(old, new);
        }

        if let Some(change) = &concurrency_change {
            namespace = self.change_concurrency(&namespace, change).await?;
        }
        let config = response.config.get_or_insert_default();
        config.queue_concurrency_limit = queue_limits::shown(&namespace, &name, kind);
        Ok(response)
    }

    /// The configuration that an update is about to replace, for the update's audit event.
    ///
    /// `None` without an audit log, if the update names no type of task queue, or if the node that owns the queue fails
    /// to describe it. Such a failure is no reason to refuse the update.
    async fn config_for_audit(
        &self,
        namespace: &Namespace,
        update: &UpdateTaskQueueConfigRequest,
    ) -> Option<TaskQueueConfig> {
        if !self.is_audited() || update.task_queue_type() == TaskQueueType::Unspecified {
            return None;
        }

        let request = DescribeTaskQueueRequest {
            task_queue: Some(TaskQueue {
                name: update.task_queue.clone(),
                ..TaskQueue::default()
            }),
            task_queue_type: update.task_queue_type,
            report_config: true,
            ..DescribeTaskQueueRequest::default()
        };
        let described = self
            .service
            .describe_task_queue(namespace.clone(), request)
            .await;
        Some(described.ok()?.config.unwrap_or_default())
    }
}

/// Validates an update of a task queue's rate limits and fairness weights.
fn check_config(request: &UpdateTaskQueueConfigRequest) -> CallResult<()> {
    if request.task_queue_type() == TaskQueueType::Workflow {
        if request.update_queue_rate_limit.is_some() {
            return Err(invalid(
                "Setting rate limit on workflow task queues is not allowed.",
            ));
        }
        // Removing such a limit is allowed, since that is harmless.
        if request
            .update_fairness_key_rate_limit_default
            .as_ref()
            .is_some_and(|update| update.rate_limit.is_some())
        {
            return Err(invalid(
                "Setting fairness key rate limit on workflow task queues is not allowed.",
            ));
        }
    }

    if task_queue::is_partition(&request.task_queue)? {
        let name = &request.task_queue;
        return Err(invalid(format!(
            "task queue family name cannot have prefix /_sys/ {name}"
        )));
    }
    validate::length("TaskQueue", &request.task_queue)?;
    validate::length("Identity", &request.identity)?;

    check_rate(
        "UpdateQueueRateLimit",
        request.update_queue_rate_limit.as_ref(),
    )?;
    check_rate(
        "UpdateFairnessKeyRateLimitDefault",
        request.update_fairness_key_rate_limit_default.as_ref(),
    )?;

    for (key, weight) in &request.set_fairness_weight_overrides {
        priority::fairness_key(key)?;
        if *weight <= 0.0 || weight.is_nan() {
            let text = format!(
                "invalid fairness weight weight for key \"{key}\": must be greater than zero"
            );
            return Err(invalid(text));
        }
        if request.unset_fairness_weight_overrides.contains(key) {
            let text = format!(
                "fairness weight override key \"{key}\" present in both set and unset lists"
            );
            return Err(invalid(text));
        }
    }
    for key in &request.unset_fairness_weight_overrides {
        priority::fairness_key(key)?;
    }
    Ok(())
}

/// Validates the update of one rate limit. `what` is the field's name for the error.
fn check_rate(what: &str, update: Option<&RateLimitUpdate>) -> CallResult<()> {
    let Some(update) = update else { return Ok(()) };

    let rate = update
        .rate_limit
        .as_ref()
        .map_or(0.0, |rate| rate.requests_per_second);
    if rate < 0.0 || rate.is_nan() {
        return Err(invalid(format!(
            "RequestsPerSecond for {what} rate limit must be non-negative."
        )));
    }
    if update.reason.len() > REASON_MAX {
        return Err(invalid(format!(
            "{what}.Reason field too long (max {REASON_MAX} characters)."
        )));
    }
    Ok(())
}
