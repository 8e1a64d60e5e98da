//! The same cases of ids and request ids, for workflows, standalone activities and standalone Nexus operations.

use mainstay_api::log::{self, command::Op, reply::Reply};
use mainstay_api::temporal::common::v1::{ActivityType, Callback, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    WorkflowIdConflictPolicy as Conflict, WorkflowIdReusePolicy as Reuse,
};
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::EntityKind::{self, Activity, NexusOperation, Workflow};
use mainstay_engine::Error;

use crate::support::machine::Machine;
use Step::{Delete, Level, Start, StartWith, Terminate};

const ID: &str = "x";

/// Runs are numbered from 0 in the order in which they start.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// A request id, and the run that it gets or that it is refused for.
    Start(&'static str, Result<usize, usize>),
    StartWith(Reuse, Conflict, &'static str, Result<usize, usize>),
    Terminate,
    Delete(usize),
    Level(u32),
}

/// The policies have the same numbers for all kinds.
pub fn start(kind: EntityKind, request_id: &str, reuse: Reuse, conflict: Conflict) -> Op {
    let (request_id, id_reuse_policy, id_conflict_policy) =
        (request_id.to_owned(), reuse as i32, conflict as i32);
    let task_queue = Some(TaskQueue {
        name: "q".into(),
        ..Default::default()
    });
    match kind {
        Workflow => Op::StartWorkflow(log::StartWorkflow {
            request: Some(api::StartWorkflowExecutionRequest {
                workflow_id: ID.into(),
                workflow_type: Some(WorkflowType { name: "t".into() }),
                task_queue,
                request_id,
                workflow_id_reuse_policy: id_reuse_policy,
                workflow_id_conflict_policy: id_conflict_policy,
                ..Default::default()
            }),
        }),
        Activity => Op::StartStandaloneActivity(log::StartStandaloneActivity {
            request: Some(api::StartActivityExecutionRequest {
                activity_id: ID.into(),
                activity_type: Some(ActivityType { name: "t".into() }),
                start_to_close_timeout: Some(prost_types::Duration {
                    seconds: 60,
                    nanos: 0,
                }),
                task_queue,
                request_id,
                id_reuse_policy,
                id_conflict_policy,
                ..Default::default()
            }),
            ..Default::default()
        }),
        _ => Op::StartNexusOperation(log::StartNexusOperation {
            request: Some(api::StartNexusOperationExecutionRequest {
                operation_id: ID.into(),
                endpoint: "e".into(),
                request_id,
                id_reuse_policy,
                id_conflict_policy,
                ..Default::default()
            }),
            ..Default::default()
        }),
    }
}

fn terminate(kind: EntityKind) -> Op {
    match kind {
        Workflow => Op::Terminate(Default::default()),
        Activity => Op::TerminateStandaloneActivity(Default::default()),
        _ => Op::TerminateNexusOperation(Default::default()),
    }
}

fn delete(kind: EntityKind, run_id: String) -> Op {
    match kind {
        Workflow => {
            let workflow_execution = Some(WorkflowExecution {
                workflow_id: ID.into(),
                run_id,
            });
            Op::Delete(api::DeleteWorkflowExecutionRequest {
                workflow_execution,
                ..Default::default()
            })
        }
        Activity => Op::DeleteStandaloneActivity(api::DeleteActivityExecutionRequest {
            run_id,
            ..Default::default()
        }),
        _ => Op::DeleteNexusOperation(api::DeleteNexusOperationExecutionRequest {
            run_id,
            ..Default::default()
        }),
    }
}

fn play(kind: EntityKind, steps: &[Step]) {
    let (mut machine, entity_id, mut runs) =
        (Machine::new(), kind.entity_id(ID), Vec::<String>::new());
    for (at, step) in steps.iter().enumerate() {
        machine.now_ns += 10_000_000_000;
        let (op, expected) = match *step {
            Start(request, run) => (
                start(kind, request, Reuse::AllowDuplicate, Conflict::Fail),
                Some(run),
            ),
            StartWith(reuse, conflict, request, run) => {
                (start(kind, request, reuse, conflict), Some(run))
            }
            Terminate => (terminate(kind), None),
            Delete(run) => (delete(kind, runs[run].clone()), None),
            Level(level) => {
                machine.level = level;
                continue;
            }
        };
        let mut number = |run_id: String| {
            runs.iter()
                .position(|known| *known == run_id)
                .unwrap_or_else(|| {
                    runs.push(run_id);
                    runs.len() - 1
                })
        };
        let got = match machine
            .apply(&entity_id, op)
            .0
            .map(|reply| reply.reply.unwrap())
        {
            Ok(Reply::StartWorkflow(reply)) => Some(Ok(number(reply.run_id))),
            Ok(Reply::StartStandaloneActivity(reply)) => Some(Ok(number(reply.run_id))),
            Ok(Reply::StartNexusOperation(reply)) => Some(Ok(number(reply.run_id))),
            Err(Error::AlreadyStarted { run_id, .. }) => Some(Err(number(run_id))),
            other => other.map(|_| None).unwrap(),
        };
        assert_eq!(got, expected, "{kind:?}, step {at} of {steps:?}");
    }
    for run in runs {
        let _deleted_before = machine.apply(&entity_id, delete(kind, run));
    }
    let left = machine.store.rows.get(&Machine::entity(&entity_id));
    assert!(
        left.is_none_or(|rows| rows.is_empty()),
        "{kind:?} after {steps:?}: {left:?}"
    );
}

#[test]
fn id_policies_and_retries_are_the_same_for_all_kinds() {
    let (first, second) = (Start("r1", Ok(0)), Start("r2", Ok(1)));
    let cases: [&[Step]; 10] = [
        // A start that found a run and attached nothing has had no effect, so its retry is a new start.
        &[
            first,
            StartWith(Reuse::AllowDuplicate, Conflict::UseExisting, "r2", Ok(0)),
            Terminate,
            second,
        ],
        &[first, first, Terminate, first],
        &[first, Start("r2", Err(0))],
        &[
            first,
            StartWith(Reuse::AllowDuplicate, Conflict::UseExisting, "r2", Ok(0)),
        ],
        &[
            first,
            Terminate,
            StartWith(Reuse::RejectDuplicate, Conflict::UseExisting, "r2", Err(0)),
        ],
        &[
            first,
            Terminate,
            StartWith(Reuse::AllowDuplicateFailedOnly, Conflict::Fail, "r2", Ok(1)),
        ],
        &[first, Terminate, second, first],
        &[first, Terminate, second, Terminate, first, second],
        &[
            first,
            Terminate,
            second,
            Delete(0),
            Start("r1", Err(1)),
            second,
        ],
        &[
            first,
            Terminate,
            second,
            Terminate,
            Delete(1),
            first,
            Start("r2", Ok(2)),
        ],
    ];
    for kind in [Workflow, Activity, NexusOperation] {
        cases.iter().for_each(|steps| play(kind, steps));
    }
}

#[test]
fn activity_start_of_level_3_is_deduplicated_only_by_the_current_run() {
    let before = [
        Level(3),
        Start("r1", Ok(0)),
        Terminate,
        Start("r2", Ok(1)),
        Terminate,
    ];
    play(Activity, &[&before[..], &[Start("r1", Ok(2))]].concat());
    // The first run has the same request id as the third, and must not take that one's row with it.
    let after = [
        Level(4),
        Start("r2", Ok(1)),
        Start("r1", Ok(2)),
        Terminate,
        Start("r3", Ok(3)),
        Delete(0),
        Start("r1", Ok(2)),
    ];
    play(Activity, &[&before[..], &after].concat());
}

#[test]
fn activity_start_that_attached_a_callback_is_applied_once_also_after_the_close() {
    let (mut machine, entity_id) = (Machine::new(), Activity.entity_id(ID));
    let start_with_callback = |request_id, attaches| {
        let mut op = start(
            Activity,
            request_id,
            Reuse::AllowDuplicate,
            Conflict::UseExisting,
        );
        if let Op::StartStandaloneActivity(log::StartStandaloneActivity {
            request: Some(request),
            ..
        }) = &mut op
        {
            request.completion_callbacks.push(Callback::default());
            request
                .on_conflict_options
                .get_or_insert_default()
                .attach_completion_callbacks = attaches;
        }
        op
    };
    let attach = || start_with_callback("r3", true);
    let steps = [
        start_with_callback("r1", false),
        start_with_callback("r2", false),
        attach(),
        attach(),
        terminate(Activity),
        attach(),
    ];
    for (op, callbacks) in steps.into_iter().zip([1, 1, 2, 2, 2, 2]) {
        machine.apply(&entity_id, op).0.unwrap();
        let current = mainstay_engine::standalone_activity::read(
            &machine.store,
            &Machine::entity(&entity_id),
            "",
        )
        .unwrap()
        .unwrap();
        assert_eq!(
            (current.start_request_id.as_str(), current.callbacks.len()),
            ("r1", callbacks)
        );
    }
}
