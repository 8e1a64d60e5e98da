//! The replay check: an unmodified worker gets recorded histories as tasks, and its answers show whether its code fits them.
//!
//! `probes` makes the tasks, `stand_in` gives them to the worker instead of a server, and this module judges the answers.
//!
//! (Rules: docs/internals/testing-workflows.md, "Replay check".)

mod activities;
mod location;
mod probes;
mod restart;
mod stand_in;

use std::collections::BTreeSet;

use mainstay_api::temporal::command::v1::{Command, command::Attributes as Commanded};
use mainstay_api::temporal::common::v1::{Payloads, WorkflowExecution};
use mainstay_api::temporal::enums::v1::{CommandType, EventType, VersioningBehavior};
use mainstay_api::temporal::history::v1::history_event::Attributes;
use mainstay_api::temporal::query::v1::WorkflowQuery;
use mainstay_api::temporal::sdk::v1::WorkflowTaskCompletedMetadata;
use mainstay_chaos::is_nondeterminism;
use mainstay_histories::{CompletedTask, History};

use crate::payloads::{is_plain, shown};
pub use activities::Registration;
pub use restart::Restart;
use stand_in::ProbeResponse;
pub use stand_in::{NoAnswer, StandIn};

/// Every SDK answers this query, or says that it is switched off, after it has replayed the history.
const STACK_TRACE: &str = "__stack_trace";

/// A recorded run.
#[derive(Debug)]
pub struct Run {
    /// Its ids, from which code may make others.
    pub execution: WorkflowExecution,
    /// Files need not say it.
    pub namespace: Option<String>,
    /// The task queue of the worker to ask, if that is not the one of the history.
    pub task_queue: Option<String>,
    /// Its events.
    pub history: History,
}

/// What came of the check of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The code fits.
    Replays,
    /// It fits, and would have completed the run with the first result instead of the second.
    OtherResult(String, String),
    /// It does not, and why.
    Fails(String),
    /// No worker has completed a task of the run, so any code fits.
    NotBegun,
    /// The run is pinned to another version than the worker's, which will never get it.
    Pinned,
}

impl Run {
    /// The task queue whose workers get it.
    #[must_use]
    pub fn task_queue(&self) -> &str {
        let recorded = self
            .history
            .started()
            .task_queue
            .as_ref()
            .map_or("", |queue| &queue.name);
        self.task_queue.as_deref().unwrap_or(recorded)
    }

    /// What runs have in common that took the same way through the code: their type and commands.
    #[must_use]
    pub fn shape(&self) -> String {
        let commands = self
            .history
            .events()
            .iter()
            .filter(|event| History::is_of_command(event.event_type()));
        let words = commands.map(|event| match &event.attributes {
            Some(Attributes::ActivityTaskScheduledEventAttributes(a)) => {
                a.activity_type.clone().unwrap_or_default().name
            }
            _ => event.event_type.to_string(),
        });
        [self.history.workflow_type().to_owned()]
            .into_iter()
            .chain(words)
            .collect::<Vec<_>>()
            .join(" ")
    }

    /// The deployment and build that the run is pinned to.
    fn pinned(&self) -> Option<(&str, &str)> {
        let last = self
            .history
            .events()
            .iter()
            .rev()
            .find_map(|event| match &event.attributes {
                Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => Some(a),
                _ => None,
            });
        let version = last
            .filter(|last| last.versioning_behavior() == VersioningBehavior::Pinned)?
            .deployment_version
            .as_ref()?;
        Some((&version.deployment_name, &version.build_id))
    }
}

impl StandIn {
    /// Sends the probes one after the other, until one fails. `queries_only`: just a query, with which no code can have effects.
    ///
    /// # Errors
    /// If the worker does not answer.
    pub async fn check(&self, run: &Run, queries_only: bool) -> Result<Verdict, NoAnswer> {
        let tasks = run.history.completed_tasks();
        let Some(last) = tasks.last() else {
            return Ok(Verdict::NotBegun);
        };
        if let (Some(pinned), Some(own)) = (run.pinned(), self.version_of(run.task_queue()))
            && pinned != (&own.0, &own.1)
        {
            return Ok(Verdict::Pinned);
        }
        // A query leaves the run in the worker's cache, so the only task that may follow it is one that goes on from there.
        let waiting = probes::last_waiting(&run.history, &tasks).filter(|_| !queries_only);
        if let Some(task) = waiting {
            if let Some(message) = self.replay_by_query(run, task).await? {
                return Ok(Verdict::Fails(message));
            }
            match self.ask(run, probes::idle_task(run, task)).await? {
                ProbeResponse::Failed(message) => return Ok(Verdict::Fails(message)),
                ProbeResponse::Commands(commands, _) if !commands.is_empty() => {
                    return Ok(Verdict::Fails(format!(
                        "the code goes on with {} where the history does not",
                        named(&commands)
                    )));
                }
                _ => {}
            }
        }
        let (mut verdict, mut is_covered) = (
            Verdict::Replays,
            waiting.is_some_and(|task| task.last == last.last),
        );
        if let Some(probe) = probes::closing_task(run, &tasks).filter(|_| !queries_only) {
            verdict = match self.ask(run, probe).await? {
                ProbeResponse::Failed(message) => Verdict::Fails(message),
                ProbeResponse::Commands(commands, flags)
                    if took_other_branch(&run.history, *last, &commands, &flags) =>
                {
                    Verdict::Replays
                }
                ProbeResponse::Commands(commands, _) => {
                    // In a task that only closes the run, a replay has nothing more to compare.
                    let follows_waiting = tasks.iter().rev().nth(1).map(|task| task.last)
                        == waiting.map(|task| task.last);
                    is_covered =
                        follows_waiting && last.last == last.completed + 1 && commands.len() == 1;
                    compare(&run.history, *last, &commands)
                }
                ProbeResponse::Result(_) => Verdict::Replays,
            };
        }
        if is_covered || matches!(verdict, Verdict::Fails(_)) {
            return Ok(verdict);
        }
        Ok(self
            .replay_by_query(run, *last)
            .await?
            .map_or(verdict, Verdict::Fails))
    }

    /// Answers why the history up to a task does not replay, if it does not.
    async fn replay_by_query(
        &self,
        run: &Run,
        task: CompletedTask,
    ) -> Result<Option<String>, NoAnswer> {
        let ask = || {
            self.query(
                run,
                task,
                WorkflowQuery {
                    query_type: STACK_TRACE.into(),
                    ..WorkflowQuery::default()
                },
            )
        };
        let mut failure = ask().await?.err();
        // The worker still had a longer history of this run from another file, and has dropped it now.
        if failure
            .as_ref()
            .is_some_and(|message| message.contains("Query expired"))
        {
            failure = ask().await?.err();
        }
        Ok(failure.filter(|message| {
            is_nondeterminism(message)
                || !message
                    .to_lowercase()
                    .replace('_', " ")
                    .contains("stack trace")
        }))
    }

    /// Asks a query of the run as it was behind a task. The inner error is the worker's.
    ///
    /// # Errors
    /// If the worker does not answer.
    pub async fn query(
        &self,
        run: &Run,
        task: CompletedTask,
        query: WorkflowQuery,
    ) -> Result<Result<Option<Payloads>, String>, NoAnswer> {
        Ok(
            match self.ask(run, probes::query(run, task, query)).await? {
                ProbeResponse::Result(result) => Ok(result),
                ProbeResponse::Failed(message) => Err(message),
                ProbeResponse::Commands(..) => {
                    Err("the worker answered a query with commands".into())
                }
            },
        )
    }
}

/// The event that a command writes. None for those that workers add by themselves.
fn event_of(command: &Command) -> Option<EventType> {
    use {CommandType as C, EventType as E};
    Some(match command.command_type() {
        C::ScheduleActivityTask => E::ActivityTaskScheduled,
        C::RequestCancelActivityTask => E::ActivityTaskCancelRequested,
        C::StartTimer => E::TimerStarted,
        C::CancelTimer => E::TimerCanceled,
        C::CompleteWorkflowExecution => E::WorkflowExecutionCompleted,
        C::FailWorkflowExecution => E::WorkflowExecutionFailed,
        C::CancelWorkflowExecution => E::WorkflowExecutionCanceled,
        C::ContinueAsNewWorkflowExecution => E::WorkflowExecutionContinuedAsNew,
        C::RequestCancelExternalWorkflowExecution => {
            E::RequestCancelExternalWorkflowExecutionInitiated
        }
        C::SignalExternalWorkflowExecution => E::SignalExternalWorkflowExecutionInitiated,
        C::StartChildWorkflowExecution => E::StartChildWorkflowExecutionInitiated,
        C::UpsertWorkflowSearchAttributes => E::UpsertWorkflowSearchAttributes,
        C::ModifyWorkflowProperties => E::WorkflowPropertiesModified,
        C::ScheduleNexusOperation => E::NexusOperationScheduled,
        C::RequestCancelNexusOperation => E::NexusOperationCancelRequested,
        C::RecordMarker | C::ProtocolMessage | C::Unspecified => return None,
    })
}

fn name_of(kind: EventType) -> String {
    mainstay_api::camel(kind.as_str_name().trim_start_matches("EVENT_TYPE_"))
}

fn named(commands: &[Command]) -> String {
    let name = |command: &Command| match &command.attributes {
        Some(Commanded::ScheduleActivityTaskCommandAttributes(a)) => {
            format!(
                "activity {}",
                a.activity_type.clone().unwrap_or_default().name
            )
        }
        _ => mainstay_api::camel(
            command
                .command_type()
                .as_str_name()
                .trim_start_matches("COMMAND_TYPE_"),
        ),
    };
    if commands.is_empty() {
        "no command".into()
    } else {
        commands.iter().map(name).collect::<Vec<_>>().join(", ")
    }
}

/// A task that is not replayed takes the new branch of a patch, and follows the flags of today's SDK. A replay would follow the history.
fn took_other_branch(
    history: &History,
    task: CompletedTask,
    commands: &[Command],
    flags: &WorkflowTaskCompletedMetadata,
) -> bool {
    let recorded = match history
        .events()
        .get(task.completed - 1)
        .and_then(|event| event.attributes.as_ref())
    {
        Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => {
            a.sdk_metadata.clone().unwrap_or_default()
        }
        _ => WorkflowTaskCompletedMetadata::default(),
    };
    let differ = |now: &[u32], then: &[u32]| BTreeSet::from_iter(now) != BTreeSet::from_iter(then);
    commands
        .iter()
        .any(|command| command.command_type() == CommandType::RecordMarker)
        || differ(&flags.lang_used_flags, &recorded.lang_used_flags)
        || differ(&flags.core_used_flags, &recorded.core_used_flags)
}

/// Compares the commands of a run's last task with the events that it had written.
fn compare(history: &History, task: CompletedTask, commands: &[Command]) -> Verdict {
    let recorded = (task.completed + 1..=task.last).map(|id| history.kind(id));
    let recorded: Vec<EventType> = recorded
        .filter(|kind| *kind != EventType::WorkflowExecutionUpdateCompleted)
        .collect();
    if !commands
        .iter()
        .filter_map(event_of)
        .eq(recorded.iter().copied())
    {
        let recorded = recorded
            .into_iter()
            .map(name_of)
            .collect::<Vec<_>>()
            .join(", ");
        return Verdict::Fails(format!(
            "the code's last task has {} where the history has {recorded}",
            named(commands)
        ));
    }
    let then = history
        .events()
        .get(task.last - 1)
        .and_then(|event| event.attributes.as_ref());
    match (
        then,
        commands
            .last()
            .and_then(|command| command.attributes.as_ref()),
    ) {
        (
            Some(Attributes::WorkflowExecutionCompletedEventAttributes(then)),
            Some(Commanded::CompleteWorkflowExecutionCommandAttributes(now)),
        ) if is_plain(then.result.as_ref())
            && shown(then.result.as_ref()) != shown(now.result.as_ref()) =>
        {
            Verdict::OtherResult(shown(now.result.as_ref()), shown(then.result.as_ref()))
        }
        _ => Verdict::Replays,
    }
}
