//! The events of a history as a list.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use mainstay_api::temporal::enums::v1::EventType;
use maud::{Markup, html};
use serde_json::Value;

use super::PageQuery;
use crate::event_groups::GroupNames;
use crate::events::{Event, Page};
use crate::format::{span, time};
use crate::json;
use crate::link::parameters;
use crate::rights::MissingRole;

/// The address of a run that is shown from a file.
pub const DOCUMENT: &str = "/";

/// Renders a page of events, with the controls for view, order and paging.
pub struct EventList<'a> {
    /// The URL of the run's page.
    pub address: &'a str,
    pub params: &'a PageQuery,
    pub history: &'a Page,
    /// The role that the user lacks to reset the run. The outer `None` is for an archived run or a document, which
    /// cannot be reset.
    pub reset: Option<MissingRole>,
}

impl EventList<'_> {
    /// The URL of this list with another view, order or page.
    fn address(&self, view: &str, order: &str, token: &str) -> String {
        let params = PageQuery {
            view: view.into(),
            order: order.into(),
            token: token.into(),
            ..self.params.clone()
        };
        self.address.to_owned() + &parameters(&params.pairs()) + "#history"
    }

    /// Renders the page of events in the chosen view, with links for view, order, download and paging.
    ///
    /// An empty view is the compact one, and an empty order is oldest first. A document has neither another order nor
    /// a download.
    pub fn markup(&self) -> Markup {
        let view = match self.params.view.as_str() {
            candidate @ ("full" | "json") => candidate,
            _ => "",
        };
        let order = if self.params.order == "new" {
            "new"
        } else {
            ""
        };
        let tab = |name: &str, label| {
            html! {
                a href=(self.address(name, order, &self.params.token)) aria-current=[(view == name).then_some("true")] { (label) }
            }
        };

        html! {
            div.bar-line {
                h2 { "Events" }
                div.tabs role="group" aria-label="How events are shown" { (tab("", "Compact")) (tab("full", "Full")) (tab("json", "JSON")) }
                @if self.address != DOCUMENT {
                    a.right href=(self.address(view, if order.is_empty() { "new" } else { "" }, "")) {
                        @if order.is_empty() { "Newest first" } @else { "Oldest first" }
                    }
                    a href={ (self.address) "/history.json" } download { "Download" }
                }
            }
            @match view {
                "json" => (self.json()),
                "full" => (self.full()),
                _ => (self.compact()),
            }
            nav.pager aria-label="Pages of events" {
                @if !self.params.token.is_empty() { a href=(self.address(view, order, "")) { "First page" } }
                @if !self.history.next.is_empty() {
                    a rel="next" href=(self.address(view, order, &URL_SAFE_NO_PAD.encode(&self.history.next))) {
                        @if order.is_empty() { "Later events →" } @else { "Earlier events →" }
                    }
                }
            }
        }
    }

    /// The compact view: one row for each group of events, such as those of one activity.
    fn compact(&self) -> Markup {
        let names = GroupNames::of(&self.history.events);
        html! {
            ol.events {
                @for group in self.history.groups() {
                    @if let Some(first) = group.iter().min_by_key(|event| event.id) { (self.group(first, &group, &names)) }
                }
            }
        }
    }

    /// The row of a group, such as all events of one activity, which expands to its events. `first` is the earliest
    /// one.
    fn group(&self, first: &Event, group: &[&Event], names: &GroupNames) -> Markup {
        let last = group
            .iter()
            .copied()
            .max_by_key(|event| event.id)
            .unwrap_or(first);
        let title = if first.is_workflow_task() {
            "Workflow task".into()
        } else {
            first.name()
        };

        html! {
            li.quiet[first.is_workflow_task()] id={ "e" (first.id) } {
                details {
                    summary {
                        span.number { (first.id) @if last.id != first.id { "–" (last.id) } }
                        span.what.bad[last.is_failure()] {
                            @if group.len() > 1 && !first.is_workflow_task() { (group_title(&title)) } @else { (title) }
                            @if last.id != first.id { " " span.end { (outcome_label(last)) } }
                        }
                        span.subject {
                            (group_tags(names, first)) (first.subject())
                            @if let Some(summary) = first.summary() { " · " (summary.label()) }
                        }
                        span.took { @if last.id != first.id { (span(last.at - first.at)) } }
                        (time(Some(first.at)))
                    }
                    @for event in group { (self.event(event, group.len() > 1)) }
                }
            }
        }
    }

    /// The attributes of one event.
    fn event(&self, event: &Event, has_heading: bool) -> Markup {
        html! {
            div.event {
                @if has_heading { h3 { (event.id) " " (event.name()) " " (time(Some(event.at))) } }
                (self.reset_button(event))
                (json::fields(&event.attributes))
                @if let Value::Object(_) = json::at(&event.json, &["userMetadata"]) { (json::fields(json::at(&event.json, &["userMetadata"]))) }
            }
        }
    }

    /// The buttons that open the dialogs for a reset or a fork, on events that end a workflow task.
    fn reset_button(&self, event: &Event) -> Markup {
        let Some(missing_role) = &self.reset else {
            return html! {};
        };
        html! {
            @if event.is_reset_point() && event.kind != EventType::WorkflowTaskStarted {
                button.small type="button" popovertarget="reset" data-reset=(event.id) disabled[missing_role.is_some()] title=[missing_role] { "Reset to here" }
                " " button.small type="button" popovertarget="fork" data-fork=(event.id) { "Fork here" }
            }
        }
    }

    /// The full view: one row for each event.
    fn full(&self) -> Markup {
        let names = GroupNames::of(&self.history.events);
        html! {
            ol.events.full {
                @for event in &self.history.events {
                    li id={ "e" (event.id) } {
                        div.line {
                            span.number { (event.id) }
                            span class={ "what" @if event.is_failure() { " bad" } } { (event.name()) }
                            span.subject { (group_tags(&names, event)) (event.subject()) }
                            (time(Some(event.at)))
                        }
                        (self.event(event, false))
                    }
                }
            }
        }
    }

    /// The JSON view: each event as indented proto JSON.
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

/// The names of the SDK's event groups that an event is in.
fn group_tags(names: &GroupNames, event: &Event) -> Markup {
    html! { @for group in names.groups_of(event) { span.group-tag title="Event group" { (group.name.label()) } " " } }
}

/// The title of a group, from the name of its first event: `Activity task scheduled` becomes `Activity`.
fn group_title(name: &str) -> &str {
    match name {
        "Activity task scheduled" => "Activity",
        "Timer started" => "Timer",
        "Start child workflow execution initiated" => "Child workflow",
        "Workflow execution update accepted" => "Update",
        "Nexus operation scheduled" => "Nexus operation",
        other => other,
    }
}

/// The state of a group, from the name of its last event: `completed`, `timed out`.
fn outcome_label(event: &Event) -> String {
    let name = event.name();
    let name_parts: Vec<&str> = name.split(' ').collect();
    match name_parts.as_slice() {
        [.., "timed", "out"] => "timed out".into(),
        [.., last] => (*last).to_owned(),
        [] => String::new(),
    }
}
