//! Schedules on the way back. None acts at the target before that is in charge, so an abort until then repeats no action.
//!
//! Temporal runs a schedule as a workflow, and that is imported with the schedule's state as its input. Creating a schedule through
//! the public API would lose its running workflows, and with them its overlap policy, and would need a backfill.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt;
use mainstay_api::log::ScheduleCopy;
use mainstay_api::migration::IDENTITY;
use mainstay_api::temporal::common::v1::{Payload, Payloads, WorkflowType};
use mainstay_api::temporal::enums::v1::{
    EventType, ScheduleOverlapPolicy as Overlap, TaskQueueKind,
};
use mainstay_api::temporal::history::v1::{
    HistoryEvent, WorkflowExecutionStartedEventAttributes, WorkflowTaskScheduledEventAttributes,
    history_event::Attributes as A,
};
use mainstay_api::temporal::schedule::v1::schedule_action::Action;
use mainstay_api::temporal::taskqueue::v1::TaskQueue;
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_api::time::{duration, nanos, time, time_ns};
use mainstay_base::sync::lock;
use mainstay_base::time::NANOS_PER_SECOND as SECOND;
use mainstay_base::{Knob, sometimes};
use prost::Message;
use tonic::Code;

use super::Departure;
use super::runs::task_id_at;
use crate::Result;
use crate::runs::execution;
use crate::schedules::{last_action_ns, pause_note, state, take_pause};
use crate::server::{call, found, is_unsupported};
use crate::temporal_admin::{SCHEDULER_ID_PREFIX, SchedulerState, StartScheduleArgs};

type Description = api::DescribeScheduleResponse;

pub(super) const KIND: &str = "schedule";
/// Temporal starts the worker that runs a namespace's schedules some time after it has created the namespace.
const WORKER_START_TIMEOUT: Knob<Duration> =
    Knob::near("departure: start of the scheduler", Duration::from_secs(60));
const ASK_AGAIN_AFTER: Knob<Duration> = Knob::near(
    "departure: ask the scheduler again after",
    Duration::from_secs(1),
);
/// The default timeout of a workflow task.
const TASK_TIMEOUT_NS: i64 = 10 * SECOND;

/// What has become of the import of a schedule's workflow.
enum SchedulerImport {
    /// The target has it, from this command or another one.
    Open,
    /// It was imported earlier, and has closed since.
    Closed,
    /// The target has another schedule with its id.
    IdTaken,
    /// With the target's message.
    Refused(String),
}

fn payload(metadata: &[(&str, &'static str)], data: Vec<u8>) -> Payload {
    Payload {
        metadata: metadata
            .iter()
            .map(|(key, value)| ((*key).into(), value.as_bytes().into()))
            .collect(),
        data: data.into(),
        ..Payload::default()
    }
}

/// The time after which the target takes every action, so that the first is the one that is due at `next_ns`.
fn cursor_ns(description: &Description, next_ns: i64, now_ns: i64) -> i64 {
    let spec = description
        .schedule
        .as_ref()
        .and_then(|it| it.spec.as_ref());
    let jitter_ns = nanos(spec.and_then(|spec| spec.jitter.as_ref()));
    let is_paused = description
        .schedule
        .as_ref()
        .and_then(|schedule| schedule.state.as_ref())
        .is_some_and(|state| state.paused);

    // The target draws another jitter, and finds an action by its time without one.
    let before_next_ns = if next_ns > 0 && !is_paused {
        next_ns
            .saturating_sub(jitter_ns)
            .saturating_sub(SECOND / 1_000)
    } else {
        now_ns
    };
    // A cursor in the future would hide the actions of a spec that is changed meanwhile.
    before_next_ns.min(now_ns).max(last_action_ns(description))
}

/// The history of a scheduler's workflow that has not begun to work yet.
fn scheduler_events(
    description: Description,
    args: &StartScheduleArgs,
    run_id: &str,
    now_ns: i64,
) -> [HistoryEvent; 2] {
    let task_queue = Some(TaskQueue {
        name: "temporal-sys-per-ns-tq".into(),
        kind: TaskQueueKind::Normal as i32,
        ..TaskQueue::default()
    });
    let input = payload(
        &[
            ("encoding", "binary/protobuf"),
            (
                "messageType",
                "temporal.server.api.schedule.v1.StartScheduleArgs",
            ),
        ],
        args.encode_to_vec(),
    );

    // The division makes it a schedule in lists. The workflow sets the other attributes of Temporal by itself.
    let mut attributes = description.search_attributes.unwrap_or_default();
    let fields = &mut attributes.indexed_fields;
    fields.retain(|name, _| super::events::is_custom_attribute(name));
    fields.insert(
        "TemporalNamespaceDivision".into(),
        payload(
            &[("encoding", "json/plain"), ("type", "Keyword")],
            b"\"TemporalScheduler\"".into(),
        ),
    );

    let schedule_id = args.state.as_ref().map_or("", |state| &state.schedule_id);
    let started = WorkflowExecutionStartedEventAttributes {
        workflow_id: format!("{SCHEDULER_ID_PREFIX}{schedule_id}"),
        workflow_type: Some(WorkflowType {
            name: "temporal-sys-scheduler-workflow".into(),
        }),
        task_queue: task_queue.clone(),
        input: Some(Payloads {
            payloads: vec![input],
        }),
        workflow_task_timeout: duration(TASK_TIMEOUT_NS),
        original_execution_run_id: run_id.into(),
        first_execution_run_id: run_id.into(),
        identity: IDENTITY.into(),
        attempt: 1,
        memo: description.memo,
        search_attributes: Some(attributes),
        ..<_>::default()
    };
    let scheduled = WorkflowTaskScheduledEventAttributes {
        task_queue,
        start_to_close_timeout: duration(TASK_TIMEOUT_NS),
        attempt: 1,
    };

    let event = |event_id, kind: EventType, attributes| HistoryEvent {
        event_id,
        event_time: time(now_ns),
        event_type: kind as i32,
        task_id: task_id_at(now_ns),
        attributes: Some(attributes),
        ..HistoryEvent::default()
    };
    [
        event(
            1,
            EventType::WorkflowExecutionStarted,
            A::WorkflowExecutionStartedEventAttributes(started),
        ),
        event(
            2,
            EventType::WorkflowTaskScheduled,
            A::WorkflowTaskScheduledEventAttributes(scheduled),
        ),
    ]
}

impl Departure {
    /// Describes a schedule at the target. `None` if it has none with this id, or no namespace yet.
    pub(super) async fn schedule_at_target(&self, id: &str) -> Result<Option<Description>> {
        if self.recorded(|record| record.target_namespace_id.is_empty()) {
            return Ok(None);
        }
        self.migration.target.describe_schedule(id).await
    }

    /// Whether a schedule of the target is one that a migration has left there, paused.
    fn is_stale(&self, description: &mut Description) -> bool {
        // The way in writes no note on a schedule that was paused already.
        let was_paused = state(description).paused;
        take_pause(description).is_some() || (was_paused && self.is_return())
    }

    /// Counts the source's schedules, and reports as blockers those that the target would not take.
    pub(super) async fn check_schedules(&self) -> Result<()> {
        let migration = &self.migration;
        lock(&migration.report).schedules = 0;
        let is_held = self.phase() == crate::Phase::Fenced;

        let check = |id: String| async move {
            let Some(description) = migration.source.describe_schedule(&id).await? else {
                return Ok(());
            };
            lock(&migration.report).schedules += 1;

            self.check_buffer(&id, &description).await?;
            let action = description
                .schedule
                .and_then(|schedule| schedule.action?.action);
            if let Some(Action::StartWorkflow(workflow)) = action {
                let queues = workflow.task_queue.into_iter().map(|queue| queue.name);
                migration.note_queues(queues.collect()).await?;
            }

            match self.schedule_at_target(&id).await {
                Err(error) if is_unsupported(&error) => migration.block(
                    KIND,
                    &id,
                    "schedules are turned off at the target",
                    "set frontend.enableSchedules to true there",
                ),
                Err(error) => return Err(error),
                Ok(None) => {}
                Ok(Some(mut other)) => {
                    if is_held || !self.is_stale(&mut other) {
                        migration.block(
                            KIND,
                            &id,
                            "the target has a schedule with its id",
                            &format!(
                                "delete that with `{}`, or use --to-namespace",
                                migration.target.command("schedule delete")
                            ),
                        );
                    }
                }
            }
            Ok(())
        };
        migration
            .source
            .for_each_schedule(&|id| check(id).boxed())
            .await
    }

    /// Reports a blocker if a schedule has buffered actions that do not move. The target finds only those again that its spec
    /// has called for since the last action, and only if the schedule may buffer them.
    async fn check_buffer(&self, id: &str, description: &Description) -> Result<()> {
        let migration = &self.migration;
        let info = description.info.clone().unwrap_or_default();
        // Without an action the first start is under way, and the hold waits for that.
        if info.buffer_size <= 0 || info.recent_actions.is_empty() {
            return Ok(());
        }

        let until_ns = match info.future_action_times.first() {
            Some(next) => time_ns(Some(next)) - 1,
            None => migration.now_ns(),
        };
        let due = migration
            .source
            .matching_times(id, last_action_ns(description), until_ns)
            .await?;

        let schedule = description.schedule.clone().unwrap_or_default();
        let is_paused = schedule.state.is_some_and(|state| state.paused);
        let skips = schedule.policies.unwrap_or_default().overlap_policy() == Overlap::Skip;
        if is_paused || skips || (due.len() as i64) < info.buffer_size {
            let problem = "it has buffered actions that do not move, such as triggers or backfills";
            let remedy = "let its running workflows end until its buffer is empty";
            migration.block(KIND, id, problem, remedy);
            return Ok(());
        }

        // This warns if the times of the buffered actions are only estimated.
        migration.next_action_ns(id, description).await.map(drop)
    }

    /// Whether the target has a schedule with this id that a migration has left there.
    async fn has_stale_schedule(&self, id: &str) -> Result<bool> {
        match self.schedule_at_target(id).await {
            Err(error) if is_unsupported(&error) => Ok(false),
            described => Ok(described?.is_some_and(|mut it| self.is_stale(&mut it))),
        }
    }

    /// Names the target's schedules that `--replace` deletes, and returns how many there are.
    pub(super) async fn list_stale_schedules(&self) -> Result<u64> {
        let count = &AtomicU64::new(0);
        let list = |id: String| async move {
            if self.has_stale_schedule(&id).await? {
                count.fetch_add(1, Ordering::Relaxed);
                self.list_in_the_way(KIND, &id, "it is paused at the target, and out of date");
            }
            Ok(())
        };
        let source = &self.migration.source;
        source.for_each_schedule(&|id| list(id).boxed()).await?;
        Ok(count.load(Ordering::Relaxed))
    }

    pub(super) async fn delete_stale_schedules(&self) -> Result<()> {
        let delete = |schedule_id: String| async move {
            if !self.has_stale_schedule(&schedule_id).await? {
                return Ok(());
            }

            self.migration.ensure_in_charge().await?;
            let identity = IDENTITY.into();
            let request = call!(
                self.migration.target,
                api::DeleteScheduleRequest {
                    schedule_id,
                    identity
                }
            );
            found(request.await).map(drop)
        };
        let source = &self.migration.source;
        source.for_each_schedule(&|id| delete(id).boxed()).await
    }

    /// Has the target go on with each schedule at the action that was next at the hold.
    pub(super) async fn start_schedules(&self) -> Result<()> {
        lock(&self.migration.report).schedules = 0;
        let source = &self.migration.source;
        source
            .for_each_schedule(&|id| self.start_schedule(id).boxed())
            .await
    }

    async fn start_schedule(&self, id: String) -> Result<()> {
        let migration = &self.migration;
        let Some(description) = migration.source.describe_schedule(&id).await? else {
            return Ok(());
        };
        lock(&migration.report).schedules += 1;

        let next_ns = migration.next_action_ns(&id, &description).await?;
        match self.import_scheduler(&id, description, next_ns).await? {
            SchedulerImport::Open => return self.read_back_schedule(&id).await,
            SchedulerImport::Closed => {}
            SchedulerImport::IdTaken => migration.warn(
                KIND,
                &id,
                "the target has a schedule with its id by now, which is left as it is",
                &format!(
                    "compare it with the source's: `{}`",
                    migration.target.command("schedule describe")
                ),
            ),
            SchedulerImport::Refused(refusal) => migration.block(
                KIND,
                &id,
                &format!("the target refuses it: {refusal}"),
                &format!(
                    "create it there with `{}`, and repeat the command",
                    migration.target.command("schedule create")
                ),
            ),
        }
        Ok(())
    }

    /// For an abort: imports a schedule as paused, unless it was started. The cutover's import may still be on its way, and
    /// would start the schedule beside the source's. After this one, which has the same run id, it changes nothing.
    pub(super) async fn forestall_start(
        &self,
        id: &str,
        mut description: Description,
    ) -> Result<()> {
        let next_ns = self.migration.next_action_ns(id, &description).await?;
        let state = state(&mut description);
        if !state.paused {
            state.paused = true;
            state.notes = pause_note(next_ns, &state.notes);
        }

        let imported = self.import_scheduler(id, description, next_ns).await?;
        if matches!(imported, SchedulerImport::Open) {
            self.await_schedule(id).await?;
        }
        Ok(())
    }

    /// Imports the workflow that runs a schedule from the action at `next_ns` on, unless the target has it.
    async fn import_scheduler(
        &self,
        id: &str,
        description: Description,
        next_ns: i64,
    ) -> Result<SchedulerImport> {
        let migration = &self.migration;

        // Every command draws the same run id. So a schedule that was started, and that a user has deleted since, does not take
        // its actions again.
        let opened_ns = self.recorded(|record| record.opened_ns);
        let run_id = migration.shared_id(&format!("{opened_ns} {id}"));
        let scheduler = execution(&format!("{SCHEDULER_ID_PREFIX}{id}"), &run_id);
        if let Some(started) = migration.target.describe(&scheduler).await? {
            sometimes!("departure: schedule was started by a killed command");
            return Ok(if started.is_open() {
                SchedulerImport::Open
            } else {
                SchedulerImport::Closed
            });
        }
        if self.schedule_at_target(id).await?.is_some() {
            return Ok(SchedulerImport::IdTaken);
        }

        let now_ns = migration.now_ns();
        let cursor_ns = cursor_ns(&description, next_ns, now_ns);
        let args = self.scheduler_input(id, &description, cursor_ns).await?;
        let events = scheduler_events(description, &args, &run_id, now_ns);
        let refusal = self.import(&scheduler, &events).await?;
        Ok(refusal.map_or(SchedulerImport::Open, SchedulerImport::Refused))
    }

    async fn scheduler_input(
        &self,
        id: &str,
        description: &Description,
        cursor_ns: i64,
    ) -> Result<StartScheduleArgs> {
        let mut last = ScheduleCopy {
            schedule_id: id.into(),
            ..<_>::default()
        };
        self.migration
            .add_last_result(description, &mut last)
            .await?;

        let mut info = description.info.clone().unwrap_or_default();
        info.future_action_times.clear();
        info.buffer_size = 0;
        // Temporal skips the actions from before an update, and buffered ones may be that old.
        info.update_time = info.update_time.filter(|at| time_ns(Some(at)) <= cursor_ns);

        Ok(StartScheduleArgs {
            schedule: description.schedule.clone(),
            info: Some(info),
            state: Some(SchedulerState {
                namespace: self.migration.options.target.clone(),
                namespace_id: self.recorded(|record| record.target_namespace_id.clone()),
                schedule_id: id.into(),
                last_processed_time: time(cursor_ns),
                conflict_token: 1,
                need_refresh: true,
                last_completion_result: last.last_result,
                continued_failure: last.last_failure,
            }),
        })
    }

    /// Describes a schedule that was just imported, once the target's scheduler answers for it.
    async fn await_schedule(&self, id: &str) -> Result<Option<Description>> {
        let host = &self.migration.host;
        let deadline = host.uptime() + WORKER_START_TIMEOUT.get();
        loop {
            match self.schedule_at_target(id).await {
                Err(error) if error.is(&[Code::FailedPrecondition]) && host.uptime() < deadline => {
                    host.sleep(ASK_AGAIN_AFTER.get()).await;
                }
                described => return described,
            }
        }
    }

    /// Reports a blocker unless the target's scheduler answers for a schedule, and understands it.
    async fn read_back_schedule(&self, id: &str) -> Result<()> {
        let described = self.await_schedule(id).await?;

        #[allow(deprecated)]
        let problem = match described.map(|it| it.info.unwrap_or_default().invalid_schedule_error) {
            None => "the target has accepted its import, and does not have it".into(),
            Some(error) if error.is_empty() => return Ok(()),
            Some(error) => format!("the target cannot run it: {error}"),
        };
        let create = self.migration.target.command("schedule create");
        let remedy =
            format!("create it with `{create}` or update it there, and repeat the command");
        self.migration.block(KIND, id, &problem, &remedy);
        Ok(())
    }
}
