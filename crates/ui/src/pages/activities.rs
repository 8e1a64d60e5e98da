//! The actions on a pending activity: pause, unpause and reset. Each has a confirmation page that explains it, then
//! makes one API call and redirects to the run's page.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::temporal::enums::v1::PendingActivityState;
use mainstay_api::temporal::workflow::v1::PendingActivityInfo;
use mainstay_api::temporal::workflowservice::v1::{
    PauseActivityExecutionRequest, ResetActivityExecutionRequest, UnpauseActivityExecutionRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::workflow::RunRef;
use super::{IDENTITY, csrf_field, request_id};
use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::link::parameters;
use crate::problem::Problem;
use crate::rights::{button, note};
use crate::shell::{Section, Shell};

/// The fields of the links and of the forms.
#[derive(Debug, Default, Deserialize)]
pub struct Fields {
    /// The activity's id.
    #[serde(default)]
    id: String,
    #[serde(default)]
    act: String,
    #[serde(default)]
    reason: String,
    #[serde(default)]
    keep_paused: String,
    #[serde(default)]
    heartbeat: String,
}

/// An action on a pending activity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Pause,
    Unpause,
    Reset,
}

impl Action {
    /// Parses the form field `act`.
    fn of(name: &str) -> Result<Self, Problem> {
        match name {
            "pause" => Ok(Self::Pause),
            "unpause" => Ok(Self::Unpause),
            "reset" => Ok(Self::Reset),
            _ => Err(Problem::invalid(
                "An activity can be paused, unpaused and reset.",
            )),
        }
    }

    /// The action's name in URLs and forms.
    fn name(self) -> &'static str {
        match self {
            Self::Pause => "pause",
            Self::Unpause => "unpause",
            Self::Reset => "reset",
        }
    }

    /// The gRPC method, which decides the role that the action needs.
    fn method(self) -> &'static str {
        match self {
            Self::Pause => "PauseActivityExecution",
            Self::Unpause => "UnpauseActivityExecution",
            Self::Reset => "ResetActivityExecution",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Pause => "Pause",
            Self::Unpause => "Unpause",
            Self::Reset => "Reset",
        }
    }

    /// The explanation on the confirmation page.
    fn explanation(self) -> &'static str {
        match self {
            Self::Pause => {
                "No further attempt is made until it is unpaused. A running attempt is notified at its next \
                 heartbeat; its result still counts."
            }
            Self::Unpause => "The next attempt is made at once, or when its retry backoff ends.",
            Self::Reset => {
                "Its attempt count restarts at one and the next attempt is made at once. A running attempt continues, \
                 and is notified at its next heartbeat."
            }
        }
    }
}

/// The action buttons of a pending activity.
pub fn links(
    ui: &Ui,
    context: &RequestContext,
    run_ref: &RunRef,
    activity: &PendingActivityInfo,
) -> Markup {
    let name = activity
        .activity_type
        .as_ref()
        .map(|kind| kind.name.as_str())
        .unwrap_or_default();
    let link = |action: Action| {
        let query = parameters(&[("act", action.name()), ("id", &activity.activity_id)]);
        let label =
            html! { (action.label()) span.sr { " activity " (name) " " (activity.activity_id) } };
        let missing_role = context.missing_role(action.method(), &run_ref.namespace);
        button(
            &missing_role,
            &format!("{}/activity{query}", run_ref.address(ui)),
            "small",
            &label,
        )
    };

    let is_pause_requested = activity.state() == PendingActivityState::PauseRequested;
    html! {
        div.acts {
            (link(if activity.paused || is_pause_requested { Action::Unpause } else { Action::Pause }))
            (link(Action::Reset))
        }
    }
}

/// A page that explains the action and asks for confirmation.
pub async fn confirm(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Query(fields): Query<Fields>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let action = Action::of(&fields.act)?;
    let described = run_ref.describe(&ui).await?;
    let activity = described
        .pending_activities
        .iter()
        .find(|activity| activity.activity_id == fields.id);
    let activity =
        activity.ok_or_else(|| Problem::not_found("This activity is no longer pending."))?;
    let kind = activity
        .activity_type
        .as_ref()
        .map(|kind| kind.name.as_str())
        .unwrap_or_default();
    let missing_role = context.missing_role(action.method(), &run_ref.namespace);

    let body = html! {
        section.panel.narrow {
            nav.crumbs aria-label="Breadcrumb" { a.mono href=(run_ref.address(&ui)) { (run_ref.workflow_id) } }
            h1 { (action.label()) " " (kind) "?" }
            p.muted { "Activity " span.mono { (activity.activity_id) } ", attempt " (activity.attempt) }
            p { (action.explanation()) }
            form method="post" action={ (run_ref.address(&ui)) "/activity" } {
                (csrf_field(&context))
                input type="hidden" name="id" value=(activity.activity_id);
                input type="hidden" name="act" value=(action.name());
                (options(action, activity))
                div.buttons { a.button href=(run_ref.address(&ui)) { "Go back" } button.primary disabled[missing_role.is_some()] { (action.label()) } }
                (note(&[missing_role]))
            }
        }
    };

    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&run_ref.namespace),
        title: action.label(),
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The fields of the confirmation form that depend on the action.
fn options(action: Action, activity: &PendingActivityInfo) -> Markup {
    html! {
        @if action == Action::Reset {
            label.check { input type="checkbox" name="heartbeat" value="1"; "Clear its heartbeat details" }
            @if activity.paused { label.check { input type="checkbox" name="keep_paused" value="1" checked; "Keep it paused" } }
        } @else {
            label { "Reason" input name="reason" autocomplete="off"; }
        }
    }
}

/// Carries out the confirmed action.
pub async fn act(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let action = Action::of(&fields.act)?;
    let namespace = run_ref.namespace.clone();
    let workflow_id = run_ref.workflow_id.clone();
    let run_id = run_ref.run_id.clone();
    let identity = IDENTITY.to_owned();
    let request_id = request_id();
    let activity_id = fields.id;

    let mut api = ui.api.workflows();
    match action {
        Action::Pause => {
            let reason = fields.reason;
            let request = PauseActivityExecutionRequest {
                namespace,
                workflow_id,
                run_id,
                activity_id,
                identity,
                reason,
                request_id,
                ..Default::default()
            };
            with_timeout(api.pause_activity_execution(request))
                .await
                .map(drop)?;
        }
        Action::Unpause => {
            let reason = fields.reason;
            let request = UnpauseActivityExecutionRequest {
                namespace,
                workflow_id,
                run_id,
                activity_id,
                identity,
                reason,
                request_id,
                ..Default::default()
            };
            with_timeout(api.unpause_activity_execution(request))
                .await
                .map(drop)?;
        }
        Action::Reset => {
            let request = ResetActivityExecutionRequest {
                namespace,
                workflow_id,
                run_id,
                activity_id,
                identity,
                request_id,
                keep_paused: !fields.keep_paused.is_empty(),
                reset_heartbeat: !fields.heartbeat.is_empty(),
                ..Default::default()
            };
            with_timeout(api.reset_activity_execution(request))
                .await
                .map(drop)?;
        }
    }

    let done = format!("activity-{}", action.name());
    Ok(Redirect::to(&(run_ref.address(&ui) + &parameters(&[("done", &done)]))).into_response())
}
