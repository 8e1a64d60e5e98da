//! A callback that goes to a Nexus handler on a worker: the request that starts its operation, and what the reply means.

use std::collections::BTreeMap;

use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::peer::handler_reply::Reply;
use mainstay_api::temporal::common::v1::{Link, Payload};
use mainstay_api::temporal::nexus::v1::{Request, StartOperationRequest, request};
use mainstay_api::temporal::notificationservice::v1::{OnCompleteRequest, on_complete_request};
use prost::{Message, Name};

use crate::{content, header, link, worker};

/// What a handler is asked to do.
pub struct HandlerCallback<'a> {
    /// The handler's service.
    pub service: &'a str,
    /// Its operation.
    pub operation: &'a str,
    /// It is the same in all attempts.
    pub request_id: String,
    /// They lead to what has ended.
    pub links: Vec<Link>,
    /// The input of the operation.
    pub input: OnCompleteRequest,
}

impl HandlerCallback<'_> {
    /// The request for a worker. It has no callback of its own, since nothing waits for the operation's result.
    #[must_use]
    pub fn into_request(self) -> Request {
        let links: Vec<_> = self.links.iter().filter_map(link::to_url).collect();
        let headers = BTreeMap::from([
            (header::REQUEST_ID.to_owned(), self.request_id.clone()),
            (header::LINK.to_owned(), link::header_value(&links)),
            (
                header::USER_AGENT.to_owned(),
                header::SERVER_AGENT.to_owned(),
            ),
        ]);

        let message_type = OnCompleteRequest::full_name();
        let data = self.input.encode_to_vec().into();
        let start = StartOperationRequest {
            service: self.service.into(),
            operation: self.operation.into(),
            request_id: self.request_id,
            payload: Some(content::payload("binary/protobuf", &message_type, data)),
            links,
            ..StartOperationRequest::default()
        };

        Request {
            header: headers,
            capabilities: Some(request::Capabilities {
                temporal_failure_responses: true,
            }),
            variant: Some(request::Variant::StartOperation(start)),
            ..Request::default()
        }
    }
}

/// The input for the outcome of a workflow, an update or an activity. `source_context` is that of its callback.
#[must_use]
pub fn input(outcome: Option<Outcome>, source_context: Option<Payload>) -> OnCompleteRequest {
    let result = match outcome {
        Some(Outcome::Failed(failure) | Outcome::Canceled(failure)) => {
            on_complete_request::Result::Failure(failure)
        }
        Some(Outcome::Completed(payload)) if payload != Payload::default() => {
            on_complete_request::Result::Success(payload)
        }
        // It has completed without a result.
        _ => on_complete_request::Result::Success(content::null()),
    };

    OnCompleteRequest {
        source_context,
        result: Some(result),
    }
}

/// Interprets a worker's reply. A handler that has started an asynchronous operation has accepted the callback. `reply` is
/// `None` if no worker has replied in time.
#[must_use]
pub fn outcome_of(reply: Option<Reply>) -> Outcome {
    match worker::result_of(reply, true).result {
        Some(Outcome::Completed(_) | Outcome::Started(_)) => Outcome::Accepted(true),
        Some(Outcome::Failed(failure) | Outcome::Canceled(failure)) => Outcome::Failed(failure),
        Some(Outcome::Retryable(failure)) => Outcome::Retryable(failure),
        Some(Outcome::Accepted(_) | Outcome::TimedOut(_)) | None => {
            Outcome::Retryable(worker::empty_outcome())
        }
    }
}
