//! A namespace with workflows and a schedule moves to another namespace, or the move is aborted. Either way all its work is done once.

mod settings;
mod workers;

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    EventType, ScheduleOverlapPolicy as Overlap, WorkflowExecutionStatus as Status,
};
use mainstay_api::temporal::schedule::v1::{
    IntervalSpec, Schedule, ScheduleAction, SchedulePolicies, ScheduleSpec, ScheduleState,
    schedule_action::Action,
};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::sometimes;
use mainstay_base::sync::lock;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use tonic::Code;

use crate::client::migrate::{Step, TARGET, migrate};
use crate::client::namespace::{Namespace, named_queue, once, pick, retry, sorted_ids, succeed};
use crate::client::task_queue;
use crate::conventions::payloads;
use crate::models::episode::Episode;
use crate::violation::{Invariant, ensure};
use workers::{Ledger, Workers, signals};

const ACTIONS: usize = 8;
const SCHEDULED: &str = "WorkflowType = 'scheduled'";

fn check(holds: bool, detail: impl FnOnce() -> String) {
    ensure(holds, Invariant::CopiesFollowOriginals, detail);
}

fn current(workflow_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: String::new(),
    }
}

async fn pause() {
    SimRuntime::sleep(Duration::from_millis(draw(0..3_000))).await;
}

async fn start(namespace: &Namespace, id: &str, plan: &str) -> WorkflowExecution {
    namespace
        .start(api::StartWorkflowExecutionRequest {
            input: payloads(plan),
            ..namespace.start_request(id)
        })
        .await
}

async fn signal(namespace: &Namespace, name: &str) {
    succeed!(
        namespace,
        stub.signal_workflow_execution,
        namespace.signal_request(&current("signalled"), name)
    );
}

pub(super) async fn work(source: &Namespace) {
    let (target, ledger) = (&source.sibling(TARGET), &Ledger::default());
    let (old, new) = (Workers::new(source, ledger), Workers::new(target, ledger));
    old.keeps_tokens.store(true, Relaxed);
    new.is_held.store(true, Relaxed);
    let staying = if draw(0..3) == 0 {
        Some(start(source, "staying", "s").await)
    } else {
        None
    };
    let [at_source, at_target] =
        [source, target].map(|namespace| Episode::new(std::slice::from_ref(namespace), 0));
    let mut expected = if draw(0..2) == 0 {
        settings::change(&at_source, &Vec::new()).await
    } else {
        None
    };
    let mut activities = vec![settings::start_activity(&at_source, "waiting").await];
    let started = old.during(fill(source, target)).await;
    if let Some(earlier) = expected.take_if(|_| draw(0..2) == 0) {
        expected = settings::change(&at_source, &earlier).await;
    }
    let aborts = draw(0..5) == 0;
    new.during(async {
        if draw(0..2) == 0 {
            migrate(source, target, Step::CopyRest).await;
        }
        check_hold(source, target).await;
    })
    .await;
    old.keeps_tokens.store(false, Relaxed);
    new.is_held.store(false, Relaxed);
    let (namespace, workers, episode) = if aborts {
        (source, &old, &at_source)
    } else {
        (target, &new, &at_target)
    };
    workers
        .during(async {
            migrate(
                source,
                target,
                if aborts { Step::Abort } else { Step::CutOver },
            )
            .await;
            complete_from_outside(namespace, workers, ledger).await;
            // A client that was forgotten.
            signal(source, "late").await;
            start(source, "late", "t").await;
            if !aborts && draw(0..2) == 0 {
                settings::use_activity_id(&at_target, "late activity").await;
            }
            activities.push(settings::start_activity(&at_source, "late activity").await);
            let blockers = if aborts {
                String::new()
            } else {
                migrate(source, target, Step::Finish).await
            };
            settings::compare(episode, &expected.unwrap_or_default()).await;
            for activity in &activities {
                settings::check_activity(episode, activity, &blockers).await;
            }
            if let Some(run) = &staying {
                // It is refused if the run has closed.
                succeed!(
                    source,
                    stub.signal_workflow_execution,
                    source.signal_request(run, "still open")
                );
                source.terminate(run).await;
            }
            check_results(namespace, &started, &blockers).await;
            check_schedule(namespace, aborts).await;
        })
        .await;
}

async fn fill(source: &Namespace, target: &Namespace) -> Vec<WorkflowExecution> {
    let mut started = vec![start(source, "signalled", "ats").await];
    let deleted = source
        .start(api::StartWorkflowExecutionRequest {
            task_queue: named_queue("nobody"),
            ..source.start_request("deleted")
        })
        .await;
    create_schedule(source).await;
    for number in 0..draw(2..6) {
        let plan: String = (0..draw(0..5))
            .map(|_| pick(&['a', 'o', 't', 'c', 'x', 'n']))
            .collect();
        started.push(start(source, &number.to_string(), &plan).await);
    }
    pause().await;
    migrate(source, target, Step::Prepare).await;
    signal(source, "early").await;
    let request = api::DeleteWorkflowExecutionRequest {
        namespace: source.name.into(),
        workflow_execution: Some(deleted),
    };
    let _gone = retry!(source, stub.delete_workflow_execution, request);
    pause().await;
    started
}

async fn create_schedule(source: &Namespace) {
    let second = Duration::from_secs(1).try_into().ok();
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: "at".into(),
        workflow_type: Some(WorkflowType {
            name: "scheduled".into(),
        }),
        task_queue: task_queue(),
        input: payloads("t"),
        ..Default::default()
    };
    let spec = ScheduleSpec {
        interval: vec![IntervalSpec {
            interval: second,
            phase: None,
        }],
        jitter: pick(&[None, second]),
        ..Default::default()
    };
    let schedule = Some(Schedule {
        spec: Some(spec),
        action: Some(ScheduleAction {
            action: Some(Action::StartWorkflow(workflow)),
        }),
        policies: Some(SchedulePolicies {
            overlap_policy: pick(&[Overlap::AllowAll, Overlap::BufferAll]) as i32,
            ..Default::default()
        }),
        state: Some(ScheduleState {
            limited_actions: true,
            remaining_actions: ACTIONS as i64,
            ..Default::default()
        }),
    });
    let (namespace, schedule_id, request_id) =
        (source.name.into(), "schedule".into(), "create".into());
    succeed!(
        source,
        stub.create_schedule,
        api::CreateScheduleRequest {
            namespace,
            schedule_id,
            request_id,
            schedule,
            ..Default::default()
        }
    );
}

/// A held namespace changes only by imports, although its timers are due.
async fn check_hold(source: &Namespace, target: &Namespace) {
    // It would be harmless if it arrived after the opening.
    let signalled = once!(
        target,
        stub.signal_workflow_execution,
        target.signal_request(&current("nobody"), "held")
    );
    check(
        signalled
            .as_ref()
            .is_err_and(|status| status.code() != Code::NotFound),
        || format!("a held namespace answered {signalled:?}"),
    );
    pause().await;
    for run in target
        .list("WorkflowId != 'deleted'", 100)
        .await
        .into_iter()
        .filter_map(|info| info.execution)
    {
        let (mut copy, original) = (target.history(&run).await, source.history(&run).await);
        // That of a transient task is not stored.
        copy.pop_if(|last| last.event_type() == EventType::WorkflowTaskScheduled);
        check(original[1..].starts_with(&copy[1..]), || {
            format!("the held copy of {run:?} has {copy:?}, and the original {original:?}")
        });
    }
}

/// A token is refused only if its attempt is over.
async fn complete_from_outside(namespace: &Namespace, workers: &Workers<'_>, ledger: &Ledger) {
    let tasks = std::mem::take(&mut *lock(&ledger.outside));
    for task in tasks {
        let is_accepted = workers.complete(task.task_token).await;
        sometimes!(is_accepted, "migration: activity completed by an old token");
        let request = api::DescribeWorkflowExecutionRequest {
            namespace: namespace.name.into(),
            execution: task.workflow_execution,
        };
        let pending =
            succeed!(namespace, stub.describe_workflow_execution, request).pending_activities;
        let is_left = pending
            .iter()
            .any(|it| it.activity_id == task.activity_id && it.attempt <= task.attempt);
        check(!is_left, || {
            format!(
                "the token of attempt {} has not ended it: {pending:?}",
                task.attempt
            )
        });
    }
}

async fn check_results(namespace: &Namespace, started: &[WorkflowExecution], blockers: &str) {
    for run in started {
        let repeated = start(namespace, &run.workflow_id, "").await;
        check(repeated == *run, || {
            format!("the repeated start of {run:?} has made {repeated:?}")
        });
    }
    signal(namespace, "early").await;
    signal(namespace, "end").await;
    while namespace.count(SCHEDULED).await.count < ACTIONS as i64
        || namespace.count("ExecutionStatus = 'Running'").await.count > 0
    {
        SimRuntime::sleep(Duration::from_secs(1)).await;
    }
    let received = signals(&namespace.history(&started[0]).await);
    check(received == ["early", "late", "end"], || {
        format!("the signals are {received:?}")
    });
    let mut runs = namespace.list("", 100).await;
    runs.retain(|run| run.status() == Status::Completed);
    let completed = sorted_ids(&runs);
    let is_whole = started
        .iter()
        .all(|run| completed.contains(&run.workflow_id))
        && completed.is_sorted_by(|a, b| a < b);
    // By a source's clock that is behind, a late run looks like one that the target has deleted. Then it must be named.
    let is_late_known = completed.contains(&"late".into()) || blockers.contains("\"late\"");
    check(is_whole && is_late_known, || {
        format!("of {started:?} these have completed: {completed:?}")
    });
    let is_clock = blockers.matches("Finding").count()
        == blockers.matches("the target does not have it").count();
    check(is_clock, || {
        format!("no worker was forgotten, and --finish reports {blockers}")
    });
}

async fn check_schedule(namespace: &Namespace, may_miss: bool) {
    let ids = sorted_ids(&namespace.list(SCHEDULED, 100).await);
    let seconds: Vec<i64> = ids
        .iter()
        .map(|id| {
            id[3..]
                .parse::<prost_types::Timestamp>()
                .expect("a time")
                .seconds
        })
        .collect();
    let follow = seconds.is_sorted_by(|a, b| a + 1 == *b || (may_miss && a < b));
    check(ids.len() == ACTIONS && follow, || {
        format!("the schedule has started {ids:?}")
    });
}
