//! The destination of an import: a namespace of a running cluster.

use std::time::Duration;

use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::record::{NamespaceRecord, StandaloneActivityRecord};
use mainstay_api::temporal::common::v1::{ActivityType, WorkflowExecution};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::operatorservice::v1::AddSearchAttributesRequest;
use mainstay_api::temporal::operatorservice::v1::operator_service_client::OperatorServiceClient;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::workflowservice::v1::workflow_service_client::WorkflowServiceClient;
use mainstay_base::{RunId, Timestamp};
use mainstay_load_generator::Connection;
use mainstay_runtime::Runtime;
use mainstay_runtime_tokio::TokioRuntime;
use prost::Message;
use tonic::{Code, Status};

use crate::client::Admin;

/// The identity and the reason that imported histories record.
const IDENTITY: &str = "mainstay namespace import";
const REASON: &str = "goes on from a backup";

/// A namespace of a running cluster. It may not exist yet.
pub struct Destination {
    pub connection: Connection,
    pub name: String,
}

impl Destination {
    fn workflows(&self) -> WorkflowServiceClient<Connection> {
        WorkflowServiceClient::new(self.connection.clone()).max_decoding_message_size(usize::MAX)
    }

    /// Whether the cluster has the namespace.
    pub async fn exists(&self) -> Result<bool, Status> {
        let request = api::DescribeNamespaceRequest {
            namespace: self.name.clone(),
            ..Default::default()
        };
        is_found(self.workflows().describe_namespace(request).await)
    }

    /// Creates the namespace with the description, owner, retention and data that it had in the backup.
    pub async fn register(&self, source: &NamespaceRecord) -> Result<(), Status> {
        let request = api::RegisterNamespaceRequest {
            namespace: self.name.clone(),
            description: source.description.clone(),
            owner_email: source.owner_email.clone(),
            workflow_execution_retention_period: to_duration(source.retention_ns),
            data: source.data.clone(),
            ..Default::default()
        };
        self.workflows().register_namespace(request).await.map(drop)
    }

    /// Adds the backup's custom search attributes. Those that the namespace already has stay as they are.
    pub async fn add_search_attributes(&self, source: &NamespaceRecord) -> Result<(), Status> {
        if source.search_attributes.is_empty() {
            return Ok(());
        }

        let request = AddSearchAttributesRequest {
            namespace: self.name.clone(),
            search_attributes: source.search_attributes.clone(),
        };
        OperatorServiceClient::new(self.connection.clone())
            .add_search_attributes(request)
            .await
            .map(drop)
    }

    /// Whether the namespace has a run of this workflow, open or closed.
    pub async fn has_workflow(&self, id: &str) -> Result<bool, Status> {
        let execution = Some(WorkflowExecution {
            workflow_id: id.to_owned(),
            run_id: String::new(),
        });
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: self.name.clone(),
            execution,
        };
        is_found(self.workflows().describe_workflow_execution(request).await)
    }

    pub async fn has_schedule(&self, id: &str) -> Result<bool, Status> {
        let request = api::DescribeScheduleRequest {
            namespace: self.name.clone(),
            schedule_id: id.to_owned(),
        };
        is_found(self.workflows().describe_schedule(request).await)
    }

    pub async fn has_activity(&self, id: &str) -> Result<bool, Status> {
        let request = api::DescribeActivityExecutionRequest {
            namespace: self.name.clone(),
            activity_id: id.to_owned(),
            ..Default::default()
        };
        is_found(self.workflows().describe_activity_execution(request).await)
    }

    /// Starts a standalone activity again, with what is left of its start delay. Attempts and timeouts start over.
    pub async fn import_activity(&self, record: StandaloneActivityRecord) -> Result<(), Status> {
        let activity = record.activity.unwrap_or_default();
        let damaged =
            |error| Status::invalid_argument(format!("its input or header is damaged: {error}"));
        let positive = |nanos: i64| to_duration(nanos).filter(|_| nanos > 0);

        let request = api::StartActivityExecutionRequest {
            namespace: self.name.clone(),
            identity: IDENTITY.into(),
            request_id: request_id(),
            activity_id: activity.activity_id,
            activity_type: Some(ActivityType {
                name: activity.activity_type,
            }),
            task_queue: Some(TaskQueue {
                name: activity.task_queue,
                ..Default::default()
            }),
            schedule_to_close_timeout: positive(activity.schedule_to_close_ns),
            schedule_to_start_timeout: positive(activity.schedule_to_start_ns),
            start_to_close_timeout: positive(activity.start_to_close_ns),
            heartbeat_timeout: positive(activity.heartbeat_ns),
            start_delay: positive(
                activity
                    .scheduled_ns
                    .saturating_sub(TokioRuntime::wall_clock().as_nanos()),
            ),
            retry_policy: activity.retry_policy,
            priority: activity.priority,
            input: activity
                .input
                .map(Message::decode)
                .transpose()
                .map_err(damaged)?,
            header: activity
                .header
                .map(Message::decode)
                .transpose()
                .map_err(damaged)?,
            search_attributes: record.search_attributes,
            user_metadata: record.user_metadata,
            links: record.links,
            completion_callbacks: record
                .callbacks
                .into_iter()
                .filter_map(|callback| callback.callback)
                .collect(),
            ..Default::default()
        };

        self.workflows()
            .start_activity_execution(request)
            .await
            .map(drop)
    }

    /// Continues a workflow from its history, as a new run.
    pub async fn import_workflow(
        &self,
        id: &str,
        history: RawHistory,
        accept_lost_children: bool,
    ) -> Result<(), Status> {
        // A run that has only been started and signalled has no workflow task to go on from. It is started anew, unless
        // it is a child.
        if let Some((first, rest)) = history.events.split_first()
            && let Some(signals) = rest
                .iter()
                .map(|event| self.signal_request(id, event))
                .collect::<Option<Vec<_>>>()
            && let Some(start) = self.start_request(first)
        {
            return self.start_anew(start, signals).await;
        }

        // The server checks too, but a history that is too large would not reach it.
        mainstay_engine::check_past(id, &history.events)
            .map_err(|refusal| Status::invalid_argument(refusal.to_string()))?;

        let request = ImportWorkflowRequest {
            namespace: self.name.clone(),
            workflow_id: id.to_owned(),
            history: Some(history),
            reason: REASON.into(),
            identity: IDENTITY.into(),
            request_id: request_id(),
            terminate_running: false,
            accept_lost_children,
            fork: None,
        };
        Admin::new(self.connection.clone())
            .import_workflow(request)
            .await
            .map(drop)
    }

    /// Starts a workflow, and sends it the signals that its earlier run had received.
    async fn start_anew(
        &self,
        start: api::StartWorkflowExecutionRequest,
        signals: Vec<api::SignalWorkflowExecutionRequest>,
    ) -> Result<(), Status> {
        self.workflows().start_workflow_execution(start).await?;

        for signal in signals {
            if let Err(status) = self.workflows().signal_workflow_execution(signal).await {
                // A repeated import would find the workflow and skip it, so the operator must act.
                return Err(Status::failed_precondition(format!(
                    "it was started, and lacks signals ({}): delete it first",
                    status.message()
                )));
            }
        }
        Ok(())
    }

    /// Creates a schedule, paused: it knows neither what it has missed nor which of its workflows run.
    pub async fn import_schedule(
        &self,
        id: &str,
        source: api::DescribeScheduleResponse,
    ) -> Result<(), Status> {
        let mut schedule = source.schedule.unwrap_or_default();
        let state = schedule.state.get_or_insert_default();
        // A schedule that was already paused keeps its note, which tells the operator to leave it so.
        if !state.paused {
            state.paused = true;
            state.notes = format!("paused by {IDENTITY}");
        }

        let request = api::CreateScheduleRequest {
            namespace: self.name.clone(),
            schedule_id: id.to_owned(),
            schedule: Some(schedule),
            initial_patch: None,
            identity: IDENTITY.into(),
            request_id: request_id(),
            memo: source.memo,
            search_attributes: source.search_attributes,
        };
        self.workflows().create_schedule(request).await.map(drop)
    }

    /// Returns the request that sends a signal again, or `None` if the event is no signal.
    fn signal_request(
        &self,
        id: &str,
        event: &[u8],
    ) -> Option<api::SignalWorkflowExecutionRequest> {
        let event = HistoryEvent::decode(event).ok()?;
        let Attributes::WorkflowExecutionSignaledEventAttributes(signal) = event.attributes? else {
            return None;
        };

        Some(api::SignalWorkflowExecutionRequest {
            namespace: self.name.clone(),
            workflow_execution: Some(WorkflowExecution {
                workflow_id: id.to_owned(),
                run_id: String::new(),
            }),
            signal_name: signal.signal_name,
            input: signal.input,
            identity: signal.identity,
            request_id: request_id(),
            header: signal.header,
            links: event.links,
            ..Default::default()
        })
    }

    /// Returns the request that starts a run anew, due at the same time as before. `None` if the event is no start, or
    /// that of a child: its parent would not know the new run.
    fn start_request(&self, first: &[u8]) -> Option<api::StartWorkflowExecutionRequest> {
        let event = HistoryEvent::decode(first).ok()?;
        let Attributes::WorkflowExecutionStartedEventAttributes(started) = event.attributes? else {
            return None;
        };
        if started.parent_workflow_execution.is_some() {
            return None;
        }

        let begun = event.event_time?;
        let backoff = started.first_workflow_task_backoff.unwrap_or_default();
        let due = Timestamp::from_parts(
            begun.seconds.saturating_add(backoff.seconds),
            begun.nanos.saturating_add(backoff.nanos),
        );
        let left_ns = due
            .as_nanos()
            .saturating_sub(TokioRuntime::wall_clock().as_nanos());

        Some(api::StartWorkflowExecutionRequest {
            namespace: self.name.clone(),
            workflow_id: started.workflow_id,
            workflow_type: started.workflow_type,
            task_queue: started.task_queue,
            input: started.input,
            workflow_execution_timeout: started.workflow_execution_timeout,
            workflow_run_timeout: started.workflow_run_timeout,
            workflow_task_timeout: started.workflow_task_timeout,
            identity: IDENTITY.into(),
            request_id: request_id(),
            retry_policy: started.retry_policy,
            workflow_start_delay: to_duration(left_ns).filter(|_| started.cron_schedule.is_empty()),
            cron_schedule: started.cron_schedule,
            memo: started.memo,
            search_attributes: started.search_attributes,
            header: started.header,
            continued_failure: started.continued_failure,
            last_completion_result: started.last_completion_result,
            completion_callbacks: started.completion_callbacks,
            user_metadata: event.user_metadata,
            links: event.links,
            versioning_override: started.versioning_override,
            priority: started.priority,
            ..Default::default()
        })
    }
}

/// Turns the result of a describe call into whether its subject exists.
fn is_found<T>(answer: Result<T, Status>) -> Result<bool, Status> {
    match answer {
        Err(status) if status.code() == Code::NotFound => Ok(false),
        answer => answer.map(|_| true),
    }
}

/// Converts nanoseconds to a protobuf duration. `None` if they are negative.
fn to_duration(nanos: i64) -> Option<prost_types::Duration> {
    Duration::from_nanos(u64::try_from(nanos).ok()?)
        .try_into()
        .ok()
}

fn request_id() -> String {
    RunId::from_random(TokioRuntime::random()).to_string()
}
