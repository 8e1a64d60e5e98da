//! The choice of columns in the list of workflows.
//!
//! A column is named as in the query language, so no custom search attribute can have the name of a built-in one. The
//! choice is part of the list's address. A cookie keeps the last one for addresses that have none.

use std::sync::Arc;

use axum::extract::{Path, Query, State};
use axum::http::HeaderMap;
use axum::http::header::SET_COOKIE;
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use maud::{Markup, html};
use percent_encoding::percent_decode_str;

use crate::context::cookie;
use crate::format::{count, time_of};
use crate::link::{Links, Segment, parameters};
use crate::problem::Problem;
use crate::{Ui, payload};

const COOKIE: &str = "mainstay-columns";
const COOKIE_AGE_S: u32 = 365 * 24 * 3600;
/// Browsers silently drop a cookie of more than 4,096 bytes.
const COOKIE_MAX_BYTES: usize = 3_900;
const COLUMNS_MAX: usize = 30;
/// The parameter that names one column.
const PARAMETER: &str = "column";
/// The column that links to the workflow, and so is always shown.
const ID: &str = "WorkflowId";

/// The default columns, each with its name and its heading.
const DEFAULT: [(&str, &str); 6] = [
    ("ExecutionStatus", "Status"),
    (ID, "Workflow"),
    ("WorkflowType", "Type"),
    ("TaskQueue", "Task queue"),
    ("StartTime", "Started"),
    ("ExecutionDuration", "Duration"),
];

/// The other built-in columns.
const OPTIONAL: [(&str, &str); 6] = [
    ("RunId", "Run"),
    ("CloseTime", "Closed"),
    ("HistoryLength", "Events"),
    ("ParentWorkflowId", "Parent"),
    ("TemporalScheduledById", "Schedule"),
    ("TemporalWorkerDeploymentVersion", "Version"),
];

/// The query parameters of a URL, in which a name may be repeated.
pub type Parameters = Vec<(String, String)>;

/// The names of the chosen columns; empty for the default ones.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Columns(Vec<String>);

impl Columns {
    /// The choice in the address, or else in the cookie.
    pub fn of(raw_params: &Parameters, headers: &HeaderMap) -> Result<Self, Problem> {
        let chosen = Self::from_params(raw_params)?;
        if !chosen.0.is_empty() {
            return Ok(chosen);
        }

        let cookie_pairs = cookie(headers, COOKIE)
            .unwrap_or_default()
            .split('&')
            .filter_map(|pair| pair.split_once('='));
        let names =
            cookie_pairs.map(|(_, name)| percent_decode_str(name).decode_utf8_lossy().into_owned());
        Ok(Self(names.take(COLUMNS_MAX).collect()))
    }

    /// The choice in the URL, without duplicates. It fails if there are more than [`COLUMNS_MAX`].
    fn from_params(raw_params: &Parameters) -> Result<Self, Problem> {
        let mut names: Vec<String> = Vec::new();
        for (_, name) in raw_params
            .iter()
            .filter(|(key, name)| key == PARAMETER && !name.is_empty())
        {
            if !names.contains(name) {
                names.push(name.clone());
            }
            if names.len() > COLUMNS_MAX {
                return Err(Problem::invalid(format!(
                    "Columns: a list has at most {COLUMNS_MAX}."
                )));
            }
        }
        Ok(Self(names))
    }

    /// Whether the list has the column `name`.
    pub fn shows(&self, name: &str) -> bool {
        if name == ID {
            true
        } else if self.0.is_empty() {
            is_default(name)
        } else {
            self.0.iter().any(|chosen| chosen == name)
        }
    }

    /// The chosen columns that follow the default ones.
    pub fn added(&self) -> impl Iterator<Item = &str> {
        self.0
            .iter()
            .map(String::as_str)
            .filter(|name| !is_default(name))
    }

    /// The address of the list with these columns and other parameters.
    pub fn address(&self, links: &Links<'_>, others: &[(&str, &str)]) -> String {
        let mut pairs = others.to_vec();
        pairs.extend(self.0.iter().map(|name| (PARAMETER, name.as_str())));
        links.page("workflows") + &parameters(&pairs)
    }

    /// Hidden fields that preserve the choice when a form leads to the list.
    pub fn hidden_fields(&self) -> Markup {
        html! { @for name in &self.0 { input type="hidden" name=(PARAMETER) value=(name); } }
    }

    /// The dialog for choosing columns. `custom` are the namespace's search attributes; `view` has the list's other
    /// parameters.
    pub fn dialog(&self, links: &Links<'_>, custom: &[String], view: &[(&str, &str)]) -> Markup {
        let built_in = || DEFAULT.into_iter().chain(OPTIONAL);
        // An attribute that was removed from the namespace can still be unchecked.
        let mut attributes: Vec<&str> = custom
            .iter()
            .map(String::as_str)
            .chain(self.added())
            .collect();
        attributes.retain(|name| built_in().all(|(candidate, _)| candidate != *name));
        attributes.sort_unstable();
        attributes.dedup();

        let choice = |name: &str| {
            html! {
                label.check { input type="checkbox" name=(PARAMETER) value=(name) checked[self.shows(name)]; (heading(name)) }
            }
        };
        html! {
            dialog #columns popover aria-labelledby="columns-title" {
                form method="get" action=(links.page("columns")) {
                    h2 #columns-title { "Columns" }
                    @for (name, value) in view { input type="hidden" name=(name) value=(value); }
                    input type="hidden" name=(PARAMETER) value=(ID);
                    fieldset.choices {
                        legend { "Built-in" }
                        @for (name, _) in built_in().filter(|(name, _)| *name != ID) { (choice(name)) }
                    }
                    @if !attributes.is_empty() {
                        fieldset.choices { legend { "Search attributes" } @for name in &attributes { (choice(name)) } }
                    }
                    div.buttons {
                        a.button href={ (links.page("columns")) (parameters(view)) } { "Defaults" }
                        button type="button" popovertarget="columns" popovertargetaction="hide" { "Go back" }
                        button.primary { "Apply" }
                    }
                }
            }
        }
    }
}

fn is_default(name: &str) -> bool {
    DEFAULT.iter().any(|(candidate, _)| *candidate == name)
}

/// The heading of a column. That of a custom search attribute is its name.
pub fn heading(name: &str) -> &str {
    DEFAULT
        .iter()
        .chain(&OPTIONAL)
        .find(|(candidate, _)| *candidate == name)
        .map_or(name, |(_, label)| *label)
}

/// A row's value in an added column.
pub fn cell(links: &Links<'_>, row: &WorkflowExecutionInfo, name: &str) -> Markup {
    let value = match name {
        "RunId" => row.execution.as_ref().map(|run| html! { span.mono { (run.run_id) } }),
        "CloseTime" => Some(time_of(row.close_time.as_ref())),
        "HistoryLength" => (row.history_length > 0).then(|| html! { (count(row.history_length)) }),
        "ParentWorkflowId" => row.parent_execution.as_ref().map(|parent| {
            html! { a.mono href=(links.run(&parent.workflow_id, &parent.run_id)) { (parent.workflow_id) } }
        }),
        _ => {
            let attribute = row.search_attributes.as_ref().and_then(|all| all.indexed_fields.get(name));
            attribute.map(|value| html! { (payload::of(value).line()) })
        }
    };
    value.unwrap_or_else(|| html! { span.muted { "–" } })
}

/// Stores a choice in a cookie for this namespace, and redirects to the list. An empty choice restores the defaults.
pub async fn choose(
    State(ui): State<Arc<Ui>>,
    Path(Segment(namespace)): Path<Segment>,
    Query(raw_params): Query<Parameters>,
) -> Result<Response, Problem> {
    let links = Links {
        base: &ui.config.public_path,
        namespace: &namespace,
    };
    let columns = Columns::from_params(&raw_params)?;

    let names: Vec<(&str, &str)> = columns.0.iter().map(|name| ("c", name.as_str())).collect();
    let cookie_value = parameters(&names);
    let cookie_value = cookie_value.trim_start_matches('?');
    if cookie_value.len() > COOKIE_MAX_BYTES {
        return Err(Problem::invalid(format!(
            "Columns: their names are limited to {COOKIE_MAX_BYTES} bytes in all."
        )));
    }
    let age = if cookie_value.is_empty() {
        0
    } else {
        COOKIE_AGE_S
    };
    let cookie = format!(
        "{COOKIE}={cookie_value}; Path={}; Max-Age={age}; HttpOnly; SameSite=Lax",
        links.namespace()
    );

    let view = raw_params
        .iter()
        .map(|(key, value)| (key.as_str(), value.as_str()));
    let view: Vec<(&str, &str)> = view
        .filter(|(key, _)| matches!(*key, "query" | "sort"))
        .collect();

    Ok((
        [(SET_COOKIE, cookie)],
        Redirect::to(&columns.address(&links, &view)),
    )
        .into_response())
}
