//! Scenario `expired-relatives`: stories in which a rule deletes runs ten seconds after their close, before a quorum loss.
//!
//! The oracle of relations lets a recovery take any recent workflow for lost. So each story here says what must be reported
//! of it. The stories have a cluster of their own, since a rule changes how all of a namespace is recovered.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::join_all;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, ScheduleOverlapPolicy as Overlap,
    WorkflowExecutionStatus as Status,
};
use mainstay_base::sync::lock;
use mainstay_node::SurvivingReplicas;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Reconciliation;
use mainstay_sim_runtime::{Handle, SimRuntime, trace};

use super::calls::start_child;
use super::schedules::Paused;
use super::sequel::{DELIVERY_TIME, STEP_TIMEOUT};
use super::stage::{JUNIORS, Moment, Stage};
use super::{RANDOM_LOSSES, all_end_at, elders_end_at, juniors_end_at};
use crate::client::{Client, NAMESPACE};
use crate::fault::recent;
use crate::ledger::Ledger;
use crate::oracle::lost_messages;
use crate::oracle::reconciled::expired::RETENTION;
use crate::oracle::reconciled::workflows::Workflows;
use crate::play::focus::driving::{await_no_lack, on_clients, within};
use crate::play::focus::reconcile::cuts::Cut;
use crate::play::focus::reconcile::past::{self, Past};
use crate::play::focus::reconcile::recover;
use crate::play::focus::reconcile::successor::read_rows;
use crate::play::focus::reconcile::survivors::Loss;
use crate::play::{Report, boot, repairs};
use crate::scenario::backup::{self, Source};
use crate::scenario::lost_majority;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::worker::commands;
use crate::workload::tenants::expiring_work;
use crate::world::World;

/// One shard loses what follows this moment. No story needs a downtime, so it is the early one.
const CUT: Moment = Moment::EarlyCut;

/// The workflows that a recovery names.
#[derive(Debug, Default, PartialEq)]
struct Named {
    started_again: BTreeSet<String>,
    orphans: BTreeSet<String>,
    missing: BTreeSet<String>,
}

/// What a recovery must report of a story if the shard of parents and schedules has lost what follows the cut.
enum Finding {
    Nothing,
    Orphan(String),
    Missing(String),
}

impl Named {
    fn by(reported: &Reconciliation) -> Self {
        Self {
            started_again: reported.started_again.iter().cloned().collect(),
            orphans: reported.orphans.iter().cloned().collect(),
            missing: reported.missing.iter().cloned().collect(),
        }
    }

    fn of(findings: Vec<Finding>) -> Self {
        let mut named = Self::default();
        for finding in findings {
            match finding {
                Finding::Nothing => {}
                Finding::Orphan(workflow_id) => _ = named.orphans.insert(workflow_id),
                Finding::Missing(workflow_id) => _ = named.missing.insert(workflow_id),
            }
        }
        named
    }
}

pub(in crate::play::focus) async fn alone(shape: &Shape) -> Report {
    let booted = boot(shape);
    let world = &booted.world;
    let _loss = recent::begin("lost-disk");
    let (stage, past, expected) = play_stories(world).await;
    let cut_at = stage.time_of(CUT);

    // Shards that have lost nothing need no repair.
    recover_exactly(shape, &past, all_end_at(Duration::MAX), &Named::default());

    // Here the oracle of relations demands that what is really lost begins again, despite the rule.
    recover(
        shape,
        &past,
        &Loss::at(shape, &past, juniors_end_at(cut_at)),
    );
    for _ in 0..RANDOM_LOSSES {
        recover(shape, &past, &Loss::draw(shape, &past));
    }

    let remains = recover_exactly(shape, &past, elders_end_at(cut_at), &expected);
    go_on_without_expired(shape, world, &remains, &past.meddling.deleted).await;
    Report::default()
}

/// Plays the stories, and waits until the rules have deleted their runs.
async fn play_stories(world: &World) -> (Stage, Past, Named) {
    let applied_at = past::watch_applies();
    world.kill_workers();
    let stage = Stage::set_up(world).await;

    let namespace = stage.calls.0.clone();
    let setting = async move { expiring_work::set_rules(&namespace).await };
    on_clients(world, setting).await;
    let founded_at = trace::now();

    let stories = [
        child_expires(stage.clone()).boxed(),
        continued_child_expires(stage.clone()).boxed(),
        last_run_of_child_expires(stage.clone()).boxed(),
        parent_expires(stage.clone()).boxed(),
        first_run_of_orphan_expires(stage.clone()).boxed(),
        awaited_action_expires(stage.clone()).boxed(),
        unawaited_action_expires(stage.clone()).boxed(),
    ];
    let mut findings = Vec::new();
    let telling = async { findings = on_clients(world, join_all(stories)).await };
    within(
        STEP_TIMEOUT,
        Invariant::EverythingCompletes,
        "a story does not end",
        telling,
    )
    .await;

    SimRuntime::sleep(RETENTION).await;
    let overdue = || read_rows(world, overdue_run);
    await_no_lack(STEP_TIMEOUT, Invariant::RetentionHolds, overdue).await;
    Handle::current().kill(world.clients.id());

    let meddling = lock(&stage.meddling).clone();
    let past = Past::take(world, applied_at.take(), Vec::new(), founded_at, meddling);
    (stage, past, Named::of(findings))
}

/// Names a run that a rule has yet to delete.
fn overdue_run(workflows: &Workflows<'_>) -> Option<String> {
    let mut runs = workflows.runs.values();
    let run = runs.find(|run| {
        matches!(
            run.record.status(),
            Status::Completed | Status::ContinuedAsNew
        )
    })?;
    Some(format!("{} has not expired", run.workflow_id))
}

fn recover_exactly(shape: &Shape, past: &Past, cut: Cut, expected: &Named) -> SurvivingReplicas {
    let recovered = recover(shape, past, &Loss::at(shape, past, cut));
    let (remains, reported) = recovered.expect("the survivor has all groups");

    let named = Named::by(&reported);
    ensure(named == *expected, Invariant::ShardsAreReconciled, || {
        format!("the recovery reports {named:?} instead of {expected:?}")
    });
    remains
}

/// In the new cluster an operator ends each wait for an expired workflow, as `mainstay data check` advises.
async fn go_on_without_expired(
    shape: &Shape,
    old: &World,
    remains: &SurvivingReplicas,
    expired: &BTreeSet<String>,
) {
    let copy = lost_majority::copy_of(remains);
    let ledger = Arc::new(Ledger::default());
    let world = backup::restore(old, shape, &Source::Copy(&copy), &ledger).await;
    world.kill_workers();
    SimRuntime::sleep(DELIVERY_TIME).await;

    let found = lost_messages::search_single_node(&world.nodes[0], world.shards);
    let found = found.expect("memory can be read");
    let operator = Client::new(&world.addresses(), 0, "operator");
    on_clients(&world, repairs::repair_all(operator, NAMESPACE, found)).await;

    let waiting = || read_rows(&world, waiting_relative);
    await_no_lack(STEP_TIMEOUT, Invariant::EverythingCompletes, waiting).await;

    // This cluster has no worker, so a workflow that had begun again would be open.
    read_rows(&world, |workflows| {
        for run in workflows.runs.values().filter(|run| run.is_open()) {
            let has_expired = expired.contains(&run.workflow_id);
            ensure(!has_expired, Invariant::ShardsAreReconciled, || {
                format!("{} has expired, and runs again", run.workflow_id)
            });
        }
    });
}

/// Names a parent or a schedule that waits for a workflow.
fn waiting_relative(workflows: &Workflows<'_>) -> Option<String> {
    for parent in workflows.runs.values().filter(|run| run.is_open()) {
        if let Some(child) = parent.children.first() {
            return Some(format!("{} waits for {child:?}", parent.workflow_id));
        }
    }
    for schedule in &workflows.schedules {
        if let Some(action) = schedule.running.first() {
            return Some(format!("{} waits for {action:?}", schedule.schedule_id));
        }
    }
    None
}

/// Completes a workflow, and tells the oracle of relations that it may be gone.
async fn complete_and_expire(stage: &Stage, workflow_id: &str) {
    lock(&stage.meddling).deleted.insert(workflow_id.into());
    stage.calls.complete(workflow_id).await;
}

/// A child whose end its parent has lost does not begin again.
async fn child_expires(stage: Stage) -> Finding {
    let (parent, child) = stage.family("plain");
    let calls = &stage.calls;
    calls.start_family(&parent, &child, Policy::Terminate).await;

    stage.until(CUT).await;
    complete_and_expire(&stage, &child).await;
    Finding::Missing(child)
}

/// Nor does one that had several runs.
async fn continued_child_expires(stage: Stage) -> Finding {
    let (parent, child) = stage.family("continued");
    let calls = &stage.calls;
    calls.start_family(&parent, &child, Policy::Terminate).await;

    stage.until(CUT).await;
    calls.continue_as_new(&child).await;
    complete_and_expire(&stage, &child).await;
    Finding::Missing(child)
}

/// Only the failed first run of a retried child is left. That cannot tell the parent the end, so the child counts as gone.
async fn last_run_of_child_expires(stage: Stage) -> Finding {
    let (parent, child) = stage.family("retried");
    let calls = &stage.calls;

    let mut command = start_child(&child, Policy::Terminate);
    if let Some(Attributes::StartChildWorkflowExecutionCommandAttributes(start)) =
        &mut command.attributes
    {
        start.retry_policy = Some(expiring_work::one_retry());
    }
    calls.start(&parent).await;
    calls.work(&parent, vec![command]).await;

    stage.until(CUT).await;
    calls
        .work(&child, vec![commands::fail_without_cause()])
        .await;
    complete_and_expire(&stage, &child).await;
    Finding::Missing(child)
}

/// The child of a parent that has expired is no orphan. The next workflow with the parent's id would adopt it.
async fn parent_expires(stage: Stage) -> Finding {
    let (parent, child) = stage.family("outliving");
    let calls = &stage.calls;

    calls.start_family(&parent, &child, Policy::Abandon).await;
    complete_and_expire(&stage, &parent).await;
    Finding::Nothing
}

/// A child whose parent is lost is an orphan, although the run is gone that would show how recent it is.
async fn first_run_of_orphan_expires(stage: Stage) -> Finding {
    let (parent, child) = stage.family("forgotten");
    let calls = &stage.calls;

    stage.until(CUT).await;
    calls.start_family(&parent, &child, Policy::Terminate).await;
    calls.continue_as_new(&child).await;
    Finding::Orphan(child)
}

/// A workflow whose end its schedule has lost does not begin again.
async fn awaited_action_expires(stage: Stage) -> Finding {
    Finding::Missing(let_action_expire(&stage, "awaited", Overlap::Skip).await)
}

/// A schedule never hears of the end of this workflow, so it misses it even if nothing is lost.
async fn unawaited_action_expires(stage: Stage) -> Finding {
    let_action_expire(&stage, "beside", Overlap::AllowAll).await;
    Finding::Nothing
}

/// Has a schedule start a workflow before the cut, and completes it afterwards. Returns its id.
async fn let_action_expire(stage: &Stage, name: &str, overlap: Overlap) -> String {
    let schedule = Paused::create(stage, name, JUNIORS).await;
    schedule.take(&schedule.first, overlap).await;

    stage.until(CUT).await;
    complete_and_expire(stage, &schedule.first.workflow_id).await;
    schedule.first.workflow_id
}
