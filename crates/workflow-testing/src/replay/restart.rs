//! The fault `restart`. Each run of a test command is a new process, so before its worker gets a workflow's first task,
//! it replays the history that this workflow had in the run without faults.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt;
use mainstay_api::temporal::common::v1::WorkflowExecution;
use mainstay_api::temporal::workflowservice::v1::{
    PollWorkflowTaskQueueRequest, PollWorkflowTaskQueueResponse,
};
use mainstay_base::sync::lock;
use mainstay_chaos::{Chaos, Note, is_deadlock};
use mainstay_frontend::interceptor::{Interceptor, Next, RawCall, ReplyFuture};
use mainstay_runtime::Runtime;
use prost::Message;
use tokio::time::timeout;
use tonic::Status;

use super::{Run, StandIn, Verdict};
use crate::difference::{self, Expected};
use crate::journal::read_history;

/// How long a replay may take. The workflow's first task has started already, and must not time out meanwhile.
const REPLAY_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a poll that waits for a probe checks whether a first task was released.
const RECHECK_INTERVAL: Duration = Duration::from_millis(5);

/// The interceptor that injects this fault. It stands in front of [`Chaos`].
pub struct Restart<R> {
    chaos: Arc<Chaos<R>>,
    stand_in: Arc<StandIn>,
    /// By namespace and task queue.
    queues: Mutex<BTreeMap<(String, String), Queue>>,
}

/// The replays on one task queue.
#[derive(Default)]
struct Queue {
    /// How many replays are in progress. Meanwhile, polls get their probes and no new tasks.
    replaying: usize,
    /// The encoded first tasks whose replays are over, and which the next polls get.
    released: Vec<Bytes>,
}

impl<R: Runtime> Restart<R> {
    /// `chaos` decides which workflows the fault strikes.
    #[must_use]
    pub fn new(chaos: Arc<Chaos<R>>) -> Self {
        Self {
            chaos,
            stand_in: Arc::new(StandIn::new(REPLAY_TIMEOUT)),
            queues: Mutex::default(),
        }
    }

    fn with_queue<T>(&self, key: &(String, String), change: impl FnOnce(&mut Queue) -> T) -> T {
        change(lock(&self.queues).entry(key.clone()).or_default())
    }

    /// Answers a poll for workflow tasks. A workflow's first task is held back until the worker has replayed the
    /// history that the workflow had in the run without faults.
    ///
    /// So a poll gets a held task that is released by now, or else a probe (a task of a replay in progress), or else
    /// the server's next task.
    async fn poll(self: Arc<Self>, call: RawCall, next: Next) -> Result<Bytes, Status> {
        let request: PollWorkflowTaskQueueRequest = call.request()?;
        let key = (
            request.namespace.clone(),
            request.task_queue.clone().unwrap_or_default().name,
        );

        loop {
            // `released` has the held tasks whose replay is over, and `replaying` counts the replays in progress.
            match self.with_queue(&key, |queue| (queue.released.pop(), queue.replaying)) {
                (Some(task), _) => return Ok(task),
                (None, 0) => break,
                (None, _) => {}
            }

            let probe = self.stand_in.poll(request.clone(), &next);
            if let Ok(probe) = timeout(RECHECK_INTERVAL, probe).await {
                return Ok(probe.encode_to_vec().into());
            }
        }

        let task = next.forward(call).await?;
        // The task is passed on unless it is a workflow's first one, and the fault `restart` strikes it.
        let Some((workflow, run)) = self.earlier_run(&task, &key.1) else {
            return Ok(task);
        };

        // Hold the task back until the replay is over. The empty response makes the worker poll again, for the probes.
        self.with_queue(&key, |queue| queue.replaying += 1);
        R::spawn_supervised("replay in a new process", async move {
            if let Some(message) = self.replay(&run).await {
                self.chaos.note(&Note::TaskFailed {
                    workflow,
                    message,
                    is_nondeterminism: true,
                });
            }
            self.with_queue(&key, |queue| {
                queue.replaying -= 1;
                queue.released.push(task);
            });
        });
        Ok(Bytes::new())
    }

    /// If the fault strikes this task: the name of its workflow, and that workflow's run from the test run without
    /// faults. Only first tasks are struck.
    fn earlier_run(&self, task: &Bytes, task_queue: &str) -> Option<(String, Run)> {
        let task = PollWorkflowTaskQueueResponse::decode(task.clone())
            .ok()
            .filter(|task| task.previous_started_event_id == 0)?;
        let (workflow, file) = self.chaos.restart(&task.workflow_execution?.run_id)?;
        let history = read_history(file)?;

        let execution = WorkflowExecution {
            workflow_id: history.started().workflow_id.clone(),
            run_id: history.run_id().into(),
        };
        let run = Run {
            execution,
            namespace: None,
            task_queue: Some(task_queue.into()),
            history,
        };
        Some((workflow, run))
    }

    /// Replays a run at the worker, and returns what is wrong. A replay that times out shows nothing.
    async fn replay(&self, run: &Run) -> Option<String> {
        let check = self.stand_in.check(run, false);
        let verdict = timeout(REPLAY_TIMEOUT, check).await.ok()?.ok()?;

        match verdict {
            Verdict::Fails(message) if !is_deadlock(&message) => {
                Some(format!("in a new process: {message}"))
            }
            // Results may differ in ids: one may name the worker's task queue, which tests often generate.
            Verdict::OtherResult(replayed, recorded)
                if Expected::of(&recorded, &replayed).is_none() =>
            {
                let (replayed, recorded) = difference::between(&replayed, &recorded)?;
                Some(format!(
                    "in a new process the history replays to {replayed}, instead of {recorded}"
                ))
            }
            _ => None,
        }
    }
}

impl<R: Runtime> Interceptor for Restart<R> {
    fn intercept(self: Arc<Self>, call: RawCall, next: Next) -> ReplyFuture {
        match call.workflow_method().unwrap_or_default() {
            "PollWorkflowTaskQueue" => self.poll(call, next).boxed(),
            "GetWorkflowExecutionHistory"
            | "RespondQueryTaskCompleted"
            | "RespondWorkflowTaskCompleted"
            | "RespondWorkflowTaskFailed" => Arc::clone(&self.stand_in).intercept(call, next),
            _ => next.forward(call),
        }
    }
}

impl<R> std::fmt::Debug for Restart<R> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Restart").finish_non_exhaustive()
    }
}
