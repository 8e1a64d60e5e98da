//! Histories without a server: a file, or the runs of a test report side by side.

use std::sync::Arc;

use axum::extract::{Query, State};
use axum::response::Response;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use maud::{Markup, html};

use super::PageQuery;
use super::event_list::{DOCUMENT, EventList};
use crate::context::RequestContext;
use crate::events::{Event, PAGE, Page};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::timeline::{self, Place, Timeline};
use crate::{Ui, json};

/// What a web interface shows instead of a cluster.
#[derive(Debug, Default)]
pub struct Document {
    /// Its heading.
    pub title: String,
    /// Labels and texts below it.
    pub facts: Vec<(String, String)>,
    /// Those of one column follow each other.
    pub runs: Vec<DocumentRun>,
}

/// A history of a [`Document`].
#[derive(Debug, Default)]
pub struct DocumentRun {
    /// The heading of its column.
    pub column: &'static str,
    /// Its own.
    pub title: String,
    /// Encoded.
    pub events: Vec<Bytes>,
    /// Event ids and explanations.
    pub faults: Vec<(i64, String)>,
}

impl DocumentRun {
    fn page(&self, from: usize) -> Page {
        let events = self
            .events
            .iter()
            .skip(from)
            .take(PAGE as usize)
            .filter_map(|event| Event::read(event))
            .collect();
        let next =
            Some(from.saturating_add(PAGE as usize)).filter(|next| *next < self.events.len());
        Page {
            events,
            next: next.map(|next| next.to_string().into()).unwrap_or_default(),
        }
    }

    /// The timeline of a page, and how the run ended. `events`: where those are listed.
    fn markup(&self, page: &Page, asked: &PageQuery, events: &str) -> Markup {
        let mut picture = Timeline::of(&page.events, &[], 0);
        for (id, title) in &self.faults {
            page.events
                .iter()
                .filter(|event| event.id == *id)
                .for_each(|event| picture.mark_fault(event, title));
        }
        html! {
            (picture.markup(asked, Place { base: None, events }))
            @if !page.next.is_empty() { p.muted { "The timeline has " (page.events.len()) " of " (self.events.len()) " events." } }
            @if let Some(last) = self.events.last().and_then(|event| Event::read(event)) {
                p { "Last event: " b.bad[last.is_bad()] { (last.name()) } " " (last.subject()) }
                @for value in ["result", "input"].iter().filter_map(|name| last.attributes.get(name)) { (json::any(value)) }
            }
        }
    }
}

pub async fn page(
    State(ui): State<Arc<Ui>>,
    Query(asked): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let document = ui.config.document.clone().unwrap_or_default();
    let runs = match &document.runs[..] {
        [only] => one(only, &asked)?,
        all if asked.run.is_empty() => side_by_side(all, &asked),
        all => {
            let run = asked
                .run
                .parse()
                .ok()
                .and_then(|number: usize| all.get(number));
            let run = run.ok_or_else(|| Problem::not_found("The report has no such run."))?;
            html! { p { (run.column) ": " (run.title) " · " a href=(DOCUMENT) { "All runs" } } (one(run, &asked)?) }
        }
    };
    let body = html! {
        div.title { h1 { (document.title) } }
        @if !document.facts.is_empty() {
            section.summary { dl.fields { @for (label, text) in &document.facts { dt { (label) } dd { (text) } } } }
        }
        section #timeline { (timeline::filter(&asked)) (runs) }
    };
    Ok(Shell {
        section: Section::None,
        namespace: None,
        title: &document.title,
        events: None,
    }
    .page(&ui, &context, &[], &body))
}

fn one(run: &DocumentRun, asked: &PageQuery) -> Result<Markup, Problem> {
    let from = URL_SAFE_NO_PAD
        .decode(&asked.token)
        .ok()
        .and_then(|from| str::from_utf8(&from).ok()?.parse().ok());
    let from = from
        .or(asked.token.is_empty().then_some(0))
        .ok_or_else(|| Problem::invalid("The page's URL is incomplete."))?;
    let history = run.page(from);
    Ok(html! {
        (run.markup(&history, asked, ""))
        section #history { (EventList { address: DOCUMENT, asked, history: &history, reset: None }.markup()) }
    })
}

fn side_by_side(runs: &[DocumentRun], asked: &PageQuery) -> Markup {
    let numbered: Vec<_> = runs.iter().enumerate().collect();
    html! {
        div.columns.compared {
            @for column in numbered.chunk_by(|one, other| one.1.column == other.1.column) {
                div {
                    h3 { (column[0].1.column) }
                    @for (number, run) in column {
                        @let events = format!("{DOCUMENT}?run={number}");
                        p { @if column.len() > 1 { (run.title) " · " } a href=(events) { (run.events.len()) " events" } }
                        (run.markup(&run.page(0), asked, &events))
                    }
                }
            }
        }
    }
}
