//! Task queues and workers. The server has no list of queues, so their names are collected from recent workflows,
//! workers and concurrency limits.

use std::collections::BTreeSet;
use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::admin::{ListTaskQueueLimitsRequest, TaskQueueLimits};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::worker::v1::WorkerListInfo;
use mainstay_api::temporal::workflowservice::v1::{
    DescribeTaskQueueRequest, DescribeTaskQueueResponse, ListWorkersRequest,
    ListWorkflowExecutionsRequest,
};
use maud::{Markup, html};
use serde::Deserialize;

use super::queue_limits;
use crate::api::with_timeout;
use crate::context::RequestContext;
use crate::format::{count, enum_label, span_of, time_of};
use crate::link::{Links, Segment};
use crate::problem::Problem;
use crate::query::equals;
use crate::shell::{Section, Shell};
use crate::{Ui, live};

/// How many recent workflows are searched for names of queues.
const RECENT_WORKFLOWS: i32 = 200;
const QUEUES_MAX: usize = 50;
const WORKERS_MAX: i32 = 200;
const TYPES: [(TaskQueueType, &str); 2] = [
    (TaskQueueType::Workflow, "Workflow tasks"),
    (TaskQueueType::Activity, "Activity tasks"),
];

/// The query parameters of the page's address.
#[derive(Debug, Default, Deserialize)]
pub struct PageQuery {
    /// The name of a queue to open, from the search field.
    #[serde(default)]
    name: String,
}

/// Describes one type of a task queue, with its statistics and configuration.
pub async fn describe(
    ui: &Ui,
    namespace: &str,
    name: &str,
    kind: TaskQueueType,
) -> Result<DescribeTaskQueueResponse, Problem> {
    let request = DescribeTaskQueueRequest {
        namespace: namespace.to_owned(),
        task_queue: Some(TaskQueue {
            name: name.to_owned(),
            ..TaskQueue::default()
        }),
        task_queue_type: kind as i32,
        report_stats: true,
        report_config: true,
        ..Default::default()
    };
    with_timeout(ui.api.workflows().describe_task_queue(request)).await
}

/// The workers that match a filter; none if the call fails.
async fn workers(ui: &Ui, namespace: &str, query: String) -> Vec<WorkerListInfo> {
    let request = ListWorkersRequest {
        namespace: namespace.to_owned(),
        page_size: WORKERS_MAX,
        query,
        ..Default::default()
    };
    // The page works without workers' reports, too.
    let listed = with_timeout(ui.api.workflows().list_workers(request))
        .await
        .unwrap_or_default();
    listed.workers
}

/// The list of the queues and workers that are in use. If a name was entered, it redirects to that queue's page.
pub async fn list(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(params): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    if !params.name.trim().is_empty() {
        return Ok(Redirect::to(&links.task_queue(params.name.trim())).into_response());
    }

    let request = ListWorkflowExecutionsRequest {
        namespace: namespace.clone(),
        page_size: RECENT_WORKFLOWS,
        ..Default::default()
    };
    let recent = with_timeout(ui.api.workflows().list_workflow_executions(request)).await?;
    let workers = workers(&ui, &namespace, String::new()).await;
    let mut names: BTreeSet<String> = recent
        .executions
        .into_iter()
        .map(|row| row.task_queue)
        .collect();
    names.extend(workers.iter().map(|worker| worker.task_queue.clone()));

    let request = ListTaskQueueLimitsRequest {
        namespace: namespace.clone(),
    };
    let limited = with_timeout(ui.api.admin().list_task_queue_limits(request))
        .await
        .unwrap_or_default()
        .task_queues;
    names.extend(limited.iter().map(|limits| limits.task_queue.clone()));
    names.remove("");

    let mut rows = Vec::new();
    for name in names.iter().take(QUEUES_MAX) {
        rows.push(QueueRow {
            name,
            workflow: describe(&ui, &namespace, name, TaskQueueType::Workflow).await?,
            activity: describe(&ui, &namespace, name, TaskQueueType::Activity).await?,
        });
    }

    let body = html! {
        h1 { "Task queues" }
        form.filter method="get" role="search" {
            label.sr for="name" { "Name of a task queue" }
            input #name type="search" name="name" required placeholder="Name of a task queue"; button.primary { "Open" }
        }
        div #rows data-region {
            @if rows.is_empty() { div.nothing { p { "No workflow or worker names a task queue." } } } @else { (queues(&links, &rows, &limited)) }
            @if !workers.is_empty() { h2 { "Workers " small { (workers.len()) } } (workers_table(&links, &workers)) }
        }
    };

    let shell = Shell {
        section: Section::TaskQueues,
        namespace: Some(&namespace),
        title: "Task queues",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// A queue in the list, described for both types of tasks.
struct QueueRow<'a> {
    name: &'a str,
    workflow: DescribeTaskQueueResponse,
    activity: DescribeTaskQueueResponse,
}

/// The table of queues. `limited` has the limits of those that have any.
fn queues(links: &Links<'_>, rows: &[QueueRow<'_>], limited: &[TaskQueueLimits]) -> Markup {
    let cells = |queue: &DescribeTaskQueueResponse| {
        let stats = queue.stats.unwrap_or_default();
        let is_unpolled = stats.approximate_backlog_count > 0 && queue.pollers.is_empty();
        html! {
            td.number { (queue.pollers.len()) }
            td.number.bad[is_unpolled] { (count(stats.approximate_backlog_count)) }
            td.number { (rate(stats.tasks_dispatch_rate)) }
        }
    };

    html! {
        table.list {
            caption.sr { "Task queues with their pollers and backlog" }
            thead {
                tr { th rowspan="2" scope="col" { "Task queue" } th colspan="3" scope="colgroup" { "Workflow tasks" } th colspan="3" scope="colgroup" { "Activity tasks" } }
                tr { @for _ in 0..2 { th.number scope="col" { "Pollers" } th.number scope="col" { "Backlog" } th.number scope="col" { "Rate" } } }
            }
            tbody {
                @for QueueRow { name, workflow, activity } in rows {
                    @let limits = limited.iter().find(|limits| limits.task_queue == **name);
                    tr {
                        td {
                            a.mono href=(links.task_queue(name)) { (name) }
                            @if let Some(limits) = limits { " " span.muted { (queue_limits::summary(limits)) } }
                        }
                        (cells(workflow)) (cells(activity))
                    }
                }
            }
        }
    }
}

fn rate(per_second: f32) -> String {
    match per_second {
        0.0 => "–".into(),
        ..0.05 => "< 0.1/s".into(),
        _ => format!("{per_second:.1}/s"),
    }
}

fn workers_table(links: &Links<'_>, workers: &[WorkerListInfo]) -> Markup {
    html! {
        table.list {
            caption.sr { "Workers" }
            thead { tr { th scope="col" { "Worker" } th scope="col" { "Task queue" } th scope="col" { "State" } th scope="col" { "SDK" } th scope="col" { "Host" } th scope="col" { "Started" } } }
            tbody {
                @for worker in workers {
                    tr {
                        td.mono { (worker.worker_identity) }
                        td { a href=(links.task_queue(&worker.task_queue)) { (worker.task_queue) } }
                        td { (enum_label(worker.status().as_str_name(), "WORKER_STATUS_")) }
                        td { (worker.sdk_name) " " (worker.sdk_version) }
                        td { (worker.host_name) }
                        td { (time_of(worker.start_time.as_ref())) }
                    }
                }
            }
        }
    }
}

/// The page of one queue, with its pollers, backlog, workers and limits.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(name))): Path<(Segment, Segment)>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };

    let [(tasks, tasks_label), (activities, activities_label)] = TYPES;
    let queues_by_type = [
        (tasks_label, describe(&ui, &namespace, &name, tasks).await?),
        (
            activities_label,
            describe(&ui, &namespace, &name, activities).await?,
        ),
    ];
    let workers = workers(&ui, &namespace, equals("TaskQueue", &name)).await;
    let limits = queue_limits::fetch(&ui, &namespace, &name).await.ok();

    let body = html! {
        div.title {
            nav.crumbs aria-label="Breadcrumb" { a href=(links.page("task-queues")) { "Task queues" } }
            h1.mono { (name) }
        }
        p {
            a href=(links.workflows(&equals("TaskQueue", &name))) { "Workflows of this queue" } " · "
            a href=(links.activities(&equals("TaskQueue", &name))) { "Its standalone activities" }
        }
        div #queue data-region {
            div.columns { @for (label, queue) in &queues_by_type { (type_panel(label, queue)) } }
            @if !workers.is_empty() { h2 { "Workers" } (workers_table(&links, &workers)) }
            @if let Some(limits) = &limits { (queue_limits::usage(limits)) }
        }
        @if let Some(limits) = &limits { (queue_limits::form(&links, &context, limits)) }
    };

    let seen = fingerprint(
        &queues_by_type[0].1,
        &queues_by_type[1].1,
        &limits.unwrap_or_default(),
    );
    let events = Some(live::stream_url(
        &format!("{}/events", links.task_queue(&name)),
        seen,
    ));
    let shell = Shell {
        section: Section::TaskQueues,
        namespace: Some(&namespace),
        title: &name,
        events,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// The statistics and pollers of one type of a queue.
fn type_panel(label: &str, queue: &DescribeTaskQueueResponse) -> Markup {
    let stats = queue.stats.unwrap_or_default();
    let fact = |name: &str, value: String| html! { div { dt { (name) } dd { (value) } } };

    html! {
        section.panel {
            h2 { (label) }
            dl.facts {
                (fact("Backlog", count(stats.approximate_backlog_count)))
                (fact("Backlog age", span_of(stats.approximate_backlog_age.as_ref()).unwrap_or("–".into())))
                (fact("Add rate", rate(stats.tasks_add_rate)))
                (fact("Dispatch rate", rate(stats.tasks_dispatch_rate)))
                @if let Some(limit) = &queue.effective_rate_limit {
                    @if limit.requests_per_second > 0.0 { (fact("Rate limit", format!("{}/s", limit.requests_per_second))) }
                }
            }
            @if stats.approximate_backlog_count > 0 && queue.pollers.is_empty() {
                p.bad { "Tasks are waiting, but no worker is polling." }
            }
            h3 { "Pollers" }
            @if queue.pollers.is_empty() { p.muted { "No worker has polled in the last few minutes." } }
            ul.plain {
                @for poller in &queue.pollers {
                    li { span.mono { (poller.identity) } " " span.muted { "polled " (time_of(poller.last_access_time.as_ref())) } }
                }
            }
        }
    }
}

/// The event stream that tells the browser when a queue changes.
pub async fn events(
    State(ui): State<Arc<Ui>>,
    Path((Segment(namespace), Segment(name))): Path<(Segment, Segment)>,
    Query(seen): Query<live::StreamQuery>,
) -> Response {
    live::changes(&seen, move || {
        let ui = ui.clone();
        let namespace = namespace.clone();
        let name = name.clone();

        async move {
            let tasks = describe(&ui, &namespace, &name, TaskQueueType::Workflow)
                .await
                .ok()?;
            let activities = describe(&ui, &namespace, &name, TaskQueueType::Activity)
                .await
                .ok()?;
            let limits = queue_limits::fetch(&ui, &namespace, &name)
                .await
                .unwrap_or_default();
            fingerprint(&tasks, &activities, &limits)
        }
    })
}

/// The fingerprint of a queue's page. The rotations keep equal parts from canceling each other out.
fn fingerprint(
    tasks: &DescribeTaskQueueResponse,
    activities: &DescribeTaskQueueResponse,
    limits: &TaskQueueLimits,
) -> live::Fingerprint {
    Some(
        live::fingerprint(limits)?.rotate_left(2)
            ^ live::fingerprint(tasks)?.rotate_left(1)
            ^ live::fingerprint(activities)?,
    )
}
