//! The system endpoint, whose one operation the server carries out itself: signal with start, from a workflow.

use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::workflowservice::v1::SignalWithStartWorkflowExecutionRequest;
use mainstay_api::wire::{NamedMessage, decode_request};

use crate::lenient_json::has_few_elements;
use crate::{content, protojson};

/// The name of the system endpoint. No other endpoint can have it.
pub const ENDPOINT: &str = "__temporal_system";
/// The message for a call to the system endpoint while it is switched off.
pub const DISABLED: &str =
    "signal with start from a workflow is disabled; set history.enableSignalWithStartFromWorkflow";
const SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
const OPERATION: &str = "SignalWithStartWorkflowExecution";
const BINARY: &str = "binary/protobuf";

/// Decodes the request in the input of an operation of the system endpoint.
///
/// # Errors
/// If the service or operation is unknown, or the input cannot be decoded, with Temporal's message.
pub fn read_input(
    service: &str,
    operation: &str,
    input: Option<&Payload>,
) -> Result<SignalWithStartWorkflowExecutionRequest, String> {
    if service != SERVICE {
        return Err(format!("service {service:?} not found"));
    }
    if operation != OPERATION {
        return Err(format!("operation {operation:?} not found"));
    }

    let decoded = match input.map(|input| (content::metadata(input, "encoding"), &input.data)) {
        Some((Some(BINARY), data)) => {
            decode_request(data.clone()).map_err(|error| error.to_string())
        }
        Some((Some("json/protobuf" | "json/plain"), data)) if has_few_elements(data) => {
            serde_json::from_slice(data)
                .map_err(|error| error.to_string())
                .and_then(|json| protojson::read(&json))
        }
        _ => Err("it must be a request in binary or JSON protobuf".into()),
    };
    decoded.map_err(|why| format!("failed to decode input payload: {why}"))
}

/// A request or a response as a payload.
#[must_use]
pub fn payload_of<M: NamedMessage>(message: &M) -> Payload {
    content::payload(BINARY, &M::full_name(), message.encode_to_vec().into())
}
