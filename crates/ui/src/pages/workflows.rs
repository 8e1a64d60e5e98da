//! The list of recent workflows, its filter, and the counts by status.
//!
//! Every click that narrows the list becomes part of the filter in the URL, so every view can be linked to. If the
//! server cannot sort by a column, the current page is sorted here, and a note says so. Counting visits every matching
//! row; if that is slow, the page is sent first and fetches the counts afterwards.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::response::{IntoResponse, Redirect, Response};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use mainstay_api::close_rules;
use mainstay_api::temporal::operatorservice::v1::ListSearchAttributesRequest;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkflowExecutionsRequest, ListWorkflowExecutionsRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::columns::{self, Columns};
use super::workflow::is_open;
use super::{STATUSES, selection, status};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::{self, count, nanos, span, time_of};
use crate::link::{Links, Segment, parameters};
use crate::problem::Problem;
use crate::rights::{button, note};
use crate::shell::{Section, Shell};
use crate::{Ui, live, query};

/// Rows on a page.
pub const PAGE_SIZE: i32 = 100;
/// If the counts take longer than this, the page is sent without them, and asks for them afterwards.
const COUNTS_TIMEOUT: Duration = Duration::from_millis(80);
const STATUS_FIELD: &str = "ExecutionStatus";

/// The predefined views, each with its name and its filter.
const VIEWS: [(&str, &str); 10] = [
    ("All", ""),
    ("Running", "ExecutionStatus = 'Running'"),
    ("Stuck on an activity", super::STUCK_FILTER),
    (
        "Stuck on a workflow task",
        "ExecutionStatus = 'Running' AND TemporalReportedProblems IS NOT NULL",
    ),
    (
        "Failed or timed out",
        "ExecutionStatus IN ('Failed', 'TimedOut', 'Terminated')",
    ),
    ("Without a parent", "ParentWorkflowId IS NULL"),
    ("Started by schedules", "TemporalScheduledById IS NOT NULL"),
    ("Close notice pending", close_rules::PENDING_FILTER),
    ("Close notice given up", close_rules::GIVEN_UP_FILTER),
    ("Kept", close_rules::KEPT_FILTER),
];

/// The query parameters of the page's address.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct PageQuery {
    /// The filter.
    #[serde(default)]
    pub query: String,
    /// A column, with `-` before it for descending.
    #[serde(default)]
    pub sort: String,
    /// The page token in URL-safe base64; empty for the first page.
    #[serde(default)]
    pub token: String,
    /// Values that buttons in the list set in the filter. An empty one removes the field's term.
    status: Option<String>,
    r#type: Option<String>,
    queue: Option<String>,
}

impl PageQuery {
    /// The filter after applying the buttons that were clicked; `None` if there were none.
    fn filter_after_clicks(&self) -> Option<String> {
        let clicks = [
            (STATUS_FIELD, &self.status),
            ("WorkflowType", &self.r#type),
            ("TaskQueue", &self.queue),
        ];

        let mut changed: Option<String> = None;
        for (field, value) in clicks {
            let Some(value) = value else {
                continue;
            };
            let filter = changed.as_deref().unwrap_or(&self.query);
            changed = Some(match value.as_str() {
                "" => query::without(filter, field),
                value => query::with(filter, field, value),
            });
        }
        changed
    }
}

/// A page of rows.
#[derive(Clone, Debug, Default)]
pub struct Rows {
    pub rows: Vec<WorkflowExecutionInfo>,
    /// The token of the next page; empty at the end.
    pub next: Bytes,
    /// Whether only this page was sorted, because the server could not sort the whole list.
    sorted_here: bool,
}

/// Extracts what a column is sorted by. A column uses either the number or the text.
type SortKey = fn(&WorkflowExecutionInfo) -> (i64, String);

/// The sortable columns, each with its name in the URL, its name in the query language, and its sort key.
const COLUMNS: [(&str, &str, SortKey); 6] = [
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
        (duration_ns(row), String::new())
    }),
];

/// How long a run took, or has taken so far if it is open.
fn duration_ns(row: &WorkflowExecutionInfo) -> i64 {
    let started = row
        .execution_time
        .as_ref()
        .or(row.start_time.as_ref())
        .map_or(0, nanos);
    let ended = row.close_time.as_ref().map_or_else(format::now, nanos);
    ended.saturating_sub(started).max(0)
}

/// Fetches a page of at most `size` rows, in the requested order if possible.
pub async fn list(
    ui: &Ui,
    namespace: &str,
    params: &PageQuery,
    size: i32,
) -> Result<Rows, Problem> {
    let token = URL_SAFE_NO_PAD
        .decode(&params.token)
        .map_err(|_| Problem::invalid("The page's URL is incomplete."))?;
    let request = |query: String| ListWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        page_size: size,
        next_page_token: token.clone().into(),
        query,
    };

    let (is_descending, name) = match params.sort.strip_prefix('-') {
        Some(name) => (true, name),
        None => (false, params.sort.as_str()),
    };
    let column = COLUMNS.iter().find(|(candidate, ..)| *candidate == name);

    // Let the server sort. If it refuses, fetch the page in the default order and sort only that.
    if let Some((_, field, ..)) = column {
        let direction = if is_descending { "DESC" } else { "ASC" };
        let ordered = format!("{} ORDER BY {field} {direction}", params.query);
        if let Ok(page) = with_timeout(
            ui.api
                .workflows()
                .list_workflow_executions(request(ordered)),
        )
        .await
        {
            return Ok(Rows {
                rows: page.executions,
                next: page.next_page_token,
                sorted_here: false,
            });
        }
    }

    let page = with_timeout(
        ui.api
            .workflows()
            .list_workflow_executions(request(params.query.clone())),
    )
    .await?;
    let mut rows = page.executions;
    if let Some((.., key)) = column {
        rows.sort_by_cached_key(key);
        if is_descending {
            rows.reverse();
        }
    }
    Ok(Rows {
        rows,
        next: page.next_page_token,
        sorted_here: column.is_some(),
    })
}

/// Counts the matching runs by status, ignoring the filter's own term for the status.
async fn counts_of(ui: &Ui, namespace: &str, filter: &str) -> Result<Vec<(String, i64)>, Problem> {
    let query = format!(
        "{} GROUP BY {STATUS_FIELD}",
        query::without(filter, STATUS_FIELD)
    );
    let request = CountWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        query: query.trim().to_owned(),
    };

    let response = with_timeout(ui.api.workflows().count_workflow_executions(request)).await?;
    let counts = response.groups.into_iter().filter_map(|group| {
        let name: String = serde_json::from_slice(&group.group_values.first()?.data).ok()?;
        Some((name, group.count))
    });
    Ok(counts.collect())
}

/// The list of workflows. After a click on a status, type or queue, it redirects to the URL with the new filter.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(params): Query<PageQuery>,
    Query(raw_params): Query<columns::Parameters>,
    headers: HeaderMap,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let columns = Columns::of(&raw_params, &headers)?;

    if let Some(filter) = params.filter_after_clicks() {
        let address = columns.address(&links, &[("query", &filter), ("sort", &params.sort)]);
        return Ok(Redirect::to(&address).into_response());
    }

    // The timeout starts here, but counting begins only after the rows are fetched. If it is late, the page is sent
    // without the counts, and its script fetches them.
    let counting = tokio::time::timeout(COUNTS_TIMEOUT, counts_of(&ui, &namespace, &params.query));
    let rows = list(&ui, &namespace, &params, PAGE_SIZE).await;
    let counts = counting.await;
    let (rows, error) = match rows {
        Ok(rows) => (rows, None),
        // An invalid filter is reported beside its field instead of on an error page.
        Err(problem) if problem.status == axum::http::StatusCode::BAD_REQUEST => {
            (Rows::default(), Some(problem))
        }
        Err(problem) => return Err(problem),
    };

    let SearchAttributeNames { custom, system } = search_attribute_names(&ui, &namespace).await;
    let completions = [custom.as_slice(), system.as_slice()].concat().join(" ");
    let view = View {
        links: &links,
        params: &params,
        columns: &columns,
        completions: &completions,
        may_start_batch: context
            .missing_role("StartBatchOperation", &namespace)
            .is_none(),
    };
    let missing_role = context.missing_role("StartWorkflowExecution", &namespace);
    let table = html! {
        div #rows data-region {
            @if error.is_none() { (view.table(&rows)) (view.pager(&rows)) }
        }
    };

    let body = html! {
        div.head {
            h1 { "Recent workflows" }
            div.acts {
                button type="button" popovertarget="columns" { "Columns" }
                (button(&missing_role, &links.page("new-workflow"), "", &html! { "Start workflow" }))
            }
        }
        (note(&[missing_role]))
        (view.filter(error.as_ref()))
        @if error.is_none() { (view.chips(counts.ok().and_then(Result::ok).as_deref())) }
        @if view.may_start_batch { (selection::form(&links, &table)) } @else { (table) }
        (columns.dialog(&links, &custom, &[("query", &params.query), ("sort", &params.sort)]))
    };

    let events = links.page("events")
        + &parameters(&[
            ("query", &params.query),
            ("sort", &params.sort),
            ("token", &params.token),
        ]);
    let events = error
        .is_none()
        .then(|| live::stream_url(&events, fingerprint(&rows.rows)));
    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&namespace),
        title: "Recent workflows",
        events,
    };
    let mut response = shell.respond(&ui, &context, body).await;
    if let Some(problem) = error {
        *response.status_mut() = problem.status;
    }
    Ok(response)
}

/// The names of a namespace's search attributes.
struct SearchAttributeNames {
    custom: Vec<String>,
    system: Vec<String>,
}

/// Fetches the names of the search attributes; none if that fails, since the page works without them.
async fn search_attribute_names(ui: &Ui, namespace: &str) -> SearchAttributeNames {
    let request = ListSearchAttributesRequest {
        namespace: namespace.to_owned(),
    };
    let listed = with_timeout(ui.api.operator().list_search_attributes(request))
        .await
        .unwrap_or_default();

    SearchAttributeNames {
        custom: listed.custom_attributes.into_keys().collect(),
        system: listed.system_attributes.into_keys().collect(),
    }
}

/// The status chips as an HTML fragment, for a page that was sent without the counts.
pub async fn counts(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(params): Query<PageQuery>,
) -> Result<Markup, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let counts = counts_of(&ui, &namespace, &params.query).await?;
    Ok(View {
        links: &links,
        params: &params,
        columns: &Columns::default(),
        completions: "",
        may_start_batch: false,
    }
    .chips(Some(&counts)))
}

/// The event stream that tells the browser when the list changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(params): Query<PageQuery>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    live::changes(&seen, move || {
        let ui = ui.clone();
        let namespace = namespace.clone();
        let params = params.clone();

        async move {
            let page = list(&ui, &namespace, &params, PAGE_SIZE).await.ok()?;
            fingerprint(&page.rows)
        }
    })
}

/// A hash of the rows that does not depend on their order.
fn fingerprint(rows: &[WorkflowExecutionInfo]) -> live::Fingerprint {
    rows.iter()
        .map(live::fingerprint)
        .try_fold(0, |sum: u64, row| Some(sum.wrapping_add(row?)))
}

/// Everything that the list's markup is made from.
struct View<'a> {
    links: &'a Links<'a>,
    params: &'a PageQuery,
    columns: &'a Columns,
    /// The names of the search attributes, separated by spaces, with which the script completes a filter.
    completions: &'a str,
    /// Whether the user may act on chosen rows.
    may_start_batch: bool,
}

impl View<'_> {
    /// The filter field with the menus beside it, and the error if the filter is invalid.
    fn filter(&self, error: Option<&Problem>) -> Markup {
        let query = &self.params.query;
        let export = |format| {
            self.links.page("export") + &parameters(&[("format", format), ("query", query)])
        };

        html! {
            form.filter #filter method="get" action=(self.links.page("workflows")) role="search" {
                label.sr for="query" { "Filter" }
                div.field {
                    input.mono #query type="search" name="query" value=(query) spellcheck="false" autocomplete="off"
                        autocapitalize="off" placeholder="WorkflowType = 'Order' AND StartTime > '2026-01-01T00:00:00Z'"
                        data-words=(self.completions) aria-invalid=[error.map(|_| "true")] aria-describedby=[error.map(|_| "query-error")];
                }
                @if !self.params.sort.is_empty() { input type="hidden" name="sort" value=(self.params.sort); }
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
        let error_position = error_position(&error.message, &self.params.query);
        html! {
            div.parse-error #query-error role="alert" {
                p { (error.message) }
                @if let Some(position) = error_position { pre { (self.params.query) "\n" (" ".repeat(position)) "▲" } }
            }
        }
    }

    /// A filter button for each status, with its count. Without `counts`, the page's script fetches them.
    fn chips(&self, counts: Option<&[(String, i64)]>) -> Markup {
        let chosen = query::value(&self.params.query, STATUS_FIELD);
        let count_of = |name: &str| {
            let entry = counts?.iter().find(|(candidate, _)| candidate == name);
            Some(entry.map_or(0, |(_, number)| *number))
        };
        let total = counts.map(|counts| counts.iter().map(|(_, number)| number).sum::<i64>());
        let number = |number: Option<i64>| html! { b { (number.map_or("…".into(), count)) } };
        let counts_url = self.links.page("counts") + &parameters(&[("query", &self.params.query)]);

        html! {
            div.chips #chips data-region role="group" aria-label="Statuses" data-late=[counts.is_none().then_some(counts_url)] {
                button.chip form="filter" name="status" value="" aria-pressed=(chosen.is_none()) { "All " (number(total)) }
                @for (_, name, label, class) in STATUSES {
                    @let is_chosen = chosen.as_deref() == Some(name);
                    // Rare statuses are shown only if there are such runs.
                    @if is_chosen || count_of(name) != Some(0) || matches!(name, "Running" | "Completed" | "Failed") {
                        button class={ "chip st " (class) } form="filter" name="status"
                            value=(if is_chosen { "" } else { name }) aria-pressed=(is_chosen) {
                            i.dot {} (label) " " (number(count_of(name)))
                        }
                    }
                }
            }
        }
    }

    fn table(&self, rows: &Rows) -> Markup {
        html! {
            @if rows.rows.is_empty() { (self.empty_state()) } @else {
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
                @if rows.sorted_here && (!rows.next.is_empty() || !self.params.token.is_empty()) {
                    p.muted.note { "Sorted within this page." }
                }
            }
        }
    }

    /// The heading of a sortable column, which links to the next sort order.
    fn heading(&self, name: &str, label: &str) -> Markup {
        let sort = self.params.sort.as_str();
        let ascending = sort == name;
        let descending = sort.strip_prefix('-') == Some(name);
        let is_time_column = matches!(name, "start" | "took");

        // The first click sorts in the more common direction, the second in the other, the third not at all.
        let next_sort = match (is_time_column, ascending, descending) {
            (false, false, false) | (true, false, true) => name.to_owned(),
            (true, false, false) | (false, true, _) => format!("-{name}"),
            _ => String::new(),
        };
        let order = match (ascending, descending) {
            (true, _) => Some("ascending"),
            (_, true) => Some("descending"),
            _ => None,
        };

        let address = self.columns.address(
            self.links,
            &[("query", &self.params.query), ("sort", &next_sort)],
        );
        html! { th scope="col" class={ "c-" (name) } aria-sort=[order] { a href=(address) { (label) } } }
    }

    /// The table row of a run, with the chosen columns. Its type and task queue are buttons that narrow the filter.
    fn row(&self, row: &WorkflowExecutionInfo) -> Markup {
        let execution = row.execution.clone().unwrap_or_default();
        let kind = row
            .r#type
            .as_ref()
            .map(|kind| kind.name.as_str())
            .unwrap_or_default();
        let duration = span(duration_ns(row));
        let is_closed = row.close_time.is_some();
        let shows = |name: &str| self.columns.shows(name);

        html! {
            tr {
                @let failing = super::failing(row.search_attributes.as_ref()).filter(|_| row.status() == super::Status::Running);
                @if shows(STATUS_FIELD) { td.c-status { (failing.unwrap_or_else(|| status(row.status()))) } }
                td.c-id {
                    @if self.may_start_batch && is_open(row.status()) { (selection::check_box(&execution.workflow_id, &execution.run_id)) }
                    a.mono href=(self.links.run(&execution.workflow_id, &execution.run_id)) { (execution.workflow_id) }
                }
                @if shows("WorkflowType") { td.c-type { button.word form="filter" name="type" value=(kind) { (kind) } } }
                @if shows("TaskQueue") { td.c-queue { button.word form="filter" name="queue" value=(row.task_queue) { (row.task_queue) } } }
                @if shows("StartTime") { td.c-start { (time_of(row.start_time.as_ref())) } }
                @if shows("ExecutionDuration") { td.c-took { @if is_closed { (duration) } @else { span.muted title="so far" { (duration) } } } }
                @for name in self.columns.added() {
                    td.c-added data-label=(columns::heading(name)) { (columns::cell(self.links, row, name)) }
                }
            }
        }
    }

    /// What is shown instead of an empty table.
    fn empty_state(&self) -> Markup {
        html! {
            div.nothing {
                @if self.params.query.is_empty() && self.params.token.is_empty() {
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
        let page_url = |token: &str| {
            let pairs = [
                ("query", self.params.query.as_str()),
                ("sort", &self.params.sort),
                ("token", token),
            ];
            self.columns.address(self.links, &pairs)
        };
        html! {
            nav.pager aria-label="Pages" {
                @if !self.params.token.is_empty() { a href=(page_url("")) rel="first" { "First page" } }
                @if !rows.next.is_empty() {
                    a #next rel="next" href=(page_url(&URL_SAFE_NO_PAD.encode(&rows.next))) { "Older →" }
                }
            }
        }
    }
}

/// The column in `filter` that a syntax error's `message` refers to; `None` if a marker cannot be aligned with it.
///
/// The server's position counts from the start of a statement that precedes the filter, and lies a little behind the
/// word that the message names after `near`. So the nearest occurrence of that word is chosen.
fn error_position(message: &str, filter: &str) -> Option<usize> {
    const STATEMENT_PREFIX_LENGTH: usize = "select * from table1 where ".len() + 1;
    const LINE_MAX: usize = 300;

    let rest = message.split("syntax error at position ").nth(1)?;
    let digits = rest.split(|c: char| !c.is_ascii_digit()).next()?;
    let end = digits
        .parse::<usize>()
        .ok()?
        .checked_sub(STATEMENT_PREFIX_LENGTH)?;
    if !filter.is_ascii() || filter.len() > LINE_MAX || filter.contains('\n') {
        return None;
    }

    let word = rest
        .split_once("near '")
        .and_then(|(_, word)| word.strip_suffix('\''))
        .unwrap_or_default();
    let word = word.to_ascii_lowercase();
    let lower = filter.to_ascii_lowercase();
    let occurrences = lower.match_indices(&word).map(|(at, _)| at);
    let nearest = occurrences
        .filter(|_| !word.is_empty())
        .min_by_key(|at| end.abs_diff(at + word.len()));
    // Without such a word, the marker goes just before the reported position.
    Some(nearest.unwrap_or_else(|| end.saturating_sub(2).min(filter.len())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_error_points_at_its_word() {
        let error_position = |position: &str, filter: &str| {
            error_position(
                &format!("malformed SQL query: syntax error at position {position}"),
                filter,
            )
        };
        assert_eq!(
            error_position("51 near 'xor'", "CustomIntField = 1 XOR CustomIntField = 2"),
            Some(19)
        );
        assert_eq!(
            error_position("54 near 'xor'", "WorkflowType = 'Order' XOR a"),
            Some(23)
        );
        assert_eq!(error_position("46", "CustomIntField == 1"), Some(16));
        assert_eq!(error_position("3", "A"), None);
        assert_eq!(super::error_position("something else", "A"), None);
    }

    #[test]
    fn clicks_change_the_filter() {
        let params = PageQuery {
            query: "ExecutionStatus = 'Failed'".into(),
            status: Some("Running".into()),
            ..PageQuery::default()
        };
        assert_eq!(
            params.filter_after_clicks().as_deref(),
            Some("ExecutionStatus = 'Running'")
        );
        let all = PageQuery {
            status: Some(String::new()),
            ..params.clone()
        };
        assert_eq!(all.filter_after_clicks().as_deref(), Some(""));
        assert_eq!(PageQuery::default().filter_after_clicks(), None);
    }
}
