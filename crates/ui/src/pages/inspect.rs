//! A run's other tabs: its relations as a tree, queries, and the stack trace, which is a query, too.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::response::Response;
use mainstay_api::temporal::common::v1::{Payload, Payloads};
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1::{
    ListWorkflowExecutionsRequest, QueryWorkflowRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::workflow::{Head, RunAddress};
use super::{execution, status};
use crate::api::ask;
use crate::context::RequestContext;
use crate::events::Page;
use crate::format::time_of;
use crate::input::Input;
use crate::payload::{self, PayloadView as Value};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::{Ui, query};

/// Runs of a tree that are drawn.
const TREE_MAX: i32 = 1_000;
/// Levels below the root.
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
    Path(shown): Path<RunAddress>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let described = shown.describe(&ui).await?;
    let info = described
        .workflow_execution_info
        .clone()
        .unwrap_or_default();
    let root = info
        .root_execution
        .clone()
        .unwrap_or_else(|| execution(&shown.workflow_id, &shown.run_id));
    let filter = query::with(
        &query::equals("RootWorkflowId", &root.workflow_id),
        "RootRunId",
        &root.run_id,
    );
    let request = ListWorkflowExecutionsRequest {
        namespace: shown.namespace.clone(),
        page_size: TREE_MAX,
        query: filter,
        ..Default::default()
    };
    let listed = ask(ui.api.workflows().list_workflow_executions(request)).await?;
    let run = execution(&shown.workflow_id, &shown.run_id);
    let history = Page::read(&ui.api, &shown.namespace, run, Default::default(), false).await?;
    let tree = Tree {
        ui: &ui,
        shown: &shown,
        runs: &listed.executions,
    };
    let body = html! {
        h2 { "Relations" }
        p.muted { "The workflows that " span.mono { (root.workflow_id) } " started, directly and through others." }
        ul.tree { (tree.node(&root.run_id, 0)) }
        @if !listed.next_page_token.is_empty() { p.muted { "There are more than " (TREE_MAX) "." } }
        (super::nexus::linked(&ui, &history))
    };
    answer(&ui, &shown, &context, "relations", "Relations", body).await
}

struct Tree<'a> {
    ui: &'a Ui,
    shown: &'a RunAddress,
    runs: &'a [WorkflowExecutionInfo],
}

impl Tree<'_> {
    fn node(&self, run_id: &str, level: usize) -> Markup {
        let run_of = |info: &WorkflowExecutionInfo| info.execution.clone().unwrap_or_default();
        let Some(info) = self.runs.iter().find(|info| run_of(info).run_id == run_id) else {
            return html! { li { span.muted { "A run that no longer exists" } (self.children(run_id, level)) } };
        };
        let run = run_of(info);
        html! {
            li {
                div.node.here[run.run_id == self.shown.run_id] {
                    (status(info.status()))
                    a.mono href=(self.shown.links(self.ui).run(&run.workflow_id, &run.run_id)) { (run.workflow_id) }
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

/// A form for queries, and the answer. A query changes nothing, so it can be part of the address.
pub async fn queries(
    State(ui): State<Arc<Ui>>,
    Path(shown): Path<RunAddress>,
    Query(asked): Query<QueryForm>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let name = asked.name.trim();
    let input = Input {
        codec: &context.codec,
        text: &asked.input,
        encoded: &asked.encoded,
    };
    let answered = if name.is_empty() {
        None
    } else {
        Some(ask_worker(&ui, &shown, name, input).await)
    };
    let body = html! {
        h2 { "Queries" }
        form.query method="get" {
            label { "Name" input name="name" value=(name) required autocomplete="off" list="known"; }
            datalist #known { option value="__temporal_workflow_metadata"; option value=(STACK_QUERY); }
            (input.field(2))
            button.primary { "Run query" }
        }
        @match answered {
            None => p.muted { "A worker answers the query from the run's current state." },
            Some(Ok(result)) => section.answer { h3 { "Result of " code { (name) } } (result) },
            Some(Err(problem)) => (failed(&problem)),
        }
    };
    answer(&ui, &shown, &context, "queries", "Queries", body).await
}

/// The run's stack trace: where its code waits.
pub async fn stack(
    State(ui): State<Arc<Ui>>,
    Path(shown): Path<RunAddress>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let body = match ask_worker(&ui, &shown, STACK_QUERY, Input::default()).await {
        Ok(trace) => html! { h2 { "Stack trace" } (trace) },
        Err(problem) => html! { h2 { "Stack trace" } (failed(&problem)) },
    };
    answer(&ui, &shown, &context, "stack", "Stack trace", body).await
}

fn failed(problem: &Problem) -> Markup {
    html! {
        div.parse-error role="alert" { p { (problem.message) } p.muted { (problem.advice) } }
    }
}

pub async fn query(
    ui: &Ui,
    shown: &RunAddress,
    name: &str,
    query_args: Option<Payloads>,
) -> Result<Vec<Payload>, Problem> {
    let request = QueryWorkflowRequest {
        namespace: shown.namespace.clone(),
        execution: Some(execution(&shown.workflow_id, &shown.run_id)),
        query: Some(WorkflowQuery {
            query_type: name.to_owned(),
            query_args,
            ..Default::default()
        }),
        ..Default::default()
    };
    let answer = ask(ui.api.workflows().query_workflow(request)).await?;
    Ok(answer.query_result.unwrap_or_default().payloads)
}

async fn ask_worker(
    ui: &Ui,
    shown: &RunAddress,
    name: &str,
    input: Input<'_>,
) -> Result<Markup, Problem> {
    let results = query(ui, shown, name, input.payloads()?).await?;
    Ok(html! {
        @if results.is_empty() { span.muted { "nothing" } }
        @for result in &results { (text(&payload::of(result))) }
    })
}

/// A text of several lines is shown as such, not as a JSON string.
fn text(value: &Value) -> Markup {
    match value {
        Value::Json(json) => match serde_json::from_str::<String>(json) {
            Ok(text) if text.contains('\n') => html! { pre.trace { (text) } },
            _ => value.markup(),
        },
        _ => value.markup(),
    }
}

async fn answer(
    ui: &Ui,
    shown: &RunAddress,
    context: &RequestContext,
    tab: &str,
    title: &str,
    body: Markup,
) -> Result<Response, Problem> {
    let described = shown.describe(ui).await?;
    let head = Head {
        ui,
        shown,
        described: &described,
        context,
    };
    let page = html! { (head.markup(tab, None)) (body) (head.dialogs(&Page::default())) };
    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&shown.namespace),
        title,
        events: None,
    };
    Ok(shell.answer(ui, context, page).await)
}
