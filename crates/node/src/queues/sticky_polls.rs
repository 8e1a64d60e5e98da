//! Reserves polls of sticky queues in a cluster. A poll is *reserved* when a command names it, and then gets its task from that command.
//! A *sticky poll* is any poll of a sticky queue, reserved or not.
//!
//! A single node can reserve any poll in its own queues (`routing::reserved_polls`). In a cluster, polls wait at their queue's owner, so
//! each node keeps some sticky polls back as *spare* ones, which it can reserve ([`crate::state::spare_polls`]). This module has the two
//! sides that use them: the poll that waits, and the command that reserves.
//!
//! The node that receives the end of an activity names a spare poll of the workflow's sticky queue in the command. The entry starts the
//! next workflow task, and the leader returns that with its reply. This node repeats the command itself, with the same id and poll, and
//! the recorded outcome has the started task. So a failover loses no task.

use mainstay_api::command_gate::CommandKind;
use mainstay_api::log::started_task::Task;
use mainstay_api::log::{Command, Reply, ReservedPoll};
use mainstay_api::peer::{self, call};
use mainstay_base::{RunId, features, sometimes};
use mainstay_engine::{EntityKey, Error};
use mainstay_matching::{Poller, QueueKey, QueueKind};
use mainstay_runtime::{Instant, Runtime, Select2, select2};
use tokio::sync::oneshot;

use crate::node::Node;
use crate::queues::workflow_task;
use crate::routing::leader_calls::{self, Attempt, LeaderCall};
use crate::routing::propose::{self, Execute};
use crate::routing::{admission, command_gate, queue_calls, reserved_polls};
use crate::service::WorkflowTask;
use crate::state::leaving_workers::PollOf;
use crate::state::matching::matched_task::MatchedTask;
use crate::state::slots::Place;
use crate::state::spare_polls::Turn;

/// What a poll has got.
pub(crate) enum PollOutcome {
    /// A task from its queue, which the poll still has to start.
    Given(Box<MatchedTask>),
    /// A task that the command which reserved the poll has already started.
    Started(Box<WorkflowTask>),
}

/// Whether this node keeps spare polls for a namespace. It keeps none where there are deployments: as on a single node, it is not known
/// in advance which version's workers a task is for.
fn has_spare_polls<R: Runtime>(node: &Node<R>, namespace_id: &str) -> bool {
    !node.is_single_node()
        && node.level().now() >= features::SPARE_POLLS
        && !node.state().deployments.exist_in(namespace_id)
}

/// Waits for the next task for a poll of any kind: as a spare poll if it may be one, and otherwise in its queue. None if the time is up,
/// or if the worker shuts down.
///
/// A *spare* poll is a sticky poll that this node keeps back from the queue's owner, so that a command can reserve it
/// and start a task for it at once.
pub(crate) async fn next_task<R: Runtime>(
    node: &Node<R>,
    queue: &QueueKey,
    sticky: bool,
    poller: &Poller,
    worker: &PollOf<'_>,
    deadline: R::Instant,
) -> Option<PollOutcome> {
    let is_versioned = poller
        .deployed
        .as_ref()
        .is_some_and(|deployed| deployed.is_versioned);
    let may_be_spare = sticky && !is_versioned && has_spare_polls(node, &queue.namespace_id);
    let polls = &node.state().spare_polls;

    loop {
        // The seat counts the poll until the end of this iteration, whether it is spare or goes to the owner.
        let mut seat = may_be_spare.then(|| polls.join(queue, || describe(node, queue, poller)));
        // Only a spare poll has a turn to wait for. Any other poll waits in its queue.
        let Some(turn) = seat.as_mut().and_then(|seat| seat.turn.as_mut()) else {
            let matched = queue_calls::next_match(node, queue, poller, worker, deadline).await;
            // An owner ends a poll early only if its worker has gone. The spare polls end with it.
            if may_be_spare && matched.is_none() && queue_calls::is_early::<R>(deadline) {
                polls.end(queue);
            }
            return matched.map(|matched| PollOutcome::Given(Box::new(matched)));
        };

        let turn = match node
            .within(deadline, select2(worker.ends(), &mut *turn))
            .await
        {
            Some(Select2::Second(turn)) => turn.ok()?,
            // The poll is to end. But if it was reserved just now, it must wait for the task that is being started.
            _ => {
                turn.close();
                turn.try_recv()
                    .ok()
                    .filter(|turn| matches!(turn, Turn::Reserved(_)))?
            }
        };

        match turn {
            Turn::Reserved(task) => {
                if let Ok(task) = task.await {
                    return Some(PollOutcome::Started(Box::new(task)));
                }
                sometimes!("matching: spare poll released unused");
            }
            // Too few polls are left at the owner, so this one may have to go there.
            Turn::JoinAgain => {}
            Turn::End => return None,
        }

        if R::Instant::now() >= deadline {
            return None;
        }
    }
}

/// A spare poll as a command would name it, without the request id that each reservation adds.
fn describe<R: Runtime>(node: &Node<R>, queue: &QueueKey, poller: &Poller) -> ReservedPoll {
    ReservedPoll {
        principal: node.principal().cloned(),
        ..reserved_polls::describe(queue, true, poller)
    }
}

/// Submits a command that has passed the gate. If it will create a sticky workflow task, a spare poll is reserved for that, and gets it.
pub(crate) async fn submit<R: Runtime>(node: &Node<R>, mut call: Execute) -> Result<Reply, Error> {
    let Some(poll) = reserve(node, call.command_mut()) else {
        return call.submit(node).await;
    };

    let call = ExecuteForPoll(call);
    let node = node.clone();
    // The worker waits for the result too, so this must go on if its caller goes away.
    propose::uncancellable::<R, _>(async move {
        let executed =
            leader_calls::at_leader(&node, call, admission::queue_timeout(&node)).await?;
        if let Some(task) = executed.task {
            sometimes!("matching: task started for a spare poll");
            // If the poll has just ended, the task times out as if its worker had died.
            let _gone = poll.send(task.into());
        }
        Ok(executed.reply.unwrap_or_default())
    })
    .await
}

/// Reserves a spare poll for the task that follows a command, and names it in the command. Returns the sender for the poll's task.
///
/// A *spare* poll is a sticky poll that this node has kept back from the queue's owner. Returns `None` if there is
/// none, or if no task may be started this way now.
fn reserve<R: Runtime>(
    node: &Node<R>,
    command: &mut Command,
) -> Option<oneshot::Sender<WorkflowTask>> {
    let name = reserved_polls::sticky_queue_after(command.op.as_ref()?)?;
    if !has_spare_polls(node, &command.namespace_id) {
        return None;
    }
    let group = || node.route(&EntityKey::of(command));
    if !command_gate::would_admit(node, CommandKind::Dispatch, group) {
        return None;
    }

    let queue = QueueKey {
        namespace_id: command.namespace_id.clone(),
        name: name.into(),
        kind: QueueKind::Workflow,
    };
    let (poll, task_sender) = node.state().spare_polls.reserve(&queue)?;
    command.reserved_polls.push(ReservedPoll {
        request_id: RunId::from_random(R::random()).to_string(),
        ..poll
    });
    Some(task_sender)
}

/// A command that names a spare poll.
#[derive(Clone)]
pub(crate) struct ExecuteForPoll(pub(crate) Execute);

impl LeaderCall for ExecuteForPoll {
    const NAME: &'static str = Execute::NAME;
    const READS: bool = false;
    const WAITS: bool = false;
    type Response = peer::ExecutedForPoll;

    fn place(&self) -> Place {
        self.0.place()
    }

    fn message(&self) -> call::Call {
        call::Call::ExecuteForPoll(self.0.to_peer())
    }

    async fn run<R: Runtime>(
        self,
        node: &Node<R>,
        attempt: Attempt,
    ) -> Result<Self::Response, Error> {
        let mut reply = self.0.run(node, attempt).await?;
        let task = match reply.started_tasks.pop().and_then(|started| started.task) {
            // The command has succeeded, whatever becomes of the task. One that cannot be read times out.
            Some(Task::WorkflowTask(started)) => workflow_task::task_of(node, started).ok(),
            Some(Task::ActivityTask(_)) | None => None,
        };
        Ok(peer::ExecutedForPoll {
            reply: Some(reply),
            task: task.map(Into::into),
        })
    }
}
