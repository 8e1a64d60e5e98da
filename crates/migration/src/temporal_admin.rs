//! The few messages of Temporal's own services that the way back needs. They are in no published API, so they are written by
//! hand, with only the fields that are used.

use bytes::Bytes;
use mainstay_api::temporal::common::v1::{DataBlob, WorkflowExecution};
use mainstay_api::temporal::schedule::v1::{Schedule, ScheduleInfo};
use prost::Message;

use crate::methods::Method;

/// The full name of Temporal's admin service, which its frontend serves beside the public ones.
pub const SERVICE: &str = "temporal.server.api.adminservice.v1.AdminService";
/// A schedule is a workflow whose id is this prefix and the schedule's id.
pub const SCHEDULER_ID_PREFIX: &str = "temporal-sys-scheduler:";

/// Asks for the cluster's static settings.
#[derive(Clone, PartialEq, Message)]
pub struct DescribeClusterRequest {}

/// The cluster's version, and whether it takes imports.
#[derive(Clone, PartialEq, Message)]
pub struct DescribeClusterResponse {
    /// Such as "1.28.1".
    #[prost(string, tag = "2")]
    pub server_version: String,
    /// `clusterMetadata.enableGlobalNamespace`. Without it an import is UNIMPLEMENTED.
    #[prost(bool, tag = "12")]
    pub is_global_namespace_enabled: bool,
}

/// Adds events to an import, or commits it if it has only a token.
#[derive(Clone, PartialEq, Message)]
pub struct ImportWorkflowExecutionRequest {
    /// The name of the namespace.
    #[prost(string, tag = "1")]
    pub namespace: String,
    /// The ids that the run gets.
    #[prost(message, optional, tag = "2")]
    pub execution: Option<WorkflowExecution>,
    /// Each is an encoded `History`, and is stored as one batch.
    #[prost(message, repeated, tag = "3")]
    pub history_batches: Vec<DataBlob>,
    /// Of the whole history.
    #[prost(message, optional, tag = "4")]
    pub version_history: Option<VersionHistory>,
    /// Of the previous response. It holds the run's state so far.
    #[prost(bytes = "bytes", tag = "5")]
    pub token: Bytes,
}

/// What the next call of an import must pass on.
#[derive(Clone, PartialEq, Message)]
pub struct ImportWorkflowExecutionResponse {
    /// Empty after the commit.
    #[prost(bytes = "bytes", tag = "1")]
    pub token: Bytes,
}

/// Says which cluster has written which events.
#[derive(Clone, PartialEq, Message)]
pub struct VersionHistory {
    /// A namespace that is not replicated has one.
    #[prost(message, repeated, tag = "2")]
    pub items: Vec<VersionHistoryItem>,
}

/// The last event that has a failover version. The version is left out, since it is 0 in a namespace that is not replicated.
#[derive(Clone, PartialEq, Message)]
pub struct VersionHistoryItem {
    /// The id of that event.
    #[prost(int64, tag = "1")]
    pub event_id: i64,
}

/// Has a run do again what its state calls for. A closed one tells its parent, and applies its parent close policy.
#[derive(Clone, PartialEq, Message)]
pub struct RefreshWorkflowTasksRequest {
    /// The run.
    #[prost(message, optional, tag = "2")]
    pub execution: Option<WorkflowExecution>,
    /// The id of its namespace.
    #[prost(string, tag = "3")]
    pub namespace_id: String,
}

/// It has no fields.
#[derive(Clone, PartialEq, Message)]
pub struct RefreshWorkflowTasksResponse {}

/// The input of a schedule's workflow, which is also what it passes on when it continues as new.
#[derive(Clone, PartialEq, Message)]
pub struct StartScheduleArgs {
    /// The definition and its state.
    #[prost(message, optional, tag = "1")]
    pub schedule: Option<Schedule>,
    /// Counts, recent actions and running workflows.
    #[prost(message, optional, tag = "2")]
    pub info: Option<ScheduleInfo>,
    /// What no description shows.
    #[prost(message, optional, tag = "4")]
    pub state: Option<SchedulerState>,
}

/// Which schedule a workflow is, and how far it has come.
#[derive(Clone, PartialEq, Message)]
pub struct SchedulerState {
    /// The name of the namespace.
    #[prost(string, tag = "1")]
    pub namespace: String,
    /// Its id.
    #[prost(string, tag = "2")]
    pub namespace_id: String,
    /// The schedule takes each action after this time.
    #[prost(message, optional, tag = "3")]
    pub last_processed_time: Option<prost_types::Timestamp>,
    /// The encoded `Payloads` that its next workflow gets.
    #[prost(bytes = "bytes", tag = "5")]
    pub last_completion_result: Bytes,
    /// The encoded `Failure` that its next workflow gets.
    #[prost(bytes = "bytes", tag = "6")]
    pub continued_failure: Bytes,
    /// Counts changes, from 1.
    #[prost(int64, tag = "7")]
    pub conflict_token: i64,
    /// The id of the schedule.
    #[prost(string, tag = "8")]
    pub schedule_id: String,
    /// Has it look whether its running workflows still run.
    #[prost(bool, tag = "9")]
    pub need_refresh: bool,
}

impl Method for DescribeClusterRequest {
    type Response = DescribeClusterResponse;
    const SERVICE: &'static str = SERVICE;
    const REQUEST: &'static str = "DescribeClusterRequest";
}

impl Method for ImportWorkflowExecutionRequest {
    type Response = ImportWorkflowExecutionResponse;
    const SERVICE: &'static str = SERVICE;
    const REQUEST: &'static str = "ImportWorkflowExecutionRequest";
}

impl Method for RefreshWorkflowTasksRequest {
    type Response = RefreshWorkflowTasksResponse;
    const SERVICE: &'static str = SERVICE;
    const REQUEST: &'static str = "RefreshWorkflowTasksRequest";
}
