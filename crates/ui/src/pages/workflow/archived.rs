//! A run that has left the cluster. Only its history says what it was.

use axum::response::Response;
use bytes::Bytes;
use maud::html;

use super::event_list::EventList;
use super::{Head, PageQuery, RunAddress};
use crate::Ui;
use crate::context::RequestContext;
use crate::events::Page;
use crate::pages::execution;
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::timeline::Timeline;

pub async fn page(
    ui: &Ui,
    shown: &RunAddress,
    asked: &PageQuery,
    token: Bytes,
    context: &RequestContext,
) -> Result<Response, Problem> {
    let history = Page::read(
        &ui.api,
        &shown.namespace,
        execution(&shown.workflow_id, &shown.run_id),
        token,
        false,
    )
    .await?;
    let until = history.events.last().map_or(0, |event| event.at);
    let picture = super::drawn(ui, Timeline::of(&history.events, &[], until), asked).await;
    let body = html! {
        div.title {
            nav.crumbs aria-label="Breadcrumb" { a href=(shown.links(ui).page("archived")) { "Archived workflows" } }
            h1.mono { (shown.workflow_id) }
            span.tag { "archived" }
        }
        p.muted { "Run " span.mono { (shown.run_id) } " is past its retention, and can only be read." }
        (Head { ui, shown, described: &Default::default(), context }.outcome(&history))
        (picture)
        section #history { (EventList { address: &shown.address(ui), asked, history: &history, reset: None }.markup()) }
    };
    let shell = Shell {
        section: Section::Workflows,
        namespace: Some(&shown.namespace),
        title: &shown.workflow_id,
        events: None,
    };
    Ok(shell.answer(ui, context, body).await)
}
