//! Worker deployments. Each is copied whole: its routing, and every version with its task queues, drainage and metadata.
//!
//! The task queues decide about data. A pinned run's activity stays on the run's version only in a queue that this version
//! is known to have, and a version's workers may come to the target long after those of another.

use std::collections::BTreeSet;

use futures_util::TryStreamExt;
use mainstay_api::admin::{DeploymentCopy, ImportCopyRequest};
use mainstay_api::log::ImportCopy;
use mainstay_api::record::DeploymentRecord;
use mainstay_api::temporal::deployment::v1::{WorkerDeploymentInfo, WorkerDeploymentVersionInfo};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sync::lock;
use mainstay_base::{features, sometimes};
use mainstay_deployments::{
    CopyProblem, Version, check_copy, copied_deployment, copied_version, old_string,
};
use tonic::Code;

use crate::run_checks::Obstacle;
use crate::runs::Run;
use crate::server::{Server, call, found, request, unless};
use crate::target_limits::{FINISH_UPGRADE, RAISE_SETTING};
use crate::{Migration, Result};

/// The kind of this module's findings.
const KIND: &str = "worker deployment";
/// What Temporal answers to a call about deployments while they are turned off, or before it had them.
const TURNED_OFF: [Code; 2] = [Code::PermissionDenied, Code::Unimplemented];

/// What the current pass has done about worker deployments.
#[derive(Default)]
pub(crate) struct DeploymentsOfPass {
    pub(crate) copied: Vec<DeploymentRecord>,
    /// The names that were looked up for closed runs. Millions of these may name one deployment that is deleted.
    named_by_closed_runs: BTreeSet<String>,
}

impl Server {
    /// Describes a worker deployment. `None` if it does not exist.
    async fn deployment(&self, name: &str) -> Result<Option<WorkerDeploymentInfo>> {
        let request = request!(
            self,
            api::DescribeWorkerDeploymentRequest {
                deployment_name: name.into()
            }
        );
        let described = found(self.call(&request).await)?;
        Ok(described.and_then(|description| description.worker_deployment_info))
    }

    /// Describes a version. `None` if it does not exist.
    #[allow(deprecated)]
    async fn version(&self, version: &Version) -> Result<Option<WorkerDeploymentVersionInfo>> {
        // Temporal 1.27 knows only the deprecated string.
        let request = request!(
            self,
            api::DescribeWorkerDeploymentVersionRequest {
                version: old_string(Some(version)),
                deployment_version: Some(version.message())
            }
        );
        let described = found(self.call(&request).await)?;
        Ok(described.and_then(|description| description.worker_deployment_version_info))
    }

    /// The names of the deployments that the list shows.
    async fn deployment_names(&self) -> Result<Vec<String>> {
        let mut listed =
            self.list_if_supported(request!(self, api::ListWorkerDeploymentsRequest {}));
        let mut names = Vec::new();
        while let Some(deployment) = listed.try_next().await? {
            names.push(deployment.name);
        }
        Ok(names)
    }
}

impl Migration {
    /// Makes the target's deployments like the source's. A dry run only checks them.
    pub(crate) async fn copy_deployments(&self) -> Result<()> {
        let mut of_pass = self.deployments.lock().await;
        *of_pass = DeploymentsOfPass::default();
        let mut names = self.source.deployment_names().await?;

        // An earlier pass may have copied a deployment that the source has deleted since, or does not list yet. The deleted
        // ones go first, so that they count against no limit.
        if !self.options.is_dry_run && self.why_target_takes_no_deployments().is_none() {
            for name in self.target.deployment_names().await? {
                if names.contains(&name) {
                    continue;
                }
                match unless(self.source.deployment(&name).await, &TURNED_OFF)? {
                    Some(Some(_)) => names.push(name),
                    Some(None) => self.import_deployment(&name, None).await?,
                    None => {}
                }
            }
        }

        for name in names {
            self.copy_deployment(&name, &mut of_pass.copied).await?;
        }
        Ok(())
    }

    /// Copies the deployment of an open run if this pass has not, since the source's list may lag. Returns an obstacle if
    /// the run would arrive without it.
    pub(crate) async fn copy_deployment_of(&self, run: &Run) -> Result<Option<Obstacle>> {
        let name = &run.info.worker_deployment_name;
        if name.is_empty() || run.info.versioning_info.is_none() {
            return Ok(None);
        }
        if self.has_target_opened() {
            return self.check_deployment_has_moved(name).await;
        }

        let mut of_pass = self.deployments.lock().await;
        match self.copy_deployment(name, &mut of_pass.copied).await {
            Err(error) if error.is(&TURNED_OFF) => Ok(Some(Obstacle::Lasting(format!(
                "its worker deployment {name:?} cannot be read: {error}"
            )))),
            result => result.map(|()| None),
        }
    }

    /// Copies the deployment of a closed run if this pass has not, since the source's list may lag. The target clears a run's
    /// routing revision unless it has the deployment, and no later pass copies a closed run again.
    pub(crate) async fn copy_deployment_of_closed(&self, run: &Run) -> Result<()> {
        let name = &run.info.worker_deployment_name;
        let versioning = run.info.versioning_info.as_ref();
        let has_revision = versioning.is_some_and(|versioning| versioning.revision_number > 0);
        if name.is_empty() || !has_revision || self.has_target_opened() {
            return Ok(());
        }

        let mut of_pass = self.deployments.lock().await;
        if of_pass.named_by_closed_runs.contains(name) {
            return Ok(());
        }

        // A closed run is routed nowhere, so it also moves if its deployment cannot be read.
        let copied = self.copy_deployment(name, &mut of_pass.copied).await;
        unless(copied, &TURNED_OFF)?;
        of_pass.named_by_closed_runs.insert(name.clone());
        Ok(())
    }

    /// For a run that the cutover has missed. An open target takes no copies of deployments, since its operator may have
    /// changed them.
    async fn check_deployment_has_moved(&self, name: &str) -> Result<Option<Obstacle>> {
        let at_target = unless(self.target.deployment(name).await, &TURNED_OFF)?.flatten();
        if at_target.is_some() {
            return Ok(None);
        }

        let at_source = unless(self.source.deployment(name).await, &TURNED_OFF)?;
        let is_deleted_at_source = matches!(at_source, Some(None));
        if is_deleted_at_source {
            return Ok(None);
        }
        Ok(Some(Obstacle::Lasting(format!(
            "the target lacks its worker deployment {name:?} until the workers of its version have polled there"
        ))))
    }

    /// Copies a deployment and adds it to `copied`, unless it is there. What keeps it from moving becomes a blocker.
    async fn copy_deployment(&self, name: &str, copied: &mut Vec<DeploymentRecord>) -> Result<()> {
        if copied.iter().any(|record| record.name == name) {
            return Ok(());
        }
        let Some(info) = self.source.deployment(name).await? else {
            return Ok(());
        };
        let mut record = self.read_deployment(&info).await?;

        let limits = lock(&self.target_limits).deployments.unwrap_or_default();
        if let Some((problem, remedy)) = self.why_target_takes_no_deployments() {
            self.block(KIND, name, problem, remedy);
        } else if let Err(problem) = check_copy(&record, copied, limits) {
            let remedy = match problem {
                CopyProblem::AboveLimit { .. } => RAISE_SETTING,
                _ => "change or remove it at the source",
            };
            self.block(KIND, name, &problem.to_string(), remedy);
        } else if !self.options.is_dry_run {
            sometimes!("migration: worker deployment copied");
            let imported = self.import_deployment(name, Some(record.clone())).await;
            self.block_if_refused(KIND, name, imported)?;
        }

        // Only its task queues count against the limits of the next deployments.
        for version in &mut record.versions {
            version.metadata.clear();
        }
        copied.push(record);
        Ok(())
    }

    /// Reads the versions of a described deployment from the source, and returns its record.
    #[allow(deprecated)]
    async fn read_deployment(&self, info: &WorkerDeploymentInfo) -> Result<DeploymentRecord> {
        let mut record = copied_deployment(info);

        // A description has the newest version first, and a record the oldest.
        for summary in info.version_summaries.iter().rev() {
            let named = Version::of_either(summary.deployment_version.as_ref(), &summary.version);
            let described = match &named {
                Some(version) => self.source.version(version).await?,
                None => None,
            };

            let Some(described) = described else {
                let problem = format!(
                    "the source lists its version {:?}, and does not describe it",
                    summary.version
                );
                let remedy = "repeat the command, or delete that version at the source";
                self.block(KIND, &info.name, &problem, remedy);
                continue;
            };
            if described.compute_config.is_some() {
                let problem = format!(
                    "the source starts the workers of its version {:?}, and the target does not",
                    summary.version
                );
                self.warn(KIND, &info.name, &problem, "run those workers yourself");
            }
            record.versions.push(copied_version(summary, &described));
        }

        // Temporal 1.27 describes the versions in no order.
        record.versions.sort_by_key(|version| version.created_ns);
        Ok(record)
    }

    /// The problem and its remedy, if the target cannot store copies of deployments.
    fn why_target_takes_no_deployments(&self) -> Option<(&'static str, &'static str)> {
        let target = lock(&self.target_limits);
        if target.feature_level < features::COMPLETE_COPIES {
            let problem = "the target cannot store the task queues of its versions yet";
            return Some((problem, FINISH_UPGRADE));
        }
        if !target.has_deployments {
            let problem = "worker deployments are turned off at the target";
            return Some((problem, "set system.enableDeploymentVersions to true there"));
        }
        None
    }

    /// Stores the copy of a deployment at the target, or removes it, as part of the current pass.
    async fn import_deployment(&self, name: &str, record: Option<DeploymentRecord>) -> Result<()> {
        let pass = lock(&self.record).pass;
        let name = name.to_owned();
        call!(
            self.target,
            ImportCopyRequest {
                namespace_id: self.target_id.clone(),
                copy: Some(ImportCopy { pass, change: None }),
                deployment: Some(DeploymentCopy { name, record })
            }
        )
        .await
        .map(drop)
    }
}
