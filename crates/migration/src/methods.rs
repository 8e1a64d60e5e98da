//! The gRPC methods that a migration calls, by the types of their requests.

use bytes::Bytes;
use futures_util::future::BoxFuture;
use mainstay_api::admin;
use mainstay_api::temporal::operatorservice::v1 as operator;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::temporal::{activity, batch, nexus, rules, schedule, workflow};
use prost::Message;

use crate::server::Server;
use crate::{Result, dialects};

/// A unary gRPC method. It is implemented by the type of its request.
pub(crate) trait Method: Message {
    type Response: Message + Default + 'static;
    /// The full name of the gRPC service.
    const SERVICE: &'static str;
    /// The name of the request's type. Without the suffix `Request` it is the name of the method.
    const REQUEST: &'static str;

    /// The name of the method.
    fn name() -> &'static str {
        Self::REQUEST.trim_end_matches("Request")
    }

    /// Removes from a response what differs with the server's settings.
    fn normalize(_: &Server, response: Self::Response) -> BoxFuture<'_, Result<Self::Response>> {
        Box::pin(std::future::ready(Ok(response)))
    }
}

/// A method that returns a list in pages.
pub(crate) trait PagedMethod: Method + Clone {
    type Item: Send;

    /// Splits a response into its items and the request for the next page, if there is one.
    fn advance(self, page: Self::Response) -> (Vec<Self::Item>, Option<Self>);
}

macro_rules! methods {
    ($($service:literal: $module:ident { $($request:ident => $response:ident $(via $normalize:path)?,)* })*) => {$($(
        impl Method for $module::$request {
            type Response = $module::$response;
            const SERVICE: &'static str = $service;
            const REQUEST: &'static str = stringify!($request);

            $(fn normalize(server: &Server, response: Self::Response) -> BoxFuture<'_, Result<Self::Response>> {
                Box::pin($normalize(server, response))
            })?
        }
    )*)*};
}

macro_rules! paged_methods {
    ($($request:ty => |$page:ident| $items:expr => $item:ty,)*) => {$(
        impl PagedMethod for $request {
            type Item = $item;

            fn advance(self, $page: Self::Response) -> (Vec<$item>, Option<Self>) {
                let next_page_token = $page.next_page_token;
                ($items, (!next_page_token.is_empty()).then_some(Self { next_page_token, ..self }))
            }
        }
    )*};
}

methods! {
    "temporal.api.workflowservice.v1.WorkflowService": api {
        CountWorkflowExecutionsRequest => CountWorkflowExecutionsResponse,
        CreateScheduleRequest => CreateScheduleResponse,
        CreateWorkflowRuleRequest => CreateWorkflowRuleResponse,
        DeleteActivityExecutionRequest => DeleteActivityExecutionResponse,
        DeleteScheduleRequest => DeleteScheduleResponse,
        DeleteWorkflowExecutionRequest => DeleteWorkflowExecutionResponse,
        DeleteWorkflowRuleRequest => DeleteWorkflowRuleResponse,
        DeprecateNamespaceRequest => DeprecateNamespaceResponse,
        DescribeActivityExecutionRequest => DescribeActivityExecutionResponse,
        DescribeNamespaceRequest => DescribeNamespaceResponse,
        DescribeScheduleRequest => DescribeScheduleResponse,
        DescribeTaskQueueRequest => DescribeTaskQueueResponse,
        DescribeWorkerDeploymentVersionRequest => DescribeWorkerDeploymentVersionResponse,
        DescribeWorkerDeploymentRequest => DescribeWorkerDeploymentResponse,
        DescribeWorkflowExecutionRequest => DescribeWorkflowExecutionResponse via dialects::description,
        GetClusterInfoRequest => GetClusterInfoResponse,
        GetSystemInfoRequest => GetSystemInfoResponse,
        GetWorkflowExecutionHistoryRequest => GetWorkflowExecutionHistoryResponse via dialects::history,
        ListActivityExecutionsRequest => ListActivityExecutionsResponse,
        ListBatchOperationsRequest => ListBatchOperationsResponse,
        ListNamespacesRequest => ListNamespacesResponse,
        ListNexusOperationExecutionsRequest => ListNexusOperationExecutionsResponse,
        ListScheduleMatchingTimesRequest => ListScheduleMatchingTimesResponse,
        ListSchedulesRequest => ListSchedulesResponse,
        ListWorkerDeploymentsRequest => ListWorkerDeploymentsResponse,
        ListWorkflowExecutionsRequest => ListWorkflowExecutionsResponse,
        ListWorkflowRulesRequest => ListWorkflowRulesResponse,
        PatchScheduleRequest => PatchScheduleResponse,
        RegisterNamespaceRequest => RegisterNamespaceResponse,
        RequestCancelWorkflowExecutionRequest => RequestCancelWorkflowExecutionResponse,
        SetWorkerDeploymentCurrentVersionRequest => SetWorkerDeploymentCurrentVersionResponse,
        SetWorkerDeploymentManagerRequest => SetWorkerDeploymentManagerResponse,
        SetWorkerDeploymentRampingVersionRequest => SetWorkerDeploymentRampingVersionResponse,
        SignalWorkflowExecutionRequest => SignalWorkflowExecutionResponse,
        StartActivityExecutionRequest => StartActivityExecutionResponse,
        StartWorkflowExecutionRequest => StartWorkflowExecutionResponse,
        TerminateActivityExecutionRequest => TerminateActivityExecutionResponse,
        TerminateWorkflowExecutionRequest => TerminateWorkflowExecutionResponse,
        UpdateNamespaceRequest => UpdateNamespaceResponse,
        UpdateTaskQueueConfigRequest => UpdateTaskQueueConfigResponse,
    }
    "temporal.api.operatorservice.v1.OperatorService": operator {
        AddSearchAttributesRequest => AddSearchAttributesResponse,
        CreateNexusEndpointRequest => CreateNexusEndpointResponse,
        DeleteNamespaceRequest => DeleteNamespaceResponse,
        DeleteNexusEndpointRequest => DeleteNexusEndpointResponse,
        ListNexusEndpointsRequest => ListNexusEndpointsResponse,
        ListSearchAttributesRequest => ListSearchAttributesResponse,
    }
    "mainstay.admin.v1.AdminService": admin {
        GetMigrationRequest => GetMigrationResponse,
        GetNexusCallersRequest => GetNexusCallersResponse,
        GetRunRetentionRequest => RunRetention,
        ImportCopyRequest => ImportCopyResponse,
        ImportWorkflowRequest => ImportWorkflowResponse,
        ListTaskQueueLimitsRequest => ListTaskQueueLimitsResponse,
        PutMigrationRequest => PutMigrationResponse,
        SetNexusCallersRequest => SetNexusCallersResponse,
        SetTaskQueueLimitsRequest => TaskQueueLimits,
    }
}

paged_methods! {
    api::GetWorkflowExecutionHistoryRequest => |page| page.history.unwrap_or_default().events => Bytes,
    api::ListActivityExecutionsRequest => |page| page.executions => activity::v1::ActivityExecutionListInfo,
    api::ListBatchOperationsRequest => |page| page.operation_info => batch::v1::BatchOperationInfo,
    api::ListNamespacesRequest => |page| page.namespaces => api::DescribeNamespaceResponse,
    api::ListNexusOperationExecutionsRequest => |page| page.operations => nexus::v1::NexusOperationExecutionListInfo,
    api::ListSchedulesRequest => |page| page.schedules => schedule::v1::ScheduleListEntry,
    api::ListWorkerDeploymentsRequest => |page| page.worker_deployments => api::list_worker_deployments_response::WorkerDeploymentSummary,
    api::ListWorkflowExecutionsRequest => |page| page.executions => workflow::v1::WorkflowExecutionInfo,
    api::ListWorkflowRulesRequest => |page| page.rules => rules::v1::WorkflowRule,
    operator::ListNexusEndpointsRequest => |page| page.endpoints => nexus::v1::Endpoint,
}
