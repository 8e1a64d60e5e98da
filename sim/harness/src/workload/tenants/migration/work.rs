//! The workflows and the schedule that move, and the calls of their clients.

use std::time::Duration;

use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;
use mainstay_api::temporal::schedule::v1::{
    IntervalSpec, Schedule, ScheduleAction, SchedulePolicies, ScheduleSpec, ScheduleState,
    schedule_action::Action,
};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};

use crate::client::namespace::{Namespace, pick, succeed};
use crate::client::task_queue;
use crate::conventions::payloads;

/// How often the schedule acts.
pub(super) const ACTIONS: usize = 8;
/// The workflow that gets signals before, during and after the move.
pub(super) const SIGNALLED: &str = "signalled";

pub(super) fn current(workflow_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: String::new(),
    }
}

pub(super) async fn pause() {
    SimRuntime::sleep(Duration::from_millis(draw(0..3_000))).await;
}

pub(super) async fn start(namespace: &Namespace, id: &str, plan: &str) -> WorkflowExecution {
    namespace
        .start(api::StartWorkflowExecutionRequest {
            input: payloads(plan),
            ..namespace.start_request(id)
        })
        .await
}

pub(super) async fn signal(namespace: &Namespace, id: &str, name: &str) {
    succeed!(
        namespace,
        stub.signal_workflow_execution,
        namespace.signal_request(&current(id), name)
    );
}

/// Starts the signalled workflow, the schedule, and some workflows with random plans. Returns the workflows.
pub(super) async fn start_all(source: &Namespace) -> Vec<WorkflowExecution> {
    let mut started = vec![start(source, SIGNALLED, "ats").await];
    create_schedule(source).await;

    for number in 0..draw(2..6) {
        let plan: String = (0..draw(0..5))
            .map(|_| pick(&['a', 'o', 't', 'c', 'x', 'n']))
            .collect();
        started.push(start(source, &number.to_string(), &plan).await);
    }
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
