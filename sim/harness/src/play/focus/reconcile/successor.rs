//! The cluster that is made of the survivors: everything in it completes, and no child begins twice.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use mainstay_api::record::ScheduleRecord;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_runtime::AsyncRuntime;
use mainstay_shard::{Reconciliation, Shard};
use mainstay_sim_runtime::{SimRuntime, trace};

use super::families::{self, Meddling};
use super::past::is_splitting;
use super::stranger;
use crate::client::Client;
use crate::ledger::Ledger;
use crate::oracle::reconciled::workflows::{RunRows, Workflows};
use crate::oracle::slots;
use crate::play::PATIENCE;
use crate::scenario::backup::{self, Copy, Source};
use crate::shape::Shape;
use crate::violation::{Invariant, ensure};
use crate::world::World;

const LOOK_EVERY: Duration = Duration::from_secs(4);
/// By then each parent has asked again for the children that it still wants, also one whose task had to time out.
const ORPHANS_END_AFTER: Duration = Duration::from_secs(30);

pub(super) async fn complete(
    shape: &Shape,
    old: &World,
    copy: &Copy,
    reported: &Reconciliation,
    meddling: &Meddling,
) {
    // How early timers fire is not the matter here, and the clocks change with the machines.
    let ledger = Arc::new(Ledger::default());
    ledger.promises().tolerance = PATIENCE;
    let world = backup::restore(old, shape, &Source::Copy(copy), &ledger).await;

    if let Some(orphan_id) = reported.orphans.first() {
        let client = Client::new(&world.addresses(), 0, stranger::ID);
        let asking = stranger::check_cannot_adopt(client, orphan_id.clone());
        world
            .clients
            .spawn(asking)
            .await
            .expect("the stranger lives");
    }

    let began = trace::now();
    SimRuntime::sleep(LOOK_EVERY).await;
    while let Some(unfinished) = unfinished_work(&world).await {
        let waited = trace::now() - began;
        must(waited < PATIENCE, || {
            format!("{unfinished} does not complete")
        });

        if (ORPHANS_END_AFTER..ORPHANS_END_AFTER + 2 * LOOK_EVERY).contains(&waited) {
            end_orphans(&world, reported).await;
        }
        SimRuntime::sleep(LOOK_EVERY).await;
    }

    slots::check(&ledger, &world.nodes[0], world.shards);
    read_rows(&world, |workflows| check_children(workflows, meddling));
}

fn must(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::ShardsAreReconciled, detail);
}

pub(super) fn read_rows<T>(world: &World, read: impl FnOnce(&Workflows<'_>) -> T) -> T {
    let disk = &world.nodes[0].disk;
    let table = slots::table(disk, world.shards);
    let shards = Vec::from_iter((0..=table.shards()).map(|group| Shard::new(group, disk.state())));
    read(&Workflows::read(shards.iter().collect(), &table))
}

/// Names something that has not completed yet.
async fn unfinished_work(world: &World) -> Option<String> {
    if is_splitting(&world.nodes[0]) {
        return Some("a split".into());
    }

    let client = Client::new(&world.addresses(), 0, "reader");
    let listing = async move { client.list("ExecutionStatus = 'Running'").await };
    let open = world
        .clients
        .spawn(listing)
        .await
        .expect("the reader lives");
    if let Some(run) = open.expect("the filter is valid").first() {
        return Some(format!("{:?}", run.execution));
    }

    read_rows(world, |workflows| {
        let run = workflows.runs.values().find(|run| run.is_open());
        let schedule = workflows.schedules.iter().find(|it| has_work_left(it));
        let message = workflows.messages.values().next();

        run.map(|run| run.workflow_id.clone())
            .or(schedule.map(|schedule| format!("{schedule:?}")))
            .or(message.map(|message| format!("{message:?}")))
    })
}

fn has_work_left(schedule: &ScheduleRecord) -> bool {
    let has_actions_left = schedule
        .state
        .as_ref()
        .is_some_and(|state| state.remaining_actions > 0);
    let waits = !schedule.running.is_empty() || !schedule.starting.is_empty();
    schedule.close_ns == 0 && (has_actions_left || waits)
}

/// An operator ends those of the reported orphans for which no parent has asked again, as the command says.
async fn end_orphans(world: &World, reported: &Reconciliation) {
    let unclaimed = read_rows(world, |workflows| {
        let is_unclaimed = |run: &&RunRows| {
            run.is_open() && run.details.is_orphan && reported.orphans.contains(&run.workflow_id)
        };
        let runs = workflows.runs.values().filter(is_unclaimed);
        Vec::from_iter(runs.map(|run| run.workflow_id.clone()))
    });

    let operator = Client::new(&world.addresses(), 0, "operator");
    let ending = async move {
        for workflow_id in unclaimed {
            families::terminate(&operator, &workflow_id).await;
        }
    };
    world
        .clients
        .spawn(ending)
        .await
        .expect("the operator lives");
}

/// Each child has begun once, and has not stood in the way of its own parent's start.
///
/// The id of a child belongs to one step of one run. Only a reset, or a client, can make two starts use it.
fn check_children(workflows: &Workflows<'_>, meddling: &Meddling) {
    let reset_runs = workflows.runs.values().filter(|run| run.is_reset());
    let reset: BTreeSet<&String> = reset_runs.map(|run| &run.workflow_id).collect();
    let may_share_id = |parent_id: &String, child_id: &String| {
        reset.contains(parent_id) || meddling.reused.contains(child_id)
    };

    let mut begun = BTreeSet::new();
    for run in workflows.runs.values() {
        let is_first = run.details.first_execution_run_id == run.record.run_id;
        if run.record.is_child && is_first && !begun.insert(&run.workflow_id) {
            must(
                may_share_id(&run.details.parent_workflow_id, &run.workflow_id),
                || format!("{} has begun twice", run.workflow_id),
            );
        }
    }

    let parents = workflows
        .runs
        .values()
        .filter(|run| !run.record.is_child && run.workflow_id != stranger::ID);
    for parent in parents {
        for event in (1..parent.record.next_event_id).filter_map(|id| workflows.event(parent, id)) {
            match event.attributes {
                Some(Event::StartChildWorkflowExecutionFailedEventAttributes(failed)) => {
                    must(
                        may_share_id(&parent.workflow_id, &failed.workflow_id),
                        || {
                            format!(
                                "{} could not start {}",
                                parent.workflow_id, failed.workflow_id
                            )
                        },
                    );
                }
                Some(Event::ChildWorkflowExecutionStartedEventAttributes(started)) => {
                    check_adopted(
                        workflows,
                        &started.workflow_execution.unwrap_or_default().run_id,
                    );
                }
                _ => {}
            }
        }
    }
}

/// A child that a parent has recorded is no orphan any more. The next start with its id would get it again otherwise.
fn check_adopted(workflows: &Workflows<'_>, first_run_id: &str) {
    for run in workflows.chain(first_run_id) {
        let is_current = workflows.current.get(&run.workflow_id) == Some(&run.record.run_id);
        must(!is_current || !run.details.is_orphan, || {
            format!("{} has a parent, and is still an orphan", run.workflow_id)
        });
    }
}
