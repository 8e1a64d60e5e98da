//! Reserves waiting polls for the tasks that a command will create. Then the entry that creates a task also starts it,
//! and the start needs no entry of its own.
//!
//! The queues are guessed from the command: a start names one, so do scheduled activities, and the token of a completed
//! activity names the queue of its workflow's next task. A wrong guess costs nothing, the poll simply waits again.
//!
//! This is for a single node. In a cluster another leader may have to repeat the command, and that leader has other
//! pollers; there the node that forwards a command reserves (`queues::sticky_polls`).

use std::collections::BTreeMap;

use mainstay_api::log::activity_target::Target;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, PollingWorker, Reply, ReservedPoll, TaskToken};
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_base::{RunId, features, sometimes};
use mainstay_matching::{Poller, QueueKey, QueueKind, Reservation, WorkerDetails};
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::full_disks;

/// Polls that one command may reserve.
const POLLS_MAX: usize = 32;

/// The polls that a command reserved, by request id. If this is dropped, they wait again.
pub(crate) struct PollReservations<R: Runtime> {
    node: Node<R>,
    polls: BTreeMap<String, HeldPoll>,
}

/// A poll, and the queue where it waits.
struct HeldPoll {
    reservation: Reservation,
    queue: QueueKey,
    sticky: bool,
}

impl<R: Runtime> PollReservations<R> {
    /// Gives the tasks that apply started to their polls.
    pub(crate) fn settle(mut self, reply: Option<&mut Reply>) {
        let started = reply
            .map(|reply| std::mem::take(&mut reply.started_tasks))
            .unwrap_or_default();
        for started in started {
            if let (Some(held), Some(task)) =
                (self.polls.remove(&started.poll_request_id), started.task)
            {
                let dispatch = &self.node.state().dispatch;
                dispatch
                    .queues
                    .of(&held.queue, held.sticky)
                    .started_with_its_creation();
                dispatch.fulfil(&held.reservation, task, self.node.now());
            }
        }
    }
}

impl<R: Runtime> Drop for PollReservations<R> {
    fn drop(&mut self) {
        sometimes!(
            !self.polls.is_empty(),
            "matching: reserved poll released unused"
        );
        for held in std::mem::take(&mut self.polls).into_values() {
            self.node
                .state()
                .dispatch
                .release(held.reservation, self.node.now());
        }
    }
}

/// Reserves polls for a command and names them in it.
pub(crate) fn reserve<R: Runtime>(
    node: &Node<R>,
    command: &mut Command,
) -> Option<PollReservations<R>> {
    if !node.is_single_node() || full_disks::is_full(node) || node.is_held() {
        return None;
    }
    // The first task of a run that begins with an update must carry it, so it is offered as usual: that is when the update is admitted.
    if matches!(command.op, Some(Op::StartWorkflow(_))) && node.state().updates.expects_starts() {
        return None;
    }
    let mut polls = BTreeMap::new();
    for wanted in wanted(command.op.as_ref()?).into_iter().take(POLLS_MAX) {
        let queue = QueueKey {
            namespace_id: command.namespace_id.clone(),
            name: wanted.queue.into(),
            kind: wanted.kind,
        };
        let Some((reservation, principal)) = node.state().dispatch.reserve(&queue, node.now())
        else {
            continue;
        };
        let request_id = RunId::from_random(R::random()).to_string();
        let poll = ReservedPoll {
            request_id: request_id.clone(),
            principal: principal.filter(|_| node.level().now() >= features::PRINCIPALS),
            worker: reservation
                .poller()
                .worker
                .as_deref()
                .and_then(|worker| needed_of(node, command, worker)),
            ..describe(&queue, wanted.sticky, reservation.poller())
        };
        command.reserved_polls.push(poll);
        polls.insert(
            request_id,
            HeldPoll {
                reservation,
                queue,
                sticky: wanted.sticky,
            },
        );
    }
    (!polls.is_empty()).then(|| PollReservations {
        node: node.clone(),
        polls,
    })
}

/// A waiting poll as a command names it.
pub(crate) fn describe(queue: &QueueKey, sticky: bool, poller: &Poller) -> ReservedPoll {
    ReservedPoll {
        activity: queue.kind == QueueKind::Activity,
        task_queue: queue.name.clone(),
        sticky,
        identity: poller.identity.clone(),
        build_id: poller.build_id.clone().unwrap_or_default(),
        ..ReservedPoll::default()
    }
}

/// What the start of an attempt needs to know of its worker. Mostly nothing, and then the entry is smaller.
fn needed_of<R: Runtime>(
    node: &Node<R>,
    command: &Command,
    worker: &WorkerDetails,
) -> Option<PollingWorker> {
    let is_watched = || {
        node.state()
            .registry
            .by_id(&command.namespace_id)
            .is_some_and(|it| it.lost_worker_timeout_ns > 0)
    };
    let is_needed = matches!(command.op, Some(Op::StartStandaloneActivity(_)))
        || !worker.control_queue.is_empty()
        || is_watched();
    let WorkerDetails {
        instance_key,
        control_queue,
        sdk_name,
        sdk_version,
    } = is_needed.then(|| worker.clone())?;
    Some(PollingWorker {
        instance_key,
        control_queue,
        sdk_name,
        sdk_version,
    })
}

/// A queue in which a command may create a task.
struct CandidateQueue<'a> {
    queue: &'a str,
    kind: QueueKind,
    sticky: bool,
}

impl<'a> CandidateQueue<'a> {
    fn workflow(queue: &'a str, sticky: bool) -> Self {
        Self {
            queue,
            kind: QueueKind::Workflow,
            sticky,
        }
    }
}

fn wanted(op: &Op) -> Vec<CandidateQueue<'_>> {
    match op {
        Op::StartWorkflow(start) => {
            let Some(request) = &start.request else {
                return Vec::new();
            };
            let later = request.workflow_start_delay.is_some() || !request.cron_schedule.is_empty();
            let queue = request
                .task_queue
                .as_ref()
                .filter(|_| !later && !request.request_eager_execution);
            queue
                .map(|queue| CandidateQueue::workflow(&queue.name, false))
                .into_iter()
                .collect()
        }
        Op::SignalWithStart(request) => {
            let queue = request.task_queue.as_ref();
            queue
                .map(|queue| CandidateQueue::workflow(&queue.name, false))
                .into_iter()
                .collect()
        }
        Op::StartStandaloneActivity(start) => {
            let at_once = start.request.as_ref().filter(|request| {
                request
                    .start_delay
                    .is_none_or(|it| it == Default::default())
            });
            let queue = at_once.and_then(|request| request.task_queue.as_ref());
            queue
                .map(|queue| CandidateQueue {
                    queue: &queue.name,
                    kind: QueueKind::Activity,
                    sticky: false,
                })
                .into_iter()
                .collect()
        }
        Op::CompleteWorkflowTask(complete) => {
            complete.request.as_ref().map(scheduled).unwrap_or_default()
        }
        _ => after_activity(op).into_iter().collect(),
    }
}

/// The tasks that a completion schedules. An eager activity is not among them: the completing worker gets it in the
/// answer.
fn scheduled(request: &RespondWorkflowTaskCompletedRequest) -> Vec<CandidateQueue<'_>> {
    let queues =
        request
            .commands
            .iter()
            .filter_map(|command| match command.attributes.as_ref()? {
                Attributes::ScheduleActivityTaskCommandAttributes(schedule)
                    if !schedule.request_eager_execution =>
                {
                    Some((schedule.task_queue.as_ref()?, QueueKind::Activity))
                }
                Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(next) => {
                    Some((next.task_queue.as_ref()?, QueueKind::Workflow))
                }
                _ => None,
            });
    queues
        .map(|(queue, kind)| CandidateQueue {
            queue: &queue.name,
            kind,
            sticky: false,
        })
        .collect()
}

/// The task that follows the end of an activity: its workflow's next one.
fn after_activity(op: &Op) -> Option<CandidateQueue<'_>> {
    let target = match op {
        Op::CompleteActivity(complete) => &complete.target,
        Op::FailActivity(fail) => &fail.target,
        Op::CancelActivity(cancel) => &cancel.target,
        _ => return None,
    };
    match target.as_ref()?.target.as_ref()? {
        Target::Token(TaskToken {
            workflow_task_queue: queue,
            workflow_task_sticky: sticky,
            ..
        }) if !queue.is_empty() => Some(CandidateQueue::workflow(queue, *sticky)),
        _ => None,
    }
}

/// The sticky queue in which the end of an activity will create a task.
pub(crate) fn sticky_queue_after(op: &Op) -> Option<&str> {
    after_activity(op)
        .filter(|wanted| wanted.sticky)
        .map(|wanted| wanted.queue)
}
