//! What one entry writes or erases is bounded in bytes, and the rest of the work follows in later entries.

use mainstay_api::log::{EraseRuns, FireTimers, command::Op};
use mainstay_api::record::ScheduleRecord;
use mainstay_api::temporal::common::v1::{Payload, Payloads, WorkflowExecution};
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy::{self, AllowAll, BufferAll};
use mainstay_api::temporal::schedule::v1::{
    BackfillRequest, SchedulePatch, schedule_action::Action,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::EntityKind::{Activity, NexusOperation, Schedule, Workflow};
use mainstay_base::features::PACED_ERASURE;
use mainstay_engine::{Table, standalone_activity};

use crate::support::machine::Machine;
use crate::{ids, schedules};

/// Between the times of the schedules here.
const INTERVAL_NS: i64 = 10_000_000_000;

fn payloads(bytes: usize) -> Option<Payloads> {
    Some(Payloads {
        payloads: vec![Payload {
            data: vec![7; bytes].into(),
            ..Default::default()
        }],
    })
}

fn create(machine: &mut Machine, id: &str, input_bytes: usize, backfilled: i64) {
    create_with(machine, id, input_bytes, backfilled, AllowAll);
}

fn create_with(
    machine: &mut Machine,
    id: &str,
    input_bytes: usize,
    backfilled: i64,
    policy: ScheduleOverlapPolicy,
) {
    let mut schedule = schedules::definition(policy, None, false);
    let Action::StartWorkflow(workflow) =
        schedule.action.as_mut().unwrap().action.as_mut().unwrap();
    workflow.workflow_id = id.into();
    (workflow.input, workflow.workflow_run_timeout) = (payloads(input_bytes), None);
    let [start_time, end_time] = [1, backfilled].map(|times| {
        Some(prost_types::Timestamp {
            seconds: 10 * times,
            nanos: 0,
        })
    });
    let patch = SchedulePatch {
        backfill_request: vec![BackfillRequest {
            start_time,
            end_time,
            overlap_policy: 0,
        }],
        ..Default::default()
    };
    let request = api::CreateScheduleRequest {
        schedule_id: id.into(),
        schedule: Some(schedule),
        initial_patch: Some(patch),
        ..Default::default()
    };
    machine
        .apply(&Schedule.entity_id(id), Op::CreateSchedule(request))
        .0
        .unwrap();
}

/// Proposes all due timers in one entry, the last entity's first. Returns whether there were any.
fn fire(machine: &mut Machine) -> bool {
    let rows: Vec<_> = machine
        .store
        .timers
        .values()
        .rev()
        .filter(|row| row.due_ns <= machine.now_ns)
        .cloned()
        .collect();
    !rows.is_empty()
        && machine
            .apply(
                "",
                Op::FireTimers(FireTimers {
                    rows,
                    missed_until_ns: 0,
                }),
            )
            .0
            .is_ok()
}

/// Runs until nothing is left to do. Returns the most messages that waited, and the number of actions.
fn settle(machine: &mut Machine) -> (usize, i64) {
    let mut most = 0;
    while fire(machine) || !machine.store.messages.is_empty() {
        let messages = machine.outbox();
        most = most.max(messages.len());
        let (outcomes, _) = machine.deliver(messages.clone(), true);
        machine.acknowledge(&messages, &outcomes);
        machine.now_ns += 1;
    }
    let record: ScheduleRecord = machine
        .store
        .record(
            &Machine::entity(&Schedule.entity_id("s")),
            Table::Schedule,
            None,
            &[],
        )
        .unwrap();
    (most, record.action_count)
}

#[test]
fn backfill_starts_every_time_within_a_window_of_bytes_and_starts() {
    for (level, input_bytes, times, window) in
        [(4, 1_500_000, 9, 2), (4, 1, 600, 32), (3, 1, 100, 100)]
    {
        let mut machine = Machine::at(level);
        create(&mut machine, "s", input_bytes, times);
        assert_eq!(settle(&mut machine), (window, times));
    }
}

#[test]
fn schedule_that_allows_all_drops_no_time_while_it_catches_up() {
    let mut machine = Machine::new();
    create(&mut machine, "s", 1, 0);
    machine.now_ns += 1_050 * INTERVAL_NS;
    assert!(
        fire(&mut machine) && !fire(&mut machine),
        "no timer spins while the window is full"
    );
    assert_eq!(settle(&mut machine), (32, 1_050));
}

#[test]
fn timers_that_write_much_fire_over_several_entries_and_the_first_listed_in_each() {
    let mut machine = Machine::new();
    (0..10).for_each(|id| create(&mut machine, &id.to_string(), 1_500_000, 0));
    machine.now_ns += INTERVAL_NS;
    assert!(fire(&mut machine));
    let mut senders: Vec<_> = machine
        .outbox()
        .into_iter()
        .map(|message| message.source_workflow_id)
        .collect();
    senders.sort();
    assert_eq!(
        senders,
        ["0", "1", "2", "9"].map(|id| Schedule.entity_id(id))
    );
    while fire(&mut machine) {}
    assert_eq!(machine.store.messages.len(), 10);
}

#[test]
fn small_messages_that_cause_large_writes_are_delivered_over_several_entries() {
    let mut machine = Machine::new();
    (0..10).for_each(|id| create_with(&mut machine, &id.to_string(), 1_500_000, 2, BufferAll));
    while let Some(message) = machine.outbox().into_iter().next() {
        let (outcomes, _) = machine.deliver(vec![message.clone()], true);
        machine.acknowledge(&[message], &outcomes);
    }
    for id in 0..10 {
        machine
            .apply(
                &format!("{id}-1970-01-01T00:00:10Z"),
                Op::Terminate(Default::default()),
            )
            .0
            .unwrap();
    }
    let closings = machine.outbox();
    let starts = [(); 4].map(|()| {
        machine.deliver(closings.clone(), false);
        machine.store.messages.len() - closings.len()
    });
    assert_eq!(starts, [3, 6, 9, 10]);
}

/// Starts ten workflows whose histories have 1.5 MB each.
fn start_large_workflows(machine: &mut Machine) -> Vec<WorkflowExecution> {
    let start = |number: u32| {
        let workflow_id = number.to_string();
        let mut op = ids::start(Workflow, "r", Default::default(), Default::default());
        if let Op::StartWorkflow(start) = &mut op {
            let request = start.request.as_mut().unwrap();
            request.workflow_id.clone_from(&workflow_id);
            request.input = payloads(1_500_000);
        }
        machine.apply(&workflow_id, op).0.unwrap();

        let run_id = machine.current(&workflow_id).unwrap().run_id;
        WorkflowExecution {
            workflow_id,
            run_id,
        }
    };
    (0..10).map(start).collect()
}

fn count_existing(machine: &Machine, executions: &[WorkflowExecution]) -> usize {
    let exists = |it: &&WorkflowExecution| machine.current(&it.workflow_id).is_some();
    executions.iter().filter(exists).count()
}

#[test]
fn large_runs_expire_over_several_entries() {
    // The oldest timer fires in addition to those that fit.
    for (level, expected) in [(PACED_ERASURE, [6, 2, 0]), (PACED_ERASURE - 1, [0, 0, 0])] {
        let mut machine = Machine::at(level);
        let executions = start_large_workflows(&mut machine);
        for execution in &executions {
            let terminate = Op::Terminate(Default::default());
            machine.apply(&execution.workflow_id, terminate).0.unwrap();
            machine.now_ns += 1;
        }
        machine.now_ns += 100_000 * INTERVAL_NS;

        let remaining = [(); 3].map(|()| {
            fire(&mut machine);
            count_existing(&machine, &executions)
        });
        assert_eq!(remaining, expected, "at level {level}");
    }
}

#[test]
fn large_standalone_activities_and_operations_expire_over_several_entries() {
    let reason = "x".repeat(1_500_000);
    let terminate_activity =
        Op::TerminateStandaloneActivity(api::TerminateActivityExecutionRequest {
            reason: reason.clone(),
            ..Default::default()
        });
    let terminate_operation =
        Op::TerminateNexusOperation(api::TerminateNexusOperationExecutionRequest {
            reason,
            ..Default::default()
        });

    for (kind, terminate) in [
        (Activity, terminate_activity),
        (NexusOperation, terminate_operation),
    ] {
        let mut machine = Machine::at(PACED_ERASURE);
        let entity_ids: Vec<String> = (0..10)
            .map(|number| kind.entity_id(&number.to_string()))
            .collect();
        for id in &entity_ids {
            let start = ids::start(kind, "r", Default::default(), Default::default());
            machine.apply(id, start).0.unwrap();
            machine.apply(id, terminate.clone()).0.unwrap();
            machine.now_ns += 1;
        }
        machine.now_ns += 100_000 * INTERVAL_NS;

        let remaining = [(); 3].map(|()| {
            fire(&mut machine);
            let rows_of = |id: &String| machine.store.rows.get(&Machine::entity(id));
            entity_ids
                .iter()
                .filter_map(rows_of)
                .filter(|rows| !rows.is_empty())
                .count()
        });
        assert_eq!(remaining, [6, 2, 0], "{kind:?}");
    }
}

#[test]
fn large_runs_of_a_deleted_namespace_are_erased_over_several_entries() {
    for (level, expected) in [(PACED_ERASURE, [7, 4, 1, 0]), (PACED_ERASURE - 1, [0; 4])] {
        let mut machine = Machine::at(level);
        let executions = start_large_workflows(&mut machine);

        let remaining = [(); 4].map(|()| {
            let erase = EraseRuns {
                executions: executions.clone(),
            };
            machine.apply("", Op::EraseRuns(erase)).0.unwrap();
            count_existing(&machine, &executions)
        });
        assert_eq!(remaining, expected, "at level {level}");
    }
}

#[test]
fn activity_input_of_level_3_moves_to_its_row_and_is_deleted_with_its_run() {
    let (mut machine, id) = (Machine::at(3), Activity.entity_id("x"));
    let (mut start, entity) = (
        ids::start(Activity, "r", Default::default(), Default::default()),
        Machine::entity(&id),
    );
    if let Op::StartStandaloneActivity(start) = &mut start {
        start.request.as_mut().unwrap().input = payloads(5_000);
    }
    let look = |machine: &Machine| {
        let large = machine.store.rows[&entity]
            .iter()
            .filter(|(_, value)| value.len() > 5_000)
            .map(|(row, _)| row.table);
        (
            large.collect::<Vec<_>>(),
            standalone_activity::read(&machine.store, &entity, "")
                .unwrap()
                .unwrap()
                .activity
                .unwrap()
                .input,
        )
    };
    machine.apply(&id, start).0.unwrap();
    let (tables, input) = look(&machine);
    assert_eq!(tables, [Table::StandaloneActivity]);
    machine.level = 4;
    machine
        .apply(&id, Op::TerminateStandaloneActivity(Default::default()))
        .0
        .unwrap();
    assert_eq!(
        look(&machine),
        (vec![Table::StandaloneActivityInput], input)
    );
    machine
        .apply(&id, Op::DeleteStandaloneActivity(Default::default()))
        .0
        .unwrap();
    assert!(
        machine
            .store
            .rows
            .get(&entity)
            .is_none_or(|rows| rows.is_empty())
    );
}
