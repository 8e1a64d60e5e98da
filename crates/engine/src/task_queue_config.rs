//! The configuration of a task queue: the rate limits and fairness weights that operators set.
//!
//! It is stored in the metadata group, one row for each queue name and type, and matching enforces it.

use mainstay_api::log::{Reply, reply};
use mainstay_api::temporal::taskqueue::v1::{ConfigMetadata, RateLimitConfig, TaskQueueConfig};
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use mainstay_api::temporal::workflowservice::v1::{
    UpdateTaskQueueConfigRequest, UpdateTaskQueueConfigResponse,
};

use crate::state::convert::time;
use crate::state::store::{Row, Table};
use crate::state::transaction::Transaction;
use crate::{ApplyResult, Error, reply_of};

/// The most fairness keys whose weight one queue may override.
const WEIGHTS_MAX: usize = 1_000;

/// The id of a queue's row: its type, then its name.
pub fn row_id(task_queue_type: i32, name: &str) -> Vec<u8> {
    let mut id = vec![task_queue_type as u8];
    id.extend_from_slice(name.as_bytes());
    id
}

/// The inverse of [`row_id`]: a queue's type and name. Returns `None` for an empty id.
pub fn of_row_id(id: &[u8]) -> Option<(i32, String)> {
    let (kind, name) = id.split_first()?;
    Some((i32::from(*kind), String::from_utf8_lossy(name).into_owned()))
}

/// Handles UpdateTaskQueueConfig. The reply has the whole configuration after the change.
pub(crate) fn update(
    tx: &mut Transaction<'_>,
    request: &UpdateTaskQueueConfigRequest,
) -> ApplyResult<Reply> {
    let row = Row {
        table: Table::TaskQueueConfig,
        run: None,
        id: row_id(request.task_queue_type, &request.task_queue),
    };
    let stored: Option<TaskQueueConfig> = tx.get(&row)?;
    let has_row = stored.is_some();
    let mut config = stored.unwrap_or_default();

    let rate_limit_config = |update: &RateLimitUpdate| RateLimitConfig {
        rate_limit: update.rate_limit,
        metadata: Some(ConfigMetadata {
            reason: update.reason.clone(),
            update_identity: request.identity.clone(),
            update_time: time(tx.now()),
        }),
    };
    if let Some(update) = &request.update_queue_rate_limit {
        config.queue_rate_limit = Some(rate_limit_config(update));
    }
    if let Some(update) = &request.update_fairness_key_rate_limit_default {
        config.fairness_keys_rate_limit_default = Some(rate_limit_config(update));
    }

    let weights = &mut config.fairness_weight_overrides;
    weights.extend(request.set_fairness_weight_overrides.clone());
    for key in &request.unset_fairness_weight_overrides {
        weights.remove(key);
    }
    if weights.len() > WEIGHTS_MAX {
        let text = format!("fairness weight overrides count exceeds limit of {WEIGHTS_MAX}");
        return Err(Error::invalid(text).into());
    }

    // A request that sets nothing creates no row.
    if has_row || config != TaskQueueConfig::default() {
        tx.put(row, &config);
    }

    let response = UpdateTaskQueueConfigResponse {
        config: Some(config),
    };
    Ok(reply_of(reply::Reply::TaskQueueConfig(response)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_id_tells_queue_and_type() {
        assert_eq!(of_row_id(&row_id(2, "tq")), Some((2, "tq".to_string())));
        assert_eq!(of_row_id(&row_id(0, "")), Some((0, String::new())));
        assert_eq!(of_row_id(&[]), None);
    }
}
