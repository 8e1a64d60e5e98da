//! The notice of a run's close, as a signed HTTP request or as the input of a Nexus handler, and what the response means.
//!
//! A receiver that is set up wrongly responds with 401 or 404, and must get its notices once that is put right. So, unlike a
//! callback, a notice is retried after every error but one that is meant to refuse it.

use bytes::Bytes;
use http::{HeaderMap, StatusCode};
use jiff::Timestamp;
use mainstay_api::close_rules::Notice;
use mainstay_api::log::nexus_result::Result as Outcome;
use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::failure::v1::failure::FailureInfo;
use mainstay_api::temporal::notificationservice::v1::{OnCompleteRequest, on_complete_request};
use serde::Serialize;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::notice_secret::Secrets;
use crate::{client, completion, content, failure, header, protojson};

/// The name of a notice in the audit log.
pub const AUDIT_METHOD: &str = "SendCloseNotice";

/// The JSON of a notice. Receivers are written against these keys.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct Body<'a> {
    id: String,
    namespace: &'a str,
    workflow_id: &'a str,
    run_id: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    next_run_id: Option<&'a str>,
    workflow_type: &'a str,
    task_queue: &'a str,
    status: &'a str,
    start_time: String,
    close_time: String,
    /// A result that is plain JSON.
    #[serde(skip_serializing_if = "Option::is_none")]
    result: Option<&'a RawValue>,
    /// Any other result, such as an encrypted one.
    #[serde(skip_serializing_if = "Option::is_none")]
    result_payload: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    failure: Option<Value>,
}

impl<'a> Body<'a> {
    /// What the notice says besides the result or the failure.
    fn without_outcome(notice: &'a Notice) -> Self {
        let time = |ns: i64| {
            let time = Timestamp::from_nanosecond(ns.into()).unwrap_or(Timestamp::UNIX_EPOCH);
            format!("{time:.3}")
        };

        Self {
            id: notice.id(),
            namespace: &notice.namespace,
            workflow_id: &notice.workflow_id,
            run_id: &notice.run_id,
            next_run_id: Some(notice.next_run_id.as_str()).filter(|id| !id.is_empty()),
            workflow_type: &notice.workflow_type,
            task_queue: &notice.task_queue,
            status: notice.status,
            start_time: time(notice.start_ns),
            close_time: time(notice.close_ns),
            result: None,
            result_payload: None,
            failure: None,
        }
    }

    fn whole(notice: &'a Notice) -> Self {
        let null = content::null();
        let payload = notice.result.as_ref().filter(|payload| **payload != null);
        let result = payload.and_then(plain_json);

        Self {
            result,
            result_payload: payload
                .filter(|_| result.is_none())
                .and_then(protojson::write),
            failure: notice.failure.as_ref().map(|failure| {
                // A duration out of range has no JSON form, and must not cost the receiver the message.
                protojson::write(failure)
                    .unwrap_or_else(|| serde_json::json!({ "message": failure.message }))
            }),
            ..Self::without_outcome(notice)
        }
    }

    fn to_bytes(&self) -> Bytes {
        // Texts and values always serialize.
        serde_json::to_vec(self).unwrap_or_default().into()
    }
}

/// The data of a payload, if they are JSON and the payload says nothing else.
fn plain_json(payload: &Payload) -> Option<&RawValue> {
    let is_plain = content::metadata(payload, "encoding") == Some("json/plain")
        && payload.metadata.len() == 1
        && payload.external_payloads.is_empty();
    if !is_plain {
        return None;
    }
    serde_json::from_slice(&payload.data).ok()
}

/// Builds the request that brings a notice to a URL. `sent_s` is the time of this attempt, in seconds since 1970.
///
/// # Errors
/// Why HTTP cannot carry it.
pub fn write_request(
    url: &str,
    notice: &Notice,
    secrets: &Secrets,
    sent_s: i64,
) -> Result<http::Request<Bytes>, String> {
    let id = notice.id();
    let body = Body::whole(notice).to_bytes();
    let signature = secrets.sign(&id, sent_s, &body);

    let mut headers = HeaderMap::new();
    header::set(&mut headers, "content-type", header::JSON)?;
    header::set(&mut headers, header::USER_AGENT, "mainstay")?;
    header::set(&mut headers, "webhook-id", &id)?;
    header::set(&mut headers, "webhook-timestamp", &sent_s.to_string())?;
    header::set(&mut headers, "webhook-signature", &signature)?;
    client::post(url, headers, body)
}

/// Interprets the status of the response to a notice. Only 410 refuses it for good.
#[must_use]
pub fn read_response(status: StatusCode) -> Outcome {
    if status.is_success() {
        return Outcome::Accepted(true);
    }

    let why = format!("the target has responded with {status}");
    if status == StatusCode::GONE {
        Outcome::Failed(failure::application(why, "", true))
    } else {
        completion::undelivered(why)
    }
}

/// The input of a Nexus handler that gets a notice. Its `source_context` has the notice's JSON, without the outcome.
#[must_use]
pub fn handler_input(notice: Notice) -> OnCompleteRequest {
    let context = Body::without_outcome(&notice).to_bytes();
    let result = match notice.failure {
        Some(failure) => on_complete_request::Result::Failure(failure),
        None => on_complete_request::Result::Success(notice.result.unwrap_or_else(content::null)),
    };

    OnCompleteRequest {
        source_context: Some(content::payload("json/plain", "", context)),
        result: Some(result),
    }
}

/// Turns the outcome of a handler's callback into that of a notice. Only an operation error refuses a notice for good.
#[must_use]
pub fn retry_handler_errors(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Failed(failure)
            if matches!(
                failure.failure_info,
                Some(FailureInfo::NexusHandlerFailureInfo(_))
            ) =>
        {
            Outcome::Retryable(failure)
        }
        outcome => outcome,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::notice_secret::generate;

    fn completed(encoding: &'static str, data: &'static str) -> Notice {
        Notice {
            namespace: "shop".into(),
            workflow_id: "order-1".into(),
            run_id: "run".into(),
            workflow_type: "Order".into(),
            task_queue: "orders".into(),
            status: "Completed",
            start_ns: 1_700_000_000_000_000_000,
            close_ns: 1_700_000_001_500_000_000,
            result: Some(content::payload(encoding, "", data.into())),
            ..Notice::default()
        }
    }

    fn json_of(notice: &Notice) -> Value {
        serde_json::from_slice(&Body::whole(notice).to_bytes()).unwrap()
    }

    #[test]
    fn a_request_has_the_notice_and_a_signature_of_its_body() {
        let secrets = Secrets::parse(&generate([1, 2])).unwrap();
        let notice = completed("json/plain", r#"{"total": 5}"#);

        let request = write_request("https://hooks.example/a", &notice, &secrets, 7).unwrap();

        let expected = json!({
            "id": "run-Completed",
            "namespace": "shop",
            "workflowId": "order-1",
            "runId": "run",
            "workflowType": "Order",
            "taskQueue": "orders",
            "status": "Completed",
            "startTime": "2023-11-14T22:13:20.000Z",
            "closeTime": "2023-11-14T22:13:21.500Z",
            "result": { "total": 5 },
        });
        let body: Value = serde_json::from_slice(request.body()).unwrap();
        assert_eq!(body, expected);

        let signature = secrets.sign("run-Completed", 7, request.body());
        assert_eq!(request.headers()["webhook-id"], "run-Completed");
        assert_eq!(request.headers()["webhook-timestamp"], "7");
        assert_eq!(request.headers()["webhook-signature"], signature.as_str());
    }

    #[test]
    fn a_result_that_is_no_json_cannot_add_keys_to_the_notice() {
        for (encoding, data) in [
            ("json/plain", r#"1,"status":"Failed""#),
            ("binary/encrypted", "1"),
        ] {
            let body = json_of(&completed(encoding, data));

            assert_eq!(body["status"], "Completed");
            assert!(body.get("result").is_none() && body["resultPayload"]["data"].is_string());
        }

        let body = json_of(&completed("binary/null", ""));
        assert!(body.get("result").is_none() && body.get("resultPayload").is_none());
    }

    #[test]
    fn only_a_deliberate_refusal_is_final() {
        let is_retried = |outcome| matches!(outcome, Outcome::Retryable(_));

        assert_eq!(
            read_response(StatusCode::NO_CONTENT),
            Outcome::Accepted(true)
        );
        assert!(!is_retried(read_response(StatusCode::GONE)));
        for status in [307, 400, 401, 404, 500] {
            let status = StatusCode::from_u16(status).unwrap();
            assert!(is_retried(read_response(status)), "{status}");
        }

        let unknown_service = failure::handler_error(failure::NOT_FOUND, "");
        let operation_error = failure::application("no", "", true);
        assert!(is_retried(retry_handler_errors(Outcome::Failed(
            unknown_service
        ))));
        assert!(!is_retried(retry_handler_errors(Outcome::Failed(
            operation_error
        ))));
    }
}
