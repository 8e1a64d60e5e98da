//! The actions on a run. Most make one API call and redirect to the run's page, which confirms the action.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::temporal::enums::v1::{
    ResetReapplyExcludeType, UpdateWorkflowExecutionLifecycleStage as Stage,
};
use mainstay_api::temporal::update::v1::{Input, Meta, Request, WaitPolicy, outcome};
use mainstay_api::temporal::workflowservice::v1::*;
use mainstay_histories::fork;
use maud::html;
use prost::Message;
use serde::Deserialize;
use tonic::Status;

use super::workflow::{Head, Run, RunRef};
use super::{IDENTITY, execution, request_id};
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::input::Input as FormInput;
use crate::link::parameters;
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::{Ui, json, payload};

/// The confirmation of each action, by its name in the query parameter `done`.
const DONE: [(&str, &str); 20] = [
    ("start", "The workflow was started."),
    ("signal", "The signal was sent."),
    ("cancel", "Cancellation was requested."),
    ("terminate", "The run was terminated."),
    ("reset", "The run was reset; this is the new run."),
    (
        "fork",
        "This is the fork. It waits until you unpause it; its open children were forked too.",
    ),
    ("pause", "The run is paused."),
    ("unpause", "The run is no longer paused."),
    ("keep", "The run is kept."),
    ("release", "The run is no longer kept beyond its retention."),
    ("delete", "The run was deleted."),
    ("schedule", "Done."),
    ("schedule-new", "The schedule was created."),
    ("schedule-changed", "The schedule was changed."),
    ("activity-pause", "The activity is paused."),
    ("activity-unpause", "The activity is no longer paused."),
    ("activity-reset", "The activity was reset."),
    (
        "drain",
        "The node is drained: other nodes take over its leadership.",
    ),
    ("resume", "The node was resumed."),
    (
        "promote",
        "Its replicas become voters once they have caught up.",
    ),
];

/// The confirmation that a page shows after the action `name`; `None` for an unknown name.
pub fn done(name: &str) -> Option<&'static str> {
    DONE.iter()
        .find(|(candidate, _)| *candidate == name)
        .map(|(_, label)| *label)
}

/// The fields of all dialogs.
#[derive(Debug, Default, Deserialize)]
pub struct Fields {
    #[serde(default)]
    name: String,
    #[serde(default)]
    input: String,
    #[serde(default)]
    encoded: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    event: i64,
    #[serde(default)]
    reapply: String,
    #[serde(default)]
    namespace: String,
}

impl Fields {
    fn input<'a>(&'a self, context: &'a RequestContext) -> FormInput<'a> {
        FormInput {
            codec: &context.codec,
            text: &self.input,
            encoded: &self.encoded,
        }
    }
}

/// Redirects to the run's page, which then confirms the action `done`.
pub fn redirect_to_run(ui: &Ui, run_ref: &RunRef, done: &str) -> Response {
    Redirect::to(&(run_ref.address(ui) + &parameters(&[("done", done)]))).into_response()
}

pub async fn signal(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    context: RequestContext,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let request = SignalWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_execution: Some(execution(&run_ref.workflow_id, &run_ref.run_id)),
        signal_name: fields.name.trim().to_owned(),
        input: fields.input(&context).payloads()?,
        identity: IDENTITY.into(),
        request_id: request_id(),
        ..Default::default()
    };
    with_timeout(ui.api.workflows().signal_workflow_execution(request)).await?;
    Ok(redirect_to_run(&ui, &run_ref, "signal"))
}

/// Requests the run's cancellation, and redirects to its page, which confirms the action.
pub async fn cancel(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let request = RequestCancelWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_execution: Some(execution(&run_ref.workflow_id, &run_ref.run_id)),
        identity: IDENTITY.into(),
        request_id: request_id(),
        reason: fields.reason,
        ..Default::default()
    };
    with_timeout(
        ui.api
            .workflows()
            .request_cancel_workflow_execution(request),
    )
    .await?;
    Ok(redirect_to_run(&ui, &run_ref, "cancel"))
}

pub async fn terminate(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let request = TerminateWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_execution: Some(execution(&run_ref.workflow_id, &run_ref.run_id)),
        reason: fields.reason,
        identity: IDENTITY.into(),
        ..Default::default()
    };
    with_timeout(ui.api.workflows().terminate_workflow_execution(request)).await?;
    Ok(redirect_to_run(&ui, &run_ref, "terminate"))
}

/// Resets the run to an event, and redirects to the new run.
pub async fn reset(
    State(ui): State<Arc<Ui>>,
    Path(mut run_ref): Path<RunRef>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let reapplies = !fields.reapply.is_empty();
    let signals_and_updates = [
        ResetReapplyExcludeType::Signal as i32,
        ResetReapplyExcludeType::Update as i32,
    ];
    let request = ResetWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_execution: Some(execution(&run_ref.workflow_id, &run_ref.run_id)),
        reason: fields.reason,
        workflow_task_finish_event_id: fields.event,
        request_id: request_id(),
        reset_reapply_exclude_types: if reapplies {
            Vec::new()
        } else {
            signals_and_updates.to_vec()
        },
        identity: IDENTITY.into(),
        ..Default::default()
    };

    run_ref.run_id = with_timeout(ui.api.workflows().reset_workflow_execution(request))
        .await?
        .run_id;
    Ok(redirect_to_run(&ui, &run_ref, "reset"))
}

/// Forks the run: copies its history up to and including an event, and redirects to the paused copy. The copy must be
/// in another namespace, so that the original's workers do not repeat its activities.
pub async fn fork(
    State(ui): State<Arc<Ui>>,
    Path(run): Path<Run>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let run_ref = RunRef::from(run);
    let namespace = fields.namespace.trim().to_owned();
    if namespace == run_ref.namespace {
        return Err(Status::invalid_argument(
            "choose another namespace: here the same workers would run its activities once more",
        )
        .into());
    }

    // A negative event id becomes 0, which the fork refuses like any id that the history does not have.
    let request = fork::Request {
        execution: execution(&run_ref.workflow_id, &run_ref.run_id),
        event: usize::try_from(fields.event).unwrap_or(0),
        workflow_id: run_ref.workflow_id.clone(),
        is_paused: true,
        reapplies_signals: !fields.reapply.is_empty(),
        forks_children: true,
        identity: IDENTITY.into(),
    };
    let place = |namespace: &str| fork::Place {
        server: ui.api.histories(),
        namespace: namespace.into(),
    };
    let forked = match fork::fork(&place(&run_ref.namespace), &place(&namespace), &request).await {
        Ok(forked) => forked,
        Err(fork::Error::Source(status) | fork::Error::Target { status, .. }) => {
            return Err(status.into());
        }
    };

    // The copy of the requested run comes first, before those of its children.
    let run_id = forked
        .into_iter()
        .next()
        .map(|first| first.execution.run_id)
        .unwrap_or_default();
    Ok(redirect_to_run(
        &ui,
        &RunRef {
            namespace,
            run_id,
            ..run_ref
        },
        "fork",
    ))
}

pub async fn pause(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let request = PauseWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_id: run_ref.workflow_id.clone(),
        run_id: run_ref.run_id.clone(),
        identity: IDENTITY.into(),
        reason: fields.reason,
        request_id: request_id(),
    };
    with_timeout(ui.api.workflows().pause_workflow_execution(request)).await?;
    Ok(redirect_to_run(&ui, &run_ref, "pause"))
}

pub async fn unpause(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
) -> Result<Response, Problem> {
    let request = UnpauseWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_id: run_ref.workflow_id.clone(),
        run_id: run_ref.run_id.clone(),
        identity: IDENTITY.into(),
        request_id: request_id(),
        ..Default::default()
    };
    with_timeout(ui.api.workflows().unpause_workflow_execution(request)).await?;
    Ok(redirect_to_run(&ui, &run_ref, "unpause"))
}

/// Deletes the run, and redirects to the list of workflows.
pub async fn delete(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
) -> Result<Response, Problem> {
    let request = DeleteWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_execution: Some(execution(&run_ref.workflow_id, &run_ref.run_id)),
    };
    with_timeout(ui.api.workflows().delete_workflow_execution(request)).await?;
    Ok(Redirect::to(&run_ref.links(&ui).workflows("")).into_response())
}

/// Sends an update and waits for it. Its result is shown on a page of its own instead of after a redirect.
pub async fn update(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    context: RequestContext,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let request = UpdateWorkflowExecutionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_execution: Some(execution(&run_ref.workflow_id, &run_ref.run_id)),
        wait_policy: Some(WaitPolicy {
            lifecycle_stage: Stage::Completed as i32,
        }),
        request: Some(Request {
            meta: Some(Meta {
                update_id: request_id(),
                identity: IDENTITY.into(),
            }),
            input: Some(Input {
                name: fields.name.trim().to_owned(),
                args: fields.input(&context).payloads()?,
                ..Default::default()
            }),
            ..Default::default()
        }),
        ..Default::default()
    };
    let response = with_timeout(ui.api.workflows().update_workflow_execution(request)).await?;

    let found = run_ref.find(&ui).await?;
    let head = Head::of(&ui, &context, &run_ref, &found).await;
    // The run's head has no confirmation to show, and its dialogs have no events to suggest for a reset.
    let body = html! {
        (head.markup("history", None))
        section.answer {
            h2 { "Update " code { (fields.name) } }
            @match response.outcome.and_then(|outcome| outcome.value) {
                Some(outcome::Value::Success(result)) => { p.good { "It was completed." } (payload::all(Some(&result))) }
                Some(outcome::Value::Failure(failure)) => {
                    p.bad { (failure.message) }
                    (json::fields(&json::of("temporal.api.failure.v1.Failure", &failure.encode_to_vec())))
                }
                None => p { "It is still in progress; there was no result within ten seconds." },
            }
            p { a href=(run_ref.address(&ui)) { "Back to the run" } }
        }
        (head.dialogs(&crate::events::Page::default()))
    };

    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&run_ref.namespace),
        title: "Update",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}
