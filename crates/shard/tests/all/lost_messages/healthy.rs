//! Rows that look like a lost message, and are none.

use std::collections::BTreeMap;

use mainstay_api::temporal::enums::v1::{
    ParentClosePolicy as Policy, ScheduleOverlapPolicy as Overlap,
    WorkflowExecutionStatus as Status,
};

use super::world::{
    HOUR, RETENTION, ResetPoint, SECOND, World, cancel, complete, continue_as_new, id_in, replica,
    signal, start_child,
};
use super::{awaited_workflow, parent_and_child, schedule_with_workflow, sender_and_receiver};

/// A receiver with a workflow task for the signal that it has got.
fn signalled() -> (World, String, String) {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(&sender, [signal(&receiver, "a")]);
    world.deliver();
    (world, sender, receiver)
}

#[test]
fn a_signal_may_wait_in_the_buffer_of_its_receiver() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.wake(&receiver);
    world.poll(&receiver);
    world.work(&sender, [signal(&receiver, "a")]);
    world.deliver();

    assert_eq!(world.run(&receiver).expect("exists").buffered_count, 1);
    world.assert_sound();
}

#[test]
fn the_run_that_took_a_signal_may_have_expired() {
    let (mut world, _, receiver) = signalled();
    world.work(&receiver, [continue_as_new()]);
    world.assert_sound();

    world.wait(RETENTION);
    world.assert_sound();
}

#[test]
fn a_short_rule_may_have_deleted_the_run_that_took_a_signal() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.set_rule("mainstay.retention.Completed", "10s");

    // The sender's clock is ahead, so the receiver's next run seems to have been open when the signal was sent.
    world.step_clock(200 * SECOND);
    world.work(&sender, [signal(&receiver, "a")]);
    world.step_clock(-200 * SECOND);
    world.deliver();

    world.work(&receiver, [complete()]);
    world.wait(20 * SECOND);
    assert_eq!(world.run(&receiver), None);

    world.start(&receiver);
    world.assert_sound();
}

#[test]
fn the_run_that_took_a_signal_may_have_been_deleted_between_two_others() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(&sender, [signal(&receiver, "a")]);
    world.wake(&receiver);
    world.work(&receiver, [continue_as_new()]);
    world.deliver();

    let taker = world.run_id(&receiver);
    world.work(&receiver, [continue_as_new()]);
    world.delete(&receiver, &taker);
    world.assert_sound();
}

#[test]
fn a_receiver_may_have_been_deleted_and_started_again() {
    let (mut world, _, receiver) = signalled();
    world.delete(&receiver, "");
    world.assert_sound();

    world.start(&receiver);
    world.assert_sound();
}

#[test]
fn a_receiver_may_have_been_reset_or_imported_to_before_a_signal() {
    let (mut world, _, receiver) = signalled();
    let base = world.run_id(&receiver);
    let before_signal = world.history(&receiver)[..4].to_vec();
    world.reset(&receiver, ResetPoint::FirstTask);
    world.assert_sound();

    world.import(&receiver, &before_signal);
    world.delete(&receiver, &base);
    world.assert_sound();
}

#[test]
fn a_sender_may_have_been_reset_or_imported_with_its_signals() {
    let (mut world, sender, _) = signalled();
    world.work(&sender, []);
    world.reset(&sender, ResetPoint::LastTask);
    world.assert_sound();

    world.import(&sender, &world.history(&sender));
    world.assert_sound();
}

#[test]
fn a_cancel_request_may_find_its_receiver_closed_or_cancelled_before() {
    let (mut world, sender, receiver) = sender_and_receiver();
    for _ in 0..2 {
        world.work(&sender, [cancel(&receiver)]);
        world.deliver();
        world.wait(HOUR);
    }
    world.work(&receiver, [continue_as_new()]);
    world.assert_sound();

    world.wait(HOUR);
    world.work(&sender, [cancel(&receiver)]);
    world.work(&receiver, [complete()]);
    world.deliver();
    world.assert_sound();
}

#[test]
fn a_child_may_outlive_the_policy_of_its_parent() {
    for policy in [Policy::RequestCancel, Policy::Terminate] {
        let (mut world, parent, child) = parent_and_child(policy);
        world.deliver();
        world.work(&child, []);
        world.work(&parent, [complete()]);
        world.deliver();

        if policy == Policy::RequestCancel {
            world.work(&child, [continue_as_new()]);
        } else {
            world.reset(&child, ResetPoint::FirstTask);
        }
        assert_eq!(world.status(&child), Status::Running);
        world.assert_sound();
    }
}

#[test]
fn a_child_outlives_a_parent_that_is_reset_or_imported_to_before_its_start() {
    for is_import in [false, true] {
        let (mut world, parent, child) = parent_and_child(Policy::Terminate);
        world.deliver();

        if is_import {
            world.import(&parent, &world.history(&parent)[..2]);
        } else {
            world.reset(&parent, ResetPoint::FirstTask);
        }
        world.deliver();
        assert_eq!(world.status(&child), Status::Running);
        world.assert_sound();
    }
}

#[test]
fn the_child_of_an_imported_parent_may_really_be_terminated() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver();
    world.import(&parent, &world.history(&parent));
    world.deliver();

    world.delete(&child, "");
    world.deliver();
    world.assert_sound();
}

#[test]
fn the_workflow_of_a_schedule_may_ignore_its_cancel_request() {
    let (mut world, workflow) = schedule_with_workflow(Overlap::CancelOther);
    world.trigger();
    world.deliver();
    world.work(&workflow, [continue_as_new()]);

    assert_eq!(awaited_workflow(&world), workflow);
    world.assert_sound();
}

/// Messages of most kinds, in both directions between the shards.
fn busy_world() -> World {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    let second_child = id_in(2, "second");
    world.deliver();
    world.work(
        &parent,
        [
            signal(&child, "a"),
            signal(&child, "a"),
            start_child(&second_child, Policy::Terminate),
        ],
    );
    world.deliver();
    world.work(&parent, [cancel(&child)]);
    world.deliver();
    world.work(&child, [signal(&parent, "b"), complete()]);
    world.deliver();
    world.work(&parent, [complete()]);
    world.deliver();

    world.create_schedule(Overlap::TerminateOther);
    for _ in 0..4 {
        world.trigger();
        world.deliver();
    }
    world
}

#[test]
fn replicas_of_a_cluster_may_be_at_any_positions() {
    let world = busy_world();
    let mut undecided_pairs = 0;

    for first in 1..=world.logs[&1].len() {
        let mut shards = BTreeMap::from([(1, replica(1, &world.logs[&1][..first]))]);
        for second in 1..=world.logs[&2].len() {
            shards.insert(2, replica(2, &world.logs[&2][..second]));

            let (found, undecided) = world.search(&shards, false);
            assert_eq!(found, [], "at the entries {first} and {second}");
            undecided_pairs += u64::from(undecided.lagging > 0);
        }
    }
    assert!(
        undecided_pairs > 0,
        "no replica has lagged behind a message"
    );
}

#[test]
fn a_node_may_lack_a_shard() {
    let mut world = busy_world();
    world.shards.remove(&2);

    let (found, undecided) = world.search(&world.shards, false);
    assert_eq!(found, []);
    assert!(undecided.elsewhere > 0);
}
