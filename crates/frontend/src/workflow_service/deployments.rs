//! Worker deployments: their versions, and which of them gets workflows.

use std::sync::Arc;

use mainstay_api::log::change_deployment::Change;
use mainstay_api::log::{
    ChangeDeployment, DeleteBuild, DeploymentChanged, Empty, SetCurrentBuild, SetRampingBuild,
    UpdateBuildMetadata,
};
use mainstay_api::record::DeploymentRecord;
use mainstay_api::temporal::common::v1::WorkerVersionCapabilities;
use mainstay_api::temporal::deployment::v1::{VersionMetadata, WorkerDeploymentOptions};
use mainstay_api::temporal::enums::v1::{ResourceExhaustedCause, TaskQueueKind, TaskQueueType};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::describe_worker_deployment_version_response::VersionTaskQueue;
use mainstay_api::temporal::workflowservice::v1::set_worker_deployment_manager_request::NewManagerIdentity;
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_deployments::{
    Refusal as Refused, Version, conflict_token, deployment_info, deployment_summary, old_string,
    version_info,
};
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;

use super::visibility::page_size;
use super::{Call, Frontend};
use crate::status::{CallResult, Refusal, invalid, not_found};
use crate::validate::{self, deployment, versioning};

/// The content of a page token: the next page begins after this deployment.
#[derive(Clone, PartialEq, prost::Message)]
struct After {
    #[prost(int64, tag = "1")]
    created_ns: i64,
    #[prost(string, tag = "2")]
    name: String,
}

/// The key by which lists are sorted: the newest deployment first, then by name.
fn sort_key(deployment: &DeploymentRecord) -> (i64, &str) {
    (-deployment.created_ns, &deployment.name)
}

impl<R: Runtime, S: Service> Frontend<R, S> {
    /// The namespace of a call that needs versions of workers, which operators can switch off.
    fn namespace_with_versions(&self, name: &str) -> CallResult<Namespace> {
        let namespace = self.namespace(name)?;
        if self.config.deployments.get().enabled {
            return Ok(namespace);
        }
        Err(Refusal::PermissionDenied(
            "Worker Deployment Versions are disabled on this namespace.".into(),
        ))
    }

    /// As [`Self::namespace_with_versions`], for a call that describes deployments. Those calls have a rate limit of their own.
    fn namespace_to_describe(&self, name: &str) -> CallResult<Namespace> {
        let namespace = self.namespace_with_versions(name)?;
        let rate_limit = self.config.deployment_reads_of(&namespace.name);
        let nodes = self.service.living_nodes();
        if self
            .auth
            .may_read_deployments(name, rate_limit, nodes, R::wall_clock())
        {
            return Ok(namespace);
        }

        let message =
            format!("Worker Deployment Read API rate limit exceeded for namespace \"{name}\"");
        Err(Error::ResourceExhausted {
            cause: ResourceExhaustedCause::RpsLimit,
            message,
        }
        .into())
    }

    /// Reads a deployment that must exist.
    async fn deployment(
        &self,
        namespace: &Namespace,
        name: &str,
    ) -> CallResult<Arc<DeploymentRecord>> {
        let record = self.service.deployment(namespace, name).await?;
        record.ok_or_else(|| not_found(Refused::NoDeployment(name.into()).to_string()))
    }

    /// Changes a deployment, and adds the change to the audit event. With `guards_queues`, a version that is to get
    /// workflows must have all task queues that are in use.
    async fn change_deployment(
        &self,
        namespace: Namespace,
        change: ChangeDeployment,
        guards_queues: bool,
    ) -> CallResult<DeploymentChanged> {
        validate::length("Identity", &change.identity)?;

        let audited = self.is_audited().then(|| change.clone());
        let changed = self
            .service
            .change_deployment(namespace, change, guards_queues)
            .await?;
        if let Some(change) = audited {
            self.audit_deployment_change(&change, &changed);
        }
        Ok(changed)
    }

    pub(super) async fn describe_worker_deployment(
        &self,
        call: Call<DescribeWorkerDeploymentRequest>,
    ) -> CallResult<DescribeWorkerDeploymentResponse> {
        let namespace = self.namespace_to_describe(&call.request.namespace)?;
        deployment::name(&call.request.deployment_name)?;

        let record = self
            .deployment(&namespace, &call.request.deployment_name)
            .await?;
        Ok(DescribeWorkerDeploymentResponse {
            conflict_token: conflict_token(&record).into(),
            worker_deployment_info: Some(deployment_info(&record)),
        })
    }

    /// Describes one version of a deployment with its task queues and, if requested, their statistics for that version.
    #[allow(deprecated)]
    pub(super) async fn describe_worker_deployment_version(
        &self,
        call: Call<DescribeWorkerDeploymentVersionRequest>,
    ) -> CallResult<DescribeWorkerDeploymentVersionResponse> {
        let request = call.request;
        let namespace = self.namespace_to_describe(&request.namespace)?;
        let named = deployment::version(request.deployment_version.as_ref(), &request.version)?;

        let record = self
            .service
            .deployment(&namespace, &named.deployment)
            .await?;
        let version = record.as_ref().and_then(|record| {
            let version = record
                .versions
                .iter()
                .find(|version| version.build_id == named.build)?;
            Some(version_info(record, version))
        });
        let info = version.ok_or_else(|| not_found(Refused::NoVersion.to_string()))?;

        let mut queues = Vec::with_capacity(info.task_queue_infos.len());
        for queue in &info.task_queue_infos {
            let mut shown = VersionTaskQueue {
                name: queue.name.clone(),
                r#type: queue.r#type,
                ..Default::default()
            };

            if request.report_task_queue_stats {
                let stats_request = DescribeTaskQueueRequest {
                    namespace: request.namespace.clone(),
                    task_queue: Some(TaskQueue {
                        name: queue.name.clone(),
                        ..TaskQueue::default()
                    }),
                    task_queue_type: queue.r#type,
                    report_stats: true,
                    ..DescribeTaskQueueRequest::default()
                };
                let described = self
                    .service
                    .version_backlog(Arc::clone(&namespace), &named, stats_request)
                    .await?;
                shown.stats = described.stats;
                shown.stats_by_priority_key = described.stats_by_priority_key;
            }
            queues.push(shown);
        }

        Ok(DescribeWorkerDeploymentVersionResponse {
            worker_deployment_version_info: Some(info),
            version_task_queues: queues,
        })
    }

    /// Lists a page of deployments, newest first. A page token holds the sort key of the previous page's last one.
    pub(super) async fn list_worker_deployments(
        &self,
        call: Call<ListWorkerDeploymentsRequest>,
    ) -> CallResult<ListWorkerDeploymentsResponse> {
        let request = call.request;
        let namespace = self.namespace_with_versions(&request.namespace)?;

        let mut all = self.service.deployments(&namespace);
        all.sort_by(|one, other| sort_key(one).cmp(&sort_key(other)));
        if !request.next_page_token.is_empty() {
            let after: Option<After> = self.open_token(&request.next_page_token);
            let after = after.ok_or_else(|| invalid("Invalid NextPageToken."))?;
            all.retain(|deployment| {
                sort_key(deployment) > (-after.created_ns, after.name.as_str())
            });
        }

        let size = page_size(request.page_size);
        let has_more = all.len() > size;
        let last_of_page = if has_more { all.get(size - 1) } else { None };
        let next = last_of_page.map(|last| After {
            created_ns: last.created_ns,
            name: last.name.clone(),
        });
        Ok(ListWorkerDeploymentsResponse {
            next_page_token: next
                .map(|after| self.seal().close(&after))
                .unwrap_or_default()
                .into(),
            worker_deployments: all
                .iter()
                .take(size)
                .map(|deployment| deployment_summary(deployment))
                .collect(),
        })
    }

    /// Makes a version, or unversioned workers, the current one of a deployment, and returns the previous version.
    #[allow(deprecated)]
    pub(super) async fn set_worker_deployment_current_version(
        &self,
        call: Call<SetWorkerDeploymentCurrentVersionRequest>,
    ) -> CallResult<SetWorkerDeploymentCurrentVersionResponse> {
        let request = call.request;
        let namespace = self.namespace_with_versions(&request.namespace)?;
        if request.deployment_name.is_empty() {
            return Err(invalid("deployment name cannot be empty"));
        }
        let build_id = deployment::routed_build(
            &request.deployment_name,
            &request.build_id,
            &request.version,
        )?;

        // `may_be_new` creates the version if it is unknown. The node fills in `busy_queues`, the task queues in use
        // that the new version must have too, unless the request asks to ignore missing ones.
        let set = SetCurrentBuild {
            may_be_new: request.allow_no_pollers,
            busy_queues: Vec::new(),
        };
        let change = ChangeDeployment {
            name: request.deployment_name.clone(),
            build_id,
            identity: request.identity,
            conflict_token: request.conflict_token,
            change: Some(Change::SetCurrent(set)),
            ..ChangeDeployment::default()
        };

        let guards_queues = !request.ignore_missing_task_queues;
        let changed = self
            .change_deployment(namespace, change, guards_queues)
            .await?;

        let previous = previous_version(request.deployment_name, &changed);
        Ok(SetWorkerDeploymentCurrentVersionResponse {
            conflict_token: changed.conflict_token,
            previous_version: old_string(previous.as_ref()),
            previous_deployment_version: previous.as_ref().map(Version::message),
        })
    }

    /// Sets the version that gets a percentage of a deployment's workflows, and returns the previous ramp. No version
    /// and a percentage of 0 end the ramp.
    #[allow(deprecated)]
    pub(super) async fn set_worker_deployment_ramping_version(
        &self,
        call: Call<SetWorkerDeploymentRampingVersionRequest>,
    ) -> CallResult<SetWorkerDeploymentRampingVersionResponse> {
        let request = call.request;
        let namespace = self.namespace_with_versions(&request.namespace)?;
        let build_id = deployment::routed_build(
            &request.deployment_name,
            &request.build_id,
            &request.version,
        )?;
        let percentage = request.percentage;
        if !(0.0..=100.0).contains(&percentage) {
            return Err(invalid("Percentage must be between 0 and 100 (inclusive)"));
        }

        // `may_be_new` creates the version if it is unknown. The node fills in `busy_queues`, the task queues in use
        // that the new version must have too, unless the request asks to ignore missing ones.
        let set = SetRampingBuild {
            ends: build_id.is_empty() && percentage == 0.0,
            percentage,
            may_be_new: request.allow_no_pollers,
            busy_queues: Vec::new(),
        };
        let change = ChangeDeployment {
            name: request.deployment_name.clone(),
            build_id,
            identity: request.identity,
            conflict_token: request.conflict_token,
            change: Some(Change::SetRamping(set)),
            ..ChangeDeployment::default()
        };

        let guards_queues = !request.ignore_missing_task_queues;
        let changed = self
            .change_deployment(namespace, change, guards_queues)
            .await?;

        let previous = previous_version(request.deployment_name, &changed);
        // The previous build id is absent if there was no ramp, and empty if the ramp led to unversioned workers.
        let had_ramp = changed.previous_build_id.is_some();
        Ok(SetWorkerDeploymentRampingVersionResponse {
            conflict_token: changed.conflict_token,
            previous_version: if had_ramp {
                old_string(previous.as_ref())
            } else {
                String::new()
            },
            previous_deployment_version: previous.as_ref().map(Version::message),
            previous_percentage: changed.previous_percentage,
        })
    }

    /// Sets or removes the manager of a deployment, which is the only identity that may then change its routing or
    /// delete its versions. Any identity may replace the manager.
    #[allow(deprecated)]
    pub(super) async fn set_worker_deployment_manager(
        &self,
        call: Call<SetWorkerDeploymentManagerRequest>,
    ) -> CallResult<SetWorkerDeploymentManagerResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        deployment::name(&request.deployment_name)?;
        if request.identity.is_empty() {
            return Err(invalid("Identity is required"));
        }

        let manager = match request.new_manager_identity {
            Some(NewManagerIdentity::Self_(true)) => request.identity.clone(),
            Some(NewManagerIdentity::ManagerIdentity(manager)) => manager,
            Some(NewManagerIdentity::Self_(false)) | None => String::new(),
        };
        validate::length("ManagerIdentity", &manager)?;
        let change = ChangeDeployment {
            name: request.deployment_name,
            identity: request.identity,
            conflict_token: request.conflict_token,
            change: Some(Change::SetManager(manager)),
            ..ChangeDeployment::default()
        };

        // The change routes no workflows, so there is no check for missing task queues.
        let changed = self.change_deployment(namespace, change, false).await?;
        Ok(SetWorkerDeploymentManagerResponse {
            conflict_token: changed.conflict_token,
            previous_manager_identity: changed.previous_manager,
        })
    }

    /// Creates a deployment that has no versions yet.
    pub(super) async fn create_worker_deployment(
        &self,
        call: Call<CreateWorkerDeploymentRequest>,
    ) -> CallResult<CreateWorkerDeploymentResponse> {
        let mut request = call.request;
        let namespace = self.namespace_for_start(&request.namespace)?;
        deployment::required_name(&request.deployment_name)?;
        // This only checks that versions of workers are enabled.
        self.namespace_with_versions(&request.namespace)?;
        validate::request_id::<R>(&mut request.request_id)?;
        let change = ChangeDeployment {
            name: request.deployment_name,
            identity: request.identity,
            request_id: request.request_id,
            change: Some(Change::Create(Empty {})),
            ..ChangeDeployment::default()
        };

        // The change routes no workflows, so there is no check for missing task queues.
        let changed = self.change_deployment(namespace, change, false).await?;
        Ok(CreateWorkerDeploymentResponse {
            conflict_token: changed.conflict_token,
        })
    }

    /// Creates a version of a deployment without waiting for one of its workers to poll.
    pub(super) async fn create_worker_deployment_version(
        &self,
        call: Call<CreateWorkerDeploymentVersionRequest>,
    ) -> CallResult<CreateWorkerDeploymentVersionResponse> {
        let mut request = call.request;
        let namespace = self.namespace_for_start(&request.namespace)?;
        let version = deployment::new_version(request.deployment_version.as_ref())?;
        // This only checks that versions of workers are enabled.
        self.namespace_with_versions(&request.namespace)?;
        validate::request_id::<R>(&mut request.request_id)?;

        if request.compute_config.is_some() {
            let text = "this server does not start workers: omit the compute configuration";
            return Err(Error::Unimplemented(text.into()).into());
        }
        let change = ChangeDeployment {
            name: version.deployment,
            build_id: version.build,
            identity: request.identity,
            request_id: request.request_id,
            change: Some(Change::CreateVersion(Empty {})),
            ..ChangeDeployment::default()
        };

        // The change routes no workflows, so there is no check for missing task queues.
        self.change_deployment(namespace, change, false).await?;
        Ok(CreateWorkerDeploymentVersionResponse::default())
    }

    /// Sets and removes entries in the metadata of a version, and returns the resulting metadata.
    #[allow(deprecated)]
    pub(super) async fn update_worker_deployment_version_metadata(
        &self,
        call: Call<UpdateWorkerDeploymentVersionMetadataRequest>,
    ) -> CallResult<UpdateWorkerDeploymentVersionMetadataResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let version = deployment::version(request.deployment_version.as_ref(), &request.version)?;
        if request.upsert_entries.is_empty() && request.remove_entries.is_empty() {
            return Err(invalid(
                "At least one of remove_entries or upsert_entries must be provided",
            ));
        }

        let update = UpdateBuildMetadata {
            upserted: request.upsert_entries,
            removed: request.remove_entries,
        };
        let change = ChangeDeployment {
            name: version.deployment,
            build_id: version.build,
            identity: request.identity,
            change: Some(Change::UpdateMetadata(update)),
            ..ChangeDeployment::default()
        };

        // The change routes no workflows, so there is no check for missing task queues.
        let changed = self.change_deployment(namespace, change, false).await?;
        let metadata = Some(VersionMetadata {
            entries: changed.metadata,
        });
        Ok(UpdateWorkerDeploymentVersionMetadataResponse { metadata })
    }

    #[allow(deprecated)]
    pub(super) async fn delete_worker_deployment_version(
        &self,
        call: Call<DeleteWorkerDeploymentVersionRequest>,
    ) -> CallResult<DeleteWorkerDeploymentVersionResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        let version = deployment::version(request.deployment_version.as_ref(), &request.version)?;
        let change = ChangeDeployment {
            name: version.deployment,
            build_id: version.build,
            identity: request.identity,
            change: Some(Change::DeleteVersion(DeleteBuild {
                skips_drainage: request.skip_drainage,
            })),
            ..ChangeDeployment::default()
        };

        self.change_deployment(namespace, change, false).await?;
        Ok(DeleteWorkerDeploymentVersionResponse::default())
    }

    pub(super) async fn delete_worker_deployment(
        &self,
        call: Call<DeleteWorkerDeploymentRequest>,
    ) -> CallResult<DeleteWorkerDeploymentResponse> {
        let request = call.request;
        let namespace = self.namespace(&request.namespace)?;
        deployment::name(&request.deployment_name)?;
        let change = ChangeDeployment {
            name: request.deployment_name,
            identity: request.identity,
            change: Some(Change::Delete(Empty {})),
            ..ChangeDeployment::default()
        };

        self.change_deployment(namespace, change, false).await?;
        Ok(DeleteWorkerDeploymentResponse::default())
    }

    /// Registers the version of a worker that is about to poll, with its task queue. That is how a version becomes
    /// known. An unversioned worker, or the poll of a sticky queue, is only validated. `older` is what the worker says
    /// of its build in the form that came before deployments.
    pub(super) async fn register_worker(
        &self,
        namespace: &Namespace,
        (options, older): (
            Option<&WorkerDeploymentOptions>,
            Option<&WorkerVersionCapabilities>,
        ),
        queue: Option<&TaskQueue>,
        queue_type: TaskQueueType,
    ) -> CallResult<()> {
        if let Some(older) = older {
            versioning::named_build(&older.build_id, older.use_versioning)?;
        }

        let version = deployment::worker(options, queue)?;
        if let (Some(version), Some(queue)) = (version, queue)
            && queue.kind() != TaskQueueKind::Sticky
        {
            self.service
                .register_worker(namespace, &version, &queue.name, queue_type)
                .await?;
        }
        Ok(())
    }

    /// Refuses a call of Temporal's first, deprecated API for deployments.
    fn first_deployments_are_gone<T>(&self, namespace: &str) -> CallResult<T> {
        self.namespace(namespace)?;
        let text =
            "Deployments are deprecated and no longer supported, use Worker Deployments instead";
        Err(Error::Unimplemented(text.into()).into())
    }

    pub(super) async fn describe_deployment(
        &self,
        call: Call<DescribeDeploymentRequest>,
    ) -> CallResult<DescribeDeploymentResponse> {
        self.first_deployments_are_gone(&call.request.namespace)
    }

    pub(super) async fn list_deployments(
        &self,
        call: Call<ListDeploymentsRequest>,
    ) -> CallResult<ListDeploymentsResponse> {
        self.first_deployments_are_gone(&call.request.namespace)
    }

    pub(super) async fn get_deployment_reachability(
        &self,
        call: Call<GetDeploymentReachabilityRequest>,
    ) -> CallResult<GetDeploymentReachabilityResponse> {
        self.first_deployments_are_gone(&call.request.namespace)
    }

    pub(super) async fn get_current_deployment(
        &self,
        call: Call<GetCurrentDeploymentRequest>,
    ) -> CallResult<GetCurrentDeploymentResponse> {
        self.first_deployments_are_gone(&call.request.namespace)
    }

    pub(super) async fn set_current_deployment(
        &self,
        call: Call<SetCurrentDeploymentRequest>,
    ) -> CallResult<SetCurrentDeploymentResponse> {
        self.first_deployments_are_gone(&call.request.namespace)
    }
}

/// The version that was current or ramping before a change. `None` if that was the unversioned workers, or there was none.
fn previous_version(deployment: String, changed: &DeploymentChanged) -> Option<Version> {
    let build = changed
        .previous_build_id
        .as_ref()
        .filter(|build| !build.is_empty())?;
    Some(Version::new(deployment, build.clone()))
}
