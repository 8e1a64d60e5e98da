//! Rendering of a timeline with its filter and legend. The user's choices are query parameters of the page's URL.

use maud::{Markup, html};

use super::scale::Scale;
use super::{Phase, Row, Span, Timeline};
use crate::format::{rfc3339, span};
use crate::link::parameters;
use crate::pages::workflow::PageQuery;

/// How many rows are drawn; of the others only the number is shown.
const ROWS_MAX: usize = 200;
/// How many marks are drawn on one row.
const MARKS_MAX: usize = 400;
/// How many spans of a row are described for screen readers.
const DESCRIBED_SPANS_MAX: usize = 10;
/// How many folds are shaded.
const FOLDS_MAX: usize = 40;
/// Into how many parts the grid lines divide the time axis.
const TICKS: u32 = 4;
const ROW_HEIGHT: f64 = 22.0;

/// What all rows of a timeline are rendered with.
struct Drawing<'a> {
    scale: Scale,
    params: &'a PageQuery,
    place: Place<'a>,
}

/// The page that a timeline is on.
#[derive(Clone, Copy, Default)]
pub struct Place<'a> {
    /// The public path; `None` for a document, which cannot link to other workflows.
    pub base: Option<&'a str>,
    /// The URL of the page that lists the events; empty if it is this page.
    pub events: &'a str,
}

/// The form that filters rows. It belongs outside the live region, so that an update does not discard typed text.
pub fn filter(params: &PageQuery) -> Markup {
    html! {
        form.bar-line.rows method="get" action="#timeline" {
            h2 { "Timeline" }
            @for (name, value) in params.pairs().into_iter().filter(|(name, value)| *name != "rows" && !value.is_empty()) {
                input type="hidden" name=(name) value=(value);
            }
            input.right type="search" name="rows" value=(params.rows) aria-label="Filter the timeline" autocomplete="off"
                placeholder="A name, or: failed, pending";
            button { "Filter" }
        }
    }
}

/// The relative URL of this page's timeline with other parameters.
fn address(params: &PageQuery) -> String {
    format!(
        "?{}#timeline",
        parameters(&params.pairs()).trim_start_matches('?')
    )
}

impl Row {
    /// Whether a lowercase filter is the row's state (`failed`, `pending`) or occurs in one of its texts or in the name of
    /// one of its groups.
    fn matches(&self, filter: &str) -> bool {
        let has_failed = self
            .spans
            .iter()
            .any(|span| span.is_failure || span.phase == Phase::Backoff)
            || self.marks.iter().any(|mark| mark.is_failure);
        let is_pending = self.spans.iter().any(|span| span.to.is_none());
        let states = [(has_failed, "failed"), (is_pending, "pending")];

        let summary = self
            .summary
            .as_ref()
            .map(|summary| summary.line())
            .unwrap_or_default();
        let marks = self.marks.iter().map(|mark| mark.title.as_str());
        let mut texts = [self.kind, &self.label, &self.note, &summary]
            .into_iter()
            .chain(marks);
        let mut group_names = self.groups.iter().map(|group| group.name.line());

        states.contains(&(true, filter))
            || texts.any(|text| text.to_lowercase().contains(filter))
            || group_names.any(|name| name.to_lowercase().contains(filter))
    }
}

impl Timeline {
    /// Renders the rows that match the filter, the time axis and the legend.
    pub fn markup(&self, params: &PageQuery, place: Place<'_>) -> Markup {
        let filter = params.rows.trim().to_lowercase();
        let rows: Vec<&Row> = self
            .rows
            .iter()
            .filter(|row| row.matches(&filter))
            .collect();

        let mut drawing = Drawing {
            scale: self.scale(),
            params,
            place,
        };
        // A fold is a long idle period that is drawn narrower than it was. The parameter `idle` turns that off.
        let has_idle_time = !drawing.scale.folds.is_empty();
        let is_folded = params.idle.is_empty();
        if !is_folded {
            drawing.scale.folds.clear();
        }
        let (toggled_idle, toggle_label) = if is_folded {
            ("show", "Show idle time to scale")
        } else {
            ("", "Fold idle time")
        };

        html! {
            table.timeline {
                caption.sr { "What ran when. Each row also has a text description." }
                thead { tr { th scope="col" { span.sr { "What" } } td { (drawing.axis()) } } }
                tbody { @for row in rows.iter().take(ROWS_MAX) { (drawing.row(row)) } }
            }
            @if rows.len() > ROWS_MAX { p.muted { "and " (rows.len() - ROWS_MAX) " more, see the events" } }
            @if !filter.is_empty() { p.muted { (rows.len()) " of " (self.rows.len()) " rows match." } }
            ul.legend aria-label="Legend" {
                (legend())
                @if self.rows.iter().any(|row| row.kind == "group") { (sample("bar group", Phase::Group.label())) }
                @if self.rows.iter().any(|row| !row.faults.is_empty()) { li { b.bad { "▼ " } "injected fault" } }
                @if has_idle_time && is_folded { (sample("fold", "idle time, folded")) }
                @if has_idle_time { li { a href=(address(&PageQuery { idle: toggled_idle.into(), ..params.clone() })) { (toggle_label) } } }
            }
        }
    }

    /// Builds the time axis. Long periods in which nothing happened are folded, which means drawn narrower than they
    /// were.
    fn scale(&self) -> Scale {
        let mut busy = Vec::new();
        for row in &self.rows {
            busy.extend(
                row.marks
                    .iter()
                    .chain(&row.faults)
                    .map(|mark| mark.at..mark.at),
            );

            // A span on a worker is busy throughout, and so are retries. Of any other, just the two ends must stay outside
            // folds.
            for part in &row.spans {
                let end = part.to.unwrap_or(self.to);
                let busy_until = if matches!(part.phase, Phase::Worker | Phase::Backoff) {
                    end
                } else {
                    part.from
                };
                busy.extend([part.from..busy_until, end..end]);
            }
        }
        Scale::of(self.from..self.to, busy)
    }
}

impl Drawing<'_> {
    /// The heading of a row, with its links.
    fn label(&self, row: &Row) -> Markup {
        let name = html! { @match &row.summary { Some(summary) => (summary.label()), None => (row.label) } };
        let linked = row.linked.as_ref().zip(self.place.base);
        html! {
            @for _ in 0..row.depth { span.indent {} }
            @for _ in &row.groups { span.in-group {} }
            @if let Some((child, _)) = linked.filter(|_| row.kind == "child") { (self.toggle(&child.run_id, row)) }
            @if let Some((run, base)) = linked {
                a.icon href=(run.address(base)) title=(run.workflow_id) aria-label={ "Open workflow " (run.workflow_id) } { "↗" }
            }
            @if row.event > 0 && row.depth == 0 { a href={ (self.place.events) "#e" (row.event) } { (name) } } @else { (name) }
            @if !row.note.is_empty() { " " small { (row.note) } }
        }
    }

    /// The link that unfolds or folds the rows of the child `run_id`.
    fn toggle(&self, run_id: &str, row: &Row) -> Markup {
        let is_open = self.params.unfolded().any(|unfolded| unfolded == run_id);
        let others = self
            .params
            .unfolded()
            .filter(|unfolded| *unfolded != run_id);
        let unfold = (!is_open)
            .then_some(run_id)
            .into_iter()
            .chain(others)
            .collect::<Vec<_>>()
            .join(".");

        let (verb, sign) = if is_open {
            ("Fold ", "▾")
        } else {
            ("Unfold ", "▸")
        };
        html! { a.icon.unfold href=(address(&PageQuery { unfold, ..self.params.clone() })) aria-label={ (verb) (row.label) } { (sign) } }
    }

    fn axis(&self) -> Markup {
        html! {
            svg.axis width="100%" height="18" aria-hidden="true" {
                @for tick in 0..=TICKS {
                    @let share = f64::from(tick) / f64::from(TICKS);
                    @let anchor = match tick { 0 => "start", TICKS => "end", _ => "middle" };
                    text x=(percent(share * 100.0)) y="13" text-anchor=(anchor) {
                        (if tick == 0 { "0".into() } else { span(self.scale.elapsed(share * 100.0)) })
                    }
                }
            }
        }
    }

    /// Draws one row: its label, and an SVG with the grid, the folded idle periods, its spans, the faults that a test
    /// has injected, and its marks of single moments.
    fn row(&self, row: &Row) -> Markup {
        let description = self.description(row);
        html! {
            tr {
                th scope="row" class=(row.kind) title={ @if let Some(summary) = &row.summary { (summary.short_line()) ": " } (row.label) } {
                    (self.label(row))
                }
                td {
                    svg width="100%" height=(ROW_HEIGHT) role="img" aria-label=(description) {
                        @for tick in 0..=TICKS {
                            @let x = percent(f64::from(tick) * 100.0 / f64::from(TICKS));
                            line.grid x1=(x) x2=(x) y1="0" y2=(ROW_HEIGHT) {}
                        }
                        @for fold in self.scale.folds.iter().take(FOLDS_MAX) {
                            @let width = percent(self.scale.share(fold.end) - self.scale.share(fold.start));
                            rect.fold x=(self.x(fold.start)) width=(width) height=(ROW_HEIGHT) { title { "idle for " (span(fold.end - fold.start)) } }
                        }
                        @for part in &row.spans { (self.span(part)) }
                        @for fault in row.faults.iter().take(MARKS_MAX) {
                            text.fault x=(self.x(fault.at)) y="12" text-anchor="middle" { "▼" title { (fault.title) } }
                        }
                        @for mark in row.marks.iter().take(MARKS_MAX) {
                            circle class={ "mark" @if mark.is_failure { " bad" } } cx=(self.x(mark.at)) cy=(ROW_HEIGHT / 2.0) r="4" {
                                title { (mark.title) " at " (rfc3339(mark.at)) }
                            }
                        }
                    }
                }
            }
        }
    }

    fn span(&self, part: &Span) -> Markup {
        let end = part.to.unwrap_or(self.scale.whole.end);
        let class = format!(
            "bar {}{}{}",
            part.phase.class(),
            if part.is_failure { " bad" } else { "" },
            if part.to.is_none() { " open" } else { "" }
        );

        html! {
            rect class=(class) x=(self.x(part.from)) width=(percent(self.scale.share(end) - self.scale.share(part.from)))
                y="5" height=(ROW_HEIGHT - 10.0) rx="2" {
                title { (part.phase.label()) ", " (span(end - part.from)) @if part.to.is_none() { " so far" } }
            }
            // A span without a length is still drawn.
            line class=(class) x1=(self.x(part.from)) x2=(self.x(part.from)) y1="5" y2=(ROW_HEIGHT - 5.0) {}
        }
    }

    /// A row as text, for screen readers.
    fn description(&self, row: &Row) -> String {
        let parts: Vec<String> = row
            .spans
            .iter()
            .take(DESCRIBED_SPANS_MAX)
            .map(|part| {
                let end = part.to.unwrap_or(self.scale.whole.end);
                let state = if part.is_failure {
                    ", unsuccessful"
                } else if part.to.is_none() {
                    ", still running"
                } else {
                    ""
                };
                format!(
                    "{} for {} from {}{state}",
                    part.phase.label(),
                    span(end - part.from),
                    span(part.from - self.scale.whole.start)
                )
            })
            .collect();

        if parts.is_empty() {
            format!("{} times", row.marks.len())
        } else {
            parts.join("; ")
        }
    }

    /// The horizontal position of a time, as an SVG percentage.
    fn x(&self, at: i64) -> String {
        percent(self.scale.share(at))
    }
}

fn percent(share: f64) -> String {
    format!("{share:.2}%")
}

fn legend() -> Markup {
    let phases = [
        (Phase::Queue, "waiting in a task queue"),
        (Phase::Worker, "running on a worker"),
        (Phase::Backoff, "earlier attempts and backoff"),
        (Phase::Timer, "timer"),
        (Phase::Child, "child workflow"),
    ];
    html! {
        @for (phase, label) in phases { (sample(&format!("bar {}", phase.class()), label)) }
        (sample("bar bad", "failed, timed out or canceled"))
        li { svg width="10" height="10" aria-hidden="true" { circle.mark cx="5" cy="5" r="4" {} } "signal, update or marker" }
    }
}

/// An entry of the legend: a box with the CSS class, and its meaning.
fn sample(class: &str, label: &str) -> Markup {
    html! { li { svg width="14" height="10" aria-hidden="true" { rect class=(class) width="14" height="10" rx="2" {} } (label) } }
}
