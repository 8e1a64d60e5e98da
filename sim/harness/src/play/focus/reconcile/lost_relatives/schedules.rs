//! Stories of schedules. They are paused, and a backfill takes each action, so that its workflow id is known before.

use std::time::Duration;

use futures_util::FutureExt;
use mainstay_api::temporal::common::v1::WorkflowType;
use mainstay_api::temporal::enums::v1::ScheduleOverlapPolicy as Overlap;
use mainstay_api::temporal::schedule::v1::{
    BackfillRequest, IntervalSpec, Schedule, ScheduleAction, SchedulePatch, ScheduleSpec,
    ScheduleState, schedule_action,
};
use mainstay_api::temporal::workflow::v1::NewWorkflowExecutionInfo;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::EntityKind;
use mainstay_base::sync::lock;
use prost_types::Timestamp;

use super::calls::{settle, unique_request_id};
use super::stage::{ELDERS, JUNIORS, Moment, Stage, Story};
use crate::client::WORKFLOW_TYPE;
use crate::client::namespace::{named_queue, pick, succeed};

/// The actions stand for seconds from this one on, which is long past.
const FIRST_SECOND: i64 = 1_500_000_000;

pub(super) fn all(stage: &Stage) -> Vec<Story> {
    let stage = || stage.clone();
    vec![
        action_must_make_way(stage(), "told", Moment::BeforeCut, None).boxed(),
        action_must_make_way(stage(), "missed", Moment::BeforeCut, Some(Moment::Cut)).boxed(),
        action_must_make_way(stage(), "lost", Moment::Cut, None).boxed(),
        actions_run_side_by_side(stage()).boxed(),
        action_was_deleted_long_ago(stage()).boxed(),
        action_is_deleted_in_same_shard(stage()).boxed(),
        time_is_backfilled_twice(stage()).boxed(),
        action_is_reset_before_answer(stage()).boxed(),
    ]
}

/// A schedule, and the two actions that it can take.
pub(super) struct Paused<'a> {
    stage: &'a Stage,
    schedule_id: String,
    pub(super) first: Action,
    second: Action,
}

pub(super) struct Action {
    time: Timestamp,
    pub(super) workflow_id: String,
}

impl<'a> Paused<'a> {
    /// Creates a schedule whose workflows will be in this shard. A story can be the worker of the first one.
    pub(super) async fn create(stage: &'a Stage, name: &str, shard: u32) -> Self {
        let schedule_id = stage.id_in(ELDERS, EntityKind::Schedule, &format!("schedule-{name}"));
        let prefix = format!("action-{name}");
        let action_at = |seconds| {
            let time = Timestamp { seconds, nanos: 0 };
            let workflow_id = format!("{prefix}-{time}");
            Action { time, workflow_id }
        };
        let mut actions = (FIRST_SECOND..)
            .map(action_at)
            .filter(|action| stage.is_in(shard, &action.workflow_id));
        let [first, second] = [(); 2].map(|()| actions.next().expect("ids spread over all slots"));

        let namespace = &stage.calls.0;
        let request = api::CreateScheduleRequest {
            namespace: namespace.name.into(),
            schedule_id: schedule_id.clone(),
            schedule: Some(definition(&prefix, &first.workflow_id)),
            request_id: "create".into(),
            ..Default::default()
        };
        succeed!(namespace, stub.create_schedule, request);

        Self {
            stage,
            schedule_id,
            first,
            second,
        }
    }

    pub(super) async fn take(&self, action: &Action, overlap: Overlap) {
        let backfill = BackfillRequest {
            start_time: Some(action.time),
            end_time: Some(action.time),
            overlap_policy: overlap as i32,
        };

        let namespace = &self.stage.calls.0;
        let request = api::PatchScheduleRequest {
            namespace: namespace.name.into(),
            schedule_id: self.schedule_id.clone(),
            patch: Some(SchedulePatch {
                backfill_request: vec![backfill],
                ..SchedulePatch::default()
            }),
            request_id: unique_request_id(),
            ..Default::default()
        };
        succeed!(namespace, stub.patch_schedule, request);
        settle().await;
    }
}

fn definition(prefix: &str, task_queue: &str) -> Schedule {
    let workflow = NewWorkflowExecutionInfo {
        workflow_id: prefix.into(),
        workflow_type: Some(WorkflowType {
            name: WORKFLOW_TYPE.into(),
        }),
        task_queue: named_queue(task_queue),
        ..Default::default()
    };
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
        policies: None,
        state: Some(ScheduleState {
            paused: true,
            ..ScheduleState::default()
        }),
    }
}

/// A workflow ignores the order to make way. It gets that again if it has lost it, or is lost itself, and only then.
async fn action_must_make_way(stage: Stage, name: &str, start: Moment, order: Option<Moment>) {
    let schedule = Paused::create(&stage, name, JUNIORS).await;

    stage.until(start).await;
    schedule.take(&schedule.first, Overlap::Skip).await;

    if let Some(later) = order {
        stage.until(later).await;
    }
    schedule.take(&schedule.second, Overlap::CancelOther).await;
}

/// Each lost workflow begins again as the action that it was. The schedule waits for neither.
async fn actions_run_side_by_side(stage: Stage) {
    let schedule = Paused::create(&stage, "beside", JUNIORS).await;

    stage.until(Moment::Cut).await;
    schedule.take(&schedule.first, Overlap::AllowAll).await;
    schedule.take(&schedule.second, Overlap::AllowAll).await;
}

/// The workflow's log proves that it was deleted, so it does not begin again.
async fn action_was_deleted_long_ago(stage: Stage) {
    let schedule = Paused::create(&stage, "deleted", JUNIORS).await;
    schedule
        .take(&schedule.first, pick(&[Overlap::Skip, Overlap::AllowAll]))
        .await;

    stage.until(Moment::EarlyCut).await;
    stage.delete(&schedule.first.workflow_id).await;
}

/// A workflow that is missing in its schedule's own shard was deleted, however recently.
async fn action_is_deleted_in_same_shard(stage: Stage) {
    let schedule = Paused::create(&stage, "near", ELDERS).await;

    stage.until(Moment::BeforeCut).await;
    schedule.take(&schedule.first, Overlap::AllowAll).await;
    stage.delete(&schedule.first.workflow_id).await;
}

/// A lost workflow cannot begin again, since the earlier one with its id has lost its end. The schedule goes on
/// with its next action.
async fn time_is_backfilled_twice(stage: Stage) {
    let schedule = Paused::create(&stage, "twice", JUNIORS).await;

    stage.until(Moment::BeforeCut).await;
    schedule.take(&schedule.first, Overlap::Skip).await;

    stage.until(Moment::Cut).await;
    stage.calls.terminate(&schedule.first.workflow_id).await;
    schedule.take(&schedule.first, Overlap::Skip).await;
    schedule.take(&schedule.second, Overlap::BufferAll).await;
}

/// A schedule that has lost the answer to a start gets the first run. By any other one it could not stop the workflow.
async fn action_is_reset_before_answer(stage: Stage) {
    let schedule = Paused::create(&stage, "unanswered", JUNIORS).await;
    let workflow_id = &schedule.first.workflow_id;
    lock(&stage.starts).unanswered.push(workflow_id.clone());

    stage.until(Moment::Cut).await;
    schedule.take(&schedule.first, Overlap::Skip).await;
    stage.calls.work_and_reset(workflow_id).await;
}
