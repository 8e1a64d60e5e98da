//! The new cluster. Parents ask for their orphans again, and all children complete. Then each parent must have got the
//! child that it meant, and must have heard how that has really ended.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use mainstay_api::record::ScheduleRecord;
use mainstay_api::temporal::enums::v1::{EventType, ParentClosePolicy as Policy};
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_node::SurvivingReplicas;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::Reconciliation;
use mainstay_sim_runtime::{SimRuntime, draw, trace};

use super::calls::{Calls, start_child};
use crate::client::NAMESPACE;
use crate::client::namespace::Namespace;
use crate::ledger::Ledger;
use crate::oracle::reconciled::table_of;
use crate::oracle::reconciled::workflows::{RunRows, Workflows};
use crate::play::focus::driving::{on_clients, within};
use crate::play::focus::reconcile::successor::read_rows;
use crate::scenario::backup::{self, Source};
use crate::scenario::lost_majority;
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::World;

/// By then the messages of the recovery have arrived.
pub(super) const DELIVERY_TIME: Duration = Duration::from_secs(2);
/// A task that was under way at the loss must time out first.
pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(60);

/// A child that an open run waits for.
#[derive(Debug)]
struct Awaited {
    parent_run_id: String,
    initiated_event_id: i64,
    /// None if it has not begun yet.
    first_run_id: Option<String>,
}

/// A child that its parent has forgotten.
struct Orphan {
    workflow_id: String,
    first_run_id: String,
    parent_id: String,
    is_parent_open: bool,
}

pub(super) async fn play(
    shape: &Shape,
    old: &World,
    remains: &SurvivingReplicas,
    reported: &Reconciliation,
) {
    trace::event(format!("a new cluster begins after {reported:?}"));
    let table = table_of(remains, shape.shards);
    let shards = remains.groups.iter().map(|group| &group.shard).collect();
    let recovered = Workflows::read(shards, &table);
    let mut awaited = awaited_children(&recovered);
    let awaited_actions = awaited_actions(&recovered);

    let copy = lost_majority::copy_of(remains);
    let world = backup::restore(
        old,
        shape,
        &Source::Copy(&copy),
        &Arc::new(Ledger::default()),
    )
    .await;
    world.kill_workers();
    let calls = Calls(Namespace::new(NAMESPACE, world.addresses()));
    SimRuntime::sleep(DELIVERY_TIME).await;

    let orphans = read_rows(&world, |workflows| orphans(workflows, reported));
    let asking = orphans
        .into_iter()
        .map(|orphan| ask_again(calls.clone(), orphan));
    let asking = async { awaited.extend(on_clients(&world, join_all(asking)).await) };
    within(
        STEP_TIMEOUT,
        Invariant::ShardsAreReconciled,
        "a parent gets no task",
        asking,
    )
    .await;

    complete_children(&world, calls).await;

    read_rows(&world, |workflows| {
        for child in &awaited {
            check_child(workflows, child);
        }
        for schedule in &workflows.schedules {
            check_schedule(workflows, schedule, &awaited_actions);
        }
    });
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::ShardsAreReconciled, detail);
}

fn awaited_children(workflows: &Workflows<'_>) -> Vec<Awaited> {
    let mut awaited = Vec::new();
    for parent in workflows.runs.values().filter(|run| run.is_open()) {
        for child in &parent.children {
            // The parent may have lost the answer to a start that was executed.
            let is_begun_by_event = |run: &&RunRows| {
                run.details.parent_run_id == parent.record.run_id
                    && run.details.parent_initiated_event_id == child.initiated_event_id
            };
            let begun = workflows.runs.values().find(is_begun_by_event);
            let begun = begun.map(|run| &run.details.first_execution_run_id);
            let recorded = Some(&child.run_id).filter(|run_id| !run_id.is_empty());

            awaited.push(Awaited {
                parent_run_id: parent.record.run_id.clone(),
                initiated_event_id: child.initiated_event_id,
                first_run_id: recorded.or(begun).cloned(),
            });
        }
    }
    awaited
}

fn orphans(workflows: &Workflows<'_>, reported: &Reconciliation) -> Vec<Orphan> {
    let current_run =
        |workflow_id: &String| workflows.runs.get(workflows.current.get(workflow_id)?);
    let describe = |child: &RunRows| {
        let parent_id = child.details.parent_workflow_id.clone();
        let is_parent_open = current_run(&parent_id).is_some_and(RunRows::is_open);
        Orphan {
            workflow_id: child.workflow_id.clone(),
            first_run_id: child.details.first_execution_run_id.clone(),
            parent_id,
            is_parent_open,
        }
    };
    reported
        .orphans
        .iter()
        .filter_map(current_run)
        .map(describe)
        .collect()
}

/// The parent repeats its work. That may be in another run than the first time, since a client repeats its start.
async fn ask_again(calls: Calls, orphan: Orphan) -> Awaited {
    let parent_id = &orphan.parent_id;
    if !orphan.is_parent_open {
        calls.start(parent_id).await;
    }

    // Its history may take another course, so that another event asks.
    if draw(0..2) == 0 {
        calls.work(parent_id, Vec::new()).await;
    }
    calls
        .work(
            parent_id,
            vec![start_child(&orphan.workflow_id, Policy::Terminate)],
        )
        .await;

    let parent = calls.run_of(parent_id).await;
    let asking_event = EventType::StartChildWorkflowExecutionInitiated;
    Awaited {
        initiated_event_id: calls.last_event(&parent, asking_event).await,
        parent_run_id: parent.run_id,
        first_run_id: Some(orphan.first_run_id),
    }
}

async fn complete_children(world: &World, calls: Calls) {
    let open_children = read_rows(world, |workflows| {
        let runs = workflows.runs.values();
        let open = runs.filter(|run| run.is_open() && run.record.is_child);
        Vec::from_iter(open.map(|run| run.workflow_id.clone()))
    });

    let completing = on_clients(world, async move {
        join_all(
            open_children
                .iter()
                .map(|child_id| calls.complete(child_id)),
        )
        .await;
    });
    within(
        STEP_TIMEOUT,
        Invariant::ShardsAreReconciled,
        "a child gets no task",
        completing,
    )
    .await;
    SimRuntime::sleep(DELIVERY_TIME).await;
}

fn check_child(workflows: &Workflows<'_>, awaited: &Awaited) {
    let parent = &workflows.runs[&awaited.parent_run_id];
    let (mut started, mut ended) = (None, None);

    for event_id in awaited.initiated_event_id..parent.record.next_event_id {
        let is_its = |initiated_event_id| initiated_event_id == awaited.initiated_event_id;
        match workflows
            .event(parent, event_id)
            .and_then(|event| event.attributes)
        {
            Some(Event::ChildWorkflowExecutionStartedEventAttributes(it))
                if is_its(it.initiated_event_id) =>
            {
                started = it.workflow_execution;
            }
            Some(Event::ChildWorkflowExecutionCompletedEventAttributes(it))
                if is_its(it.initiated_event_id) =>
            {
                ended = it.workflow_execution;
            }
            Some(Event::ChildWorkflowExecutionTerminatedEventAttributes(it))
                if is_its(it.initiated_event_id) =>
            {
                ended = it.workflow_execution;
            }
            _ => {}
        }
    }

    let parent_id = &parent.workflow_id;
    let first_run_id = started.unwrap_or_default().run_id;
    must(
        awaited
            .first_run_id
            .as_ref()
            .is_none_or(|meant| *meant == first_run_id),
        || format!("{parent_id} has got the run {first_run_id:?} for {awaited:?}"),
    );

    let chain = workflows.chain(&first_run_id);
    let last_run = chain.iter().max_by_key(|run| run.open_until_ns());
    let last_run_id = last_run.map(|run| &run.record.run_id);
    let is_told_truly = ended
        .as_ref()
        .is_some_and(|ended| Some(&ended.run_id) == last_run_id);
    must(is_told_truly, || {
        format!(
            "{parent_id} has heard the end of {ended:?}, and {last_run_id:?} has ended {awaited:?}"
        )
    });
}

/// The schedules' run ids, each with the number of an action whose end it waits for or will wait for.
fn awaited_actions(workflows: &Workflows<'_>) -> BTreeSet<(String, i64)> {
    let mut awaited = BTreeSet::new();
    for schedule in &workflows.schedules {
        let running = schedule.running.iter().map(|action| action.number);
        let starting = schedule.starting.iter().filter(|action| action.tracked);
        let numbers = running.chain(starting.map(|action| action.number));
        awaited.extend(numbers.map(|number| (schedule.run_id.clone(), number)));
    }
    awaited
}

/// A schedule waits for a workflow exactly as long as that runs, and knows it by the id with which it can stop it.
fn check_schedule(
    workflows: &Workflows<'_>,
    schedule: &ScheduleRecord,
    awaited_before: &BTreeSet<(String, i64)>,
) {
    let schedule_id = &schedule.schedule_id;

    for action in &schedule.recent {
        let is_running = workflows
            .chain(&action.run_id)
            .iter()
            .any(|run| run.is_open());
        let is_awaited = schedule.running.iter().any(|it| it.number == action.number);
        let was_awaited = awaited_before.contains(&(schedule.run_id.clone(), action.number));

        must(is_running || !is_awaited, || {
            format!("{schedule_id} waits for {action:?}, which does not run")
        });
        must(is_awaited || !(was_awaited && is_running), || {
            format!("{schedule_id} would start its next action beside {action:?}")
        });
    }

    let waits_for_nothing = !schedule.buffered.is_empty() && schedule.running.is_empty();
    must(schedule.starting.is_empty() && !waits_for_nothing, || {
        format!("{schedule_id} does not go on: {schedule:?}")
    });
}
