//! The last result and failure of a schedule, which its next workflow gets. No description has them.
//!
//! The latest action's workflow was started with both, so they follow from its first event and from how it has closed.

use bytes::Bytes;
use futures_util::TryStreamExt;
use mainstay_api::log::ScheduleCopy;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{HistoryEventFilterType, ScheduleOverlapPolicy};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::workflowservice::v1 as api;
use prost::Message;

use crate::runs::execution;
use crate::server::{Server, found, request};
use crate::{Migration, Result};

/// What a schedule gives to its next workflow, encoded. Each part is empty if there is none.
struct LastResult {
    result: Bytes,
    failure: Bytes,
}

impl Server {
    /// The attributes of the first event of a run that passes `filter`. `None` if there is no such run or event.
    pub(crate) async fn first_event(
        &self,
        run: &WorkflowExecution,
        filter: HistoryEventFilterType,
    ) -> Result<Option<Attributes>> {
        let request = request!(
            self,
            api::GetWorkflowExecutionHistoryRequest {
                execution: Some(run.clone()),
                maximum_page_size: 1,
                history_event_filter_type: filter as i32,
                skip_archival: true
            }
        );
        let encoded = found(self.list(request).try_next().await)?.flatten();
        let event = encoded.and_then(|encoded| HistoryEvent::decode(encoded).ok());
        Ok(event.and_then(|event| event.attributes))
    }

    /// Reads the last result and failure from the chain of runs that begins with `first`. `None` if this server lacks that run.
    async fn read_last_result(&self, first: &WorkflowExecution) -> Result<Option<LastResult>> {
        let first_event = self
            .first_event(first, HistoryEventFilterType::AllEvent)
            .await?;
        let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = first_event else {
            return Ok(None);
        };
        let mut last = LastResult {
            result: encoded(started.last_completion_result),
            failure: encoded(started.continued_failure),
        };

        // A workflow that is still open reports its close to the copy of the schedule.
        let latest = self.describe(&execution(&first.workflow_id, "")).await?;
        let Some(closed) =
            latest.filter(|run| !run.is_open() && run.info.first_run_id == first.run_id)
        else {
            return Ok(Some(last));
        };

        let close_event = self
            .first_event(&closed.id, HistoryEventFilterType::CloseEvent)
            .await?;
        match close_event {
            Some(Attributes::WorkflowExecutionCompletedEventAttributes(completed)) => {
                last.result = encoded(completed.result);
                last.failure = Bytes::new();
            }
            Some(Attributes::WorkflowExecutionFailedEventAttributes(failed)) => {
                last.failure = encoded(failed.failure);
            }
            _ => {}
        }
        Ok(Some(last))
    }
}

/// A message as bytes, which are empty if there is none.
fn encoded(message: Option<impl Message>) -> Bytes {
    message.map_or_else(Bytes::new, |message| message.encode_to_vec().into())
}

impl Migration {
    /// Adds to the copy of a schedule its last result and failure. Call it after the runs are copied.
    pub(crate) async fn add_last_result(
        &self,
        description: &api::DescribeScheduleResponse,
        copy: &mut ScheduleCopy,
    ) -> Result<()> {
        // Workflows that run side by side get no result of a predecessor.
        let policies = description
            .schedule
            .as_ref()
            .and_then(|schedule| schedule.policies);
        let policy = policies.unwrap_or_default().overlap_policy();
        if self.options.is_dry_run || policy == ScheduleOverlapPolicy::AllowAll {
            return Ok(());
        }

        let latest = description
            .info
            .as_ref()
            .and_then(|info| info.recent_actions.last())
            .and_then(|action| action.start_workflow_result.as_ref());
        let Some(first) = latest else {
            return Ok(());
        };

        // The target has the workflow unless the user has left it out, and its calls do not count against the source's rate.
        let mut last = self.target.read_last_result(first).await?;
        if last.is_none() {
            let read = || self.source.read_last_result(first);
            last = match self.retry_if_damaged(read).await {
                // A damaged run that has closed is left out, and must not stop the migration here either.
                Err(error) if error.is_damage() => None,
                read => read?,
            };
        }

        if let Some(last) = last {
            copy.last_result = last.result;
            copy.last_failure = last.failure;
        } else {
            self.warn(
                "schedule",
                &copy.schedule_id,
                "its latest workflow is deleted, damaged or past its retention, so the next one gets no last result",
                "trigger it before the cutover, if its workflows read that result",
            );
        }
        Ok(())
    }
}
