//! Each kind of message is lost as release 0.2.0 could lose it: its sender gets "done", and its
//! receiver never executes it. The search names the loss, and its remedy lets the workflows end.

mod expired_operations;
mod expired_runs;
mod healthy;
mod late_starts;
mod repeated_starts;
mod world;

use mainstay_api::log::{RepairRelation, command::Op, repair_relation::Kind};
use mainstay_api::record::entity_message::Body;
use mainstay_api::temporal::enums::v1::{
    EventType, ParentClosePolicy as Policy, ScheduleOverlapPolicy as Overlap,
    WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_base::features;
use mainstay_engine::Error;
use mainstay_shard::Loss;

use self::world::{
    HOUR, RETENTION, ResetPoint, SECOND, World, cancel, complete, continue_as_new, id_in, payloads,
    signal, signal_run, start_child,
};

/// The first bytes of keys within a shard.
const MESSAGE_OUTCOMES: u8 = 9;
const LOW_WATER_MARKS: u8 = 10;

/// A parent that has asked for a child in the other shard. The start is still in its outbox.
fn parent_and_child(policy: Policy) -> (World, String, String) {
    let parent = id_in(1, "parent");
    let child = id_in(2, "child");

    let mut world = World::new();
    world.start(&parent);
    world.work(&parent, [start_child(&child, policy)]);
    (world, parent, child)
}

/// Two workflows in different shards. The sender has a workflow task.
fn sender_and_receiver() -> (World, String, String) {
    let sender = id_in(1, "sender");
    let receiver = id_in(2, "receiver");

    let mut world = World::new();
    world.start(&receiver);
    world.work(&receiver, []);
    world.start(&sender);
    (world, sender, receiver)
}

/// A schedule, and the id of the workflow that it waits for.
fn schedule_with_workflow(overlap: Overlap) -> (World, String) {
    let mut world = World::new();
    world.create_schedule(overlap);
    world.trigger();
    world.deliver();

    let workflow_id = awaited_workflow(&world);
    (world, workflow_id)
}

fn awaited_workflow(world: &World) -> String {
    world.schedule().running[0].workflow_id.clone()
}

/// Completes the child and then its parent, which must hear of start and result exactly once.
fn finish(world: &mut World, parent: &str, child: &str) {
    if world.status(child) == Status::Running {
        world.work(child, [complete()]);
        world.deliver();
    }
    world.work(parent, [complete()]);
    world.deliver();

    assert_eq!(world.status(parent), Status::Completed);
    assert_eq!(
        world.count(parent, EventType::ChildWorkflowExecutionStarted),
        1
    );
    let results: Vec<_> = world
        .history(parent)
        .into_iter()
        .filter_map(|event| match event.attributes? {
            Attributes::ChildWorkflowExecutionCompletedEventAttributes(a) => Some(a.result),
            _ => None,
        })
        .collect();
    assert_eq!(results, [payloads("result")]);
    world.assert_sound();
}

fn received_inputs(world: &World, receiver: &str) -> Vec<String> {
    let inputs = world
        .history(receiver)
        .into_iter()
        .filter_map(|event| match event.attributes? {
            Attributes::WorkflowExecutionSignaledEventAttributes(a) => a.input,
            _ => None,
        });
    inputs
        .map(|input| String::from_utf8_lossy(&input.payloads[0].data).into_owned())
        .collect()
}

fn is_signal(body: &Body) -> bool {
    matches!(body, Body::SignalExternal(_))
}

#[test]
fn a_lost_start_is_sent_again() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver_but_lose(|body| matches!(body, Body::StartChild(_)));
    assert_eq!(world.run(&child), None);

    let lost = world.expect(Loss::ChildStart, [&parent, &child]);
    world.repair(&lost);
    finish(&mut world, &parent, &child);
}

#[test]
fn a_start_that_has_lost_only_its_answer_does_not_start_a_second_child() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.execute(&world.next_message().expect("the start waits"));
    let run_id = world.run_id(&child);
    world.deliver_but_lose(|body| matches!(body, Body::StartChild(_)));

    let lost = world.expect(Loss::ChildStart, [&parent, &child]);
    world.repair(&lost);
    assert_eq!(world.run_id(&child), run_id);
    finish(&mut world, &parent, &child);
}

#[test]
fn a_start_that_is_sent_again_is_withdrawn_if_its_parent_closes() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver_but_lose(|body| matches!(body, Body::StartChild(_)));
    let remedy = world
        .expect(Loss::ChildStart, [&parent, &child])
        .remedy
        .expect("has a remedy");

    world.level = features::OPERATION_REPAIR_RELATION;
    world
        .try_at(&parent, Op::RepairRelation(remedy.repair))
        .expect("repairs");
    world.wake(&parent);
    world.work(&parent, [complete()]);
    world.deliver();

    assert_eq!(world.run(&child), None);
    world.assert_sound();
}

#[test]
fn a_child_whose_release_was_lost_begins() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver_but_lose(|body| matches!(body, Body::ReleaseChild(_)));

    let lost = world.expect(Loss::ChildRelease, [&parent, &child]);
    world.repair(&lost);
    finish(&mut world, &parent, &child);
}

#[test]
fn an_abandoned_child_begins_after_the_retention_of_its_parent() {
    let (mut world, parent, child) = parent_and_child(Policy::Abandon);
    world.deliver_but_lose(|body| matches!(body, Body::ReleaseChild(_)));
    world.work(&parent, [complete()]);
    world.expect(Loss::ChildRelease, [&parent, &child]);

    world.wait(RETENTION);
    assert_eq!(world.run(&parent), None);
    let lost = world.expect(Loss::ChildRelease, [&parent, &child]);
    world.repair(&lost);

    world.work(&child, [complete()]);
    assert_eq!(world.status(&child), Status::Completed);
}

#[test]
fn a_lost_parent_close_policy_is_applied() {
    for policy in [Policy::Terminate, Policy::RequestCancel] {
        let (mut world, parent, child) = parent_and_child(policy);
        world.deliver();
        world.work(&parent, [complete()]);
        world.deliver_but_lose(|body| matches!(body, Body::CloseChild(_)));

        // The policy is for the whole chain.
        world.work(&child, [continue_as_new()]);
        let lost = world.expect(Loss::ParentClose, [&parent, &child]);
        world.repair(&lost);

        if policy == Policy::Terminate {
            assert_eq!(world.status(&child), Status::Terminated);
        } else {
            assert_eq!(
                world.count(&child, EventType::WorkflowExecutionCancelRequested),
                1
            );
        }
    }
}

#[test]
fn a_parent_gets_the_lost_result_of_its_child() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver();
    world.work(&child, [complete()]);
    world.deliver_but_lose(|body| matches!(body, Body::ChildClosed(_)));

    let lost = world.expect(Loss::ChildEnd, [&parent, &child]);
    world.repair(&lost);
    finish(&mut world, &parent, &child);
}

#[test]
fn a_parent_that_was_reset_gets_the_lost_result_without_its_base_run() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver();
    world.work(&parent, []);
    world.work(&child, [complete()]);
    world.deliver_but_lose(|body| matches!(body, Body::ChildClosed(_)));

    let base = world.run_id(&parent);
    world.reset(&parent, ResetPoint::LastTask);
    world.delete(&parent, &base);

    let lost = world.expect(Loss::ChildEnd, [&parent, &child]);
    world.repair(&lost);
    finish(&mut world, &parent, &child);
}

#[test]
fn only_an_open_parent_asks_for_a_child_and_only_after_its_start() {
    let (mut world, parent, _) = parent_and_child(Policy::Abandon);
    world.level = features::OPERATION_REPAIR_RELATION;
    let initiated = world.history(&parent).pop().expect("it has asked");
    let inquiry = Op::RepairRelation(RepairRelation {
        kind: Kind::AskChild as i32,
        run_id: world.run_id(&parent),
        number: initiated.event_id,
        ..RepairRelation::default()
    });

    // An inquiry without a run id would find no child, which the parent would record as terminated.
    world.try_at(&parent, inquiry.clone()).expect("is accepted");
    world.deliver();
    assert_eq!(
        world.count(&parent, EventType::ChildWorkflowExecutionTerminated),
        0
    );

    // The child would report to the run that has asked last, and not to one that waits.
    world.work(&parent, [complete()]);
    world.try_at(&parent, inquiry).expect("is accepted");
    assert_eq!(world.next_message(), None);
}

#[test]
fn a_parent_goes_on_without_a_child_whose_retention_has_ended() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver();
    world.work(&child, [complete()]);
    world.deliver_but_lose(|body| matches!(body, Body::ChildClosed(_)));
    world.wait(RETENTION);

    let lost = world.expect(Loss::MissingChild, [&parent, &child]);
    world.repair(&lost);
    assert_eq!(world.run(&child), None, "the child does not run twice");
    assert_eq!(
        world.count(&parent, EventType::ChildWorkflowExecutionTerminated),
        1
    );

    world.work(&parent, [complete()]);
    assert_eq!(world.status(&parent), Status::Completed);
}

#[test]
fn a_child_whose_withdrawal_was_lost_is_left_as_its_policy_says() {
    for (policy, loss) in [
        (Policy::Terminate, Loss::ParentClose),
        (Policy::Abandon, Loss::ChildRelease),
    ] {
        let (mut world, parent, child) = parent_and_child(policy);
        world.execute(&world.next_message().expect("the start waits"));
        world.reset(&parent, ResetPoint::FirstTask);
        world.deliver_but_lose(|body| matches!(body, Body::WithdrawStart(_)));

        let lost = world.expect(loss, [&parent, &child]);
        world.repair(&lost);

        if policy == Policy::Abandon {
            world.work(&child, [complete()]);
        }
        assert_ne!(world.status(&child), Status::Running);
    }
}

#[test]
fn an_imported_parent_that_took_its_child_for_terminated_is_named() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver();
    world.import(&parent, &world.history(&parent));
    world.deliver_but_lose(|body| matches!(body, Body::AskChild(_)));

    // Neither of them waits, and the parent's history cannot be changed.
    let lost = world.expect(Loss::ChildInquiry, [&parent, &child]);
    assert_eq!(lost.remedy, None);
    for workflow_id in [&child, &parent] {
        world.work(workflow_id, [complete()]);
        world.deliver();
    }
    world.expect(Loss::ChildInquiry, [&parent, &child]);
}

#[test]
fn a_lost_signal_arrives_once() {
    for names_run in [false, true] {
        let (mut world, sender, receiver) = sender_and_receiver();
        let run_id = if names_run {
            world.run_id(&receiver)
        } else {
            String::new()
        };
        world.work(
            &sender,
            ["a", "b"].map(|input| signal_run(&receiver, &run_id, input)),
        );
        world.deliver_but_lose(is_signal);
        world.work(&sender, [complete()]);

        let lost = world.expect(Loss::Signal, [&sender, &receiver]);
        assert!(lost.text.contains("event 5"), "{}", lost.text);
        world.repair(&lost);

        assert_eq!(received_inputs(&world, &receiver), ["b", "a"]);
        assert_eq!(
            world.count(&sender, EventType::ExternalWorkflowExecutionSignaled),
            2
        );
        world.work(&receiver, [complete()]);
        world.assert_sound();
    }
}

#[test]
fn equal_signals_are_counted() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(
        &sender,
        ["a", "a", "a"].map(|input| signal(&receiver, input)),
    );
    world.deliver_but_lose(is_signal);

    let lost = world.expect(Loss::Signal, [&sender, &receiver]);
    world.repair(&lost);
    assert_eq!(received_inputs(&world, &receiver), ["a", "a", "a"]);
}

#[test]
fn a_lost_signal_is_found_in_the_buffer_of_its_sender_and_across_runs_of_its_receiver() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(&sender, [signal(&receiver, "a")]);
    world.wake(&sender);
    world.poll(&sender);
    world.deliver_but_lose(is_signal);
    assert_eq!(
        world.count(&sender, EventType::ExternalWorkflowExecutionSignaled),
        0
    );

    world.wake(&receiver);
    world.work(&receiver, [continue_as_new()]);
    let lost = world.expect(Loss::Signal, [&sender, &receiver]);
    world.repair(&lost);
    assert_eq!(received_inputs(&world, &receiver), ["a"]);
}

#[test]
fn a_signal_is_not_sent_to_a_later_workflow_with_the_same_id() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(&sender, [signal(&receiver, "a")]);
    world.deliver_but_lose(is_signal);
    world.wake(&receiver);
    world.work(&receiver, [complete()]);
    world.start(&receiver);

    assert_eq!(
        world.expect(Loss::Signal, [&sender, &receiver]).remedy,
        None
    );
}

#[test]
fn a_repair_spares_a_workflow_that_has_taken_the_id_since_the_check() {
    for loss in [Loss::Signal, Loss::CancelRequest] {
        let (mut world, sender, receiver) = sender_and_receiver();
        let request = match loss {
            Loss::Signal => signal(&receiver, "a"),
            _ => cancel(&receiver),
        };
        world.work(&sender, [request]);
        world.deliver_but_lose(|_| true);
        let remedy = world
            .expect(loss, [&sender, &receiver])
            .remedy
            .expect("the receiver is open");

        world.wake(&receiver);
        world.work(&receiver, [complete()]);
        world.start(&receiver);
        let events = world.history(&receiver);

        world.level = features::OPERATION_REPAIR_RELATION;
        world
            .try_at(&sender, Op::RepairRelation(remedy.repair))
            .expect("the sender exists");
        world.deliver();
        assert_eq!(world.history(&receiver), events);
    }
}

#[test]
fn a_signal_is_not_sent_again_for_an_equal_one_that_an_earlier_workflow_has_lost() {
    let (mut world, sender, receiver) = sender_and_receiver();
    let first_run = world.run_id(&receiver);
    world.work(&sender, [signal_run(&receiver, &first_run, "a")]);
    world.deliver_but_lose(is_signal);
    world.wake(&receiver);
    world.work(&receiver, [complete()]);

    world.start(&receiver);
    let second_run = world.run_id(&receiver);
    world.work(&sender, [signal_run(&receiver, &second_run, "a")]);
    world.deliver();

    let lost = world.expect(Loss::Signal, [&sender, &receiver]);
    assert_eq!(lost.remedy, None);
}

#[test]
fn checks_at_different_times_name_the_same_one_of_equal_signals() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(&sender, ["a", "a"].map(|input| signal(&receiver, input)));
    world.deliver_but_lose(is_signal);
    let earlier = world.expect(Loss::Signal, [&sender, &receiver]);

    world.work(&sender, [signal(&receiver, "a")]);
    world.deliver();
    assert_eq!(world.expect(Loss::Signal, [&sender, &receiver]), earlier);
}

#[test]
fn a_split_copies_the_mark_that_has_replaced_a_tracked_outcome() {
    let (mut world, sender, receiver) = sender_and_receiver();
    let all_slots = (0, u32::from(mainstay_base::SLOT_COUNT));

    // The first message is executed while changes are tracked. Its mark is there already.
    world.work(&sender, [signal(&receiver, "a")]);
    let first = world.next_message().expect("the signal waits");
    let outcome_key = [
        &[MESSAGE_OUTCOMES][..],
        &(first.source_slot as u16).to_be_bytes(),
        &first.sequence.to_be_bytes(),
    ]
    .concat();
    let copied_spaces = |world: &World| -> Vec<u8> {
        let mut keys = [outcome_key.clone()].into();
        let rows = world.shards[&2]
            .changed_rows(all_slots, &mut keys)
            .expect("the store is sound");
        rows.iter().map(|row| row.key[0]).collect()
    };
    world.deliver();
    assert_eq!(copied_spaces(&world), [MESSAGE_OUTCOMES]);

    // After the freeze, the mark of the next message deletes that outcome.
    world.work(&sender, [signal(&receiver, "b")]);
    world.deliver();
    assert_eq!(copied_spaces(&world), [LOW_WATER_MARKS]);
}

#[test]
fn a_lost_cancel_request_arrives() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(&sender, [cancel(&receiver)]);
    world.deliver_but_lose(|body| matches!(body, Body::CancelExternal(_)));

    let lost = world.expect(Loss::CancelRequest, [&sender, &receiver]);
    world.repair(&lost);
    assert_eq!(
        world.count(&receiver, EventType::WorkflowExecutionCancelRequested),
        1
    );

    world.work(&receiver, [complete()]);
    world.assert_sound();
}

#[test]
fn a_cancel_request_that_met_a_closed_run_is_not_missed_in_the_next_one() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.wake(&receiver);
    world.work(&receiver, [complete()]);

    // The sender's clock is ahead, so the next run seems to have begun before the request.
    world.step_clock(60 * SECOND);
    world.work(&sender, [cancel(&receiver)]);
    world.step_clock(-60 * SECOND);
    world.deliver();
    world.start(&receiver);

    world.assert_sound();
}

#[test]
fn a_schedule_whose_start_was_lost_goes_on_by_itself() {
    let mut world = World::new();
    world.create_schedule(Overlap::Skip);
    world.trigger();
    world.deliver_but_lose(|body| matches!(body, Body::StartScheduled(_)));

    // The rows are those of a start that was refused, so there is nothing to find.
    assert_eq!(world.schedule().action_count, 0);
    world.assert_sound();

    world.trigger();
    world.deliver();
    assert_eq!(world.status(&awaited_workflow(&world)), Status::Running);
}

#[test]
fn a_schedule_stops_its_workflow_again() {
    for overlap in [Overlap::CancelOther, Overlap::TerminateOther] {
        let (mut world, first) = schedule_with_workflow(overlap);
        world.trigger();
        world.deliver_but_lose(|body| matches!(body, Body::StopScheduled(_)));

        let lost = world.expect(Loss::ScheduleStop, ["nightly", &first]);
        world.repair(&lost);
        if overlap == Overlap::CancelOther {
            assert_eq!(
                world.count(&first, EventType::WorkflowExecutionCancelRequested),
                1
            );
            world.work(&first, [complete()]);
            world.deliver();
        }

        assert_ne!(world.status(&first), Status::Running);
        assert_eq!(world.status(&awaited_workflow(&world)), Status::Running);
        assert_eq!(world.schedule().action_count, 2);
    }
}

#[test]
fn a_schedule_hears_of_the_lost_end_of_its_workflow() {
    for (age_ns, last_result) in [(HOUR, payloads("result")), (RETENTION + SECOND, None)] {
        let (mut world, first) = schedule_with_workflow(Overlap::BufferOne);
        world.work(&first, [complete()]);
        world.deliver_but_lose(|body| matches!(body, Body::ScheduledClosed(_)));
        world.trigger();
        world.wait(age_ns);

        let lost = world.expect(Loss::ScheduledEnd, ["nightly", &first]);
        world.repair(&lost);

        assert_eq!(world.schedule().last_result, last_result);
        assert_eq!(world.schedule().action_count, 2);
        assert_eq!(world.status(&awaited_workflow(&world)), Status::Running);
    }
}

#[test]
fn a_node_of_a_cluster_finds_a_loss_once_the_mark_has_passed_it() {
    let (mut world, sender, receiver) = sender_and_receiver();
    world.work(&sender, [signal(&receiver, "a")]);
    world.deliver_but_lose(is_signal);

    let (found, undecided) = world.search(&world.shards, false);
    assert_eq!((found.len(), undecided.lagging), (0, 1));

    world.work(&sender, [signal(&receiver, "b")]);
    world.deliver();
    let (found, undecided) = world.search(&world.shards, false);
    assert_eq!(found, [world.expect(Loss::Signal, [&sender, &receiver])]);
    assert_eq!(undecided.lagging, 0);
}

#[test]
fn a_repair_needs_its_level_and_a_run_with_the_event() {
    let (mut world, parent, child) = parent_and_child(Policy::Terminate);
    world.deliver();
    let run_id = world.run_id(&parent);
    let repair = |kind: Kind, run_id: &str, number| {
        Op::RepairRelation(RepairRelation {
            kind: kind as i32,
            run_id: run_id.into(),
            number,
            receiver_run_id: run_id.into(),
        })
    };

    let refusal = world.try_at(&parent, repair(Kind::CloseChild, &run_id, 5));
    assert!(
        matches!(refusal, Err(Error::Unimplemented(_))),
        "{refusal:?}"
    );

    world.level = features::OPERATION_REPAIR_RELATION;
    for (op, text) in [
        (repair(Kind::Unspecified, &run_id, 5), "not set"),
        (repair(Kind::Release, "no id", 0), "Invalid RunId"),
        (
            repair(Kind::Release, &world.run_id(&child), 0),
            "no longer exists",
        ),
        (repair(Kind::ForgetAction, &run_id, 1), "no longer exists"),
        (
            repair(Kind::ResendRequest, &run_id, i64::MAX),
            "has no event",
        ),
        (repair(Kind::ResendRequest, &run_id, 5), "sends no signal"),
    ] {
        let refusal = world
            .try_at(&parent, op)
            .expect_err("is refused")
            .to_string();
        assert!(refusal.contains(text), "{refusal}");
    }

    // An open parent closes no child, and a child that has started is not started again.
    for kind in [Kind::CloseChild, Kind::ResendStart, Kind::TellEnd] {
        world
            .try_at(&parent, repair(kind, &run_id, 5))
            .expect("does nothing");
        assert_eq!(world.next_message(), None);
    }
    finish(&mut world, &parent, &child);
}
