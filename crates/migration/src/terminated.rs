//! A run of the source as it was before `--finish` terminated it or its relatives.
//!
//! A termination shows in up to three histories: the run's own, its parent's, and by the parent close policy those of its
//! children. A missed run moves without these events.

use bytes::Bytes;
use futures_util::TryStreamExt;
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, WorkflowExecutionStatus as Status};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as A};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::time_ns;

use crate::finish::REASON;
use crate::run_checks::author;
use crate::runs::{Run, decoded};
use crate::server::{Server, request};
use crate::{Error, Migration, Result};

/// The most generations of a family that are followed. It ends a cycle in what the source says.
pub(crate) const GENERATIONS_MAX: usize = 100;

/// Whether an event is a termination by `--finish`, or by an operator who has done that part of it by hand.
pub(crate) fn is_termination_by_finish(event: &HistoryEvent) -> bool {
    matches!(
        &event.attributes,
        Some(A::WorkflowExecutionTerminatedEventAttributes(terminated))
            if terminated.identity == IDENTITY || terminated.reason == REASON
    )
}

impl Server {
    async fn last_event(&self, run: &WorkflowExecution) -> Result<Option<HistoryEvent>> {
        let mut listed = self.list(request!(
            self,
            api::GetWorkflowExecutionHistoryRequest {
                execution: Some(run.clone()),
                skip_archival: true
            }
        ));

        let mut last = None;
        while let Some(event) = listed.try_next().await.map_err(Error::missing_as_damage)? {
            last = Some(event);
        }
        Ok(decoded(last.as_slice()).next())
    }
}

impl Migration {
    /// Whether `--finish` has terminated a run, or an ancestor whose parent close policies have then reached it.
    pub(crate) async fn was_ended_by_finish(&self, id: &WorkflowExecution) -> Result<bool> {
        let mut id = id.clone();
        let mut child_close_ns = i64::MAX;

        for _ in 0..GENERATIONS_MAX {
            let Some(run) = self.source.describe(&id).await? else {
                break;
            };
            // A child that closed before its parent has ended for a reason of its own.
            let close_ns = time_ns(run.info.close_time.as_ref());
            if run.info.status() != Status::Terminated || close_ns > child_close_ns {
                break;
            }

            let Some(last) = self.source.last_event(&run.id).await? else {
                break;
            };
            if is_termination_by_finish(&last) {
                return Ok(true);
            }

            let is_by_server = author(&last).is_none();
            let Some(parent) = run.info.parent_execution.filter(|_| is_by_server) else {
                break;
            };
            id = parent;
            child_close_ns = close_ns;
        }
        Ok(false)
    }

    /// Cuts a history before the first event that `--finish` has caused, and makes the description fit. Signals after the
    /// cut are delivered like any others that the target lacks.
    pub(crate) async fn undo_finish(&self, run: &mut Run, events: &mut Vec<Bytes>) -> Result<()> {
        let Some(length) = self.first_caused_by_finish(run, events).await? else {
            return Ok(());
        };
        events.truncate(length);

        let mut status = Status::Running;
        for event in decoded(events) {
            match event.event_type() {
                EventType::WorkflowExecutionPaused => status = Status::Paused,
                EventType::WorkflowExecutionUnpaused => status = Status::Running,
                _ => {}
            }
        }

        run.info.set_status(status);
        run.info.history_length = length as i64;
        run.info.close_time = None;
        run.info.execution_duration = None;
        run.description.workflow_execution_info = Some(run.info.clone());
        run.description.pending_workflow_task = None;
        Ok(())
    }

    /// The index of the first event that `--finish` has caused, if there is one.
    async fn first_caused_by_finish(&self, run: &Run, events: &[Bytes]) -> Result<Option<usize>> {
        for (index, event) in decoded(events).enumerate() {
            let terminated_run = match event.attributes {
                Some(A::WorkflowExecutionTerminatedEventAttributes(_)) => Some(run.id.clone()),
                Some(A::ChildWorkflowExecutionTerminatedEventAttributes(child)) => {
                    child.workflow_execution
                }
                // No event of the parent initiates the request of a parent close policy.
                Some(A::WorkflowExecutionCancelRequestedEventAttributes(request))
                    if request.external_initiated_event_id == 0 =>
                {
                    request.external_workflow_execution
                }
                _ => None,
            };

            if let Some(terminated_run) = terminated_run
                && self.was_ended_by_finish(&terminated_run).await?
            {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }
}
