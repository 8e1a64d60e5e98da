//! Features that a Temporal source has switched off: schedules, batch jobs and worker deployments.
//!
//! A switch closes only the API. What was created before goes on as a hidden workflow, so those are looked for.

use futures_util::{StreamExt, TryStreamExt};
use mainstay_api::temporal::workflowservice::v1 as api;
use tonic::Code;

use crate::passes::RUNNING;
use crate::server::{Items, request};
use crate::{Error, Migration, Result};

/// Temporal answers as if a right were missing, and only this text differs. "List is disabled on this namespace" does not
/// match, and must not: that setting hides what is there.
const SWITCHED_OFF: &str = "are disabled on this namespace";

/// The schedules of Temporal's new scheduler are listed under the id of its component.
const NEW_SCHEDULER_DIVISION: &str = "403648407";

/// Whether a call has failed because the server's settings turn its feature off.
pub(crate) fn is_switched_off(error: &Error) -> bool {
    matches!(error, Error::Call { status, .. }
        if status.code() == Code::PermissionDenied && status.message().contains(SWITCHED_OFF))
}

impl Migration {
    /// The ids of the open workflows in a division, without the prefix that Temporal has added.
    fn hidden<'a>(&'a self, division: &str, prefix: &'a str) -> Items<'a, String> {
        let query = format!("TemporalNamespaceDivision = '{division}' AND {RUNNING}");
        let listed = self.source.list(request!(
            self.source,
            api::ListWorkflowExecutionsRequest { query }
        ));
        Box::pin(listed.try_filter_map(move |info| async move {
            let id = info.execution.unwrap_or_default().workflow_id;
            Ok(id.strip_prefix(prefix).map(str::to_owned))
        }))
    }

    /// Reports each schedule as a blocker. It still starts workflows, and can be neither read nor paused.
    pub(crate) async fn report_hidden_schedules(&self) -> Result<()> {
        let mut ids = self
            .hidden("TemporalScheduler", "temporal-sys-scheduler:")
            .chain(self.hidden(NEW_SCHEDULER_DIVISION, ""));
        while let Some(id) = ids.try_next().await? {
            self.block(
                "schedule",
                &id,
                "it exists, but the source has switched off the calls that read and pause it",
                "set frontend.enableSchedules to true at the source",
            );
        }
        Ok(())
    }

    /// Reports each running batch job as a blocker.
    pub(crate) async fn report_hidden_jobs(&self) -> Result<()> {
        let mut ids = self.hidden("TemporalBatcher", "");
        while let Some(id) = ids.try_next().await? {
            self.block(
                "batch job",
                &id,
                "it is running",
                "let it end, or terminate the workflow with its id",
            );
        }
        Ok(())
    }

    /// Warns of each worker deployment.
    pub(crate) async fn report_hidden_deployments(&self) -> Result<()> {
        let mut names = self.hidden(
            "TemporalWorkerDeployment",
            "temporal-sys-worker-deployment:",
        );
        while let Some(name) = names.try_next().await? {
            self.warn(
                "worker deployment",
                &name,
                "it does not move, since the source has switched off the calls that read it",
                "if it is in use, set system.enableDeploymentVersions to true at the source",
            );
        }
        Ok(())
    }
}
