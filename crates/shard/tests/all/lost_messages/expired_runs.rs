//! A retention rule deletes a run seconds after its close, and before older runs of its workflow. Repairs and retries must
//! neither do its work again, nor wait for it.

use mainstay_api::log::command::Op;
use mainstay_api::record::entity_message::Body;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::enums::v1::{
    EventType, ParentClosePolicy as Policy, ScheduleOverlapPolicy as Overlap,
};
use mainstay_api::temporal::workflowservice::v1::ResetWorkflowExecutionRequest;
use mainstay_shard::{Loss, Reconciliation};

use super::parent_and_child;
use super::repeated_starts::{
    CHILDS_SHARD, PARENTS_SHARD, recover, schedule_with_distant_workflow,
};
use super::world::{SECOND, World, complete, continue_as_new};

const COMPLETED: &str = "mainstay.retention.Completed";
const CONTINUED: &str = "mainstay.retention.ContinuedAsNew";
/// Only batch jobs have request ids that are UUIDs of version 8.
const BATCH_REQUEST_ID: &str = "00000000-0000-8000-8000-000000000001";

/// A parent and its started child in different shards, in a namespace whose rule with this key is 10 seconds.
fn family_with_rule(key: &str, policy: Policy) -> (World, String, String) {
    let (mut world, parent, child) = parent_and_child(policy);
    world.set_rule(key, "10s");
    world.deliver();
    (world, parent, child)
}

/// Reconciles shards that have lost no entry.
fn recover_whole(world: &mut World) -> Reconciliation {
    let entries = world.logs[&PARENTS_SHARD].len();
    recover(world, PARENTS_SHARD, entries)
}

/// Has a workflow continue as new, complete and report that. Then only its first run is left.
fn continue_and_expire(world: &mut World, workflow_id: &str) {
    world.work(workflow_id, [continue_as_new()]);
    world.work(workflow_id, [complete()]);
    world.deliver();
    world.wait(10 * SECOND);
    assert_eq!(world.run(workflow_id), None);
}

#[test]
fn a_recovery_does_not_start_an_expired_child_again() {
    let (mut world, _, child) = family_with_rule(COMPLETED, Policy::Terminate);
    let before_end = world.logs[&PARENTS_SHARD].len();
    world.work(&child, [complete()]);
    world.deliver();
    world.wait(10 * SECOND);
    assert_eq!(world.run(&child), None);

    let findings = recover(&mut world, PARENTS_SHARD, before_end);

    assert!(findings.started_again.is_empty(), "{findings:?}");
    assert_eq!(findings.missing, [child]);
}

#[test]
fn a_recovery_starts_a_lost_child_again_despite_a_rule() {
    let (mut world, _, child) = family_with_rule(COMPLETED, Policy::Terminate);

    // The first two entries are the namespace and its rule.
    let findings = recover(&mut world, CHILDS_SHARD, 2);

    assert_eq!(findings.started_again, [child]);
}

#[test]
fn a_recovery_does_not_repeat_the_expired_actions_of_a_schedule() {
    let mut world = World::new();
    world.set_rule(COMPLETED, "10s");
    world.create_schedule(Overlap::AllowAll);

    // About half of them are in the other shard. None reports its end, since no later action waits for it.
    for _ in 0..10 {
        world.trigger();
        world.deliver();
    }
    for action in world.schedule().recent {
        world.work(&action.workflow_id, [complete()]);
    }
    world.wait(10 * SECOND);

    assert_eq!(recover_whole(&mut world), Reconciliation::default());
}

#[test]
fn the_child_of_an_expired_parent_is_no_orphan() {
    let (mut world, parent, _) = family_with_rule(COMPLETED, Policy::Abandon);
    world.work(&parent, [complete()]);
    world.wait(10 * SECOND);
    assert_eq!(world.run(&parent), None);

    assert_eq!(recover_whole(&mut world), Reconciliation::default());
}

#[test]
fn a_forgotten_child_is_an_orphan_although_its_first_run_has_expired() {
    let (mut world, _, child) = family_with_rule(CONTINUED, Policy::Terminate);
    world.work(&child, [continue_as_new()]);
    world.wait(10 * SECOND);

    // The first two entries are the namespace and the parent's start.
    let findings = recover(&mut world, PARENTS_SHARD, 2);

    assert_eq!(findings.orphans, [child]);
}

#[test]
fn a_parent_goes_on_without_a_child_of_which_only_an_earlier_run_is_left() {
    let (mut world, parent, child) = family_with_rule(COMPLETED, Policy::Terminate);
    world.work(&child, [continue_as_new()]);
    world.work(&child, [complete()]);
    world.deliver_but_lose(|body| matches!(body, Body::ChildClosed(_)));
    world.wait(10 * SECOND);

    let lost = world.expect(Loss::MissingChild, [&parent, &child]);
    world.repair(&lost);

    assert_eq!(
        world.count(&parent, EventType::ChildWorkflowExecutionTerminated),
        1
    );
}

/// The repeated start finds the first run, which cannot tell the parent how the chain has ended.
#[test]
fn a_child_whose_start_is_repeated_is_missing_if_its_last_run_has_expired() {
    let (mut world, _, child) = parent_and_child(Policy::Terminate);
    world.set_rule(COMPLETED, "10s");
    let before_answer = world.logs[&PARENTS_SHARD].len();
    world.deliver();
    continue_and_expire(&mut world, &child);

    let findings = recover(&mut world, PARENTS_SHARD, before_answer);

    assert_eq!(findings.missing, [child]);
}

#[test]
fn an_action_whose_start_is_repeated_is_missing_if_its_last_run_has_expired() {
    let (mut world, workflows_shard) = schedule_with_distant_workflow();
    let schedules_shard = if workflows_shard == 1 { 2 } else { 1 };
    let workflow_id = world.schedule().running[0].workflow_id.clone();
    world.set_rule(COMPLETED, "10s");
    continue_and_expire(&mut world, &workflow_id);

    // The first three entries are the namespace, the schedule and its trigger.
    let findings = recover(&mut world, schedules_shard, 3);

    assert_eq!(findings.missing, [workflow_id]);
}

#[test]
fn a_batch_job_does_not_repeat_a_reset_whose_run_has_expired() {
    let mut world = World::new();
    world.set_rule(COMPLETED, "10s");
    world.start("target");
    world.work("target", []);
    let reset = Op::Reset(ResetWorkflowExecutionRequest {
        workflow_execution: Some(WorkflowExecution {
            workflow_id: "target".into(),
            run_id: world.run_id("target"),
        }),
        workflow_task_finish_event_id: 4,
        request_id: BATCH_REQUEST_ID.into(),
        ..Default::default()
    });

    world.try_at("target", reset.clone()).expect("is accepted");
    world.work("target", [complete()]);
    world.wait(10 * SECOND);
    assert_eq!(world.run("target"), None);

    world.try_at("target", reset).expect("is accepted");
    assert_eq!(world.run("target"), None);
}
