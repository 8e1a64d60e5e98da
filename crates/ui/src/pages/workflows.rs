//! Recent workflows: the list, its filter, and how many there are of each status.
//!
//! What was clicked together is one filter in the address, so every view is a link. A sort that the server does not do itself is
//! done on the page at hand, and said so. Counting visits every row that matches; where that takes long, the page comes first and the
//! numbers after it.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use mainstay_api::temporal::operatorservice::v1::ListSearchAttributesRequest;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkflowExecutionsRequest, ListWorkflowExecutionsRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::columns::{self, Columns};
use super::{STATUSES, status};
use crate::api::ask;
use crate::context::RequestContext;
use crate::format::{self, count, nanos, span, time_of};
use crate::link::{Links, Segment, parameters};
use crate::problem::Problem;
use crate::rights::{button, note};
use crate::shell::{Section, Shell};
use crate::{Ui, live, query};

/// Rows on a page.
pub const PAGE: i32 = 100;
/// If the counts take longer than this, the page is sent without them, and asks for them afterwards.
const COUNTS_WITHIN: Duration = Duration::from_millis(80);
const STATUS_FIELD: &str = "ExecutionStatus";

/// Views that everybody has: name, and filter.
const VIEWS: [(&str, &str); 6] = [
    ("All", ""),
    ("Running", "ExecutionStatus = 'Running'"),
    ("Stuck on an activity", super::STUCK),
    (
        "Failed or timed out",
        "ExecutionStatus IN ('Failed', 'TimedOut', 'Terminated')",
    ),
    ("Without a parent", "ParentWorkflowId IS NULL"),
    ("Started by schedules", "TemporalScheduledById IS NOT NULL"),
];

/// The query parameters of the page's address.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct PageQuery {
    #[serde(default)]
    pub query: String,
    /// A column, with `-` before it for descending.
    #[serde(default)]
    pub sort: String,
    #[serde(default)]
    pub token: String,
    /// Terms to add to the filter, from buttons in the list.
    status: Option<String>,
    r#type: Option<String>,
    queue: Option<String>,
}

impl PageQuery {
    /// The filter with what was clicked, if something was.
    fn clicked(&self) -> Option<String> {
        let clicks = [
            (STATUS_FIELD, &self.status),
            ("WorkflowType", &self.r#type),
            ("TaskQueue", &self.queue),
        ];
        let mut clicks = clicks
            .into_iter()
            .filter_map(|(field, value)| Some((field, value.as_ref()?)))
            .peekable();
        clicks.peek()?;
        Some(clicks.fold(
            self.query.clone(),
            |filter, (field, value)| match value.as_str() {
                "" => query::without(&filter, field),
                value => query::with(&filter, field, value),
            },
        ))
    }
}

/// A page of rows.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    pub rows: Vec<WorkflowExecutionInfo>,
    pub next: Bytes,
    /// Whether only this page is in the order that was asked for.
    sorted_here: bool,
}

/// The columns that sort: name in the address, in the query language, and what to compare.
type Key = fn(&WorkflowExecutionInfo) -> (i64, String);
const COLUMNS: [(&str, &str, Key); 6] = [
    ("status", STATUS_FIELD, |row| {
        (i64::from(row.status), String::new())
    }),
    ("id", "WorkflowId", |row| {
        (0, row.execution.clone().unwrap_or_default().workflow_id)
    }),
    ("type", "WorkflowType", |row| {
        (0, row.r#type.clone().unwrap_or_default().name)
    }),
    ("queue", "TaskQueue", |row| (0, row.task_queue.clone())),
    ("start", "StartTime", |row| {
        (row.start_time.as_ref().map_or(0, nanos), String::new())
    }),
    ("took", "ExecutionDuration", |row| {
        (took(row).0, String::new())
    }),
];

/// How long a run has taken so far, and whether it is closed.
fn took(row: &WorkflowExecutionInfo) -> (i64, bool) {
    let begun = row
        .execution_time
        .as_ref()
        .or(row.start_time.as_ref())
        .map_or(0, nanos);
    let ended = row.close_time.as_ref().map(nanos);
    (
        ended
            .unwrap_or_else(format::now)
            .saturating_sub(begun)
            .max(0),
        ended.is_some(),
    )
}

/// Lists a page.
pub async fn list(ui: &Ui, namespace: &str, asked: &PageQuery, size: i32) -> Result<Rows, Problem> {
    let token = URL_SAFE_NO_PAD
        .decode(&asked.token)
        .map_err(|_| Problem::invalid("The page's URL is incomplete."))?;
    let request = |query: String| ListWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        page_size: size,
        next_page_token: token.clone().into(),
        query,
    };
    let (descends, name) = match asked.sort.strip_prefix('-') {
        Some(name) => (true, name),
        None => (false, asked.sort.as_str()),
    };
    let column = COLUMNS.iter().find(|(known, ..)| *known == name);
    if let Some((_, field, ..)) = column {
        let direction = if descends { "DESC" } else { "ASC" };
        let ordered = format!("{} ORDER BY {field} {direction}", asked.query);
        if let Ok(page) = ask(ui
            .api
            .workflows()
            .list_workflow_executions(request(ordered)))
        .await
        {
            return Ok(Rows {
                rows: page.executions,
                next: page.next_page_token,
                sorted_here: false,
            });
        }
    }
    let page = ask(ui
        .api
        .workflows()
        .list_workflow_executions(request(asked.query.clone())))
    .await?;
    let mut rows = page.executions;
    if let Some((.., key)) = column {
        rows.sort_by_cached_key(key);
        if descends {
            rows.reverse();
        }
    }
    Ok(Rows {
        rows,
        next: page.next_page_token,
        sorted_here: column.is_some(),
    })
}

/// How many rows there are of each status, whatever status the filter asks for.
async fn counts_of(ui: &Ui, namespace: &str, filter: &str) -> Result<Vec<(String, i64)>, Problem> {
    let query = format!(
        "{} GROUP BY {STATUS_FIELD}",
        query::without(filter, STATUS_FIELD)
    );
    let request = CountWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        query: query.trim().to_owned(),
    };
    let counted = ask(ui.api.workflows().count_workflow_executions(request)).await?;
    let named = counted.groups.into_iter().filter_map(|group| {
        let name: String = serde_json::from_slice(&group.group_values.first()?.data).ok()?;
        Some((name, group.count))
    });
    Ok(named.collect())
}

/// The page.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(asked): Query<PageQuery>,
    Query(given): Query<columns::Parameters>,
    headers: HeaderMap,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let columns = Columns::of(&given, &headers)?;
    if let Some(filter) = asked.clicked() {
        let address = columns.address(&links, &[("query", &filter), ("sort", &asked.sort)]);
        return Ok(Redirect::to(&address).into_response());
    }
    let counting = tokio::time::timeout(COUNTS_WITHIN, counts_of(&ui, &namespace, &asked.query));
    let (rows, counts) = (list(&ui, &namespace, &asked, PAGE).await, counting.await);
    let (rows, error) = match rows {
        Ok(rows) => (rows, None),
        // A filter that does not parse is corrected where it was typed.
        Err(problem) if problem.status == axum::http::StatusCode::BAD_REQUEST => {
            (Rows::default(), Some(problem))
        }
        Err(problem) => return Err(problem),
    };
    let (custom, system) = attributes(&ui, &namespace).await;
    let words = [custom.as_slice(), system.as_slice()].concat().join(" ");
    let view = View {
        links: &links,
        asked: &asked,
        columns: &columns,
        words: &words,
    };
    let lack = context.lacks("StartWorkflowExecution", &namespace);
    let body = html! {
        div.head {
            h1 { "Recent workflows" }
            div.acts {
                button type="button" popovertarget="columns" { "Columns" }
                (button(&lack, &links.page("new-workflow"), "", &html! { "Start workflow" }))
            }
        }
        (note(&[lack]))
        (view.filter(error.as_ref()))
        @if error.is_none() { (view.chips(counts.ok().and_then(Result::ok).as_deref())) }
        div #rows data-region {
            @if error.is_none() { (view.table(&rows)) (view.pager(&rows)) }
        }
        (columns.dialog(&links, &custom, &[("query", &asked.query), ("sort", &asked.sort)]))
    };
    let events =
        links.page("events") + &parameters(&[("query", &asked.query), ("token", &asked.token)]);
    let events = error
        .is_none()
        .then(|| live::address(&events, print(&rows.rows)));
    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&namespace),
        title: "Recent workflows",
        events,
    };
    let mut answer = shell.answer(&ui, &context, body).await;
    if let Some(problem) = error {
        *answer.status_mut() = problem.status;
    }
    Ok(answer)
}

/// The names of a namespace's custom and system attributes; empty if they cannot be read, since the page works without them.
async fn attributes(ui: &Ui, namespace: &str) -> (Vec<String>, Vec<String>) {
    let request = ListSearchAttributesRequest {
        namespace: namespace.to_owned(),
    };
    let listed = ask(ui.api.operator().list_search_attributes(request))
        .await
        .unwrap_or_default();
    (
        listed.custom_attributes.into_keys().collect(),
        listed.system_attributes.into_keys().collect(),
    )
}

/// The chips alone, for a page that came without numbers.
pub async fn counts(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(asked): Query<PageQuery>,
) -> Result<Markup, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let counts = counts_of(&ui, &namespace, &asked.query).await?;
    Ok(View {
        links: &links,
        asked: &asked,
        columns: &Columns::default(),
        words: "",
    }
    .chips(Some(&counts)))
}

/// The event stream that tells the browser when the list changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(asked): Query<PageQuery>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    let token: Bytes = URL_SAFE_NO_PAD
        .decode(&asked.token)
        .unwrap_or_default()
        .into();
    live::changes(&seen, move || {
        let (ui, token) = (ui.clone(), token.clone());
        let (namespace, query) = (namespace.clone(), asked.query.clone());
        async move {
            let request = ListWorkflowExecutionsRequest {
                namespace,
                page_size: PAGE,
                next_page_token: token,
                query,
            };
            print(
                &ask(ui.api.workflows().list_workflow_executions(request))
                    .await
                    .ok()?
                    .executions,
            )
        }
    })
}

/// A hash of the rows that does not depend on their order.
fn print(rows: &[WorkflowExecutionInfo]) -> live::Print {
    rows.iter()
        .map(live::print)
        .try_fold(0, |all: u64, one| Some(all.wrapping_add(one?)))
}

/// Everything that the list's markup is made from.
struct View<'a> {
    links: &'a Links<'a>,
    asked: &'a PageQuery,
    columns: &'a Columns,
    /// What a filter may name, for completion.
    words: &'a str,
}

impl View<'_> {
    fn filter(&self, error: Option<&Problem>) -> Markup {
        let query = &self.asked.query;
        let export = |format| {
            self.links.page("export") + &parameters(&[("format", format), ("query", query)])
        };
        html! {
            form.filter #filter method="get" action=(self.links.page("workflows")) role="search" {
                label.sr for="query" { "Filter" }
                div.field {
                    input.mono #query type="search" name="query" value=(query) spellcheck="false" autocomplete="off"
                        autocapitalize="off" placeholder="WorkflowType = 'Order' AND StartTime > '2026-01-01T00:00:00Z'"
                        data-words=(self.words) aria-invalid=[error.map(|_| "true")] aria-describedby=[error.map(|_| "query-error")];
                }
                @if !self.asked.sort.is_empty() { input type="hidden" name="sort" value=(self.asked.sort); }
                (self.columns.hidden_fields())
                button.primary { "Filter" }
                details.menu #views data-namespace=(self.links.namespace) {
                    summary { "Views" }
                    ul {
                        @for (name, filter) in VIEWS { li { a href=(self.links.workflows(filter)) { (name) } } }
                        li { a href=(self.links.page("archived")) { "Archived" } }
                    }
                }
                details.menu {
                    summary { "Export" }
                    ul {
                        li { a href=(export("csv")) download { "CSV" } }
                        li { a href=(export("json")) download { "JSON" } }
                    }
                }
                a.button href={ (self.links.page("batches")) (parameters(&[("query", query)])) "#new" }
                    title="Cancel or terminate all that match" { "Batch" }
            }
            @if let Some(error) = error { (self.error(error)) }
        }
    }

    /// The server's error text, and the part of the filter that it names.
    fn error(&self, error: &Problem) -> Markup {
        let place = place(&error.message, &self.asked.query);
        html! {
            div.parse-error #query-error role="alert" {
                p { (error.message) }
                @if let Some(place) = place { pre { (self.asked.query) "\n" (" ".repeat(place)) "▲" } }
            }
        }
    }

    fn chips(&self, counts: Option<&[(String, i64)]>) -> Markup {
        let chosen = query::value(&self.asked.query, STATUS_FIELD);
        let of = |name: &str| {
            let found = counts?.iter().find(|(known, _)| known == name);
            Some(found.map_or(0, |(_, number)| *number))
        };
        let all = counts.map(|counts| counts.iter().map(|(_, number)| number).sum::<i64>());
        let number = |number: Option<i64>| html! { b { (number.map_or("…".into(), count)) } };
        let late = self.links.page("counts") + &parameters(&[("query", &self.asked.query)]);
        html! {
            div.chips #chips data-region role="group" aria-label="Statuses" data-late=[counts.is_none().then_some(late)] {
                button.chip form="filter" name="status" value="" aria-pressed=(chosen.is_none()) { "All " (number(all)) }
                @for (_, name, words, class) in STATUSES {
                    @let is_chosen = chosen.as_deref() == Some(name);
                    // Rare statuses are shown only if there are such runs.
                    @if is_chosen || of(name) != Some(0) || matches!(name, "Running" | "Completed" | "Failed") {
                        button class={ "chip st " (class) } form="filter" name="status"
                            value=(if is_chosen { "" } else { name }) aria-pressed=(is_chosen) {
                            i.dot {} (words) " " (number(of(name)))
                        }
                    }
                }
            }
        }
    }

    fn table(&self, rows: &Rows) -> Markup {
        html! {
            @if rows.rows.is_empty() { (self.nothing()) } @else {
                div.added-columns[self.columns.added().next().is_some()] { table.list.workflows {
                    caption.sr { "Workflow executions" }
                    thead { tr {
                        @for (name, field, _) in COLUMNS {
                            @if self.columns.shows(field) { (self.heading(name, columns::heading(field))) }
                        }
                        @for name in self.columns.added() { th.c-added scope="col" { (columns::heading(name)) } }
                    } }
                    tbody { @for row in &rows.rows { (self.row(row)) } }
                } }
                @if rows.sorted_here && (!rows.next.is_empty() || !self.asked.token.is_empty()) {
                    p.muted.note { "Sorted within this page." }
                }
            }
        }
    }

    fn heading(&self, name: &str, words: &str) -> Markup {
        let sort = self.asked.sort.as_str();
        let (ascending, descending) = (sort == name, sort.strip_prefix('-') == Some(name));
        let times = matches!(name, "start" | "took");
        // The first click sorts in the more common direction, the second in the other, the third not at all.
        let next = match (times, ascending, descending) {
            (false, false, false) | (true, false, true) => name.to_owned(),
            (true, false, false) | (false, true, _) => format!("-{name}"),
            _ => String::new(),
        };
        let order = match (ascending, descending) {
            (true, _) => Some("ascending"),
            (_, true) => Some("descending"),
            _ => None,
        };
        let address = self
            .columns
            .address(self.links, &[("query", &self.asked.query), ("sort", &next)]);
        html! { th scope="col" class={ "c-" (name) } aria-sort=[order] { a href=(address) { (words) } } }
    }

    fn row(&self, row: &WorkflowExecutionInfo) -> Markup {
        let execution = row.execution.clone().unwrap_or_default();
        let kind = row
            .r#type
            .as_ref()
            .map(|kind| kind.name.as_str())
            .unwrap_or_default();
        let (took, is_over) = took(row);
        let shows = |name: &str| self.columns.shows(name);
        html! {
            tr {
                @let failing = super::failing(row.search_attributes.as_ref()).filter(|_| row.status() == super::Status::Running);
                @if shows(STATUS_FIELD) { td.c-status { (failing.unwrap_or_else(|| status(row.status()))) } }
                td.c-id { a.mono href=(self.links.run(&execution.workflow_id, &execution.run_id)) { (execution.workflow_id) } }
                @if shows("WorkflowType") { td.c-type { button.word form="filter" name="type" value=(kind) { (kind) } } }
                @if shows("TaskQueue") { td.c-queue { button.word form="filter" name="queue" value=(row.task_queue) { (row.task_queue) } } }
                @if shows("StartTime") { td.c-start { (time_of(row.start_time.as_ref())) } }
                @if shows("ExecutionDuration") { td.c-took { @if is_over { (span(took)) } @else { span.muted title="so far" { (span(took)) } } } }
                @for name in self.columns.added() {
                    td.c-added data-label=(columns::heading(name)) { (columns::cell(self.links, row, name)) }
                }
            }
        }
    }

    fn nothing(&self) -> Markup {
        html! {
            div.nothing {
                @if self.asked.query.is_empty() && self.asked.token.is_empty() {
                    p { "No workflows yet." }
                    p.muted { "Start one here, with any Temporal SDK or with " code { "temporal workflow start" } "; it appears here at once." }
                } @else {
                    p { "No workflow matches." }
                    p { a href=(self.links.workflows("")) { "Show all" } }
                }
            }
        }
    }

    fn pager(&self, rows: &Rows) -> Markup {
        let to = |token: &str| {
            let pairs = [
                ("query", self.asked.query.as_str()),
                ("sort", &self.asked.sort),
                ("token", token),
            ];
            self.columns.address(self.links, &pairs)
        };
        html! {
            nav.pager aria-label="Pages" {
                @if !self.asked.token.is_empty() { a href=(to("")) rel="first" { "First page" } }
                @if !rows.next.is_empty() {
                    a #next rel="next" href=(to(&URL_SAFE_NO_PAD.encode(&rows.next))) { "Older →" }
                }
            }
        }
    }
}

/// Where in a filter an error is. Positions in the server's texts count from the beginning of a statement before the filter, and are
/// a little behind the word that `near` names; so that word is looked for around there.
fn place(message: &str, filter: &str) -> Option<usize> {
    const BEFORE: usize = "select * from table1 where ".len() + 1;
    const LINE_MAX: usize = 300;
    let rest = message.split("syntax error at position ").nth(1)?;
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    let end = digits.parse::<usize>().ok()?.checked_sub(BEFORE)?;
    if !filter.is_ascii() || filter.len() > LINE_MAX || filter.contains('\n') {
        return None;
    }
    let word = rest
        .split_once("near '")
        .and_then(|(_, word)| word.strip_suffix('\''))
        .unwrap_or_default();
    let word = word.to_ascii_lowercase();
    let lower = filter.to_ascii_lowercase();
    let found = lower.match_indices(&word).map(|(at, _)| at);
    let nearest = found
        .filter(|_| !word.is_empty())
        .min_by_key(|at| end.abs_diff(at + word.len()));
    Some(nearest.unwrap_or_else(|| end.saturating_sub(2).min(filter.len())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_points_at_its_word() {
        let place = |position: &str, filter: &str| {
            place(
                &format!("malformed SQL query: syntax error at position {position}"),
                filter,
            )
        };
        assert_eq!(
            place("51 near 'xor'", "CustomIntField = 1 XOR CustomIntField = 2"),
            Some(19)
        );
        assert_eq!(
            place("54 near 'xor'", "WorkflowType = 'Order' XOR a"),
            Some(23)
        );
        assert_eq!(place("46", "CustomIntField == 1"), Some(16));
        assert_eq!(place("3", "A"), None);
        assert_eq!(super::place("something else", "A"), None);
    }

    #[test]
    fn clicks_change_the_filter() {
        let asked = PageQuery {
            query: "ExecutionStatus = 'Failed'".into(),
            status: Some("Running".into()),
            ..PageQuery::default()
        };
        assert_eq!(
            asked.clicked().as_deref(),
            Some("ExecutionStatus = 'Running'")
        );
        let all = PageQuery {
            status: Some(String::new()),
            ..asked.clone()
        };
        assert_eq!(all.clicked().as_deref(), Some(""));
        assert_eq!(PageQuery::default().clicked(), None);
    }
}
