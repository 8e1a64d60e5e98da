//! Nexus: the cluster's endpoints, and the workflows that operations link a run to.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::Response;
use futures_util::future::join_all;
use mainstay_api::admin::{GetNexusCallersRequest, ListCallableNexusEndpointsRequest};
use mainstay_api::temporal::enums::v1::TaskQueueType;
use mainstay_api::temporal::nexus::v1::Endpoint;
use mainstay_api::temporal::nexus::v1::endpoint_target::{Variant as Target, Worker};
use mainstay_api::temporal::operatorservice::v1::ListNexusEndpointsRequest;
use maud::{Markup, html};
use serde::Deserialize;

use super::home::namespace_names;
use super::task_queues;
use crate::api::{if_answered, with_timeout};
use crate::context::RequestContext;
use crate::events::Page;
use crate::format::time_of;
use crate::link::{Links, parameters};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::{Ui, payload};

/// The most rows that a table shows.
const ROWS_MAX: usize = 100;
/// For how many of a team's namespaces the list says whether they may call an endpoint.
const OWN_NAMESPACES_MAX: usize = 20;

/// The query parameters of the list's address.
#[derive(Debug, Default, Deserialize)]
pub struct PageQuery {
    /// The page token; empty for the first page.
    #[serde(default)]
    from: String,
}

/// The list of endpoints.
pub async fn endpoints(
    State(ui): State<Arc<Ui>>,
    Query(params): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let request = ListNexusEndpointsRequest {
        page_size: ROWS_MAX as i32,
        next_page_token: params.from.into(),
        name: String::new(),
    };
    let listed = with_timeout(ui.api.operator().list_nexus_endpoints(request)).await?;

    let namespaces = namespace_names(&ui).await;
    let callers = Callers::for_user(&ui, &context, &namespaces).await;
    let mut rows = Vec::new();
    for endpoint in &listed.endpoints {
        rows.push(endpoint_row(&ui, &context, &callers, endpoint));
    }
    let rows = join_all(rows).await;

    // Operations belong to a namespace, and this page to none. The link leads where the navigation does.
    let usual_namespace = namespaces
        .iter()
        .find(|name| *name == "default")
        .or(namespaces.first());
    let operations = usual_namespace.map(|namespace| {
        let base = &ui.config.public_path;
        Links { base, namespace }.operations("")
    });

    let body = html! {
        div.head {
            h1 { "Nexus endpoints" }
            @if let Some(operations) = &operations { div.acts { a.button href=(operations) { "Standalone operations" } } }
        }
        @if listed.endpoints.is_empty() {
            p.muted { "There are none. Through an endpoint, workflows call services in other namespaces or clusters. Create one with:" }
            p { code { "temporal operator nexus endpoint create --name NAME --target-namespace NAMESPACE --target-task-queue QUEUE" } }
        } @else {
            table.list.pending.endpoints {
                caption.sr { "Nexus endpoints" }
                thead { tr { @for name in ["Endpoint", "Target", "Pollers", "Callers", "Description", "Changed"] { th scope="col" { (name) } } } }
                tbody { @for row in rows { (row) } }
            }
        }
        @if !listed.next_page_token.is_empty() {
            p { a href=(parameters(&[("from", &String::from_utf8_lossy(&listed.next_page_token))])) { "More endpoints" } }
        }
    };

    let shell = Shell {
        section: Section::Nexus,
        namespace: None,
        title: "Nexus endpoints",
        events: None,
    };
    Ok(shell.respond(&ui, &context, body).await)
}

/// What the user may learn about the callers of endpoints.
enum Callers {
    /// A user with a role in the cluster sees all of them.
    All,
    /// Any other user sees only whether their own namespaces are among them.
    Own(Vec<OwnNamespace>),
}

struct OwnNamespace {
    name: String,
    /// The names of the endpoints that it may call; `None` if the server did not say.
    callable: Option<Vec<String>>,
}

impl Callers {
    /// `namespaces` are those that the user can see.
    async fn for_user(ui: &Ui, context: &RequestContext, namespaces: &[String]) -> Self {
        if context.missing_role("GetNexusCallers", "").is_none() {
            return Self::All;
        }

        let mut lookups = Vec::new();
        for name in namespaces.iter().take(OWN_NAMESPACES_MAX) {
            lookups.push(own_namespace(ui, name.clone()));
        }
        Self::Own(join_all(lookups).await)
    }

    /// The cell of one endpoint.
    async fn markup(&self, ui: &Ui, endpoint: &str) -> Markup {
        let Self::Own(namespaces) = self else {
            return all_callers(ui, endpoint).await;
        };

        let may_call = |namespace: &OwnNamespace| {
            Some(
                namespace
                    .callable
                    .as_ref()?
                    .iter()
                    .any(|name| name == endpoint),
            )
        };
        html! {
            @for namespace in namespaces {
                div {
                    @match may_call(namespace) {
                        Some(true) => { span.good { (namespace.name) " may call" } }
                        Some(false) => { span.bad { (namespace.name) " may not call" } }
                        None => { span.muted { (namespace.name) ": unknown" } }
                    }
                }
            }
        }
    }
}

async fn own_namespace(ui: &Ui, name: String) -> OwnNamespace {
    let request = ListCallableNexusEndpointsRequest {
        namespace: name.clone(),
    };
    let listed = if_answered(with_timeout(
        ui.api.admin().list_callable_nexus_endpoints(request),
    ))
    .await;
    OwnNamespace {
        name,
        callable: listed.map(|listed| listed.names),
    }
}

/// The namespaces that may call an endpoint.
async fn all_callers(ui: &Ui, endpoint: &str) -> Markup {
    let request = GetNexusCallersRequest {
        endpoint: endpoint.to_owned(),
    };
    match with_timeout(ui.api.admin().get_nexus_callers(request)).await {
        Ok(callers) if callers.all => html! { "all namespaces" },
        Ok(callers) if callers.namespaces.is_empty() => html! { span.bad { "no namespace" } },
        Ok(callers) => html! { (callers.namespaces.join(", ")) },
        Err(problem) => html! { span.muted title=(problem.message) { "unknown" } },
    }
}

/// The cells about the target of an endpoint.
struct TargetCells {
    target: Markup,
    pollers: Markup,
}

/// The cells of a task queue. One that the user may not read is only named.
async fn queue_cells(ui: &Ui, context: &RequestContext, worker: &Worker) -> TargetCells {
    if let Some(missing_role) = context.missing_role("DescribeTaskQueue", &worker.namespace) {
        return TargetCells {
            target: html! { "task queue " span.name { (worker.task_queue) } " in " span.name { (worker.namespace) } },
            pollers: html! { span.muted { (missing_role) } },
        };
    }

    let links = Links {
        base: &ui.config.public_path,
        namespace: &worker.namespace,
    };
    let queue = if_answered(task_queues::describe(
        ui,
        &worker.namespace,
        &worker.task_queue,
        TaskQueueType::Nexus,
    ))
    .await;
    TargetCells {
        target: html! {
            "task queue " a.name href=(links.task_queue(&worker.task_queue)) { (worker.task_queue) } " in " span.name { (worker.namespace) }
        },
        pollers: match queue {
            Some(queue) if queue.pollers.is_empty() => html! { span.bad { "no worker polls" } },
            Some(queue) => html! { (queue.pollers.len()) " polling" },
            None => html! { span.muted { "unknown" } },
        },
    }
}

/// The table row of a Nexus endpoint. Its pollers and callers are fetched from the API.
async fn endpoint_row(
    ui: &Ui,
    context: &RequestContext,
    callers: &Callers,
    endpoint: &Endpoint,
) -> Markup {
    let spec = endpoint.spec.clone().unwrap_or_default();
    let cells = match spec.target.clone().unwrap_or_default().variant {
        Some(Target::Worker(worker)) => queue_cells(ui, context, &worker).await,
        Some(Target::External(external)) => TargetCells {
            target: html! { span.mono.name { (external.url) } },
            pollers: html! { span.muted { "external" } },
        },
        None => TargetCells {
            target: html! {},
            pollers: html! {},
        },
    };
    let callers = callers.markup(ui, &spec.name).await;

    html! {
        tr {
            td { b.name { (spec.name) } br; span.muted.mono { (endpoint.id) } }
            td data-label="Target" { (cells.target) }
            td data-label="Pollers" { (cells.pollers) }
            td data-label="Callers" { (callers) }
            td { @if let Some(description) = &spec.description { (payload::of(description).document()) } }
            td data-label="Changed" { (time_of(endpoint.last_modified_time.as_ref().or(endpoint.created_time.as_ref()))) }
        }
    }
}

/// The workflows that have called a run, and those that handle its operations, as far as a page of events names them.
pub fn linked(ui: &Ui, history: &Page) -> Markup {
    // A link on an event that begins a group names a caller. A link on a later event of an operation names its handler.
    let linked_runs = history.events.iter().flat_map(|event| {
        event
            .links()
            .map(move |run| (event.group() == event.id, run))
    });
    let mut linked_runs: Vec<_> = linked_runs.take(ROWS_MAX).collect();
    linked_runs.dedup();

    html! {
        section #linked data-region {
            @if !linked_runs.is_empty() {
                h2 { "Linked workflows" }
                ul { @for (is_caller, run) in &linked_runs {
                    li {
                        @if *is_caller { "Called by " } @else { "Calls " }
                        a.mono href=(run.address(&ui.config.public_path)) { (run.workflow_id) } " in " (run.namespace)
                    }
                } }
            }
        }
    }
}
