//! The calls that look for one workflow, schedule or standalone activity in the cluster, and import it.

use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::record::StandaloneActivityRecord;
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_engine::standalone_activity::{self, DescribeOptions};
use prost::Message;
use tonic::Code;

use super::outcome::status_of;
use super::{Backup, IDENTITY, Kind, Restore};
use crate::runs::execution;
use crate::server::{call, unless};
use crate::{Error, Result, requests};

/// The reason that imported histories record.
const REASON: &str = "goes on from a backup";

/// The requests that bring back a run which was only started and signalled.
struct NewStart {
    start: api::StartWorkflowExecutionRequest,
    signals: Vec<api::SignalWorkflowExecutionRequest>,
}

impl<B: Backup> Restore<'_, B> {
    /// Whether the cluster has something with this id, open or closed. In a dry run the namespace may be missing too.
    pub(super) async fn exists(&self, kind: Kind, id: &str) -> Result<bool> {
        let target = &self.target;
        let described = match kind {
            Kind::Workflow => {
                let execution = Some(execution(id, ""));
                let described = call!(target, api::DescribeWorkflowExecutionRequest { execution });
                described.await.map(drop)
            }
            Kind::Schedule => {
                let schedule_id = id.to_owned();
                let described = call!(target, api::DescribeScheduleRequest { schedule_id });
                described.await.map(drop)
            }
            Kind::Activity => {
                let activity_id = id.to_owned();
                let described = call!(
                    target,
                    api::DescribeActivityExecutionRequest { activity_id }
                );
                described.await.map(drop)
            }
        };
        Ok(unless(described, &[Code::NotFound])?.is_some())
    }

    /// Continues a workflow from its history, as a new run.
    pub(super) async fn import_workflow(&self, id: &str, history: RawHistory) -> Result<()> {
        if let Some(new_start) = self.new_start(id, &history) {
            return self.start_anew(new_start).await;
        }

        // The server checks too, but a history that is too large would not reach it.
        mainstay_engine::check_past(id, &history.events)
            .map_err(|refusal| Error::Refused(refusal.to_string()))?;

        let imported = call!(
            self.target,
            ImportWorkflowRequest {
                workflow_id: id.to_owned(),
                history: Some(history),
                reason: REASON.into(),
                identity: IDENTITY.into(),
                request_id: self.new_id(),
                accept_lost_children: self.options.accepts_lost_children,
            }
        );
        imported.await.map(drop)
    }

    /// A run that was only started and signalled has no workflow task to go on from, so it is started anew. `None` for
    /// any other run, and for a child: its parent would not know the new run.
    fn new_start(&self, id: &str, history: &RawHistory) -> Option<NewStart> {
        let namespace = &self.target.namespace;
        let mut events = history
            .events
            .iter()
            .map(|encoded| HistoryEvent::decode(encoded.clone()).ok());

        let first = events.next()??;
        if let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) =
            &first.attributes
            && started.parent_workflow_execution.is_some()
        {
            return None;
        }
        let start = api::StartWorkflowExecutionRequest {
            namespace: namespace.clone(),
            identity: IDENTITY.into(),
            request_id: self.new_id(),
            // A cluster that has time skipping turned off would refuse the start.
            time_skipping_config: None,
            ..requests::start_workflow(first, self.host.now().as_nanos())?
        };

        let mut signals = Vec::new();
        for event in events {
            signals.push(api::SignalWorkflowExecutionRequest {
                namespace: namespace.clone(),
                ..requests::signal(id, &event?, &self.new_id())?
            });
        }
        Some(NewStart { start, signals })
    }

    async fn start_anew(&self, NewStart { start, signals }: NewStart) -> Result<()> {
        self.target.call(&start).await?;

        for signal in signals {
            if let Err(error) = self.target.call(&signal).await {
                // A repeated restore would find the workflow and skip it, so the operator must act.
                return Err(Error::Refused(format!(
                    "it was started, and lacks signals ({}): delete it first",
                    status_of(error).message()
                )));
            }
        }
        Ok(())
    }

    /// Creates a schedule, paused: it knows neither what it has missed nor which of its workflows run.
    pub(super) async fn import_schedule(
        &self,
        id: &str,
        description: api::DescribeScheduleResponse,
    ) -> Result<()> {
        let mut schedule = description.schedule.unwrap_or_default();
        let state = schedule.state.get_or_insert_default();
        // A schedule that was already paused keeps its note, which tells the operator to leave it so.
        if !state.paused {
            state.paused = true;
            state.notes = format!("paused by {IDENTITY}");
        }

        let created = call!(
            self.target,
            api::CreateScheduleRequest {
                schedule_id: id.to_owned(),
                schedule: Some(schedule),
                identity: IDENTITY.into(),
                request_id: self.new_id(),
                memo: description.memo,
                search_attributes: description.search_attributes,
            }
        );
        created.await.map(drop)
    }

    /// Starts a standalone activity again.
    pub(super) async fn import_activity(&self, record: StandaloneActivityRecord) -> Result<()> {
        let mut description = standalone_activity::description(record, DescribeOptions::default())
            .map_err(|fault| Error::Refused(format!("its input or header is damaged: {fault}")))?;
        let info = description.info.take().unwrap_or_default();

        let start = api::StartActivityExecutionRequest {
            namespace: self.target.namespace.clone(),
            identity: IDENTITY.into(),
            request_id: self.new_id(),
            ..requests::start_activity(info, description, self.host.now().as_nanos())
        };
        self.target.call(&start).await.map(drop)
    }
}
