//! The events of a history as a list.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstay_api::temporal::enums::v1::EventType;
use maud::{Markup, html};
use serde_json::Value;

use super::PageQuery;
use crate::events::{Event, Page};
use crate::format::{span, time};
use crate::json;
use crate::link::parameters;
use crate::rights::Lack;

/// The address of a run that is shown from a file.
pub const DOCUMENT: &str = "/";

/// The events of a page.
pub struct EventList<'a> {
    /// Of the run's page.
    pub address: &'a str,
    pub asked: &'a PageQuery,
    pub history: &'a Page,
    /// What is missing to reset the run. None if the cluster does not have it.
    pub reset: Option<Lack>,
}

impl EventList<'_> {
    fn address(&self, view: &str, order: &str, token: &str) -> String {
        let asked = PageQuery {
            view: view.into(),
            order: order.into(),
            token: token.into(),
            ..self.asked.clone()
        };
        self.address.to_owned() + &parameters(&asked.pairs()) + "#history"
    }

    pub fn markup(&self) -> Markup {
        let view = match self.asked.view.as_str() {
            known @ ("full" | "json") => known,
            _ => "",
        };
        let order = if self.asked.order == "new" { "new" } else { "" };
        let tab = |name: &str, words| {
            html! {
                a href=(self.address(name, order, &self.asked.token)) aria-current=[(view == name).then_some("true")] { (words) }
            }
        };
        html! {
            div.bar-line {
                h2 { "Events" }
                div.tabs role="group" aria-label="How events are shown" { (tab("", "Compact")) (tab("full", "Full")) (tab("json", "JSON")) }
                @if self.reset.is_some() {
                    a.right href=(self.address(view, if order.is_empty() { "new" } else { "" }, "")) {
                        @if order.is_empty() { "Newest first" } @else { "Oldest first" }
                    }
                }
                @if self.address != DOCUMENT { a.right[self.reset.is_none()] href={ (self.address) "/history.json" } download { "Download" } }
            }
            @match view {
                "json" => (self.json()),
                "full" => (self.full()),
                _ => (self.compact()),
            }
            nav.pager aria-label="Pages of events" {
                @if !self.asked.token.is_empty() { a href=(self.address(view, order, "")) { "First page" } }
                @if !self.history.next.is_empty() {
                    a rel="next" href=(self.address(view, order, &URL_SAFE_NO_PAD.encode(&self.history.next))) {
                        @if order.is_empty() { "Later events →" } @else { "Earlier events →" }
                    }
                }
            }
        }
    }

    /// One row for a group of events, as those of one activity.
    fn compact(&self) -> Markup {
        html! {
            ol.events {
                @for group in self.history.groups() {
                    @if let Some(first) = group.iter().min_by_key(|event| event.id) { (self.group(first, &group)) }
                }
            }
        }
    }

    fn group(&self, first: &Event, group: &[&Event]) -> Markup {
        let last = group
            .iter()
            .copied()
            .max_by_key(|event| event.id)
            .unwrap_or(first);
        let what = if first.is_workflow_task() {
            "Workflow task".into()
        } else {
            first.name()
        };
        html! {
            li.quiet[first.is_workflow_task()] id={ "e" (first.id) } {
                details {
                    summary {
                        span.number { (first.id) @if last.id != first.id { "–" (last.id) } }
                        span.what.bad[last.is_bad()] {
                            @if group.len() > 1 && !first.is_workflow_task() { (beginning(&what)) } @else { (what) }
                            @if last.id != first.id { " " span.end { (ending(last)) } }
                        }
                        span.subject { (first.subject()) @if let Some(summary) = first.summary() { " · " (summary.label()) } }
                        span.took { @if last.id != first.id { (span(last.at - first.at)) } }
                        (time(Some(first.at)))
                    }
                    @for event in group { (self.event(event, group.len() > 1)) }
                }
            }
        }
    }

    fn event(&self, event: &Event, named: bool) -> Markup {
        html! {
            div.event {
                @if named { h3 { (event.id) " " (event.name()) " " (time(Some(event.at))) } }
                (self.reset_button(event))
                (json::fields(&event.attributes))
                @if let Value::Object(_) = json::at(&event.json, &["userMetadata"]) { (json::fields(json::at(&event.json, &["userMetadata"]))) }
            }
        }
    }

    /// A run goes back to a workflow task; the dialog asks for a reason and says what it means.
    fn reset_button(&self, event: &Event) -> Markup {
        let Some(lack) = &self.reset else {
            return html! {};
        };
        html! {
            @if event.is_reset_point() && event.kind != EventType::WorkflowTaskStarted {
                button.small type="button" popovertarget="reset" data-reset=(event.id) disabled[lack.is_some()] title=[lack] { "Reset to here" }
                " " button.small type="button" popovertarget="fork" data-fork=(event.id) { "Fork here" }
            }
        }
    }

    fn full(&self) -> Markup {
        html! {
            ol.events.full {
                @for event in &self.history.events {
                    li id={ "e" (event.id) } {
                        div.line {
                            span.number { (event.id) }
                            span class={ "what" @if event.is_bad() { " bad" } } { (event.name()) }
                            span.subject { (event.subject()) }
                            (time(Some(event.at)))
                        }
                        (self.event(event, false))
                    }
                }
            }
        }
    }

    fn json(&self) -> Markup {
        html! {
            div.json {
                @for event in &self.history.events {
                    pre id={ "e" (event.id) } { (serde_json::to_string_pretty(&event.json).unwrap_or_default()) }
                }
            }
        }
    }
}

/// `Activity task scheduled` as `Activity`.
fn beginning(name: &str) -> &str {
    match name {
        "Activity task scheduled" => "Activity",
        "Timer started" => "Timer",
        "Start child workflow execution initiated" => "Child workflow",
        "Workflow execution update accepted" => "Update",
        "Nexus operation scheduled" => "Nexus operation",
        other => other,
    }
}

/// How a group ended, in a word: `completed`, `timed out`.
fn ending(event: &Event) -> String {
    let name = event.name();
    let words: Vec<&str> = name.split(' ').collect();
    match words.as_slice() {
        [.., "timed", "out"] => "timed out".into(),
        [.., last] => (*last).to_owned(),
        [] => String::new(),
    }
}
