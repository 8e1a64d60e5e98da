//! Sets the concurrency limit by Temporal's UpdateTaskQueueConfig. The tenant's oracles then hold the queue to it.

use mainstay_api::admin::SetTaskQueueLimitsRequest;
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::ConcurrencyLimit;
use mainstay_api::temporal::workflowservice::v1::UpdateTaskQueueConfigRequest;
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::ConcurrencyLimitUpdate;

use super::{NAMESPACE, QUEUE, change};
use crate::client::namespace::{Namespace, succeed};
use crate::violation::{Invariant, ensure};

pub(super) async fn set_limits(namespace: &Namespace, max_running: i32, per_key: Option<i32>) {
    // Temporal's API has no limit for each fairness key. It is set first, since the update must leave it as it is.
    if per_key.is_some() {
        let limits = SetTaskQueueLimitsRequest {
            max_running_per_key: per_key,
            ..change()
        };
        succeed!(namespace, admin.set_task_queue_limits, limits);
    }

    let limit = Some(ConcurrencyLimit {
        concurrent_tasks: max_running,
    });
    let update = UpdateTaskQueueConfigRequest {
        namespace: NAMESPACE.into(),
        task_queue: QUEUE.into(),
        task_queue_type: TaskQueueType::Activity as i32,
        update_queue_concurrency_limit: Some(ConcurrencyLimitUpdate {
            concurrency_limit: limit,
            reason: String::new(),
        }),
        ..Default::default()
    };
    let response = succeed!(namespace, stub.update_task_queue_config, update);

    let shown = response.config.unwrap_or_default().queue_concurrency_limit;
    let is_shown = shown.as_ref().and_then(|shown| shown.concurrency_limit) == limit;
    ensure(is_shown, Invariant::ConcurrencyLimitsHold, || {
        format!("the limit was set to {max_running}, and the configuration has {shown:?}")
    });
}
