//! A start that arrives during or after the deletion of its namespace creates nothing, since no pass would erase that.

use mainstay_api::log::{self, command::Op};
use mainstay_api::temporal::enums::v1::{ParentClosePolicy, ScheduleOverlapPolicy};
use mainstay_base::features::NO_STARTS_AFTER_DELETION;
use mainstay_engine::Error;

use super::world::{World, id_in, start_child};

const STEPS_OF_A_DELETION: [fn(&mut World); 2] = [World::delete_namespace, World::remove_namespace];

/// Executes the start that waits in an outbox, after a step of the deletion.
fn creates_a_run(mut world: World, step: fn(&mut World), level: u32) -> bool {
    let start = world.next_message().expect("the start waits");
    world.level = level;
    step(&mut world);

    world.execute(&start);
    world.run(&start.workflow_id).is_some()
}

#[test]
fn a_late_action_of_a_schedule_starts_no_workflow() {
    let triggered = || {
        let mut world = World::new();
        world.create_schedule(ScheduleOverlapPolicy::AllowAll);
        world.trigger();
        world
    };

    for step in STEPS_OF_A_DELETION {
        assert!(!creates_a_run(triggered(), step, NO_STARTS_AFTER_DELETION));

        // Replicas of older releases start it, and all replicas must have the same rows.
        let level_before = NO_STARTS_AFTER_DELETION - 1;
        assert!(creates_a_run(triggered(), step, level_before));
    }
}

#[test]
fn a_late_child_is_not_started() {
    for step in STEPS_OF_A_DELETION {
        let (parent, child) = (id_in(1, "parent"), id_in(2, "child"));
        let mut world = World::new();
        world.start(&parent);
        world.work(&parent, [start_child(&child, ParentClosePolicy::Abandon)]);

        assert!(!creates_a_run(world, step, NO_STARTS_AFTER_DELETION));
    }
}

#[test]
fn late_commands_that_would_create_an_entity_are_refused() {
    let starts = [
        Op::StartWorkflow(log::StartWorkflow::default()),
        Op::SignalWithStart(Default::default()),
        Op::ImportWorkflow(Default::default()),
        Op::ImportCopy(Default::default()),
        Op::StartNexusOperation(Default::default()),
        Op::StartStandaloneActivity(Default::default()),
        Op::StartBatch(Default::default()),
        Op::CreateSchedule(Default::default()),
    ];

    for step in STEPS_OF_A_DELETION {
        let mut world = World::new();
        world.level = NO_STARTS_AFTER_DELETION;
        step(&mut world);

        for start in starts.clone() {
            let reply = world.try_at("late", start.clone());
            assert!(
                matches!(reply, Err(Error::NamespaceNotFound(_))),
                "{start:?}: {reply:?}"
            );
        }
    }
}
