//! The worker deployments of a migration: the import of their copies, and the routing revisions that copied runs may keep.

use bytes::Bytes;
use mainstay_api::admin::DeploymentCopy;
use mainstay_api::log::{ChangeDeployment, ImportDeployment, change_deployment::Change};
use mainstay_api::record::DeploymentRecord;
use mainstay_api::temporal::deployment::v1::WorkerDeploymentVersion;
use mainstay_api::temporal::workflowservice::v1::DescribeWorkflowExecutionResponse;
use mainstay_api::wire::known_at;
use mainstay_base::features;
use mainstay_base::limits::{ID_LENGTH_MAX, IMPORT_SIZE_MAX};
use mainstay_engine::Error;
use mainstay_node::service::{Namespace, Service};
use mainstay_runtime::Runtime;
use prost::Message;

use super::Admin;
use super::import::KnownRevisions;
use crate::status::CallResult;
use crate::validate;

impl<R: Runtime, S: Service> Admin<R, S> {
    /// Stores, replaces or removes the copy of a deployment, as part of a pass. The metadata group checks its content.
    pub(super) async fn import_deployment(
        &self,
        namespace: Namespace,
        pass: u64,
        copy: DeploymentCopy,
    ) -> CallResult<()> {
        let level = self.0.service.feature_level();
        if level < features::COMPLETE_COPIES {
            let text =
                "worker deployments can be copied once all nodes of the cluster are upgraded";
            return Err(Error::FailedPrecondition(text.into()).into());
        }
        validate::deployment::name(&copy.name)?;

        let mut record = Bytes::new();
        if let Some(mut given) = copy.record {
            given.name.clone_from(&copy.name);
            check_sizes(&given)?;
            record = known_at::<DeploymentRecord>(level, given.encode_to_vec().into());
        }

        let change = ChangeDeployment {
            name: copy.name,
            change: Some(Change::Copy(ImportDeployment { pass, record })),
            ..ChangeDeployment::default()
        };
        // The routing is the source's, so no task queue is left behind that was not left behind there.
        let guards_queues = false;
        self.0
            .service
            .change_deployment(namespace, change, guards_queues)
            .await?;
        Ok(())
    }
}

/// Holds the copy of a deployment to the lengths that other requests meet.
fn check_sizes(record: &DeploymentRecord) -> CallResult<()> {
    validate::at_most("deployment", record.encoded_len(), "bytes", IMPORT_SIZE_MAX)?;
    validate::length("manager", &record.manager)?;
    validate::length("last_modifier", &record.last_modifier)?;

    for version in &record.versions {
        validate::length("last_modifier", &version.last_modifier)?;
        validate::length("request_id", &version.request_id)?;
        for queue in &version.queues {
            validate::required_name("TaskQueue", &queue.name, ID_LENGTH_MAX)?;
        }
    }
    Ok(())
}

/// Clears the routing revision in the encoded description of a run, unless its deployment has reached it here.
pub(super) fn adapt_description(encoded: &mut Bytes, revisions: &KnownRevisions) {
    // A description that cannot be read is refused by the engine.
    let Ok(mut description) = DescribeWorkflowExecutionResponse::decode(encoded.clone()) else {
        return;
    };
    let info = description.workflow_execution_info.as_mut();
    let Some(versioning) = info.and_then(|info| info.versioning_info.as_mut()) else {
        return;
    };

    // During a transition the revision is that of the routing which has begun it.
    let version: Option<&WorkerDeploymentVersion> = match &versioning.version_transition {
        Some(transition) => transition.deployment_version.as_ref(),
        None => versioning.deployment_version.as_ref(),
    };
    let revision = revisions.keep_or_clear(version, versioning.revision_number);

    if revision != versioning.revision_number {
        versioning.revision_number = revision;
        *encoded = description.encode_to_vec().into();
    }
}
