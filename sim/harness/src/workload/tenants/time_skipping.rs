//! A workflow with a clock of its own sleeps and backs off for days, and continues as new. Then one of its runs is forked at a random event.
//! Nothing here would end within a simulated run if time were not skipped.

use std::pin::pin;
use std::time::Duration;

use futures_util::future::select;
use mainstay_api::RawHistory;
use mainstay_api::admin::ImportWorkflowRequest;
use mainstay_api::log::Fork;
use mainstay_api::temporal::command::v1::{
    Command, ContinueAsNewWorkflowExecutionCommandAttributes, command::Attributes,
};
use mainstay_api::temporal::common::v1::{RetryPolicy, TimeSkippingConfig, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{CommandType, EventType};
use mainstay_api::temporal::failure::v1::{ApplicationFailureInfo, Failure, failure::FailureInfo};
use mainstay_api::temporal::history::v1::{HistoryEvent, history_event::Attributes as Event};
use mainstay_api::temporal::workflowservice::v1 as api;
use mainstay_base::{Prng, sometimes};
use mainstay_histories::History;
use mainstay_runtime::AsyncRuntime;
use mainstay_sim_runtime::{SimRuntime, draw};
use prost::Message;
use tonic::{Code, Status};

use crate::client::namespace::{Namespace, nanos, retry, succeed};
use crate::client::{TASK_QUEUE, task_queue};
use crate::conventions::{payloads, text};
use crate::coverage;
use crate::oracle::never_early::TOLERANCE;
use crate::violation::{Invariant, ensure};
use crate::worker::commands;
use crate::worker::plan::{Habit, Step as PlannedStep};

/// Every wait is a multiple of it. No wrong clock is off by that much, so none fires a timer.
const UNIT: Duration = Duration::from_hours(72);
/// Between the clocks of two shards, if each is wrong by a day. A skip that is lost costs more.
const SKEW_MAX_NS: i64 = Duration::from_hours(48).as_nanos() as i64;
const FORK: &str = "fork";

#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
enum Step {
    /// For so many units, beside a longer timer that is cancelled then.
    Sleep(u32),
    /// Its first attempt fails, and each back-off is one unit.
    Activity,
    ContinueAsNew,
}

/// The parameters of this tenant.
#[derive(Clone, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct TimeSkipping {
    steps: Vec<Step>,
}

impl TimeSkipping {
    pub(super) fn draw(prng: &mut Prng) -> Self {
        let count = 2 + prng.below(5);
        let step = |_| match prng.below(5) {
            0 => Step::ContinueAsNew,
            1 | 2 => Step::Activity,
            _ => Step::Sleep(1 + prng.below(10) as u32),
        };
        Self {
            steps: (0..count).map(step).collect(),
        }
    }

    pub(super) async fn work(&self, namespace: &Namespace) {
        let workers = select(
            Box::pin(self.decide(namespace)),
            Box::pin(run_activities(namespace)),
        );
        select(pin!(self.start_and_fork(namespace)), workers).await;
    }

    async fn start_and_fork(&self, namespace: &Namespace) {
        let config = TimeSkippingConfig {
            enabled: true,
            max_session_skip_count: 10_000,
            ..Default::default()
        };
        let request = api::StartWorkflowExecutionRequest {
            input: payloads("0"),
            time_skipping_config: Some(config),
            ..namespace.start_request("original")
        };
        let chain = self
            .await_chain(namespace, namespace.start(request).await, 0)
            .await;
        let (run, events) = &chain[draw(0..chain.len() as u64) as usize];
        let (fork, kept) = fork(namespace, events).await;
        SimRuntime::sleep(Duration::from_millis(draw(0..3_000))).await;
        let paused = namespace.history(&fork).await;
        let kinds = |events: &[HistoryEvent]| {
            events
                .iter()
                .map(HistoryEvent::event_type)
                .collect::<Vec<_>>()
        };
        let has_moved = |kind: &EventType| {
            [
                EventType::WorkflowTaskCompleted,
                EventType::WorkflowExecutionTimeSkippingTransitioned,
            ]
            .contains(kind)
        };
        let is_kept = kinds(&paused).starts_with(&kinds(&events[..kept]));
        ensure(
            is_kept && !kinds(&paused[kept..]).iter().any(has_moved),
            Invariant::ForksFollowOriginals,
            || {
                format!(
                    "a paused fork of {:?} at event {kept} has {:?}",
                    kinds(events),
                    kinds(&paused)
                )
            },
        );
        unpause(namespace, &fork).await;
        self.await_chain(namespace, fork, kept).await;
        ensure(
            namespace.history(run).await == *events,
            Invariant::ForksFollowOriginals,
            || format!("the fork has changed {run:?}"),
        );
    }

    /// Answers the runs, once the last has completed all steps. The first has `kept` events of another workflow.
    async fn await_chain(
        &self,
        namespace: &Namespace,
        mut run: WorkflowExecution,
        kept: usize,
    ) -> Vec<(WorkflowExecution, Vec<HistoryEvent>)> {
        let mut chain = Vec::new();
        loop {
            let events = namespace.history(&run).await;
            match events.last().and_then(|last| last.attributes.clone()) {
                Some(Event::WorkflowExecutionContinuedAsNewEventAttributes(it)) => {
                    let next = WorkflowExecution {
                        run_id: it.new_execution_run_id,
                        ..run.clone()
                    };
                    chain.push((std::mem::replace(&mut run, next), events));
                }
                Some(Event::WorkflowExecutionCompletedEventAttributes(_)) => {
                    chain.push((run, events));
                    self.check(&chain, kept);
                    return chain;
                }
                _ => SimRuntime::sleep(Duration::from_secs(1)).await,
            }
        }
    }

    fn check(&self, chain: &[(WorkflowExecution, Vec<HistoryEvent>)], kept: usize) {
        let (mut now_ns, mut skew_ns) = (0, 0);
        for (number, (run, events)) in chain.iter().enumerate() {
            let time_of = |id: i64| nanos(events[id as usize - 1].event_time);
            for event in events {
                let at_ns = nanos(event.event_time);
                let is_right = match &event.attributes {
                    Some(
                        Event::WorkflowExecutionStartedEventAttributes(_)
                        | Event::WorkflowTaskStartedEventAttributes(_),
                    ) => {
                        sometimes!(
                            at_ns < now_ns,
                            "rare excuse: a fork's shard has an earlier time than its original's"
                        );
                        at_ns + skew_ns >= now_ns
                    }
                    Some(Event::WorkflowExecutionTimeSkippingTransitionedEventAttributes(it)) => {
                        coverage::met("skip-time");
                        (now_ns, skew_ns) = (nanos(it.target_time), 0);
                        now_ns > at_ns
                    }
                    Some(Event::TimerFiredEventAttributes(it)) => {
                        let step = it
                            .timer_id
                            .parse()
                            .ok()
                            .and_then(|step: usize| self.steps.get(step));
                        let waited = Duration::from_nanos(
                            (at_ns - time_of(it.started_event_id)).max(0) as u64,
                        );
                        // That of a fork has also waited for the fork.
                        let is_late =
                            |units| waited > UNIT * (units + 1) && run.workflow_id != FORK;
                        matches!(step, Some(&Step::Sleep(units)) if waited + TOLERANCE >= UNIT * units && !is_late(units))
                    }
                    _ => true,
                };
                ensure(is_right, Invariant::SkipsAreExact, || {
                    format!("{run:?}, whose clock was at {now_ns}: {event:?}")
                });
                if number == 0 && event.event_id == kept as i64 {
                    skew_ns = SKEW_MAX_NS;
                }
            }
        }
        let done = chain.last().map(|(_, events)| steps_done(events));
        ensure(
            done == Some(self.steps.len()),
            Invariant::ResultFollowsHistory,
            || format!("{done:?} of {:?} were done", self.steps),
        );
    }

    async fn decide(&self, namespace: &Namespace) {
        loop {
            let task = succeed!(
                namespace,
                stub.poll_workflow_task_queue,
                namespace.poll_request(TASK_QUEUE)
            );
            let Some(run) = &task.workflow_execution else {
                continue;
            };
            let request = api::RespondWorkflowTaskCompletedRequest {
                namespace: namespace.name.into(),
                commands: self.commands(&namespace.history(run).await),
                task_token: task.task_token,
                ..Default::default()
            };
            accept_late(
                namespace,
                retry!(namespace, stub.respond_workflow_task_completed, request),
            );
        }
    }

    fn commands(&self, events: &[HistoryEvent]) -> Vec<Command> {
        let count = |kinds: &[EventType]| {
            events
                .iter()
                .filter(|event| kinds.contains(&event.event_type()))
                .count()
        };
        let begun =
            count(&[EventType::TimerStarted]) / 2 + count(&[EventType::ActivityTaskScheduled]);
        let done = steps_done(events);
        if first_step(events) + begun > done {
            return Vec::new();
        }
        let has_slept = count(&[EventType::TimerFired]) > count(&[EventType::TimerCanceled]);
        let mut all = Vec::from_iter(has_slept.then(|| commands::cancel_timer("longer")));
        match self.steps.get(done) {
            Some(Step::Sleep(units)) => {
                let millis = (UNIT * *units).as_millis() as u64;
                all.extend([
                    commands::start_timer("longer", 3 * millis),
                    commands::start_timer(&done.to_string(), millis),
                ]);
            }
            Some(Step::Activity) => all.push(activity(done)),
            Some(Step::ContinueAsNew) => {
                let input = payloads(&(done + 1).to_string());
                let attributes = ContinueAsNewWorkflowExecutionCommandAttributes {
                    input,
                    ..Default::default()
                };
                let attributes =
                    Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(attributes);
                all.push(commands::command(
                    CommandType::ContinueAsNewWorkflowExecution,
                    attributes,
                ));
            }
            None => all.push(commands::complete("")),
        }
        all
    }
}

fn first_step(events: &[HistoryEvent]) -> usize {
    let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &events[0].attributes
    else {
        return 0;
    };
    text(started.input.as_ref()).parse().expect("a step")
}

fn steps_done(events: &[HistoryEvent]) -> usize {
    let ends = [EventType::TimerFired, EventType::ActivityTaskCompleted];
    first_step(events)
        + events
            .iter()
            .filter(|event| ends.contains(&event.event_type()))
            .count()
}

fn activity(step: usize) -> Command {
    let mut command = commands::schedule(
        &step.to_string(),
        PlannedStep::Activity {
            millis: 0,
            failures: 1,
            habit: Habit::Plain,
        },
    );
    if let Some(Attributes::ScheduleActivityTaskCommandAttributes(it)) = &mut command.attributes {
        let initial_interval = UNIT.try_into().ok();
        it.retry_policy = Some(RetryPolicy {
            initial_interval,
            backoff_coefficient: 1.0,
            ..RetryPolicy::default()
        });
    }
    command
}

async fn run_activities(namespace: &Namespace) {
    let name = || namespace.name.to_owned();
    loop {
        let poll = api::PollActivityTaskQueueRequest {
            namespace: name(),
            task_queue: task_queue(),
            ..Default::default()
        };
        let task = succeed!(namespace, stub.poll_activity_task_queue, poll);
        let task_token = task.task_token;
        if task.attempt == 1 {
            let failure_info = Some(FailureInfo::ApplicationFailureInfo(
                ApplicationFailureInfo::default(),
            ));
            let failure = Some(Failure {
                failure_info,
                ..Failure::default()
            });
            let request = api::RespondActivityTaskFailedRequest {
                namespace: name(),
                task_token,
                failure,
                ..Default::default()
            };
            accept_late(
                namespace,
                retry!(namespace, stub.respond_activity_task_failed, request),
            );
        } else if !task_token.is_empty() {
            let request = api::RespondActivityTaskCompletedRequest {
                namespace: name(),
                task_token,
                ..Default::default()
            };
            accept_late(
                namespace,
                retry!(namespace, stub.respond_activity_task_completed, request),
            );
        }
    }
}

/// The task may have timed out, or an earlier try may have ended it.
fn accept_late<T>(namespace: &Namespace, answer: Result<T, Status>) {
    if let Some(status) = answer
        .err()
        .filter(|status| status.code() != Code::NotFound)
    {
        namespace.refused("the answer to a task", &status);
    }
}

/// Answers the paused fork, and how many events it has kept.
async fn fork(namespace: &Namespace, events: &[HistoryEvent]) -> (WorkflowExecution, usize) {
    coverage::met("fork-workflow");
    let mut events = events.to_vec();
    if let Some(Event::WorkflowExecutionStartedEventAttributes(started)) = &mut events[0].attributes
    {
        started.workflow_id = FORK.into();
    }
    let history = History::new(
        events
            .iter()
            .map(|event| event.encode_to_vec().into())
            .collect(),
    )
    .expect("a history");
    let kept = history
        .cut(draw(2..events.len() as u64 + 1) as usize)
        .expect("it had a task")
        .event;
    let request = ImportWorkflowRequest {
        namespace: namespace.name.into(),
        workflow_id: FORK.into(),
        history: Some(RawHistory {
            events: history.encoded()[..kept].to_vec(),
        }),
        request_id: FORK.into(),
        fork: Some(Fork {
            event_ns: history.time_ns(kept),
            is_paused: true,
            forked_children: Vec::new(),
        }),
        ..Default::default()
    };
    let run_id = succeed!(namespace, admin.import_workflow, request).run_id;
    (
        WorkflowExecution {
            workflow_id: FORK.into(),
            run_id,
        },
        kept,
    )
}

async fn unpause(namespace: &Namespace, run: &WorkflowExecution) {
    let request = api::UnpauseWorkflowExecutionRequest {
        namespace: namespace.name.into(),
        workflow_id: run.workflow_id.clone(),
        run_id: run.run_id.clone(),
        ..Default::default()
    };
    // An earlier try may have done it. If not, the fork never completes.
    let _may_be_refused = retry!(namespace, stub.unpause_workflow_execution, request);
}
