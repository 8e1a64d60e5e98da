//! Worker deployments: the list, and one with its versions and what still runs on each.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::response::Response;
use futures_util::future::join_all;
use mainstay_api::temporal::deployment::v1::worker_deployment_info::WorkerDeploymentVersionSummary;
use mainstay_api::temporal::deployment::v1::{
    RoutingConfig, WorkerDeploymentInfo, WorkerDeploymentVersion,
};
use mainstay_api::temporal::enums::v1::WorkerDeploymentVersionStatus as Status;
use mainstay_api::temporal::workflowservice::v1::{
    CountWorkflowExecutionsRequest, DescribeWorkerDeploymentRequest,
    DescribeWorkerDeploymentResponse, ListWorkerDeploymentsRequest,
};
use maud::{Markup, html};

use super::deployment_change;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::{count, enum_label, time_of};
use crate::link::{Links, Segment};
use crate::problem::Problem;
use crate::query::equals;
use crate::rights::note;
use crate::shell::{Section, Shell};
use crate::{Ui, live};

/// The label that is shown in place of a missing version.
pub const UNVERSIONED: &str = "workers without a version";

/// A version's status as a dot and a word.
fn status(status: Status) -> Markup {
    let class = match status {
        Status::Current => "completed",
        Status::Ramping => "running",
        Status::Draining => "timedout",
        _ => "canceled",
    };
    html! { span class={ "st " (class) } { i.dot {} (enum_label(status.as_str_name(), "WORKER_DEPLOYMENT_VERSION_STATUS_")) } }
}

/// A version's build id; empty for no version.
pub fn build(version: Option<&WorkerDeploymentVersion>) -> &str {
    version.map_or("", |version| version.build_id.as_str())
}

/// The build id that a ramp leads to, or [`UNVERSIONED`], and its percentage. `None` if there is no ramp.
#[allow(deprecated)]
pub fn ramp(routing: &RoutingConfig) -> Option<(&str, f32)> {
    let target = build(routing.ramping_deployment_version.as_ref());
    let label = if target.is_empty() {
        UNVERSIONED
    } else {
        target
    };
    (!routing.ramping_version.is_empty()).then_some((label, routing.ramping_version_percentage))
}

/// The filter for running workflows whose search attribute, such as their version or deployment, has this value.
pub fn filter(attribute: &str, value: &str) -> String {
    format!(
        "{} AND ExecutionStatus = 'Running'",
        equals(attribute, value)
    )
}

/// Counts the runs that match a filter; `None` if the call fails.
pub async fn count_runs(ui: &Ui, namespace: &str, query: String) -> Option<i64> {
    let request = CountWorkflowExecutionsRequest {
        namespace: namespace.to_owned(),
        query,
    };
    with_timeout(ui.api.workflows().count_workflow_executions(request))
        .await
        .ok()
        .map(|response| response.count)
}

pub async fn describe(
    ui: &Ui,
    namespace: &str,
    name: &str,
) -> Result<DescribeWorkerDeploymentResponse, Problem> {
    let request = DescribeWorkerDeploymentRequest {
        namespace: namespace.to_owned(),
        deployment_name: name.to_owned(),
    };
    with_timeout(ui.api.workflows().describe_worker_deployment(request)).await
}

/// The list of worker deployments.
pub async fn list(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let request = ListWorkerDeploymentsRequest {
        namespace: namespace.clone(),
        ..Default::default()
    };
    let listed = with_timeout(ui.api.workflows().list_worker_deployments(request)).await?;

    let body = html! {
        h1 { "Worker deployments" }
        @if listed.worker_deployments.is_empty() {
            div.nothing {
                p { "No worker deployments." }
                p.muted { "A worker that reports a deployment name and build id creates one with its first poll." }
            }
        } @else {
            table.list {
                caption.sr { "Worker deployments" }
                thead { tr { th scope="col" { "Deployment" } th scope="col" { "Current" } th scope="col" { "Ramping" } th scope="col" { "Newest" } th scope="col" { "Created" } } }
                tbody {
                    @for deployment in &listed.worker_deployments {
                        @let routing = deployment.routing_config.clone().unwrap_or_default();
                        @let newest = deployment.latest_version_summary.as_ref().and_then(|newest| newest.deployment_version.as_ref());
                        tr {
                            td { a.mono href=(links.deployment(&deployment.name)) { (deployment.name) } }
                            td { (build_or_none(build(routing.current_deployment_version.as_ref()))) }
                            td { @if let Some((target, share)) = ramp(&routing) { span.mono { (target) } " " span.muted { (share) "\u{a0}%" } } @else { span.muted { "–" } } }
                            td { span.mono { (build(newest)) } }
                            td { (time_of(deployment.create_time.as_ref())) }
                        }
                    }
                }
            }
        }
    };

    let title = "Worker deployments";
    let shell = Shell {
        section: Section::Deployments,
        namespace: Some(&namespace),
        title,
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

fn build_or_none(build: &str) -> Markup {
    html! { @if build.is_empty() { span.muted { "none" } } @else { span.mono { (build) } } }
}

/// The page of one deployment, with its versions.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(name))): Path<(Segment, Segment)>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let described = describe(&ui, &namespace, &name).await?;
    let info = described.worker_deployment_info.clone().unwrap_or_default();

    let running = info.version_summaries.iter().map(|version| {
        let build = build(version.deployment_version.as_ref());
        count_runs(
            &ui,
            &namespace,
            filter(
                "TemporalWorkerDeploymentVersion",
                &format!("{name}:{build}"),
            ),
        )
    });
    let running = join_all(running).await;

    let missing_role = context.missing_role("SetWorkerDeploymentCurrentVersion", &namespace);
    let rows = info.version_summaries.iter().zip(running);
    let body = html! {
        div #deployment data-region {
            div.title {
                nav.crumbs aria-label="Breadcrumb" { a href=(links.page("deployments")) { "Worker deployments" } }
                h1.mono { (name) }
            }
            (facts(&links, &info))
            h2 { "Versions" }
            @if info.version_summaries.is_empty() {
                p.muted { "None yet: a version appears when one of its workers polls." }
            } @else {
                table.list.pending {
                    caption.sr { "Versions, the newest first" }
                    thead { tr {
                        th scope="col" { "Build" } th scope="col" { "Status" } th.number scope="col" { "Running workflows" }
                        th scope="col" { "Routing changed" } th scope="col" { "Created" } th scope="col" { span.sr { "Actions" } }
                    } }
                    tbody { @for (version, running) in rows { (row(&links, &name, version, running, &missing_role)) } }
                }
            }
            (note(std::slice::from_ref(&missing_role)))
        }
    };

    let events = Some(live::stream_url(
        &format!("{}/events", links.deployment(&name)),
        live::fingerprint(&described),
    ));
    let shell = Shell {
        section: Section::Deployments,
        namespace: Some(&namespace),
        title: &name,
        events,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

fn facts(links: &Links<'_>, info: &WorkerDeploymentInfo) -> Markup {
    let routing = info.routing_config.clone().unwrap_or_default();
    let fact = |name: &str, value: Markup| html! { div { dt { (name) } dd { (value) } } };
    let current = build(routing.current_deployment_version.as_ref());

    html! {
        section.summary {
            dl.facts {
                (fact("Current", html! { @if current.is_empty() { (UNVERSIONED) } @else { b.mono { (current) } } }))
                @if let Some((target, share)) = ramp(&routing) {
                    (fact("Ramping", html! { b.mono { (target) } " takes " (share) "\u{a0}%" }))
                }
                (fact("Running", html! { a href=(links.workflows(&filter("TemporalWorkerDeployment", &info.name))) { "workflows on any version" } }))
                @if !info.manager_identity.is_empty() { (fact("Changed only by", html! { (info.manager_identity) })) }
                @if !info.last_modifier_identity.is_empty() { (fact("Last changed by", html! { (info.last_modifier_identity) })) }
            }
        }
    }
}

/// The row of a version of the deployment `name`. `running` counts its running workflows.
fn row(
    links: &Links<'_>,
    name: &str,
    version: &WorkerDeploymentVersionSummary,
    running: Option<i64>,
    missing_role: &crate::rights::MissingRole,
) -> Markup {
    let build = build(version.deployment_version.as_ref());
    let runs = links.workflows(&filter(
        "TemporalWorkerDeploymentVersion",
        &format!("{name}:{build}"),
    ));

    html! {
        tr {
            td { span.mono { (build) } }
            td { (status(version.status())) }
            td.number data-label="Running workflows" { a href=(runs) { (running.map_or("?".into(), count)) } }
            td data-label="Routing changed" { (time_of(version.routing_update_time.as_ref())) }
            td data-label="Created" { (time_of(version.create_time.as_ref())) }
            td { (deployment_change::links(links, name, build, version.status(), missing_role)) }
        }
    }
}

/// The event stream that tells the browser when a deployment changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(name))): Path<(Segment, Segment)>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    live::changes(&seen, move || {
        let ui = ui.clone();
        let namespace = namespace.clone();
        let name = name.clone();
        async move { live::fingerprint(&describe(&ui, &namespace, &name).await.ok()?) }
    })
}
