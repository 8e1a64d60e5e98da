//! Promoting, ramping and rolling back a version of a worker deployment. A confirmation page explains the effects, and
//! a conflict token keeps the change from overwriting one that was made meanwhile.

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

use super::deployments::{UNVERSIONED, build, count_runs, describe, filter, ramp};
use super::{IDENTITY, csrf_field};
use crate::Ui;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::count;
use crate::link::{Links, Segment, parameters};
use crate::problem::Problem;
use crate::rights::{MissingRole, button, note};
use crate::shell::{Section, Shell};

/// The percentage that the form proposes for a new ramp.
const DEFAULT_RAMP_PERCENTAGE: f32 = 10.0;

/// A change of a deployment's routing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Change {
    #[default]
    Promote,
    Ramp,
    EndRamp,
}

impl Change {
    /// The change's name in URLs and forms.
    fn name(self) -> &'static str {
        match self {
            Self::Promote => "promote",
            Self::Ramp => "ramp",
            Self::EndRamp => "end-ramp",
        }
    }

    fn label(self) -> &'static str {
        match self {
            Self::Promote => "Promote",
            Self::Ramp => "Ramp",
            Self::EndRamp => "End ramp",
        }
    }
}

/// The fields of the links and of the forms.
#[derive(Debug, Default, Deserialize)]
pub struct Fields {
    #[serde(default)]
    what: Change,
    #[serde(default)]
    build: String,
    #[serde(default)]
    percentage: Option<f32>,
    /// The conflict token of the deployment as the user saw it, in hexadecimal.
    #[serde(default)]
    token: String,
}

/// The action buttons in a version's row. Only actions that would change something are offered.
pub fn links(
    links: &Links<'_>,
    deployment: &str,
    build: &str,
    status: Status,
    missing_role: &MissingRole,
) -> Markup {
    let link = |what: &str, label: &str| {
        let address = format!(
            "{}/change{}",
            links.deployment(deployment),
            parameters(&[("what", what), ("build", build)])
        );
        button(
            missing_role,
            &address,
            "small",
            &html! { (label) span.sr { " " (build) } },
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

/// The task queues that the build `from` of the deployment `name` polls and the build `to` does not.
async fn missing_queues(
    ui: &Ui,
    namespace: &str,
    name: &str,
    from: &str,
    to: &str,
) -> Result<Vec<String>, Problem> {
    // An empty build id stands for unversioned workers, which have no version to describe.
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
        let described = with_timeout(
            ui.api
                .workflows()
                .describe_worker_deployment_version(request),
        )
        .await?;
        Ok(described
            .worker_deployment_version_info
            .unwrap_or_default()
            .task_queue_infos)
    };

    let before = queues(from).await?;
    let after = queues(to).await?;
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
    // `from` is the build id of the current version. It is empty if unversioned workers get the new workflows.
    let from = build(routing.current_deployment_version.as_ref()).to_owned();

    // The page tells how many running workflows would follow the change, and how many would stay.
    let filter_by_behavior = |behavior: &str, attribute: &str, value: &str| {
        format!(
            "{} AND TemporalWorkflowVersioningBehavior = '{behavior}'",
            filter(attribute, value)
        )
    };
    let auto_upgrading = count_runs(
        &ui,
        &namespace,
        filter_by_behavior("AutoUpgrade", "TemporalWorkerDeployment", &name),
    )
    .await;
    let current_version = format!("{name}:{from}");
    let pinned = count_runs(
        &ui,
        &namespace,
        filter_by_behavior(
            "Pinned",
            "TemporalWorkerDeploymentVersion",
            &current_version,
        ),
    )
    .await;
    let missing = match fields.what {
        Change::EndRamp => Vec::new(),
        _ => missing_queues(&ui, &namespace, &name, &from, &fields.build).await?,
    };

    let missing_role = context.missing_role("SetWorkerDeploymentCurrentVersion", &namespace);
    let label = fields.what.label();
    // The form carries the conflict token, so that the change is refused if the deployment changes meanwhile.
    let token: String = described
        .conflict_token
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect();

    let body = html! {
        section.panel.narrow {
            nav.crumbs aria-label="Breadcrumb" { a href=(links.deployment(&name)) { (name) } }
            h1 { (label) " " (fields.build) "?" }
            (effects(fields.what, &fields.build, &routing, auto_upgrading, pinned.filter(|_| !from.is_empty())))
            @if !missing.is_empty() {
                p.bad { "Its workers do not poll " @for (index, queue) in missing.iter().enumerate() { @if index > 0 { ", " } code { (queue) } }
                    ". If there is work, this is refused." }
            }
            @if !info.manager_identity.is_empty() && info.manager_identity != IDENTITY {
                p.bad { "Only " b { (info.manager_identity) } " may change the routing; this will be refused." }
            }
            form method="post" action={ (links.deployment(&name)) "/change" } {
                (csrf_field(&context))
                input type="hidden" name="what" value=(fields.what.name());
                input type="hidden" name="build" value=(fields.build);
                input type="hidden" name="token" value=(token);
                @if fields.what == Change::Ramp {
                    @let share = ramp(&routing).filter(|(target, _)| *target == fields.build).map_or(DEFAULT_RAMP_PERCENTAGE, |(_, share)| share);
                    label { "Percentage of workflows"
                        input type="number" name="percentage" min="0" max="100" step="any" value=(share) required; }
                }
                div.buttons { a.button href=(links.deployment(&name)) { "No" } button.primary disabled[missing_role.is_some()] { (label) } }
                (note(&[missing_role]))
            }
        }
    };

    let shell = Shell {
        section: Section::Deployments,
        namespace: Some(&namespace),
        title: label,
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// Explains the effects of a change to the build `to`, with the current counts of running workflows if they are known.
fn effects(
    change: Change,
    to: &str,
    routing: &RoutingConfig,
    auto_upgrading: Option<i64>,
    pinned: Option<i64>,
) -> Markup {
    let from = build(routing.current_deployment_version.as_ref());
    let version =
        |build: &str| html! { @if build.is_empty() { (UNVERSIONED) } @else { b.mono { (build) } } };
    let number = |number: Option<i64>| number.map_or("an unknown number".into(), count);

    html! {
        ul {
            @match change {
                Change::Promote => {
                    li { "New workflows go to " (version(to)) " instead of " (version(from)) "." }
                    li { "So do the next tasks of running auto-upgrade workflows: " (number(auto_upgrading)) " now." }
                    @if let Some(pinned) = pinned {
                        li { (count(pinned)) " pinned " (if pinned == 1 { "workflow stays" } else { "workflows stay" }) " on " (version(from)) ". Keep its workers until it is drained." }
                    }
                    @if let Some((target, _)) = ramp(routing) {
                        @if target == to { li { "The ramp ends, because its version becomes current." } } @else { li { "The ramp of " b.mono { (target) } " continues." } }
                    }
                }
                Change::Ramp => {
                    li { "The chosen percentage of new workflows, and of the " (number(auto_upgrading)) " running auto-upgrade workflows, goes to " (version(to)) "." }
                    li { "All others go to " (version(from)) ". Pinned workflows stay where they are." }
                    @if let Some((target, _)) = ramp(routing).filter(|(target, _)| *target != to) {
                        li { "The ramp of " b.mono { (target) } " ends." }
                    }
                }
                Change::EndRamp => {
                    li { "New workflows, and the next tasks of running auto-upgrade workflows, go to " (version(from)) " again." }
                    li { "Workflows that are pinned to " (version(to)) " stay there. Keep its workers until it is drained." }
                }
            }
        }
    }
}

/// Decodes hexadecimal digits; `None` if they are invalid.
fn decode_hex(digits: &str) -> Option<Vec<u8>> {
    let pairs = digits.as_bytes().chunks(2);
    pairs
        .map(|pair| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok())
        .collect()
}

/// Carries out the confirmed change, and redirects to the deployment's page.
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
        decode_hex(&fields.token).ok_or_else(|| Problem::invalid("The form data is invalid."))?;
    let identity = IDENTITY.to_owned();
    let conflict_token = token.into();

    match fields.what {
        Change::Promote => {
            let request = SetWorkerDeploymentCurrentVersionRequest {
                namespace: namespace.clone(),
                deployment_name: name.clone(),
                build_id: fields.build,
                conflict_token,
                identity,
                ..Default::default()
            };
            with_timeout(
                ui.api
                    .workflows()
                    .set_worker_deployment_current_version(request),
            )
            .await?;
        }
        Change::Ramp | Change::EndRamp => {
            let ends_ramp = fields.what == Change::EndRamp;
            let request = SetWorkerDeploymentRampingVersionRequest {
                namespace: namespace.clone(),
                deployment_name: name.clone(),
                build_id: if ends_ramp {
                    String::new()
                } else {
                    fields.build
                },
                percentage: if ends_ramp {
                    0.0
                } else {
                    fields.percentage.unwrap_or(DEFAULT_RAMP_PERCENTAGE)
                },
                conflict_token,
                identity,
                ..Default::default()
            };
            with_timeout(
                ui.api
                    .workflows()
                    .set_worker_deployment_ramping_version(request),
            )
            .await?;
        }
    }

    Ok(Redirect::to(&links.deployment(&name)).into_response())
}
