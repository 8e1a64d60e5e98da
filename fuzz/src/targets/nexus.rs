//! What other servers send over Nexus.

use bytes::Bytes;
use http::{HeaderMap, HeaderName, HeaderValue, Request, Response, StatusCode};
use mainstay_api::log::NexusResult;
use mainstay_nexus::token::SigningKey;
use mainstay_nexus::{client, completion, server};
use prost::Message;

use super::{Target, shape};

/// A status, header lines, an empty line and a body. Each is read as every kind of request and response.
pub struct Messages;

fn parse(input: &[u8]) -> Option<(StatusCode, HeaderMap, Bytes)> {
    let end = input.windows(2).position(|pair| pair == b"\n\n")?;
    let mut lines = input[..end].split(|byte| *byte == b'\n');
    let status = StatusCode::from_bytes(lines.next()?).ok()?;
    let header = |line: &[u8]| {
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        Some((
            HeaderName::from_bytes(name).ok()?,
            HeaderValue::from_bytes(&value[1..]).ok()?,
        ))
    };
    Some((
        status,
        lines.filter_map(header).collect(),
        Bytes::copy_from_slice(&input[end + 2..]),
    ))
}

/// It goes into a log entry, which every replica must be able to read.
fn check_readable(result: &NexusResult) -> Result<(), String> {
    NexusResult::decode(result.encode_to_vec().as_slice())
        .map(drop)
        .map_err(|error| error.to_string())
}

impl Target for Messages {
    fn name(&self) -> &'static str {
        "nexus"
    }

    fn words(&self) -> &'static [&'static str] {
        &[
            "\nrequest-timeout:1e400m",
            "\nnexus-operation-state:canceled",
            "\nnexus-request-retryable:true",
            "\nnexus-operation-start-time:Thu, 26 Nov 2026 00:00:00 GMT",
            "\ncontent-type:application/x-temporal-payload",
            "\ncontent-type:application/x-protobuf; message-type=\"a\"",
            "\"cause\":{",
            "\"details\":{\"cause\":{}}",
            "&referenceType=RequestIdReference",
            "%ff",
            "é",
        ]
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        let link = "nexus-link:<temporal:///namespaces/n/workflows/w/r/history?eventID=5&eventType=NexusOperationScheduled\
            &referenceType=EventReference>; type=\"temporal.api.common.v1.Link.WorkflowEvent\"";
        let token = r#"temporal-callback-token:{"v":1,"d":"AAAA"}"#;
        let failure = |kind: &str, details: &str| {
            format!(
                r#"{{"message":"m","metadata":{{"type":"{kind}"}},"details":{details},"cause":{{"message":"c"}}}}"#
            )
        };
        let cases = [
            (200, "succeeded", "7".into()),
            (201, "running", r#"{"token":"t","state":"running"}"#.into()),
            (
                424,
                "failed",
                failure("nexus.OperationError", r#"{"state":"failed"}"#),
            ),
            (
                424,
                "failed",
                failure(
                    "temporal.api.failure.v1.Failure",
                    r#"{"applicationFailureInfo":{"type":"T"}}"#,
                ),
            ),
            (
                503,
                "failed",
                failure(
                    "nexus.HandlerError",
                    r#"{"type":"UNAVAILABLE","retryableOverride":false}"#,
                ),
            ),
        ];
        let head = format!("content-type:application/json\nrequest-timeout:9.5s\n{link}\n{token}");
        let seed = |(status, state, body): (u16, &str, String)| {
            format!("{status}\nnexus-operation-state:{state}\n{head}\n\n{body}").into_bytes()
        };
        cases.map(seed).into()
    }

    fn run(&mut self, input: &[u8]) -> Result<String, String> {
        let Some((status, headers, body)) = parse(input) else {
            return Ok("no message".into());
        };
        if SigningKey::new(&[7; 32])
            .verify(&completion::token_of(&headers))
            .is_some()
        {
            return Err("a token that nobody has signed is accepted".into());
        }
        let completed = completion::read_request(&headers, Some(body.clone()));
        completed
            .iter()
            .flat_map(|completion| &completion.outcome)
            .try_for_each(check_readable)?;
        let (mut head, ()) = Request::new(()).into_parts();
        head.headers.clone_from(&headers);
        let started = server::read_request(
            &head,
            &["service".into(), "operation".into()],
            Some(body.clone()),
        );
        let mut response = Response::new(body);
        (*response.status_mut(), *response.headers_mut()) = (status, headers);
        check_readable(&mainstay_nexus::result(completion::read_response(
            &response,
        )))?;
        check_readable(&client::read_response(&response, false))?;
        let result = client::read_response(&response, true);
        check_readable(&result)?;
        Ok(shape(&format!(
            "{} {} {} {:?}",
            started.is_ok(),
            completed.is_ok(),
            result.links.len(),
            result.result
        )))
    }
}
