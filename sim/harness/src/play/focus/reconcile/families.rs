//! The work before the loss: parents with children, schedules with their workflows, and clients that meddle with both.
//!
//! The usual workers do it. No answer is checked here, since the oracle goes by the logs.

use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_util::future::{join, join_all};
use mainstay_api::temporal::common::v1::{WorkflowExecution, WorkflowType};
use mainstay_api::temporal::enums::v1::{EventType, ScheduleOverlapPolicy as Overlap};
use mainstay_api::temporal::history::v1::HistoryEvent;
use mainstay_api::temporal::schedule::v1::{
    BackfillRequest, IntervalSpec, Schedule, ScheduleAction, SchedulePatch, SchedulePolicies,
    ScheduleSpec, ScheduleState, schedule_action,
};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::Prng;
use mainstay_base::sync::lock;
use mainstay_runtime::{AsyncRuntime, Runtime};
use mainstay_sim_runtime::{SimRuntime, draw};

use crate::client::{CALL_TIMEOUT, Client, NAMESPACE, WORKFLOW_TYPE, insist, task_queue};
use crate::conventions::{payloads, scheduled_prefix, workflow_id};
use crate::oracle::Run;
use crate::worker::commands::child_id;
use crate::worker::plan::{End, Plan, Step};

/// Parents that one burst of work starts.
const PARENTS: u64 = 5;
/// More than a schedule keeps as its recent actions.
const BACKFILLED: i64 = 10;
/// How often a client looks whether a worker has completed a first task.
const LOOKS_MAX: usize = 12;

/// What clients have tried to do to workflows, by their ids.
#[derive(Clone, Default)]
pub(super) struct Meddling {
    pub(super) deleted: BTreeSet<String>,
    /// The ids of children under which a client has started a workflow of its own.
    pub(super) reused: BTreeSet<String>,
}

/// A client that starts work and meddles with it.
#[derive(Clone)]
pub(super) struct Meddler {
    pub(super) client: Client,
    pub(super) meddling: Arc<Mutex<Meddling>>,
}

impl Meddler {
    /// Starts some parents and schedules. Returns when it has meddled with them, which takes a few seconds.
    pub(super) async fn burst(self, burst: u64) {
        let numbers = burst * PARENTS..(burst + 1) * PARENTS;
        let families = join_all(numbers.map(|number| self.family(number)));
        let schedules = ["a", "b"].map(|name| self.schedule(format!("schedule-{burst}{name}")));
        join(families, join_all(schedules)).await;
    }

    async fn family(&self, number: u64) {
        pause(1_000).await;
        let parent_id = workflow_id(number);
        let Some(run_id) = start(&self.client, &parent_id, &draw_plan(number)).await else {
            return;
        };

        let child_id = child_id(&run_id, &Plan::id(0, 0));
        if draw(0..3) == 0 {
            return self.interrupt_start_of_child(&parent_id).await;
        }

        pause(2_000).await;
        match draw(0..10) {
            0 => terminate(&self.client, &parent_id).await,
            1 | 2 => self.reset(&parent_id).await,
            3 => self.delete(&parent_id).await,
            4 | 5 => self.delete(&child_id).await,
            6 => {
                // The child is revived after its parent's end has stopped it.
                terminate(&self.client, &parent_id).await;
                pause(500).await;
                self.reset(&child_id).await;
            }
            7 | 8 => {
                lock(&self.meddling).reused.insert(child_id.clone());
                terminate(&self.client, &child_id).await;
                start(&self.client, &child_id, "t3000!c").await;
            }
            _ => {}
        }
    }

    /// Ends a parent as soon as it has asked for its first child, mostly before it has recorded the start.
    async fn interrupt_start_of_child(&self, parent_id: &str) {
        let asks_for_child = |event: &HistoryEvent| {
            event.event_type() == EventType::StartChildWorkflowExecutionInitiated
        };
        for _ in 0..LOOKS_MAX {
            let events = history(&self.client, current_run(parent_id)).await;
            if events.iter().any(asks_for_child) {
                break;
            }
            SimRuntime::sleep(Duration::from_millis(2)).await;
        }

        if draw(0..2) == 0 {
            terminate(&self.client, parent_id).await;
        } else {
            self.reset(parent_id).await;
        }
    }

    /// Resets a workflow to any of its completed workflow tasks.
    async fn reset(&self, workflow_id: &str) {
        let events = history(&self.client, current_run(workflow_id)).await;
        let completed: Vec<&HistoryEvent> = events
            .iter()
            .filter(|event| event.event_type() == EventType::WorkflowTaskCompleted)
            .collect();
        if completed.is_empty() {
            return;
        }

        let reset_point = completed[draw(0..completed.len() as u64) as usize];
        let request = api::ResetWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_execution: Some(current_run(workflow_id)),
            workflow_task_finish_event_id: reset_point.event_id,
            request_id: "reset".into(),
            ..Default::default()
        };
        let _may_be_refused = insist!(
            self.client.stub,
            CALL_TIMEOUT,
            reset_workflow_execution,
            request
        );
    }

    async fn delete(&self, workflow_id: &str) {
        lock(&self.meddling).deleted.insert(workflow_id.into());

        let request = api::DeleteWorkflowExecutionRequest {
            namespace: NAMESPACE.into(),
            workflow_execution: Some(current_run(workflow_id)),
        };
        let _may_not_exist = insist!(
            self.client.stub,
            CALL_TIMEOUT,
            delete_workflow_execution,
            request
        );
    }

    async fn schedule(&self, schedule_id: String) {
        let request = api::CreateScheduleRequest {
            namespace: NAMESPACE.into(),
            schedule_id: schedule_id.clone(),
            schedule: Some(draw_schedule(&schedule_id)),
            request_id: "create".into(),
            ..Default::default()
        };
        insist!(self.client.stub, CALL_TIMEOUT, create_schedule, request).expect("it is valid");

        SimRuntime::sleep(Duration::from_millis(draw(1_000..3_000))).await;
        match draw(0..9) {
            0 => self.backfill(schedule_id).await,
            1..=3 => self.delete_last_action(schedule_id).await,
            4 => {
                let request = api::DeleteScheduleRequest {
                    namespace: NAMESPACE.into(),
                    schedule_id,
                    ..Default::default()
                };
                let _may_be_gone =
                    insist!(self.client.stub, CALL_TIMEOUT, delete_schedule, request);
            }
            _ => {}
        }
    }

    /// Pushes the action that the schedule waits for out of its recent ones.
    async fn backfill(&self, schedule_id: String) {
        let an_hour_ago = SimRuntime::wall_clock().as_nanos() / 1_000_000_000 - 3_600;
        let time = |seconds| Some(prost_types::Timestamp { seconds, nanos: 0 });
        let backfill = BackfillRequest {
            start_time: time(an_hour_ago),
            end_time: time(an_hour_ago + BACKFILLED),
            overlap_policy: Overlap::AllowAll as i32,
        };

        let request = api::PatchScheduleRequest {
            namespace: NAMESPACE.into(),
            schedule_id,
            patch: Some(SchedulePatch {
                backfill_request: vec![backfill],
                ..SchedulePatch::default()
            }),
            request_id: "backfill".into(),
            ..Default::default()
        };
        let _may_be_gone = insist!(self.client.stub, CALL_TIMEOUT, patch_schedule, request);
    }

    async fn delete_last_action(&self, schedule_id: String) {
        let request = api::DescribeScheduleRequest {
            namespace: NAMESPACE.into(),
            schedule_id,
        };
        let described = insist!(self.client.stub, CALL_TIMEOUT, describe_schedule, request);

        let info = described.ok().and_then(|described| described.info);
        let last_action = info.and_then(|mut info| info.recent_actions.pop());
        if let Some(started) = last_action.and_then(|action| action.start_workflow_result) {
            self.delete(&started.workflow_id).await;
        }
    }
}

async fn pause(millis_max: u64) {
    SimRuntime::sleep(Duration::from_millis(draw(0..millis_max))).await;
}

fn current_run(workflow_id: &str) -> WorkflowExecution {
    WorkflowExecution {
        workflow_id: workflow_id.into(),
        run_id: String::new(),
    }
}

/// The events of a run. There are none if it does not exist.
pub(super) async fn history(client: &Client, run: WorkflowExecution) -> Vec<HistoryEvent> {
    let raw = client.history(&run).await.unwrap_or_default();
    Run::of(run, raw).events
}

pub(super) fn start_request(workflow_id: &str, plan: &str) -> api::StartWorkflowExecutionRequest {
    api::StartWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_id: workflow_id.into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        input: payloads(plan),
        request_id: "start".into(),
        ..Default::default()
    }
}

/// Returns the id of the run, unless another one is open.
pub(super) async fn start(client: &Client, workflow_id: &str, plan: &str) -> Option<String> {
    let request = start_request(workflow_id, plan);
    let started = insist!(client.stub, CALL_TIMEOUT, start_workflow_execution, request);
    started.ok().map(|started| started.run_id)
}

pub(super) async fn terminate(client: &Client, workflow_id: &str) {
    let request = api::TerminateWorkflowExecutionRequest {
        namespace: NAMESPACE.into(),
        workflow_execution: Some(current_run(workflow_id)),
        ..Default::default()
    };
    let _may_have_ended = insist!(
        client.stub,
        CALL_TIMEOUT,
        terminate_workflow_execution,
        request
    );
}

/// The first step is a child. Timers and signals race with the children, so that a parent which does its work a second
/// time asks for the later ones by other events.
fn draw_plan(number: u64) -> String {
    let prng = &mut Prng::new(draw(0..u64::MAX).into());
    let mut groups = Vec::new();

    for _ in 0..1 + prng.below(2) {
        let mut steps = vec![draw_child(prng)];
        match prng.below(4) {
            0 => steps.push(draw_child(prng)),
            1 => steps.push(Step::Timer {
                millis: 1 + prng.below(1_000),
            }),
            2 => steps.push(Step::SignalOther {
                workflow: number + 1,
            }),
            _ => {}
        }
        groups.push(steps);
    }

    let plan = Plan {
        groups,
        end: [End::Again(1), End::Fail, End::Complete, End::Complete][prng.below(4) as usize],
        obeys: true,
    };
    plan.to_string()
}

fn draw_child(prng: &mut Prng) -> Step {
    let mut child = Step::child(prng);
    if let Step::Child { millis, .. } = &mut child {
        // A child whose time leaves this remainder continues as new.
        *millis = if prng.below(3) == 0 {
            6 * prng.below(80) + 1
        } else {
            1 + *millis / 2
        };
    }
    child
}

/// It acts each second, a few times. Its workflows often take longer than that, and some ignore a cancel request.
fn draw_schedule(schedule_id: &str) -> Schedule {
    let plan = format!(
        "t{}!{}",
        draw(600..2_500),
        ["c", "c~", "f~", "n1"][draw(0..4) as usize]
    );
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: scheduled_prefix(schedule_id).trim_end_matches('-').into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: task_queue(),
        input: payloads(&plan),
        ..Default::default()
    };
    let overlaps = [
        Overlap::AllowAll,
        Overlap::Skip,
        Overlap::BufferAll,
        Overlap::CancelOther,
        Overlap::TerminateOther,
    ];
    let each_second = IntervalSpec {
        interval: Duration::from_secs(1).try_into().ok(),
        phase: None,
    };

    Schedule {
        spec: Some(ScheduleSpec {
            interval: vec![each_second],
            ..ScheduleSpec::default()
        }),
        action: Some(ScheduleAction {
            action: Some(schedule_action::Action::StartWorkflow(workflow)),
        }),
        policies: Some(SchedulePolicies {
            overlap_policy: overlaps[draw(0..overlaps.len() as u64) as usize] as i32,
            ..SchedulePolicies::default()
        }),
        state: Some(ScheduleState {
            limited_actions: true,
            remaining_actions: draw(2..5) as i64,
            ..ScheduleState::default()
        }),
    }
}
