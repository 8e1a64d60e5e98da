//! Children and scheduled workflows that a rule deletes ten seconds after their close. Each must run once, and end.
//!
//! Their histories expire, so the worker keeps the evidence: the run that it has met for each piece of work.
//! `oracle::reconciled::expired` checks what a recovery from a quorum loss makes of them.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use mainstay_api::close_rules::RETENTION_PREFIX;
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes,
    StartChildWorkflowExecutionCommandAttributes,
};
use mainstay_api::temporal::common::v1::{RetryPolicy, WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    CommandType, EventType, ScheduleOverlapPolicy as Overlap, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::history::v1::history_event::Attributes as Event;
use mainstay_api::temporal::namespace::v1::UpdateNamespaceInfo;
use mainstay_api::temporal::schedule::v1::{BackfillRequest, SchedulePatch};
use mainstay_api::temporal::workflow::v1::WorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_runtime::{AsyncRuntime, select2};
use mainstay_sim_runtime::SimRuntime;
use prost_types::Timestamp;
use tonic::Code;

use super::schedule_changes::{self, ScheduleChanges};
use crate::client::namespace::{Namespace, nanos, retry, succeed};
use crate::client::{TASK_QUEUE, WORKFLOW_TYPE, task_queue};
use crate::oracle::reconciled::expired::{self, RETENTION};
use crate::violation::{Invariant, ensure, violated};
use crate::worker::commands;

/// The id and the type of the workflow that a client starts. It does not expire, or a late copy of that call would rightly
/// start it again.
const ROOT: &str = "expiring";
/// The roles of children. The id of a child is that of its parent, a slash and its role.
const PARENT: &str = "parent";
const PLAIN: &str = "plain";
const CONTINUED: &str = "continued";
const RETRIED: &str = "retried";

/// One schedule never hears of the ends of its workflows, and the other one waits for each.
const SCHEDULES: [(&str, Overlap); 2] = [
    ("expiring-beside", Overlap::AllowAll),
    ("expiring-buffered", Overlap::BufferAll),
];
/// The actions of each schedule. They stand for the seconds from [`FIRST_SECOND`] on, which are long past.
const ACTIONS: usize = 4;
const FIRST_SECOND: i64 = 1_000_000;

/// A parent has one run, and its plain, continued and retried children have five.
const RUNS_OF_FAMILY: usize = 6;
/// The root has such a family, and so has one more child of it.
const RUNS: usize = 2 * RUNS_OF_FAMILY + SCHEDULES.len() * ACTIONS;

const LOOK_EVERY: Duration = Duration::from_secs(2);

/// The run ids that the worker has met, by workflow id and place in the chain.
type Runs = Mutex<BTreeMap<(String, Place), String>>;

/// Which run of its chain a run is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    First,
    Successor,
}

pub(super) async fn work(namespace: &Namespace) {
    set_rules(namespace).await;

    let root = api::StartWorkflowExecutionRequest {
        workflow_type: Some(WorkflowType { name: ROOT.into() }),
        ..namespace.start_request(ROOT)
    };
    namespace.start(root).await;
    for (schedule_id, overlap) in SCHEDULES {
        create_schedule(namespace, schedule_id, overlap).await;
    }

    let runs = Runs::default();
    select2(await_expiry(namespace, &runs), serve(namespace, &runs)).await;

    let runs = lock(&runs);
    ensure(runs.len() == RUNS, Invariant::SchedulesActOnce, || {
        format!("{RUNS} runs were asked for, and these have run: {runs:?}")
    });
}

/// Has runs expire that complete or continue as new. Failed ones stay, so a retried workflow loses its last run first.
pub(crate) async fn set_rules(namespace: &Namespace) {
    let short = format!("{}s", RETENTION.as_secs());
    let data = BTreeMap::from([
        (format!("{RETENTION_PREFIX}Completed"), short.clone()),
        (format!("{RETENTION_PREFIX}ContinuedAsNew"), short),
        (format!("{RETENTION_PREFIX}type.{ROOT}"), "30d".to_owned()),
    ]);

    let request = api::UpdateNamespaceRequest {
        namespace: namespace.name.into(),
        update_info: Some(UpdateNamespaceInfo {
            data,
            ..Default::default()
        }),
        ..Default::default()
    };
    succeed!(namespace, stub.update_namespace, request);
}

/// The policy of a workflow that gets a second run if its first one fails.
pub(crate) fn one_retry() -> RetryPolicy {
    RetryPolicy {
        initial_interval: Duration::from_secs(1).try_into().ok(),
        backoff_coefficient: 1.0,
        maximum_attempts: 2,
        ..RetryPolicy::default()
    }
}

/// The schedule is paused, and a backfill takes its actions. So no clock decides how many there are.
async fn create_schedule(namespace: &Namespace, schedule_id: &str, overlap: Overlap) {
    let each_second = ScheduleChanges {
        interval: Duration::from_secs(1),
        has_jitter: false,
        updates: Vec::new(),
    };
    let schedule = each_second.definition(schedule_id, overlap, true);

    let time = |seconds: i64| Some(Timestamp { seconds, nanos: 0 });
    let backfill = BackfillRequest {
        start_time: time(FIRST_SECOND),
        end_time: time(FIRST_SECOND + ACTIONS as i64 - 1),
        overlap_policy: overlap as i32,
    };
    let patch = SchedulePatch {
        backfill_request: vec![backfill],
        ..SchedulePatch::default()
    };
    schedule_changes::create(namespace, schedule_id, schedule, Some(patch)).await;
}

/// Waits until all work has run and ended, and the rules have deleted what they must.
async fn await_expiry(namespace: &Namespace, runs: &Runs) {
    let has_failed = |info: &WorkflowExecutionInfo| info.status() == Status::Failed;
    let stays = |info: &WorkflowExecutionInfo| {
        let execution = info.execution.as_ref();
        let is_root = execution.is_some_and(|run| run.workflow_id == ROOT);
        has_failed(info) || (is_root && info.status() == Status::Completed)
    };

    loop {
        SimRuntime::sleep(LOOK_EVERY).await;
        let met = lock(runs).len();
        if met < RUNS {
            continue;
        }

        let listed = namespace.list("", 100).await;
        if listed.iter().all(stays) {
            sometimes!(
                listed.iter().any(has_failed),
                "retention: the last run of a child is deleted before its first"
            );
            return;
        }
    }
}

/// The worker of all workflows. Never returns.
async fn serve(namespace: &Namespace, runs: &Runs) {
    loop {
        let poll = namespace.poll_request(TASK_QUEUE);
        let task = succeed!(namespace, stub.poll_workflow_task_queue, poll);
        let Some(run) = task.workflow_execution else {
            continue;
        };

        // Only this worker closes runs, so this one cannot expire meanwhile.
        let history = namespace.history(&run).await;
        let place = note_run(runs, &run, &history);

        let request = api::RespondWorkflowTaskCompletedRequest {
            namespace: namespace.name.into(),
            task_token: task.task_token,
            commands: decide(&run.workflow_id, place, &history),
            ..Default::default()
        };
        match retry!(namespace, stub.respond_workflow_task_completed, request) {
            // The task may have timed out, or an earlier try has ended it.
            Err(status) if status.code() != Code::NotFound => {
                namespace.refused("respond_workflow_task_completed", &status)
            }
            _ => {}
        }
    }
}

/// Checks that no other run has had the place of this one, and returns that place.
fn note_run(runs: &Runs, run: &WorkflowExecution, history: &[HistoryEvent]) -> Place {
    let first_event = &history[0];
    let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &first_event.attributes
    else {
        violated(
            Invariant::EventGrammar,
            format!("{run:?} begins with {first_event:?}"),
        );
    };

    let place = if started.first_execution_run_id == run.run_id {
        expired::note_start(&run.workflow_id, nanos(first_event.event_time));
        Place::First
    } else {
        Place::Successor
    };

    let invariant = if started.parent_workflow_execution.is_some() {
        Invariant::ChildrenFollowParents
    } else {
        Invariant::SchedulesActOnce
    };
    let mut runs = lock(runs);
    let known_run_id = runs
        .entry((run.workflow_id.clone(), place))
        .or_insert_with(|| run.run_id.clone());
    ensure(*known_run_id == run.run_id, invariant, || {
        format!("{run:?} does the work of the run {known_run_id} again")
    });
    place
}

/// The commands of a workflow task.
fn decide(workflow_id: &str, place: Place, history: &[HistoryEvent]) -> Vec<Command> {
    let role = workflow_id.rsplit('/').next().unwrap_or_default();
    match (role, place) {
        (ROOT, _) => lead(workflow_id, &[PARENT, PLAIN, CONTINUED, RETRIED], history),
        (PARENT, _) => lead(workflow_id, &[PLAIN, CONTINUED, RETRIED], history),
        (CONTINUED, Place::First) => vec![continue_as_new()],
        (RETRIED, Place::First) => vec![commands::fail_without_cause()],
        _ => vec![commands::complete("done")],
    }
}

/// The commands of a parent. It starts a child for each role, and completes when all of them have.
fn lead(parent_id: &str, roles: &[&str], history: &[HistoryEvent]) -> Vec<Command> {
    let mut has_asked = false;
    let mut completed = 0;
    for event in history {
        match event.event_type() {
            EventType::StartChildWorkflowExecutionInitiated => has_asked = true,
            EventType::ChildWorkflowExecutionCompleted => completed += 1,
            EventType::StartChildWorkflowExecutionFailed
            | EventType::ChildWorkflowExecutionFailed
            | EventType::ChildWorkflowExecutionTerminated => violated(
                Invariant::ChildrenFollowParents,
                format!("each child of {parent_id} completes, and it is told {event:?}"),
            ),
            _ => {}
        }
    }

    if !has_asked {
        let starts = roles.iter().map(|role| start_child(parent_id, role));
        starts.collect()
    } else if completed == roles.len() {
        vec![commands::complete("done")]
    } else {
        Vec::new()
    }
}

fn start_child(parent_id: &str, role: &str) -> Command {
    let attributes = StartChildWorkflowExecutionCommandAttributes {
        workflow_id: format!("{parent_id}/{role}"),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        retry_policy: (role == RETRIED).then(one_retry),
        ..Default::default()
    };
    commands::command(
        CommandType::StartChildWorkflowExecution,
        Attributes::StartChildWorkflowExecutionCommandAttributes(attributes),
    )
}

fn continue_as_new() -> Command {
    let attributes = ContinueAsNewWorkflowExecutionCommandAttributes {
        task_queue: task_queue(),
        ..Default::default()
    };
    commands::command(
        CommandType::ContinueAsNewWorkflowExecution,
        Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes),
    )
}
