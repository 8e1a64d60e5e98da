//! Task queues: their fence, their configuration, and who still polls them. No API lists them, so they are found in open runs.

use std::collections::BTreeSet;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::{
    RateLimit, RateLimitConfig, TaskQueue, TaskQueueConfig,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use mainstay_api::time::time_ns;
use mainstay_base::limits::{ID_LENGTH_MAX, MIGRATION_SIZE_MAX};
use mainstay_base::sync::lock;
use prost::Message;
use tonic::Code;

use crate::server::{Server, call, for_each, unless};
use crate::{Migration, Result};

/// The reason of a fence is this, the rate before or "none", a colon, and the reason before.
const FENCE: &str = "fenced by mainstay migrate; the limit was ";
const QUEUES_MAX: usize = 1_000;

/// A limit as it was before the fence, and whether there is a fence.
fn unfenced(config: Option<RateLimitConfig>) -> (RateLimitUpdate, bool) {
    let RateLimitConfig {
        rate_limit,
        metadata,
    } = config.unwrap_or_default();
    let reason = metadata.unwrap_or_default().reason;
    let Some((rate, before)) = reason
        .strip_prefix(FENCE)
        .and_then(|rest| rest.split_once(':'))
    else {
        return (RateLimitUpdate { rate_limit, reason }, false);
    };
    let rate_limit = rate.parse().ok().map(|requests_per_second| RateLimit {
        requests_per_second,
    });
    (
        RateLimitUpdate {
            rate_limit,
            reason: before.into(),
        },
        true,
    )
}

impl Server {
    async fn describe_queue(
        &self,
        name: &str,
        kind: TaskQueueType,
    ) -> Result<api::DescribeTaskQueueResponse> {
        let task_queue = Some(TaskQueue {
            name: name.into(),
            ..TaskQueue::default()
        });
        call!(
            self,
            api::DescribeTaskQueueRequest {
                task_queue,
                task_queue_type: kind as i32,
                report_config: true
            }
        )
        .await
    }

    async fn queue_config(&self, name: &str, kind: TaskQueueType) -> Result<TaskQueueConfig> {
        Ok(self
            .describe_queue(name, kind)
            .await?
            .config
            .unwrap_or_default())
    }

    async fn limit_activities(&self, task_queue: String, limit: RateLimitUpdate) -> Result<()> {
        let (identity, task_queue_type) = (IDENTITY.into(), TaskQueueType::Activity as i32);
        call!(
            self,
            api::UpdateTaskQueueConfigRequest {
                identity,
                task_queue,
                task_queue_type,
                update_queue_rate_limit: Some(limit)
            }
        )
        .await
        .map(drop)
    }
}

impl Migration {
    pub(crate) async fn note_queues(&self, mut names: BTreeSet<String>) -> Result<()> {
        names.retain(|name| {
            !name.is_empty() && lock(&self.record).task_queues.binary_search(name).is_err()
        });
        if names.is_empty() {
            return Ok(());
        }
        self.update(&|record| {
            for name in &names {
                let Err(at) = record.task_queues.binary_search(name) else {
                    continue;
                };
                // The rest of the record is for skipped workflows.
                if record.task_queues.len() < QUEUES_MAX
                    && record.encoded_len() + name.len() <= MIGRATION_SIZE_MAX / 2
                {
                    record.task_queues.insert(at, name.clone());
                } else {
                    let problem = format!(
                        "only its first {} task queues are fenced, and have their limits copied",
                        record.task_queues.len()
                    );
                    self.warn(
                        "namespace",
                        &self.options.source,
                        &problem,
                        "revoke the workers' access to the source",
                    );
                }
            }
        })
        .await
    }

    async fn for_each_queue<'a>(
        &'a self,
        work: &(dyn Fn(String) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<()> {
        let names = lock(&self.record).task_queues.clone();
        for_each(stream::iter(names).map(Ok).boxed(), work).await
    }

    pub(crate) async fn fence_queues(&self) -> Result<()> {
        self.for_each_queue(&|name| self.fence_queue(name).boxed())
            .await
    }

    async fn fence_queue(&self, name: String) -> Result<()> {
        let (before, false) = unfenced(
            self.source
                .queue_config(&name, TaskQueueType::Activity)
                .await?
                .queue_rate_limit,
        ) else {
            return Ok(());
        };
        let rate = before
            .rate_limit
            .map_or("none".into(), |it| it.requests_per_second.to_string());
        let mut reason = format!("{FENCE}{rate}:{}", before.reason);
        reason.truncate(reason.floor_char_boundary(ID_LENGTH_MAX));
        let fence = RateLimitUpdate {
            rate_limit: Some(RateLimit {
                requests_per_second: 0.0,
            }),
            reason,
        };
        if unless(
            self.source.limit_activities(name, fence).await,
            &[Code::Unimplemented],
        )?
        .is_none()
        {
            let problem = "the source cannot limit task queues, so activities are not fenced";
            self.warn(
                "namespace",
                &self.options.source,
                problem,
                "revoke the workers' access to the source",
            );
        }
        Ok(())
    }

    pub(crate) async fn unfence_queues(&self) -> Result<()> {
        let lift = |name: String| async move {
            match unfenced(
                self.source
                    .queue_config(&name, TaskQueueType::Activity)
                    .await?
                    .queue_rate_limit,
            ) {
                (before, true) => self.source.limit_activities(name, before).await,
                (_, false) => Ok(()),
            }
        };
        self.for_each_queue(&|name| lift(name).boxed()).await
    }

    pub(crate) async fn copy_queue_configs(&self) -> Result<()> {
        if self.options.is_dry_run {
            return Ok(());
        }
        for kind in [
            TaskQueueType::Activity,
            TaskQueueType::Workflow,
            TaskQueueType::Nexus,
        ] {
            self.for_each_queue(&|name| self.copy_queue_config(name, kind).boxed())
                .await?;
        }
        Ok(())
    }

    async fn copy_queue_config(&self, name: String, kind: TaskQueueType) -> Result<()> {
        let (wanted, stored) = (
            self.source.queue_config(&name, kind).await?,
            self.target.queue_config(&name, kind).await?,
        );
        let change = |wanted, stored| {
            Some(unfenced(wanted).0).filter(|it| it.rate_limit != unfenced(stored).0.rate_limit)
        };
        let of_queue = change(wanted.queue_rate_limit, stored.queue_rate_limit);
        let of_keys = change(
            wanted.fairness_keys_rate_limit_default,
            stored.fairness_keys_rate_limit_default,
        );
        let (weights, old_weights) = (
            wanted.fairness_weight_overrides,
            stored.fairness_weight_overrides,
        );
        if of_queue.is_none() && of_keys.is_none() && weights == old_weights {
            return Ok(());
        }
        let request = api::UpdateTaskQueueConfigRequest {
            namespace: self.target.namespace.clone(),
            identity: IDENTITY.into(),
            task_queue: name.clone(),
            task_queue_type: kind as i32,
            update_queue_rate_limit: of_queue,
            update_fairness_key_rate_limit_default: of_keys,
            unset_fairness_weight_overrides: old_weights
                .into_keys()
                .filter(|key| !weights.contains_key(key))
                .collect(),
            set_fairness_weight_overrides: weights,
        };
        self.block_if_refused("task queue", &name, self.target.call(&request).await)
    }

    /// Warns of the workers that have polled the source since the target was opened.
    ///
    /// # Errors
    /// If a call fails.
    pub async fn name_pollers(&self) -> Result<()> {
        let opened_ns = lock(&self.record).opened_ns;
        let look = |name: String| async move {
            for kind in [TaskQueueType::Workflow, TaskQueueType::Activity] {
                for poller in self.source.describe_queue(&name, kind).await?.pollers {
                    if time_ns(poller.last_access_time.as_ref()) > opened_ns {
                        let problem = format!(
                            "it has polled task queue {name:?} of the source since the cutover"
                        );
                        self.warn(
                            "worker",
                            &poller.identity,
                            &problem,
                            "stop it: it gets workflow tasks, with their local and eager activities",
                        );
                    }
                }
            }
            Ok(())
        };
        self.for_each_queue(&|name| look(name).boxed()).await
    }
}
