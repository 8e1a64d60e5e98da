//! The pages, one file for each subject. A handler calls the API and renders markup inside a [`crate::shell::Shell`].

mod actions;
mod activities;
mod archived;
mod batches;
mod calls;
mod close_rules;
mod cluster;
mod columns;
mod deployment_change;
mod deployments;
mod export;
mod home;
mod inspect;
pub mod login;
mod members;
mod namespaces;
mod nexus;
mod queue_limits;
mod schedule_form;
mod schedules;
mod selection;
mod standalone_activities;
mod standalone_operations;
mod start;
mod task_queues;
mod trouble;
pub mod workflow;
mod workflows;

use std::sync::Arc;

use axum::routing::{MethodRouter, get, post};
use mainstay_api::temporal::common::v1::{SearchAttributes, WorkflowExecution};
use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use maud::{Markup, html};

use crate::Ui;
use crate::assets;
use crate::context::{RequestContext, random_hex};
use crate::guard::CSRF_FIELD;

/// A path pattern without the public path, and its handlers.
pub type Route = (&'static str, MethodRouter<Arc<Ui>>);

/// The routes of a web interface that shows a cluster.
pub fn routes() -> Vec<Route> {
    vec![
        ("/", get(home::home)),
        ("/cluster", get(cluster::page)),
        ("/cluster/events", get(cluster::events)),
        (
            "/cluster/member",
            get(members::confirm).post(members::change),
        ),
        ("/nexus", get(nexus::endpoints)),
        ("/namespaces", get(namespaces::list)),
        ("/namespaces/{namespace}", get(namespaces::page)),
        (
            "/namespaces/{namespace}/schedules",
            get(schedules::list).post(schedule_form::create),
        ),
        (
            "/namespaces/{namespace}/new-schedule",
            get(schedule_form::new),
        ),
        (
            "/namespaces/{namespace}/schedules/{schedule}",
            get(schedules::page),
        ),
        (
            "/namespaces/{namespace}/schedules/{schedule}/edit",
            get(schedule_form::edit).post(schedule_form::change),
        ),
        (
            "/namespaces/{namespace}/schedules/{schedule}/{action}",
            post(schedules::act),
        ),
        (
            "/namespaces/{namespace}/batches",
            get(batches::list).post(batches::start),
        ),
        ("/namespaces/{namespace}/new-batch", get(batches::confirm)),
        ("/namespaces/{namespace}/batches/{job}", get(batches::page)),
        (
            "/namespaces/{namespace}/batches/{job}/events",
            get(batches::events),
        ),
        (
            "/namespaces/{namespace}/batches/{job}/stop",
            post(batches::stop),
        ),
        (
            "/namespaces/{namespace}/deployments",
            get(deployments::list),
        ),
        (
            "/namespaces/{namespace}/deployments/{deployment}",
            get(deployments::page),
        ),
        (
            "/namespaces/{namespace}/deployments/{deployment}/events",
            get(deployments::events),
        ),
        (
            "/namespaces/{namespace}/deployments/{deployment}/change",
            get(deployment_change::confirm).post(deployment_change::change),
        ),
        (
            "/namespaces/{namespace}/task-queues",
            get(task_queues::list),
        ),
        (
            "/namespaces/{namespace}/task-queues/{queue}",
            get(task_queues::page),
        ),
        (
            "/namespaces/{namespace}/task-queues/{queue}/events",
            get(task_queues::events),
        ),
        (
            "/namespaces/{namespace}/task-queues/{queue}/limits",
            post(queue_limits::change),
        ),
        (
            "/namespaces/{namespace}/activities",
            get(standalone_activities::list),
        ),
        (
            "/namespaces/{namespace}/activities/{activity}/{run}",
            get(standalone_activities::page),
        ),
        (
            "/namespaces/{namespace}/activities/{activity}/{run}/events",
            get(standalone_activities::events),
        ),
        (
            "/namespaces/{namespace}/activities/{activity}/{run}/stop",
            post(standalone_activities::stop),
        ),
        (
            "/namespaces/{namespace}/nexus-operations",
            get(standalone_operations::list),
        ),
        (
            "/namespaces/{namespace}/nexus-operations/{operation}/{run}",
            get(standalone_operations::page),
        ),
        (
            "/namespaces/{namespace}/nexus-operations/{operation}/{run}/events",
            get(standalone_operations::events),
        ),
        (
            "/namespaces/{namespace}/nexus-operations/{operation}/{run}/stop",
            post(standalone_operations::stop),
        ),
        ("/namespaces/{namespace}/workflows", get(workflows::page)),
        ("/namespaces/{namespace}/archived", get(archived::list)),
        (
            "/namespaces/{namespace}/new-workflow",
            get(start::form).post(start::start),
        ),
        ("/namespaces/{namespace}/columns", get(columns::choose)),
        ("/namespaces/{namespace}/counts", get(workflows::counts)),
        ("/namespaces/{namespace}/events", get(workflows::events)),
        ("/namespaces/{namespace}/export", get(export::export)),
        (
            "/namespaces/{namespace}/workflows/{workflow}",
            get(workflow::latest),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}",
            get(workflow::page),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/events",
            get(workflow::events),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/history.json",
            get(workflow::download),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/details",
            get(workflow::metadata::current_details),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/relations",
            get(inspect::relations),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/queries",
            get(inspect::queries),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/stack",
            get(inspect::stack),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/activity",
            get(activities::confirm).post(activities::act),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/signal",
            post(actions::signal),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/update",
            post(actions::update),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/cancel",
            post(actions::cancel),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/terminate",
            post(actions::terminate),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/reset",
            post(actions::reset),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/fork",
            post(actions::fork),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/pause",
            post(actions::pause),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/unpause",
            post(actions::unpause),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/keep",
            post(workflow::retention::keep),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/release",
            post(workflow::retention::release),
        ),
        (
            "/namespaces/{namespace}/workflows/{workflow}/{run}/delete",
            post(actions::delete),
        ),
        ("/login", get(login::page).post(login::by_key)),
        ("/login/link", get(login::confirm).post(login::by_link)),
        ("/login/open-id", get(login::begin_login)),
        ("/login/return", get(login::finish_login)),
        ("/logout", post(login::log_out)),
        ("/assets/{version}/{name}", get(assets::asset)),
    ]
}

/// The routes of a web interface that shows a [`crate::Document`].
pub fn document_routes() -> Vec<Route> {
    vec![
        ("/", get(workflow::document::page)),
        ("/assets/{version}/{name}", get(assets::asset)),
    ]
}

/// The identity that histories show for actions of the web interface.
pub const IDENTITY: &str = "mainstay-ui";

/// The filter for open workflows and standalone activities in which an activity keeps failing.
const STUCK_FILTER: &str = "MainstayActivityFailures >= 5";

/// The statuses of a run, each with its name in the query language, its label and its CSS class.
pub const STATUSES: [(Status, &str, &str, &str); 8] = [
    (Status::Running, "Running", "Running", "running"),
    (Status::Completed, "Completed", "Completed", "completed"),
    (Status::Failed, "Failed", "Failed", "failed"),
    (Status::TimedOut, "TimedOut", "Timed out", "timedout"),
    (Status::Canceled, "Canceled", "Canceled", "canceled"),
    (Status::Terminated, "Terminated", "Terminated", "terminated"),
    (
        Status::ContinuedAsNew,
        "ContinuedAsNew",
        "Continued",
        "continued",
    ),
    (Status::Paused, "Paused", "Paused", "paused"),
];

/// Renders a status as a coloured dot and a label.
pub fn status(status: Status) -> Markup {
    let entry = STATUSES.iter().find(|(candidate, ..)| *candidate == status);
    let (label, class) = entry.map_or(("Unknown", "unknown"), |(_, _, label, class)| {
        (label, class)
    });
    html! { span class={ "st " (class) } { i.dot {} (label) } }
}

/// Whether the server reports that a run's workflow task keeps failing.
fn has_failing_task(attributes: Option<&SearchAttributes>) -> bool {
    attributes.is_some_and(|attributes| {
        attributes
            .indexed_fields
            .contains_key("TemporalReportedProblems")
    })
}

/// The status that a list shows instead of "Running" once the workflow task keeps failing, or an activity has failed
/// twice in a row; otherwise `None`.
pub fn failing(attributes: Option<&SearchAttributes>) -> Option<Markup> {
    if has_failing_task(attributes) {
        return Some(
            html! { span.st.timedout title="Running; its workflow task keeps failing" { i.dot {} "Task failing" } },
        );
    }

    let failures =
        crate::payload::of(attributes?.indexed_fields.get("MainstayActivityFailures")?).line();
    let count = failures.parse::<u32>().ok().filter(|count| *count > 1)?;

    Some(html! {
            span.st.timedout title={ "Running; an activity has failed " (count) " times in a row" } { i.dot {} "Failing ×" (count) }
    })
}

/// A random request id; empty if the system's random number generator fails.
pub fn request_id() -> String {
    random_hex().unwrap_or_default()
}

/// The hidden CSRF field that every form has.
pub fn csrf_field(context: &RequestContext) -> Markup {
    html! { input type="hidden" name=(CSRF_FIELD) value=(context.csrf_token.0); }
}

/// A labelled field for one line of text.
pub fn line(label: &str, name: &str, value: &str, required: bool, placeholder: &str) -> Markup {
    html! {
        label { (label)
            input name=(name) value=(value) required[required] autocomplete="off"
                placeholder=[Some(placeholder).filter(|text| !text.is_empty())];
        }
    }
}

pub fn execution(workflow_id: &str, run_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.to_owned(),
        run_id: run_id.to_owned(),
    }
}
