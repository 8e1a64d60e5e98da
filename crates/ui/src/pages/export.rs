//! Export of the list of workflows as CSV or JSON. The file is streamed while it is read, page by page.

use std::io;
use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use mainstay_api::temporal::common::v1::Payload;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::{
    ListWorkflowExecutionsRequest, ListWorkflowExecutionsResponse,
};
use mainstay_base::escape::{printable_json, printable_record};
use serde::Deserialize;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use super::STATUSES;
use crate::api::with_timeout;
use crate::format::{nanos, rfc3339};
use crate::link::unsegment;
use crate::problem::Problem;
use crate::{Ui, payload, user};

const PAGE_SIZE: i32 = 1_000;
/// The download of a list with more rows than this is aborted.
const ROWS_MAX: usize = 1_000_000;
const CSV_HEADER: &str = "status,workflow_id,run_id,type,task_queue,start_time,close_time,history_length,search_attributes\r\n";

/// The query parameters of the page's address.
#[derive(Debug, Deserialize)]
pub struct PageQuery {
    #[serde(default)]
    format: String,
    #[serde(default)]
    query: String,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Format {
    Csv,
    Json,
}

/// Streams all rows that match the filter. The download fails if there are more than [`ROWS_MAX`].
pub async fn export(
    State(ui): State<Arc<Ui>>,
    Path(namespace): Path<String>,
    Query(params): Query<PageQuery>,
) -> Result<Response, Problem> {
    let (format, content_type, file_name) = match params.format.as_str() {
        "csv" => (Format::Csv, "text/csv; charset=utf-8", "workflows.csv"),
        "json" => (Format::Json, "application/json", "workflows.json"),
        _ => return Err(Problem::invalid("A list is exported as csv or json.")),
    };

    let request = ListWorkflowExecutionsRequest {
        namespace: unsegment(namespace),
        page_size: PAGE_SIZE,
        query: params.query,
        ..Default::default()
    };

    let fetch_page = move |next_page_token| {
        let ui = ui.clone();
        let request = ListWorkflowExecutionsRequest {
            next_page_token,
            ..request.clone()
        };
        async move { with_timeout(ui.api.workflows().list_workflow_executions(request)).await }
    };

    // The first page is read before anything is sent, so that an invalid filter gets an error page.
    let first_page = fetch_page(Bytes::new()).await?;
    // The task outlives the request. With `inherit`, it still fetches the pages on behalf of the same user.
    let (sender, receiver) = mpsc::channel(2);
    tokio::spawn(user::inherit(send_pages(
        first_page, fetch_page, format, ROWS_MAX, sender,
    )));

    let body = Body::from_stream(ReceiverStream::new(receiver));
    let disposition = format!("attachment; filename=\"{file_name}\"");
    Ok((
        [
            (CONTENT_TYPE, content_type.to_owned()),
            (CONTENT_DISPOSITION, disposition),
        ],
        body,
    )
        .into_response())
}

/// Sends the file in one chunk for each page. It stops early if the browser disconnects.
///
/// If `fetch_page` fails, or the list has more than `rows_max` rows, it sends an error. That aborts the download, so
/// that the user does not take the file for complete.
async fn send_pages<F>(
    first_page: ListWorkflowExecutionsResponse,
    fetch_page: impl Fn(Bytes) -> F,
    format: Format,
    rows_max: usize,
    sender: mpsc::Sender<io::Result<String>>,
) where
    F: Future<Output = Result<ListWorkflowExecutionsResponse, Problem>>,
{
    let (prefix, suffix) = match format {
        Format::Csv => (CSV_HEADER, ""),
        Format::Json => ("[", "]\n"),
    };
    let mut page = first_page;
    let mut row_count = 0;
    let mut chunk = prefix.to_owned();

    loop {
        if row_count + page.executions.len() > rows_max {
            let reason = format!("an export has at most {rows_max} rows; narrow the query");
            let _ = sender.send(Err(io::Error::other(reason))).await;
            return;
        }

        for row in &page.executions {
            chunk += &line(row, format, row_count == 0);
            row_count += 1;
        }
        if sender.send(Ok(std::mem::take(&mut chunk))).await.is_err() {
            return;
        }
        if page.next_page_token.is_empty() {
            break;
        }

        match fetch_page(page.next_page_token).await {
            Ok(next) => page = next,
            Err(problem) => {
                let _ = sender.send(Err(io::Error::other(problem.message))).await;
                return;
            }
        }
    }

    let _ = sender.send(Ok(suffix.to_owned())).await;
}

/// One row of the file, with the separator that its format needs.
fn line(row: &WorkflowExecutionInfo, format: Format, is_first: bool) -> String {
    let execution = row.execution.clone().unwrap_or_default();
    let time = |time: &Option<prost_types::Timestamp>| {
        time.as_ref()
            .map(|time| rfc3339(nanos(time)))
            .unwrap_or_default()
    };
    let status = STATUSES
        .iter()
        .find(|(candidate, ..)| *candidate == row.status())
        .map_or("", |(_, name, ..)| name);
    let workflow_type = row.r#type.clone().unwrap_or_default().name;
    let attributes: serde_json::Map<String, serde_json::Value> = row
        .search_attributes
        .iter()
        .flat_map(|all| &all.indexed_fields)
        .map(|(name, value): (&String, &Payload)| (name.clone(), payload::of(value).line().into()))
        .collect();

    match format {
        Format::Csv => {
            let fields = [
                status.to_owned(),
                execution.workflow_id,
                execution.run_id,
                workflow_type,
                row.task_queue.clone(),
                time(&row.start_time),
                time(&row.close_time),
                row.history_length.to_string(),
                if attributes.is_empty() {
                    String::new()
                } else {
                    printable_json(&serde_json::Value::Object(attributes).to_string())
                },
            ];
            fields
                .iter()
                .map(|field| cell(field))
                .collect::<Vec<_>>()
                .join(",")
                + "\r\n"
        }
        Format::Json => {
            let value = serde_json::json!({
                "status": status, "workflowId": execution.workflow_id, "runId": execution.run_id, "type": workflow_type,
                "taskQueue": row.task_queue, "startTime": time(&row.start_time), "closeTime": time(&row.close_time),
                "historyLength": row.history_length, "searchAttributes": attributes,
            });
            let separator = if is_first { "\n" } else { ",\n" };
            format!("{separator}{}", printable_json(&value.to_string()))
        }
    }
}

/// Escapes a CSV cell, so that no spreadsheet takes it for a formula and no terminal for a control sequence.
fn cell(text: &str) -> String {
    let text = printable_record(text);
    let text = if text.starts_with(['=', '+', '-', '@', '\t', '\r']) {
        format!("'{text}")
    } else {
        text.into_owned()
    };

    if text.contains(['"', ',', '\n', '\r']) {
        format!("\"{}\"", text.replace('"', "\"\""))
    } else {
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Exports a list with pages of these sizes, and a limit of four rows. Returns the file, or what aborted it.
    async fn export_pages(sizes: &[usize]) -> io::Result<String> {
        let page = |number: u8| {
            let is_last = usize::from(number) + 1 == sizes.len();
            ListWorkflowExecutionsResponse {
                executions: vec![WorkflowExecutionInfo::default(); sizes[usize::from(number)]],
                next_page_token: if is_last {
                    Bytes::new()
                } else {
                    vec![number + 1].into()
                },
            }
        };
        let fetch_page = |token: Bytes| std::future::ready(Ok(page(token[0])));
        let (sender, mut receiver) = mpsc::channel(sizes.len() + 1);
        send_pages(page(0), fetch_page, Format::Json, 4, sender).await;

        let mut file = String::new();
        while let Some(chunk) = receiver.recv().await {
            file += &chunk?;
        }
        Ok(file)
    }

    #[tokio::test]
    async fn a_list_beyond_the_limit_aborts_the_download() {
        for sizes in [&[2, 2][..], &[2, 2, 0]] {
            let file = export_pages(sizes).await.expect("is within the limit");
            let rows: Vec<serde_json::Value> = serde_json::from_str(&file).expect("is complete");
            assert_eq!(rows.len(), 4);
        }

        let error = export_pages(&[2, 2, 1]).await.expect_err("is aborted");
        assert!(error.to_string().contains("at most 4 rows"), "{error}");
    }

    #[test]
    fn cells_are_quoted_and_no_formulas() {
        assert_eq!(cell("plain"), "plain");
        assert_eq!(cell("a,\"b\""), "\"a,\"\"b\"\"\"");
        assert_eq!(cell("=HYPERLINK(1)"), "'=HYPERLINK(1)");
        assert_eq!(cell("a\u{1b}\u{9b}\u{202e}"), r"a\u{1b}\u{9b}\u{202e}");
    }
}
