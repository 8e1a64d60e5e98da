//! Promoting, ramping and rolling back a version. A page says what will happen, and asks; what was changed meanwhile is not overwritten.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::temporal::deployment::v1::worker_deployment_version_info::VersionTaskQueueInfo;
use mainstay_api::temporal::deployment::v1::{RoutingConfig, WorkerDeploymentVersion};
use mainstay_api::temporal::enums::v1::WorkerDeploymentVersionStatus as Status;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeWorkerDeploymentVersionRequest, SetWorkerDeploymentCurrentVersionRequest,
    SetWorkerDeploymentRampingVersionRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::deployments::{UNVERSIONED, build, counted, describe, filter, ramp};
use super::{IDENTITY, csrf_field};
use crate::Ui;
use crate::api::ask;
use crate::context::RequestContext;
use crate::format::count;
use crate::link::{Links, Segment, parameters};
use crate::problem::Problem;
use crate::rights::{Lack, button, note};
use crate::shell::{Section, Shell};

/// The share that is offered for a new ramp.
const FIRST_SHARE: f32 = 10.0;

/// What can be done.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum What {
    #[default]
    Promote,
    Ramp,
    EndRamp,
}

/// The fields of the links and of the forms.
#[derive(Debug, Default, Deserialize)]
pub struct Fields {
    #[serde(default)]
    what: What,
    #[serde(default)]
    build: String,
    #[serde(default)]
    percentage: Option<f32>,
    /// Of the deployment that the user saw, in hexadecimal digits.
    #[serde(default)]
    token: String,
}

/// The links of one version's row: only what would change something.
pub fn links(
    links: &Links<'_>,
    deployment: &str,
    build: &str,
    status: Status,
    lack: &Lack,
) -> Markup {
    let link = |what: &str, words: &str| {
        let address = format!(
            "{}/change{}",
            links.deployment(deployment),
            parameters(&[("what", what), ("build", build)])
        );
        button(
            lack,
            &address,
            "small",
            &html! { (words) span.sr { " " (build) } },
        )
    };
    html! {
        div.acts {
            @match status {
                Status::Current => {}
                Status::Ramping => { (link("promote", "Promote")) (link("ramp", "Change percentage")) (link("end-ramp", "End ramp")) }
                _ => { (link("promote", "Promote")) (link("ramp", "Ramp")) }
            }
        }
    }
}

/// The task queues that the current version has and another one lacks.
async fn missing_queues(
    ui: &Ui,
    namespace: &str,
    name: &str,
    from: &str,
    to: &str,
) -> Result<Vec<String>, Problem> {
    if from.is_empty() || to.is_empty() {
        return Ok(Vec::new());
    }
    let queues = async |build: &str| -> Result<Vec<VersionTaskQueueInfo>, Problem> {
        let version = WorkerDeploymentVersion {
            deployment_name: name.into(),
            build_id: build.into(),
        };
        let request = DescribeWorkerDeploymentVersionRequest {
            namespace: namespace.into(),
            deployment_version: Some(version),
            ..Default::default()
        };
        let described = ask(ui
            .api
            .workflows()
            .describe_worker_deployment_version(request))
        .await?;
        Ok(described
            .worker_deployment_version_info
            .unwrap_or_default()
            .task_queue_infos)
    };
    let (before, after) = (queues(from).await?, queues(to).await?);
    let mut missing: Vec<String> = before
        .into_iter()
        .filter(|queue| !after.contains(queue))
        .map(|queue| queue.name)
        .collect();
    missing.dedup();
    Ok(missing)
}

/// A page that says what will happen, and asks for confirmation.
pub async fn confirm(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(name))): Path<(Segment, Segment)>,
    Query(fields): Query<Fields>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let described = describe(&ui, &namespace, &name).await?;
    let info = described.worker_deployment_info.unwrap_or_default();
    let routing = info.routing_config.unwrap_or_default();
    let from = build(routing.current_deployment_version.as_ref()).to_owned();
    let of_behavior = |behavior: &str, attribute: &str, value: &str| {
        format!(
            "{} AND TemporalWorkflowVersioningBehavior = '{behavior}'",
            filter(attribute, value)
        )
    };
    let following = counted(
        &ui,
        &namespace,
        of_behavior("AutoUpgrade", "TemporalWorkerDeployment", &name),
    )
    .await;
    let pinned = format!("{name}:{from}");
    let pinned = counted(
        &ui,
        &namespace,
        of_behavior("Pinned", "TemporalWorkerDeploymentVersion", &pinned),
    )
    .await;
    let missing = match fields.what {
        What::EndRamp => Vec::new(),
        _ => missing_queues(&ui, &namespace, &name, &from, &fields.build).await?,
    };
    let lack = context.lacks("SetWorkerDeploymentCurrentVersion", &namespace);
    let words = match fields.what {
        What::Promote => "Promote",
        What::Ramp => "Ramp",
        What::EndRamp => "End ramp",
    };
    let what = match fields.what {
        What::Promote => "promote",
        What::Ramp => "ramp",
        What::EndRamp => "end-ramp",
    };
    let token: String = described
        .conflict_token
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();
    let body = html! {
        section.panel.narrow {
            nav.crumbs aria-label="Breadcrumb" { a href=(links.deployment(&name)) { (name) } }
            h1 { (words) " " (fields.build) "?" }
            (effects(fields.what, &fields.build, &routing, following, pinned.filter(|_| !from.is_empty())))
            @if !missing.is_empty() {
                p.bad { "Its workers do not poll " @for (at, queue) in missing.iter().enumerate() { @if at > 0 { ", " } code { (queue) } }
                    ". If there is work, this is refused." }
            }
            @if !info.manager_identity.is_empty() && info.manager_identity != IDENTITY {
                p.bad { "Only " b { (info.manager_identity) } " may change the routing; this will be refused." }
            }
            form method="post" action={ (links.deployment(&name)) "/change" } {
                (csrf_field(&context))
                input type="hidden" name="what" value=(what);
                input type="hidden" name="build" value=(fields.build);
                input type="hidden" name="token" value=(token);
                @if fields.what == What::Ramp {
                    @let share = ramp(&routing).filter(|(target, _)| *target == fields.build).map_or(FIRST_SHARE, |(_, share)| share);
                    label { "Percentage of workflows"
                        input type="number" name="percentage" min="0" max="100" step="any" value=(share) required; }
                }
                div.buttons { a.button href=(links.deployment(&name)) { "No" } button.primary disabled[lack.is_some()] { (words) } }
                (note(&[lack]))
            }
        }
    };
    let shell = Shell {
        section: Section::Deployments,
        namespace: Some(&namespace),
        title: words,
        events: None,
    };
    Ok(shell.answer(&ui, &context, body).await)
}

/// What will happen, with the numbers of now.
fn effects(
    what: What,
    to: &str,
    routing: &RoutingConfig,
    following: Option<i64>,
    pinned: Option<i64>,
) -> Markup {
    let from = build(routing.current_deployment_version.as_ref());
    let version =
        |build: &str| html! { @if build.is_empty() { (UNVERSIONED) } @else { b.mono { (build) } } };
    let number = |number: Option<i64>| number.map_or("an unknown number".into(), count);
    html! {
        ul {
            @match what {
                What::Promote => {
                    li { "New workflows go to " (version(to)) " instead of " (version(from)) "." }
                    li { "So do the next tasks of running auto-upgrade workflows: " (number(following)) " now." }
                    @if let Some(pinned) = pinned {
                        li { (count(pinned)) " pinned " (if pinned == 1 { "workflow stays" } else { "workflows stay" }) " on " (version(from)) ". Keep its workers until it is drained." }
                    }
                    @if let Some((target, _)) = ramp(routing) {
                        @if target == to { li { "The ramp ends, because its version becomes current." } } @else { li { "The ramp of " b.mono { (target) } " continues." } }
                    }
                }
                What::Ramp => {
                    li { "The chosen percentage of new workflows, and of the " (number(following)) " running auto-upgrade workflows, goes to " (version(to)) "." }
                    li { "All others go to " (version(from)) ". Pinned workflows stay where they are." }
                    @if let Some((target, _)) = ramp(routing).filter(|(target, _)| *target != to) {
                        li { "The ramp of " b.mono { (target) } " ends." }
                    }
                }
                What::EndRamp => {
                    li { "New workflows, and the next tasks of running auto-upgrade workflows, go to " (version(from)) " again." }
                    li { "Workflows that are pinned to " (version(to)) " stay there. Keep its workers until it is drained." }
                }
            }
        }
    }
}

/// The bytes of hexadecimal digits.
fn bytes_of(digits: &str) -> Option<Vec<u8>> {
    let pairs = digits.as_bytes().chunks(2);
    pairs
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok())
        .collect()
}

/// Does it.
pub async fn change(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(name))): Path<(Segment, Segment)>,
    Form(fields): Form<Fields>,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let token =
        bytes_of(&fields.token).ok_or_else(|| Problem::invalid("The form data is invalid."))?;
    let (identity, conflict_token) = (IDENTITY.to_owned(), token.into());
    match fields.what {
        What::Promote => {
            let request = SetWorkerDeploymentCurrentVersionRequest {
                namespace: namespace.clone(),
                deployment_name: name.clone(),
                build_id: fields.build,
                conflict_token,
                identity,
                ..Default::default()
            };
            ask(ui
                .api
                .workflows()
                .set_worker_deployment_current_version(request))
            .await?;
        }
        What::Ramp | What::EndRamp => {
            let ends = fields.what == What::EndRamp;
            let request = SetWorkerDeploymentRampingVersionRequest {
                namespace: namespace.clone(),
                deployment_name: name.clone(),
                build_id: if ends { String::new() } else { fields.build },
                percentage: if ends {
                    0.0
                } else {
                    fields.percentage.unwrap_or(FIRST_SHARE)
                },
                conflict_token,
                identity,
                ..Default::default()
            };
            ask(ui
                .api
                .workflows()
                .set_worker_deployment_ramping_version(request))
            .await?;
        }
    }
    Ok(Redirect::to(&links.deployment(&name)).into_response())
}
