//! The replay check: an unmodified worker gets recorded histories as tasks, and its answers show whether its code fits them.
//!
//! Such a task is called a *probe*. `probes` makes them, `stand_in` gives them to the worker in place of a server, and
//! this module judges the answers.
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
    /// Its workflow id and run id, from which the workflow's code may derive other ids.
    pub execution: WorkflowExecution,
    /// Its namespace, if that is known. A history file need not name it.
    pub namespace: Option<String>,
    /// The task queue of the worker to ask, if that is not the one of the history.
    pub task_queue: Option<String>,
    /// Its events.
    pub history: History,
}

/// The result of the check of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The code fits the history.
    Replays,
    /// The code fits, but would have completed the run with the first result instead of the second.
    OtherResult(String, String),
    /// The code does not fit, for this reason.
    Fails(String),
    /// No worker has completed a task of the run, so any code fits.
    NotBegun,
    /// The run is pinned to another version than the worker's, which will never get it.
    Pinned,
}

impl Run {
    /// The task queue whose workers get the run's probes.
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

    /// The run's workflow type and commands as a text. Runs that took the same path through the code have the same shape.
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

    /// The deployment and build that the run is pinned to, according to its last completed task.
    fn pinned(&self) -> Option<(&str, &str)> {
        let last_completion =
            self.history
                .events()
                .iter()
                .rev()
                .find_map(|event| match &event.attributes {
                    Some(Attributes::WorkflowTaskCompletedEventAttributes(a)) => Some(a),
                    _ => None,
                });

        let version = last_completion
            .filter(|last_completion| {
                last_completion.versioning_behavior() == VersioningBehavior::Pinned
            })?
            .deployment_version
            .as_ref()?;
        Some((&version.deployment_name, &version.build_id))
    }
}

impl StandIn {
    /// Checks whether the worker's code fits a recorded run. It sends probes, which are workflow tasks and queries made
    /// from the history, until one fails. With `queries_only` the worker gets just a query, in which workflow code can
    /// have no effects.
    ///
    /// # Errors
    /// If the worker does not answer.
    pub async fn check(&self, run: &Run, queries_only: bool) -> Result<Verdict, NoAnswer> {
        let tasks = run.history.completed_tasks();
        let Some(last) = tasks.last() else {
            return Ok(Verdict::NotBegun);
        };

        // A run that is pinned to another version than this worker's would never be given to it.
        if let Some(pinned) = run.pinned()
            && let Some((deployment, build_id)) = self.version_of(run.task_queue())
            && pinned != (&deployment, &build_id)
        {
            return Ok(Verdict::Pinned);
        }

        // First, replay up to the last task after which the run only waited, and check that the code waits there too.
        // A query leaves the run in the worker's cache, so the only task that may follow it is one that goes on from there.
        let waiting = probes::last_waiting(&run.history, &tasks).filter(|_| !queries_only);
        if let Some(task) = waiting
            && let Some(message) = self.check_waiting(run, task).await?
        {
            return Ok(Verdict::Fails(message));
        }

        // The history is covered once the probes have compared all of its commands. A task's field `completed` is the
        // id of its WorkflowTaskCompleted event, and its field `last` that of the last event that it wrote.
        let mut is_covered = waiting.is_some_and(|task| task.last == last.last);
        let mut verdict = Verdict::Replays;
        // Second, have the task that closed the run executed once more, and compare its commands with the history.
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
                    let only_closes = last.last == last.completed + 1 && commands.len() == 1;
                    is_covered = follows_waiting && only_closes;
                    compare(&run.history, *last, &commands)
                }
                ProbeResponse::Result(_) => Verdict::Replays,
            };
        }

        if is_covered || matches!(verdict, Verdict::Fails(_)) {
            return Ok(verdict);
        }

        // Last, a query makes the worker replay the whole history.
        let failure = self.replay_by_query(run, *last).await?;
        Ok(failure.map_or(verdict, Verdict::Fails))
    }

    /// Checks that the history replays up to a task, and that the code then waits as the run did. Returns why not.
    async fn check_waiting(
        &self,
        run: &Run,
        task: CompletedTask,
    ) -> Result<Option<String>, NoAnswer> {
        if let Some(message) = self.replay_by_query(run, task).await? {
            return Ok(Some(message));
        }

        Ok(match self.ask(run, probes::idle_task(run, task)).await? {
            ProbeResponse::Failed(message) => Some(message),
            ProbeResponse::Commands(commands, _) if !commands.is_empty() => Some(format!(
                "the code goes on with {} where the history does not",
                describe_commands(&commands)
            )),
            _ => None,
        })
    }

    /// Makes the worker replay the history up to a task, by sending it a stack trace query. Returns the worker's
    /// message if the replay fails.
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
        // This error means that the worker had cached a longer history of this run, from another file. It has dropped
        // that now, so the query is repeated.
        if failure
            .as_ref()
            .is_some_and(|message| message.contains("Query expired"))
        {
            failure = ask().await?.err();
        }

        // An SDK whose stack trace query is switched off says so only after a successful replay.
        let is_about_query = |message: &str| {
            message
                .to_lowercase()
                .replace('_', " ")
                .contains("stack trace")
        };
        Ok(failure.filter(|message| is_nondeterminism(message) || !is_about_query(message)))
    }

    /// Sends a query to the run as it was after a task. The inner error is the worker's message.
    ///
    /// # Errors
    /// If the worker does not answer.
    pub async fn query(
        &self,
        run: &Run,
        task: CompletedTask,
        query: WorkflowQuery,
    ) -> Result<Result<Option<Payloads>, String>, NoAnswer> {
        let response = self.ask(run, probes::query(run, task, query)).await?;
        Ok(match response {
            ProbeResponse::Result(result) => Ok(result),
            ProbeResponse::Failed(message) => Err(message),
            ProbeResponse::Commands(..) => Err("the worker answered a query with commands".into()),
        })
    }
}

/// The type of the event that a command writes. `None` for the commands that SDKs add by themselves.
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

/// An event type as Temporal's tools print it, such as `TimerStarted`.
fn name_of(kind: EventType) -> String {
    mainstay_api::camel(kind.as_str_name().trim_start_matches("EVENT_TYPE_"))
}

/// Lists commands for a message: activities by their type, and all others by the type of the command.
fn describe_commands(commands: &[Command]) -> String {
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

/// Whether the commands of a repeated task may rightly differ from the history. A task that is not replayed takes the
/// new branch of a patch, which records a marker, and follows the flags of today's SDK. A replay would follow the history.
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
    let has_marker = commands
        .iter()
        .any(|command| command.command_type() == CommandType::RecordMarker);
    has_marker
        || differ(&flags.lang_used_flags, &recorded.lang_used_flags)
        || differ(&flags.core_used_flags, &recorded.core_used_flags)
}

/// Compares the commands of a run's last task with the events that it had written. If their types fit and the run
/// completed, the results are compared too, unless the recorded one is neither JSON nor null, as when it is encrypted.
fn compare(history: &History, task: CompletedTask, commands: &[Command]) -> Verdict {
    // These are the events after the task's WorkflowTaskCompleted event, up to the last one that it wrote.
    let recorded: Vec<EventType> = (task.completed + 1..=task.last)
        .map(|id| history.kind(id))
        .filter(|kind| *kind != EventType::WorkflowExecutionUpdateCompleted)
        .collect();
    let fits = commands
        .iter()
        .filter_map(event_of)
        .eq(recorded.iter().copied());
    if !fits {
        let recorded = recorded
            .into_iter()
            .map(name_of)
            .collect::<Vec<_>>()
            .join(", ");
        return Verdict::Fails(format!(
            "the code's last task has {} where the history has {recorded}",
            describe_commands(commands)
        ));
    }

    let last_event = history
        .events()
        .get(task.last - 1)
        .and_then(|event| event.attributes.as_ref());
    let last_command = commands
        .last()
        .and_then(|command| command.attributes.as_ref());
    if let Some(Attributes::WorkflowExecutionCompletedEventAttributes(event)) = last_event
        && let Some(Commanded::CompleteWorkflowExecutionCommandAttributes(command)) = last_command
        && is_plain(event.result.as_ref())
    {
        let recorded_result = shown(event.result.as_ref());
        let replayed_result = shown(command.result.as_ref());
        if replayed_result != recorded_result {
            return Verdict::OtherResult(replayed_result, recorded_result);
        }
    }
    Verdict::Replays
}
