//! What an audit event says about a request besides its namespace and workflow.

use std::any::Any;
use std::fmt::Display;
use std::sync::{Arc, Mutex};

use mainstay_access::audit::{AuditDetails, AuditValues};
use mainstay_api::admin::{
    AbortSplitRequest, ChangeMemberRequest, CreateKeyRequest, EndSessionsRequest,
    EnforceAccessRequest, MemberChange, MoveShardRequest, PutMigrationRequest, RevokeKeyRequest,
    RotateKeyRequest, SetNexusCallersRequest, SetTaskQueueLimitsRequest, SplitShardRequest,
    UpgradeAction, UpgradeClusterRequest,
};
use mainstay_api::temporal::nexus::v1::endpoint_target::Variant;
use mainstay_api::temporal::operatorservice::v1::{
    CreateNexusEndpointRequest, DeleteNexusEndpointRequest, UpdateNexusEndpointRequest,
};
use mainstay_api::temporal::workflowservice::v1::set_worker_deployment_manager_request::NewManagerIdentity;
use mainstay_api::temporal::workflowservice::v1::{
    CreateWorkflowRuleRequest, DeleteActivityExecutionRequest,
    DeleteNexusOperationExecutionRequest, DeleteWorkerDeploymentRequest,
    DeleteWorkerDeploymentVersionRequest, DeleteWorkflowRuleRequest,
    RequestCancelNexusOperationExecutionRequest, SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentManagerRequest, SetWorkerDeploymentRampingVersionRequest,
    StartNexusOperationExecutionRequest, TerminateActivityExecutionRequest,
    TerminateNexusOperationExecutionRequest, UpdateWorkerBuildIdCompatibilityRequest,
    UpdateWorkerVersioningRulesRequest,
};
use mainstay_nexus::address::Origin;

/// The subject of a call that is running. Its handler may complete it; see `changes`.
pub(crate) type SharedSubject = Arc<Mutex<Subject>>;

/// The target of a change, and the change.
#[derive(Clone, Debug, Default)]
pub(crate) struct Subject {
    pub(crate) name: String,
    pub(crate) change: String,
    pub(crate) details: AuditDetails,
}

impl Subject {
    /// `None` for a request whose namespace and workflow say everything.
    pub(crate) fn of(request: &dyn Any) -> Option<Self> {
        of_access(request)
            .or_else(|| of_cluster(request))
            .or_else(|| of_routing(request))
            .or_else(|| of_nexus(request))
            .or_else(|| of_activities(request))
    }

    fn new(name: impl Into<String>, change: impl Into<String>) -> Self {
        Self {
            name: name.into(),
            change: change.into(),
            ..Self::default()
        }
    }

    /// Adds an argument or a result of the call, unless it is empty.
    pub(crate) fn fact(&mut self, name: &'static str, value: impl Display) {
        let value = value.to_string();
        if !value.is_empty() {
            self.details.facts.insert(name, value);
        }
    }

    /// Adds the settings that differ between two states. Call it once the change is committed.
    pub(crate) fn changed(&mut self, mut before: AuditValues, mut after: AuditValues) {
        before.retain(|name, old| {
            let is_unchanged = after.get(name) == Some(old);
            if is_unchanged {
                after.remove(name);
            }
            !is_unchanged
        });

        self.details.before.append(&mut before);
        self.details.after.append(&mut after);
    }
}

fn of_access(request: &dyn Any) -> Option<Subject> {
    if let Some(CreateKeyRequest { name, grants, .. }) = request.downcast_ref() {
        return Some(Subject::new(name, grants.join(" ")));
    }
    if let Some(EnforceAccessRequest { enforce, dry_run }) = request.downcast_ref() {
        let state = if *enforce { "on" } else { "off" };
        return Some(Subject::new(
            if *dry_run {
                format!("{state}, dry run")
            } else {
                state.into()
            },
            "",
        ));
    }
    let rotated = request
        .downcast_ref()
        .map(|RotateKeyRequest { key, .. }| key);
    let revoked = request.downcast_ref().map(|RevokeKeyRequest { key }| key);
    let user = request
        .downcast_ref()
        .map(|EndSessionsRequest { name }| name);
    rotated
        .or(revoked)
        .or(user)
        .map(|name| Subject::new(name, ""))
}

fn of_cluster(request: &dyn Any) -> Option<Subject> {
    if let Some(PutMigrationRequest {
        migration: Some(next),
        ..
    }) = request.downcast_ref()
    {
        return Some(Subject::new(
            &next.source_namespace_id,
            format!("{:?}", next.phase()).to_lowercase(),
        ));
    }
    if let Some(member) = request.downcast_ref::<ChangeMemberRequest>() {
        let change = match member.change() {
            MemberChange::Unspecified => String::new(),
            MemberChange::Add => "add".into(),
            MemberChange::Promote => "promote".into(),
            MemberChange::Remove => "remove".into(),
            MemberChange::Replace => format!("replace by {}", member.by),
            MemberChange::Drain => "drain".into(),
            MemberChange::Resume => "resume".into(),
        };
        let forced = if member.force_quorum_loss {
            ", forced after quorum loss"
        } else {
            ""
        };
        return Some(Subject::new(&member.node, change + forced));
    }
    if let Some(MoveShardRequest {
        shard, from, to, ..
    }) = request.downcast_ref()
    {
        return Some(Subject::new(
            format!("shard {shard}"),
            format!("from {from} to {to}"),
        ));
    }
    if let Some(SplitShardRequest { shard, .. }) = request.downcast_ref() {
        return Some(Subject::new(format!("shard {shard}"), ""));
    }
    if let Some(AbortSplitRequest { shard, .. }) = request.downcast_ref() {
        return Some(Subject::new(format!("shard {shard}"), ""));
    }
    let action = match request.downcast_ref::<UpgradeClusterRequest>()?.action() {
        UpgradeAction::Unspecified => "",
        UpgradeAction::Finalize => "finalize",
        UpgradeAction::Hold => "hold",
        UpgradeAction::Resume => "resume",
    };
    Some(Subject::new("", action))
}

// Older clients name a version in the deprecated fields.
#[allow(deprecated)]
fn of_routing(request: &dyn Any) -> Option<Subject> {
    if let Some(set) = request.downcast_ref::<SetWorkerDeploymentCurrentVersionRequest>() {
        let version = version(&set.build_id, &set.version).unwrap_or("unversioned");
        return Some(Subject::new(
            &set.deployment_name,
            format!("current version {version}"),
        ));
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
        return Some(Subject::new(&set.deployment_name, change));
    }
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
    if let Some(delete) = request.downcast_ref::<DeleteWorkerDeploymentVersionRequest>() {
        return Some(match &delete.deployment_version {
            Some(named) => Subject::new(
                &named.deployment_name,
                format!("delete version {}", named.build_id),
            ),
            None => Subject::new(&delete.version, ""),
        });
    }
    let deleted = request.downcast_ref().map(
        |DeleteWorkerDeploymentRequest {
             deployment_name, ..
         }| deployment_name,
    );
    let rules = request
        .downcast_ref()
        .map(|UpdateWorkerVersioningRulesRequest { task_queue, .. }| task_queue);
    let sets = request
        .downcast_ref()
        .map(|UpdateWorkerBuildIdCompatibilityRequest { task_queue, .. }| task_queue);
    deleted
        .or(rules)
        .or(sets)
        .map(|name| Subject::new(name, ""))
}

fn of_activities(request: &dyn Any) -> Option<Subject> {
    if let Some(set) = request.downcast_ref::<SetTaskQueueLimitsRequest>() {
        let changes = [
            set.clear.then(|| "clear".into()),
            set.max_running.map(|most| format!("max_running {most}")),
            set.max_running_per_key
                .map(|most| format!("max_running_per_key {most}")),
            set.paused.map(|paused| format!("paused {paused}")),
        ];
        return Some(Subject::new(
            &set.task_queue,
            changes
                .into_iter()
                .flatten()
                .collect::<Vec<String>>()
                .join(", "),
        ));
    }
    let created = request
        .downcast_ref()
        .and_then(|CreateWorkflowRuleRequest { spec, .. }| spec.as_ref().map(|spec| &spec.id));
    let deleted = request
        .downcast_ref()
        .map(|DeleteWorkflowRuleRequest { rule_id, .. }| rule_id);
    let ended = request
        .downcast_ref()
        .map(|TerminateActivityExecutionRequest { activity_id, .. }| activity_id);
    let erased = request
        .downcast_ref()
        .map(|DeleteActivityExecutionRequest { activity_id, .. }| activity_id);
    created
        .or(deleted)
        .or(ended)
        .or(erased)
        .map(|name| Subject::new(name, ""))
}

fn of_nexus(request: &dyn Any) -> Option<Subject> {
    if let Some(SetNexusCallersRequest {
        endpoint,
        all,
        namespaces,
    }) = request.downcast_ref()
    {
        return Some(Subject::new(
            endpoint,
            if *all {
                "all callers".into()
            } else {
                format!("callers: {}", namespaces.join(" "))
            },
        ));
    }
    let created = request
        .downcast_ref()
        .map(|CreateNexusEndpointRequest { spec }| spec);
    if let Some(spec) = created.or(request
        .downcast_ref()
        .map(|UpdateNexusEndpointRequest { spec, .. }| spec))
    {
        let spec = spec.as_ref()?;
        let target = match spec
            .target
            .as_ref()
            .and_then(|target| target.variant.as_ref())
        {
            Some(Variant::Worker(worker)) => {
                format!("target {}/{}", worker.namespace, worker.task_queue)
            }
            // The rest of a URL may hold a secret.
            Some(Variant::External(external)) => Origin::of(&external.url)
                .map(|origin| format!("target {origin}"))
                .unwrap_or_default(),
            None => String::new(),
        };
        return Some(Subject::new(&spec.name, target));
    }
    let name = (request
        .downcast_ref()
        .map(|DeleteNexusEndpointRequest { id, .. }| id))
    .or(request
        .downcast_ref()
        .map(|StartNexusOperationExecutionRequest { endpoint, .. }| endpoint))
    .or(request
        .downcast_ref()
        .map(|RequestCancelNexusOperationExecutionRequest { operation_id, .. }| operation_id))
    .or(request
        .downcast_ref()
        .map(|TerminateNexusOperationExecutionRequest { operation_id, .. }| operation_id))
    .or(request
        .downcast_ref()
        .map(|DeleteNexusOperationExecutionRequest { operation_id, .. }| operation_id));
    name.map(|name| Subject::new(name, ""))
}

fn version<'a>(build_id: &'a str, deprecated: &'a str) -> Option<&'a str> {
    [build_id, deprecated]
        .into_iter()
        .find(|name| !name.is_empty())
}
