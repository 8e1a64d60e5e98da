//! Runs that the source cannot read. A closed one is left out with a warning, and an open one is a blocker.

use bytes::Bytes;
use futures_util::TryStreamExt;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::RunId;
use tonic::{Code, Status};

use crate::runs::Run;
use crate::server::request;
use crate::tries::{READ_AGAIN_AFTER, Setback, Tries};
use crate::{Error, Migration, Result, Side};

impl Error {
    /// Whether the source has failed to read one run, or has answered with bytes that do not decode.
    pub(crate) fn is_damage(&self) -> bool {
        let is_read_of_run = matches!(
            self,
            Self::Call {
                side: Side::Source,
                method: "DescribeWorkflowExecution" | "GetWorkflowExecutionHistory",
                ..
            }
        );
        is_read_of_run && self.is(&[Code::DataLoss, Code::Internal, Code::Unknown])
    }

    /// For the history of a run that was just described: if it is not found, it is lost. A run that is being deleted is no
    /// longer described when it is read again.
    pub(crate) fn missing_as_damage(mut self) -> Self {
        let is_missing = self.is(&[Code::NotFound]) && !self.is_namespace_not_found();
        if is_missing && let Self::Call { status, .. } = &mut self {
            *status = Status::data_loss(status.message());
        }
        self
    }

    /// Names the workflow that a call to the source was for, so that the operator can skip it.
    pub(crate) fn about(mut self, workflow_id: &str) -> Self {
        if let Self::Call {
            side: Side::Source,
            status,
            ..
        } = &mut self
        {
            let message = format!("{} (workflow {workflow_id:?})", status.message());
            *status =
                Status::with_details(status.code(), message, status.details().to_vec().into());
        }
        self
    }
}

impl Run {
    /// A run of which the source tells nothing. It counts as open, since nothing may be lost.
    pub(crate) fn unknown(id: &WorkflowExecution) -> Box<Self> {
        let info = WorkflowExecutionInfo {
            execution: Some(id.clone()),
            status: WorkflowExecutionStatus::Running as i32,
            ..<_>::default()
        };
        Self::of_row(&id.workflow_id, info)
    }

    fn of_row(workflow_id: &str, info: WorkflowExecutionInfo) -> Box<Self> {
        let description = api::DescribeWorkflowExecutionResponse {
            workflow_execution_info: Some(info),
            ..<_>::default()
        };
        Self::new(workflow_id, description)
    }
}

impl Migration {
    /// Repeats a read of the source while it fails as a damaged run does, since a passing failure of the source's database looks
    /// the same. Only an error that outlasts these tries may be taken for damage.
    pub(crate) async fn retry_if_damaged<T, F>(&self, read: impl Fn() -> F) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        let mut tries = Tries::default();
        loop {
            match Box::pin(read()).await {
                Err(error) if error.is_damage() && tries.outlast(Setback::FailedRead) => {
                    tries = tries.after(Setback::FailedRead);
                    self.host.sleep(READ_AGAIN_AFTER.get()).await;
                }
                result => return result,
            }
        }
    }

    /// Reads the events of a run that the source has just described, as [`crate::server::Server::history`] does. A history
    /// that is missing is damage.
    pub(crate) async fn source_history(&self, run: &Run, bytes_max: usize) -> Result<Vec<Bytes>> {
        let events = self.source.history(run, bytes_max).await;
        events.map_err(Error::missing_as_damage)
    }

    /// What the source can still tell of a damaged run: its description, or else its row in the lists. `None` if it has
    /// neither.
    pub(crate) async fn describe_damaged(
        &self,
        id: &WorkflowExecution,
    ) -> Result<Option<Box<Run>>> {
        match self.source.describe(id).await {
            Err(error) if error.is_damage() => {}
            described => return described,
        }

        // Only a UUID can be put into a query without escaping.
        let Ok(run_id) = id.run_id.parse::<RunId>() else {
            return Ok(None);
        };
        let query = format!("RunId = '{run_id}'");
        let row: Option<WorkflowExecutionInfo> = self
            .source
            .list(request!(
                self.source,
                api::ListWorkflowExecutionsRequest { query }
            ))
            .try_next()
            .await?;

        Ok(row.map(|info| Run::of_row(&id.workflow_id, info)))
    }
}
