//! As on Temporal's test server, a workflow without an execution timeout gets one of ten years. So a workflow that waits
//! forever fails its test.

use std::sync::Arc;

use bytes::Bytes;
use mainstay_api::temporal::workflowservice::v1::execute_multi_operation_request::operation::Operation;
use mainstay_api::temporal::workflowservice::v1::{
    ExecuteMultiOperationRequest, SignalWithStartWorkflowExecutionRequest,
    StartWorkflowExecutionRequest,
};
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};
use prost::Message;
use prost_types::Duration;

const TEN_YEARS: Duration = Duration {
    seconds: 3_650 * 86_400,
    nanos: 0,
};

/// Sets the execution timeout of starts that have none.
#[derive(Debug)]
pub struct DefaultTimeout;

impl Interceptor for DefaultTimeout {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        next.forward(RawCall {
            message: with_timeout(&call).unwrap_or(call.message),
            ..call
        })
    }
}

/// The encoded request with its timeout filled in. `None` if the call starts no workflow, or does not decode.
fn with_timeout(call: &RawCall) -> Option<Bytes> {
    let fill = |timeout: &mut Option<Duration>| {
        *timeout = timeout
            .filter(|timeout| *timeout != Duration::default())
            .or(Some(TEN_YEARS))
    };

    let encoded = match call.workflow_method()? {
        "StartWorkflowExecution" => {
            let mut start: StartWorkflowExecutionRequest = call.request().ok()?;
            fill(&mut start.workflow_execution_timeout);
            start.encode_to_vec()
        }
        "SignalWithStartWorkflowExecution" => {
            let mut start: SignalWithStartWorkflowExecutionRequest = call.request().ok()?;
            fill(&mut start.workflow_execution_timeout);
            start.encode_to_vec()
        }
        "ExecuteMultiOperation" => {
            let mut request: ExecuteMultiOperationRequest = call.request().ok()?;
            let Some(Operation::StartWorkflow(start)) =
                &mut request.operations.first_mut()?.operation
            else {
                return None;
            };
            fill(&mut start.workflow_execution_timeout);
            request.encode_to_vec()
        }
        _ => return None,
    };
    Some(encoded.into())
}
