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

/// The first task has started, and must not time out meanwhile.
const REPLAY_WITHIN: Duration = Duration::from_secs(3);
const LOOK_EVERY: Duration = Duration::from_millis(5);

/// The interceptor, in front of [`Chaos`].
pub struct Restart<R> {
    chaos: Arc<Chaos<R>>,
    stand_in: Arc<StandIn>,
    /// By namespace and task queue.
    queues: Mutex<BTreeMap<(String, String), Queue>>,
}

#[derive(Default)]
struct Queue {
    replaying: usize,
    /// The first tasks whose replays are over.
    released: Vec<Bytes>,
}

impl<R: Runtime> Restart<R> {
    /// `chaos` decides where it strikes.
    #[must_use]
    pub fn new(chaos: Arc<Chaos<R>>) -> Self {
        Self {
            chaos,
            stand_in: Arc::new(StandIn::new(REPLAY_WITHIN)),
            queues: Mutex::default(),
        }
    }

    fn with_queue<T>(&self, key: &(String, String), change: impl FnOnce(&mut Queue) -> T) -> T {
        change(lock(&self.queues).entry(key.clone()).or_default())
    }

    async fn poll(self: Arc<Self>, call: RawCall, next: Next) -> Result<Bytes, Status> {
        let request: PollWorkflowTaskQueueRequest = call.request()?;
        let key = (
            request.namespace.clone(),
            request.task_queue.clone().unwrap_or_default().name,
        );
        loop {
            match self.with_queue(&key, |queue| (queue.released.pop(), queue.replaying)) {
                (Some(task), _) => return Ok(task),
                (None, 0) => break,
                (None, _) => {}
            }
            if let Ok(probe) = timeout(LOOK_EVERY, self.stand_in.poll(request.clone(), &next)).await
            {
                return Ok(probe.encode_to_vec().into());
            }
        }
        let task = next.forward(call).await?;
        let Some((workflow, run)) = self.earlier_run(&task, &key.1) else {
            return Ok(task);
        };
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

    fn earlier_run(&self, task: &Bytes, task_queue: &str) -> Option<(String, Run)> {
        let task = PollWorkflowTaskQueueResponse::decode(task.clone())
            .ok()
            .filter(|it| it.previous_started_event_id == 0)?;
        let (workflow, file) = self.chaos.restart(&task.workflow_execution?.run_id)?;
        let history = read_history(file)?;
        let execution = WorkflowExecution {
            workflow_id: history.started().workflow_id.clone(),
            run_id: history.run_id().into(),
        };
        Some((
            workflow,
            Run {
                execution,
                namespace: None,
                task_queue: Some(task_queue.into()),
                history,
            },
        ))
    }

    /// Answers what is wrong. A result may name the worker's task queue, which tests often generate.
    async fn replay(&self, run: &Run) -> Option<String> {
        match timeout(REPLAY_WITHIN, self.stand_in.check(run, false))
            .await
            .ok()?
            .ok()?
        {
            Verdict::Fails(message) if !is_deadlock(&message) => {
                Some(format!("in a new process: {message}"))
            }
            Verdict::OtherResult(now, then) if Expected::of(&then, &now).is_none() => {
                let (now, then) = difference::between(&now, &then)?;
                Some(format!(
                    "in a new process the history replays to {now}, instead of {then}"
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
