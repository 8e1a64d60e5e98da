//! Subjects of calls that decide which workers get tasks, and how many: deployments, build ID rules and task queues.

// Older clients name a version in the deprecated fields.
#![allow(deprecated)]

use std::any::Any;

use mainstay_api::admin::SetTaskQueueLimitsRequest;
use mainstay_api::temporal::workflowservice::v1::set_worker_deployment_manager_request::NewManagerIdentity;
use mainstay_api::temporal::workflowservice::v1::update_task_queue_config_request::RateLimitUpdate;
use mainstay_api::temporal::workflowservice::v1::{
    DeleteWorkerDeploymentRequest, DeleteWorkerDeploymentVersionRequest,
    SetCurrentDeploymentRequest, SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentManagerRequest, SetWorkerDeploymentRampingVersionRequest,
    UpdateTaskQueueConfigRequest, UpdateWorkerBuildIdCompatibilityRequest,
    UpdateWorkerVersioningRulesRequest,
};

use super::{Subject, enum_text};

pub(super) fn subject_of(request: &dyn Any) -> Option<Subject> {
    of_versions(request)
        .or_else(|| of_deployments(request))
        .or_else(|| of_task_queues(request))
}

/// What the audit log shows of a request that sets or deletes a deployment's version. `None` for any other request.
fn of_versions(request: &dyn Any) -> Option<Subject> {
    if let Some(set) = request.downcast_ref::<SetWorkerDeploymentCurrentVersionRequest>() {
        let version = version(&set.build_id, &set.version).unwrap_or("unversioned");
        let subject = Subject::new(&set.deployment_name, format!("current version {version}"));
        return Some(
            subject.with_flag("ignore_missing_task_queues", set.ignore_missing_task_queues),
        );
    }

    if let Some(set) = request.downcast_ref::<SetWorkerDeploymentRampingVersionRequest>() {
        let change = match version(&set.build_id, &set.version) {
            None if set.percentage == 0.0 => "no ramping version".to_owned(),
            version => format!(
                "ramping version {} at {}%",
                version.unwrap_or("unversioned"),
                set.percentage
            ),
        };
        let subject = Subject::new(&set.deployment_name, change);
        return Some(
            subject.with_flag("ignore_missing_task_queues", set.ignore_missing_task_queues),
        );
    }

    let delete = request.downcast_ref::<DeleteWorkerDeploymentVersionRequest>()?;
    let subject = match &delete.deployment_version {
        Some(named) => Subject::new(
            &named.deployment_name,
            format!("delete version {}", named.build_id),
        ),
        None => Subject::named(&delete.version),
    };
    Some(subject.with_flag("skip_drainage", delete.skip_drainage))
}

/// The version that a request names: its build id, or else the text in its deprecated field.
fn version<'a>(build_id: &'a str, deprecated: &'a str) -> Option<&'a str> {
    [build_id, deprecated]
        .into_iter()
        .find(|name| !name.is_empty())
}

/// What the audit log shows of a request that changes a deployment as a whole. `None` for any other request.
fn of_deployments(request: &dyn Any) -> Option<Subject> {
    if let Some(set) = request.downcast_ref::<SetWorkerDeploymentManagerRequest>() {
        let manager = match &set.new_manager_identity {
            Some(NewManagerIdentity::ManagerIdentity(manager)) => manager.as_str(),
            Some(NewManagerIdentity::Self_(true)) => set.identity.as_str(),
            _ => "",
        };
        let change = if manager.is_empty() {
            "no manager".to_owned()
        } else {
            format!("manager {manager}")
        };
        return Some(Subject::new(&set.deployment_name, change));
    }

    if let Some(set) = request.downcast_ref::<SetCurrentDeploymentRequest>() {
        let deployment = set.deployment.clone().unwrap_or_default();
        return Some(Subject::new(
            deployment.series_name,
            format!("current version {}", deployment.build_id),
        ));
    }

    let delete = request.downcast_ref::<DeleteWorkerDeploymentRequest>()?;
    Some(Subject::named(&delete.deployment_name))
}

/// What the audit log shows of a request that changes a task queue's limits or rules. `None` for any other request.
fn of_task_queues(request: &dyn Any) -> Option<Subject> {
    if let Some(set) = request.downcast_ref::<SetTaskQueueLimitsRequest>() {
        let changes = [
            set.clear.then(|| "clear".into()),
            set.max_running.map(|most| format!("max_running {most}")),
            set.max_running_per_key
                .map(|most| format!("max_running_per_key {most}")),
            set.paused.map(|paused| format!("paused {paused}")),
        ];
        return Some(Subject::new(&set.task_queue, joined(changes)).with_reason(&set.reason));
    }

    if let Some(update) = request.downcast_ref::<UpdateTaskQueueConfigRequest>() {
        let changes_weights = !update.set_fairness_weight_overrides.is_empty()
            || !update.unset_fairness_weight_overrides.is_empty();
        let changes = [
            rate_change("rate_limit", update.update_queue_rate_limit.as_ref()),
            rate_change(
                "rate_limit_per_key",
                update.update_fairness_key_rate_limit_default.as_ref(),
            ),
            changes_weights.then(|| "fairness_weights".into()),
            concurrency_change(update),
        ];
        let queue_type = enum_text(update.task_queue_type().as_str_name(), "TASK_QUEUE_TYPE_");
        return Some(
            Subject::new(&update.task_queue, joined(changes))
                .with_fact("task_queue_type", queue_type),
        );
    }

    if let Some(update) = request.downcast_ref::<UpdateWorkerVersioningRulesRequest>() {
        return Some(Subject::named(&update.task_queue));
    }
    let update = request.downcast_ref::<UpdateWorkerBuildIdCompatibilityRequest>()?;
    Some(Subject::named(&update.task_queue))
}

/// Describes the update of the rate limit called `name`, if the request has one.
fn rate_change(name: &str, update: Option<&RateLimitUpdate>) -> Option<String> {
    Some(match &update?.rate_limit {
        Some(limit) => format!("{name} {}", limit.requests_per_second),
        None => format!("no {name}"),
    })
}

/// Describes the update of the concurrency limit, if the request has one.
fn concurrency_change(request: &UpdateTaskQueueConfigRequest) -> Option<String> {
    let update = request.update_queue_concurrency_limit.as_ref()?;
    Some(match update.concurrency_limit {
        Some(limit) => format!("max_running {}", limit.concurrent_tasks),
        None => "no max_running".to_owned(),
    })
}

/// The changes that are present, separated by commas.
fn joined(changes: impl IntoIterator<Item = Option<String>>) -> String {
    let changes: Vec<String> = changes.into_iter().flatten().collect();
    changes.join(", ")
}
