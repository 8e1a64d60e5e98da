//! Task queues: their pause at the source, their configuration, and the workers that still poll them.
//! No API lists task queues, so they are found in open runs.

use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

use futures_util::future::BoxFuture;
use futures_util::{FutureExt, StreamExt, stream};
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::{
    ConcurrencyLimitConfig, RateLimit, RateLimitConfig, TaskQueue, TaskQueueConfig,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::{
    ConcurrencyLimitUpdate, RateLimitUpdate,
};
use mainstay_api::time::time_ns;
use mainstay_base::limits::{ID_LENGTH_MAX, MIGRATION_SIZE_MAX};
use mainstay_base::sync::lock;
use prost::Message;
use tonic::Code;

use crate::server::{CONCURRENCY, Server, call, for_each, request, unless};
use crate::shared_fields::shared_fields;
use crate::{Migration, Progress, Result};

/// The migration pauses a queue by a rate limit of zero. The reason of that limit is this prefix, the
/// earlier rate or "none", a colon, and the earlier reason.
const PAUSE_PREFIX: &str = "fenced by mainstay migrate; the limit was ";
const QUEUES_MAX: usize = 1_000;

/// A queue's rate limit as the user has set it.
struct UserLimit {
    limit: RateLimitUpdate,
    /// Whether the migration's pause has replaced it.
    is_paused: bool,
}

/// Recovers the user's limit from a queue's configuration, whether or not the migration has paused it. A pause is a
/// rate limit of zero whose reason holds the earlier rate, or "none", and the earlier reason.
fn user_limit(config: Option<RateLimitConfig>) -> UserLimit {
    let RateLimitConfig {
        rate_limit,
        metadata,
    } = config.unwrap_or_default();
    let reason = metadata.unwrap_or_default().reason;
    let Some((rate, before)) = reason
        .strip_prefix(PAUSE_PREFIX)
        .and_then(|rest| rest.split_once(':'))
    else {
        return UserLimit {
            limit: RateLimitUpdate { rate_limit, reason },
            is_paused: false,
        };
    };

    let rate_limit = rate.parse().ok().map(|requests_per_second| RateLimit {
        requests_per_second,
    });
    UserLimit {
        limit: RateLimitUpdate {
            rate_limit,
            reason: before.into(),
        },
        is_paused: true,
    }
}

/// The update that gives the target's queue the concurrency limit of the source's. It removes none: a source that shows
/// no limit may be a release of Mainstay whose limits are copied with the namespace's settings.
fn concurrency_update(
    wanted: Option<ConcurrencyLimitConfig>,
    stored: Option<ConcurrencyLimitConfig>,
) -> Option<ConcurrencyLimitUpdate> {
    let wanted = wanted?;
    let limit = wanted.concurrency_limit?;
    if stored.unwrap_or_default().concurrency_limit == Some(limit) {
        return None;
    }

    Some(ConcurrencyLimitUpdate {
        concurrency_limit: Some(limit),
        reason: wanted.metadata.unwrap_or_default().reason,
    })
}

/// The update that gives a queue with the `stored` configuration the `wanted` one, without a migration's pause. It does not
/// name the queue. `None` if nothing differs.
pub(crate) fn config_update(
    wanted: TaskQueueConfig,
    stored: TaskQueueConfig,
) -> Option<api::UpdateTaskQueueConfigRequest> {
    let update_if_changed = |wanted, stored| {
        let wanted = user_limit(wanted).limit;
        let is_changed = wanted.rate_limit != user_limit(stored).limit.rate_limit;
        is_changed.then_some(wanted)
    };
    let queue_update = update_if_changed(wanted.queue_rate_limit, stored.queue_rate_limit);
    let keys_update = update_if_changed(
        wanted.fairness_keys_rate_limit_default,
        stored.fairness_keys_rate_limit_default,
    );
    let concurrency_update = concurrency_update(
        wanted.queue_concurrency_limit,
        stored.queue_concurrency_limit,
    );
    let weights = wanted.fairness_weight_overrides;
    let old_weights = stored.fairness_weight_overrides;
    let changes_limit =
        queue_update.is_some() || keys_update.is_some() || concurrency_update.is_some();
    if !changes_limit && weights == old_weights {
        return None;
    }

    Some(api::UpdateTaskQueueConfigRequest {
        update_queue_concurrency_limit: concurrency_update,
        update_queue_rate_limit: queue_update,
        update_fairness_key_rate_limit_default: keys_update,
        unset_fairness_weight_overrides: old_weights
            .into_keys()
            .filter(|key| !weights.contains_key(key))
            .collect(),
        set_fairness_weight_overrides: weights,
        ..Default::default()
    })
}

impl Server {
    pub(crate) async fn describe_queue(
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

    pub(crate) async fn queue_config(
        &self,
        name: &str,
        kind: TaskQueueType,
    ) -> Result<TaskQueueConfig> {
        Ok(self
            .describe_queue(name, kind)
            .await?
            .config
            .unwrap_or_default())
    }

    /// Reads the user's rate limit of an activity task queue.
    async fn activity_limit(&self, name: &str) -> Result<UserLimit> {
        let config = self.queue_config(name, TaskQueueType::Activity).await?;
        Ok(user_limit(config.queue_rate_limit))
    }

    /// Sets the rate limit of an activity task queue.
    async fn limit_activities(&self, task_queue: String, limit: RateLimitUpdate) -> Result<()> {
        let request = request!(
            self,
            api::UpdateTaskQueueConfigRequest {
                identity: IDENTITY.into(),
                task_queue,
                task_queue_type: TaskQueueType::Activity as i32,
                update_queue_rate_limit: Some(limit)
            }
        );
        self.call_patiently(&request).await.map(drop)
    }
}

impl Migration {
    /// Adds task queues to the sorted list in the migration's stored record. Only listed queues are fenced, which
    /// pauses their activities at the source. Those for which the record has no room cause a warning.
    pub(crate) async fn note_queues(&self, mut names: BTreeSet<String>) -> Result<()> {
        names.retain(|name| {
            let mut record = lock(&self.record);
            let known = shared_fields(&mut record).task_queues;
            !name.is_empty() && known.binary_search(name).is_err()
        });
        if names.is_empty() {
            return Ok(());
        }

        self.update(&|record| {
            for name in &names {
                let record_bytes = record.encoded_len();
                let known = shared_fields(record).task_queues;
                let Err(at) = known.binary_search(name) else {
                    continue;
                };

                // The other half of the record is for skipped workflows.
                let has_room =
                    known.len() < QUEUES_MAX && record_bytes + name.len() <= MIGRATION_SIZE_MAX / 2;
                if has_room {
                    known.insert(at, name.clone());
                } else {
                    let problem = format!(
                        "only its first {} task queues are fenced, and have their limits copied",
                        known.len()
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

    /// Calls `work` for each task queue in the record, several at a time.
    pub(crate) async fn for_each_queue<'a>(
        &'a self,
        work: &(dyn Fn(String) -> BoxFuture<'a, Result<()>> + Sync),
    ) -> Result<()> {
        let names = shared_fields(&mut lock(&self.record)).task_queues.clone();
        for_each(stream::iter(names).map(Ok).boxed(), work).await
    }

    /// Stops the source from dispatching activities on all known task queues. If that fails for one, it resumes those that
    /// it has paused, so that the source is not left half fenced.
    pub(crate) async fn pause_queues(&self) -> Result<()> {
        if self.predates_queue_configs() {
            self.warn_of_missing_fence();
            return Ok(());
        }

        let total = lock(&self.record).task_queues.len() as u64;
        let started_at = self.host.uptime();
        let done = &AtomicU64::new(0);
        let changed = &Mutex::new(Vec::new());
        let failure = &Mutex::new(None);

        // A failure does not cancel the calls that are under way, since they could take effect after the resumption.
        let pause = |name: String| async move {
            if lock(failure).is_some() {
                return Ok(());
            }
            if let Err(error) = self.pause_queue(name, changed).await {
                lock(failure).get_or_insert(error);
            }

            let done = done.fetch_add(1, Ordering::Relaxed) + 1;
            let took = self.host.uptime() - started_at;
            self.host.show(Progress {
                namespace: &self.options.source,
                subject: "task queues fenced",
                done,
                total,
                time_left: took.mul_f64(total.saturating_sub(done) as f64 / done as f64),
            });
            Ok(())
        };
        self.for_each_queue(&|name| pause(name).boxed()).await?;

        let Some(error) = lock(failure).take() else {
            return Ok(());
        };
        let changed = std::mem::take(&mut *lock(changed));
        self.undo_pauses(changed).await;
        Err(error)
    }

    /// Resumes the queues that a failed fence may have paused, and warns of each that stays paused.
    async fn undo_pauses(&self, names: Vec<String>) {
        // This fails if another command has taken over, which relies on the pauses.
        if names.is_empty() || self.update(&|record| record.pass += 1).await.is_err() {
            return;
        }

        let resume = |name: String| async move {
            if let Err(error) = self.resume_queue(name.clone()).await {
                self.warn(
                    "task queue",
                    &name,
                    &format!("the fence has failed, and this part of it may stay: {error}"),
                    "repeat the command, or go back with --abort",
                );
            }
        };
        stream::iter(names)
            .for_each_concurrent(CONCURRENCY.get(), resume)
            .await;
    }

    /// Pauses an activity queue at the source by a rate limit of zero. The earlier limit and its reason are kept in the
    /// new limit's reason, from which they can be restored. Adds the queue to `changed` unless it was paused before.
    async fn pause_queue(&self, name: String, changed: &Mutex<Vec<String>>) -> Result<()> {
        // Pausing it twice would record the pause as the user's limit.
        let UserLimit {
            limit: before,
            is_paused,
        } = self.source.activity_limit(&name).await?;
        if is_paused {
            return Ok(());
        }

        let rate = before
            .rate_limit
            .map_or("none".into(), |limit| limit.requests_per_second.to_string());
        let mut reason = format!("{PAUSE_PREFIX}{rate}:{}", before.reason);
        reason.truncate(reason.floor_char_boundary(ID_LENGTH_MAX));
        let pause = RateLimitUpdate {
            rate_limit: Some(RateLimit {
                requests_per_second: 0.0,
            }),
            reason,
        };

        // A call that fails may have taken effect.
        lock(changed).push(name.clone());
        let response = self.source.limit_activities(name, pause).await;
        if unless(response, &[Code::Unimplemented])?.is_none() {
            self.warn_of_missing_fence();
        }
        Ok(())
    }

    pub(crate) fn warn_of_missing_fence(&self) {
        self.warn(
            "namespace",
            &self.options.source,
            "the source cannot limit task queues, so activities are not fenced: a forgotten worker would run them a second time",
            "revoke the workers' access to the source before you type yes, or upgrade it to Temporal 1.29",
        );
    }

    /// Restores the user's rate limits on the source's task queues that the migration has paused.
    pub(crate) async fn resume_queues(&self) -> Result<()> {
        self.for_each_queue(&|name| self.resume_queue(name).boxed())
            .await
    }

    async fn resume_queue(&self, name: String) -> Result<()> {
        let UserLimit { limit, is_paused } = self.source.activity_limit(&name).await?;
        if !is_paused {
            return Ok(());
        }

        self.ensure_in_charge().await?;
        self.source.limit_activities(name, limit).await
    }

    /// Copies the rate limits and fairness weights of all known task queues, without the migration's pause.
    pub(crate) async fn copy_queue_configs(&self) -> Result<()> {
        if self.options.is_dry_run || self.predates_queue_configs() {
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

    /// Makes a task queue's limits and fairness weights at the target equal to the user's at the source. The
    /// migration's own pause is not copied. A refusal becomes a blocker.
    async fn copy_queue_config(&self, name: String, kind: TaskQueueType) -> Result<()> {
        let wanted = self.source.queue_config(&name, kind).await?;
        let stored = self.target.queue_config(&name, kind).await?;

        let Some(update) = config_update(wanted, stored) else {
            return Ok(());
        };
        let request = api::UpdateTaskQueueConfigRequest {
            namespace: self.target.namespace.clone(),
            identity: IDENTITY.into(),
            task_queue: name.clone(),
            task_queue_type: kind as i32,
            ..update
        };
        self.block_if_refused("task queue", &name, self.target.call(&request).await)
    }

    /// Warns of the workers that have polled the source since the target was opened.
    ///
    /// # Errors
    /// If a call fails.
    pub async fn name_pollers(&self) -> Result<()> {
        let opened_ns = shared_fields(&mut lock(&self.record)).opened_ns;
        let warn_of_pollers = |name: String| async move {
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
        self.for_each_queue(&|name| warn_of_pollers(name).boxed())
            .await
    }
}
