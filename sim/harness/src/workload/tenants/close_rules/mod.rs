//! Runs close in each way, in a namespace that has notices and a retention by status and type. The target of the notices is away
//! for longer than the shortest retention, and some runs are kept.
//!
//! Each run is watched until it is deleted: the target must have heard of it by then, and it must go neither early nor never.

mod closes;
mod target;

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all, select};
use mainstay_api::admin::{GetRunRetentionRequest, KeepRunRequest, RunRetention};
use mainstay_api::close_rules::{DEFAULT_STATUSES, GIVEN_UP_FILTER, SECRET, STATUSES};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::namespace::v1::UpdateNamespaceInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw, trace};
use tonic::Code;

use crate::client::is_calm_since;
use crate::client::namespace::{Namespace, ids, nanos, pick, retry, succeed};
use crate::fault::recent;
use crate::violation::{Invariant, ensure};
use closes::{Ending, Plan};
use target::{Inbox, Transport};

pub(super) const NAMESPACE: &str = "close-rules";

/// Each leaves some status of [`Ending`] out.
const WANTED_STATUSES: [&str; 3] = [
    DEFAULT_STATUSES,
    "Failed,TimedOut",
    "Completed,Terminated,ContinuedAsNew",
];
/// For how long runs are kept. It is longer than any rule.
const KEPT_FOR: Duration = Duration::from_secs(35);
/// How far the clocks of two nodes may be apart, with their drift.
const CLOCKS_APART: Duration = Duration::from_secs(1);
/// A cluster that is calm for this long has deleted a run that was due before.
const DELETED_WITHIN: Duration = Duration::from_secs(45);

pub(super) async fn work(namespace: &Namespace) {
    let transport = pick(&[Transport::Http, Transport::Handler]);
    let wanted = pick(&WANTED_STATUSES);
    let secret = set_rules(namespace, transport, wanted).await;

    let back_at = trace::now() + Duration::from_secs(draw(18..28));
    let inbox = Arc::new(Inbox::new(wanted, secret, back_at));
    let plans = Plan::all(&inbox);

    let watched = join_all(plans.iter().map(|plan| watch(namespace, &inbox, plan)));
    let served = join(transport.serve(namespace, &inbox), closes::work(namespace));
    select(pin!(watched), pin!(served)).await;
}

/// Returns the secret that the server has made. It is empty for a handler.
async fn set_rules(namespace: &Namespace, transport: Transport, wanted: &str) -> String {
    let mut data = BTreeMap::from_iter(closes::retention_rules());
    data.extend([transport.rule(), (STATUSES.into(), wanted.into())]);

    let request = api::UpdateNamespaceRequest {
        namespace: namespace.name.into(),
        update_info: Some(UpdateNamespaceInfo {
            data,
            ..Default::default()
        }),
        ..Default::default()
    };
    let updated = succeed!(namespace, stub.update_namespace, request);
    let mut stored = updated.namespace_info.unwrap_or_default().data;
    stored.remove(SECRET).unwrap_or_default()
}

/// Starts a run, closes it, and watches it until it is deleted or stays for long.
async fn watch(namespace: &Namespace, inbox: &Inbox, plan: &Plan) {
    SimRuntime::sleep(Duration::from_millis(draw(0..4_000))).await;
    let retained_until = trace::now() + plan.retention();
    let run = namespace.start(plan.start_request(namespace)).await;

    let keeps_open_run = plan.is_kept && draw(0..2) == 0;
    let mut kept_until = None;
    if keeps_open_run {
        kept_until = keep(namespace, &run).await;
    }
    if plan.ending == Ending::Terminate {
        namespace.terminate(&run).await;
    }
    let close_ns = await_close(namespace, &run).await;
    if plan.is_kept && !keeps_open_run {
        kept_until = keep(namespace, &run).await;
    }
    let is_kept = kept_until.is_some();
    let not_before = retained_until.max(kept_until.unwrap_or_default());

    let mut successor = None;
    if plan.ending == Ending::Continue && close_ns.is_some() {
        successor = successor_of(namespace, &run).await;
    }

    let retention = await_told(namespace, inbox, &run, plan.ending).await;
    let settled_at = trace::now();
    if let (Some(close_ns), Some(retention)) = (close_ns, &retention) {
        let may_be_longer = is_kept || inbox.wants(plan.ending.status());
        check_delete_time(plan, close_ns, retention, may_be_longer);
        if is_kept {
            check_is_kept(plan, retention);
        }
    }
    if plan.is_refused() {
        return check_is_given_up(namespace, &run).await;
    }

    let not_after = settled_at + if is_kept { KEPT_FOR } else { plan.retention() };
    await_deletion(namespace, &run, not_before, not_after).await;

    if let Some(successor) = successor {
        await_close(namespace, &successor).await;
        await_told(namespace, inbox, &successor, Ending::Complete).await;
    }
}

/// The run that has continued a closed one. `None` if it is deleted already.
async fn successor_of(namespace: &Namespace, run: &WorkflowExecution) -> Option<WorkflowExecution> {
    let mut current = WorkflowExecution {
        workflow_id: run.workflow_id.clone(),
        run_id: String::new(),
    };
    current.run_id = read_retention(namespace, &current).await?.run_id;
    Some(current)
}

/// Waits until the server has no notice of a closed run left to send, and checks that the target has heard of the run if it
/// should. Returns the run's retention then, or `None` if it is deleted.
async fn await_told(
    namespace: &Namespace,
    inbox: &Inbox,
    run: &WorkflowExecution,
    ending: Ending,
) -> Option<RunRetention> {
    let retention = await_notice(namespace, run).await;
    ensure(
        !inbox.wants(ending.status()) || inbox.has_heard_of(run),
        Invariant::ClosesAreTold,
        || format!("the target has not heard of {run:?}, and its retention is {retention:?}"),
    );
    retention
}

/// Returns the time until which the run is kept at least. `None` if it is gone already, as after a long fault.
async fn keep(namespace: &Namespace, run: &WorkflowExecution) -> Option<Duration> {
    let kept_until = trace::now() + KEPT_FOR;
    let request = KeepRunRequest {
        namespace: namespace.name.into(),
        workflow_id: run.workflow_id.clone(),
        run_id: run.run_id.clone(),
        keep_for: KEPT_FOR.try_into().ok(),
        release: false,
    };
    match retry!(namespace, admin.keep_run, request) {
        Ok(_) => Some(kept_until),
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => namespace.refused("keep_run", &status),
    }
}

/// Returns the time of the close. `None` if the run was deleted before that was seen.
async fn await_close(namespace: &Namespace, run: &WorkflowExecution) -> Option<i64> {
    let request = api::DescribeWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        execution: Some(run.clone()),
    };
    loop {
        let described = match retry!(namespace, stub.describe_workflow_execution, request.clone()) {
            Ok(described) => described,
            Err(status) if status.code() == Code::NotFound => return None,
            Err(status) => namespace.refused("describe_workflow_execution", &status),
        };

        let close_time = described
            .workflow_execution_info
            .unwrap_or_default()
            .close_time;
        if close_time.is_some() {
            return Some(nanos(close_time));
        }
        pause().await;
    }
}

/// Waits until a closed run has no pending notice, and returns its retention then. `None` if it is deleted.
async fn await_notice(namespace: &Namespace, run: &WorkflowExecution) -> Option<RunRetention> {
    loop {
        let retention = read_retention(namespace, run).await?;
        if retention.give_up_time.is_none() {
            return Some(retention);
        }
        pause().await;
    }
}

/// Checks the time at which the server says that it will delete a run. No wrong clock excuses this one.
fn check_delete_time(plan: &Plan, close_ns: i64, retention: &RunRetention, may_be_longer: bool) {
    let kept_ns = nanos(retention.delete_time) - close_ns;
    let excess_ns = kept_ns - plan.retention().as_nanos() as i64;
    let tolerance_ns = CLOCKS_APART.as_nanos() as i64;

    let is_right = excess_ns >= -tolerance_ns && (may_be_longer || excess_ns <= tolerance_ns);
    ensure(is_right, Invariant::RetentionHolds, || {
        format!("{plan:?} has closed at {close_ns}, and its retention is {retention:?}")
    });
}

/// Checks that the server does not intend to delete a kept run early. It would show only by luck, since a notice holds the
/// run for nearly as long.
fn check_is_kept(plan: &Plan, retention: &RunRetention) {
    let kept_until_ns = nanos(retention.kept_until_time);
    let is_kept = kept_until_ns != 0 && nanos(retention.delete_time) >= kept_until_ns;
    ensure(is_kept, Invariant::RetentionHolds, || {
        format!("{plan:?} is kept, and its retention is {retention:?}")
    });
}

/// A run whose notice was refused stays, so that an operator can find it.
async fn check_is_given_up(namespace: &Namespace, run: &WorkflowExecution) {
    let listed = ids(&namespace.list(GIVEN_UP_FILTER, 100).await);
    ensure(
        listed.contains(&run.workflow_id),
        Invariant::ClosesAreTold,
        || {
            format!(
                "the notice of {run:?} was refused, and these are listed as given up: {listed:?}"
            )
        },
    );
}

/// Waits until a run is deleted, which is due between these two times.
async fn await_deletion(
    namespace: &Namespace,
    run: &WorkflowExecution,
    not_before: Duration,
    not_after: Duration,
) {
    // A clock that has jumped moves the deletion by as much.
    let has_clock_jumped = || recent::any_since(Duration::ZERO, |fault| fault == "clock-jump");

    loop {
        let asked_at = trace::now();
        if read_retention(namespace, run).await.is_none() {
            break;
        }

        let calm_from = asked_at.saturating_sub(DELETED_WITHIN);
        let is_overdue = calm_from > not_after && is_calm_since(calm_from) && !has_clock_jumped();
        ensure(!is_overdue, Invariant::RetentionHolds, || {
            format!("{run:?} was due by {not_after:?}, and is still there")
        });
        pause().await;
    }

    let is_early = trace::now() + CLOCKS_APART < not_before && !has_clock_jumped();
    ensure(!is_early, Invariant::RetentionHolds, || {
        format!("{run:?} was to stay until {not_before:?}, and is gone")
    });
}

/// `None` if the run is deleted.
async fn read_retention(namespace: &Namespace, run: &WorkflowExecution) -> Option<RunRetention> {
    let request = GetRunRetentionRequest {
        namespace: namespace.name.into(),
        workflow_id: run.workflow_id.clone(),
        run_id: run.run_id.clone(),
    };
    match retry!(namespace, admin.get_run_retention, request) {
        Ok(retention) => Some(retention),
        Err(status) if status.code() == Code::NotFound => None,
        Err(status) => namespace.refused("get_run_retention", &status),
    }
}

async fn pause() {
    SimRuntime::sleep(Duration::from_millis(draw(500..3_000))).await;
}
