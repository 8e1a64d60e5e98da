//! Requests into the HTTP/JSON API, over the same whole server as `frontend`.
//!
//! An input is a request as text: verb and address on the first line, a header on each further one, and after an empty line the body.
//! Good ones are made from the API's own description (its OpenAPI document), so every route is met; bodies are messages as JSON.
//! Each input also goes through the scanner that escapes request lines, which a connection has before the handler.

use std::time::Duration;

use bytes::Bytes;
use http::{Method, Request, StatusCode, Uri};
use http_body_util::{BodyExt, Full};
use mainstay_base::Prng;
use mainstay_http::{Handler, RequestLineScanner};
use prost_reflect::MessageDescriptor;

use super::{Target, shape};
use crate::generate::Generator;
use crate::server::{Routes, Server};

/// A server that does not answer in this time counts as hanging.
const ANSWERS_WITHIN: Duration = Duration::from_secs(10);
/// Inputs after which a fresh server begins.
const INPUTS: u32 = 400;
/// Headers of a request by which it is read or answered in another way.
const HEADERS: &str = "host: localhost\ncontent-type: application/json\ngrpc-timeout: 30m";

/// Every route of the API.
pub struct Http {
    generator: Generator,
    kinds: Vec<MessageDescriptor>,
    /// Verb and path with its parameters in braces.
    routes: Vec<(String, String)>,
    served: Option<(Handler<Routes>, Server)>,
    inputs: u32,
}

impl Default for Http {
    fn default() -> Self {
        let generator = Generator::new();
        let kinds = generator
            .methods()
            .into_iter()
            .map(|(_, kind)| kind)
            .collect();
        Self {
            generator,
            kinds,
            routes: Vec::new(),
            served: None,
            inputs: 0,
        }
    }
}

/// A request out of an input; none if HTTP itself would not let it in.
fn request(input: &[u8]) -> Option<Request<Full<Bytes>>> {
    let end = input
        .windows(2)
        .position(|pair| pair == b"\n\n")
        .unwrap_or(input.len());
    let body = input.get(end + 2..).unwrap_or_default();
    let mut lines = input[..end].split(|byte| *byte == b'\n');
    let (verb, address) = split_at(lines.next()?, b' ')?;
    let uri = Uri::try_from(escaped(address))
        .ok()
        .filter(|uri| uri.path().starts_with('/'))?;
    let mut request = Request::builder()
        .method(Method::from_bytes(verb).ok()?)
        .uri(uri);
    for line in lines {
        let (name, value) = split_at(line, b':')?;
        request = request.header(name, value.trim_ascii());
    }
    request.body(Full::new(Bytes::copy_from_slice(body))).ok()
}

fn split_at(line: &[u8], at: u8) -> Option<(&[u8], &[u8])> {
    let at = line.iter().position(|byte| *byte == at)?;
    Some((&line[..at], &line[at + 1..]))
}

/// An address as the scanner of request lines should leave it.
fn escaped(address: &[u8]) -> Vec<u8> {
    let escape = |byte: &u8| match byte {
        b'"' | b'<' | b'>' | b'`' => format!("%{byte:02X}").into_bytes(),
        _ => vec![*byte],
    };
    address.iter().flat_map(escape).collect()
}

/// What hyper gets from a connection that delivers `sent` in reads of `size` bytes.
fn scanned(sent: &[u8], size: usize) -> Vec<u8> {
    let mut scanner = RequestLineScanner::default();
    sent.chunks(size)
        .flat_map(|read| scanner.escape(read).unwrap_or_else(|| read.to_vec()))
        .collect()
}

/// Checks that the scanner changes request lines and no body, wherever the reads end.
fn judge_scanner(input: &[u8]) -> Result<(), String> {
    let size = 1 + input.len() % 61;
    if scanned(input, size) != scanned(input, usize::MAX) {
        return Err("the escaping depends on where reads end".into());
    }

    // The input is the body of two requests on one connection. It looks like a request itself, which must not mislead
    // the scanner.
    let two_requests = |address: &[u8]| {
        let rest = format!(" HTTP/1.1\r\nContent-Length: {}\r\n\r\n", input.len());
        [&b"POST /"[..], address, rest.as_bytes(), input]
            .concat()
            .repeat(2)
    };
    let address = input
        .split(|byte| *byte == b'\n')
        .next()
        .unwrap_or_default();
    if scanned(&two_requests(address), size) != two_requests(&escaped(address)) {
        return Err("a body was changed, or a request line was not escaped".into());
    }
    Ok(())
}

/// What no request may be answered with: a fault of the server, or JSON that is none.
fn judge(status: StatusCode, body: &[u8], is_json: bool) -> Result<(), String> {
    if status == StatusCode::INTERNAL_SERVER_ERROR {
        return Err(format!(
            "answered {status}: {}",
            String::from_utf8_lossy(body)
        ));
    }
    if is_json && serde_json::from_slice::<serde::de::IgnoredAny>(body).is_err() {
        return Err(format!(
            "the answer is no JSON: {}",
            String::from_utf8_lossy(&body[..body.len().min(200)])
        ));
    }
    Ok(())
}

impl Http {
    fn served(&mut self) -> Result<&(Handler<Routes>, Server), String> {
        if self.served.is_none() {
            let server = Server::start()?;
            let handler = Handler::new(server.router.clone(), mainstay_http::Config::default());
            self.served = Some((handler, server));
            self.inputs = 0;
        }
        self.served.as_ref().ok_or_else(|| "no server".into())
    }

    fn answer(
        &mut self,
        request: Request<Full<Bytes>>,
    ) -> Result<(StatusCode, Bytes, bool), String> {
        let (handler, server) = self.served()?;
        let work = async {
            let answer = handler.handle(request).await;
            let status = answer.status();
            let kind = answer
                .headers()
                .get("content-type")
                .and_then(|kind| kind.to_str().ok());
            let is_json = kind.is_some_and(|kind| kind.starts_with("application/json"));
            let body = answer
                .into_body()
                .collect()
                .await
                .map_err(|error| error.to_string())?
                .to_bytes();
            Ok((status, body, is_json))
        };
        let answered = server
            .runtime
            .block_on(async { tokio::time::timeout(ANSWERS_WITHIN, work).await });
        answered.unwrap_or_else(|_| Err("there is no answer".into()))
    }

    /// The routes, from the document that describes them.
    fn learn(&mut self) -> Result<(), String> {
        let asked = request(b"GET /openapi.json\nhost: localhost\n\n").ok_or("no request")?;
        let (_, text, _) = self.answer(asked)?;
        let document: serde_json::Value =
            serde_json::from_slice(&text).map_err(|error| error.to_string())?;
        let paths = document
            .get("paths")
            .and_then(serde_json::Value::as_object)
            .ok_or("no paths")?;
        let pairs = paths.iter().flat_map(|(path, verbs)| {
            let verbs = verbs.as_object().into_iter().flatten();
            verbs.map(move |(verb, _)| (verb.to_ascii_uppercase(), path.clone()))
        });
        self.routes = pairs.collect();
        if self.routes.is_empty() {
            Err("no routes".into())
        } else {
            Ok(())
        }
    }

    fn input(&self, prng: &mut Prng, number: usize) -> Vec<u8> {
        let (verb, template) = &self.routes[number];
        let mut path = String::new();
        for (at, piece) in template.split(['{', '}']).enumerate() {
            path += if at % 2 == 0 {
                piece
            } else {
                value(prng, piece)
            };
        }
        if prng.below(2) == 0 {
            const QUERIES: [&str; 12] = [
                "?pretty",
                "?noPayloadShorthand",
                "?execution.runId=&maximumPageSize=2",
                "?query=ExecutionStatus%3D%27Running%27&pageSize=-1",
                "?next_page_token=AAAA",
                "?waitNewEvent=true",
                "?taskQueueType=2&task_queue_type=X",
                "?a.b.c=d&a=%FF&&=",
                "?query=`WorkflowId`>\"w\"",
                "?reportStats=True&report_stats=True&nextPageToken=AA%0AAA",
                "?apiMode=1&versions.buildIds[]=a&taskQueueTypes[0]=1&][=",
                "?startTime=2030-01-01T1:00:00,5Z&endTime=2030-01-02T00:00:00%2B01:00",
            ];
            path += QUERIES[prng.below(QUERIES.len() as u64) as usize];
        }
        let kind = &self.kinds[prng.below(self.kinds.len() as u64) as usize];
        let message = self.generator.message(prng, kind, 0);
        let body = if verb == "GET" {
            String::new()
        } else {
            serde_json::to_string(&message).unwrap_or_default()
        };
        format!("{verb} {path}\n{HEADERS}\n\n{body}").into_bytes()
    }
}

/// A value of a path's parameter.
fn value(prng: &mut Prng, name: &str) -> &'static str {
    const OTHERS: [&str; 8] = ["w1", "w2", "q", "a%2Fb", "..%2F", "%00", "%F0%9F%98%80", ""];
    match prng.below(4) {
        0 => OTHERS[prng.below(8) as usize],
        _ if name.ends_with("namespace") => "default",
        _ => "w1",
    }
}

impl Target for Http {
    fn name(&self) -> &'static str {
        "http"
    }

    fn words(&self) -> &'static [&'static str] {
        &[
            "/namespaces/default/workflows/w1",
            "/api/v1",
            "\"workflowType\": {\"name\": \"T\"}",
            "\"taskQueue\": \"q\"",
            "\"input\": [1, \"a\", null, {}]",
            "{\"_protoMessageType\": \"x\"}",
            "{\"metadata\": {\"encoding\": \"anNvbi9wbGFpbg==\"}, \"data\": \"MQ==\"}",
            "accept: application/json+pretty+no-payload-shorthand\n",
            "%2F",
            "?a=b&",
            "1e999",
            "\"\\ud800\"",
            "[[[[[[[[",
            "-0.5s",
            "\"+.5s\"",
            "\"2e1\"",
            "\"workflowIdReusePolicy\": \"allow-duplicate\"",
            "x-http-method-override: delete\n",
            "//",
            "\"9999-12-31T23:59:59.999999999Z\"",
        ]
    }

    fn seeds(&self) -> Vec<Vec<u8>> {
        let start = format!(
            "POST /namespaces/default/workflows/w1\n{HEADERS}\n\n\
             {{\"workflowType\": {{\"name\": \"T\"}}, \"taskQueue\": {{\"name\": \"q\"}}, \"input\": [1]}}"
        );
        let history = format!(
            "GET /api/v1/namespaces/default/workflows/w1/history?waitNewEvent=false\n{HEADERS}\n\n"
        );
        let form = "POST /namespaces/default/workflows\nhost: localhost\ngrpc-timeout: 30m\n\
                    content-type: application/x-www-form-urlencoded\n\nquery=WorkflowId%3D%27w1%27&pageSize=2";
        // Values in the spellings that only Temporal's parser has.
        let schedule = serde_json::json!({"schedule": {
            "spec": {"startTime": "2030-01-01T1:00:00,5Z", "interval": [{"interval": "+90.s", "phase": ".5s"}]},
            "policies": {"overlapPolicy": "buffer-one"},
            "state": {"remainingActions": "2e1", "paused": true},
            "action": {"startWorkflow": {
                "workflowId": "w1", "workflowType": {"name": "T"}, "taskQueue": {"name": "q", "kind": 1.0},
                "input": [{"data": 1}, {"metadata": {"encoding": "anNvbi9wbGFpbg=="}, "data": "MQ=="}],
            }},
        }});
        let schedule =
            format!("POST /api/v1/namespaces/default/schedules/w1\n{HEADERS}\n\n{schedule}");
        [start, history, form.into(), schedule]
            .map(String::into_bytes)
            .into()
    }

    fn generate(&mut self, prng: &mut Prng) -> Option<Vec<u8>> {
        if self.routes.is_empty() {
            self.learn().ok()?;
        }
        let number = prng.below(self.routes.len() as u64) as usize;
        Some(self.input(prng, number))
    }

    fn run(&mut self, input: &[u8]) -> Result<String, String> {
        self.inputs += 1;
        if self.inputs > INPUTS {
            self.reset();
        }
        judge_scanner(input)?;
        let Some(request) = request(input) else {
            return Ok("no request".into());
        };
        let (status, body, is_json) = self.answer(request)?;
        judge(status, &body, is_json)?;
        Ok(format!(
            "{status} {}",
            shape(&String::from_utf8_lossy(&body[..body.len().min(80)]))
        ))
    }

    fn reset(&mut self) {
        self.served = None;
    }
}
