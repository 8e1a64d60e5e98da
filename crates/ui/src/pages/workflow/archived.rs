//! The page of an archived run. It can no longer be described, so everything on the page comes from its history.

use axum::response::Response;
use bytes::Bytes;
use maud::html;

use super::event_list::EventList;
use super::{Head, PageQuery, RunRef};
use crate::Ui;
use crate::context::RequestContext;
use crate::events::Page;
use crate::pages::execution;
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::timeline::Timeline;

/// Renders the read-only page of an archived run, oldest events first. It fails with "not found" if archival does not
/// have the run either.
pub async fn page(
    ui: &Ui,
    run_ref: &RunRef,
    params: &PageQuery,
    token: Bytes,
    context: &RequestContext,
) -> Result<Response, Problem> {
    let history = Page::read(
        &ui.api,
        &run_ref.namespace,
        execution(&run_ref.workflow_id, &run_ref.run_id),
        token,
        false,
    )
    .await?;
    // An archived run cannot be described, so the timeline has no pending activities and `Head` no description.
    let until = history.events.last().map_or(0, |event| event.at);
    let timeline =
        super::render_timeline(ui, Timeline::of(&history.events, &[], until), params).await;

    let body = html! {
        div.title {
            nav.crumbs aria-label="Breadcrumb" { a href=(run_ref.links(ui).page("archived")) { "Archived workflows" } }
            h1.mono { (run_ref.workflow_id) }
            span.tag { "archived" }
        }
        p.muted { "Run " span.mono { (run_ref.run_id) } " is past its retention, and can only be read." }
        (Head { ui, run_ref, described: &Default::default(), context }.outcome(&history))
        (timeline)
        section #history { (EventList { address: &run_ref.address(ui), params, history: &history, reset: None }.markup()) }
    };

    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&run_ref.namespace),
        title: &run_ref.workflow_id,
        events: None,
    };
    Ok(shell.respond(ui, context, body).await)
}
