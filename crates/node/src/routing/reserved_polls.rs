//! Reserves waiting polls for the tasks that a command will create, on a single node. A poll is *reserved* when a command names it.
//! Then the entry that creates a task also starts it, and the start needs no entry of its own.
//!
//! The queues are guessed from the command: a start names one, so do scheduled activities, and the token of a completed
//! activity names the queue of its workflow's next task. For a timer, the record of its run is read.
//! A wrong guess costs nothing, the poll simply waits again.
//!
//! In a cluster another leader may have to repeat the command, and that leader has other pollers. There the node that forwards
//! a command reserves (`queues::sticky_polls`), and only one of the *spare* polls that it has kept back for this (`state::spare_polls`).

use std::collections::{BTreeMap, BTreeSet};

use mainstay_api::log::activity_target::Target;
use mainstay_api::log::command::Op;
use mainstay_api::log::{Command, FireTimers, PollingWorker, Reply, ReservedPoll, TaskToken};
use mainstay_api::record::{TimerRow, timer_row};
use mainstay_api::temporal::command::v1::command::Attributes;
use mainstay_api::temporal::workflowservice::v1::RespondWorkflowTaskCompletedRequest;
use mainstay_base::{RunId, features, sometimes};
use mainstay_engine::EntityKey;
use mainstay_matching::{Poller, QueueKey, QueueKind, Reservation, WorkerDetails};
use mainstay_runtime::Runtime;

use crate::node::Node;
use crate::routing::{full_disks, limits};

/// How many polls one command may reserve.
const POLLS_MAX: usize = 32;

/// The polls that a command reserved, by request id. If this is dropped, they wait again.
pub(crate) struct PollReservations<R: Runtime> {
    node: Node<R>,
    polls: BTreeMap<String, PollReservation>,
}

/// One reserved poll, and the queue where it waits.
struct PollReservation {
    reservation: Reservation,
    queue: QueueKey,
    sticky: bool,
}

impl<R: Runtime> PollReservations<R> {
    /// Gives the tasks that apply started to their polls, and takes them out of the reply. The other polls wait again.
    pub(crate) fn settle(mut self, reply: Option<&mut Reply>) {
        let Some(reply) = reply else {
            return;
        };

        let dispatch = &self.node.state().dispatch;
        for started in std::mem::take(&mut reply.started_tasks) {
            if let Some(reserved) = self.polls.remove(&started.poll_request_id)
                && let Some(task) = started.task
            {
                dispatch
                    .queues
                    .of(&reserved.queue, reserved.sticky)
                    .started_with_its_creation();
                dispatch.fulfil(&reserved.reservation, task, self.node.now());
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
        for reserved in std::mem::take(&mut self.polls).into_values() {
            self.node
                .state()
                .dispatch
                .release(reserved.reservation, self.node.now());
        }
    }
}

/// On a single node, reserves waiting polls for the tasks that a command is likely to create, and names them in it. The
/// entry that creates such a task then also starts it. `None` if no poll was reserved.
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
    for ExpectedTask { queue, sticky } in expected_tasks(node, command) {
        let Some((reservation, principal)) = node.state().dispatch.reserve(&queue, node.now())
        else {
            continue;
        };

        let request_id = RunId::from_random(R::random()).to_string();
        let poller = reservation.poller();
        let poll = ReservedPoll {
            request_id: request_id.clone(),
            principal: principal.filter(|_| node.level().now() >= features::PRINCIPALS),
            worker: poller
                .worker
                .as_deref()
                .and_then(|worker| needed_of(node, command, worker)),
            ..describe(&queue, sticky, poller)
        };
        command.reserved_polls.push(poll);
        polls.insert(
            request_id,
            PollReservation {
                reservation,
                queue,
                sticky,
            },
        );
    }

    if polls.is_empty() {
        return None;
    }
    Some(PollReservations {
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
    // The namespace ends the attempts of workers whose heartbeats stop, and so must know which worker has each.
    let is_watched = || {
        node.state()
            .registry
            .by_id(&command.namespace_id)
            .is_some_and(|namespace| namespace.lost_worker_timeout_ns > 0)
    };
    let is_needed = matches!(command.op, Some(Op::StartStandaloneActivity(_)))
        || !worker.control_queue.is_empty()
        || is_watched();
    if !is_needed {
        return None;
    }

    let WorkerDetails {
        instance_key,
        control_queue,
        sdk_name,
        sdk_version,
    } = worker.clone();
    Some(PollingWorker {
        instance_key,
        control_queue,
        sdk_name,
        sdk_version,
    })
}

/// A task that a command is likely to create at once.
struct ExpectedTask {
    queue: QueueKey,
    sticky: bool,
}

/// The tasks for which a command should reserve polls, at most [`POLLS_MAX`].
fn expected_tasks<R: Runtime>(node: &Node<R>, command: &Command) -> Vec<ExpectedTask> {
    let candidates = match &command.op {
        Some(Op::FireTimers(fire)) => return after_timers(node, fire),
        Some(op) => candidate_queues(op),
        None => return Vec::new(),
    };

    candidates
        .into_iter()
        .take(POLLS_MAX)
        .map(|candidate| ExpectedTask {
            queue: QueueKey {
                namespace_id: command.namespace_id.clone(),
                name: candidate.queue.into(),
                kind: candidate.kind,
            },
            sticky: candidate.sticky,
        })
        .collect()
}

/// The workflow tasks that follow the timers which workflows have set.
fn after_timers<R: Runtime>(node: &Node<R>, fire: &FireTimers) -> Vec<ExpectedTask> {
    if !may_start_tasks(node, fire) {
        return Vec::new();
    }

    // The timers of one run cause one task.
    let mut runs = BTreeSet::new();
    fire.rows
        .iter()
        .filter(|row| row.kind() == timer_row::Kind::UserTimer && runs.insert(row.run_id.clone()))
        .take(POLLS_MAX)
        .filter_map(|row| after_timer(node, row))
        .collect()
}

/// Whether an entry of timers, which names no namespace, would start tasks as entries of their own do.
fn may_start_tasks<R: Runtime>(node: &Node<R>, fire: &FireTimers) -> bool {
    let level = node.level().now();
    let Some(namespace_id) = fire.rows.first().map(|row| &row.namespace_id) else {
        return false;
    };

    // Apply matches polls and tasks by the names of their queues, which other namespaces may use too.
    let is_one_namespace = fire
        .rows
        .iter()
        .all(|row| row.namespace_id == *namespace_id);
    // A start suggests continue-as-new by the entry's limits, and a namespace may have others.
    let has_its_limits =
        limits::of_namespace(node, "", level) == limits::of_namespace(node, namespace_id, level);

    level >= features::TIMERS_START_TASKS && is_one_namespace && has_its_limits
}

/// The next workflow task of a timer's run. `None` if the run has one already, or cannot be read: apply will find that out too.
fn after_timer<R: Runtime>(node: &Node<R>, row: &TimerRow) -> Option<ExpectedTask> {
    let entity = EntityKey {
        namespace_id: row.namespace_id.clone(),
        workflow_id: row.workflow_id.clone(),
    };
    let shard = node.shard(node.route(&entity)).ok()?;
    let record = shard.run(&entity, row.run_id.parse().ok()?).ok()??;
    if record.workflow_task.is_some() {
        return None;
    }

    let sticky = !record.sticky_queue.is_empty();
    let name = if sticky {
        record.sticky_queue
    } else {
        record.task_queue
    };
    let queue = QueueKey {
        namespace_id: entity.namespace_id,
        name,
        kind: QueueKind::Workflow,
    };
    Some(ExpectedTask { queue, sticky })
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

/// The queues in which an operation is likely to create tasks at once, with one item for each task.
fn candidate_queues(op: &Op) -> Vec<CandidateQueue<'_>> {
    if let Op::CompleteWorkflowTask(complete) = op {
        return complete.request.as_ref().map(scheduled).unwrap_or_default();
    }
    only_candidate(op).into_iter().collect()
}

/// The queue of the task that an operation is likely to create at once, for operations that create one at most.
fn only_candidate(op: &Op) -> Option<CandidateQueue<'_>> {
    match op {
        Op::StartWorkflow(start) => {
            let request = start.request.as_ref()?;
            let begins_later =
                request.workflow_start_delay.is_some() || !request.cron_schedule.is_empty();
            // The caller of an eager start gets the first task itself.
            if begins_later || request.request_eager_execution {
                return None;
            }
            let queue = request.task_queue.as_ref()?;
            Some(CandidateQueue::workflow(&queue.name, false))
        }
        Op::SignalWithStart(request) => {
            let queue = request.task_queue.as_ref()?;
            Some(CandidateQueue::workflow(&queue.name, false))
        }
        Op::StartStandaloneActivity(start) => {
            let request = start.request.as_ref()?;
            let begins_later = request
                .start_delay
                .is_some_and(|delay| delay != Default::default());
            if begins_later {
                return None;
            }
            let queue = request.task_queue.as_ref()?;
            Some(CandidateQueue {
                queue: &queue.name,
                kind: QueueKind::Activity,
                sticky: false,
            })
        }
        _ => after_activity(op),
    }
}

/// The queues of the tasks that a workflow task's completion schedules. An eager activity is not among them: the
/// completing worker gets it in the answer.
fn scheduled(request: &RespondWorkflowTaskCompletedRequest) -> Vec<CandidateQueue<'_>> {
    let mut candidates = Vec::new();
    for command in &request.commands {
        let (queue, kind) = match &command.attributes {
            Some(Attributes::ScheduleActivityTaskCommandAttributes(schedule))
                if !schedule.request_eager_execution =>
            {
                (&schedule.task_queue, QueueKind::Activity)
            }
            Some(Attributes::ContinueAsNewWorkflowExecutionCommandAttributes(next)) => {
                (&next.task_queue, QueueKind::Workflow)
            }
            _ => continue,
        };
        if let Some(queue) = queue {
            candidates.push(CandidateQueue {
                queue: &queue.name,
                kind,
                sticky: false,
            });
        }
    }
    candidates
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
        .filter(|candidate| candidate.sticky)
        .map(|candidate| candidate.queue)
}
