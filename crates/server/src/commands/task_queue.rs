//! `mainstay task-queue …`: concurrency limits and pauses, which `temporal task-queue` does not have.

use clap::{Args, Subcommand};
use mainstay_api::admin::{
    GetTaskQueueLimitsRequest, ListTaskQueueLimitsRequest, SetTaskQueueLimitsRequest,
    TaskQueueLimits,
};
use mainstay_base::Timestamp;
use mainstay_calendar::rfc3339;
use mainstay_runtime::AsyncRuntime;
use mainstay_runtime_tokio::TokioRuntime;
use serde::Serialize;

use crate::client::{ClientError, ClientFlags, Target};
use crate::global_flags::Global;
use crate::output::{UnknownFormat, printable, say, to_json, wants_json};

/// The identity that a queue records as the author of a change.
const IDENTITY: &str = "mainstay-cli";

#[derive(Debug, Subcommand)]
pub enum TaskQueueCommand {
    /// Limits how many activities of a task queue run at once, across all workers.
    Limit {
        /// Activities that may run at once.
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true, required_unless_present_any = ["max_running_per_key", "clear"])]
        max_running: Option<i32>,
        /// The same for each fairness key. Activities without a key count as one key.
        #[arg(long, value_name = "COUNT", allow_negative_numbers = true)]
        max_running_per_key: Option<i32>,
        /// Removes the limits that are not given.
        #[arg(long)]
        clear: bool,
        #[command(flatten)]
        change: ChangeFlags,
    },
    /// Stops handing out the activities of a task queue. Those that run go on.
    Pause(ChangeFlags),
    /// Hands out the activities of a paused task queue again.
    Resume(ChangeFlags),
    /// Shows the limits of a task queue and how many activities run and wait.
    Describe {
        /// The task queue. Default: all that are limited or paused.
        #[arg(long, short = 't', value_name = "NAME")]
        task_queue: Option<String>,
        #[command(flatten)]
        place: NamespaceFlags,
    },
}

/// Where a task queue is.
#[derive(Debug, Args)]
pub struct NamespaceFlags {
    /// The namespace. Also TEMPORAL_NAMESPACE. Default: default.
    #[arg(long, short = 'n', value_name = "NAMESPACE")]
    pub namespace: Option<String>,
    #[command(flatten)]
    pub client: ClientFlags,
}

/// Flags of the commands that change a task queue.
#[derive(Debug, Args)]
pub struct ChangeFlags {
    /// The task queue.
    #[arg(long, short = 't', value_name = "NAME")]
    pub task_queue: String,
    /// Why, for whoever looks at the queue.
    #[arg(long, value_name = "TEXT")]
    pub reason: Option<String>,
    /// Accepts a task queue that has no worker and no task yet.
    #[arg(long)]
    pub allow_unknown: bool,
    #[command(flatten)]
    pub place: NamespaceFlags,
}

/// Why a `task-queue` command has failed.
#[derive(Debug, thiserror::Error)]
pub enum TaskQueueError {
    #[error(transparent)]
    OutputFormat(#[from] UnknownFormat),
    #[error(transparent)]
    Client(#[from] ClientError),
    #[error("{}", printable(&.0.to_string()))]
    ReadRefused(#[source] ClientError),
    /// The server's advice names a field of the request, for which this command has a flag.
    #[error("{}", printable(&.0.to_string()).replace("pass allow_unknown", "pass --allow-unknown"))]
    ChangeRefused(#[source] ClientError),
}

/// Runs a `task-queue` command, and prints the queues that it has changed or read.
pub fn run(global: &Global, command: &TaskQueueCommand) -> Result<(), TaskQueueError> {
    let is_json = wants_json(global)?;

    let paused = |paused| SetTaskQueueLimitsRequest {
        paused: Some(paused),
        ..Default::default()
    };
    let queues = match command {
        &TaskQueueCommand::Limit {
            max_running,
            max_running_per_key,
            clear,
            ref change,
        } => set(
            change,
            SetTaskQueueLimitsRequest {
                max_running,
                max_running_per_key,
                clear,
                ..Default::default()
            },
        ),
        TaskQueueCommand::Pause(change) => set(change, paused(true)),
        TaskQueueCommand::Resume(change) => set(change, paused(false)),
        TaskQueueCommand::Describe { task_queue, place } => describe(place, task_queue.clone()),
    }?;

    let summaries: Vec<QueueSummary> = queues.into_iter().map(QueueSummary::of).collect();
    let is_list = matches!(
        command,
        TaskQueueCommand::Describe {
            task_queue: None,
            ..
        }
    );
    match summaries.as_slice() {
        [one] if is_json && !is_list => say(to_json(one)),
        all if is_json => say(to_json(&all)),
        [] => say("no task queue is limited or paused"),
        all => say(all
            .iter()
            .map(QueueSummary::text)
            .collect::<Vec<_>>()
            .join("\n\n")),
    }
    Ok(())
}

/// Completes `change` by the flags that all changes share, sends it, and returns the queue's new state.
fn set(
    flags: &ChangeFlags,
    change: SetTaskQueueLimitsRequest,
) -> Result<Vec<TaskQueueLimits>, TaskQueueError> {
    let target = Target::new(
        &flags.place.client.connect,
        flags.place.namespace.as_deref(),
    )?;
    let request = SetTaskQueueLimitsRequest {
        namespace: target.namespace().into(),
        task_queue: flags.task_queue.clone(),
        reason: flags.reason.clone().unwrap_or_default(),
        identity: IDENTITY.into(),
        allow_unknown: flags.allow_unknown,
        ..change
    };

    TokioRuntime::new(1).block_on(async {
        let response = target.admin().await?.set_task_queue_limits(request).await;
        let response =
            response.map_err(|status| TaskQueueError::ChangeRefused(target.call_error(&status)))?;
        Ok(vec![response.into_inner()])
    })
}

/// Returns the state of one task queue or, without a name, of all that are limited or paused.
fn describe(
    place: &NamespaceFlags,
    task_queue: Option<String>,
) -> Result<Vec<TaskQueueLimits>, TaskQueueError> {
    let target = Target::new(&place.client.connect, place.namespace.as_deref())?;
    let refused = |status| TaskQueueError::ReadRefused(target.call_error(&status));

    TokioRuntime::new(1).block_on(async {
        let mut admin = target.admin().await?;
        let namespace = target.namespace().to_owned();

        let names = match task_queue {
            Some(name) => vec![name],
            None => {
                let request = ListTaskQueueLimitsRequest {
                    namespace: namespace.clone(),
                };
                let response = admin
                    .list_task_queue_limits(request)
                    .await
                    .map_err(refused)?;
                let queues = response.into_inner().task_queues;
                queues.into_iter().map(|queue| queue.task_queue).collect()
            }
        };

        let mut queues = Vec::new();
        for task_queue in names {
            let request = GetTaskQueueLimitsRequest {
                namespace: namespace.clone(),
                task_queue,
            };
            let response = admin
                .get_task_queue_limits(request)
                .await
                .map_err(refused)?;
            queues.push(response.into_inner());
        }
        Ok(queues)
    })
}

/// A task queue as the commands print it. The keys are those of the HTTP API.
#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct QueueSummary {
    task_queue: String,
    max_running: Option<i32>,
    max_running_per_key: Option<i32>,
    paused: bool,
    running: Option<i32>,
    full_keys: i32,
    waiting: i32,
    reason: String,
    identity: String,
    update_time: Option<String>,
}

impl QueueSummary {
    /// Converts the server's answer into the form that is printed, with the time of the last change as RFC 3339.
    fn of(limits: TaskQueueLimits) -> Self {
        let TaskQueueLimits {
            task_queue,
            max_running,
            max_running_per_key,
            paused,
            reason,
            identity,
            update_time,
            running,
            full_keys,
            waiting,
        } = limits;
        let update_time =
            update_time.map(|time| rfc3339(Timestamp::from_parts(time.seconds, time.nanos)));
        Self {
            task_queue,
            max_running,
            max_running_per_key,
            paused,
            running,
            full_keys,
            waiting,
            reason,
            identity,
            update_time,
        }
    }

    /// Renders the queue for a terminal, without the lines that do not apply to it.
    fn text(&self) -> String {
        let limit = |max: Option<i32>| max.map_or("no limit".into(), |max| max.to_string());
        let is_limited = self.max_running.or(self.max_running_per_key).is_some();

        let lines = [
            ("task queue", Some(self.task_queue.clone())),
            (
                "state",
                Some(if self.paused { "paused" } else { "active" }.into()),
            ),
            ("max running", Some(limit(self.max_running))),
            ("max running per key", Some(limit(self.max_running_per_key))),
            (
                "running",
                is_limited.then(|| {
                    self.running
                        .map_or("being counted".into(), |count| count.to_string())
                }),
            ),
            (
                "keys at their limit",
                self.max_running_per_key.map(|_| self.full_keys.to_string()),
            ),
            ("waiting", Some(self.waiting.to_string())),
            (
                "changed",
                self.update_time
                    .as_ref()
                    .map(|time| format!("{time} by {}", self.identity)),
            ),
            (
                "reason",
                Some(self.reason.clone()).filter(|reason| !reason.is_empty()),
            ),
        ];

        let lines = lines
            .into_iter()
            .filter_map(|(name, value)| Some(format!("{name:21}{}", printable(&value?))));
        lines.collect::<Vec<_>>().join("\n")
    }
}
