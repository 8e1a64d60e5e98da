//! A schedule of the simulated Temporal, made by the import of its workflow. It knows only the tenant's spec: an action each
//! second, a limited number of times.

use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes};
use mainstay_api::temporal::schedule::v1::{
    Schedule, ScheduleActionResult, ScheduleInfo, SchedulePatch, ScheduleState,
    schedule_action::Action,
};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{time, time_ns};
use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use mainstay_migration::temporal_admin::StartScheduleArgs;

use super::runs::Imported;
use crate::client::faulty_source::decoded;

pub(super) struct Scheduler {
    /// Its workflow.
    pub(super) run: Imported,
    schedule: Schedule,
    /// It takes each action whose time, without jitter, is after this one.
    last_processed_ns: i64,
    /// The latest action that it has taken itself.
    last_action: Option<ScheduleActionResult>,
}

/// The input of a scheduler's workflow.
fn input_of(first: &HistoryEvent) -> Option<StartScheduleArgs> {
    let Some(Attributes::WorkflowExecutionStartedEventAttributes(started)) = &first.attributes
    else {
        return None;
    };
    Some(decoded(&started.input.as_ref()?.payloads.first()?.data))
}

impl Scheduler {
    pub(super) fn new(run: Imported) -> Self {
        let input = input_of(&run.events[0]).expect("a scheduler has an input");
        let state = input.state.unwrap_or_default();
        Self {
            run,
            schedule: input.schedule.unwrap_or_default(),
            last_processed_ns: time_ns(state.last_processed_time.as_ref()),
            last_action: None,
        }
    }

    fn state(&mut self) -> &mut ScheduleState {
        self.schedule.state.get_or_insert_default()
    }

    fn next_ns(&self) -> Option<i64> {
        let has_actions = self.schedule.state.as_ref()?.remaining_actions > 0;
        has_actions.then_some((self.last_processed_ns / SECOND + 1) * SECOND)
    }

    pub(super) fn describe(&self) -> api::DescribeScheduleResponse {
        let info = ScheduleInfo {
            future_action_times: Vec::from_iter(self.next_ns().and_then(time)),
            recent_actions: Vec::from_iter(self.last_action.clone()),
            ..ScheduleInfo::default()
        };
        api::DescribeScheduleResponse {
            schedule: Some(self.schedule.clone()),
            info: Some(info),
            ..Default::default()
        }
    }

    /// The way back only pauses a schedule here.
    pub(super) fn patch(&mut self, patch: SchedulePatch) {
        assert!(!patch.pause.is_empty(), "{patch:?} is not simulated");
        self.state().paused = true;
        self.state().notes = patch.pause;
    }

    /// Takes the next action if it is due, and returns its start without a namespace.
    pub(super) fn take_action(
        &mut self,
        now_ns: i64,
    ) -> Option<api::StartWorkflowExecutionRequest> {
        let due_ns = self.next_ns().filter(|due_ns| *due_ns <= now_ns)?;
        if self.state().paused {
            return None;
        }
        self.last_processed_ns = due_ns;
        self.state().remaining_actions -= 1;
        self.last_action = Some(ScheduleActionResult {
            schedule_time: time(due_ns),
            actual_time: time(now_ns),
            ..ScheduleActionResult::default()
        });

        let Action::StartWorkflow(workflow) = self.schedule.action.clone()?.action?;
        Some(api::StartWorkflowExecutionRequest {
            workflow_id: format!("{}-{}", workflow.workflow_id, time(due_ns)?),
            workflow_type: workflow.workflow_type,
            task_queue: workflow.task_queue,
            input: workflow.input,
            request_id: format!("{}-{due_ns}", self.run.id.run_id),
            ..Default::default()
        })
    }
}
