//! A whole history as a download: a JSON array of events, as Temporal's web interface offers and its SDKs replay.
//!
//! It is read page by page and written as it is read, so that neither its size nor a slow client costs memory.

use bytes::Bytes;
use http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use http::{HeaderMap, HeaderValue, Response};
use http_body_util::Either;
use http_body_util::channel::{Channel, Sender};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::{
    GetWorkflowExecutionHistoryRequest, GetWorkflowExecutionHistoryResponse,
};
use mainstay_base::limits::{HISTORY_COUNT_MAX, IMPORT_SIZE_MAX};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde::Deserialize;
use serde_json::value::RawValue;
use tonic::{Code, Status};

use crate::call::{self, Backend};
use crate::handler::Answer;
use crate::problem::Problem;
use crate::routes::unescape;
use crate::{Dialect, json};

const SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
const RPC: &str = "GetWorkflowExecutionHistory";
/// The type of the array's elements.
pub(crate) const EVENT: &str = "temporal.api.history.v1.HistoryEvent";
/// Where it is.
pub(crate) const PATH: &str = "/api/v1/namespaces/{namespace}/workflows/{workflow}/run/{run}/history.json";
/// How many pages are read ahead of the client.
const PAGES_AHEAD: usize = 1;

/// The body of an answer that is written as it is read.
pub type Stream = Channel<Bytes, std::convert::Infallible>;

/// Which history.
pub(crate) struct Run {
    namespace: String,
    execution: WorkflowExecution,
}

/// The run whose history a path asks for.
///
/// # Errors
/// If a segment is no text.
pub(crate) fn asked(path: &str) -> Result<Option<Run>, Problem> {
    let segments: Vec<&str> = path.split('/').collect();
    let ["", "api", "v1", "namespaces", namespace, "workflows", workflow, "run", run, "history.json"] = segments[..]
    else {
        return Ok(None);
    };
    let execution = WorkflowExecution { workflow_id: unescape(workflow)?, run_id: unescape(run)? };
    Ok(Some(Run { namespace: unescape(namespace)?, execution }))
}

/// Answers once the first page is there, and goes on writing in a task of its own, which ends when nobody reads any more.
///
/// # Errors
/// If the first page cannot be read. A later error is the last element of the array, as an object with `error`.
pub(crate) async fn download<B: Backend>(
    backend: B,
    pool: &DescriptorPool,
    run: Run,
    headers: HeaderMap,
    dialect: Dialect,
) -> Result<Answer, Problem> {
    let missing = || Problem::new(Code::Internal, "the descriptors lack histories");
    let rpc = pool.get_service_by_name(SERVICE).and_then(|service| service.methods().find(|rpc| rpc.name() == RPC));
    let (rpc, event) = (rpc.ok_or_else(missing)?, pool.get_message_by_name(EVENT).ok_or_else(missing)?);
    let request = GetWorkflowExecutionHistoryRequest {
        namespace: run.namespace,
        execution: Some(run.execution),
        ..GetWorkflowExecutionHistoryRequest::default()
    };
    let mut pages = Pages { backend, rpc, event, request, headers, dialect, written: false };
    let (first, more) = pages.next().await?;
    let (sender, body) = Stream::new(PAGES_AHEAD);
    tokio::spawn(pages.write(first, more, sender));
    let mut answer = Response::new(Either::Right(body));
    answer.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer.headers_mut().insert(CONTENT_DISPOSITION, HeaderValue::from_static("attachment; filename=\"history.json\""));
    Ok(answer)
}

/// Editors on Windows put it before UTF-8.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// The fields of a history as JSON.
#[derive(Deserialize)]
struct Lists<'a> {
    #[serde(borrow)]
    events: &'a RawValue,
    /// Events that had arrived while a worker had a workflow task, and are not in the history yet.
    waiting: Option<&'a RawValue>,
}

/// Writes and reads events as the elements of such an array, for whoever has a history without a server.
pub struct Events(MessageDescriptor);

impl Events {
    /// Reads the descriptors.
    ///
    /// # Errors
    /// If they lack events.
    pub fn new() -> Result<Self, String> {
        let pool = DescriptorPool::decode(mainstay_api::DESCRIPTOR_SET).map_err(|error| error.to_string())?;
        pool.get_message_by_name(EVENT).map(Self).ok_or_else(|| "the descriptors lack histories".into())
    }

    /// An encoded event as JSON, with its payloads as they are.
    ///
    /// # Errors
    /// If it is none.
    pub fn json(&self, event: Bytes) -> Result<Vec<u8>, String> {
        let event = DynamicMessage::decode(self.0.clone(), event).map_err(|error| error.to_string())?;
        Ok(json::write(&event, Dialect { pretty: false, shorthand: false, reads_shorthand: false }))
    }

    /// The encoded events of a history: of an object with `events`, behind which those that are `waiting` come, or of an array.
    ///
    /// # Errors
    /// What is wrong with the text. Reading stops at the first event that exceeds the limits of an import.
    pub fn read_history(&self, text: &[u8]) -> Result<Vec<Bytes>, String> {
        let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
        let history: &RawValue = serde_json::from_slice(text).map_err(|error| format!("invalid JSON: {error}"))?;
        let lists = match history.get().as_bytes().first() {
            Some(b'[') => Some(Lists { events: history, waiting: None }),
            Some(b'{') => serde_json::from_str(history.get()).ok(),
            _ => return Err("not a workflow history".into()),
        };
        let no_list = || "not a workflow history: it has no list of events".to_owned();
        let Lists { events, waiting } = lists.ok_or_else(no_list)?;
        let (max, mut all) = (HISTORY_COUNT_MAX as usize, Vec::new());
        for list in [Some(events), waiting].into_iter().flatten() {
            all.extend(json::elements(list, max).ok_or_else(no_list)?);
        }
        if all.len() > max {
            return Err(format!("the history is too long: it has more than {max} events, which is the limit"));
        }
        let mut size = 0;
        let encoded = all.into_iter().zip(1..).map(|(event, number)| {
            let event = json::read(self.0.clone(), event.get().as_bytes(), false);
            let event = event.map_err(|wrong| format!("event {number}: {wrong}"))?.encode_to_vec();
            size += event.len();
            if size > IMPORT_SIZE_MAX {
                return Err(format!(
                    "the history is too large: event {number} exceeds the limit of {IMPORT_SIZE_MAX} bytes"
                ));
            }
            Ok(event.into())
        });
        encoded.collect()
    }
}

struct Pages<B> {
    backend: B,
    rpc: MethodDescriptor,
    event: MessageDescriptor,
    request: GetWorkflowExecutionHistoryRequest,
    headers: HeaderMap,
    dialect: Dialect,
    /// Whether the next event has one before it.
    written: bool,
}

impl<B: Backend> Pages<B> {
    /// The events of the next page, and whether there are more pages.
    async fn next(&mut self) -> Result<(Vec<u8>, bool), Status> {
        let answer = call::call(&self.backend, &self.rpc, &self.request, self.headers.clone()).await?;
        let wrong = |error: prost::DecodeError| Status::internal(error.to_string());
        let page = GetWorkflowExecutionHistoryResponse::decode(answer).map_err(wrong)?;
        let mut text = Vec::new();
        for event in page.history.unwrap_or_default().events {
            let event = DynamicMessage::decode(self.event.clone(), event).map_err(wrong)?;
            text.extend(if self.written { ",\n" } else { "[" }.as_bytes());
            text.append(&mut json::write(&event, self.dialect));
            self.written = true;
        }
        self.request.next_page_token = page.next_page_token;
        Ok((text, !self.request.next_page_token.is_empty()))
    }

    async fn write(mut self, first: Vec<u8>, more: bool, mut sender: Sender<Bytes, std::convert::Infallible>) {
        let (mut page, mut more) = (first, more);
        loop {
            if sender.send_data(page.into()).await.is_err() {
                return;
            }
            if !more {
                break;
            }
            (page, more) = match self.next().await {
                Ok(next) => next,
                Err(status) => {
                    let separator = if self.written { ",\n" } else { "[" };
                    self.written = true;
                    let error = serde_json::json!({"error": status.message()});
                    (format!("{separator}{error}").into_bytes(), false)
                }
            };
        }
        let end = if self.written { "]\n" } else { "[]\n" };
        let _ = sender.send_data(end.into()).await;
    }
}
