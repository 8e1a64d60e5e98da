//! The oracles of a migration. They ask the two namespaces themselves, and never the faulty source.

use std::time::Duration;

use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{EventType, WorkflowExecutionStatus as Status};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_migration::Findings;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::SimRuntime;
use tonic::Code;

use super::work::{ACTIONS, SIGNALLED, current, pause, signal, start};
use super::workers::{Ledger, Workers, signals};
use crate::client::namespace::{Namespace, once, sorted_ids, succeed};
use crate::violation::{Invariant, ensure};

pub(super) const SCHEDULED: &str = "WorkflowType = 'scheduled'";
pub(super) const RUNNING: &str = "ExecutionStatus = 'Running'";

pub(super) fn check(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::CopiesFollowOriginals, detail);
}

/// Whether one of the findings is about this workflow or activity.
pub(super) fn names(findings: &Findings, id: &str) -> bool {
    findings.listed.iter().any(|finding| finding.id == id)
}

/// A held namespace changes only by imports, although its timers are due.
pub(super) async fn check_hold(source: &Namespace, target: &Namespace) {
    // It would be harmless if it arrived after the opening.
    let signalled = once!(
        target,
        stub.signal_workflow_execution,
        target.signal_request(&current("nobody"), "held")
    );
    check(
        signalled
            .as_ref()
            .is_err_and(|status| status.code() != Code::NotFound),
        || format!("a held namespace answered {signalled:?}"),
    );
    pause().await;
    for run in target
        .list("WorkflowId != 'deleted'", 100)
        .await
        .into_iter()
        .filter_map(|info| info.execution)
    {
        let (mut copy, original) = (target.history(&run).await, source.history(&run).await);
        // That of a transient task is not stored.
        copy.pop_if(|last| last.event_type() == EventType::WorkflowTaskScheduled);
        check(original[1..].starts_with(&copy[1..]), || {
            format!("the held copy of {run:?} has {copy:?}, and the original {original:?}")
        });
    }
}

/// A token is refused only if its attempt is over.
pub(super) async fn complete_from_outside(
    namespace: &Namespace,
    workers: &Workers<'_>,
    ledger: &Ledger,
) {
    let tasks = std::mem::take(&mut *lock(&ledger.outside));
    for task in tasks {
        let is_accepted = workers.complete(task.task_token).await;
        sometimes!(is_accepted, "migration: activity completed by an old token");
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: namespace.name.into(),
            execution: task.workflow_execution,
        };
        let pending =
            succeed!(namespace, stub.describe_workflow_execution, request).pending_activities;
        let is_left = pending
            .iter()
            .any(|it| it.activity_id == task.activity_id && it.attempt <= task.attempt);
        check(!is_left, || {
            format!(
                "the token of attempt {} has not ended it: {pending:?}",
                task.attempt
            )
        });
    }
}

/// A cutover without blockers has left no open workflow behind, other than the `excused` ones.
pub(super) async fn check_arrived(source: &Namespace, target: &Namespace, excused: &[&str]) {
    let mut left = sorted_ids(&source.list(RUNNING, 100).await);
    let arrived = sorted_ids(&target.list("", 100).await);

    left.retain(|id| !arrived.contains(id) && !excused.contains(&id.as_str()));
    check(left.is_empty(), || {
        format!("the target is open without blockers, and lacks {left:?}")
    });
}

/// A client that repeats a start gets the run that it has started before the move.
pub(super) async fn check_repeated_starts(namespace: &Namespace, started: &[WorkflowExecution]) {
    for run in started {
        let repeated = start(namespace, &run.workflow_id, "").await;
        check(repeated == *run, || {
            format!("the repeated start of {run:?} has made {repeated:?}")
        });
    }
}

/// Waits until all work is done, with so many scheduled `actions`. Each workflow of `expected_ids` has then completed, none has completed twice, and the
/// signalled one has got each signal once.
pub(super) async fn check_results(namespace: &Namespace, expected_ids: &[&str], actions: usize) {
    // The first of these is a client's repetition.
    signal(namespace, SIGNALLED, "early").await;
    signal(namespace, SIGNALLED, "end").await;
    while namespace.count(SCHEDULED).await.count < actions as i64
        || namespace.count(RUNNING).await.count > 0
    {
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }

    let received = signals(&namespace.history(&current(SIGNALLED)).await);
    check(received == ["early", "late", "end"], || {
        format!("the signals are {received:?}")
    });

    let mut runs = namespace.list("", 100).await;
    runs.retain(|run| run.status() == Status::Completed);
    let completed = sorted_ids(&runs);
    let is_whole = expected_ids
        .iter()
        .all(|id| completed.iter().any(|completed_id| completed_id == id));
    check(is_whole && completed.is_sorted_by(|a, b| a < b), || {
        format!("of {expected_ids:?} these have completed: {completed:?}")
    });
}

/// The schedule has acted at each of its times, once. After an abort it `may_miss` some.
pub(super) async fn check_schedule(namespace: &Namespace, may_miss: bool) {
    let ids = sorted_ids(&namespace.list(SCHEDULED, 100).await);
    let seconds: Vec<i64> = ids
        .iter()
        .map(|id| {
            id[3..]
                .parse::<prost_types::Timestamp>()
                .expect("a time")
                .seconds
        })
        .collect();
    let follow = seconds.is_sorted_by(|a, b| a + 1 == *b || (may_miss && a < b));
    check(ids.len() == ACTIONS && follow, || {
        format!("the schedule has started {ids:?}")
    });
}
