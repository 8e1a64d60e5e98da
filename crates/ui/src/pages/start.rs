//! The form that starts a workflow.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1::StartWorkflowExecutionRequest;
use maud::html;
use serde::Deserialize;

use super::{IDENTITY, csrf_field, line, request_id};
use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::input::Input;
use crate::link::{Links, Segment, parameters, unsegment};
use crate::problem::Problem;
use crate::rights::note;
use crate::shell::{Section, Shell};

const TITLE: &str = "Start workflow";

/// The fields of the form.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
pub struct Fields {
    workflow_type: String,
    task_queue: String,
    workflow_id: String,
    input: String,
    encoded: String,
    /// Chosen when the form is rendered, so that a form that is submitted twice starts only one workflow.
    request_id: String,
}

impl Fields {
    fn input<'a>(&'a self, context: &'a RequestContext) -> Input<'a> {
        Input {
            codec: &context.codec,
            text: &self.input,
            encoded: &self.encoded,
        }
    }
}

/// The page with an empty form.
pub async fn form(
    State(ui): State<Arc<Ui>>,
    Path(namespace): Path<String>,
    context: RequestContext,
) -> Response {
    let fields = Fields {
        request_id: request_id(),
        ..Fields::default()
    };
    page(&ui, &context, &unsegment(namespace), &fields, None).await
}

/// Starts the workflow and redirects to its page. After a failure the form is shown again with what was typed.
pub async fn start(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    context: RequestContext,
    Form(mut fields): Form<Fields>,
) -> Response {
    if fields.request_id.is_empty() {
        fields.request_id = request_id();
    }
    let workflow_id = Some(fields.workflow_id.trim())
        .filter(|id| !id.is_empty())
        .unwrap_or(&fields.request_id);

    let started = async {
        let request = StartWorkflowExecutionRequest {
            namespace: namespace.clone(),
            workflow_id: workflow_id.to_owned(),
            workflow_type: Some(WorkflowType {
                name: fields.workflow_type.trim().to_owned(),
            }),
            task_queue: Some(TaskQueue {
                name: fields.task_queue.trim().to_owned(),
                ..TaskQueue::default()
            }),
            input: fields.input(&context).payloads()?,
            identity: IDENTITY.into(),
            request_id: fields.request_id.clone(),
            ..Default::default()
        };
        with_timeout(ui.api.workflows().start_workflow_execution(request)).await
    };

    match started.await {
        Ok(started) => {
            let run = Links {
                base: &ui.config.public_path,
                namespace: &namespace,
            }
            .run(workflow_id, &started.run_id);
            Redirect::to(&(run + &parameters(&[("done", "start")]))).into_response()
        }
        Err(problem) => page(&ui, &context, &namespace, &fields, Some(&problem)).await,
    }
}

/// Renders the form, with the `problem` of the previous attempt if there was one.
async fn page(
    ui: &Ui,
    context: &RequestContext,
    namespace: &str,
    fields: &Fields,
    problem: Option<&Problem>,
) -> Response {
    let links = Links {
        base: &ui.config.public_path,
        namespace,
    };
    let missing_role = context.missing_role("StartWorkflowExecution", namespace);

    let body = html! {
        nav.crumbs aria-label="Breadcrumb" { a href=(links.workflows("")) { "Workflows" } }
        h1 { (TITLE) }
        @if let Some(problem) = problem { p.refusal role="alert" { (problem.message) } }
        form.panel.form method="post" action=(links.page("new-workflow")) {
            (csrf_field(context))
            input type="hidden" name="request_id" value=(fields.request_id);
            div.pair {
                (line("Workflow type", "workflow_type", &fields.workflow_type, true, ""))
                (line("Task queue", "task_queue", &fields.task_queue, true, ""))
            }
            (line("Workflow id; random if empty", "workflow_id", &fields.workflow_id, false, ""))
            (fields.input(context).field(6))
            div.buttons { a.button href=(links.workflows("")) { "Go back" } button.primary disabled[missing_role.is_some()] { "Start" } }
            (note(&[missing_role]))
        }
    };

    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(namespace),
        title: TITLE,
        events: None,
    };
    let mut response = shell.respond(ui, context, body).await;
    if let Some(problem) = problem {
        *response.status_mut() = problem.status;
    }
    response
}
