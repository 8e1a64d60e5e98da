//! A namespace's settings on the way back, and its work outside workflows. Settings are only added at the target, whose namespace
//! may serve others too.

use futures_util::TryStreamExt;
use mainstay_api::admin::ListTaskQueueLimitsRequest;
use mainstay_api::close_rules::{self, KEPT_ATTRIBUTE};
use mainstay_api::temporal::enums::v1::{ArchivalState, TaskQueueType};
use mainstay_api::temporal::namespace::v1::NamespaceConfig;
use mainstay_api::temporal::operatorservice::v1::ListSearchAttributesRequest;
use mainstay_api::temporal::rules::v1::WorkflowRule;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::nanos;
use mainstay_base::sync::lock;
use tonic::Code;

use super::Departure;
use super::passes::OPEN;
use super::target::Release;
use crate::Result;
use crate::server::{call, is_unsupported, request, unless};

/// The first release of Temporal that stores the rate limits of task queues.
const QUEUE_CONFIGS: Release = (1, 29);

impl Departure {
    /// Copies the namespace's configuration, search attributes, Nexus endpoints, workflow rules, rate limits and the routing of its
    /// worker deployments. A dry run only looks for what would not move.
    pub(super) async fn copy_settings(&self) -> Result<()> {
        self.check_queues().await?;
        self.copy_config().await?;
        self.migration.copy_endpoints().await?;
        self.copy_rules().await?;
        self.copy_deployments().await?;
        if self.is_dry_run() {
            return Ok(());
        }

        self.copy_search_attributes().await?;
        if self.target.is_before(QUEUE_CONFIGS) {
            return Ok(());
        }
        self.migration.copy_queue_configs().await
    }

    /// Reports the rules about closing runs and the kept runs as losses, since Temporal has neither.
    async fn report_close_rules(&self, data: &close_rules::Data) -> Result<()> {
        let source = &self.migration.source;
        let name = &self.migration.options.source;
        if close_rules::target(data).is_some() {
            let remedy = "have the workflows report their ends themselves";
            self.lose("namespace", name, "Temporal sends no close notices", remedy);
        }
        if close_rules::retention_rules(data).next().is_some() {
            let problem = "its retention by status and type does not move";
            self.lose(
                "namespace",
                name,
                problem,
                "give the target the longest of them",
            );
        }

        // A range is looked up in an index, and `IS NOT NULL` is not.
        let query = format!("{KEPT_ATTRIBUTE} > '1970-01-01T00:00:00Z'");
        let kept = call!(source, api::CountWorkflowExecutionsRequest { query }).await;
        if unless(kept, &[Code::InvalidArgument])?.is_some_and(|kept| kept.count > 0) {
            let problem = "its kept runs get the target's retention";
            self.lose(
                "namespace",
                name,
                problem,
                &format!("save them with `{}`", source.command("workflow show")),
            );
        }
        Ok(())
    }

    /// Lengthens the target's retention to the source's, and adds its bad binaries. A shorter one would delete runs.
    async fn copy_config(&self) -> Result<()> {
        let migration = &self.migration;
        let name = &migration.options.source;
        let described = call!(migration.source, api::DescribeNamespaceRequest {}).await?;
        let wanted = described.config.unwrap_or_default();
        if wanted.history_archival_state() == ArchivalState::Enabled {
            let problem = "its archival setting and archived histories do not move";
            self.lose("namespace", name, problem, "keep the archive");
        }
        self.report_close_rules(&described.namespace_info.unwrap_or_default().data)
            .await?;
        if self.is_dry_run() {
            return Ok(());
        }

        let stored = self.target_namespace().await?.and_then(|it| it.config);
        let stored_ns = nanos(
            stored
                .and_then(|it| it.workflow_execution_retention_ttl)
                .as_ref(),
        );
        let retention = wanted.workflow_execution_retention_ttl;
        let config = NamespaceConfig {
            workflow_execution_retention_ttl: retention.filter(|it| nanos(Some(it)) > stored_ns),
            bad_binaries: wanted.bad_binaries.filter(|bad| !bad.binaries.is_empty()),
            ..<_>::default()
        };
        if config == NamespaceConfig::default() {
            return Ok(());
        }
        let updated = call!(
            migration.target,
            api::UpdateNamespaceRequest {
                config: Some(config)
            }
        );
        migration.block_if_refused("namespace", name, updated.await)
    }

    /// Copies the search attributes, and notes when the target has got a new one.
    async fn copy_search_attributes(&self) -> Result<()> {
        let target = &self.migration.target;
        let before = call!(target, ListSearchAttributesRequest {}).await?;
        self.migration.copy_search_attributes().await?;

        let wanted = call!(self.migration.source, ListSearchAttributesRequest {}).await?;
        let mut names = wanted.custom_attributes.keys();
        if names.any(|name| !before.custom_attributes.contains_key(name)) {
            *lock(&self.configured_at) = self.migration.host.uptime();
        }
        Ok(())
    }

    /// Creates the source's workflow rules at the target, unless it has them.
    async fn copy_rules(&self) -> Result<()> {
        let migration = &self.migration;
        let (source, target) = (&migration.source, &migration.target);
        let wanted = source.list_if_supported(request!(source, api::ListWorkflowRulesRequest {}));
        let wanted: Vec<WorkflowRule> = wanted.try_collect().await?;
        if wanted.is_empty() || self.target.namespace_id.is_empty() {
            return Ok(());
        }
        let stored = target.list(request!(target, api::ListWorkflowRulesRequest {}));
        let stored: Option<Vec<WorkflowRule>> = match stored.try_collect().await {
            Err(error) if is_unsupported(&error) => None,
            listed => Some(listed?),
        };

        for rule in wanted {
            let id = rule.spec.clone().unwrap_or_default().id;
            let Some(stored) = &stored else {
                let remedy =
                    "set frontend.workflowRulesAPIsEnabled to true there, or delete the rule";
                migration.block(
                    "workflow rule",
                    &id,
                    "rules are turned off at the target",
                    remedy,
                );
                continue;
            };
            if self.is_dry_run() || stored.iter().any(|other| other.spec == rule.spec) {
                continue;
            }

            let created = call!(
                target,
                api::CreateWorkflowRuleRequest {
                    spec: rule.spec,
                    identity: rule.created_by_identity,
                    description: rule.description,
                    request_id: migration.new_id()
                }
            );
            migration.block_if_refused("workflow rule", &id, created.await)?;
        }
        Ok(())
    }

    /// Reports as blockers the limits and pauses of task queues that the target cannot enforce.
    async fn check_queues(&self) -> Result<()> {
        let migration = &self.migration;
        let limited = call!(migration.source, ListTaskQueueLimitsRequest {}).await?;
        for limits in limited.task_queues {
            if limits.paused || limits.max_running.is_some() || limits.max_running_per_key.is_some()
            {
                migration.block(
                    "task queue",
                    &limits.task_queue,
                    "it is paused or has a limit of running activities, which the target would not obey",
                    "limit its workers instead, and clear that with `mainstay task-queue`",
                );
            }
        }
        if !self.target.is_before(QUEUE_CONFIGS) {
            return Ok(());
        }

        for name in self.recorded(|record| record.task_queues.clone()) {
            let config = migration
                .source
                .queue_config(&name, TaskQueueType::Activity)
                .await?;
            let rates = [
                config.queue_rate_limit,
                config.fairness_keys_rate_limit_default,
            ];
            let has_rate = rates.iter().flatten().any(|rate| rate.rate_limit.is_some());
            if has_rate || !config.fairness_weight_overrides.is_empty() {
                migration.block(
                    "task queue",
                    &name,
                    "it has a rate limit or fairness weights, which the target's version cannot store",
                    &format!("upgrade the target, or set the rate in its workers and clear it with `{}`", migration.source.command("task-queue config set")),
                );
            }
        }
        Ok(())
    }

    /// Reports as blockers the work that has no history, and so cannot be imported.
    pub(super) async fn check_other_work(&self) -> Result<()> {
        let migration = &self.migration;
        let source = &migration.source;
        let query = OPEN.into();
        let mut activities = source.list_if_supported(request!(
            source,
            api::ListActivityExecutionsRequest { query }
        ));

        let mut count = 0;
        while let Some(activity) = activities.try_next().await? {
            count += 1;
            let remedy = "let it end, or terminate it";
            migration.block(
                "standalone activity",
                &activity.activity_id,
                "the target cannot import it",
                remedy,
            );
        }
        lock(&migration.report).standalone_activities = count;
        migration.check_jobs().await
    }

    /// Warns of the workers that have polled the target lately. They would run the copies before the target is in charge.
    pub(super) async fn name_target_pollers(&self) -> Result<()> {
        if self.target.namespace_id.is_empty() {
            return Ok(());
        }
        let migration = &self.migration;
        let warn_of_pollers = |name: String| async move {
            let described = migration
                .target
                .describe_queue(&name, TaskQueueType::Workflow)
                .await;
            // A namespace that was created just now may not be known everywhere.
            for poller in unless(described, &[Code::NotFound])?
                .unwrap_or_default()
                .pollers
            {
                migration.warn(
                    "client or worker",
                    &poller.identity,
                    &format!("it has polled task queue {name:?} of the target in the last minutes"),
                    "see that it is stopped until the target is open: Temporal cannot hold back its tasks",
                );
            }
            Ok(())
        };
        migration
            .for_each_queue(&|name| Box::pin(warn_of_pollers(name)))
            .await
    }
}
