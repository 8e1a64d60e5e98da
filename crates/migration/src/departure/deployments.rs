//! Worker deployments on the way back. Temporal learns a version and its task queues only from the polls of its workers, so the
//! operator has to run those there once. Until it knows a queue, it gives a pinned run's activities there to any version.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::deployment::v1::{RoutingConfig, WorkerDeploymentVersion};
use mainstay_api::temporal::enums::v1::VersioningBehavior;
use mainstay_api::temporal::workflow::v1::versioning_override::Override;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;

use super::Departure;
use crate::Result;
use crate::runs::Run;
use crate::server::{Server, call, found, request};

const KIND: &str = "worker deployment";

/// A version by the name of its deployment, and its build id.
pub(super) type Version = (String, String);

fn named(version: &WorkerDeploymentVersion) -> Version {
    (version.deployment_name.clone(), version.build_id.clone())
}

/// The version of its workers that a run must stay on.
pub(super) fn pinned_version(run: &Run) -> Option<Version> {
    let versioning = run.info.versioning_info.as_ref()?;
    let chosen = versioning.versioning_override.as_ref();
    let version = match chosen.and_then(|chosen| chosen.r#override.as_ref()) {
        Some(Override::Pinned(pinned)) => &pinned.version,
        Some(Override::AutoUpgrade(_)) => return None,
        _ if versioning.behavior() == VersioningBehavior::Pinned => &versioning.deployment_version,
        _ => return None,
    };
    version.as_ref().map(named)
}

/// The build id of a version, which is empty if there is none.
fn build_id(version: &Option<WorkerDeploymentVersion>) -> &str {
    version.as_ref().map_or("", |version| &version.build_id)
}

impl Server {
    /// The routing of a deployment, which is empty if that does not exist.
    async fn routing(&self, name: &str) -> Result<RoutingConfig> {
        let deployment_name = name.into();
        let described = found(
            call!(
                self,
                api::DescribeWorkerDeploymentRequest { deployment_name }
            )
            .await,
        )?;
        let routing = described.and_then(|it| it.worker_deployment_info?.routing_config);
        Ok(routing.unwrap_or_default())
    }

    /// The names and types of a version's task queues.
    #[allow(deprecated)]
    async fn queues_of(&self, (name, build_id): &Version) -> Result<BTreeSet<(String, i32)>> {
        let deployment_version = Some(WorkerDeploymentVersion {
            deployment_name: name.clone(),
            build_id: build_id.clone(),
        });
        let described = found(
            call!(
                self,
                api::DescribeWorkerDeploymentVersionRequest { deployment_version }
            )
            .await,
        )?;
        let info = described.and_then(|it| it.worker_deployment_version_info);
        let queues = info.into_iter().flat_map(|info| info.task_queue_infos);
        Ok(queues.map(|queue| (queue.name, queue.r#type)).collect())
    }
}

impl Departure {
    /// Checks that the target knows each version that runs are pinned or routed to, and then copies the routing.
    pub(super) async fn copy_deployments(&self) -> Result<()> {
        let source = &self.migration.source;
        let mut listed =
            source.list_if_supported(request!(source, api::ListWorkerDeploymentsRequest {}));
        while let Some(deployment) = listed.try_next().await? {
            let name = &deployment.name;
            let wanted = source.routing(name).await?;

            let mut needed = lock(&self.pinned_versions).clone();
            needed.retain(|(deployment, _)| deployment == name);
            let routed = [
                &wanted.current_deployment_version,
                &wanted.ramping_deployment_version,
            ];
            needed.extend(routed.into_iter().flatten().map(named));

            let mut knows_all = true;
            for version in &needed {
                knows_all &= self.check_version(version).await?;
            }
            if knows_all && !needed.is_empty() && !self.is_dry_run() {
                let copied = self.copy_routing(name, &wanted).await;
                self.migration.block_if_refused(KIND, name, copied)?;
            }
        }
        Ok(())
    }

    /// Returns whether the target knows all task queues of a version. Reports a blocker if not.
    async fn check_version(&self, version: &Version) -> Result<bool> {
        let migration = &self.migration;
        let wanted = migration.source.queues_of(version).await?;
        let known = if self.target.namespace_id.is_empty() {
            BTreeSet::new()
        } else {
            migration.target.queues_of(version).await?
        };

        let Some((queue, _)) = wanted.difference(&known).next() else {
            return Ok(true);
        };
        let (name, build_id) = version;
        migration.block(
            KIND,
            name,
            &format!("the target does not know that its version {build_id:?} polls task queue {queue:?}"),
            "after --prepare has created the namespace, run that version's workers there for a moment, and stop them before the cutover",
        );
        Ok(false)
    }

    /// Makes the target's current and ramping versions those of the source.
    async fn copy_routing(&self, name: &str, wanted: &RoutingConfig) -> Result<()> {
        let target = &self.migration.target;
        let stored = target.routing(name).await?;
        if build_id(&wanted.current_deployment_version)
            != build_id(&stored.current_deployment_version)
        {
            call!(
                target,
                api::SetWorkerDeploymentCurrentVersionRequest {
                    deployment_name: name.into(),
                    build_id: build_id(&wanted.current_deployment_version).into(),
                    identity: IDENTITY.into(),
                    ignore_missing_task_queues: true
                }
            )
            .await?;
        }

        let has_same_ramp = build_id(&wanted.ramping_deployment_version)
            == build_id(&stored.ramping_deployment_version)
            && wanted.ramping_version_percentage == stored.ramping_version_percentage;
        if !has_same_ramp {
            call!(
                target,
                api::SetWorkerDeploymentRampingVersionRequest {
                    deployment_name: name.into(),
                    build_id: build_id(&wanted.ramping_deployment_version).into(),
                    percentage: wanted.ramping_version_percentage,
                    identity: IDENTITY.into(),
                    ignore_missing_task_queues: true
                }
            )
            .await?;
        }
        Ok(())
    }
}
