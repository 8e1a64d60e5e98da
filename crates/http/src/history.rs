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
use mainstay_base::escape::printable_json;
use mainstay_base::limits::{HISTORY_COUNT_CEILING, IMPORT_SIZE_MAX};
use mainstay_base::text::{copying_mistake, to_utf8, validated};
use prost::Message;
use prost_reflect::{DescriptorPool, DynamicMessage, MessageDescriptor, MethodDescriptor};
use serde::Deserialize;
use serde_json::value::RawValue;
use tonic::{Code, Status};

use crate::call::{self, Backend};
use crate::handler::HttpResponse;
use crate::json::UnknownNames;
use crate::problem::Problem;
use crate::routes::unescape;
use crate::{Dialect, json};

const SERVICE: &str = "temporal.api.workflowservice.v1.WorkflowService";
const RPC: &str = "GetWorkflowExecutionHistory";
/// The type of the array's elements.
pub(crate) const EVENT: &str = "temporal.api.history.v1.HistoryEvent";
/// The route of the download.
pub(crate) const PATH: &str =
    "/api/v1/namespaces/{namespace}/workflows/{workflow}/run/{run}/history.json";
/// How many pages are read ahead of the client.
const PAGES_AHEAD: usize = 1;

/// The body of an answer that is written as it is read.
pub type Stream = Channel<Bytes, std::convert::Infallible>;

/// The run whose history is downloaded.
pub(crate) struct Run {
    namespace: String,
    execution: WorkflowExecution,
}

/// The run whose history a path asks for; `None` if the path is not that of a download.
///
/// # Errors
/// If a segment is not UTF-8.
pub(crate) fn requested_run(path: &str) -> Result<Option<Run>, Problem> {
    let segments: Vec<&str> = path.split('/').collect();
    let [
        "",
        "api",
        "v1",
        "namespaces",
        namespace,
        "workflows",
        workflow,
        "run",
        run,
        "history.json",
    ] = segments[..]
    else {
        return Ok(None);
    };

    let execution = WorkflowExecution {
        workflow_id: unescape(workflow)?,
        run_id: unescape(run)?,
    };
    Ok(Some(Run {
        namespace: unescape(namespace)?,
        execution,
    }))
}

/// Answers once the first page is read. A task writes the further pages, and ends early if the client goes away.
///
/// # Errors
/// If the first page cannot be read. A later error is the last element of the array, as an object with `error`.
pub(crate) async fn download<B: Backend>(
    backend: B,
    pool: &DescriptorPool,
    run: Run,
    headers: HeaderMap,
    dialect: Dialect,
) -> Result<HttpResponse, Problem> {
    let missing = || Problem::new(Code::Internal, "the descriptors lack histories");
    let rpc = pool
        .get_service_by_name(SERVICE)
        .and_then(|service| service.methods().find(|rpc| rpc.name() == RPC));
    let rpc = rpc.ok_or_else(missing)?;
    let event = pool.get_message_by_name(EVENT).ok_or_else(missing)?;

    let request = GetWorkflowExecutionHistoryRequest {
        namespace: run.namespace,
        execution: Some(run.execution),
        ..GetWorkflowExecutionHistoryRequest::default()
    };
    let mut pages = Pages {
        backend,
        rpc,
        event,
        request,
        headers,
        dialect,
        has_elements: false,
    };

    let first = pages.next().await?;
    let (sender, body) = Stream::new(PAGES_AHEAD);
    tokio::spawn(pages.write(first, sender));

    let mut answer = Response::new(Either::Right(body));
    answer
        .headers_mut()
        .insert(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    answer.headers_mut().insert(
        CONTENT_DISPOSITION,
        HeaderValue::from_static("attachment; filename=\"history.json\""),
    );
    Ok(answer)
}

/// An event as JSON for a file. Unprintable characters are escaped, since the file may be shown on a terminal.
fn exported(event: &DynamicMessage, dialect: Dialect) -> Vec<u8> {
    printable_json(&String::from_utf8_lossy(&json::write(event, dialect))).into_bytes()
}

/// The top-level fields of a history file, unparsed.
#[derive(Deserialize)]
struct HistoryFields<'a> {
    #[serde(borrow)]
    events: &'a RawValue,
    /// Events that had arrived while a worker had a workflow task, and are not in the history yet.
    waiting: Option<&'a RawValue>,
    namespace: Option<&'a RawValue>,
}

const NO_EVENTS: &str = "not a workflow history: it has no list of events";

impl<'a> HistoryFields<'a> {
    /// Accepts an object with `events`, an array of events, or an array of one such object.
    fn of(history: &'a RawValue) -> Result<Self, String> {
        let of_object = |value: &'a RawValue| -> Option<Self> {
            if !value.get().starts_with('{') {
                return None;
            }
            serde_json::from_str(value.get()).ok()
        };

        if history.get().starts_with('{') {
            return of_object(history).ok_or_else(|| NO_EVENTS.into());
        }

        // The first element tells an array of histories from an array of events.
        let first = json::elements(history, 1).ok_or("not a workflow history")?;
        match first.first().copied().and_then(of_object) {
            Some(only) if first.len() == 1 => Ok(only),
            Some(_) => Err("it has several histories: put each in a file of its own".into()),
            None => Ok(Self {
                events: history,
                waiting: None,
                namespace: None,
            }),
        }
    }
}

/// The content of a history file.
#[derive(Debug)]
pub struct HistoryFile {
    /// The encoded events, and behind them those that were waiting.
    pub events: Vec<Bytes>,
    /// The namespace that the history is from. Temporal's tools name none.
    pub namespace: Option<String>,
    /// The unknown fields and enum values that were left out of the events.
    pub unknown: UnknownNames,
}

/// Converts history events to and from JSON, for commands that handle a history without a server.
pub struct Events(MessageDescriptor);

impl Events {
    /// Reads the descriptors.
    ///
    /// # Errors
    /// If they lack events.
    pub fn new() -> Result<Self, String> {
        let pool = DescriptorPool::decode(mainstay_api::DESCRIPTOR_SET)
            .map_err(|error| error.to_string())?;
        pool.get_message_by_name(EVENT)
            .map(Self)
            .ok_or_else(|| "the descriptors lack histories".into())
    }

    /// An encoded event as JSON, with its payloads as they are.
    ///
    /// # Errors
    /// If the bytes are not an event.
    pub fn json(&self, event: Bytes) -> Result<Vec<u8>, String> {
        let event =
            DynamicMessage::decode(self.0.clone(), event).map_err(|error| error.to_string())?;
        Ok(exported(
            &event,
            Dialect {
                pretty: false,
                shorthand: false,
                reading: crate::PayloadReading::Full,
            },
        ))
    }

    /// Reads a history as `mainstay data history` prints it, or as any release of Temporal's tools and SDKs does.
    ///
    /// # Errors
    /// What is wrong with the text. Reading stops at the first event that exceeds the limits of an import.
    pub fn read_history(&self, file: &[u8]) -> Result<HistoryFile, String> {
        let bytes = to_utf8(file).map_err(|_| "invalid UTF-16: an unpaired surrogate")?;
        let text = validated(&bytes).map_err(|error| format!("line {}: {error}", error.line))?;
        let history: &RawValue =
            serde_json::from_str(text).map_err(|error| invalid_json(text, &error))?;

        let HistoryFields {
            events,
            waiting,
            namespace,
        } = HistoryFields::of(history)?;

        let namespace = namespace
            .map(|name| serde_json::from_str::<String>(name.get()))
            .transpose();
        let namespace = namespace
            .map_err(|_| "its namespace is not a string")?
            .filter(|name| !name.is_empty());

        // `waiting` has the events that were buffered behind a workflow task. They follow those of the history.
        let max = HISTORY_COUNT_CEILING as usize;
        let mut raw_events = Vec::new();
        for list in [Some(events), waiting].into_iter().flatten() {
            raw_events.extend(json::elements(list, max).ok_or(NO_EVENTS)?);
        }
        if raw_events.len() > max {
            return Err(format!(
                "the history is too long: it has more than {max} events, which is the limit"
            ));
        }

        let mut events = Vec::new();
        let mut unknown = UnknownNames::default();
        let mut size = 0;
        for (raw_event, number) in raw_events.into_iter().zip(1..) {
            let event =
                json::read_recorded(self.0.clone(), raw_event.get().as_bytes(), &mut unknown)
                    .map_err(|error| format!("event {number}: {error}"))?
                    .encode_to_vec();

            size += event.len();
            if size > IMPORT_SIZE_MAX {
                return Err(format!(
                    "the history is too large: event {number} exceeds the limit of {IMPORT_SIZE_MAX} bytes"
                ));
            }
            events.push(event.into());
        }

        Ok(HistoryFile {
            events,
            namespace,
            unknown,
        })
    }
}

/// Explains why a file's text is not JSON.
fn invalid_json(text: &str, error: &serde_json::Error) -> String {
    // A whole history may be on one line, and its strings may hold any character. So only the place of the error is
    // examined, for the length of a Markdown fence. Lines and columns count from 1, the latter in bytes.
    let line = text.lines().nth(error.line().saturating_sub(1));
    let rest = line.and_then(|line| line.get(error.column().saturating_sub(1)..));
    let rejected: String = rest.unwrap_or_default().chars().take(3).collect();

    match copying_mistake(&rejected) {
        Some(cause) => format!("invalid JSON: {error}: {cause}"),
        None => format!("invalid JSON: {error}"),
    }
}

/// One page of a history, as a part of the JSON array.
struct Page {
    text: Vec<u8>,
    is_last: bool,
}

/// Reads a history page by page.
struct Pages<B> {
    backend: B,
    rpc: MethodDescriptor,
    event: MessageDescriptor,
    request: GetWorkflowExecutionHistoryRequest,
    headers: HeaderMap,
    dialect: Dialect,
    /// Whether the array has been begun with an element.
    has_elements: bool,
}

impl<B: Backend> Pages<B> {
    /// What precedes the next element: the opening bracket, or a comma.
    fn separator(&self) -> &'static str {
        if self.has_elements { ",\n" } else { "[" }
    }

    /// Fetches the next page of the history, and renders its events as the next elements of the JSON array.
    async fn next(&mut self) -> Result<Page, Status> {
        let answer = call::call(
            &self.backend,
            &self.rpc,
            &self.request,
            self.headers.clone(),
        )
        .await?;
        let undecodable = |error: prost::DecodeError| Status::internal(error.to_string());
        let page = GetWorkflowExecutionHistoryResponse::decode(answer).map_err(undecodable)?;

        let mut text = Vec::new();
        for event in page.history.unwrap_or_default().events {
            let event = DynamicMessage::decode(self.event.clone(), event).map_err(undecodable)?;
            text.extend(self.separator().as_bytes());
            text.append(&mut exported(&event, self.dialect));
            self.has_elements = true;
        }

        self.request.next_page_token = page.next_page_token;
        Ok(Page {
            text,
            is_last: self.request.next_page_token.is_empty(),
        })
    }

    /// Sends `first` and all further pages to the client, and closes the array.
    async fn write(mut self, first: Page, mut sender: Sender<Bytes, std::convert::Infallible>) {
        let mut page = first;

        loop {
            if sender.send_data(page.text.into()).await.is_err() {
                return;
            }
            if page.is_last {
                break;
            }

            page = match self.next().await {
                Ok(next) => next,
                // The HTTP status has been sent already, so the error becomes the last element.
                Err(status) => {
                    let separator = self.separator();
                    self.has_elements = true;
                    let error = serde_json::json!({"error": status.message()});
                    Page {
                        text: format!("{separator}{error}").into_bytes(),
                        is_last: true,
                    }
                }
            };
        }

        let end = if self.has_elements { "]\n" } else { "[]\n" };
        let _ = sender.send_data(end.into()).await;
    }
}
