//! Starts that are sent again after a quorum loss. Their outcomes change with a feature level, and
//! below it they must stay those of the last release, or replicas would differ during an upgrade.
//!
//! The simulator's scenario `lost-relatives` shows why the new outcomes are right.

use std::sync::Arc;

use mainstay_api::log::command::Op;
use mainstay_api::record::{entity_message::Body, message_outcome::Outcome};
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, ScheduleOverlapPolicy as Overlap,
};
use mainstay_api::temporal::workflowservice::v1::ResetWorkflowExecutionRequest;
use mainstay_base::features::REPEATED_STARTS;
use mainstay_shard::{Placement, Reconciliation, RecoveredShard, Shard, reconcile};
use mainstay_storage::MemoryState;

use super::parent_and_child;
use super::world::{ResetPoint, SECOND, World, complete, continue_as_new, replica, start_child};

const LEVELS: [u32; 2] = [REPEATED_STARTS - 1, REPEATED_STARTS];
pub(super) const PARENTS_SHARD: u32 = 1;
pub(super) const CHILDS_SHARD: u32 = 2;

/// Has a shard lose all but its first entries. Returns all groups, of which the metadata group is empty.
pub(super) fn survivors(world: &mut World, group: u32, kept: usize) -> Vec<RecoveredShard> {
    let log = world.logs.get_mut(&group).expect("the shard has a log");
    log.truncate(kept);
    let shortened = replica(group, log);
    world.shards.insert(group, shortened);

    let metadata = RecoveredShard::empty(0, Arc::new(MemoryState::default())).expect("writes");
    let mut groups = vec![metadata];
    for (group, shard) in &world.shards {
        groups.push(RecoveredShard {
            shard: Shard::new(*group, shard.range().0),
            applied: world.logs[group].len() as u64,
            end_ns: shard.now().expect("reads"),
        });
    }
    groups
}

/// Has a shard lose all but its first entries, and reconciles the shards.
pub(super) fn recover(world: &mut World, group: u32, kept: usize) -> Reconciliation {
    let mut groups = survivors(world, group, kept);
    let placement = Placement::of(2, &Default::default());
    reconcile(&mut groups, &placement).expect("reads")
}

/// Executes the start that the parent has in its outbox again, and returns the answered run id.
fn repeat_start(world: &mut World, level: u32) -> String {
    world.level = level;
    let start = world.next_message().expect("the answer is lost");

    match world.execute(&start).outcome {
        Some(Outcome::ChildStarted(started)) => started.run_id,
        other => panic!("the start is answered with {other:?}"),
    }
}

#[test]
fn a_child_that_was_reset_is_known_by_its_first_run() {
    for level in LEVELS {
        let (mut world, _, child) = parent_and_child(Policy::Terminate);
        let before_answer = world.logs[&PARENTS_SHARD].len();
        world.deliver();
        let first_run = world.run_id(&child);
        world.work(&child, []);
        world.reset(&child, ResetPoint::FirstTask);

        recover(&mut world, PARENTS_SHARD, before_answer);

        let is_first_run = repeat_start(&mut world, level) == first_run;
        assert_eq!(is_first_run, level >= REPEATED_STARTS);
    }
}

#[test]
fn a_run_that_a_reset_has_terminated_does_not_end_its_chain() {
    for level in LEVELS {
        let (mut world, _, child) = parent_and_child(Policy::Terminate);
        let before_answer = world.logs[&PARENTS_SHARD].len();
        world.deliver();
        let reset_of_first_run = ResetWorkflowExecutionRequest {
            workflow_execution: Some(WorkflowExecution {
                workflow_id: child.clone(),
                run_id: world.run_id(&child),
            }),
            workflow_task_finish_event_id: 4,
            request_id: "reset".into(),
            ..Default::default()
        };
        world.work(&child, [continue_as_new()]);
        world
            .try_at(&child, Op::Reset(reset_of_first_run))
            .expect("is accepted");
        world.work(&child, [continue_as_new()]);

        recover(&mut world, PARENTS_SHARD, before_answer);
        repeat_start(&mut world, level);

        let mut reports_end = false;
        let scanned = world.shards[&CHILDS_SHARD].messages(&mut |message| {
            reports_end |= matches!(message.body, Some(Body::ChildClosed(_)));
            true
        });
        scanned.expect("scans");
        assert_eq!(reports_end, level < REPEATED_STARTS);
    }
}

#[test]
fn the_first_start_of_an_id_does_not_adopt_the_second_child() {
    for level in LEVELS {
        let (mut world, parent, child) = parent_and_child(Policy::Terminate);
        let before_answer = world.logs[&PARENTS_SHARD].len();
        world.deliver();
        let first_child = world.run_id(&child);
        world.work(&child, [complete()]);
        world.deliver();
        world.work(&parent, [start_child(&child, Policy::Terminate)]);
        world.deliver();

        recover(&mut world, PARENTS_SHARD, before_answer);

        let is_first_child = repeat_start(&mut world, level) == first_child;
        assert_eq!(is_first_child, level >= REPEATED_STARTS);
    }
}

/// A schedule whose workflow runs in the other shard, and the number of that shard. The workflow's
/// id is made of the time of the trigger.
pub(super) fn schedule_with_distant_workflow() -> (World, u32) {
    let trigger_after = |seconds: i64| {
        let mut world = World::new();
        world.create_schedule(Overlap::Skip);
        let other_shard = *world.logs.iter().min_by_key(|(_, log)| log.len())?.0;

        world.step_clock(seconds * SECOND);
        world.trigger();
        world.deliver();

        let has_workflow = world.logs[&other_shard].len() > 1;
        has_workflow.then_some((world, other_shard))
    };
    (0..100)
        .find_map(trigger_after)
        .expect("each shard has half of all ids")
}

#[test]
fn a_schedule_gives_up_a_lost_workflow_that_cannot_begin_again() {
    for level in LEVELS {
        let (mut world, workflows_shard) = schedule_with_distant_workflow();

        // The first entry is the namespace.
        recover(&mut world, workflows_shard, 1);
        world.level = level;

        // A start that is refused is answered with "done".
        world.deliver_but_lose(|body| matches!(body, Body::StartScheduled(_)));
        assert_eq!(
            world.schedule().running.is_empty(),
            level >= REPEATED_STARTS
        );
    }
}
