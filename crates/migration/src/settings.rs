//! A namespace's settings. Each pass makes the target's like the source's, so that a refusal shows before the source is paused.

use futures_util::TryStreamExt;
use mainstay_api::admin::{ListTaskQueueLimitsRequest, SetTaskQueueLimitsRequest, TaskQueueLimits};
use mainstay_api::close_rules::MOVED_TO;
use mainstay_api::temporal::enums::v1::ArchivalState;
use mainstay_api::temporal::namespace::v1::{NamespaceConfig, UpdateNamespaceInfo};
use mainstay_api::temporal::operatorservice::v1::{
    AddSearchAttributesRequest, ListSearchAttributesRequest,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use tonic::Code;

use crate::server::{call, request, unless};
use crate::{Migration, Result, requests};

/// What a server other than Mainstay answers to a call of AdminService.
pub(crate) const NOT_MAINSTAY: [Code; 2] = [Code::Unimplemented, Code::PermissionDenied];

impl Migration {
    /// Registers the target's namespace with the source's retention, unless it exists.
    pub(crate) async fn register_target(&self) -> Result<()> {
        let config = call!(self.source, api::DescribeNamespaceRequest {})
            .await?
            .config
            .unwrap_or_default();
        let workflow_execution_retention_period = config.workflow_execution_retention_ttl;
        unless(
            call!(
                self.target,
                api::RegisterNamespaceRequest {
                    workflow_execution_retention_period
                }
            )
            .await,
            &[Code::AlreadyExists],
        )
        .map(drop)
    }

    /// Copies the namespace's configuration, Nexus endpoints, search attributes, workflow rules, task queue
    /// limits and worker deployments. A dry run only looks for what would not move.
    pub(crate) async fn copy_settings(&self) -> Result<()> {
        let described = call!(self.source, api::DescribeNamespaceRequest {}).await?;
        let mut info = described.namespace_info.unwrap_or_default();
        let config = described.config.unwrap_or_default();
        let name = &self.options.source;

        if config.history_archival_state() == ArchivalState::Enabled {
            self.warn(
                "namespace",
                name,
                "its archival setting and archived histories do not move",
                "keep the archive",
            );
        }
        if described.is_global_namespace {
            self.warn(
                "namespace",
                name,
                "it is global, and will not be replicated",
                "see that --from is its active cluster",
            );
        }

        self.advise_filter_rules(&info.data).await?;
        self.copy_endpoints().await?;
        self.read_target_limits().await?;
        self.copy_deployments().await?;
        if self.options.is_dry_run {
            return self.probe_notice_url(info.data, &config).await;
        }

        // An earlier migration may have left this key, and the target must obey the rules.
        info.data.remove(MOVED_TO);
        // The state 0 is unspecified, which leaves the target's as it is.
        let update_info = Some(UpdateNamespaceInfo {
            description: info.description,
            owner_email: info.owner_email,
            data: info.data,
            state: 0,
        });
        let NamespaceConfig {
            workflow_execution_retention_ttl,
            bad_binaries,
            ..
        } = config;
        let config = Some(NamespaceConfig {
            workflow_execution_retention_ttl,
            bad_binaries,
            ..<_>::default()
        });
        self.block_if_refused(
            "namespace",
            name,
            call!(
                self.target,
                api::UpdateNamespaceRequest {
                    update_info,
                    config
                }
            )
            .await,
        )?;

        self.copy_search_attributes().await?;
        self.copy_rules().await?;
        self.copy_queue_limits().await
    }

    /// Adds the source's custom search attributes to the target. One with another type there is a blocker.
    pub(crate) async fn copy_search_attributes(&self) -> Result<()> {
        let stored = call!(self.target, ListSearchAttributesRequest {})
            .await?
            .custom_attributes;
        let wanted = call!(self.source, ListSearchAttributesRequest {})
            .await?
            .custom_attributes;

        for (name, kind) in wanted {
            if !stored.contains_key(&name) {
                let added = call!(
                    self.target,
                    AddSearchAttributesRequest {
                        search_attributes: [(name.clone(), kind)].into()
                    }
                );
                self.block_if_refused("search attribute", &name, added.await)?;
            } else if stored[&name] != kind {
                self.block(
                    "search attribute",
                    &name,
                    "it has another type at the target",
                    "remove it there",
                );
            }
        }
        Ok(())
    }

    /// Makes the target's workflow rules equal to the source's. A changed rule is deleted and created again.
    async fn copy_rules(&self) -> Result<()> {
        // Rules leave this list when they are found at the source. The rest is deleted at the end.
        let mut stale: Vec<_> = self
            .target
            .list_if_supported(request!(self.target, api::ListWorkflowRulesRequest {}))
            .try_collect()
            .await?;
        let mut rules = self
            .source
            .list_if_supported(request!(self.source, api::ListWorkflowRulesRequest {}));
        let delete = |rule_id| call!(self.target, api::DeleteWorkflowRuleRequest { rule_id });

        while let Some(rule) = rules.try_next().await? {
            let id = rule.spec.clone().unwrap_or_default().id;
            let earlier = stale
                .iter()
                .position(|stored| stored.spec.as_ref().is_some_and(|spec| spec.id == id));
            match earlier.map(|at| stale.remove(at)) {
                Some(earlier) if earlier.spec == rule.spec => continue,
                Some(_) => drop(delete(id.clone()).await?),
                None => {}
            }

            let create = api::CreateWorkflowRuleRequest {
                namespace: self.target.namespace.clone(),
                request_id: self.new_id(),
                ..requests::create_rule(rule)
            };
            self.block_if_refused("workflow rule", &id, self.target.call(&create).await)?;
        }

        for rule in stale {
            delete(rule.spec.unwrap_or_default().id).await?;
        }
        Ok(())
    }

    /// Copies the concurrency limits and pauses of task queues, if the source is Mainstay too.
    async fn copy_queue_limits(&self) -> Result<()> {
        let Some(listed) = unless(
            call!(self.source, ListTaskQueueLimitsRequest {}).await,
            &NOT_MAINSTAY,
        )?
        else {
            return Ok(());
        };

        // A queue that has limits only at the target gets empty ones, which clear them.
        let mut wanted = listed.task_queues;
        for TaskQueueLimits { task_queue, .. } in call!(self.target, ListTaskQueueLimitsRequest {})
            .await?
            .task_queues
        {
            if wanted.iter().all(|limits| limits.task_queue != task_queue) {
                wanted.insert(
                    0,
                    TaskQueueLimits {
                        task_queue,
                        ..TaskQueueLimits::default()
                    },
                );
            }
        }

        for limits in wanted {
            let set = SetTaskQueueLimitsRequest {
                namespace: self.target.namespace.clone(),
                ..requests::set_queue_limits(limits)
            };
            self.block_if_refused("task queue", &set.task_queue, self.target.call(&set).await)?;
        }
        Ok(())
    }
}
