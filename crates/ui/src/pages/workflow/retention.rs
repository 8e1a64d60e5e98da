//! When a run is deleted, and the actions that keep it beyond its retention and release it.

use std::sync::Arc;

use axum::Form;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Redirect, Response};
use mainstay_api::admin::{GetRunRetentionRequest, KeepRunRequest, RunRetention};
use mainstay_calendar::durations;
use maud::{Markup, html};
use serde::Deserialize;

use super::RunRef;
use crate::Ui;
use crate::api::with_timeout;
use crate::format::{self, nanos, time_of};
use crate::pages::actions::redirect_to_run;
use crate::problem::Problem;

/// The server keeps a run for a hundred years if no duration is given. More than half of that is shown as no end.
const ENDLESS_SECONDS: i64 = 50 * 365 * 86_400;

/// Fetches a run's retention. That fails below the feature level that has it.
pub(super) async fn fetch(ui: &Ui, run_ref: &RunRef) -> Result<RunRetention, Problem> {
    let request = GetRunRetentionRequest {
        namespace: run_ref.namespace.clone(),
        workflow_id: run_ref.workflow_id.clone(),
        run_id: run_ref.run_id.clone(),
    };
    with_timeout(ui.api.admin().get_run_retention(request)).await
}

/// The entries in a run's summary: until when it is kept, and when it is deleted.
pub(super) fn facts(retention: &RunRetention) -> Markup {
    let now_seconds = format::now() / 1_000_000_000;
    let is_endless = retention
        .kept_until_time
        .is_some_and(|until| until.seconds.saturating_sub(now_seconds) > ENDLESS_SECONDS);

    html! {
        @if is_endless {
            div #kept { dt { "Kept" } dd { "until it is released" } }
        } @else {
            @if retention.kept_until_time.is_some() { div #kept { dt { "Keeping ends" } dd { (time_of(retention.kept_until_time.as_ref())) } } }
            @if retention.delete_time.is_some() {
                div #deletion { dt { "Deletion" } dd { (time_of(retention.delete_time.as_ref())) } }
            } @else if retention.give_up_time.is_some() {
                div #deletion { dt { "Deletion" } dd { "not while its notice is pending" } }
            }
        }
        @if retention.give_up_time.is_some() {
            div #notice { dt { "Close notice" } dd { "pending; it is given up " (time_of(retention.give_up_time.as_ref())) } }
        }
    }
}

/// The field of the form that keeps a run.
#[derive(Debug, Deserialize)]
pub struct Keep {
    /// Empty for no end.
    #[serde(default)]
    duration: String,
}

/// Keeps the run, and redirects to its page.
pub async fn keep(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
    Form(fields): Form<Keep>,
) -> Result<Response, Problem> {
    let request = KeepRunRequest {
        keep_for: parse_duration(fields.duration.trim())?,
        ..keep_request(&run_ref)
    };
    with_timeout(ui.api.admin().keep_run(request)).await?;
    Ok(redirect_to_run(&ui, &run_ref, "keep"))
}

/// Releases the run, and redirects to its page; or to the list of workflows if the run is past its retention.
pub async fn release(
    State(ui): State<Arc<Ui>>,
    Path(run_ref): Path<RunRef>,
) -> Result<Response, Problem> {
    let request = KeepRunRequest {
        release: true,
        ..keep_request(&run_ref)
    };
    with_timeout(ui.api.admin().keep_run(request)).await?;

    let is_gone = match fetch(&ui, &run_ref).await {
        Ok(retention) => retention
            .delete_time
            .is_some_and(|due| nanos(&due) <= format::now()),
        Err(problem) => problem.status == StatusCode::NOT_FOUND,
    };
    if is_gone {
        return Ok(Redirect::to(&run_ref.links(&ui).workflows("")).into_response());
    }
    Ok(redirect_to_run(&ui, &run_ref, "release"))
}

fn keep_request(run_ref: &RunRef) -> KeepRunRequest {
    KeepRunRequest {
        namespace: run_ref.namespace.clone(),
        workflow_id: run_ref.workflow_id.clone(),
        run_id: run_ref.run_id.clone(),
        keep_for: None,
        release: false,
    }
}

/// Parses how long a run is to be kept; `None` for an empty text. The server checks the limits.
fn parse_duration(text: &str) -> Result<Option<prost_types::Duration>, Problem> {
    if text.is_empty() {
        return Ok(None);
    }

    let duration = durations::parse(text)
        .and_then(|duration| {
            prost_types::Duration::try_from(duration).map_err(|error| error.to_string())
        })
        .map_err(|reason| {
            Problem::invalid(format!("Keep for: {text:?} is not a duration: {reason}."))
        })?;
    Ok(Some(duration))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_needs_its_unit() {
        assert_eq!(parse_duration(""), Ok(None));
        assert_eq!(parse_duration("2d").unwrap().unwrap().seconds, 172_800);
        assert!(
            parse_duration("90")
                .unwrap_err()
                .message
                .starts_with("Keep for:")
        );
    }
}
