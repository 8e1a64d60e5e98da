//! Shows histories without a cluster: a single file, or the runs of a test report side by side.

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
use crate::events::{Event, PAGE_SIZE, Page};
use crate::problem::Problem;
use crate::shell::{Section, Shell};
use crate::timeline::{self, Place, Timeline};
use crate::{Ui, json};

/// What a web interface shows instead of a cluster.
#[derive(Debug, Default)]
pub struct Document {
    /// The page's heading.
    pub title: String,
    /// The labels and texts that are listed below the heading.
    pub facts: Vec<(String, String)>,
    /// The histories. Runs of the same column must be adjacent.
    pub runs: Vec<DocumentRun>,
}

/// A history of a [`Document`].
#[derive(Debug, Default)]
pub struct DocumentRun {
    /// The heading of its column.
    pub column: &'static str,
    /// The run's title within its column.
    pub title: String,
    /// The encoded `HistoryEvent`s.
    pub events: Vec<Bytes>,
    /// The injected faults, each with the id of the event that it is drawn at and an explanation.
    pub faults: Vec<(i64, String)>,
}

impl DocumentRun {
    /// The page of events that begins at the index `from`. Its token is the index of the next page, in decimal.
    fn page(&self, from: usize) -> Page {
        let events = self
            .events
            .iter()
            .skip(from)
            .take(PAGE_SIZE as usize)
            .filter_map(|event| Event::read(event))
            .collect();
        let next =
            Some(from.saturating_add(PAGE_SIZE as usize)).filter(|next| *next < self.events.len());
        Page {
            events,
            next: next.map(|next| next.to_string().into()).unwrap_or_default(),
        }
    }

    /// Renders the timeline of a page, and how the run ended. `events` is the URL of the event list; empty for this
    /// page.
    fn markup(&self, page: &Page, params: &PageQuery, events: &str) -> Markup {
        let mut timeline = Timeline::of(&page.events, &[], 0);
        for (id, title) in &self.faults {
            for event in page.events.iter().filter(|event| event.id == *id) {
                timeline.mark_fault(event, title);
            }
        }

        html! {
            (timeline.markup(params, Place { base: None, events }))
            @if !page.next.is_empty() { p.muted { "The timeline has " (page.events.len()) " of " (self.events.len()) " events." } }
            @if let Some(last) = self.events.last().and_then(|event| Event::read(event)) {
                p { "Last event: " b.bad[last.is_failure()] { (last.name()) } " " (last.subject()) }
                @for value in ["result", "input"].iter().filter_map(|name| last.attributes.get(name)) { (json::any(value)) }
            }
        }
    }
}

/// The only page of a document, which is a history file or a test report that is shown without a cluster. It has the
/// single run, the run that the URL selects, or all runs side by side.
pub async fn page(
    State(ui): State<Arc<Ui>>,
    Query(params): Query<PageQuery>,
    context: RequestContext,
) -> Result<Response, Problem> {
    let document = ui.config.document.clone().unwrap_or_default();
    let runs = match &document.runs[..] {
        [only] => single_run(only, &params)?,
        all if params.run.is_empty() => side_by_side(all, &params),
        all => {
            let run = params
                .run
                .parse()
                .ok()
                .and_then(|number: usize| all.get(number));
            let run = run.ok_or_else(|| Problem::not_found("The report has no such run."))?;
            html! { p { (run.column) ": " (run.title) " · " a href=(DOCUMENT) { "All runs" } } (single_run(run, &params)?) }
        }
    };

    let body = html! {
        div.title { h1 { (document.title) } }
        @if !document.facts.is_empty() {
            section.summary { dl.fields { @for (label, text) in &document.facts { dt { (label) } dd { (text) } } } }
        }
        section #timeline { (timeline::filter(&params)) (runs) }
    };

    Ok(Shell {
        section: Section::None,
        namespace: None,
        title: &document.title,
        events: None,
    }
    .page(&ui, &context, &[], &body))
}

/// Renders the timeline and the event list of one run.
fn single_run(run: &DocumentRun, params: &PageQuery) -> Result<Markup, Problem> {
    let from = if params.token.is_empty() {
        Some(0)
    } else {
        URL_SAFE_NO_PAD
            .decode(&params.token)
            .ok()
            .and_then(|from| str::from_utf8(&from).ok()?.parse().ok())
    };
    let from = from.ok_or_else(|| Problem::invalid("The page's URL is incomplete."))?;

    let history = run.page(from);
    Ok(html! {
        (run.markup(&history, params, ""))
        section #history { (EventList { address: DOCUMENT, params, history: &history, reset: None }.markup()) }
    })
}

/// Renders the timelines of the first pages of all runs, in their columns.
fn side_by_side(runs: &[DocumentRun], params: &PageQuery) -> Markup {
    let numbered: Vec<_> = runs.iter().enumerate().collect();
    html! {
        div.columns.compared {
            @for column in numbered.chunk_by(|one, other| one.1.column == other.1.column) {
                div {
                    h3 { (column[0].1.column) }
                    @for (number, run) in column {
                        @let events = format!("{DOCUMENT}?run={number}");
                        p { @if column.len() > 1 { (run.title) " · " } a href=(events) { (run.events.len()) " events" } }
                        (run.markup(&run.page(0), params, &events))
                    }
                }
            }
        }
    }
}
