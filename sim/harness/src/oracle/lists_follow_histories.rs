//! Lists and counts say of each run what its history says.
//!
//! The evidence is the final histories, and the answers to queries that each kind of index serves. The runs have ended
//! by then, so nothing is excused.

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::temporal::enums::v1::WorkflowExecutionStatus as Status;
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;

use super::Run;
use crate::client::Client;
use crate::violation::{Invariant, ensure};

/// How many workflow ids get queries of their own.
const FILTERED_IDS_MAX: usize = 12;

/// Compares the unfiltered list with the histories, and then counts and filtered lists.
///
/// # Panics
/// If they differ.
pub async fn check(client: &Client, listed: &[WorkflowExecutionInfo], runs: &[Run]) {
    let rows: BTreeMap<String, &WorkflowExecutionInfo> = listed
        .iter()
        .map(|row| (row.execution.clone().unwrap_or_default().run_id, row))
        .collect();
    let ids: BTreeSet<&String> = runs.iter().map(|run| &run.execution.run_id).collect();

    ensure(
        rows.len() == listed.len() && rows.keys().collect::<BTreeSet<_>>() == ids,
        Invariant::ListsFollowHistories,
        || format!("{} rows are listed of {} runs", listed.len(), ids.len()),
    );

    let mut counts: BTreeMap<&str, i64> = BTreeMap::new();
    for run in runs {
        let Some(row) = rows.get(&run.execution.run_id) else {
            continue;
        };
        let is_same =
            row.status() == run.fate.status && row.history_length == run.events.len() as i64;
        ensure(is_same, Invariant::ListsFollowHistories, || {
            format!(
                "{:?} is listed as {:?} with {} events, and is {:?} with {}",
                run.execution,
                row.status(),
                row.history_length,
                run.fate.status,
                run.events.len()
            )
        });
        *counts.entry(status_name(run.fate.status)).or_default() += 1;
    }

    for status in [
        "Completed",
        "Failed",
        "Canceled",
        "Terminated",
        "ContinuedAsNew",
        "TimedOut",
        "Running",
    ] {
        let query = format!("ExecutionStatus = '{status}'");
        let counted = client
            .count(&query)
            .await
            .unwrap_or_else(|refusal| panic!("{query}: {refusal:?}"));
        let expected = counts.get(status).copied().unwrap_or_default();
        ensure(counted == expected, Invariant::ListsFollowHistories, || {
            format!("{query} counts {counted} of {expected} runs")
        });
    }

    check_filters(client, runs).await;
    check_time_ranges(client, runs, &rows).await;
}

/// Checks filters that indexes answer: by one or several workflow ids, with and without a status, and by time.
async fn check_filters(client: &Client, runs: &[Run]) {
    let mut by_workflow: BTreeMap<&str, Vec<&Run>> = BTreeMap::new();
    for run in runs {
        by_workflow
            .entry(&run.execution.workflow_id)
            .or_default()
            .push(run);
    }

    for (workflow_id, runs) in by_workflow.iter().take(FILTERED_IDS_MAX) {
        check_query(client, &format!("WorkflowId = '{workflow_id}'"), runs).await;
        let completed: Vec<&Run> = runs
            .iter()
            .copied()
            .filter(|run| run.fate.status == Status::Completed)
            .collect();
        let query = format!("WorkflowId = '{workflow_id}' AND ExecutionStatus = 'Completed'");
        check_query(client, &query, &completed).await;
    }

    let first_three: Vec<(&&str, &Vec<&Run>)> = by_workflow.iter().take(3).collect();
    if !first_three.is_empty() {
        let parts: Vec<String> = first_three
            .iter()
            .map(|(workflow_id, _)| format!("WorkflowId = '{workflow_id}'"))
            .collect();
        let of_any: Vec<&Run> = first_three
            .iter()
            .flat_map(|(_, runs)| runs.iter().copied())
            .collect();
        check_query(client, &parts.join(" OR "), &of_any).await;
    }

    let all: Vec<&Run> = runs.iter().collect();
    check_query(
        client,
        "WorkflowType = 'planned' AND StartTime > '2001-01-01T00:00:00Z'",
        &all,
    )
    .await;
    check_query(client, "StartTime < '2001-01-01T00:00:00Z'", &[]).await;

    let others: Vec<&Run> = runs
        .iter()
        .filter(|run| run.fate.status != Status::Completed)
        .collect();
    check_query(
        client,
        "ExecutionStatus != 'Completed' AND CloseTime IS NOT NULL",
        &others,
    )
    .await;
}

/// Checks ranges of start and close times that end amid the runs, at the second of the median start.
async fn check_time_ranges(
    client: &Client,
    runs: &[Run],
    rows: &BTreeMap<String, &WorkflowExecutionInfo>,
) {
    let mut starts: Vec<i64> = rows
        .values()
        .filter_map(|row| Some(row.start_time?.seconds))
        .collect();
    starts.sort_unstable();
    let Some(&seconds) = starts.get(starts.len() / 2) else {
        return;
    };
    let bound = prost_types::Timestamp { seconds, nanos: 0 };

    for (field, operator) in [
        ("StartTime", "<"),
        ("StartTime", ">="),
        ("CloseTime", "<"),
        ("CloseTime", ">="),
    ] {
        let is_within = |run: &&Run| {
            let row = rows[&run.execution.run_id];
            let time = if field == "StartTime" {
                row.start_time
            } else {
                row.close_time
            };
            time.is_some_and(|time| (time.seconds < seconds) == (operator == "<"))
        };
        let within: Vec<&Run> = runs.iter().filter(is_within).collect();
        check_query(client, &format!("{field} {operator} '{bound}'"), &within).await;
    }
}

/// A filter must list these runs and no others, and count as many.
async fn check_query(client: &Client, query: &str, runs: &[&Run]) {
    let listed = client
        .list(query)
        .await
        .unwrap_or_else(|refusal| panic!("{query}: {refusal:?}"));
    let listed_ids: BTreeSet<String> = listed
        .iter()
        .filter_map(|row| Some(row.execution.clone()?.run_id))
        .collect();
    let expected: BTreeSet<String> = runs
        .iter()
        .map(|run| run.execution.run_id.clone())
        .collect();
    ensure(
        listed_ids == expected && listed_ids.len() == listed.len(),
        Invariant::ListsFollowHistories,
        || format!("{query} lists {} rows of {} runs", listed.len(), runs.len()),
    );

    let counted = client
        .count(query)
        .await
        .unwrap_or_else(|refusal| panic!("{query}: {refusal:?}"));
    ensure(
        counted == runs.len() as i64,
        Invariant::ListsFollowHistories,
        || format!("{query} counts {counted} of {} runs", runs.len()),
    );
}

/// Returns a status as a filter spells it.
fn status_name(status: Status) -> &'static str {
    match status {
        Status::Completed => "Completed",
        Status::Failed => "Failed",
        Status::Canceled => "Canceled",
        Status::Terminated => "Terminated",
        Status::ContinuedAsNew => "ContinuedAsNew",
        Status::TimedOut => "TimedOut",
        _ => "Running",
    }
}
