//! The list of a namespace's archived workflows.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::StatusCode;
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::ListArchivedWorkflowExecutionsRequest;
use maud::{Markup, html};

use super::status;
use super::workflows::{PAGE_SIZE, PageQuery};
use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::time_of;
use crate::link::{Links, Segment, parameters};
use crate::problem::Problem;
use crate::shell::{Section, Shell};

const TITLE: &str = "Archived workflows";

/// A page of the archived workflows that match the filter.
pub async fn list(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(PageQuery { query, token, .. }): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };

    let page_token = URL_SAFE_NO_PAD
        .decode(&token)
        .map_err(|_| Problem::invalid("The page's URL is incomplete."))?;
    let request = ListArchivedWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        page_size: PAGE_SIZE,
        next_page_token: page_token.into(),
        query: query.clone(),
    };
    // An invalid filter is reported beside its field instead of on an error page.
    let listed = match with_timeout(
        ui.api
            .workflows()
            .list_archived_workflow_executions(request),
    )
    .await
    {
        Err(problem) if problem.status != StatusCode::BAD_REQUEST => return Err(problem),
        listed => listed,
    };

    let address =
        |token: &str| links.page("archived") + &parameters(&[("query", &query), ("token", token)]);
    let body = html! {
        div.head { h1 { (TITLE) } }
        form.filter method="get" action=(links.page("archived")) role="search" {
            div.field {
                input.mono type="search" name="query" value=(query) aria-label="Filter" spellcheck="false" autocomplete="off"
                    autocapitalize="off" placeholder="WorkflowId = 'order-17' AND CloseTime > '2026-01-01T00:00:00Z'";
            }
            button.primary { "Filter" }
        }
        @match &listed {
            Err(problem) => div.parse-error role="alert" { p { (problem.message) } },
            Ok(page) => {
                @if !page.executions.is_empty() { (table(&links, &page.executions)) }
                @else if page.next_page_token.is_empty() { div.nothing { p { "No archived workflow matches." } } }
                @else { div.nothing { p { "No match so far. A condition on CloseTime shortens the search." } } }
                nav.pager aria-label="Pages" {
                    @if !token.is_empty() { a href=(address("")) { "First page" } }
                    @if !page.next_page_token.is_empty() {
                        a rel="next" href=(address(&URL_SAFE_NO_PAD.encode(&page.next_page_token))) { "Older →" }
                    }
                }
            }
        }
    };

    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&namespace),
        title: TITLE,
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The table of archived runs, each with a link to its page.
fn table(links: &Links<'_>, rows: &[WorkflowExecutionInfo]) -> Markup {
    html! {
        table.list.workflows {
            caption.sr { (TITLE) }
            thead { tr {
                th.c-status scope="col" { "Status" } th.c-id scope="col" { "Workflow" }
                th.c-type scope="col" { "Type" } th.c-start scope="col" { "Closed" }
            } }
            tbody {
                @for row in rows {
                    @let run = row.execution.clone().unwrap_or_default();
                    tr {
                        td.c-status { (status(row.status())) }
                        td.c-id { a.mono href=(links.run(&run.workflow_id, &run.run_id)) { (run.workflow_id) } }
                        td.c-type { (row.r#type.clone().unwrap_or_default().name) }
                        td.c-start { (time_of(row.close_time.as_ref())) }
                    }
                }
            }
        }
    }
}
