//! Finds the run that a link means, if it may have moved to archival.

use axum::http::StatusCode;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeWorkflowExecutionResponse, ListArchivedWorkflowExecutionsRequest,
};
use tonic::Code;

use super::RunRef;
use crate::api::with_timeout;
use crate::link::parameters;
use crate::problem::Problem;
use crate::{Ui, query};

/// A run's description, and where it came from.
pub struct FoundRun {
    pub described: DescribeWorkflowExecutionResponse,
    pub is_archived: bool,
}

impl RunRef {
    /// Describes the run, be it in the cluster or in archival. A description does not say which, so the cluster is
    /// asked by itself first.
    pub async fn find(&self, ui: &Ui) -> Result<FoundRun, Problem> {
        match self.describe(ui).await {
            Err(problem) if problem.status == StatusCode::NOT_FOUND => {
                let request = self.describe_request();
                Ok(FoundRun {
                    described: with_timeout(
                        ui.api.workflows().describe_workflow_execution(request),
                    )
                    .await?,
                    is_archived: true,
                })
            }
            described => Ok(FoundRun {
                described: described?,
                is_archived: false,
            }),
        }
    }

    /// Where a link without a run id leads once the cluster has no run of the workflow: to the archived run that
    /// closed last, or to the list if its first page does not decide. Fails with `missing`, the cluster's answer, if no
    /// archived run is found.
    pub(super) async fn latest_archived_address(
        &self,
        ui: &Ui,
        missing: Problem,
    ) -> Result<String, Problem> {
        let filter = query::equals("WorkflowId", &self.workflow_id);
        let request = ListArchivedWorkflowExecutionsRequest {
            namespace: self.namespace.clone(),
            page_size: 1,
            query: filter.clone(),
            ..Default::default()
        };
        let page = match with_timeout(
            ui.api
                .workflows()
                .list_archived_workflow_executions(request),
        )
        .await
        {
            // The namespace or the cluster has no archival.
            Err(problem)
                if matches!(
                    problem.code,
                    Some(Code::InvalidArgument | Code::Unimplemented)
                ) =>
            {
                return Err(missing);
            }
            // Archival was stopped, or an object is damaged or in a cold tier. The workflow may be there all the same.
            Err(problem) if problem.code == Some(Code::FailedPrecondition) => {
                let message = format!(
                    "{}. Archived runs could not be searched: {}",
                    missing.message, problem.message
                );
                return Err(Problem { message, ..missing });
            }
            page => page?,
        };

        let links = self.links(ui);
        if let Some(run) = page
            .executions
            .first()
            .and_then(|info| info.execution.as_ref())
        {
            return Ok(links.run(&run.workflow_id, &run.run_id));
        }
        if page.next_page_token.is_empty() {
            return Err(missing);
        }
        Ok(links.page("archived") + &parameters(&[("query", &filter)]))
    }
}
