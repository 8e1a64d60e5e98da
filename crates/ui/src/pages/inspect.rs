//! A run's other tabs: its relations as a tree, queries, and the stack trace, which is a query, too.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::{
    ListWorkflowExecutionsRequest, QueryWorkflowRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::workflow::{FoundRun, Head, RunRef};
use super::{execution, status};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::events::Page;
use crate::format::time_of;
use crate::input::Input;
use crate::payload::{self, PayloadView as Value};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::{Ui, query};

/// How many runs of a tree are shown.
const TREE_MAX: i32 = 1_000;
/// How many levels below the root are shown.
const LEVELS_MAX: usize = 30;
const STACK_QUERY: &str = "__stack_trace";

/// The fields of the form for queries.
#[derive(Debug, Default, Deserialize)]
pub struct QueryForm {
    #[serde(default)]
    name: String,
    #[serde(default)]
    input: String,
    #[serde(default)]
    encoded: String,
}

/// The tree of workflows that this run belongs to.
pub async fn relations(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let FoundRun {
        described,
        is_archived,
    } = run_ref.find(&ui).await?;
    if is_archived {
        return Ok(redirect_to_history(&ui, &run_ref));
    }

    let info = described
        .workflow_execution_info
        .clone()
        .unwrap_or_default();
    let root = info
        .root_execution
        .clone()
        .unwrap_or_else(|| execution(&run_ref.workflow_id, &run_ref.run_id));

    let filter = query::with(
        &query::equals("RootWorkflowId", &root.workflow_id),
        "RootRunId",
        &root.run_id,
    );
    let request = ListWorkflowExecutionsRequest {
        namespace: run_ref.namespace.clone(),
        page_size: TREE_MAX,
        query: filter,
        ..Default::default()
    };
    let listed = with_timeout(ui.api.workflows().list_workflow_executions(request)).await?;

    let run = execution(&run_ref.workflow_id, &run_ref.run_id);
    // The first page of the history, oldest events first, names the runs that are linked by Nexus operations.
    let history = Page::read(&ui.api, &run_ref.namespace, run, Default::default(), false).await?;
    let tree = Tree {
        ui: &ui,
        run_ref: &run_ref,
        runs: &listed.executions,
    };

    let body = html! {
        h2 { "Relations" }
        p.muted { "The workflows that " span.mono { (root.workflow_id) } " started, directly and through others." }
        ul.tree { (tree.node(&root.run_id, 0)) }
        @if !listed.next_page_token.is_empty() { p.muted { "There are more than " (TREE_MAX) "." } }
        (super::nexus::linked(&ui, &history))
    };
    respond_with_tab(&ui, &run_ref, &context, "relations", "Relations", body).await
}

/// Renders the runs that share a root as nested lists.
struct Tree<'a> {
    ui: &'a Ui,
    run_ref: &'a RunRef,
    runs: &'a [WorkflowExecutionInfo],
}

impl Tree<'_> {
    /// The list item of a run and its descendants. `level` is its distance from the root.
    fn node(&self, run_id: &str, level: usize) -> Markup {
        let run_of = |info: &WorkflowExecutionInfo| info.execution.clone().unwrap_or_default();
        let Some(info) = self.runs.iter().find(|info| run_of(info).run_id == run_id) else {
            return html! { li { span.muted { "A run that no longer exists" } (self.children(run_id, level)) } };
        };
        let run = run_of(info);

        html! {
            li {
                div.node.here[run.run_id == self.run_ref.run_id] {
                    (status(info.status()))
                    a.mono href=(self.run_ref.links(self.ui).run(&run.workflow_id, &run.run_id)) { (run.workflow_id) }
                    span.muted { (info.r#type.clone().unwrap_or_default().name) }
                    (time_of(info.start_time.as_ref()))
                }
                (self.children(run_id, level))
            }
        }
    }

    fn children(&self, run_id: &str, level: usize) -> Markup {
        let is_child = |info: &&WorkflowExecutionInfo| {
            info.parent_execution
                .as_ref()
                .is_some_and(|parent| parent.run_id == run_id)
        };
        let children: Vec<_> = self
            .runs
            .iter()
            .filter(is_child)
            .filter_map(|info| info.execution.clone())
            .collect();
        html! {
            @if !children.is_empty() && level < LEVELS_MAX {
                ul { @for child in &children { (self.node(&child.run_id, level + 1)) } }
            }
        }
    }
}

/// The query form, and the result if a query was submitted. A query changes nothing, so the form uses GET.
pub async fn queries(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Query(params): Query<QueryForm>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let name = params.name.trim();
    let input = Input {
        codec: &context.codec,
        text: &params.input,
        encoded: &params.encoded,
    };
    let result = if name.is_empty() {
        None
    } else {
        Some(render_query_result(&ui, &run_ref, name, input).await)
    };

    let body = html! {
        h2 { "Queries" }
        form.query method="get" {
            label { "Name" input name="name" value=(name) required autocomplete="off" list="known"; }
            datalist #known { option value="__temporal_workflow_metadata"; option value=(STACK_QUERY); }
            (input.field(2))
            button.primary { "Run query" }
        }
        @match result {
            None => p.muted { "A worker answers the query from the run's current state." },
            Some(Ok(result)) => section.answer { h3 { "Result of " code { (name) } } (result) },
            Some(Err(problem)) => (query_error(&problem)),
        }
    };
    respond_with_tab(&ui, &run_ref, &context, "queries", "Queries", body).await
}

/// The run's stack trace: where its code waits.
pub async fn stack(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let body = match render_query_result(&ui, &run_ref, STACK_QUERY, Input::default()).await {
        Ok(trace) => html! { h2 { "Stack trace" } (trace) },
        Err(problem) => html! { h2 { "Stack trace" } (query_error(&problem)) },
    };
    respond_with_tab(&ui, &run_ref, &context, "stack", "Stack trace", body).await
}

fn query_error(problem: &Problem) -> Markup {
    html! {
        div.parse-error role="alert" { p { (problem.message) } p.muted { (problem.advice) } }
    }
}

/// Sends a query to the run's worker, and returns the payloads of the result.
pub async fn query(
    ui: &Ui,
    run_ref: &RunRef,
    name: &str,
    query_args: Option<Payloads>,
) -> Result<Vec<Payload>, Problem> {
    let request = QueryWorkflowRequest {
        namespace: run_ref.namespace.clone(),
        execution: Some(execution(&run_ref.workflow_id, &run_ref.run_id)),
        query: Some(WorkflowQuery {
            query_type: name.to_owned(),
            query_args,
            ..Default::default()
        }),
        ..Default::default()
    };
    let response = with_timeout(ui.api.workflows().query_workflow(request)).await?;
    Ok(response.query_result.unwrap_or_default().payloads)
}

async fn render_query_result(
    ui: &Ui,
    run_ref: &RunRef,
    name: &str,
    input: Input<'_>,
) -> Result<Markup, Problem> {
    let results = query(ui, run_ref, name, input.payloads()?).await?;
    Ok(html! {
        @if results.is_empty() { span.muted { "nothing" } }
        @for result in &results { (text(&payload::of(result))) }
    })
}

/// Renders one payload of a result. A string of several lines, such as a stack trace, is shown as text, not as JSON.
fn text(value: &Value) -> Markup {
    match value {
        Value::Json(json) => match serde_json::from_str::<String>(json) {
            Ok(text) if text.contains('\n') => html! { pre.trace { (text) } },
            _ => value.markup(),
        },
        _ => value.markup(),
    }
}

/// Leads an old link to another tab of an archived run to the only tab that it has.
fn redirect_to_history(ui: &Ui, run_ref: &RunRef) -> Response {
    Redirect::to(&run_ref.address(ui)).into_response()
}

/// Renders `body` as the run's tab `tab`, below the parts that all tabs share.
async fn respond_with_tab(
    ui: &Ui,
    run_ref: &RunRef,
    context: &RequestContext,
    tab: &str,
    title: &str,
    body: Markup,
) -> Result<Response, Problem> {
    let found = run_ref.find(ui).await?;
    if found.is_archived {
        return Ok(redirect_to_history(ui, run_ref));
    }

    let head = Head::of(ui, context, run_ref, &found).await;
    let page = html! { (head.markup(tab, None)) (body) (head.dialogs(&Page::default())) };
    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&run_ref.namespace),
        title,
        events: None,
    };
    Ok(shell.respond(ui, context, page).await)
}
