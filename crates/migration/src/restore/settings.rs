//! Restores a namespace itself, its search attributes, its workflow rules and the settings of its task queues.

use mainstay_api::admin::{ListTaskQueueLimitsRequest, SetTaskQueueLimitsRequest, TaskQueueLimits};
use mainstay_api::close_rules::MOVED_TO;
use mainstay_api::record::QueueLimit;
use mainstay_api::temporal::operatorservice::v1::AddSearchAttributesRequest;
use mainstay_api::temporal::rules::v1::WorkflowRule;
use mainstay_api::temporal::taskqueue::v1::TaskQueueConfig;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::duration;
use tonic::Code;

use super::outcome::status_of;
use super::{Backup, IDENTITY, Notice, QueueSetting, Restore, RestoreError};
use crate::queues::config_update;
use crate::server::{call, unless};
use crate::{Result, requests};

const RULE: &str = "workflow rule";
const RATE_LIMIT: &str = "the rate limit or weights of task queue";
const CONCURRENCY_LIMIT: &str = "the concurrency limit or pause of task queue";

impl<B: Backup> Restore<'_, B> {
    /// Creates the namespace if the cluster lacks it, and adds the settings that it lacks.
    pub(super) async fn import_settings(&self) -> super::Result<(), B> {
        let failed = |error| RestoreError::Settings(status_of(error));
        let present_id = self.import_namespace().await.map_err(failed)?;

        // If this is the very namespace of the backup, a rule or a limit that it lacks was lifted on purpose. To bring it
        // back would stop activities that are meant to run.
        if present_id.as_ref() == Some(&self.backup.namespace().id) {
            return Ok(());
        }

        let queues = self.backup.queue_settings().map_err(RestoreError::Backup)?;
        self.import_controls(queues).await.map_err(failed)
    }

    /// Registers the namespace unless it exists, and adds its search attributes. Returns the id that it had before.
    async fn import_namespace(&self) -> Result<Option<String>> {
        let record = self.backup.namespace();
        let kind = "namespace";
        let id = record.name.as_str();

        let described = call!(self.target, api::DescribeNamespaceRequest {}).await;
        let present_id = unless(described, &[Code::NotFound])?
            .map(|description| description.namespace_info.unwrap_or_default().id);
        if self.options.is_dry_run {
            if present_id.is_none() {
                (self.tell)(Notice::Missing { kind, id });
            }
            return Ok(present_id);
        }

        if present_id.is_none() {
            // The backup may be of the source of a migration. The imported workflows run here, so the rules must hold.
            let mut data = record.data.clone();
            data.remove(MOVED_TO);

            let registered = call!(
                self.target,
                api::RegisterNamespaceRequest {
                    description: record.description.clone(),
                    owner_email: record.owner_email.clone(),
                    workflow_execution_retention_period: duration(record.retention_ns),
                    data,
                }
            );
            // An attempt whose answer was lost may have registered it.
            unless(registered.await, &[Code::AlreadyExists])?;
            (self.tell)(Notice::Created { kind, id });
        }

        // The attributes that the namespace has already stay as they are.
        if !record.search_attributes.is_empty() {
            let search_attributes = record.search_attributes.clone();
            call!(
                self.target,
                AddSearchAttributesRequest { search_attributes }
            )
            .await?;
        }
        Ok(present_id)
    }

    /// Adds the workflow rules that the namespace lacks, and the limits of the task queues that have none.
    async fn import_controls(&self, queues: Vec<QueueSetting>) -> Result<()> {
        let record = self.backup.namespace();

        for rule in record.rules.iter().filter_map(|stored| stored.rule.clone()) {
            let id = rule.spec.clone().unwrap_or_default().id;
            self.tell_setting(RULE, &id, self.import_rule(&id, rule).await)?;
        }
        for queue in queues {
            let name = queue.name.clone();
            self.tell_setting(RATE_LIMIT, &name, self.import_rate_limits(queue).await)?;
        }
        for (name, limit) in &record.queue_limits {
            let imported = self.import_concurrency_limit(name, limit).await;
            self.tell_setting(CONCURRENCY_LIMIT, name, imported)?;
        }
        Ok(())
    }

    /// Tells what has become of a setting. A refusal does not keep the namespace's work from coming back.
    fn tell_setting(&self, kind: &'static str, id: &str, was_missing: Result<bool>) -> Result<()> {
        match was_missing {
            Ok(false) => {}
            Ok(true) if self.options.is_dry_run => (self.tell)(Notice::Missing { kind, id }),
            Ok(true) => (self.tell)(Notice::Created { kind, id }),
            Err(error) => {
                let reason = &if error.is(&[Code::PermissionDenied]) {
                    status_of(error).message().to_owned()
                } else {
                    error.refusal()?
                };
                (self.tell)(Notice::Refused { kind, id, reason });
            }
        }
        Ok(())
    }

    /// Creates a workflow rule unless one has its id. Returns whether it was missing.
    async fn import_rule(&self, id: &str, rule: WorkflowRule) -> Result<bool> {
        let listed = call!(self.target, api::ListWorkflowRulesRequest {}).await;
        let present = unless(listed, &[Code::NotFound])?.unwrap_or_default().rules;
        let mut specs = present.iter().filter_map(|rule| rule.spec.as_ref());
        if specs.any(|spec| spec.id == id) {
            return Ok(false);
        }

        if !self.options.is_dry_run {
            let create = api::CreateWorkflowRuleRequest {
                namespace: self.target.namespace.clone(),
                request_id: self.new_id(),
                ..requests::create_rule(rule)
            };
            self.target.call(&create).await?;
        }
        Ok(true)
    }

    /// Sets a task queue's rate limits and weights, unless it has had any. Returns whether they were missing.
    async fn import_rate_limits(&self, queue: QueueSetting) -> Result<bool> {
        let described = self.target.queue_config(&queue.name, queue.kind).await;
        // A limit that was lifted still shows who has done that.
        let present = TaskQueueConfig {
            queue_concurrency_limit: None,
            ..unless(described, &[Code::NotFound])?.unwrap_or_default()
        };
        if present != TaskQueueConfig::default() {
            return Ok(false);
        }
        let Some(update) = config_update(queue.config, present) else {
            return Ok(false);
        };

        if !self.options.is_dry_run {
            let update = api::UpdateTaskQueueConfigRequest {
                namespace: self.target.namespace.clone(),
                identity: IDENTITY.into(),
                task_queue: queue.name,
                task_queue_type: queue.kind as i32,
                ..update
            };
            self.target.call(&update).await?;
        }
        Ok(true)
    }

    /// Sets a task queue's concurrency limits and pause, unless it has any. Returns whether they were missing.
    async fn import_concurrency_limit(&self, name: &str, limit: &QueueLimit) -> Result<bool> {
        let listed = call!(self.target, ListTaskQueueLimitsRequest {}).await;
        let present = unless(listed, &[Code::NotFound])?.unwrap_or_default();
        let mut present_names = present.task_queues.iter().map(|queue| &queue.task_queue);
        if present_names.any(|present_name| present_name == name) {
            return Ok(false);
        }

        if !self.options.is_dry_run {
            let limits = TaskQueueLimits {
                task_queue: name.into(),
                max_running: unless_unlimited(limit.running_max),
                max_running_per_key: unless_unlimited(limit.running_per_key_max),
                paused: limit.is_paused,
                reason: limit.reason.clone(),
                identity: limit.identity.clone(),
                ..TaskQueueLimits::default()
            };
            let set = SetTaskQueueLimitsRequest {
                namespace: self.target.namespace.clone(),
                ..requests::set_queue_limits(limits)
            };
            self.target.call(&set).await?;
        }
        Ok(true)
    }
}

/// A stored limit as the API has it. Zero stands for none.
fn unless_unlimited(max: u32) -> Option<i32> {
    i32::try_from(max).ok().filter(|max| *max > 0)
}
